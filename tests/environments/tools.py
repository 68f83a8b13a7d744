"""Tools, environments and rewards, as they are written for TRL."""

import asyncio
import os
import random
import secrets
import signal
import tempfile
import time
from pathlib import Path

CALLS = []


def add(a: int, b: int) -> int:
    """Adds two numbers.

    Args:
        a: The first.
        b: The second.
    """
    return a + b


def act(how: str) -> str:
    """Misbehaves.

    Args:
        how: In which way.
    """
    verb, _, rest = how.partition(" ")
    if verb == "hang":
        time.sleep(600)
    if verb == "crash":
        os.kill(os.getpid(), signal.SIGSEGV)
    if verb == "exit":
        raise SystemExit
    if verb == "raise":
        raise ConnectionError(f"the database is down {rest}".strip())
    if verb == "allocate":
        return str(len(bytearray(2**33)))
    if verb == "meet":  # returns once two episodes are here at the same time
        Path(rest, str(os.getpid())).touch()
        while len(os.listdir(rest)) < 2:
            time.sleep(0.01)
    if verb == "kill" and not Path(rest, "killed").exists() and Path(rest, "worker").exists():
        pid = Path(rest, "worker").read_text()
        Path(rest, "killed").write_text(pid)
        os.kill(int(pid), signal.SIGKILL)
    CALLS.append(how)
    results = {"flood": "x" * 10**7, "count": str(len(CALLS)), "secret": os.environ.get("TOOL_API_KEY")}
    return results.get(verb) or rest


async def later(text: str) -> str:
    """Repeats a text.

    Args:
        text: Any.
    """
    await asyncio.sleep(0)
    return text


def undocumented(text):
    return text


class Counter:
    def reset(self, goal, **row):
        self.goal, self.total, self.start = goal, 0, random.randrange(10**6)
        self.api_key, self.corpus, self._directory = "abcd", ["x"] * 10**5, tempfile.TemporaryDirectory()
        self.directory = self._directory.name
        return f" Start {self.start}."

    def increase(self, by: int) -> int:
        """Raises the total.

        Args:
            by: The step.
        """
        self.total += by
        return self.total

    @property
    def is_done(self):
        return self.total == self.goal

    def get_reward(self):
        return float(self.is_done)


class Unseeded(Counter):
    def reset(self, **row):
        return secrets.token_hex()


GAMES = {"counter": Counter}


def is_three(response):
    return float(response == "3")


def of_turns(prompts, completions, completion_ids, environments, **columns):
    assert prompts[0][-1]["content"].endswith(f"Start {environments[0].start}.")
    assert min(map(min, completion_ids)) >= 0
    return [10.0 * len(turns) + each.total for turns, each in zip(completions, environments, strict=True)]


def of_environments(environments, **columns):
    return [float(each.is_done) for each in environments]
