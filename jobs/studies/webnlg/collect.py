"""Adds the responses of finished evaluations (respond.yaml) to a file that score.py reads.

    python collect.py responses.jsonl.gz sft=runs/sft-test rso-seed-1=runs/rso-seed-1-test

A model that the file has already is replaced.
"""

from __future__ import annotations

import argparse
import gzip
import json
from collections.abc import Iterator
from pathlib import Path

from rayflow.core.rows import Responses
from rayflow.errors import RayflowError
from rayflow.pipeline.stages.base import read_rows
from rayflow.plans.stored import open_any


def responses(evaluation: Path, model: str) -> Iterator[dict[str, str]]:
    artifacts = open_any(evaluation).artifacts
    if "policy-sample" not in artifacts:
        raise SystemExit(f"{evaluation} is no evaluation of a model. Make one with respond.yaml.")
    stages = [artifacts["prompts"], artifacts["policy-sample"]]
    for shard in range(stages[1].manifest().num_shards):
        for row in read_rows(stages, shard, Responses):
            yield {
                "prompt_id": row.columns["prompt_id"],
                "model": model,
                "response": row.responses[0].strip(),
            }


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("output", type=Path)
    parser.add_argument("evaluations", nargs="+", metavar="MODEL=DIRECTORY")
    arguments = parser.parse_args()
    if not all("=" in each for each in arguments.evaluations):
        parser.error("name each evaluation's model, as in sft=runs/sft-test")
    added = {model: Path(path) for model, _, path in (each.partition("=") for each in arguments.evaluations)}
    lines = gzip.decompress(arguments.output.read_bytes()).splitlines() if arguments.output.exists() else []
    rows = [row for row in map(json.loads, lines) if row["model"] not in added]
    for model, evaluation in added.items():
        rows += responses(evaluation, model)
    text = "".join(json.dumps(row) + "\n" for row in rows)
    arguments.output.write_bytes(gzip.compress(text.encode(), mtime=0))


if __name__ == "__main__":
    try:
        main()
    except (RayflowError, OSError) as error:
        raise SystemExit(str(error)) from error
