"""Engines that decode step by step under a simulated clock, around the real log, heartbeats and monitor."""

import contextvars
import io
import json
from collections import deque
from dataclasses import dataclass, field
from pathlib import Path
from types import SimpleNamespace

import numpy as np
from rich.console import Console

from rayflow.pipeline import progress
from rayflow.pipeline.stage_progress import StageCount
from rayflow.pipeline.worker_activity import Heartbeat, Heartbeats
from rayflow.runtime.activity import Counters
from rayflow.runtime.batch_log import BatchLog
from rayflow.storage.artifact import Marker
from tests.pipeline.simulated_stream import SHARD, committed_shards


@dataclass
class Stage:
    """`lengths` is [prompts, candidates]; `in_flight` counts shards. Without `tokens`, no response loops."""

    name: str
    lengths: np.ndarray
    max_tokens: int
    in_flight: int = 3
    prompt: int = 60
    tokens: list | None = None
    committed: dict = field(default_factory=dict)


class Engine:
    """`cost` is in seconds for a step, a token, a context token and a prefilled token; it differs from the priors."""

    def __init__(self, cost=(0.04, 0.003, 6e-6, 0.002), cache_tokens=70_000, lost_at=np.inf, is_cpu=True):
        self.cost, self.cache_tokens, self.lost_at = cost, cache_tokens, lost_at
        self.now, self.sequences, self.shards, self.rng = 0.0, {}, [], np.random.default_rng(0)
        self.counters = Counters(lambda: self.now)
        limits = {"max_num_seqs": 256, "cache_tokens": cache_tokens, "is_cpu": is_cpu}
        self.log = BatchLog(limits, self.counters, lambda: self.now)

    def next_round(self):
        self.now = 0.0
        self.counters.__init__(lambda: self.now)
        self.log.reset()

    def take(self, queue):
        while queue and sum(1 / each.stage.in_flight for each in (*self.shards, queue[0])) < 1.0001:
            shard = queue.popleft()
            stage, lengths = shard.stage, shard.stage.lengths[shard.index * SHARD :][:SHARD]
            shard.context, shard.block = contextvars.Context(), self.counters.shard(stage.name, SHARD)
            shard.left, shard.begin = lengths.size, self.now
            shard.context.run(shard.block.__enter__)
            self.shards.append(shard)
            for (row, number), length in np.ndenumerate(lengths):
                name = f"{stage.name}-{shard.index}-{row}-{number}"
                tokens = stage.tokens[shard.index * SHARD + row] if stage.tokens else range(length)
                shard.context.run(self.log.add, name, stage.prompt, number > 0)
                self.sequences[name] = SimpleNamespace(
                    shard=shard,
                    length=int(length),
                    tokens=tokens,
                    made=0,
                    own=0 if number else stage.prompt,
                    is_cached=False,
                )

    def step(self):
        batch, held, context, prefill = {}, 0, 0, 0
        for name, each in list(self.sequences.items())[:256]:
            held += each.own + each.made
            if held <= self.cache_tokens and prefill < 4096:  # vLLM's max_num_batched_tokens
                batch[name] = [each.tokens[each.made]]
                context += each.shard.stage.prompt + each.made
                prefill += 0 if each.is_cached else each.own + each.made
                each.made += 1
                if each.made == each.length:
                    self.sequences.pop(name).shard.left -= 1
            each.is_cached = name in batch
        self.now += np.dot(self.cost, (1, len(batch), context, prefill)) * self.rng.uniform(0.9, 1.1)
        self.log.step(self.now, batch, self.sequences)
        for shard in [each for each in self.shards if not each.left]:
            self.close(shard)
            shard.stage.committed[shard.index] = Marker("", SHARD, seconds=self.now - shard.begin)

    def close(self, shard):
        self.shards = [each for each in self.shards if each is not shard]
        shard.context.run(shard.block.__exit__, None, None, None)


def run(stages, engines, patch, interval=10):
    """For each stage, (fraction of its time that has passed, true seconds left, status) after every interval."""
    now, history = 0, []
    beats = Heartbeats(lambda: now)
    patch.setattr(progress, "HEARTBEATS", beats)
    patch.setattr(progress, "_FORECAST_REST", 0)
    counts = [
        StageCount(
            SimpleNamespace(folder=Path(f"run/02-{each.name}"), shards=committed_shards(each.committed)),
            len(each.lengths),
            num_shards=len(each.lengths) // SHARD,
            sequences=each.lengths.shape[1],
            max_tokens=each.max_tokens,
            shards_in_flight=each.in_flight,
        )
        for each in stages
    ]
    monitor = progress.ProgressMonitor(Console(file=io.StringIO()), counts, clock=lambda: now)
    queue = deque(SimpleNamespace(stage=s, index=i) for s in stages for i in range(len(s.lengths) // SHARD))
    while not all(each.is_complete for each in counts):
        now += interval
        for number, engine in enumerate(engines):
            if now > engine.lost_at:
                for shard in engine.shards:
                    engine.close(shard)
                    queue.appendleft(shard)
                continue
            while engine.now < now:
                engine.take(queue)
                if engine.sequences:
                    engine.step()
                else:
                    engine.now = now
            states = json.loads(json.dumps([engine.log.state()]))
            beats.note(str(number), Heartbeat(engine.counters.snapshot(), now, engines=states))
        monitor.refresh()
        history.append(monitor.statuses())
    running = ([each for each in own if each.state == "running"] for own in zip(*history, strict=True))
    return [
        [((i + 1) / len(own), (len(own) - i - 0.5) * interval, each) for i, each in enumerate(own)]
        for own in running
    ]
