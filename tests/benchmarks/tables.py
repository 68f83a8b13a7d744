"""`init --data` with its defaults beside TRL's SFTTrainer and TF-IDF, on 300 random rows of a public table.

All models get the prompt that `init` wrote, and answer the test rows through `rayflow generate`. Needs scikit-learn.
"""

from __future__ import annotations

import argparse
import json
import multiprocessing
import subprocess
import sys
import time
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path
from typing import Any

import yaml

NUM_ROWS = 300
# The files' stem, the input's and the answer's columns, and the instruction.
TASKS = {
    "banking77": ("banking77", "text", "category", "Which intent?"),
    "top-up": ("banking77", "text", "category", "Is this about a top-up?"),
    "snips": ("snips", "text", "slots", "Extract the slots as JSON:"),
    "e2e": ("e2e", "mr", "ref", "Describe:"),
    "nl2bash": ("nl2bash", "description", "command", "Write a bash command:"),
}
OURS = {
    "rayflow": [],
    "stay-close": ["--set=train.stay_close=1"],
    "drift-limit": [
        "--set=train.stay_close=1",
        "--set=train.learning_rate=auto",
        "--set=evaluate.limits.max_drift=0.05",
    ],
}
TRL = {"trl-2e-5": 2e-5, "trl-1e-4": 1e-4}
_LOCAL = "--set=compute.runner=local"
"""One process with the caller's threads, as on TRL's side."""
Rows = list[dict[str, Any]]


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Which runs."""
    parser.add_argument("task", choices=TASKS)
    parser.add_argument("data", type=Path, help="has NAME-train and NAME-test, as CSV or JSON Lines")
    parser.add_argument("--sides", nargs="+", choices=[*OURS, *TRL], default=["rayflow", *TRL])
    parser.add_argument("--output", type=Path, default=Path("runs/tables"), help="finished sides are kept")


def run(arguments: argparse.Namespace) -> dict[str, Any]:
    """Each side's seconds of training, and its scores."""
    task, directory = arguments.task, (arguments.output / arguments.task).absolute()
    if not (directory / "run.yaml").exists():
        _prepare(task, arguments.data, directory)
    found = {side: _side(side, task, directory) for side in arguments.sides}
    if TASKS[task][0] == "banking77":
        found["tf-idf"] = scores(
            task, _tf_idf(*(_rows(directory / f"{each}.jsonl") for each in ("train", "test")))
        )
    return {"task": task, **found}


def _prepare(task: str, data: Path, directory: Path) -> None:
    import pandas as pd

    stem, source, answer, instruction = TASKS[task]
    directory.mkdir(parents=True, exist_ok=True)
    for split in ("train", "test"):
        (path,) = data.glob(f"{stem}-{split}.*")
        table = pd.read_csv(path) if ".csv" in path.suffixes else pd.read_json(path, lines=True)
        table = table[[source, answer]].set_axis(["text", "gold"], axis=1)
        if task == "top-up":
            table["gold"] = table["gold"].str.contains("top_up|topping_up").map({True: "yes", False: "no"})
        if split == "test":
            table = table.groupby("text")["gold"].agg(list).reset_index()
        table = table.sample(min(NUM_ROWS, len(table)), random_state=0)
        table.to_json(directory / f"{split}.jsonl", orient="records", lines=True)
    _rayflow(directory, "init", "--data=train.jsonl", f"--template={instruction} {{text}}", "--answer=gold")


def _side(side: str, task: str, directory: Path) -> dict[str, Any]:
    seconds, answers, model = (
        directory / f"{side}.seconds",
        directory / f"{side}.jsonl",
        directory / "runs" / side,
    )
    config = yaml.safe_load((directory / "run.yaml").read_text())
    if not seconds.exists():
        if model.exists():
            raise SystemExit(f"{model} is unfinished, and a resumed run cannot be timed: delete it.")
        begin = time.monotonic()
        if side in OURS:
            _rayflow(directory, "run", "run.yaml", f"--set=name={side}", _LOCAL, *OURS[side])
        else:
            with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as process:
                process.submit(_trl, config, _rows(directory / "train.jsonl"), TRL[side], model).result()
        seconds.write_text(f"{time.monotonic() - begin:.0f}")
    if not answers.exists():
        own = [] if side in OURS else [f"--set=model={model}"]
        source = f"runs/{side if side in OURS else 'rayflow'}"
        files = "--data=test.jsonl", f"--output={answers}"
        _rayflow(directory, "generate", source, *files, *own, _LOCAL)
    found = {"seconds": int(seconds.read_text()), **scores(task, _rows(answers))}
    if side in TRL:
        return found
    summary = json.loads((model / "summary.json").read_text())
    return found | {"verdict": summary["choice"]["verdict"], "drift": (summary.get("drift") or {}).get("kl")}


def _trl(config: dict[str, Any], rows: Rows, learning_rate: float, output: Path) -> None:
    """Its defaults, without the two that are slow on a CPU."""
    import torch
    from datasets import Dataset
    from trl import SFTConfig, SFTTrainer

    def example(row: dict[str, Any]) -> dict[str, Any]:
        prompt = config["prompts"]["train"]["prompt_template"].format(**row)
        answer = row["gold"] if isinstance(row["gold"], str) else json.dumps(row["gold"], ensure_ascii=False)
        return {
            "prompt": [{"role": "user", "content": prompt}],
            "completion": [{"role": "assistant", "content": answer}],
        }

    on_cpu = {} if torch.cuda.is_available() else {"bf16": False, "gradient_checkpointing": False}
    settings = SFTConfig(
        str(output), learning_rate=learning_rate, num_train_epochs=3, save_strategy="no", **on_cpu
    )
    trainer = SFTTrainer(config["model"], settings, train_dataset=Dataset.from_list(list(map(example, rows))))
    trainer.train()
    trainer.save_model()


def _tf_idf(train: Rows, test: Rows) -> Rows:
    from sklearn.feature_extraction.text import TfidfVectorizer
    from sklearn.linear_model import LogisticRegression
    from sklearn.pipeline import make_pipeline

    model = make_pipeline(TfidfVectorizer(), LogisticRegression(class_weight="balanced"))
    model.fit([row["text"] for row in train], [row["gold"] for row in train])
    return [row | {"response": str(model.predict([row["text"]])[0])} for row in test]


def scores(task: str, rows: Rows) -> dict[str, float]:
    """In percent. Each row has its `response`, and all of its references as `gold`."""
    from sacrebleu.metrics import CHRF
    from sklearn.metrics import f1_score

    responses, golds = [(row["response"] or "").strip() for row in rows], [row["gold"] for row in rows]
    answers = map(_parsed, responses) if task == "snips" else responses
    found = {"exact": 100 * sum(map(list.__contains__, golds, answers)) / len(rows)}
    if TASKS[task][0] == "banking77":
        labels = [each[0] for each in golds]
        found["macro_f1"] = 100 * f1_score(labels, responses, labels=sorted(set(labels)), average="macro")
    elif task != "snips":
        found["chrf"] = sum(
            each.score for each in map(CHRF(word_order=2).sentence_score, responses, golds)
        ) / len(rows)
    return {name: round(value, 1) for name, value in found.items()}


def _parsed(response: str) -> Any:
    try:
        return json.loads(response)
    except ValueError:
        return None


def _rows(path: Path) -> Rows:
    return [json.loads(line) for line in path.read_bytes().splitlines()]


def _rayflow(directory: Path, *arguments: str) -> None:
    subprocess.run(
        [sys.executable, "-m", "rayflow", *arguments], cwd=directory, stdout=sys.stderr, check=True
    )
