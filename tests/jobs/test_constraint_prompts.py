"""The prompts for the reward `constraints`."""

import json
import re
import runpy
from pathlib import Path

import pytest

from rayflow.core.options import build
from rayflow.core.rows import Prompt
from rayflow.rewards.verifiers.constraints import ConstraintsVerifier
from rayflow.rewards.verifiers.ifeval import CHECKS
from rayflow.sources.options import PromptSource
from rayflow.sources.read import read
from tests.public_data import public_file

PROMPTS = Path(__file__).parents[2] / "jobs" / "prompts"
MADE = runpy.run_path(str(PROMPTS / "make_constraints.py"))
TEXTS = MADE["TEXTS"]


@pytest.mark.parametrize("split", MADE["SIZES"])
def test_the_file_is_the_generators_and_the_verifier_accepts_every_row(split):
    path = PROMPTS / f"constraints-{split}.jsonl"
    assert list(map(json.loads, path.read_text().splitlines())) == MADE["rows"](split)
    rows = list(read(PromptSource(path=str(path)), Prompt))
    assert len(rows) == MADE["SIZES"][split] and len({row.prompt_id for row in rows}) == len(rows)
    verifier, seen = build("reward", ConstraintsVerifier.Config()), set()
    for row in rows:
        for name, arguments in verifier.gold(row):
            seen.add(name)
            stated = {
                key: value for key, value in arguments.items() if key not in ("relation", "nth_paragraph")
            }
            for value in stated.values():
                assert all(
                    str(each) in row.question for each in (value if isinstance(value, list) else [value])
                )
    assert {name.partition(":")[2] for name in CHECKS.keys() - seen} == {
        "letter_frequency",
        "response_language",
        "multiple_sections",
        "constrained_response",
        "capital_word_frequency",
    }


def test_the_splits_share_no_topic_request_or_wording():
    def texts(split):
        wordings = [each[split] for each in TEXTS["constraints"].values()]
        groups = [
            group for each in wordings for group in (each.values() if isinstance(each, dict) else [each])
        ]
        topics = {row["topic"] for row in MADE["rows"](split)}
        return topics | {*TEXTS[split]["requests"]} | {wording for group in groups for wording in group}

    assert not texts("train") & texts("validation")


def test_no_six_words_in_a_row_are_ifevals():
    path = public_file("ifeval")

    def runs(source):
        rows = read(PromptSource(path=str(source)), Prompt)  # a duplicate is a Failure
        texts = (re.findall(r"\w+", row.question.lower()) for row in rows if isinstance(row, Prompt))
        return {tuple(words[i : i + 6]) for words in texts for i in range(len(words) - 5)}

    assert not runs(path) & set().union(
        *(runs(PROMPTS / f"constraints-{split}.jsonl") for split in MADE["SIZES"])
    )
    for name in ("train", "ordinary"):
        assert not runs(path) & runs(PROMPTS.parent / f"studies/ifeval/{name}.jsonl")
