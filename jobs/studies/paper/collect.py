"""Writes responses.jsonl.gz, with a line for each finished training: python -m jobs.studies.paper.collect"""

from __future__ import annotations

import gzip
import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from rayflow.config.study import StudyConfig
from rayflow.core.rows import Responses
from rayflow.pipeline.stages.base import read_rows
from rayflow.pipeline.stages.search import candidates_of
from rayflow.plans.stored import open_any
from rayflow.storage.artifact import each_shard
from rayflow.storage.files import read_json
from rayflow.storage.paths import Place
from rayflow.study.configs import load_study
from rayflow.study.results import result_path
from rayflow.training.search import winner


def answers(result: Place, side: str) -> dict[str, Any]:
    """The responses of the "policy" or the "baseline", and the ranker's verdicts, by the dataset's ids."""
    wins = read_json(result)["rewards"]["proxy"]["wins"]
    artifacts = open_any(result.with_name(f"{result.stem}-evaluation")).artifacts
    stages = [artifacts["prompts"], artifacts[f"{side}-sample"]]
    rows = {
        row.columns["prompt_id"]: row
        for shard in each_shard(stages)
        for row in read_rows(stages, shard, Responses)
    }
    return {
        "responses": {key: row.responses[0] for key, row in rows.items()},
        "wins": {key: wins[row.prompt_id] if side == "policy" else 0.5 for key, row in rows.items()},
    }


def models(config: StudyConfig) -> Iterator[dict[str, Any]]:
    results = {each: path for each in config.replicates if (path := result_path(config.root, *each)).exists()}
    yield {"method": "sft", "seed": config.seed, **answers(next(iter(results.values())), "baseline")}
    for (name, seed), path in results.items():
        chosen = winner(candidates_of(open_any(path.with_suffix("")).artifacts["train"]))
        training = {
            "method": name,
            "seed": seed,
            "learning_rate": chosen.learning_rate,
            "kl": read_json(path)["kl"],
        }
        yield training | answers(path, "policy")


if __name__ == "__main__":
    study = load_study(Path(__file__).with_name("study.yaml"), [])
    text = "".join(json.dumps(model) + "\n" for model in models(study.config))
    Path("responses.jsonl.gz").write_bytes(gzip.compress(text.encode(), mtime=0))
