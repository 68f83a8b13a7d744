"""Training on pairs against TRL's DPOTrainer: same model, pairs, global batch and optimizer.

Pairs per second over whole optimizer steps, without the first. Each side has its own process, which gives its peak
memory, and the sides take turns step by step. Both have their reference log-probabilities already. TRL gets the best
of a few batch sizes and rayflow's malloc settings; its padding-free mode is disabled upstream in the releases seen.
With `--adapter 32` both train adapters of that rank instead of all weights.

The shape with the least to share:
`--precision float32 --shapes 64x512 --prompts-per-step 1 --pairs-per-prompt 2 --trl-batches 1`.
On CPUs, TRL also computes the LM head for prompt tokens, which favours rayflow.
"""

from __future__ import annotations

import argparse
import contextlib
import statistics
import sys
from typing import Any

from tests.benchmarks import trl_side
from tests.benchmarks.paired import compared
from tests.benchmarks.peak import Flops, keys_seen, matmul_peak
from tests.benchmarks.train_sides import Step, started
from tests.benchmarks.trl_side import PAIRS_PER_PROMPT, tokens_per_prompt

TARGETS = {"350x40": 5.3, "128x64": 2.8, "200x150": 2.8, "64x512": 1.3, "64x2048": 1.3}


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """See `trl_side`."""
    trl_side.add_arguments(parser)
    parser.add_argument(
        "--adapter", type=int, metavar="RANK", help="train a LoRA adapter on every linear layer, TRL by PEFT"
    )
    parser.add_argument("--pairs-per-prompt", type=int, default=PAIRS_PER_PROMPT)
    parser.add_argument("--precision", choices=("bfloat16", "float32"), default="bfloat16")
    parser.add_argument(
        "--trl-default-malloc",
        action="store_true",
        help="let TRL's process return freed memory to the system, as it does by default",
    )


def run(arguments: argparse.Namespace) -> dict[str, Any]:
    """For every shape: each side's speed, peak memory and utilization, the ratio, and the tokens that each computes."""
    peak = matmul_peak(arguments.precision, arguments.device)
    shapes = {name: _shape(name, arguments, peak) for name in arguments.shapes}
    return {"matmul_peak_gflops": round(peak / 1e9), "shapes": shapes}


def _shape(name: str, arguments: argparse.Namespace, peak: float) -> dict[str, Any]:
    shape = trl_side.lengths(name)
    batches: dict[str, int | None] = {"rayflow": None}
    if not arguments.alone:
        batches["trl"] = _best_batch(shape, arguments)
    steps: dict[str, list[Step]] = {side: [] for side in batches}
    with contextlib.ExitStack() as stack:
        clocks = {
            side: stack.enter_context(started(arguments, shape, each)) for side, each in batches.items()
        }
        for _ in range(arguments.repeats):
            for side, next_step in clocks.items():
                steps[side].append(next_step())
                print(f"{name}: {side} {steps[side][-1].seconds:.1f} s", file=sys.stderr)
    seconds = {side: [step.seconds for step in each] for side, each in steps.items()}
    found: dict[str, Any] = {}
    for side, each in steps.items():
        per_prompt = statistics.median(seconds[side]) / arguments.prompts_per_step
        found |= {
            f"{side}_pairs_per_s": round(arguments.pairs_per_prompt / per_prompt, 4),
            f"{side}_cpu_seconds": round(statistics.median(step.cpu_seconds for step in each), 2),
            f"{side}_peak_gib": round(each[-1].peak_bytes / 2**30, 2),
            f"{side}_of_matmul_peak": round(
                _flops(arguments, shape, side == "rayflow") / per_prompt / peak, 3
            ),
        }
    if arguments.alone:
        return found
    found |= {"trl_batch": batches["trl"], **compared(seconds["trl"], seconds["rayflow"])}
    floor = tokens_per_prompt(shape, found["ratio"], arguments.pairs_per_prompt)
    return found | {"target": TARGETS.get(name), **floor}


def _best_batch(shape: tuple[int, int], arguments: argparse.Namespace) -> int:
    pairs = arguments.prompts_per_step * arguments.pairs_per_prompt
    batches = [batch for batch in arguments.trl_batches if pairs % batch == 0]
    if not batches:
        raise SystemExit(f"None of --trl-batches divides the {pairs} pairs of a step.")

    def seconds(batch: int) -> float:
        with started(arguments, shape, batch) as next_step:
            step = next_step()
        print(f"trl, batch {batch}: {step.seconds:.1f} s, {step.peak_bytes / 2**30:.2f} GiB", file=sys.stderr)
        return step.seconds

    return batches[0] if len(batches) == 1 else min(batches, key=seconds)


def _flops(arguments: argparse.Namespace, shape: tuple[int, int], shared: bool) -> float:
    """Of one prompt: the floor, or with a copy of the prompt for each response. An adapter's own are left out."""
    (prompt, response), responses = shape, 2 * arguments.pairs_per_prompt
    copies = 1 if shared else responses
    return Flops.of(arguments.model).total(
        tokens=copies * prompt + responses * response,
        logits=responses * response,
        keys=copies * keys_seen(0, prompt) + responses * keys_seen(prompt, response),
        backward=1 if arguments.adapter else 2,
    )
