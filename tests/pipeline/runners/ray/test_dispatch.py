"""Engines that are ready at different moments all get their part of a small round."""

import json
import os
import subprocess
import sys
from collections import Counter

import pytest

from rayflow.config import PoolOptions

ENGINES, SHARD_SIZE = 16, 8
POOL = PoolOptions(num_workers=ENGINES, num_cpus=0.1, in_flight=4)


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
