"""The fixed cost of one more round, in one process and on Ray Data and Ray Train.

Each side is one `rayflow run` of several rounds with real parts: vLLM, a classifier, the reference and training. A
round has two new prompts with four short responses and one optimizer step, so nearly all of its time is fixed cost. It
is timed from the end of the round before it to its own end, and its little work is not subtracted.
"""

from __future__ import annotations

import argparse
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import Any

import numpy as np

from tests.benchmarks import job

TARGET_S = 10.0
_FRACTIONS = [f"{pool}.num_cpus=0.25" for pool in ("sample", "score", "encode", "reference", "train")]
SIDES = {
    "one-process": ["runner=local"],
    "ray-data": ["runner=ray"],
    # Ray then has room for the engine and the trainer together, also on two cores.
    "ray-data-kept": ["runner=ray", *_FRACTIONS],
}
PROMPTS_PER_ROUND = 2


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """The model, and how it is run."""
    parser.add_argument("--model", default="HuggingFaceTB/SmolLM2-135M-Instruct")
    parser.add_argument("--rounds", type=int, default=4)
    parser.add_argument("--sides", nargs="+", choices=SIDES, default=list(SIDES))
    parser.add_argument("--train-workers", type=int, default=1)
    parser.add_argument(
        "--lora", action="store_true", help="train an adapter; round 2 then starts one more engine"
    )
    parser.add_argument("--device", choices=("cpu", "cuda"), default="cpu")


def run(arguments: argparse.Namespace) -> dict[str, Any]:
    """Seconds of each round on each side, and the median of the rounds after the first."""
    if arguments.rounds < 2:
        raise SystemExit("--rounds must be at least 2.")
    with tempfile.TemporaryDirectory() as scratch:
        prepare(arguments, Path(scratch))
        seconds = {side: _rounds(arguments, Path(scratch), side) for side in arguments.sides}
    more = {side: round(statistics.median(each[1:]), 1) for side, each in seconds.items()}
    has_both = {"one-process", "ray-data"} <= set(more)
    ratio = {"ratio": round(more["ray-data"] / more["one-process"], 2)} if has_both else {}
    return {
        "seconds_of_rounds": seconds,
        "seconds_of_one_more_round": more,
        **ratio,
        "target_seconds": TARGET_S,
    }


def prepare(arguments: argparse.Namespace, folder: Path) -> None:
    """The job of the benchmark `job`, at its smallest."""
    sizes = {
        "shape": "8x4",
        "num_prompts": arguments.rounds * PROMPTS_PER_ROUND,
        "num_candidates": 4,
        "prompts_per_step": PROMPTS_PER_ROUND,
        "kv_cache_gib": None,
    }
    job.prepare(argparse.Namespace(**vars(arguments), **sizes), folder)


def _rounds(arguments: argparse.Namespace, folder: Path, side: str) -> list[float]:
    settings = [
        f"name={side}",
        f"rounds.num={arguments.rounds}",
        f"rounds.prompts_per_round={PROMPTS_PER_ROUND}",
        "select.num_accepted=2",
        *(f"compute.{each}" for each in SIDES[side]),
        *(["train.adapter.kind=lora"] if arguments.lora else []),
    ]
    if arguments.device == "cuda":  # the engine takes the whole GPU
        settings += ["compute.sample.num_gpus=1", "compute.score.num_gpus=0"]
    command = [sys.executable, "-m", "rayflow", "run", str(folder / "job.yaml")]
    begin = time.time()
    subprocess.run([*command, *(f"--set={each}" for each in settings)], stdout=sys.stderr, check=True)
    reports = (folder / side / f"round-{number + 1}" / "report.html" for number in range(arguments.rounds))
    ends = [path.stat().st_mtime for path in reports]
    return [round(float(each), 1) for each in np.diff([begin, *ends])]
