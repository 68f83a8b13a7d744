"""Every row of the table of extension points, run with the page's own examples."""

import json
import re

import pytest
import yaml

from rayflow.config import RunConfig, override
from rayflow.core.registry import FAMILIES
from tests.pipeline.helpers import run_data, tables
from tests.readme import GUIDES, ROOT
from tests.test_readme import plugins  # noqa: F401
from tests.test_whole import finished_run, small_settings

PAGE = GUIDES[ROOT / "rayflow/docs/extend-in-python.md"]
SHOWN = {name: yaml.safe_load(text) for text, name in re.findall(r"\| `(\w+: .*)` \| `(\w+)` \|", PAGE)}


@pytest.fixture
def configured(plugins, tiny_model):  # noqa: F811
    rows = [{"subject": "Card", "body": f"Number {i} is lost.", "answer": "please"} for i in range(3)]
    (plugins / "rows.jsonl").write_text("".join(json.dumps(row) + "\n" for row in rows))
    settings = small_settings(plugins, plugins / "rows.jsonl", tiny_model)
    del settings["prompts"]["evaluation"]
    settings["prompts"]["train"] |= SHOWN["Ticket"]["prompts"]["train"]
    settings["sample"] |= {"engine": {"kind": "fake", "words": ["please", "no", "thanks"]}, "max_tokens": 64}

    def configured(*names):
        own = dict(settings)
        for key, block in (each for name in names for each in SHOWN[name].items()):
            own[key] = block if "kind" in block else own[key] | block
        return override(RunConfig.model_validate(own), {"evaluate.drift": None})

    return configured


def test_the_table_has_every_family():
    keys = {"selection": "select", "pairing": "pair", "tracker": "track"}
    assert all(f"'{keys.get(family, family)}':" in str(SHOWN) for family in FAMILIES)


def test_a_run_of_plugins_alone_trains(configured):
    stored = tables(finished_run(configured("brevity", "AboveMean", "Extremes", "hinge", "Shouting")))
    for sampled, scored, selected in zip(stored["sample"], stored["score"], stored["select"], strict=True):
        assert scored["rewards"] == [-len(text.upper()) for text in sampled["responses"]]
        assert all(text == text.upper() for text in sampled["responses"])
        mean = sum(scored["rewards"]) / len(scored["rewards"])
        assert selected["accepted"] == [i for i, each in enumerate(scored["rewards"]) if each >= mean]
    assert stored["prompts"][0]["prompt"] == "Card: Number 0 is lost."


def test_the_tracker_gets_the_steps(configured, capsys):
    finished_run(configured("brevity", "Printer"))
    assert "step 1: loss" in capsys.readouterr().out


@pytest.mark.parametrize(
    ("name", "expected"),
    [("Keyword", lambda text: "please" in text), ("Agreeable", lambda text: True), ("EndsWith", None)],
)
def test_the_rewards_score(configured, name, expected):
    unpaired = {"select": "all", "train.loss": "sft", "pair": None, "score": "always"}
    stored = tables(run_data(override(configured(name), unpaired))[0])
    for sampled, scored in zip(stored["sample"], stored["score"], strict=True):
        texts = zip(sampled["responses"], sampled["finish_reasons"], strict=True)
        right = [
            expected(text) if expected else text.endswith("please") and end == "stop" for text, end in texts
        ]
        assert scored["rewards"] == list(map(float, right))
