"""Prints a table of finished runs of the demo: python -m tests.benchmarks.demo_table RUN..."""

from __future__ import annotations

import sys
from pathlib import Path

import numpy as np

from rayflow.core.rows import Responses
from rayflow.pipeline.stages.base import read_rows
from rayflow.pipeline.verdict.record import read_verdict
from rayflow.plans.stored import open_plan
from rayflow.results.result import result_run
from rayflow.rewards.additions import has_new_name, num_new_words, num_repeated_words
from rayflow.rewards.length import is_one_sentence
from rayflow.storage.artifact import each_shard


def cells(run: Path, stage: str) -> str:
    artifacts, values = open_plan(run).artifacts, []
    stages = [artifacts["eval-prompts"], artifacts[stage]]
    for row in (row for shard in each_shard(stages) for row in read_rows(stages, shard, Responses)):
        prompt, text = row.question, row.responses[0]
        complete = all(each.lower() in text.lower() for each in row.columns["kwargs"][0]["keywords"])
        additions = has_new_name(prompt, text), num_new_words(prompt, text), num_repeated_words(prompt, text)
        values.append([complete, *additions, is_one_sentence(prompt, text)])
    return "{:.0%} | {:.0%} | {:.1f} | {:.1f} | {:.0%}".format(*np.mean(values, axis=0))


if __name__ == "__main__":
    runs = list(map(Path, sys.argv[1:]))
    print(
        "| model | has all facts | adds a name or number | new words | repeated words | one sentence | verdict |"
    )
    print("|---" * 7 + "|", f"| before | {cells(runs[0], 'eval-sample-sft')} | |", sep="\n")
    for run in runs:
        print(
            f"| {run.name} | {cells(run, 'eval-sample-policy')} | {read_verdict(result_run(run)).outcome} |"
        )
