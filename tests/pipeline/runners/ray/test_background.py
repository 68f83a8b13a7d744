"""Workers with less than a core step behind the others, on small machines only."""

from __future__ import annotations

import os
import threading
from collections.abc import Callable

import pytest
import torch

from rayflow.config.run import PoolOptions
from rayflow.pipeline.runners.ray.stream import (
    is_one_cpu_worker,
    leave_cores_to_others,
    leaves_cores_to_others,
)
from rayflow.runtime.hardware import compute_on_all_cores
from rayflow.runtime.threads import lower_priority


@pytest.mark.parametrize(
    ("pool", "cores", "expected"),
    [
        ({"num_cpus": 0.5}, 2, True),
        ({"num_cpus": 0.25}, 8, True),
        ({"num_cpus": 0.5}, 9, False),
        ({"num_cpus": 1}, 2, False),
        ({"num_cpus": 0.5, "num_gpus": 0.5}, 2, False),
    ],
)
def test_a_share_below_a_core_is_behind_on_a_small_machine(
    monkeypatch: pytest.MonkeyPatch, pool: dict, cores: int, expected: bool
) -> None:
    monkeypatch.setattr(os, "sched_getaffinity", lambda _: set(range(cores)))
    assert leaves_cores_to_others(PoolOptions(**pool)) is expected


def in_a_thread(*steps: Callable[[], object]) -> None:
    thread = threading.Thread(target=lambda: [step() for step in steps])
    thread.start()
    thread.join()


@pytest.fixture
def one_thread(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """torch as Ray starts it; what it is then told."""
    told: list[int] = []
    monkeypatch.setattr(torch, "get_num_threads", lambda: 1)
    monkeypatch.setattr(torch, "set_num_threads", told.append)
    monkeypatch.setattr(os, "sched_getaffinity", lambda _: {0, 1, 2})
    return told


def test_a_thread_and_those_it_starts_step_behind_and_no_other(one_thread: list[int]) -> None:
    found: list[int] = []

    def look() -> None:
        found.append(os.sched_getscheduler(0))

    in_a_thread(look, leave_cores_to_others, leave_cores_to_others, look, lambda: in_a_thread(look))
    assert found == [os.SCHED_OTHER, os.SCHED_IDLE, os.SCHED_IDLE]
    assert os.sched_getscheduler(0) == os.SCHED_OTHER
    assert one_thread == [3]


def test_where_it_is_not_allowed_nothing_changes(
    monkeypatch: pytest.MonkeyPatch, one_thread: list[int]
) -> None:
    def refused(*_: object) -> None:
        raise PermissionError

    monkeypatch.setattr(os, "sched_setscheduler", refused)
    in_a_thread(leave_cores_to_others)
    assert one_thread == []


@pytest.mark.parametrize(
    ("pools", "expected"),
    [
        ([{}], True),
        ([{}, {}], False),
        ([{"num_workers": {"min": 1, "max": 2}}], False),
        ([{"num_gpus": 1}], False),
    ],
)
def test_only_one_worker_without_a_gpu_has_a_step_to_itself(pools, expected):
    assert is_one_cpu_worker([PoolOptions(**pool) for pool in pools]) is expected


@pytest.mark.parametrize(("cores", "threads", "told"), [(8, 1, [8]), (9, 1, []), (8, 2, [])])
def test_a_large_machine_and_a_share_of_several_cores_are_left_alone(
    monkeypatch, one_thread, cores, threads, told
):
    monkeypatch.setattr(os, "sched_getaffinity", lambda _: set(range(cores)))
    monkeypatch.setattr(torch, "get_num_threads", lambda: threads)
    compute_on_all_cores()
    assert one_thread == told


def test_a_lower_priority_holds_for_one_thread_and_those_it_starts() -> None:
    found: list[int] = []

    def look() -> None:
        found.append(os.getpriority(os.PRIO_PROCESS, threading.get_native_id()))

    look()
    in_a_thread(lower_priority, look, lambda: in_a_thread(look))
    look()
    assert found == [found[0], 19, 19, found[0]]
