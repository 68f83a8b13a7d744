"""rayflow's losses beside online RL: accuracy on held-out prompts, drift, seconds and generated tokens.

Rounds of each loss and TRL's GRPOTrainer train the same model on the same prompts and reward. Each side doubles
or halves its learning rate with the first seed, until the best on the validation prompts is not at the edge. That
rate is repeated with the other seeds, and reported on the test prompts.
"""

from __future__ import annotations

import argparse
import json
import subprocess
import sys
import time
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pyarrow.parquet as pq

from jobs.studies.online import make_prompts
from rayflow.config import RunConfig, load_config
from tests.benchmarks.online_drawing import drawing
from tests.benchmarks.online_evaluator import Evaluator, accuracy, evaluator, style

CONFIG = Path(make_prompts.__file__).with_name("online.yaml")
MAX_DRIFT = 0.05
MAX_RATES = 5
_AGAIN = "shortfall: resample, max_resamples: 1"
_PAIRS = [f"select={{kind: all, {_AGAIN}}}", "pair={kind: right_wrong, max_pairs: 3, min_reward: 1}"]
_CLOSE = [
    "train.stay_close=1",
    "evaluate.drift.max_tokens=32",
    "train.batch_size=2",
    "rounds.prompts_per_round=32",
]
# Each side's first learning rate, and its changes to the study's configuration.
SIDES: dict[str, tuple[float, list[str]]] = {
    "raft": (4e-5, ["train.loss=sft", f"select={{kind: top_k, num_accepted: 2, min_reward: 1, {_AGAIN}}}"]),
    "topr": (4e-5, []),
    "hinge-norm": (2e-5, ["train.loss={kind: hinge_norm, gamma: 0.5}", *_PAIRS]),
    "oapl": (2e-5, ["train.loss=jobs.studies.online.plugins:Oapl"]),
    "grpo": (4e-5, []),
    "topr-close": (4e-5, _CLOSE),
    "topr-6": (4e-5, ["rounds={num: 6, prompts_per_round: 16}", "train.batch_size=2"]),
    "topr-12": (4e-5, ["rounds={num: 12, prompts_per_round: 8}", "train.batch_size=2"]),
}
Trial = dict[str, Any]


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Which runs."""
    parser.add_argument(
        "--output", type=Path, default=Path("runs/online"), help="finished runs in it are kept"
    )
    parser.add_argument("--sides", nargs="+", choices=SIDES, default=list(SIDES))
    parser.add_argument("--seeds", nargs="+", type=int, default=[1, 2, 3], help="the first is the search's")
    parser.add_argument("--learning-rate", type=float, help="in place of the search")
    parser.add_argument("--grpo-steps", type=int, default=48, help="of two prompts with eight responses each")
    parser.add_argument("--set", action="append", default=[], metavar="a.b=value", help="such as model=...")


def run(arguments: argparse.Namespace) -> dict[str, Any]:
    """Search, repeat and test for every side; then draw curves.svg."""
    with evaluator(*prepare(arguments)) as measuring:
        study = Study(arguments, measuring)
        sides = {side: study.side(side) for side in arguments.sides}
        before = {split: accuracy(study.before(split)) for split in ("validation", "test")}
    found = {"before": before, "sides": sides}
    (arguments.output / "curves.svg").write_text(drawing(found, MAX_DRIFT), encoding="utf-8")
    return found


def prepare(arguments: argparse.Namespace) -> tuple[RunConfig, Path]:
    """Write the prompts. Returns the configuration that all sides share, and their directory."""
    make_prompts.write(arguments.output)
    return load_config(CONFIG, [*_shared(arguments), "sample.engine.kv_cache_gib=0.5"]), arguments.output


def _shared(arguments: argparse.Namespace) -> list[str]:
    """Evaluation is left to the evaluator, so that it is in no side's time."""
    prompts = [f"prompts.train.path={arguments.output / 'train.jsonl'}", "prompts.evaluation=null"]
    return [f"runs_dir={arguments.output}", *prompts, *arguments.set]


def next_rate(trials: dict[float, Trial], max_drift: float) -> float | None:
    """Half the lowest rate or twice the highest, while the best within the drift limit is at that edge."""
    best = best_rate(trials, max_drift)
    if len(trials) >= MAX_RATES:
        return None
    return 2 * best if best == max(trials) else min(trials) / 2 if best in (None, min(trials)) else None


