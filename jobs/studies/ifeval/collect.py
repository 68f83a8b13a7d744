"""Copies the IFEval responses of runs or evaluations into a file that score.py reads.

    python jobs/studies/ifeval/collect.py responses.jsonl.gz seed-1=runs/ifeval seed-2=runs/ifeval-2

The responses of the untrained model, `before`, are the first run's. Other models in the file are kept.
"""

from __future__ import annotations

import argparse
import gzip
import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from rayflow.core.rows import Responses
from rayflow.errors import RayflowError
from rayflow.pipeline.stages.base import read_rows
from rayflow.plans.stored import open_any


def responses(run: Path, side: str, model: str) -> Iterator[dict[str, Any]]:
    """One row for each question. `side` is "baseline" or "policy"."""
    artifacts = open_any(run).artifacts
    if "bench-ifeval-prompts" not in artifacts:
        raise SystemExit(f"{run} has no benchmark ifeval. Add it to evaluate.benchmarks.")
    stages = [artifacts["bench-ifeval-prompts"], artifacts[f"bench-ifeval-sample-{side}"]]
    for shard in range(stages[1].manifest().num_shards):
        for row in read_rows(stages, shard, Responses):
            yield {"key": row.columns["key"], "model": model, "response": row.responses[0]}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("output", type=Path)
    parser.add_argument("runs", nargs="+", metavar="MODEL=RUN")
    parser.add_argument("--no-before", action="store_true", help="leave out the untrained model")
    arguments = parser.parse_args()
    if not all("=" in each for each in arguments.runs):
        parser.error("name each run's model, as in seed-1=runs/ifeval")
    runs = {model: Path(run) for model, _, run in (each.partition("=") for each in arguments.runs)}
    rows = [] if arguments.no_before else list(responses(next(iter(runs.values())), "baseline", "before"))
    for model, run in runs.items():
        rows += responses(run, "policy", model)
    if arguments.output.exists():
        replaced = {row["model"] for row in rows}
        stored = map(json.loads, gzip.decompress(arguments.output.read_bytes()).splitlines())
        rows += [row for row in stored if row["model"] not in replaced]
    rows.sort(key=lambda row: row["model"])
    text = "".join(json.dumps(row) + "\n" for row in rows)
    arguments.output.write_bytes(gzip.compress(text.encode(), mtime=0))


if __name__ == "__main__":
    try:
        main()
    except (RayflowError, OSError) as error:
        raise SystemExit(str(error)) from error
