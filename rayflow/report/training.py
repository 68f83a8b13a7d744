"""The section on training: its curves, and its numbers for `summary.json`."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Literal

import numpy as np

from rayflow.core.options import KindOptions
from rayflow.pipeline.plan import Plan
from rayflow.report.charts import Figure
from rayflow.report.curves import Curve, curves
from rayflow.report.names import title_of
from rayflow.training.metrics import kept_step, logged_steps

CurveSpec = tuple[str, tuple[tuple[str, str, str], ...], dict[str, Any], str]

OPTIMIZER_CURVES: tuple[CurveSpec, ...] = (
    (
        "Gradient norm",
        (("grad_norm", "after", "norm"),),
        {"from_zero": True},
        "Norm of the gradient before clipping. Spikes indicate single bad batches.",
    ),
    (
        "Learning rate",
        (("learning_rate", "after", "learning rate"),),
        {"from_zero": True},
        "The learning rate at each step.",
    ),
)
CURVES: tuple[CurveSpec, ...] = (
    ("Loss", (("loss", "after", "loss"),), {}, "The training loss. It should fall and then flatten."),
    (
        "Implicit reward margin",
        (("rewards/margins", "after", "margin"),),
        {"reference": 0.0},
        "Implicit reward of the chosen minus that of the rejected response, in gamma times nats. Zero at the start, "
        "where policy and reference are equal.",
    ),
    (
        "Implicit rewards",
        (("rewards/chosen", "chosen", "chosen"), ("rewards/rejected", "rejected", "rejected")),
        {"reference": 0.0},
        "Gamma times the log-ratio of policy to reference, in gamma times nats. If both fall, the policy moves away "
        "from the chosen responses too, only more slowly.",
    ),
    (
        "Pair accuracy",
        (("rewards/accuracies", "after", "accuracy"),),
        {"reference": 0.5, "shares": True},
        "Fraction of pairs whose chosen response has the higher implicit reward. The dashed line is chance. It "
        "may start far below: at the first step policy and reference are equal, and ties count as wrong, as in "
        "TRL.",
    ),
    (
        "Validation win rate",
        (("eval/win_rate", "after", "win rate"),),
        {"reference": 0.5, "shares": True},
        "Each evaluated checkpoint against the baseline, on the validation prompts. The best one is kept, so "
        "its own value is optimistic.",
    ),
    *OPTIMIZER_CURVES,
)

_METRICS = (
    "loss",
    "rewards/margins",
    "rewards/accuracies",
    "rewards/chosen",
    "rewards/rejected",
    "learning_rate",
    "grad_norm",
)


@dataclass(frozen=True, kw_only=True)
class TrainingSection:
    """The training curves.

    Attributes:
        history: one mapping per logged step, with "step" and any of "loss", "rewards/margins",
            "rewards/accuracies" (share), "rewards/chosen", "rewards/rejected" (nats times gamma),
            "learning_rate", "grad_norm", "memory/peak_rss_bytes", "memory/peak_gpu_bytes". A key may be absent
            from some steps.
        loss: the loss as a reader calls it, such as "hinge_norm (gamma 0.05)".
        num_epochs: passes over what is trained on, as far as training came; None if unknown.
        num_pairs: the pairs that the loss was given; None if that was not stored.
        kept_step: whose model was kept, where it was chosen by its win rate on validation prompts; else None.
        unshared: why the model read the prompt anew for every response; None if it read it once.
        settings: the line about the memory settings and the attention kernel; None for an older run.
    """

    history: tuple[Mapping[str, float], ...]
    loss: str | None = None
    num_epochs: float | None = None
    num_pairs: int | None = None
    kept_step: int | None = None
    unshared: str | None = None
    settings: str | None = None

    def peak(self, kind: Literal["rss", "gpu"]) -> int | None:
        """Most bytes that any training process held resident, or on its GPU; None where it was not logged."""
        logged = [row.get(f"memory/peak_{kind}_bytes") for row in self.history]
        return max((int(size) for size in logged if size), default=None)


def training_section(plan: Plan, loss: KindOptions) -> TrainingSection:
    """The training curves."""
    train, options = plan.artifacts["train"], plan.config.train
    history = tuple(logged_steps(train.folder))
    reached = history[-1].get("epoch") if history else None  # early stopping leaves out the rest
    return TrainingSection(
        history=history,
        loss=title_of(loss),
        num_epochs=options.num_epochs if reached is None else reached,
        num_pairs=train.manifest().extra.get("num_pairs"),
        kept_step=kept_step(history) if options.validates_checkpoints else None,
        unshared=train.manifest().extra.get("unshared"),
        settings=train.manifest().extra.get("settings"),
    )


def training_figures(section: TrainingSection, shown: Sequence[CurveSpec] = CURVES) -> list[Figure]:
    """The curves whose metric the history holds.

    Args:
        section: the history.
        shown: title, metrics as (name, CSS class, label), options of `curves`, and caption of each chart.
    """
    found = []
    for title, metrics, options, caption in shown:
        series = []
        for key, style, label in metrics:
            rows = [(row["step"], row[key]) for row in section.history if row.get(key) is not None]
            steps, values = np.array(rows, np.float64).reshape(-1, 2).T
            series.append(Curve(style, label, steps, values))
        if chart := curves(series, **options):
            found.append(Figure(title, caption, [chart]))
    return found


def training_summary(section: TrainingSection) -> dict[str, Any]:
    """First and last logged value of each metric, and the most memory."""
    logged = {key: [row[key] for row in section.history if row.get(key) is not None] for key in _METRICS}
    return {
        "loss_name": section.loss,
        "num_epochs": section.num_epochs,
        "settings": section.settings,
        "num_logged": len(section.history),
        "last_step": section.history[-1]["step"] if section.history else None,
        "kept_step": section.kept_step,
        "peak_rss_bytes": section.peak("rss"),
        "peak_gpu_bytes": section.peak("gpu"),
        "first": {key: values[0] if values else None for key, values in logged.items()},
        "last": {key: values[-1] if values else None for key, values in logged.items()},
    }
