"""Writes the prompts of e2e.yaml into the tables benchmark's directory for E2E: `e2e.py E2E_TRAIN_CSV`, run there."""

from __future__ import annotations

import re
import sys

import pandas as pd

_VERBATIM = re.compile(r"\b(?:name|eatType|food|area|near)\[(.*?)]")
"""Prices, ratings and `familyFriendly` are paraphrased, so no search for their values can check them."""


def write(table: pd.DataFrame, path: str) -> None:
    """With the attributes' values as constraints."""
    values = [_VERBATIM.findall(text) for text in table["text"]]
    table.assign(
        instruction_id_list=[["keywords:existence"]] * len(table),
        kwargs=[[{"keywords": each}] for each in values],
    ).to_json(path, orient="records", lines=True)


if __name__ == "__main__":
    rows = pd.read_csv(sys.argv[1]).rename(columns={"mr": "text", "ref": "gold"})
    unseen = rows[~rows["text"].isin(pd.read_json("train.jsonl", lines=True)["text"])]
    write(
        unseen.groupby("text")["gold"].agg(list).reset_index().sample(32, random_state=0),
        "recipe-train.jsonl",
    )
    write(pd.read_json("test.jsonl", lines=True), "recipe-test.jsonl")
