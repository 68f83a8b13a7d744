"""Every start of `rayflow init`, with its own night.yaml. Training is real, and the responses are scripted."""

import json
import random
import shutil
import sys
from pathlib import Path
from typing import get_args

import pytest

import rayflow
from rayflow.cli.start import Start
from rayflow.cluster.package import pack
from rayflow.config import load_config
from rayflow.config.load import as_overrides
from rayflow.config.refresh import RefreshConfig
from rayflow.errors import ArtifactError, ConfigError
from rayflow.publish.contents import Wishes, contents_of
from rayflow.sources.metadata import json_text
from tests.rewards.conftest import pad_is_eos_model  # noqa: F401
from tests.rewards.test_http import ok, serve  # noqa: F401
from tests.starts.scripted import WORDS
from tests.starts.test_table import command
from tests.trained import stage_model

DAYS = ("2026-11-20", "2026-11-21")
PROSE = "tag TAG calm wonderful lovely PROSE"
CALL = {"name": "look", "arguments": {"item": "TAG"}}
TOOL = {
    "type": "function",
    "function": {"name": "look", "parameters": {"properties": {"item": {"type": "string"}}}},
}
TURNS = [{"role": "user", "content": "ASKED"}, {"role": "assistant", "tool_calls": [{"function": CALL}]}]
TITLE = {"topic": "tag", "instruction_id_list": ["detectable_format:title"], "kwargs": [{}]}
STARTS = {
    **dict.fromkeys(("sentiment", "classifier", "ranker", "http"), ({}, PROSE)),
    **dict.fromkeys(("function", "ensemble"), ({"keyword": "calm"}, PROSE)),
    **dict.fromkeys(("math", "chain", "by_task"), ({"answer": "TAG", "task": "sums"}, "PROSE. Answer: TAG")),
    **dict.fromkeys(("exact", "chrf", "choice"), ({"answer": "TAG"}, "TAG")),
    "constraints": (TITLE, f"<<A>> {PROSE}"),
    "judge": (TITLE | {"rubrics": [{"criterion": "It is calm.", "points": 1}]}, f"<<A>> {PROSE}"),
    "code": ({"tests": ["assert f() == TAG"]}, "def f(): return TAG"),
    "json_fields": ({"answer": {"tag": "TAG"}}, '{"tag": "TAG"}'),
    "json_schema": ({"topic": "tag", "schema": {"type": "object"}}, '{"tag": "PROSE"}'),
    "tool_call": ({"messages": TURNS, "tools": [TOOL]}, f"<tool_call>\n{json.dumps(CALL)}\n</tool_call>"),
    "answers": ({"Team": "TAG"}, "TAG"),
    "pairs": ({"chosen": "calm TAG", "rejected": "no", "keyword": "calm"}, PROSE),
    "log": ({"response": "calm TAG", "rating": "TAG", "keyword": "calm"}, PROSE),
}
"""The columns of a row, and a right response."""
TABLES = {
    "answers": ("--template", "Which team? {question}", "--answer", "Team"),
    "pairs": ("--reward", "function"),
    "log": ("--reward", "function"),
}
RANDOM_REWARDS = ("classifier", "ranker", "judge")
TOOL_TEMPLATE = (
    "{% for t in tools or [] %}{{ t.function.name }}\n{% endfor %}{% for m in messages %}<|im_start|>{{ m.role }}\n"
    "{{ m.content }}{% for c in m.tool_calls or [] %}<tool_call>\n{{ c.function | tojson }}\n</tool_call>{% endfor %}"
    "<|im_end|>\n{% endfor %}{% if add_generation_prompt %}<|im_start|>assistant\n{% endif %}"
)


def write(path, start, size):
    rng, columns, lines = random.Random(path), STARTS[start][0], []
    row = json_text(columns if "messages" in columns else {"question": "ASKED"} | columns)
    for number in range(size):
        asked = f"{' '.join(rng.sample(WORDS, 3))} tag TAG"
        lines.append(
            row.replace("ASKED", asked).replace("TAG", ("ABCD" if start == "choice" else "1245")[number % 4])
        )
    Path(path).parent.mkdir(exist_ok=True)
    Path(path).write_text("\n".join(lines) + "\n")


def small(start, model, request):
    """What replaces the downloads, and shortens the work."""
    engine = {"kind": "tests.starts.scripted:ImprovingEngine", "right": STARTS[start][1]}
    settings = {
        "compute.runner": "local",
        "compute.shard_size": 64,
        "sample.engine": engine,
        "sample.max_tokens": 96,
    }
    settings |= {"sample.num_candidates": 8, "train.num_epochs": 1, "train.batch_size": 16}
    judge = {"kind": "engine", "model": model, "engine": {"kind": "fake"}}
    if start == "http":
        server = request.getfixturevalue("serve")(
            lambda items, _: ok([i["response"].count("calm") for i in items])
        )
        settings["reward.url"] = server.url
    if start == "classifier":
        settings |= {"reward.model": request.getfixturevalue("pad_is_eos_model"), "reward.label": None}
    own = {
        "ranker": {"reward.model": model},
        "judge": {"reward.judge": judge},
        "chain": {"reward.members.1.reward.judge": judge},
    }
    return settings | own.get(start, {})


