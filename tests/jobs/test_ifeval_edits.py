"""The IFEval study's edits meet their constraints, and the loss falls on them."""

import json
import re
from random import Random

import pytest

import rayflow
from jobs.studies.ifeval import edits, make_train
from jobs.studies.ifeval.score import HELD_OUT
from rayflow.config import load_config

DRAFT = "Owls hunt, mostly at night. Dr. Lee counts them. Mice fear them. Barns house them. They fly. And"


class NoRandomLoss(Random):
    def random(self):
        return 1


def response(row, *drafts):
    """The text, and its tokens that always have a loss. A token is a word or a punctuation mark."""
    words = []

    def tokenizer(text, **_):
        words.extend(re.finditer(r" ?(\w+|\W)", text))
        return {"input_ids": range(len(words)), "offset_mapping": [each.span() for each in words]}

    text, ids = edits.masked_tokens(edits.edited(row, list(drafts)), tokenizer, NoRandomLoss())
    return text, "".join(words[each][0] for each in ids if each >= 0)


def row_of(kind, form):
    return {"topic": "owls", "instruction_id_list": [make_train.NAMES[kind]], "kwargs": [{}], "form": form}


@pytest.mark.parametrize("rows", [make_train.train, make_train.ordinary])
def test_the_prompts_are_the_generators(rows):
    lines = (make_train.HERE / f"{rows.__name__}.jsonl").read_text().splitlines()
    assert list(map(json.loads, lines)) == rows()


def test_neither_the_evaluation_nor_a_held_out_kind_is_edited():
    assert load_config(make_train.HERE / "ifeval.yaml").policy_engine.kind == "vllm"
    assert not edits.EDITS.keys() & HELD_OUT


@pytest.mark.parametrize("kind", sorted(edits.EDITS.keys() - {"forbidden_words"}))
def test_an_edit_meets_its_constraint(kind):
    row = next(each for each in make_train.train() if list(edits.constraints(each)) == [kind])
    text, _ = response(row, DRAFT, *["Owls sleep by day."] * (kind == "two_responses"))
    assert rayflow.score({"kind": "constraints"}, row, [DRAFT, text]).tolist() == [0, 1]


def test_the_loss_falls_on_the_openings_and_on_the_word_after_a_removed_comma():
    draft = "Sure! Here it is:\n\nMost owls hunt their small prey, mostly at night. They are very"
    assert response(row_of("no_comma", "opening"), draft) == (
        "Most owls hunt their small prey mostly at night. They are very",
        "Most owls hunt their mostly They are",
    )


def test_a_repeated_sentence_has_no_loss_even_within_an_edit():
    assert response(row_of("quotation", "loop"), "Owls hunt. Mice hide. And") == (
        '"Owls hunt. Mice hide. Mice hide."',
        '"Owls hunt. Mice hide."',
    )


@pytest.mark.parametrize("draft", ["I'm sorry, but I cannot.", "I'd be happy to help.", "No sentence ends"])
def test_a_draft_without_an_answer_is_not_dressed_up(draft):
    assert response(row_of("title", "whole"), draft) == ("", "")
