"""A pytest plugin: CI has no time for all slow and chaos tests, so each run takes one share of them."""

import random
import time
import zlib
from collections import Counter

import pytest

NUM_SHARES = 41
"""A prime, so that pushes with equally many commits still reach every share."""
SECONDS = 6 * 60
"""No test of the share begins later than this after the first."""
NO_TIME = "the time for slow and chaos tests is used up"


def is_due(nodeid, turn):
    """A test's share comes from its name, so a new test moves no other."""
    return (zlib.crc32(nodeid.encode()) - turn) % NUM_SHARES == 0


def rotates(item):
    return any(mark.name in ("slow", "chaos") for mark in item.iter_markers())


class Rotation:
    """Runs the share of one turn before the other selected tests, which have no time limit."""

    def __init__(self, turn):
        self._turn, self._begin = turn, None
        self._outcomes = {}

    @pytest.hookimpl(wrapper=True)
    def pytest_collection_modifyitems(self, config, items):
        yield
        slow = [item for item in items if rotates(item)]
        share = [item for item in slow if is_due(item.nodeid, self._turn)]
        config.hook.pytest_deselected(items=[item for item in slow if item not in share])
        random.Random(self._turn).shuffle(share)  # so that the time limit does not always cut the same tests
        items[:] = share + [item for item in items if not rotates(item)]

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_setup(self, item):
        if rotates(item):
            item.user_properties.append(("turn", self._turn))
            self._begin = self._begin or time.monotonic()
            if time.monotonic() - self._begin > SECONDS:
                pytest.skip(NO_TIME)

    def pytest_runtest_logreport(self, report):
        if "turn" not in dict(report.user_properties):
            return
        if report.skipped:
            self._outcomes[report.nodeid] = "late" if NO_TIME in str(report.longrepr) else "skipped"
        else:
            self._outcomes.setdefault(report.nodeid, "run")

    def pytest_terminal_summary(self, terminalreporter):
        counts = Counter(self._outcomes.values())
        terminalreporter.write_line(
            f"Slow and chaos tests, one share of {NUM_SHARES} (--turn {self._turn}): {counts['run']} ran, "
            f"{counts['late']} lacked time, {counts['skipped']} lacked a requirement."
        )
