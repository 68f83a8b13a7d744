"""Every export of a Label Studio or Argilla project gives the pairs that its raters have submitted, or is refused."""

import pytest

from rayflow.core.rows import Example, Failure, Prompt
from rayflow.errors import DataError
from rayflow.sources.annotations import majority_pairs
from rayflow.sources.options import PromptSource
from rayflow.sources.read import DROPPED, read
from tests.sources.annotation_exports import (
    EXPORTS,
    OPTIONS,
    argilla_hub,
    argilla_nested,
    flattened,
    label_studio,
    save,
)


def data(number, a="A dog.", b="Blue."):
    return {"prompt": f"Name colour {number}.", "response_b": b, "response_a": a}


def project(*votes):
    return [(data(number), list(each)) for number, each in enumerate(votes)]


PROJECT = [
    (data(0), [1, 1, 0]),
    (data(1), [0, None, None]),
    (data(2), [0, 1]),
    (data(3), [None]),
    (data(4), []),
    (data(5, a=""), [1]),
    (data(6, b="A dog."), [1]),
]
BLUE, DOG = ("Blue.", "A dog."), ("A dog.", "Blue.")
ITEMS = {"prompt": "Name a colour.", "items": [{"id": "x", "body": "A dog."}, {"id": "y", "body": "Blue."}]}


@pytest.fixture
def rows_of(tmp_path):
    def rows(export, name="export.json", record=Example, **settings):
        return list(read(PromptSource(path=str(save(tmp_path / name, export)), **settings), record))

    return rows


def pairs(rows):
    """(chosen, rejected). No row may have failed."""
    assert [row for row in rows if isinstance(row, Failure) and row.reason not in DROPPED] == []
    return [
        (row.responses[i], row.responses[j]) for row in rows if isinstance(row, Example) for i, j in row.pairs
    ]


@pytest.mark.parametrize("name", EXPORTS)
def test_every_export_of_a_project_gives_the_majoritys_pairs(rows_of, name):
    rows = rows_of(EXPORTS[name](PROJECT), name)
    assert pairs(rows) == [BLUE, DOG, ("Blue.", "")] and len(rows) == len(PROJECT)
    assert [row.prompt for row in rows if isinstance(row, Example)] == [
        f"Name colour {i}." for i in (0, 1, 5)
    ]
    assert pairs(rows_of(EXPORTS[name](PROJECT), name, limit=1)) == [BLUE]


@pytest.mark.parametrize("name", EXPORTS)
def test_every_export_gives_all_of_its_prompts(rows_of, name):
    rows = rows_of(EXPORTS[name](PROJECT), name, Prompt)
    assert [row.prompt for row in rows if isinstance(row, Prompt)] == [each["prompt"] for each, _ in PROJECT]


@pytest.mark.parametrize("shape", [list, flattened])
def test_a_raters_latest_annotation_counts_and_a_cancelled_one_does_not(rows_of, shape):
    (task,) = label_studio(project([0, 0, 1, 0]))
    for annotation in task["annotations"][:3]:
        annotation["completed_by"] = 1
    task["annotations"][3]["was_cancelled"] = True
    assert pairs(rows_of(shape([task]))) == [BLUE]


def test_the_votes_on_a_task_are_counted_across_files_but_not_across_projects(tmp_path):
    for number, row in enumerate(flattened(label_studio(project([0, 1, 1])))):
        save(tmp_path / f"rater-{number}.csv", [row])
    save(tmp_path / "second-project.csv", flattened(label_studio([(data(9), [0])])))
    assert pairs(list(read(PromptSource(path=str(tmp_path))))) == [BLUE, DOG]


def test_a_header_may_be_edited(rows_of):
    rows = flattened(label_studio(project([1, 1, 0])))
    edited = [{name.replace("_", " ").title(): cell for name, cell in row.items()} for row in rows]
    assert pairs(rows_of(edited, "export.csv")) == [BLUE]


@pytest.mark.parametrize("shape", [list, flattened])
def test_answers_to_other_questions_change_no_pair(rows_of, shape):
    (task,) = label_studio(project([1]))
    others = {"rating": {"rating": 1}, "label": {"choices": ["bad"]}, "faults": {"choices": list(OPTIONS)}}
    task["annotations"][0]["result"] += [{"from_name": name, "value": each} for name, each in others.items()]
    assert pairs(rows_of(shape([task]))) == [BLUE]


@pytest.mark.parametrize("shape", [list, flattened])
def test_a_ranker_ranks_only_without_buckets(rows_of, shape):
    def export(columns):
        return shape(label_studio([(ITEMS, [0])], lambda _: {"ranker": columns}))

    assert pairs(rows_of(export({"pick": ["y", "x"]}))) == [BLUE]
    (failure,) = rows_of(export({"_": [], "acceptable": ["y", "x"]}))
    assert failure.reason not in DROPPED and "Ranker without buckets" in failure.detail


