"""One seed of the study, with simulated raters. Call it in an empty directory. It resumes.

The prompts are messages of banking77 (Casanueva et al. 2020, CC BY 4.0). The frozen reward gets all 384 ratings of the
starting model's responses. The retrained reward gets 128 of them, and 64 of the policy's after rounds 2, 3, 4 and 6.
Both train with the recipe at a fixed rate, and every round continues the one before it. A job with the default limits
would discard many of these rounds. Two further arms compare RSO with top-k, whose difference changes sign with the
seed. rayflow/docs/evidence.md has the results.

The rate, the guard and the rounds of retraining were chosen on seed 1. Without the guard against fewer than three
words, every response was empty after two rounds. On the first task, QAMR, both rewards taught the model to copy.
"""

from __future__ import annotations

import argparse
import csv
import json
import subprocess
import sys
from contextlib import chdir
from pathlib import Path
from typing import Any

from jobs.studies.feedback.task import gold, write_prompts

NUM_FIRST, NUM_OF_A_ROUND = 128, 64
RATED_ROUNDS = (2, 3, 4, 6)
"""The reward is retrained after each of these."""
NUM_LABELS = NUM_FIRST + NUM_OF_A_ROUND * len(RATED_ROUNDS)
SELECTIONS = {
    "rso": {"kind": "rejection", "beta": 0.5, "num_accepted": 4},
    "top-k": {"kind": "top_k", "num_accepted": 4},
}
ARMS = ("frozen", "retrained", *SELECTIONS)
_UNUSED_REWARD = {"kind": "function", "function": "rayflow.rewards.length:num_words"}
"""Every run needs a reward, also one that ends after sampling."""
_HERE = Path(__file__).absolute().parent


def rayflow(*arguments: str, settings: dict[str, Any] | None = None) -> None:
    """A command, as a user would give it."""
    given = (f"--set={key}={json.dumps(value)}" for key, value in (settings or {}).items())
    subprocess.run([sys.executable, "-m", "rayflow", *arguments, *given], check=True)


def rate(run: str, name: str, number: int, seed: int) -> dict[str, str]:
    """The simulated raters choose the response with the higher gold score. Returns the dataset of their pairs."""
    rating = Path(f"rating-{name}")
    if not rating.exists():
        rayflow(
            "human",
            "export",
            run,
            "--prompts=training",
            f"--num={number}",
            f"--seed={seed}",
            f"--output={rating}",
        )
    if not (rating / "pairs.jsonl").exists():
        lines = ["task_id,rater,quality_a,quality_b,best\n"]
        with (rating / "raters/tasks.csv").open(encoding="utf-8", newline="") as file:
            for task in csv.DictReader(file):
                a, b = (gold(task["prompt"], task[f"response_{letter}"]) for letter in "ab")
                lines.append(f"{task['task_id']},simulated,,,{'a' if a > b else 'b' if b > a else 'none'}\n")
        (rating / "answers.csv").write_text("".join(lines))
        rayflow("human", "import", str(rating))
    return {"path": str(rating / "pairs.jsonl")}


def reward_of(name: str, datasets: list[dict[str, str]], seed: int) -> dict[str, Any]:
    """Train a reward model, and return the setting that uses it."""
    if not Path("runs", name, "report.html").exists():
        rayflow(
            "train-reward",
            str(_HERE / "reward.yaml"),
            settings={"name": name, "seed": seed, "data.train": datasets},
        )
    return {"reward.model": str(next(Path("runs", name).glob("*-train/model")))}


def run_arm(arm: str, seed: int) -> None:
    """Both rewards get `NUM_LABELS` ratings. The frozen one gets them all for the starting model's responses."""
    policy, own = str(_HERE / "policy.yaml"), {"name": arm, "seed": seed}
    if not Path("rating-start").exists():
        start = {"name": "start", "rounds": {}, "prompts.train.limit": NUM_LABELS, "sample.num_candidates": 2}
        rayflow("run", policy, "--until=sample", settings=own | start | {"reward": _UNUSED_REWARD})
    everything = rate("runs/start", "start", NUM_LABELS, seed)
    if arm != "retrained":
        if arm in SELECTIONS:
            own |= {"select": SELECTIONS[arm], "pair": "first_round", "train.loss": {"kind": "sft_dpo"}}
            own |= {"sample.num_candidates": 32, "rounds.prompts_per_round": 24}
        rayflow("run", policy, settings=own | reward_of("frozen-reward", [everything], seed))
        return
    datasets = [rate("runs/start", "first", NUM_FIRST, seed)]
    for number, last in enumerate(RATED_ROUNDS):
        if not Path(f"rating-{last}").exists():
            reward = reward_of(f"reward-{number}", datasets, seed)
            rayflow("run", policy, settings=own | reward | {"rounds.num": last})
        datasets.append(rate(f"runs/{arm}", str(last), NUM_OF_A_ROUND, seed))
    rayflow("run", policy, settings=own | reward_of(f"reward-{len(RATED_ROUNDS)}", datasets, seed))


def main() -> None:
    """Each arm of one seed, in the directory `seed-N`."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("messages", type=Path, help="banking77's train.csv")
    parser.add_argument("seed", type=int)
    parser.add_argument("--arms", nargs="+", choices=ARMS, default=ARMS)
    arguments = parser.parse_args()
    if not Path("test.jsonl").exists():
        write_prompts(arguments.messages)
    directory = Path(f"seed-{arguments.seed}")
    directory.mkdir(exist_ok=True)
    with chdir(directory):
        for arm in arguments.arms:
            run_arm(arm, arguments.seed)


if __name__ == "__main__":
    main()
