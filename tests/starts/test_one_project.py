"""`init` with a model, the user's function, a test file, and a table in which only some rows have answers."""

import json
import sys
from pathlib import Path

import pytest

import rayflow
from rayflow.config import RunConfig, load_config
from rayflow.core.options import build
from rayflow.core.rows import Responses
from rayflow.errors import ConfigError, DataError, ModelError
from rayflow.evaluation.limits import check_limits
from rayflow.pipeline.plan import committed_stage
from rayflow.results.stored_config import stored_config
from rayflow.rounds.job_dir import JobDir
from rayflow.starts.table import Fit
from rayflow.training.options import LimitOptions
from tests.starts.scripted import WORDS
from tests.starts.test_table import command, prompts

TABLE = ("--data", "table.jsonl", "--template", "Repeat: {note}", "--answer", "gold")
OWN = ("--reward", "own_reward:has_tag")


def write(path, numbers, num_answers):
    """The first rows have an answer, and the others lack its key."""
    rows = [{"note": f"{WORDS[n]} tag t{n}", "tag": f"t{n}", "gold": f"it is t{n}"} for n in numbers]
    for row in rows[num_answers:]:
        del row["gold"]
    Path(path).parent.mkdir(exist_ok=True)
    Path(path).write_text("".join(json.dumps(row) + "\n" for row in rows))


@pytest.fixture(autouse=True)
def project(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    Path("own_reward.py").write_text(
        "def has_tag(response, tag):\n    return float(tag in response.split())\n\n\n"
        "def equals(response, target):\n    return float(response == target)\n"
    )
    write("table.jsonl", range(60), 20)
    write("test.jsonl", range(100, 124), 0)
    yield
    sys.modules.pop("own_reward", None)


@pytest.mark.long
def test_every_answer_trains_and_no_copy_of_its_prompt_is_held_out():
    copies = (json.dumps({"note": f"{WORDS[n].upper()} tag t{n}", "tag": f"t{n}"}) + "\n" for n in range(20))
    Path("table.jsonl").write_text("".join(copies) + Path("table.jsonl").read_text())
    assert "every answer trains" in command("init", *TABLE, *OWN)
    train, validation, evaluation = (
        prompts(source) for source in JobDir(load_config("run.yaml")).common.sources
    )
    assert sum(bool(row.target) for row in train) == 20 and len(train + validation + evaluation) == 80
    held_out = {int(row.columns["tag"][1:]) for row in validation + evaluation}
    assert len(validation) > 8 and len(evaluation) > 8 and min(held_out) >= 20


def test_a_function_that_requires_the_answer_gets_only_rows_with_one():
    assert "Skipped: 40 rows" in command("init", *TABLE, "--reward", "own_reward:equals")
    config = load_config("run.yaml")
    assert config.rounds.warm_up and [len(prompts(source)) for source in config.sources] == [16, 4]


@pytest.mark.long
def test_a_project_in_another_directory_finds_its_files(tiny_model, monkeypatch):
    Path("base").symlink_to(tiny_model)
    command("init", "job", *TABLE, *OWN, "--test", "test.jsonl", "--model", "base")
    assert Path("job/own_reward.py").read_text() == Path("own_reward.py").read_text()
    monkeypatch.chdir("job")
    config = load_config("run.yaml")
    assert (config.model, config.prompts.evaluation.path) == ("../base", "../test.jsonl")
    assert config.prompts.train.hash_range is None and not Path("reward.py").exists()


def test_the_example_reward_reads_no_column_that_the_table_lacks():
    command("init", *TABLE, "--reward", "function")
    example = {}
    exec(Path("reward.py").read_text(), example)
    assert load_config("run.yaml").reward.function == "reward:score"
    assert [example["score"]("", "a", target) for target in ("a", "b", None)] == [1, 0, 1]


@pytest.mark.parametrize("answer", ["SELECT price FROM orders WHERE id = {}", "Billing"])
def test_responses_like_the_answers_break_no_limit_on_prompts_without_one(answer):
    rows = ({"note": word, "gold": answer.format(n) if n < 20 else None} for n, word in enumerate(WORDS[:60]))
    Path("table.jsonl").write_text("".join(json.dumps(row) + "\n" for row in rows))
    command("init", *TABLE, *OWN)
    config = load_config("run.yaml")

    def said(n, text):
        fields = {"prompt_id": str(n), "prompt": WORDS[n], "messages": (), "target": None}
        return Responses(**fields, responses=(text,), finish_reasons=("stop",))

    pairs = [(said(n, answer.format(n)), said(n, " ".join(WORDS[n : n + 7]))) for n in range(20, 60)]
    rewards = [build("reward", config.reward)]
    assert check_limits(LimitOptions(), pairs, None, rewards).broken
    assert not check_limits(config.limits, pairs, None, rewards).broken


def test_a_larger_model_gets_a_lower_rate():
    assert [Fit({}).learning_rate(size) for size in (None, 1e6, 8e9)] == ["1.0e-4", "1.0e-4", "2.6e-5"]


@pytest.mark.parametrize(
    ("options", "said"),
    [
        (("--reward", "own_reward:has_tags"), "own_reward.py has no function 'has_tags'"),
        (("--reward", "a b:c"), "write MODULE:FUNCTION"),
        (("--model", "./nowhere/model"), "does not exist"),
        (("--test", "table.jsonl"), "names the training table"),
        (("--test", "other.jsonl"), "other.jsonl has no usable row.*{note}"),
    ],
)
def test_a_mistake_writes_nothing(options, said):
    Path("other.jsonl").write_text('{"text": "a"}\n')
    with pytest.raises((ConfigError, DataError, ModelError), match=said):
        command("init", "job", *TABLE, *options)
    assert not Path("job").exists()


@pytest.mark.long
def test_nights_learn_from_both_kinds_of_row(tiny_model):
    command("init", *TABLE, *OWN, "--test", "test.jsonl", "--model", tiny_model)
    engine = {"kind": "tests.starts.scripted:ImprovingEngine", "right": "TAG PROSE"}
    settings = {
        "sample.engine": engine,
        "sample.max_tokens": 96,
        "compute.runner": "local",
        "model": tiny_model,
    }
    settings |= {"compute.shard_size": 64, "rounds.warm_up.num_epochs": 1, "reward.in_process": True}
    settings |= {"train.stay_close": 0, "evaluate.drift": None, "train.learning_rate": 1e-5}
    write("days/2026-11-20.jsonl", range(200, 216), 6)
    first = rayflow.refresh("night.yaml", settings, date="2026-11-20", quiet=True)
    assert first.model.status == "promoted", first.reasons
    trained = Path(first.model.path).parents[2]
    imitated, sampled = (
        committed_stage(trained / name, "prompts").shards.read(0).to_pylist()
        for name in ("round-1", "round-2")
    )
    assert all(row["target"] for row in imitated)
    assert {row["target"] for row in imitated} >= {f"it is t{n}" for n in range(200, 206)}
    assert any("t215" in str(row["messages"]) for row in sampled)
    assert "/round-1/" in stored_config(trained / "round-2", RunConfig).model

    write("days/2026-11-21.jsonl", range(300, 340), 0)
    second = rayflow.refresh("night.yaml", settings, date="2026-11-21", quiet=True)
    assert second.model.baseline == first.model.path and "round-" not in second.model.path
