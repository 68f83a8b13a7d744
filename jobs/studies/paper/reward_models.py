"""Prints how reward models rate the SFT model's own samples: python -m jobs.studies.paper.reward_models RUN...

Each run has scored the same samples of validation prompts.
"""

from __future__ import annotations

import sys
from pathlib import Path

import numpy as np

from jobs.studies.webnlg.measures import balanced_chrf
from rayflow.core.rows import Responses, Scores
from rayflow.core.schema import view
from rayflow.pipeline.stages.base import read_rows
from rayflow.plans.stored import open_any
from rayflow.storage.artifact import each_shard
from rayflow.study.results import interval


def table_row(run: Path) -> str:
    artifacts = open_any(run).artifacts
    stages = [artifacts[name] for name in ("prompts", "sample", "score")]
    agreements, variances = [], []
    for shard in each_shard(stages):
        for row in read_rows(stages, shard, view(Responses, Scores)):
            chrf = np.array([balanced_chrf(each, row.columns["references"]) for each in row.responses])
            better, worse = np.nonzero(chrf[:, None] > chrf)
            if len(better):
                agreements.append(np.mean(np.sign(row.rewards[better] - row.rewards[worse]) + 1) / 2)
            variances.append(row.rewards.var(ddof=1))
    found = interval(100 * np.array([agreements]))
    seconds = sum(stages[2].shards.marker(shard).seconds for shard in each_shard(stages))
    agreement = f"{found.mean:.0f}% [{found.low:.0f}, {found.high:.0f}]"
    return f"| {run.name} | {agreement} | {np.mean(variances) ** 0.5:.3g} | {seconds:.0f} |"


if __name__ == "__main__":
    print("| reward model | orders a pair as chrF++ does | standard deviation within a prompt | seconds |")
    print("|---|---|---|---|", *(table_row(Path(each)) for each in sys.argv[1:]), sep="\n")
