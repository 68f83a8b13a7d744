"""Workers that add up their gradients compute in one type, whatever each one's processor could."""

from __future__ import annotations

import pytest
import torch

from rayflow.training.backends import deepspeed
from rayflow.training.backends.deepspeed import DeepSpeedBackend
from tests.training.workers import run_workers


def _ask(has_half: tuple[bool, ...]) -> tuple[str, str]:
    rank = torch.distributed.get_rank()
    deepspeed.computed_in = lambda dtype, device: dtype if has_half[rank] else torch.float32
    backend = DeepSpeedBackend()
    return backend._precision("bfloat16"), backend._precision("float32")


@pytest.mark.parametrize(("has_half", "agreed"), [((True, True), "bfloat16"), ((True, False), "float32")])
@pytest.mark.long
def test_all_workers_take_what_the_weakest_can(has_half, agreed):
    assert run_workers(2, _ask, has_half) == [(agreed, "float32")] * 2
