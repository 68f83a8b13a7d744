"""Prompts in, aligned language model out, as one resumable job on Ray.

For example::

    import rayflow

    run = rayflow.run("mine.yaml", overrides={"select.beta": 0.3})  # resumes if it was interrupted
    run = rayflow.open("runs/quickstart")
    run.summary["evaluation"]["win_rate"]
    run.pairs().to_pandas()
    rayflow.generate(run, "new.csv", "answers.csv")
    again = run.select(beta=0.1, name="again")
    rayflow.score({"kind": "math"}, {"question": "What is 2 + 3?", "answer": "5"}, ["#### 5"])
    night = rayflow.refresh("nightly.yaml", date="2026-12-01")
    rayflow.submit("mine.yaml", address="http://head:8265").wait()

`rayflow.rejection_sample` is the paper's Algorithm 1 on plain arrays. An error that you can fix is a
`rayflow.RayflowError`; its subclasses are in `rayflow.errors`.
"""

__version__ = "0.7.0"

import sys as _sys
from importlib import import_module as _import_module
from types import ModuleType as _ModuleType
from typing import TYPE_CHECKING

from rayflow.api import Run, evaluate, open, rejection_sample, run, score, train_reward
from rayflow.errors import RayflowError
from rayflow.generation.api import generate
from rayflow.submission import SubmittedJob, submit

if TYPE_CHECKING:
    from rayflow.refresh.api import refresh
else:
    from rayflow.refresh.api import refresh as _refresh

    class _CallablePackage(_ModuleType):
        """`rayflow.refresh` is a function and a package: stored tables name a module inside it."""

        __call__ = staticmethod(_refresh)

        def __reduce__(self):  # cloudpickle knows only plain modules, and a Ray task may refer to this one
            return _import_module, (self.__name__,)

    refresh = _sys.modules["rayflow.refresh"]
    refresh.__class__, refresh.__doc__, refresh.__wrapped__ = _CallablePackage, _refresh.__doc__, _refresh

__all__ = [
    "RayflowError",
    "Run",
    "SubmittedJob",
    "__version__",
    "evaluate",
    "generate",
    "open",
    "refresh",
    "rejection_sample",
    "run",
    "score",
    "submit",
    "train_reward",
]
