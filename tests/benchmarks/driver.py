"""The driver's CPU and memory under Ray with many fake samplers, and what 1,000 GPUs would ask of it.

Each size runs sample, score, select and pair as one stream in a fresh process. The samplers hold their first shards
until all of them have started. The driver's CPU is measured while they wait, and then while shards of one tiny prompt
flow as fast as this machine allows: only shard numbers pass the driver, so a shard's size is nothing to it. Workers and
driver share this machine's cores, so the measured shards per second are a lower bound. CPU seconds do not depend on
that. A sampler takes about 0.1 GiB, and 3 s of CPU to start.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import json
import os
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

import numpy as np

from rayflow.engines.fake import FakeEngine
from rayflow.pipeline.runners.ray.cloud_metadata import without_metadata_queries
from tests.benchmarks.fresh import in_fresh_process

GPUS, SHARDS_PER_SECOND = 1000, 4.7
"""At 0.3 prompts a second for each GPU, and 64 prompts a shard."""
IN_FLIGHT = 4
_GATE = "BENCHMARK_GATE"
_WAIT_S = 15.0


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Sizes of the pools, and of the job."""
    parser.add_argument("--samplers", type=int, nargs="+", default=[10, 100])
    parser.add_argument("--num-shards", type=int, default=800, help="of the job; at least 5 for each sampler")
    parser.add_argument("--measured", type=int, default=600, help="shards after which the job is ended")
    parser.add_argument("--side", help=argparse.SUPPRESS)


def run(arguments: argparse.Namespace) -> dict[str, Any]:
    """The figures of each size, and their straight line up to 1,000 samplers."""
    if arguments.side:
        return measure(int(arguments.side), arguments.num_shards, arguments.measured)
    sizes = []
    for samplers in arguments.samplers:
        sizes.append(in_fresh_process(str(samplers)))
        print(sizes[-1], file=sys.stderr)
    return {"sizes": sizes, **({f"at_{GPUS}_gpus": extrapolated(sizes)} if len(sizes) > 1 else {})}


def extrapolated(sizes: Sequence[dict[str, Any]]) -> dict[str, float]:
    """What 1,000 samplers would take, if every figure goes on growing as it does between these sizes."""

    def at(name: str) -> float:
        line = np.polyfit([each["samplers"] for each in sizes], [each[name] for each in sizes], 1)
        return max(float(np.polyval(line, GPUS)), *(each[name] for each in sizes))

    # The scheduling loop and the heartbeats cost the same whether or not shards flow, so they count apart.
    for each in sizes:
        waiting_ms = 1000 * each["driver_cores_while_waiting"] / each["shards_per_second"]
        each["marginal_ms_per_shard"] = round(each["driver_ms_per_shard"] - waiting_ms, 1)
    seconds, waiting = at("marginal_ms_per_shard") / 1000, at("driver_cores_while_waiting")
    return {
        "shards_per_second_needed": SHARDS_PER_SECOND,
        "shards_per_second_of_one_core": round((1 - waiting) / seconds, 1),
        "driver_cores": round(waiting + SHARDS_PER_SECOND * seconds, 2),
        "driver_cores_while_waiting": round(waiting, 2),
        "driver_mib": round(at("driver_mib")),
    }


class GatedEngine(FakeEngine):
    """Answers once a file exists, at the lowest priority."""

    def __init__(self, *arguments: Any, **keywords: Any) -> None:
        super().__init__(*arguments, **keywords)
        # An idle Ray actor polls. At equal priority, 100 of them leave the scorer a hundredth of the CPU.
        if "ray::" in Path("/proc/self/cmdline").read_text():
            for thread in os.listdir("/proc/self/task"):
                with contextlib.suppress(ProcessLookupError):
                    os.setpriority(os.PRIO_PROCESS, int(thread), 19)

    async def generate(self, *arguments: Any) -> Any:
        while not os.path.exists(os.environ[_GATE]):
            await asyncio.sleep(2)
        return await super().generate(*arguments)


class _EnoughError(Exception):
    """The measured shards are through."""