def best_rate(trials: dict[float, Trial], max_drift: float) -> float | None:
    """The rate that was tried first wins a tie."""
    eligible = [rate for rate, trial in trials.items() if trial["drift"] <= max_drift]
    return max(eligible, key=lambda rate: trials[rate]["validation"], default=None)


@dataclass
class Study:
    """The runs in one output directory."""

    arguments: argparse.Namespace
    evaluator: Evaluator

    def before(self, split: str) -> list[dict[str, Any]]:
        """The starting model's responses."""
        return self.evaluator.rows(
            load_config(CONFIG, self.arguments.set).model, split, self.arguments.output
        )

    def side(self, side: str) -> dict[str, Any]:
        """The search, and every seed at its best rate."""
        seeds, trials = self.arguments.seeds, dict[float, Trial]()
        rate: float | None = self.arguments.learning_rate or SIDES[side][0]
        while rate:
            trials[rate] = self.trial(side, rate, seeds[0])
            if self.arguments.learning_rate:
                break
            # GRPO also goes on beyond the limit, to show what the limit costs it.
            beyond = next_rate(trials, float("inf")) if side == "grpo" else None
            rate = next_rate(trials, MAX_DRIFT) or beyond
        best = best_rate(trials, MAX_DRIFT)
        tested = [self.trial(side, best, seed, test=True) for seed in seeds] if best else []
        return {"search": [trials[each] for each in sorted(trials)], "seeds": tested}

    def trial(self, side: str, rate: float, seed: int, test: bool = False) -> Trial:
        """One run with its measurements."""
        directory = self.arguments.output / f"{side}-{rate:.1e}-{seed}"
        stored = directory / "trial.json"
        if not stored.exists():
            if directory.exists():
                raise SystemExit(f"{directory} is unfinished, and a resumed run cannot be timed: delete it.")
            stored.write_text(json.dumps(self._train(side, rate, seed, directory)))
        found = json.loads(stored.read_text())
        model = str(directory / found["model"])
        if "drift" not in found:
            found["drift"] = self.evaluator.drift(model)
            stored.write_text(json.dumps(found))
        del found["model"]
        if not test:
            return found | {"validation": accuracy(self.evaluator.rows(model, "validation", directory))}
        rows, kinds = self.evaluator.rows(model, "test", directory), list(make_prompts.KINDS)
        by_kind = {kind: accuracy(rows[index :: len(kinds)]) for index, kind in enumerate(kinds)}
        return found | {"test": accuracy(rows), "kinds": by_kind} | style(rows, self.before("test"))

    def _train(self, side: str, rate: float, seed: int, directory: Path) -> Trial:
        import rayflow

        own = [f"name={directory.name}", f"seed={seed}", f"train.learning_rate={rate:f}", *SIDES[side][1]]
        settings = [f"--set={each}" for each in (*own, *_shared(self.arguments))]
        grpo = ["tests.benchmarks.online_grpo", f"--steps={self.arguments.grpo_steps}"]
        command = [sys.executable, "-m", *(grpo if side == "grpo" else ["rayflow", "run"]), str(CONFIG)]
        begin = time.monotonic()
        subprocess.run([*command, *settings], stdout=sys.stderr, check=True)
        found = {"learning_rate": rate, "seed": seed, "seconds": round(time.monotonic() - begin)}
        if side == "grpo":
            return found | {"model": "model", "tokens": int((directory / "tokens.txt").read_text())}
        models = sorted(
            directory.glob("**/*-train/model"), key=lambda each: int(each.parts[-3].removeprefix("round-"))
        )
        sampled = (rayflow.open(each.parents[1]).candidates(["num_tokens"]) for each in models)
        tokens = sum(sum(each["num_tokens"].to_pylist()) for each in sampled)
        for shard in directory.glob("round-1/*-stay-sample-start/**/*.parquet"):  # later rounds share these
            tokens += sum(len(each[0]) for each in pq.read_table(shard)["token_ids"].to_pylist())
        return found | {"model": str(models[-1].relative_to(directory)), "tokens": tokens}
