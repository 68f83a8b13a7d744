"""A pytest plugin: garbage collections skip all that existed before a test.

rayflow collects garbage after each training. A pass over all modules and collected tests would take a second.
"""

import gc

import pytest


class Freezing:
    """`gc.unfreeze` only answers a `gc.freeze` of the code under test, as it would in a process without this plugin."""

    def __init__(self):
        self._freeze, self._unfreeze = gc.freeze, gc.unfreeze
        self._has_frozen = False
        self._patch = pytest.MonkeyPatch()
        self._patch.setattr(gc, "freeze", self.freeze)
        self._patch.setattr(gc, "unfreeze", self.unfreeze)

    def freeze(self):
        self._has_frozen = True
        self._freeze()

    def unfreeze(self):
        if self._has_frozen:
            self._has_frozen = False
            self._unfreeze()

    def pytest_runtest_setup(self):
        gc.collect()
        self._freeze()

    def pytest_unconfigure(self):
        self._patch.undo()
        gc.unfreeze()  # extension modules would report frozen objects as leaks