@pytest.mark.parametrize("shape", [argilla_nested, argilla_hub])
def test_rankings_without_ranks_are_refused_unless_every_raters_order_varies(rows_of, shape):
    votes = project([1], [0], [1])
    assert pairs(rows_of(shape(votes, lambda v: [f"reply-{'ab'[v]}", f"reply-{'ba'[v]}"]))) == [
        BLUE,
        DOG,
        BLUE,
    ]
    for order in (list(OPTIONS), list(OPTIONS[::-1])):
        export = shape(votes, lambda _, order=order: order)
        with pytest.raises(DataError, match=r"export.json has no ranks for 'order'.*Export to Hub"):
            rows_of(export)
        assert len(rows_of(export, record=Prompt)) == 3


def test_one_rater_without_ranks_is_not_hidden_by_the_others(rows_of):
    with pytest.raises(DataError, match="rater u1 always lists the responses in the same order"):
        rows_of(argilla_nested(project([0, 0], [1, 0])))


def test_a_nested_export_counts_the_records_whose_answers_were_all_submitted(rows_of):
    assert pairs(rows_of(argilla_nested(project([1], [None], [0], [None, None])))) == [BLUE, DOG]
    three_raters = project([1, 1, 0], [0, 0, 1], [])
    assert pairs(rows_of(argilla_nested(three_raters, min_submitted=3))) == [BLUE, DOG]


@pytest.mark.parametrize(
    ("votes", "min_submitted"),
    [(([1], [1, None, None]), 1), (([1, 1], [1]), 2), (([None], [None]), 1)],
    ids=["drafts beside an answer", "one answer of two", "nothing completed"],
)
def test_a_nested_export_is_refused_if_an_answer_may_be_a_draft(rows_of, votes, min_submitted):
    export = argilla_nested(project(*votes), OPTIONS.__getitem__, "best", min_submitted)
    with pytest.raises(DataError, match=r"which answers to record r\d were submitted.*Export to Hub"):
        rows_of(export)


def test_ticked_boxes_are_no_ranking(rows_of):
    ticks, votes = [["response_b", "response_a"], ["response_b"], list(OPTIONS)], project([0], [1], [2])
    rows = rows_of(argilla_nested(votes, ticks.__getitem__, "acceptable"))
    assert len(rows) == 3 and all("has no answer that compares the responses" in row.detail for row in rows)
    assert pairs(rows_of(argilla_nested(votes, ticks.__getitem__, "best"))) == [BLUE]
    both = argilla_hub(project([1]), lambda _: list(OPTIONS), "acceptable")[0]
    assert pairs(rows_of([argilla_hub(project([1]))[0] | both])) == [BLUE]


def test_two_comparisons_are_refused(rows_of):
    export = argilla_hub(project([1]), question="helpful")[0] | argilla_hub(project([0]), question="safe")[0]
    with pytest.raises(DataError, match=r"has several comparisons \(helpful, safe\)"):
        rows_of([export])


@pytest.mark.parametrize("stem", ["context_", "source_text_", "gold_answer_", "response_time_"])
def test_other_numbered_fields_are_no_responses(rows_of, stem):
    fields = {"prompt": "Name a colour.", f"{stem}1": "Red is one.", f"{stem}2": "So is green."}
    assert pairs(rows_of(label_studio([(fields | {"answer1": "A dog.", "answer2": "Blue."}, [1])]))) == [BLUE]


@pytest.mark.parametrize(
    ("fields", "text"),
    [
        ({"prompt": "Why?", "context_1": "a", "context_2": "b"}, "name them like response_1"),
        (data(0) | {"response_c": "Red."}, "does not name its responses"),
    ],
)
def test_a_vote_that_cannot_be_matched_with_responses_fails_its_row(rows_of, fields, text):
    (failure,) = rows_of(label_studio([(fields, [0])]))
    assert failure.reason not in DROPPED and text in failure.detail


def test_responses_that_label_studio_has_made_numbers_are_text(rows_of):
    assert pairs(rows_of(label_studio([(data(0, a=7, b=None), [0])]))) == [("7", "")]


def test_the_majority_decides_each_pair_and_unranked_responses_have_no_vote():
    assert majority_pairs([[1, 2, 2], [2, 1, 3], [1, 3, None]], "abc") == [[0, 1], [0, 2], [1, 2]]
    assert majority_pairs([[1, 1]], "ab") == majority_pairs([], "ab") == majority_pairs([[1, 2]], "aa") == []
