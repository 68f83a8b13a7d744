"""`init --data` with its defaults beside TRL's SFTTrainer and TF-IDF, on 300 random rows of a public table.

All models get the prompt that `init` wrote, and answer the test rows greedily. Needs scikit-learn.

The data directory has files such as banking77-train.csv and banking77-test.csv. Except on NL2Bash, the published
figures of TRL are from greedy decoding in transformers; this command uses vLLM.
"""

from __future__ import annotations

import argparse
import contextlib
import json
import multiprocessing
import subprocess
import sys
import time
from collections.abc import Callable
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path
from typing import Any

import yaml

from rayflow.models.prefix_sharing import common_prefix

NUM_ROWS = 300
# The files' stem, the input's and the answer's columns, and the instruction.
TASKS = {
    "banking77": ("banking77", "text", "category", "Which intent?"),
    "top-up": ("banking77", "text", "category", "Is this about a top-up?"),
    "snips": ("snips", "text", "slots", "Extract the slots as JSON:"),
    "e2e": ("e2e", "mr", "ref", "Describe:"),
    "nl2bash": ("nl2bash", "description", "command", "Write a bash command:"),
}
OURS = {"rayflow": [], "stay-close": ["--set=train.stay_close=1"]}
TRL = {"trl-2e-5": 2e-5, "trl-1e-4": 1e-4}
Rows = list[dict[str, Any]]


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Which runs."""
    parser.add_argument("task", choices=TASKS)
    parser.add_argument("data", type=Path, help="has NAME-train and NAME-test, as CSV or JSON Lines")
    parser.add_argument("--sides", nargs="+", choices=[*OURS, "trl"], default=["rayflow", "trl"])
    parser.add_argument("--padded", action="store_true", help="keep TRL's own collator, which is slower")
    parser.add_argument("--output", type=Path, default=Path("runs/tables"), help="finished sides are kept")


def run(arguments: argparse.Namespace) -> dict[str, Any]:
    """Each side's seconds of training, and its scores."""
    task, directory = arguments.task, (arguments.output / arguments.task).absolute()
    if not (directory / "run.yaml").exists():
        _prepare(task, arguments.data, directory)
    found = {side: _ours(side, task, directory) for side in arguments.sides if side in OURS}
    if "trl" in arguments.sides:
        # Both at once: on CPUs that is faster than one after the other with all threads.
        with ProcessPoolExecutor(len(TRL), multiprocessing.get_context("spawn")) as pool:
            runs = {side: pool.submit(_theirs, side, directory, arguments.padded) for side in TRL}
        for side, each in runs.items():
            found[side] = {"seconds": each.result(), **_tested(side, task, directory, is_run=False)}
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


def _ours(side: str, task: str, directory: Path) -> dict[str, Any]:
    root = directory / "runs" / side
    seconds = _seconds(
        root, lambda: _rayflow(directory, "run", "run.yaml", f"--set=name={side}", *OURS[side])
    )
    summary = json.loads((root / "summary.json").read_text())
    own = {"verdict": summary["choice"]["verdict"], "drift": (summary.get("drift") or {}).get("kl")}
    return {"seconds": seconds, **_tested(side, task, directory, is_run=True), **own}


def _theirs(side: str, directory: Path, padded: bool) -> int:
    import torch

    torch.set_num_threads(max(1, torch.get_num_threads() // len(TRL)))
    model, rows = directory / "runs" / side, _rows(directory / "train.jsonl")
    return _seconds(model, lambda: _trl(_config(directory), rows, TRL[side], model, padded))


def _tested(side: str, task: str, directory: Path, is_run: bool) -> dict[str, float]:
    """A run knows its prompt and its engine. A plain model is given the same ones."""
    answers, config = directory / f"{side}.jsonl", _config(directory)
    settings = {
        "prompts.prompt_template": config["prompts"]["train"]["prompt_template"],
        "prompts.chat": True,
        "sample.max_tokens": config["sample"]["max_tokens"],
        "sample.engine": config["sample"]["engine"],
    }
    options = [] if is_run else [f"--set={key}={json.dumps(value)}" for key, value in settings.items()]
    if not answers.exists():
        _rayflow(directory, "generate", f"runs/{side}", "--data=test.jsonl", f"--output={answers}", *options)
    return scores(task, _rows(answers))


def _config(directory: Path) -> dict[str, Any]:
    return yaml.safe_load((directory / "run.yaml").read_text())


def _seconds(output: Path, train: Callable[[], None]) -> int:
    stored = output.parent.with_name(f"{output.name}.seconds")
    if not stored.exists():
        if output.exists():
            raise SystemExit(f"{output} is unfinished, and a resumed run cannot be timed: delete it.")
        begin = time.monotonic()
        with contextlib.redirect_stdout(sys.stderr):
            train()
        stored.write_text(f"{time.monotonic() - begin:.0f}")
    return int(stored.read_text())


def _prompt(config: dict[str, Any], row: dict[str, Any]) -> list[dict[str, str]]:
    return [{"role": "user", "content": config["prompts"]["train"]["prompt_template"].format(**row)}]


def _trl(config: dict[str, Any], rows: Rows, learning_rate: float, output: Path, padded: bool) -> None:
    """Its defaults, without the two that are slow on a CPU."""
    import torch
    from datasets import Dataset
    from trl import SFTConfig, SFTTrainer

    def example(row: dict[str, Any]) -> dict[str, Any]:
        answer = row["gold"] if isinstance(row["gold"], str) else json.dumps(row["gold"], ensure_ascii=False)
        return {"prompt": _prompt(config, row), "completion": [{"role": "assistant", "content": answer}]}

    on_cpu = {} if torch.cuda.is_available() else {"bf16": False, "gradient_checkpointing": False}
    settings = SFTConfig(
        str(output), learning_rate=learning_rate, num_train_epochs=3, save_strategy="no", **on_cpu
    )
    trainer = SFTTrainer(config["model"], settings, train_dataset=Dataset.from_list(list(map(example, rows))))
    if not padded:
        trainer.data_collator = _one_row
    trainer.train()
    trainer.save_model()


def _one_row(examples: Rows) -> dict[str, Any]:
    """A collator for TRL that gives the padded batch's gradient: no padding, and the common prefix only once."""
    import torch

    sequences = [example["input_ids"] for example in examples]
    size = common_prefix(sequences)
    row = {"input_ids": sequences[0][:size], "labels": [-100] * size, "position_ids": list(range(size))}
    owners = [-1] * size
    for number, example in enumerate(examples):
        row["input_ids"] += example["input_ids"][size:]
        row["labels"] += example["labels"][size:]
        row["position_ids"] += range(size, len(example["input_ids"]))
        owners += [number] * (len(example["input_ids"]) - size)
        assert set(example["labels"][: size + 1]) == {-100}, "the prompts must differ before their ends"
    keys = torch.tensor(owners)
    sees = ((keys[:, None] == keys) | (keys == -1)).tril()
    return {name: torch.tensor([values]) for name, values in row.items()} | {
        "attention_mask": sees[None, None]
    }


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
