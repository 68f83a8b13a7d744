"""A user's own reward and tracker. The run kills itself with SIGKILL at a moment that STORED_KILL names.

"sampled:2" is the second shard of samples, before it is committed; "reward:20" the twentieth reward; "step:5" the fifth
optimizer step; "logged:7" the seventh step of all rounds; "round-3:3" the third step of round 3.
"""

import os
import signal
import sys

from rayflow.core.options import KindOptions

KIND = {"good", "great", "lovely", "happy", "wonderful"}
counts = {"reward": 0, "sampled": 0, "logged": 0}


def die_at(event: str, count: int) -> None:
    if os.environ.get("STORED_KILL") == f"{event}:{count}":
        os.kill(os.getpid(), signal.SIGKILL)


def count(event: str) -> None:
    counts[event] += 1
    die_at(event, counts[event])


def watch(event: str, arguments: tuple) -> None:
    if event == "os.link" and "-sample/shards/" in str(arguments[1]):
        count("sampled")


if "STORED_KILL" in os.environ:
    sys.addaudithook(watch)


def kind(prompt: str, response: str) -> float:
    count("reward")
    words = response.split()
    return sum(word.strip(".,!") in KIND for word in words) / max(1, len(words)) + len(response) / 1000


class Killer:
    class Config(KindOptions):
        kind: str = "parts:Killer"

    def __init__(self, options):
        self.options = options

    def check(self):
        pass

    def start(self, run, known):
        self.name = run.name.rpartition("/")[2]
        return run.name

    def log(self, step, metrics):
        die_at("step", step)
        die_at(self.name, step)
        count("logged")

    def finish(self, summary, files):
        pass
