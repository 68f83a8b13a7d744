"""Engines that are ready at different moments all get their part of a small round."""

import json
import os
import subprocess
import sys
from collections import Counter
from types import SimpleNamespace

import pytest

from rayflow.config import PoolOptions
from rayflow.pipeline.runners.ray import resident_pool

ENGINES, SHARD_SIZE = 16, 8
POOL = PoolOptions(num_workers=ENGINES, num_cpus=0.1, in_flight=4)


@pytest.mark.parametrize("num_prompts", [128, 256, 2000])
def test_resident_workers_with_a_clock_in_place_of_ray(num_prompts, monkeypatch):
    now, got = [0.0], Counter()

    def wait(calls, num_returns=1, timeout=None):
        if timeout is None:
            now[0] = max(now[0], min(call.end for call in calls))
        return [call for call in calls if call.end <= now[0]][:num_returns], []

    class Call:
        def __init__(self, end):
            self.end = end

    def method(seconds, counted=None):
        return SimpleNamespace(remote=lambda *_: got.update(counted or ()) or Call(now[0] + seconds))

    monkeypatch.setattr(resident_pool, "ray", SimpleNamespace(wait=wait, get=lambda call: None))
    stage = SimpleNamespace(pool=POOL, actor=True, name="sample", bundle_rows=1)
    worker = SimpleNamespace(stage=stage, owner=lambda index: (worker, index))
    worker.all = [worker]
    pool = resident_pool.ResidentPool([[stage]], None, 3)
    for i, slot in enumerate(pool._slots):
        slot.actor = SimpleNamespace(begin=method(i / 32), run=method(600, [i]), end=method(0))
    shards = num_prompts // SHARD_SIZE
    pool._stream([worker], range(shards), None, "channel", lambda: None)
    assert len(got) == ENGINES and got.total() == shards
    assert now[0] < 600 * -(-shards // (ENGINES * POOL.in_flight)) + 1  # and each kept its batch full


STREAM = """
import sys, time, ray
from pathlib import Path
from rayflow.pipeline.runners.ray.stream import StreamOptions, run_stream
from tests.pipeline.runners.ray.test_dispatch import POOL
from tests.pipeline.runners.ray.test_pools import Notes

class Staggered(Notes):
    '''Holds its shards until the last engine has started, as a shard that takes minutes does.'''
    def setup(self):
        import os
        Path(self.folder, f"{os.getpid()}.started").touch()
    async def run(self, index):
        import asyncio
        while len(list(Path(self.folder).glob("*.started"))) < POOL.num_workers:
            await asyncio.sleep(0.5)
        await super().run(index)

ray.init("local", num_cpus=4, include_dashboard=False, log_to_driver=False, logging_level="ERROR")
for shards in (16, 32):
    (folder := Path(sys.argv[1], str(shards))).mkdir()
    run_stream([Staggered(str(folder), POOL, 8)], range(shards), StreamOptions(folder / "logs"), lambda: None)
"""


@pytest.mark.slow
def test_ray_data_uses_all_actors_and_ends_them(tmp_path, ray_home):
    environment = {k: v for k, v in os.environ.items() if k != "RAY_ADDRESS"}
    environment |= {"HOME": str(ray_home), "PYTHONPATH": os.pathsep.join(sys.path)}
    # Still inside of Ray's lifetime: the actors of a finished stream, and their models, are gone.
    check = """
    import psutil
    actors, deadline = [int(path.stem) for path in folder.glob("*.started")], time.monotonic() + 30
    while any(map(psutil.pid_exists, actors)):
        assert time.monotonic() < deadline, "an actor has outlived its stream"
        time.sleep(0.2)
"""
    command = [sys.executable, "-c", STREAM + check, str(tmp_path)]
    done = subprocess.run(command, env=environment, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    for shards in (16, 32):
        notes = [json.loads(path.read_text()) for path in (tmp_path / str(shards)).glob("*.json")]
        assert list(Counter(note["worker"] for note in notes).values()) == [shards // ENGINES] * ENGINES
