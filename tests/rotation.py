"""The longer tests in CI, which has no time for all: each has a weekday on which it runs first."""

from __future__ import annotations

import time
import zlib
from collections import Counter
from collections.abc import Callable
from datetime import UTC, datetime

import pytest

NO_TIME = "no time was left for it: it runs first on its own weekday"


def days_until_due(nodeid: str, deadline: float) -> int:
    """0 on the test's weekday. The weekday comes from its name, so a new test moves no other."""
    return (zlib.crc32(nodeid.encode()) - datetime.fromtimestamp(deadline, UTC).weekday()) % 7


class Rotation:
    """A pytest plugin: today's tests, then those of the next days. None begins after the deadline."""

    def __init__(self, deadline: float, days: Callable[[str, float], int] = days_until_due) -> None:
        self._deadline, self._days = deadline, days
        self._began: dict[str, str] = {}

    @pytest.hookimpl(trylast=True)
    def pytest_collection_modifyitems(self, items: list[pytest.Item]) -> None:
        items.sort(key=lambda item: self._days(item.nodeid, self._deadline))

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_setup(self) -> None:
        if time.time() > self._deadline:
            pytest.skip(NO_TIME)

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if not report.skipped:
            self._began.setdefault(report.nodeid, "run")
        else:
            self._began[report.nodeid] = "late" if NO_TIME in str(report.longrepr) else "skipped"

    def pytest_unconfigure(self, config: pytest.Config) -> None:
        if hasattr(config, "workerinput"):
            return
        counts = Counter(self._began.values())
        due = sum(
            how == "late" and self._days(name, self._deadline) <= 0 for name, how in self._began.items()
        )
        print(
            f"{counts['late'] + counts['skipped']} of {counts.total()} tests were not run: "
            f"{counts['late']} for lack of time ({due} of them due today), "
            f"{counts['skipped']} for a missing requirement."
        )
