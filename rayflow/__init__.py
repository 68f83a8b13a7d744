"""Prompts in, aligned language model out, as one resumable job on Ray.

For example::

    import rayflow

    run = rayflow.run("mine.yaml", overrides={"select.beta": 0.3})  # resumes if it was interrupted
    run = rayflow.run("mine.yaml", overrides={"prompts.train": frame, "reward": my_function})
    run = rayflow.open("runs/quickstart")
    run.summary["evaluation"]["win_rate"]
    run.pairs().to_pandas()
    rayflow.generate(run, "new.csv", "answers.csv")
    again = run.select(beta=0.1, name="again")
    rayflow.score({"kind": "math"}, {"question": "What is 2 + 3?", "answer": "5"}, ["#### 5"])
    night = rayflow.refresh("nightly.yaml", date="2026-12-01")
    rayflow.submit("mine.yaml", address="http://127.0.0.1:8265").wait()

`rayflow.rejection_sample` is the paper's Algorithm 1 on plain arrays. An error that you can fix is a
`rayflow.RayflowError`; its subclasses are in `rayflow.errors`.
"""

__version__ = "0.8.0"

from rayflow.api import Run, evaluate, generate, open, refresh, rejection_sample, run, score, train_reward
from rayflow.errors import RayflowError
from rayflow.submission import SubmittedJob, submit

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
