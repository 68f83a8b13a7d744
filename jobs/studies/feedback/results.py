"""Writes results.json, responses.jsonl.gz and curves.svg, from the directory in which run.py was called."""

from __future__ import annotations

import gzip
import json
from functools import cache
from pathlib import Path
from typing import Any

import numpy as np

from jobs.studies.feedback.run import ARMS
from jobs.studies.feedback.task import gold
from jobs.studies.grpo.tasks import MODEL
from jobs.studies.plot import Panel, plot
from rayflow.core.rows import Candidates, Prompt, Scores
from rayflow.models.loading import load_model
from rayflow.pipeline.plan import committed_stage
from rayflow.pipeline.stages.base import read_rows
from rayflow.rounds.history import round_folders
from rayflow.storage.artifact import each_shard
from rayflow.training.pack import pack
from rayflow.training.scorers import ResponseScorer

Point = dict[str, Any]
NUM_KL_PROMPTS = 32
COMPARISONS = (("retrained", "frozen"), ("rso", "top-k"))
_LINES = {
    "frozen": ("frozen reward", "#d9622b"),
    "retrained": ("retrained reward", "#2a6fbb"),
    "rso": ("RSO, frozen reward", "#2b9a66"),
    "top-k": ("top-k, frozen reward", "#777"),
}


@cache
def _starting_model() -> ResponseScorer:
    return ResponseScorer(load_model(MODEL, "bfloat16")).eval().requires_grad_(False)


def _rows(run: Path, names: list[str], view: type[Any]) -> list[Any]:
    stages = [stage for name in names if (stage := committed_stage(run, name))]
    return [row for index in each_shard(stages) for row in read_rows(stages, index, view)]


def _kl(rows: list[Candidates]) -> float:
    """KL(policy || start) in nats per response, estimated from the policy's samples."""
    ratios = [
        row.logprobs - _starting_model()(pack([(row.prompt_token_ids, row.token_ids)], shared=True)).numpy()
        for row in rows[:NUM_KL_PROMPTS]
    ]
    return float(np.mean(ratios))


def point_of(run: Path, side: str) -> Point:
    """The scored test responses of a round's "policy", or of the starting model "sft". The round stores them."""
    if not (path := run / f"point-{side}.json").exists():
        stages = ["eval-prompts", f"eval-sample-{side}", f"eval-score-{side}"]
        prompts, sampled, scored = (_rows(run, stages, view) for view in (Prompt, Candidates, Scores))
        point = {
            "kl": _kl(sampled) if side == "policy" else 0.0,
            "reward": float(np.mean([row.rewards for row in scored])),
            "responses": [row.responses for row in sampled],
            "gold": [
                [gold(prompt.question, text) for text in row.responses]
                for prompt, row in zip(prompts, sampled, strict=True)
            ],
        }
        path.write_text(json.dumps(point))
    return json.loads(path.read_text())


def points_of(job: Path) -> list[Point]:
    """The starting model, and each round."""
    rounds = [Path(str(each)) for each in round_folders(job)]
    return [point_of(rounds[0], "sft"), *(point_of(each, "policy") for each in rounds)]


def difference(first: Point, second: Point) -> list[float]:
    """Of the gold scores, with its 95% bootstrap interval over prompts."""
    gains = np.subtract(first["gold"], second["gold"]).mean(axis=1)
    means = np.random.default_rng(0).choice(gains, (10_000, len(gains))).mean(axis=1)
    return np.round([gains.mean(), *np.quantile(means, [0.025, 0.975])], 3).tolist()


def _figures(points: list[Point]) -> dict[str, list[float]]:
    return {
        "kl": [round(each["kl"], 2) for each in points],
        "reward": [round(each["reward"], 2) for each in points],
        "gold": [round(float(np.mean(each["gold"])), 3) for each in points],
        "words": [
            round(float(np.mean([len(text.split()) for row in each["responses"] for text in row])), 1)
            for each in points
        ],
    }


def _panel(results: dict[str, Any], arms: tuple[str, ...], key: str, title: str) -> Panel:
    curves = [
        (_LINES[arm][1], np.array([seed[arm]["kl"], seed[arm][key]]).T)
        for seed in results.values()
        for arm in arms
    ]
    return Panel(title, "KL from the starting model, in nats per response", curves)


def main() -> None:
    """Of every `seed-N`."""
    results, lines = {}, []
    for seed in sorted(Path().glob("seed-*")):
        points = {arm: points_of(seed / "runs" / arm) for arm in ARMS}
        results[seed.name] = {arm: _figures(each) for arm, each in points.items()} | {
            f"{a} minus {b}": difference(points[a][-1], points[b][-1]) for a, b in COMPARISONS
        }
        lines += [
            json.dumps({"seed": seed.name, "arm": arm, "responses": each[-1]["responses"]}) + "\n"
            for arm, each in points.items()
        ]
    panels = [
        # The retrained arm has three reward models, whose scores have different scales.
        _panel(results, ("frozen",), "reward", "the frozen reward's score"),
        _panel(results, COMPARISONS[0], "gold", "the gold score"),
        _panel(results, COMPARISONS[1], "reward", "the frozen reward's score"),
        _panel(results, COMPARISONS[1], "gold", "the gold score"),
    ]
    Path("results.json").write_text(json.dumps(results, indent=1) + "\n")
    Path("responses.jsonl.gz").write_bytes(gzip.compress("".join(lines).encode(), mtime=0))
    Path("curves.svg").write_text(plot(dict(_LINES.values()), panels), encoding="utf-8")


if __name__ == "__main__":
    main()