def measure(samplers: int, num_shards: int, measured: int) -> dict[str, Any]:
    """One size, in this process."""
    with tempfile.TemporaryDirectory() as scratch:
        gate = Path(scratch, "gate")
        os.environ |= {
            _GATE: str(gate),
            # On a few cores so many processes take longer to start than Ray expects.
            "RAY_worker_register_timeout_seconds": "600",
            "RAY_worker_niceness": "0",
            "RAY_enable_worker_prestart": "0",
            "RAY_prestart_worker_first_driver": "0",
        }
        import psutil
        import ray

        from rayflow.pipeline.progress.workers import HEARTBEATS
        from rayflow.pipeline.runners.ray.runner import RayRunner  # before Ray, which reads its environment
        from tests.pipeline.helpers import run_data

        with without_metadata_queries():
            ray.init(
                "local",
                num_cpus=samplers + 3,
                log_to_driver=False,
                include_dashboard=False,
                object_store_memory=2**28,
            )
        driver, marks, done = psutil.Process(), dict[str, dict[str, Any]](), 0
        (gcs,) = (each for each in driver.children(recursive=True) if each.name() == "gcs_server")

        def mark(name: str) -> None:
            cpu = {each.id: each.user_time + each.system_time for each in driver.threads()}
            marks[name] = {
                "time": time.monotonic(),
                "driver": time.process_time(),
                "gcs": sum(gcs.cpu_times()[:2]),
                "threads": {
                    each.name.split("-dataset")[0]: cpu.get(each.native_id, 0.0)
                    for each in threading.enumerate()
                },
                "rss": driver.memory_info().rss,
            }

        def open_gate() -> None:
            while (pool := HEARTBEATS.pools().get("sample")) is None or pool.workers < samplers:
                time.sleep(1)
            mark("started")
            time.sleep(_WAIT_S)
            mark("waited")
            marks["waited"]["pss"] = sum(_pss(each) for each in driver.children(recursive=True))
            gate.touch()

        def count_shard() -> None:
            nonlocal done
            done += 1
            if done in (measured // 6, measured):  # the first ones start the tasks' processes
                mark("ended" if done == measured else "flowing")
            if done == measured:
                raise _EnoughError

        class Runner(RayRunner):
            def run_shards(self, workers: Any, shards: Any, check: Callable[[], None]) -> None:
                mark("begun")
                threading.Thread(target=open_gate, daemon=True).start()
                super().run_shards(workers, shards, lambda: (check(), count_shard()))

        config = _config(Path(scratch), samplers, max(num_shards, measured, (IN_FLIGHT + 1) * samplers))
        try:
            with contextlib.suppress(_EnoughError):
                run_data(config, runner=Runner(config.compute, config.root / "logs"))
        finally:
            ray.shutdown()
    return {"samplers": samplers, "num_shards": num_shards, **_figures(marks, measured - measured // 6)}


def _pss(process: Any) -> int:
    import psutil

    try:
        return process.memory_full_info().pss
    except psutil.Error:  # it has ended meanwhile
        return 0


def _figures(marks: dict[str, dict[str, Any]], shards: int) -> dict[str, Any]:
    def spent(name: str, first: str = "flowing", last: str = "ended") -> float:
        return marks[last][name] - marks[first][name]

    before, after = marks["flowing"]["threads"], marks["ended"]["threads"]
    threads = {name: round(1000 * (cpu - before.get(name, 0.0)) / shards, 1) for name, cpu in after.items()}
    return {
        "seconds_to_start": round(spent("time", "begun", "started")),
        "shards_per_second": round(shards / spent("time"), 1),
        "driver_ms_per_shard": round(1000 * spent("driver") / shards, 1),
        "of_these_by_python_thread": {name: ms for name, ms in threads.items() if ms >= 0.1},
        "driver_cores_while_waiting": round(
            spent("driver", "started", "waited") / spent("time", "started", "waited"), 3
        ),
        "gcs_ms_per_shard": round(1000 * spent("gcs") / shards, 1),
        "driver_mib": round(marks["ended"]["rss"] / 2**20),
        "driver_mib_before": round(marks["begun"]["rss"] / 2**20),
        "cluster_mib": round(marks["waited"]["pss"] / 2**20),
    }


def _config(scratch: Path, samplers: int, num_shards: int) -> Any:
    from rayflow.config import RunConfig

    prompts = scratch / "prompts.jsonl"
    prompts.write_text("".join(json.dumps({"prompt": f"Number {i}."}) + "\n" for i in range(num_shards)))
    # A whole logical CPU each: workers of less than one run only when the machine is idle.
    pools = {"sample": {"num_workers": samplers, "in_flight": IN_FLIGHT}, "score": {}, "transform": {}}
    return RunConfig.model_validate(
        {
            "name": "driver",
            "runs_dir": str(scratch),
            "model": "fake",
            "prompts": {"train": {"path": str(prompts)}},
            "sample": {"engine": {"kind": f"{__name__}:GatedEngine"}, "num_candidates": 8, "max_tokens": 16},
            "reward": {"kind": "rule", "function": "tests.pipeline.conftest:cheerful"},
            "select": {"beta": 0.1, "num_accepted": 4},
            "compute": {"shard_size": 1, **{name: {"num_cpus": 1, **pool} for name, pool in pools.items()}},
        }
    )
