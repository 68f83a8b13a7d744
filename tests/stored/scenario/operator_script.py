"""A user's script on `rayflow.score`, `refresh` and `submit`. Each function returns what it has read.

`python operator_script.py ADDRESS OUTPUT` writes all of it as JSON.
"""

import json
import math
import sys
from pathlib import Path

import rayflow


def score():
    row = {"question": "What is 2 + 3?", "answer": "5", "level": 2}
    rewards = (
        "math",
        {"kind": "exact", "extraction": "marked"},
        {"kind": "function", "function": "guesser:by_level"},
    )
    return {
        "rewards": [rayflow.score(reward, row, ["#### 5", "#### 6"]).tolist() for reward in rewards],
        "without_gold": math.isnan(rayflow.score("math", {"question": "Why?"}, ["#### 5"])[0]),
    }


def refresh():
    night = rayflow.refresh("nightly.yaml", {"name": "scripted-table"}, date="2026-11-01", quiet=True)
    table = night.table
    return {
        "entry": [night.action, night.date, night.exit_code, list(night.reasons), night.model],
        "table": [table.version, table.status, table.rows, table.pairs],
    }


def submit(address):
    compute = {"runner": "ray", "shard_size": 2, "sample": {"num_cpus": 1}, "score": {"num_cpus": 0.25}}
    changes = {
        "runs_dir": str(Path("runs").absolute()),
        "model": str(Path("model").absolute()),
        "compute": compute,
    }
    job = rayflow.submit(
        "run.yaml", changes, address=address, name="submitted", until="select", python=sys.executable
    )
    ended = job.wait(timeout=600)
    return {
        "handle": [
            isinstance(job, rayflow.SubmittedJob),
            job.is_new,
            job.address == address,
            job.id in job.link,
        ],
        "ended": [ended.state, ended.finished, ended.exit_code, ended.exit_status],
        "afterwards": [job.status().state, job.cancel().state, "pair" in job.logs()],
        "pairs": rayflow.open(job.root).pairs(["prompt", "chosen", "rejected"]).to_pydict(),
    }


if __name__ == "__main__":
    Path(sys.argv[2]).write_text(
        json.dumps({"score": score(), "refresh": refresh(), "submit": submit(sys.argv[1])})
    )
