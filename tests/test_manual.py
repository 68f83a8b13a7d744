"""What the task-oriented pages claim, checked against the code: settings, messages, metrics and plugins."""

from __future__ import annotations

import ast
import json
import re
from functools import cache
from pathlib import Path

import pytest
import yaml

import rayflow
from rayflow.config import RunConfig
from rayflow.config.reference.json_schema import json_schema
from rayflow.plans.run import build_run_plan
from rayflow.training import metrics
from tests.readme import GUIDES, ROOT, block
from tests.test_readme import plugins  # noqa: F401
from tests.test_whole import finished_run, small_settings

TRAINING = GUIDES[ROOT / "rayflow/docs/train.md"]
TROUBLESHOOTING = GUIDES[ROOT / "rayflow/docs/troubleshoot.md"]
PAGES = (
    "rayflow/docs/train-on-gpus.md",
    "rayflow/docs/choose-a-method.md",
    "rayflow/docs/come-from-trl.md",
    "rayflow/docs/train.md",
    "rayflow/docs/train-in-rounds.md",
    "rayflow/docs/read-the-verdict.md",
    "rayflow/docs/troubleshoot.md",
)
EXAMPLES = [
    pytest.param(text, id=f"{page}-{number}")
    for page in PAGES
    for number, text in enumerate(re.findall(r"```yaml\n(.*?)```", GUIDES[ROOT / page], re.DOTALL))
    if "extends:" not in text  # tests/jobs/test_tutorial.py runs it
]
BASE = {
    "name": "example",
    "model": "fake",
    "reward": {"kind": "rule", "function": "rayflow.rewards.sentiment:compound"},
}


@pytest.mark.parametrize("text", EXAMPLES)
def test_the_examples_are_valid_configurations(text: str, plugins: Path) -> None:  # noqa: F811
    shown = yaml.safe_load(text)
    prompts = {"train": {"path": str(ROOT / "jobs/prompts/quickstart.jsonl")}} | shown.get("prompts", {})
    config = RunConfig.model_validate(BASE | shown | {"prompts": prompts, "runs_dir": str(plugins)})
    if "prompts" not in shown:  # a plan reads its sources
        assert "train" in build_run_plan(config).stages


@cache
def run_schema() -> dict:
    return json_schema()


def is_setting(path: list[str], schema: dict) -> bool:
    """Whether a dotted key leads through the schema, in any kind of the plugins on its way."""
    if not path:
        return True
    if "$ref" in schema:
        return is_setting(path, run_schema()["definitions"][schema["$ref"].rpartition("/")[2]])
    child = schema.get("properties", {}).get(path[0], schema.get("additionalProperties"))
    if isinstance(child, dict) and is_setting(path[1:], child):
        return True
    branches = [each for key in ("anyOf", "oneOf", "allOf") for each in schema.get(key, ())]
    branches += [schema[key] for key in ("then", "else") if key in schema]
    return any(is_setting(path, each) for each in branches)


@pytest.mark.parametrize("page", PAGES)
def test_the_settings_that_a_page_names_exist(page: str) -> None:
    blocks = "|".join(RunConfig.model_fields)
    names = re.findall(rf"`((?:{blocks})\.[\w.]+)[`:]", GUIDES[ROOT / page])
    assert names
    schema = run_schema()["definitions"]["RunConfig"]
    assert [name for name in (*names, "train.beta") if not is_setting(name.split("."), schema)] == [
        "train.beta"
    ]


@cache
def messages() -> list[str]:
    """The string literals of the package, without docstrings. An f-string has `{}` for its values."""
    found = []
    for path in (ROOT / "rayflow").rglob("*.py"):
        nodes = list(ast.walk(ast.parse(path.read_text())))
        docstrings = {id(node.value) for node in nodes if isinstance(node, ast.Expr)}
        for node in nodes:
            if isinstance(node, ast.JoinedStr):
                found.append("".join(p.value if isinstance(p, ast.Constant) else "{}" for p in node.values))
            elif isinstance(node, ast.Constant) and isinstance(node.value, str):
                found += [] if id(node) in docstrings else [node.value]
    return found


@pytest.mark.parametrize("quote", re.findall(r"^> (.+)$", TROUBLESHOOTING, re.MULTILINE))
def test_a_quoted_message_is_in_the_source(quote: str) -> None:
    pattern = re.compile(".*".join(map(re.escape, quote.split("…"))))
    assert any(pattern.search(message) for message in messages())


def first_step(directory: Path, model: str, loss: object) -> dict[str, float]:
    prompts = directory / "prompts.jsonl"
    prompts.write_text("".join(json.dumps({"prompt": f"The number {n} is"}) + "\n" for n in range(2)))
    settings = small_settings(directory, prompts, model)
    del settings["prompts"]["evaluation"]
    settings["train"]["loss"] = loss
    plan = finished_run(RunConfig.model_validate(settings))
    return metrics.read_metrics(plan.artifacts["train"].folder / "metrics.jsonl")[0]


def test_the_metrics_and_the_first_losses_are_as_listed(tmp_path: Path, tiny_model: str) -> None:
    first = dict(re.findall(r"^\| `(\w+)` \| ([\d.]+) \|$", TRAINING, re.MULTILINE))
    assert len(first) == 4
    logged = first_step(tmp_path, tiny_model, {"kind": "weighted_sum", "parts": [{"loss": k} for k in first]})
    for kind, value in first.items():
        assert logged.pop(f"loss/{kind}") == pytest.approx(float(value), rel=2e-3)
    table = TRAINING.partition("| metric |")[2].partition("\n\n")[0]
    listed = {name for row in table.splitlines()[2:] for name in re.findall("`(.+?)`", row.split("|")[1])}
    assert listed == {
        *logged,
        "loss/KIND",
        "custom/NAME",
        "stay_close/kl",
        *(metrics.TASK_KL, metrics.TARGET_KL, metrics.PEAK_RATE),
        metrics.PEAK_GPU,
        metrics.WIN_RATE,
        metrics.NUM_PROMPTS,
    }


def test_the_custom_loss_trains_as_shown(plugins: Path, tiny_model: str) -> None:  # noqa: F811
    loss = yaml.safe_load(block("yaml", "squared_hinge:"))["train"]["loss"]
    logged = first_step(plugins, tiny_model, loss)
    assert logged["loss"] == pytest.approx(1, rel=1e-3) and logged["grad_norm"] > 0


def test_the_custom_reward_scores_as_shown(plugins: Path) -> None:  # noqa: F811
    reward = {"kind": "word_count:WordCount", "num_words": 3}
    assert rayflow.score(reward, {"prompt": "Hi"}, ["a b c", "a"]).tolist() == [0, -2]
