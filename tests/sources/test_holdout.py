"""Held-out prompts are unseen."""

import json

import pytest

from rayflow.config import PromptSource
from rayflow.config.run import PromptOptions
from rayflow.core.rows import Failure, GivenPrompt, Prompt
from rayflow.pipeline.stages.reward_model import ByFile, ByHash
from rayflow.sources.dedup import normalized
from rayflow.sources.read import read


def chat(*questions):
    turns = []
    for question in questions:
        turns += [{"role": "user", "content": question}, {"role": "assistant", "content": "Yes."}]
    return {"messages": turns}


def written(path, rows):
    path.write_text("".join(json.dumps(row) + "\n" for row in rows))
    return str(path)


def usable(source, record=Prompt):
    return [row for row in read(source, record) if isinstance(row, Prompt)]


def sides(tmp_path, rows, record=Prompt, **settings):
    train = {"path": written(tmp_path / "all.jsonl", rows), **settings}
    options = PromptOptions.model_validate({"train": train, "evaluation_fraction": 0.3})
    return usable(options.train, record), usable(options.evaluation)


def questions(rows):
    return {normalized(row.question) for row in rows}


COPIES = [{"question": text} for i in range(60) for text in (f"ticket {i}", f" Ticket  {i}\n")]


def test_copies_in_another_case_or_spacing_stay_on_one_side(tmp_path):
    train, held_out = map(questions, sides(tmp_path, COPIES))
    assert not train & held_out and len(train) + len(held_out) == 60 and 10 <= len(held_out) <= 26


@pytest.mark.long
def test_near_duplicates_are_dropped_across_the_split(tmp_path):
    texts = [" ".join(f"w{i}x{j}" for j in range(40)) for i in range(30)]
    rows = [{"question": text + end} for text in texts for end in ("", " please")]
    train, held_out = sides(tmp_path, rows, near_duplicates={})
    assert held_out and sorted(row.question for row in [*train, *held_out]) == sorted(texts)


@pytest.mark.parametrize("opening", [("hi",), ("2+2?", "3+3?", "4+4?")])
def test_a_common_opening_does_not_decide_the_side(opening, tmp_path):
    bare = sides(tmp_path, [chat(f"ticket {i}") for i in range(60)])
    opened = sides(tmp_path, [chat(*opening, f"ticket {i}") for i in range(60)])
    assert list(map(questions, opened)) == list(map(questions, bare))


def test_a_conversation_with_a_row_for_each_turn_stays_together(tmp_path):
    rows = [chat("hi", *(f"{i} turn {j}" for j in range(n))) for i in range(15) for n in range(1, 8)]
    train, held_out = ({text.split()[0] for text in questions(side)} for side in sides(tmp_path, rows))
    assert train and held_out and not train & held_out


def test_an_episode_is_on_the_side_of_the_prompt_that_evaluates_it(tmp_path):
    rows = [chat("hi", f"ticket {i}.") | {"reward": 1} for i in range(40)]
    (train,), held_out = sides(tmp_path, rows, GivenPrompt)
    assert held_out and train.metadata.count("ticket") + len(held_out) == 40
    assert not any(row.question in train.metadata for row in held_out)


def test_a_column_names_the_unit_and_a_shared_question_does_not_cross(tmp_path):
    rows = [{"question": text, "who": {"id": i}} for i in range(20) for text in (f"a {i}", f"b {i}", "Help")]
    train, held_out = sides(tmp_path, rows, split_by="who.id")
    units = [{row.columns["who"]["id"] for row in side} for side in (train, held_out)]
    assert all(units) and not units[0] & units[1] and len(train) + len(held_out) == 41


def test_an_id_is_one_unit_as_a_number_and_as_text(tmp_path):
    rows = [
        {"question": f"{i} {j}", "task": task}
        for i in range(20)
        for j, task in enumerate((i, f"{i}", f"{i}.0"))
    ]
    train, held_out = (
        {text.split()[0] for text in questions(side)} for side in sides(tmp_path, rows, split_by="task")
    )
    assert held_out and not train & held_out


def test_a_row_without_its_unit_fails(tmp_path):
    path = written(tmp_path / "all.jsonl", [{"question": "a", "task": None}])
    (row,) = read(PromptSource(path=path, split_by="task"), Prompt)
    assert isinstance(row, Failure) and "row 1: 'task' of split_by is empty" in row.detail


def test_a_range_of_the_training_file_is_hashed_like_it():
    train = {"path": "a.jsonl", "hash_range": [0, 0.9], "split_rule": "exact", "split_by": "task"}
    held_out = {"path": "a.jsonl", "hash_range": [0.9, 1]}
    options = PromptOptions.model_validate({"train": train, "evaluation": held_out})
    assert (options.evaluation.split_rule, options.evaluation.split_by) == ("exact", "task")


def test_a_reward_models_held_out_prompts_have_no_copy_in_training(tmp_path):
    source = PromptSource(path=written(tmp_path / "all.jsonl", COPIES))
    other = PromptSource(path=written(tmp_path / "test.jsonl", COPIES[:20:2]))
    for held_out in (ByHash(0.3, 0), ByFile(other)):
        side = held_out.sides(source)
        flags = [side(row)[0] for row in usable(source)]
        assert any(flags) and flags[::2] == flags[1::2]
