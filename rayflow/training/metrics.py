"""Metrics of an optimizer step, averaged over the global batch, under the names that TRL uses; and their log.

Values are computed before the step's update. `rewards/*` and `logps/*` are logged only if the batch has pairs, and a
reward classifier has no `logps/*`. The implicit reward is gamma (log pi - log pi_ref). Per-token losses divide it by
the length, reference-free losses omit log pi_ref, and for a reward model it is the score. A tie counts as wrong, so
`rewards/accuracies` may start at 0.
"""

from __future__ import annotations

import json
import math
import os
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

import numpy as np

from rayflow.errors import ArtifactError
from rayflow.storage.bucket.path import Bucket
from rayflow.storage.files import replacing
from rayflow.storage.log_file import SEND_S
from rayflow.storage.paths import Place

if TYPE_CHECKING:
    from torch import Tensor

    from rayflow.losses.base import LossInputs
    from rayflow.training.options import Objective, TrainOptions


Metrics = dict[str, float]

PEAK_RSS, PEAK_GPU = "memory/peak_rss_bytes", "memory/peak_gpu_bytes"
"""Of the worker that held the most, since it started."""

_SUMS = ("loss", "rewards/chosen", "rewards/rejected", "rewards/accuracies", "logps/chosen", "logps/rejected")

WIN_RATE, NUM_PROMPTS = "eval/win_rate", "eval/num_prompts"
TASK_KL, TARGET_KL, PEAK_RATE = "step_size/kl", "step_size/target_kl", "step_size/peak_rate"
"""Under an adaptive rate: nats per response, and the fixed peak rate whose steps so far would have had the same sum."""


@dataclass(frozen=True)
class Totals:
    """Sums over micro-steps, added up over workers before anything is divided.

    Attributes:
        values: [9 + q] float64: loss items, the five other sums of `_SUMS`, those of the loss's q parts (see
            `losses.base.Loss`; most have none), then pairs, loss units, tokens.
    """

    values: np.ndarray

    @classmethod
    def of(
        cls, inputs: LossInputs, implicit: Tensor, loss_sum: float, units: int, parts: Sequence[float] = ()
    ) -> Totals:
        """The sums of one micro-step.

        Args:
            inputs: what the loss saw.
            implicit: [m] float32, implicit rewards, without a gradient.
            loss_sum: sum of the loss's items.
            units: number of loss units.
            parts: sums of the items of the loss's parts.
        """
        chosen, rejected = inputs.pairs.unbind(dim=1)
        is_ahead = implicit[chosen] > implicit[rejected]
        fits_label = (implicit[chosen] > 0) == (inputs.rewards[chosen] > 0)  # see `BradleyTerry`
        sums = [
            implicit[chosen].sum(),
            implicit[rejected].sum(),
            fits_label.where(chosen == rejected, is_ahead).sum(),
            inputs.logprobs.detach()[chosen].sum(),
            inputs.logprobs.detach()[rejected].sum(),
        ]
        counts = [len(inputs.pairs), units, int(inputs.num_tokens.sum())]
        return cls(np.array([loss_sum, *(float(value) for value in sums), *parts, *counts], dtype=np.float64))

    @staticmethod
    def add(steps: Sequence[Totals], num_parts: int = 0) -> np.ndarray:
        """[9 + q] float64: the sums of several micro-steps, of a loss with q = `num_parts` parts."""
        return (
            np.sum([step.values for step in steps], axis=0) if steps else np.zeros(len(_SUMS) + num_parts + 3)
        )


def averages(totals: np.ndarray, seconds: float, objective: Objective = "policy") -> Metrics:
    """Metrics of a global batch from the sums over all workers.

    `rewards/*` are the implicit rewards: gamma * (log pi - log pi_reference), nats times gamma, as in TRL with
    beta = gamma, or what else the loss ranks by (`losses.base.implicit_rewards`); `rewards/accuracies` is the
    share of pairs with the chosen one ahead; `tokens_per_second` counts response tokens. Without pairs only the
    loss and the speed are given. A reward model's `rewards/*` are its scores, and it has no log-probabilities.
    """
    pairs, units, tokens = totals[-3:]
    result = {"loss": totals[0] / units}
    if pairs:
        result |= {name: total / pairs for name, total in zip(_SUMS[1:], totals[1:], strict=False)}
        result["rewards/margins"] = result["rewards/chosen"] - result["rewards/rejected"]
    result["tokens_per_second"] = tokens / max(seconds, 1e-9)
    # A loss may say that it ranks by nothing: the sums of its implicit rewards are NaN, their names are left out.
    without = math.isnan(result.get("rewards/chosen", 0.0))
    absent = (*(("rewards/",) if without else ()), *(("logps/",) if objective == "reward" else ()))
    return {name: float(value) for name, value in result.items() if not name.startswith(absent)}


def part_means(totals: np.ndarray, part_units: Mapping[str, str], units: Mapping[str, int]) -> Metrics:
    """`loss/NAME` of every part of a loss: the mean over its own units of the global batch.

    Args:
        totals: as in `averages`.
        part_units: the parts' names and units, in order; {} for a loss without parts.
        units: how many of each unit the global batch has.
    """
    sums = totals[len(_SUMS) : -3]
    return {
        f"loss/{name}": float(total) / max(1, units[unit])
        for (name, unit), total in zip(part_units.items(), sums, strict=True)
    }


