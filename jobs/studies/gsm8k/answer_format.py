"""Splits a run's change on GSM8K into the part that is answer format and the part that is arithmetic.

python jobs/studies/gsm8k/answer_format.py runs/gsm8k
"""

from __future__ import annotations

import argparse
from pathlib import Path

import numpy as np

from rayflow.core.rows import Responses
from rayflow.core.stats import bootstrap_mean
from rayflow.errors import RayflowError
from rayflow.pipeline.stages.base import read_rows
from rayflow.plans.stored import open_plan
from rayflow.rewards.base import scored
from rayflow.rewards.verifiers.math import MathVerifier
from rayflow.rewards.verifiers.math_extraction import find_answer


def responses(run: Path, side: str) -> list[Responses]:
    artifacts = open_plan(run).artifacts
    if "bench-gsm8k-prompts" not in artifacts:
        raise SystemExit(f"{run} has no benchmark gsm8k. Add it to evaluate.benchmarks.")
    stages = [artifacts["bench-gsm8k-prompts"], artifacts[f"bench-gsm8k-sample-{side}"]]
    return [
        row for shard in range(stages[1].manifest().num_shards) for row in read_rows(stages, shard, Responses)
    ]


def is_right(rows: list[Responses], extraction: str) -> np.ndarray:
    verifier = MathVerifier(MathVerifier.Config(extraction=extraction, truncated="verify"))
    verifier.setup()
    return np.array([scored(verifier, row, row.responses, row.cut).rewards[0] for row in rows])


def is_well_formed(rows: list[Responses]) -> np.ndarray:
    """Whether the response ends by itself and states an answer."""
    return np.array(
        [not row.cut[0] and bool(find_answer(row.responses[0], "conclusion", row.text)) for row in rows]
    )


def print_row(label: str, before: np.ndarray, after: np.ndarray) -> None:
    mean, low, high = bootstrap_mean(100.0 * after - 100.0 * before, np.random.default_rng(0))
    print(
        f"| {label} | {100 * before.mean():.1f} | {100 * after.mean():.1f} | {mean:+.1f} [{low:.1f}, {high:.1f}] |"
    )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("run", type=Path)
    run = parser.parse_args().run
    try:
        sides = responses(run, "baseline"), responses(run, "policy")
    except RayflowError as error:
        raise SystemExit(str(error)) from error
    print(
        f"| percent of {len(sides[0])} questions | before | after | change, 95% interval |\n|---|---|---|---|"
    )
    right = [is_right(rows, "conclusion") for rows in sides]
    well_formed = [is_well_formed(rows) for rows in sides]
    both = well_formed[0] & well_formed[1]
    print_row("right", *right)
    print_row("right, where both models end and state an answer", *(each * both for each in right))
    print_row("right, where one does not", *(each * ~both for each in right))
    for extraction in ("marked", "last_number"):
        print_row(f"right with `extraction: {extraction}`", *(is_right(rows, extraction) for rows in sides))
    print_row("truncated, or no answer found", *(~each for each in well_formed))


if __name__ == "__main__":
    main()
