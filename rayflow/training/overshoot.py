"""A first step that passes the adaptive rate's target: the error of a worker, and the driver's restart.

That step's rate is a guess, and later steps cannot take it back. So the training begins again from a lower guess, which
costs one step and the loading of the model.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import TYPE_CHECKING

from rayflow.errors import RayflowError
from rayflow.storage.files import read_json, write_json
from rayflow.training.metrics import Metrics

if TYPE_CHECKING:
    from rayflow.training.job import TrainJob


class OvershootError(RayflowError):
    """The first step has moved the policy far beyond the target KL.

    Attributes:
        cut: the factor that corrects the guessed rate.
    """

    cut: float

    @classmethod
    def of(cls, kl: float, target: float, cut: float) -> OvershootError:
        """From the measured KL and its target, in nats per response."""
        error = cls(f"The first step moved the model by a KL of {kl:.3g}, and the target is {target:.3g}.")
        error.cut = cut
        return error


def train_within_target(
    job: TrainJob, train: Callable[[TrainJob], list[Metrics]], log: Callable[[str], None]
) -> list[Metrics]:
    """Call `train` until its first step does not overshoot. `step_size` limits the number of restarts."""
    path = job.rate_cuts_path
    cuts = tuple(read_json(path)["cuts"]) if path.is_file() else ()
    while True:
        try:
            return train(replace(job, rate_cuts=cuts))
        except OvershootError as error:
            cuts = (*cuts, error.cut)
            write_json(path, {"cuts": cuts})
            log(f"{error} Training begins again at {error.cut:.2g} times that rate.")