class MetricsLog:
    """JSON lines, one per optimizer step; a resumed run first drops the steps it will repeat.

    Args:
        path: the file.
        first_step: lines of steps after this one are removed (steps done at the start; 0: all).
    """

    def __init__(self, path: Place, first_step: int) -> None:
        self.path = path
        self._lines = [json.dumps(line) + "\n" for line in read_metrics(path) if line["step"] <= first_step]
        path.parent.mkdir(parents=True, exist_ok=True)
        self._replace()

    def _replace(self) -> None:
        with replacing(self.path) as pending:
            pending.write_text("".join(self._lines))
        self._sent = time.monotonic()

    def flush(self) -> None:
        """Have every step stored. A bucket cannot append: it gets the whole file, every few seconds and here."""
        if isinstance(self.path, Bucket):
            self._replace()

    def append(self, metrics: Metrics) -> None:
        """Add one step. A number that JSON cannot hold becomes null."""
        clean = {k: v if math.isfinite(v) else None for k, v in metrics.items()}
        if isinstance(self.path, Bucket):
            self._lines.append(json.dumps(clean) + "\n")
            if time.monotonic() - self._sent > SEND_S:
                self.flush()
            return
        with self.path.open("a") as file:
            file.write(json.dumps(clean) + "\n")


def read_metrics(path: Place) -> list[Metrics]:
    """All complete lines of a metrics file, in order; empty if there is no such file."""
    if not path.is_file():
        return []
    lines = path.read_text().splitlines(keepends=True)
    return [json.loads(line) for line in lines if line.endswith("\n")]  # a killed writer leaves half a line


class MetricsTail:
    """What has come to a metrics file since it was last looked at, without reading the rest again."""

    def __init__(self, path: Place) -> None:
        self._path = path
        self._inode, self._offset = -1, 0

    def read(self) -> list[Metrics]:
        """Further complete lines, in order; all of them where a restart has replaced the file (see `MetricsLog`)."""
        if isinstance(self._path, Bucket):  # there it is always replaced
            return read_metrics(self._path)
        try:
            with self._path.open("rb") as file:
                now = os.fstat(file.fileno())
                if now.st_ino != self._inode or now.st_size < self._offset:
                    self._inode, self._offset = now.st_ino, 0
                file.seek(self._offset)
                found = file.read()
        except FileNotFoundError:
            return []
        whole = found[: found.rfind(b"\n") + 1]
        self._offset += len(whole)
        return [json.loads(line) for line in whole.splitlines()]


@dataclass(frozen=True)
class TrainedOn:
    """What went through a training.

    Attributes:
        num_prompts: prompts over all epochs; None if the log does not tell.
        tokens_per_second: response tokens, mean over the steps; None if it was not logged.
    """

    num_prompts: int | None
    tokens_per_second: float | None


def logged_steps(folder: Place) -> list[Metrics]:
    """One mapping for each logged step; a last line that was only half written is left out.

    Raises:
        ArtifactError: a line before that is no step.
    """
    path = folder / "metrics.jsonl"
    try:
        found = read_metrics(path)
    except json.JSONDecodeError as error:  # its `doc` is the line
        bad = path.read_text().splitlines(keepends=True).index(error.doc) + 1
    except UnicodeDecodeError as error:
        bad = error.object[: error.start].count(b"\n") + 1
    else:
        steps = (isinstance(row, dict) and "step" in row for row in found)
        bad = next((number for number, is_step in enumerate(steps, 1) if not is_step), 0)
        if not bad:
            return found
    raise ArtifactError(
        f"{path}, line {bad}, is not a training step: the file is corrupt. Restore it from a backup, or delete the "
        "line. The report then shows the curves without that step."
    )


def trained_rate(options: TrainOptions, totals: Mapping[str, Any]) -> float:
    """The learning rate of a finished training at one rate. `totals` is what it has said of itself."""
    return float(f"{totals['last'][PEAK_RATE]:.1e}") if options.is_adaptive else options.rates[0]


def kept_step(steps: Sequence[Metrics]) -> int | None:
    """The step whose model was kept: the first with the highest win rate; None if none was compared."""
    rates = {int(row["step"]): row[WIN_RATE] for row in steps if row.get(WIN_RATE) is not None}
    return max(rates, key=lambda step: (rates[step], -step), default=None)


def trained_on(folder: Place, totals: Mapping[str, Any]) -> TrainedOn:
    """What went through a finished training.

    Args:
        folder: the log's.
        totals: what the training has said of itself at its end: `num_trained`.
    """
    steps = logged_steps(folder)
    groups = totals.get("num_trained")
    epochs = steps[-1].get("epoch") if steps else None
    speeds = [row["tokens_per_second"] for row in steps if row.get("tokens_per_second") is not None]
    return TrainedOn(
        num_prompts=round(groups * epochs) if groups and epochs else None,
        tokens_per_second=float(np.mean(speeds)) if speeds else None,
    )
