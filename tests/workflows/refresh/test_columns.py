"""A row's columns in a refresh: they reach the reward, and a change of those that it reads is noticed."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
import yaml

from rayflow.config import PromptSource
from rayflow.core.rows import Prompt
from rayflow.rewards.verifiers.base import RIGHT, WRONG, Verifier, VerifierOptions
from rayflow.sources.read import read
from rayflow.workflows.refresh import commands
from rayflow.workflows.refresh.table.known_rows import KnownRow
from rayflow.workflows.refresh.table.recipe import columns_digest
from tests.workflows.refresh.conftest import DAYS, Nightly


class Rules(Verifier):
    """Right or wrong as the row's column `rule` says."""

    class Config(VerifierOptions):
        kind: str = f"{__name__}:Rules"

    columns = ("rule",)

    def gold(self, prompt: Prompt) -> list[int]:
        return prompt.columns["rule"]["right"]

    def verify(self, gold, responses):
        return [RIGHT if len(text) % 2 in gold else WRONG for text in responses]


MIXED, ALL_RIGHT, ALL_WRONG = {"right": [0]}, {"right": [0, 1]}, {"right": []}


def write(nightly: Nightly, rules: list[dict], note: str = "a") -> None:
    rows = [{"prompt": f"Topic {i}?", "rule": rule, "note": note} for i, rule in enumerate(rules)]
    nightly.prompts.write_text("".join(json.dumps(row) + "\n" for row in rows))


@pytest.fixture
def verified(nightly: Nightly) -> Nightly:
    settings = yaml.safe_load(nightly.path.read_text())
    del settings["select"]
    settings["reward"] = {"kind": f"{__name__}:Rules", "truncated": "verify"}
    settings["refresh"]["gate"] = {"max_reward_shift": None, "max_reward_distance": None}
    nightly.path.write_text(yaml.safe_dump(settings))
    return nightly


def test_only_a_column_that_the_reward_reads_computes_a_row_again(verified: Nightly, tmp_path: Path) -> None:
    rules = [MIXED] * 2 + [ALL_RIGHT] * 5 + [ALL_WRONG] * 5
    write(verified, rules)
    assert verified.run(DAYS[0]) == 0, verified.said  # most prompts have no pair
    assert sum(bool(row["pairs"]) for row in verified.rows()) == 2 and len(verified.asked()) == 12

    write(verified, rules, note="b")
    assert verified.run(DAYS[1]) == 0 and verified.asked() == []

    write(verified, [*rules[:-2], ALL_RIGHT, ALL_RIGHT], note="b")
    assert verified.run(DAYS[2]) == 0, verified.said  # the day brings no pair
    assert verified.asked() == [] and "(2 columns)" in verified.said
    (row,) = (row for row in verified.rows() if row["prompt"] == "Topic 11?")
    assert json.loads(row["metadata"]) == {"rule": ALL_RIGHT, "note": "b"} and set(row["rewards"]) == {1.0}

    commands.export_version(verified.root.root, None, tmp_path / "groups", "groups")
    exported = {
        row.prompt: row for row in read(PromptSource(path=str(tmp_path / "groups/data"), layout="groups"))
    }
    assert exported["Topic 11?"].columns == {"rule": ALL_RIGHT, "note": "b"}


def test_rows_that_only_the_table_has_keep_their_columns(verified: Nightly) -> None:
    write(verified, [MIXED] * 3)
    assert verified.run(DAYS[0]) == 0
    write(verified, [MIXED])
    assert verified.run(DAYS[1], "refresh.missing=keep", "sample.temperature=0.9") == 0
    assert [(row["date"], json.loads(row["metadata"])["rule"]) for row in verified.rows()] == [
        (DAYS[1], MIXED)
    ] * 3


def test_a_table_without_any_pair_is_held_back(verified: Nightly) -> None:
    write(verified, [ALL_WRONG] * 3)
    assert verified.run(DAYS[0]) == commands.HELD_BACK and "have a pair" in verified.said


def test_rows_without_columns_have_no_metadata(refreshed: Nightly) -> None:
    assert {row["metadata"] for row in refreshed.rows()} == {""}


def test_order_and_padding_are_no_change_and_older_rows_stay() -> None:
    digest = columns_digest('{"a":[{"x":1}],"b":2}', None)
    assert digest == columns_digest('{"b":2,"a":[{"y":null,"x":1}],"c":null}', None)
    assert digest != columns_digest('{"a":[{"x":1}],"b":3}', None)
    assert KnownRow("content", None, None).outdated_by("content", digest) is None
    assert KnownRow("content", None, "").outdated_by("content", digest) == "columns"


@pytest.mark.slow
def test_a_table_with_prompts_without_a_pair_is_trained_on(verified: Nightly, tiny_model: str) -> None:
    write(verified, [MIXED, ALL_RIGHT, ALL_WRONG, MIXED])
    train = "train={batch_size: 2, precision: float32, num_epochs: 1}"
    settings = ("refresh.train=true", f"model={tiny_model}", train, "reference.precision=float32")
    assert verified.run(DAYS[0], *settings) == 0, verified.said
    summary = json.loads((verified.root.root / "trained/version-1/summary.json").read_text())
    assert summary["training"]["last_step"] >= 1
