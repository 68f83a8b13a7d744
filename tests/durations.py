"""A pytest plugin: measured durations decide which tests are quick, and which files start first.

durations.json has the mean seconds of a case, by file and test function. They include all of a fixture that the module
shares, so the tests that read one job stay together. A test that is not listed is quick.
"""

import json
import time
from collections import defaultdict
from pathlib import Path
from statistics import mean

import pytest

QUICK_SECONDS = 0.3
"""On the machine of rayflow/docs/evidence.md, beside a second worker."""
HEAVY_SECONDS = 20
"""A file with such a test is marked `heavy` (see `rotation`)."""


def names(nodeid):
    """The file and the function of a case."""
    file, _, function = nodeid.partition("[")[0].partition("::")
    return file, function


class Durations:
    """Marks the listed tests as `long`, unless a marker says when they run."""

    def __init__(self, path: Path):
        self._seconds = json.loads(path.read_text())

    def _of(self, item):
        file, function = names(item.nodeid)
        return self._seconds.get(file, {}).get(function, 0)

    def pytest_itemcollected(self, item):
        is_placed = any(mark.name in ("quick", "slow", "chaos") for mark in item.iter_markers())
        if self._of(item) >= QUICK_SECONDS and not is_placed:
            item.add_marker(pytest.mark.long)
        if max(self._seconds.get(names(item.nodeid)[0], {}).values(), default=0) >= HEAVY_SECONDS:
            item.add_marker(pytest.mark.heavy)

    @pytest.hookimpl(trylast=True)
    def pytest_collection_modifyitems(self, config, items):
        """With several workers, the longest files start first, so that the workers end together."""
        if hasattr(config, "workerinput"):
            totals = defaultdict(float)
            for item in items:
                totals[item.path] += self._of(item)
            items.sort(key=lambda item: -totals[item.path])


class Recorder:
    """For `--store-durations`: updates the entries of the tests that passed."""

    def __init__(self, path: Path):
        self._path = path
        self._fixture_seconds = {}
        self._measured = defaultdict(list)

    @pytest.hookimpl(wrapper=True)
    def pytest_fixture_setup(self, fixturedef):
        begin = time.perf_counter()
        try:
            return (yield)
        finally:
            is_paid_anyway = fixturedef.scope == "session"
            self._fixture_seconds[fixturedef.argname] = 0 if is_paid_anyway else time.perf_counter() - begin

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self, item):
        report = yield
        report.fixture_seconds = sum(self._fixture_seconds.get(name, 0) for name in item.fixturenames)
        return report

    def pytest_runtest_logreport(self, report):
        if report.when == "call" and report.passed:
            self._measured[names(report.nodeid)].append(report.duration + report.fixture_seconds)

    def pytest_sessionfinish(self, session):
        if hasattr(session.config, "workerinput"):
            return
        stored = json.loads(self._path.read_text())
        for (file, function), seconds in self._measured.items():
            stored.setdefault(file, {})[function] = round(mean(seconds), 1)
        kept = defaultdict(dict)
        for file, functions in stored.items():
            path = session.config.rootpath / file
            source = path.read_text() if path.exists() else ""
            for function, seconds in functions.items():
                # A class may inherit its tests, so only its own name is looked for.
                if seconds >= QUICK_SECONDS and function.partition("::")[0] in source:
                    kept[file][function] = seconds
        self._path.write_text(json.dumps(kept, indent=1, sort_keys=True) + "\n")
