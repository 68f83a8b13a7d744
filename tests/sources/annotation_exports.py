"""One project in each shape that Label Studio's converter and Argilla's server and client write. The texts are our own.

A project is a list of (data, votes). A vote is the index of the better of two responses, or None for no answer.
"""

import csv
import json

import pyarrow as pa
import pyarrow.parquet as pq

SIDES = ("left", "right")
OPTIONS = ("response_a", "response_b")


def pairwise(vote):
    return {"selected": SIDES[vote]}


def choice(vote):
    return {"choices": [f"Response {'AB'[vote]}"]}


def label_studio(project, value=pairwise, question="pick"):
    return [
        {
            "id": number,
            "data": data,
            "annotations": [
                {
                    "id": 10 * number + rater,
                    "completed_by": rater,
                    "result": [] if vote is None else [{"from_name": question, "value": value(vote)}],
                }
                for rater, vote in enumerate(votes, start=1)
            ],
        }
        for number, (data, votes) in enumerate(project, start=1)
    ]


def flattened(tasks):
    """JSON-MIN, with the newest annotation first."""

    def cell(value):
        (items,) = value.values()
        if value.keys() <= {"choices", "text"}:
            return items[0] if len(items) == 1 else value
        return [value]

    return [
        task["data"]
        | {"id": task["id"], "annotator": each.get("completed_by"), "annotation_id": each.get("id")}
        | {result["from_name"]: cell(result["value"]) for result in each.get("result", ())}
        for task in tasks
        for each in task["annotations"][::-1] or [{}]
        if not each.get("was_cancelled")
    ]


def ranked(vote):
    """The page keeps the question's order."""
    return [{"value": name, "rank": 1 + (index != vote)} for index, name in enumerate(OPTIONS)]


def in_order(vote):
    return [OPTIONS[vote], OPTIONS[1 - vote]]


def argilla_hub(project, value=ranked, question="order"):
    """A rater without an answer has left a draft for the first response."""
    return [
        data
        | {
            "id": f"r{number}",
            "_server_id": f"s{number}",
            f"{question}.responses": [value(vote or 0) for vote in votes] or None,
            f"{question}.responses.users": [f"u{rater}" for rater in range(len(votes))] or None,
            f"{question}.responses.status": ["draft" if v is None else "submitted" for v in votes] or None,
        }
        for number, (data, votes) in enumerate(project)
    ]


def argilla_nested(project, value=in_order, question="order", min_submitted=1):
    """A rater without an answer has left a draft for the first response."""
    return [
        {
            "id": f"r{number}",
            "fields": data,
            "responses": {
                question: [{"value": value(v or 0), "user_id": f"u{i}"} for i, v in enumerate(votes)]
            },
            "status": "completed" if len(votes) - votes.count(None) >= min_submitted else "pending",
        }
        for number, (data, votes) in enumerate(project)
    ]


def argilla_1(project):
    def answer(rater, vote):
        value = {key: [each[key] for each in ranked(vote or 0)] for key in ("rank", "value")}
        return {
            "user_id": f"u{rater}",
            "value": value,
            "status": "discarded" if vote is None else "submitted",
        }

    return [
        data | {"order": [answer(*each) for each in enumerate(votes)], "order-suggestion": None}
        for data, votes in project
    ]


def save(path, rows):
    if path.suffix == ".json":
        path.write_text(json.dumps(rows))
    elif path.suffix == ".parquet":
        pq.write_table(pa.Table.from_pylist(rows), path)
    else:
        with open(path, "w", newline="") as file:
            writer = csv.DictWriter(file, sorted({name for row in rows for name in row}))
            writer.writeheader()
            for row in rows:
                writer.writerow(
                    {k: json.dumps(v) if isinstance(v, list | dict) else v for k, v in row.items()}
                )
    return path


EXPORTS = {
    "studio.json": label_studio,
    "studio-min.json": lambda project: flattened(label_studio(project)),
    "studio.csv": lambda project: flattened(label_studio(project)),
    "choices.json": lambda project: label_studio(project, choice, "best"),
    "choices.csv": lambda project: flattened(label_studio(project, choice, "best")),
    "argilla.parquet": argilla_hub,
    "argilla.csv": argilla_hub,
    "argilla-label.parquet": lambda project: argilla_hub(project, OPTIONS.__getitem__, "best"),
    "argilla-1.parquet": argilla_1,
}
"""By the name of its file."""