@pytest.fixture
def project(tmp_path, monkeypatch):
    (tmp_path / "mine").mkdir()
    monkeypatch.chdir(tmp_path / "mine")
    monkeypatch.syspath_prepend(tmp_path / "mine")
    yield
    sys.modules.pop("reward", None)


def test_every_start_is_covered():
    assert set(get_args(Start)) - set(STARTS) == {"rule", "rubric"}, "both are aliases"


@pytest.mark.long
@pytest.mark.parametrize("start", STARTS)
def test_a_start_goes_through_two_nights(start, project, tiny_model, tmp_path, request, capsys):
    if start in TABLES:
        write("table.jsonl", start, 100)
        command("init", "--data", "table.jsonl", *TABLES[start])
    else:
        command("init", "--reward", start)
        write("prompts.jsonl", start, 48 if start == "tool_call" else 8)
        write("evaluation.jsonl", start, 24)
    if start == "tool_call":
        tiny_model = str(shutil.copytree(tiny_model, tmp_path / "model"))
        Path(tiny_model, "chat_template.jinja").write_text(TOOL_TEMPLATE)
    settings = small(start, tiny_model, request)
    with pytest.raises(ConfigError, match="Train it first"):
        rayflow.refresh("night.yaml", settings, date=DAYS[0], quiet=True)
    run = rayflow.run(
        "run.yaml", settings | {"model": tiny_model, "train.learning_rate": 1e-5}, until="train"
    )
    is_round = (run.folder / "round-1").exists()
    assert ("Serve it:" in "".join(capsys.readouterr())) != is_round
    if is_round:  # nothing has judged its model yet
        with pytest.raises(ArtifactError, match="has no result yet"):
            rayflow.refresh("night.yaml", settings, date=DAYS[0], quiet=True)
        settings["model"] = str(run.folder / "round-1")

    nights = []
    for day in DAYS:
        write(f"days/{day}.jsonl", start, 12)
        nights.append(rayflow.refresh("night.yaml", settings, date=day))
    said = "".join(capsys.readouterr())
    assert "Model:" in said and "Serve it:" not in said, "only the gate puts a night's model in service"
    first, second = nights
    assert [each.table.status for each in nights] == ["promoted"] * 2, (first.reasons, second.reasons)
    assert second.table.rows > first.table.rows and first.model.baseline == str(stage_model(run))
    assert start in RANDOM_REWARDS or first.model.status == "promoted", first.reasons
    assert second.model.baseline == first.model_in_service and second.model.win_rate is not None
    if start in TABLES:
        assert first.table.rows > 80 and first.model.training.num_rows <= 24, (
            "the first table is only replayed"
        )

    config = load_config(
        "night.yaml", as_overrides(settings | {"runs_dir": str(Path("runs").absolute())}), RefreshConfig
    )
    (tmp_path / "package").mkdir()
    package = pack(config, tmp_path / "package", days=DAYS[::-1])
    sent = {Path(each).name for each in package.inputs}
    assert sent >= {f"{day}.jsonl" for day in DAYS} and ("table.jsonl" in sent) == (start in TABLES)
    assert (package.config.prompts.evaluation.path == package.config.prompts.train.path) == (start in TABLES)

    output = rayflow.generate(
        config.root, f"days/{DAYS[1]}.jsonl", "out.jsonl", {"column": "new"}, quiet=True
    )
    assert [bool(json.loads(line)["new"]) for line in output.read_text().splitlines()] == [True] * 12
    table, model = (contents_of(config.root, Wishes(model=each), tmp_path) for each in (False, True))
    assert (
        table.header["dataset_info"]["splits"][0]["num_examples"] > 0
        and "version-" not in model.text.split("|", 1)[1]
    )
    assert (
        model.files["model.safetensors"].parent
        == Path(second.model_in_service)
        == stage_model(rayflow.open(config.root))
    )


@pytest.mark.long
@pytest.mark.parametrize(("start", "source"), [("pairs", "direct"), ("log", "given")])
def test_feedback_without_a_reward_trains_and_says_what_a_promotion_needs(
    start, source, project, tiny_model, request
):
    write("table.jsonl", start, 24)
    assert "Only a reward can tell" in command("init", "--data", "table.jsonl")
    config, settings = load_config("run.yaml"), small(start, tiny_model, request)
    assert config.source == source and (start == "pairs" or config.select.min_reward == 4)
    rayflow.run("run.yaml", settings | {"model": tiny_model}, quiet=True)
    for day in DAYS:
        write(f"days/{day}.jsonl", start, 12)
        assert rayflow.refresh("night.yaml", settings, date=day, quiet=True).model.status == "trained"
    with pytest.raises(ConfigError, match="cannot score: set reward"):
        load_config("night.yaml", ["refresh.promote={}", "prompts.evaluation_fraction=0.2"], RefreshConfig)
