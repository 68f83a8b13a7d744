"""A pytest plugin: CI has no time for all slow and chaos tests, so each run takes one share of them.

CI's machines differ twofold in speed. So the share comes last, after the files with the longest tests, and a machine
that would exceed CI's time limit skips some of both, and says how many.
"""

import random
import time
import zlib
from collections import Counter

import pytest

NUM_SHARES = 41
"""A prime, so that pushes with equally many commits still reach every share."""
SECONDS = 6 * 60
"""No test of the share begins later than this after the first, or closer than this to the deadline."""
NO_TIME = "the time for slow tests is used up"
SHARE, HEAVY = "share", "heavy"


def is_due(nodeid, turn):
    """A test's share comes from its name, so a new test moves no other."""
    return (zlib.crc32(nodeid.encode()) - turn) % NUM_SHARES == 0


def part_of(item):
    """None for a test that runs however late it is."""
    marks = {mark.name for mark in item.iter_markers()}
    return SHARE if marks & {"slow", "chaos"} else HEAVY if HEAVY in marks else None


class Rotation:
    """Args: the turn, and the Unix time after which no heavy test begins."""

    def __init__(self, turn, deadline):
        self._turn, self._deadline, self._begin = turn, deadline, None
        self._outcomes = {}

    @pytest.hookimpl(wrapper=True)
    def pytest_collection_modifyitems(self, config, items):
        yield
        parts = {part: [item for item in items if part_of(item) == part] for part in (None, HEAVY, SHARE)}
        share = [item for item in parts[SHARE] if is_due(item.nodeid, self._turn)]
        config.hook.pytest_deselected(items=[item for item in parts[SHARE] if item not in share])
        # Both orders change with the turn, so that the time limits do not always cut the same tests.
        random.Random(self._turn).shuffle(share)
        parts[HEAVY].sort(key=lambda item: random.Random(f"{self._turn} {item.path.name}").random())
        items[:] = parts[None] + parts[HEAVY] + share

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_setup(self, item):
        if (part := part_of(item)) is None:
            return
        item.user_properties.append(("part", part))
        now, end = time.time(), self._deadline
        if part == SHARE:
            self._begin = self._begin or now
            end = min(end - SECONDS, self._begin + SECONDS)
        if now > end:
            pytest.skip(NO_TIME)

    def pytest_runtest_logreport(self, report):
        if (part := dict(report.user_properties).get("part")) is None:
            return
        if report.skipped:
            self._outcomes[report.nodeid] = part, "late" if NO_TIME in str(report.longrepr) else "skipped"
        else:
            self._outcomes.setdefault(report.nodeid, (part, "run"))

    def pytest_terminal_summary(self, terminalreporter):
        counts = Counter(self._outcomes.values())
        titles = {
            HEAVY: "Long tests of the heaviest files",
            SHARE: f"Slow and chaos tests, one share of {NUM_SHARES} (--turn {self._turn})",
        }
        for part, title in titles.items():
            terminalreporter.write_line(
                f"{title}: {counts[part, 'run']} ran, {counts[part, 'late']} lacked time, "
                f"{counts[part, 'skipped']} lacked a requirement."
            )
