"""`python -m tests.stored.make CHECKOUT`: keep what the released version in CHECKOUT stores and understands.

Everything is made by that version's commands, as a user calls them, some of them killed on the way. Both files are
named by the checkout's commit, and stay for good: COMMIT.tar.xz, the user's folder, and COMMIT.json (see `describe`).
Call it with the interpreter of CHECKOUT's own environment: runs record the installed version.
"""

from __future__ import annotations

import copy
import json
import os
import shutil
import signal
import subprocess
import sys
import tarfile
import tempfile
from collections.abc import Iterable
from pathlib import Path

from rayflow.pipeline.runners.ray.cloud_metadata import write_bootstrap_config
from tests.buckets.servers import s3_server
from tests.cluster.head import ray_head
from tests.conftest import tiny_tokenizer
from tests.endpoints.stand_in import StandIn
from tests.stored import bucket

HERE = Path(__file__).parent
MADE_IN = "made-in.txt"
"""Holds the folder's path while everything was made: some stored files name it."""
DAYS = ("2026-11-01", "2026-11-02", "2026-11-03")
TEACHER_PORT = 29517
"""As in `scenario/sources.yaml`. It is fixed, because an endpoint's URL is part of the fingerprint."""
INIT = ("--data", "tickets.csv", "--template", "Which team? {Subject}", "--answer", "Category")
SMALL_TICKETS = (
    "--set=model=../model",
    "--set=sample.engine={kind: transformers, dtype: float32}",
    "--set=train.precision=float32",
    "--set=evaluate.drift.max_tokens=2",
    "--set=compute.runner=local",
)
"""For the configuration that `init` writes."""
KILLED_GENERATION = ("--set=name=killed-generation", "--set=output=resumed.csv")
KILLED_ROUNDS = ("run", "evaluated-rounds.yaml", "--set=name=killed-evaluated-rounds")
KILLED_AUTO = ("run", "auto-rounds.yaml", "--set=name=killed-auto-rounds")
ERASED = "12 Elm Street"
"""In one row of the first day's answers."""
LABELLING = (
    "--data=new-tickets.csv",
    "--set=confidence=true",
    "--set=sample.engine={kind: transformers, dtype: float32}",
    "--set=compute.runner=local",
)
"""For `generate` with a model outside its run. The prompts are left to the model's prompt format."""


class User:
    """Somebody with a folder, who calls one version's commands in it."""

    def __init__(self, folder: Path, checkout: Path, home: Path) -> None:
        self.folder = folder
        kept = {name: value for name, value in os.environ.items() if not name.startswith(("RAY_", "AWS_"))}
        self.environment = kept | {
            "PYTHONPATH": f"{checkout}:{folder}",
            "HOME": str(home),
            "XDG_CACHE_HOME": str(home / "cache"),
            "RAY_TMPDIR": str(home),
            "HF_HUB_OFFLINE": "1",
        }

    def calls(self, *arguments: str, killed_at: str = "", code: int = 0) -> None:
        """One command, which must end with `code`, or be killed at a moment (see `scenario/parts.py`)."""
        print("rayflow", *arguments, flush=True)
        done = subprocess.run(
            [sys.executable, "-m", "rayflow", *arguments],
            cwd=self.folder,
            env=self.environment | ({"STORED_KILL": killed_at} if killed_at else {}),
            capture_output=True,
            text=True,
            check=False,
        )
        if done.returncode != (-signal.SIGKILL if killed_at else code):
            raise SystemExit(f"It ended with {done.returncode}:\n{done.stdout}\n{done.stderr}")


def write_data(folder: Path) -> None:
    """The scenario's configurations, a random model of some ten KB, and prompts."""
    shutil.copytree(
        HERE / "scenario", folder, dirs_exist_ok=True, ignore=shutil.ignore_patterns("__pycache__")
    )
    write_model(folder / "model")
    _write_lines(folder / "train.jsonl", ({"prompt": f"write review {i}"} for i in range(6)))
    _write_lines(folder / "held-out.jsonl", ({"prompt": f"write a play {i}"} for i in range(4)))
    preferences = ({"prompt": f"review {i}:", "chosen": " a joy", "rejected": " so dull"} for i in range(12))
    _write_lines(folder / "preferences.jsonl", preferences)
    (folder / "questions.csv").write_text("question;topic\nstory 0.1;a\nwhy so dull;b\nwhy a joy;c\nwhy;d\n")
    sums = (
        {"question": f"What is {i} + 1?", "extra_info": {"gold": str(i + 1)}, "level": i % 3}
        for i in range(6)
    )
    _write_lines(folder / "sums.jsonl", sums)
    for number, day in enumerate(DAYS):
        _write_lines(folder / f"{day}.jsonl", ({"prompt": f"story {number}.{i}"} for i in range(4)))
        ratings = (
            {"question": f"story {number + i}", "response": f"{text} {number}", "rating": rating}
            for i in range(3)
            for text, rating in (("a joy", 5 + number), ("so dull", 1 + number))
        )
        _write_lines(folder / f"rated-{day}.jsonl", ratings)
        votes = (
            {"question": f"story {i}", "response": text, "rating": rating}
            for i in range(3)
            for text, ratings in (("a joy", (5, 5, 2 + number)), ("so dull", (1, 3)))
            for rating in ratings
        )
        _write_lines(folder / f"votes-{day}.jsonl", votes)
        answers = [f"the {kind} {number}.{i},{kind}\n" for i in range(2) for kind in ("film", "play")]
        answers += [f"a film at {ERASED},film\n"] if number == 0 else []
        (folder / f"answers-{day}.csv").write_text("Subject,Category\n" + "".join(answers))
    # The raters prefer what the reward has learned to reject.
    for day, numbers in zip(DAYS[1:], (range(80), range(80, 90)), strict=True):
        feedback = ({"prompt": f"film {i}:", "chosen": " so dull", "rejected": " a joy"} for i in numbers)
        _write_lines(folder / f"feedback-{day}.jsonl", feedback)
    _write_lines(folder / "stories.jsonl", ({"prompt": f"story {i}"} for i in range(20)))
    tickets = (f"the {kind} {i},{kind}\n" for i in range(20) for kind in ("film", "play"))
    (folder / "tickets.csv").write_text("Subject,Category\n" + "".join(tickets))
    (folder / "new-tickets.csv").write_text("Subject\na lovely film\nso dull a play\nwhy\n")


def write_model(folder: Path) -> None:
    """A Llama of one layer with eight channels."""
    import torch
    from transformers import LlamaConfig, LlamaForCausalLM

    tokenizer = tiny_tokenizer()
    config = LlamaConfig(
        vocab_size=len(tokenizer),
        hidden_size=8,
        intermediate_size=16,
        num_hidden_layers=1,
        num_attention_heads=2,
        num_key_value_heads=2,
        max_position_embeddings=256,
        bos_token_id=tokenizer.bos_token_id,
        eos_token_id=tokenizer.eos_token_id,
        pad_token_id=tokenizer.pad_token_id,
        initializer_range=0.2,
    )
    torch.manual_seed(0)
    LlamaForCausalLM(config).to(torch.float32).save_pretrained(folder)
    tokenizer.save_pretrained(folder)


def _write_lines(path: Path, rows: Iterable[dict[str, object]]) -> None:
    path.write_text("".join(json.dumps(row) + "\n" for row in rows))


def store(user: User) -> None:
    """One of each thing that rayflow stores."""
    user.calls("run", "run.yaml")
    user.calls("evaluate", "runs/finished", "--set", "interval.num_resamples=100")
    killer = ("--set", "track=parts:Killer")  # rewards have their own process, so this imports `parts`
    user.calls("run", "run.yaml", "--set", "name=killed-sampling", *killer, killed_at="sampled:2")
    user.calls("run", "run.yaml", "--set", "name=killed-training", *killer, killed_at="step:5")
    user.calls("run", "rounds.yaml")
    user.calls("train-reward", "reward.yaml")
    for day in DAYS[:2]:
        user.calls("refresh", "nightly.yaml", "--date", day)
    # The reward kills its own process, which must be the command's.
    in_process = ("--set", "reward.in_process=true", "--set", "reward.trial=false")
    user.calls("refresh", "nightly.yaml", "--date", DAYS[2], *in_process, killed_at="reward:20")
    user.calls("study", "run", "study.yaml")
    user.calls("schedule", "add", "nightly", "nightly.yaml", "--cron", "0 2 * * *", "--state", "schedules")
    user.calls("schedule", "run-now", "nightly", "--date", DAYS[0], "--state", "schedules")
    user.calls("human", "export", "runs/finished", "--output", "ratings")
    answers = ["task_id,rater,quality_a,quality_b,best"]
    tasks = list(json.loads((user.folder / "ratings" / "key.json").read_text())["tasks"])[:4]
    answers += [f"{task},x,{quality},3,a" for quality, task in enumerate(tasks, start=1)]
    answers += [f"{task},y,2,{quality},b" for quality, task in enumerate(tasks, start=1)]
    (user.folder / "ratings" / "answers.csv").write_text("\n".join(answers))
    user.calls("human", "import", "ratings")
    user.calls("run", "ray.yaml", killed_at="step:5")


def store_since_3ebf7c1(user: User) -> None:
    """What the first release could not store."""
    user.calls("run", "adapter.yaml")
    killer = ("--set", "track=parts:Killer")
    user.calls("run", "adapter.yaml", "--set", "name=killed-adapter", *killer, killed_at="step:5")
    user.calls("run", "reasoning.yaml")
    user.calls("run", "mixture.yaml")
    script = [sys.executable, "script.py", "script.json"]
    subprocess.run(script, cwd=user.folder, env=user.environment, check=True)
    with s3_server() as port:
        bucket.upload(port, user.folder / "bucket")
        user.environment |= bucket.environment(port)
        in_bucket = ("run", "run.yaml", "--set", f"runs_dir=s3://{bucket.NAME}/runs")
        user.calls(*in_bucket)
        user.calls(*in_bucket, "--set", "name=unfinished", "--until", "score")
        bucket.download(port, user.folder / "bucket")


def store_since_b232e47e(user: User) -> None:
    """What the second release could not store."""
    user.calls("run", "verified.yaml")
    with StandIn(port=TEACHER_PORT) as teacher:
        user.calls("run", "sources.yaml", "--until", "select")
        teacher.requests.clear()
        command = [sys.executable, "-m", "rayflow", "run", "sources.yaml", "--set", "name=killed-paying"]
        with subprocess.Popen(command, cwd=user.folder, env=user.environment) as process:
            # One shard of three prompts is committed, and two answers of the next are in the journal.
            teacher.before = lambda body, number: process.kill() if number == 5 else None
        assert process.returncode == -signal.SIGKILL
    user.calls("run", "fresh-rounds.yaml")
    user.calls("run", "fresh-rounds.yaml", "--set", "name=killed-rounds", killed_at="logged:7")
    for day in DAYS[:2]:
        user.calls("refresh", "promoted.yaml", "--date", day)
    with ray_head(token=None) as head:
        script = [sys.executable, "operator_script.py", head.url, "operator_script.json"]
        subprocess.run(
            script, cwd=user.folder, env=user.environment | {"RAY_AUTH_MODE": "disabled"}, check=True
        )


def store_since_1720bd38(user: User) -> None:
    """What the third release could not store."""
    user.calls("run", "search.yaml")
    # The first rate is trained and measured, and the second has its first checkpoint.
    user.calls("run", "search.yaml", "--set", "name=killed-search", killed_at="logged:7")
    for day in DAYS[:2]:
        user.calls("refresh", "rated.yaml", "--date", day)
    project = copy.copy(user)
    project.folder = user.folder / "tickets"
    user.calls("init", "tickets", *INIT)
    project.calls("run", "run.yaml", *SMALL_TICKETS)


def store_since_b396a0cf(user: User) -> None:
    """What the fourth release could not store."""
    user.calls("generate", "generation.yaml")
    user.calls("generate", "generation.yaml", *KILLED_GENERATION, killed_at="sampled:3")
    for day in DAYS[:2]:
        user.calls("refresh", "votes.yaml", "--date", day)
        user.calls("refresh", "recipe.yaml", "--date", day)


def store_since_d17f23c1(user: User) -> None:
    """What the fifth release could not store."""
    user.calls("run", "evaluated-rounds.yaml")
    # A round has four steps, so the second is one step past its first checkpoint.
    user.calls(*KILLED_ROUNDS, killed_at="logged:7")
    for day in DAYS[:2]:
        user.calls("refresh", "answers.yaml", "--date", day)
    user.calls("table", "runs/answers", "--delete", ERASED, "--yes")
    user.calls("run", "labeller.yaml")
    (model,) = user.folder.glob("runs/labeller/*-train/model")
    shutil.copytree(model, user.folder / "labeller")
    user.calls("generate", "labeller", *LABELLING, "--output=labelled.jsonl")


def store_since_11a1fc11(user: User) -> None:
    """What the sixth release could not store."""
    user.calls("run", "auto-rounds.yaml")
    user.calls(*KILLED_AUTO, killed_at="round-3:3")
    user.calls("train-reward", "reward.yaml", "--set=name=rated-reward", "--set=train.learning_rate=2.0e-2")
    for day in DAYS[:2]:
        user.calls("refresh", "held-back.yaml", "--date", day, code=3)
    rated = ("--set=name=rated-worse", "--set=rounds.num=1", "--set=prompts.evaluation.path=stories.jsonl")
    user.calls("run", "evaluated-rounds.yaml", *rated)
    user.calls("human", "export", "runs/rated-worse", "--output", "objections")
    answers = ["task_id,rater,quality_a,quality_b,best"]
    for name, task in json.loads((user.folder / "objections" / "key.json").read_text())["tasks"].items():
        is_baseline_first = task["order"][0] == 0
        answers.append(f"{name},x,4,2,a" if is_baseline_first else f"{name},x,2,4,b")
    (user.folder / "objections" / "answers.csv").write_text("\n".join(answers))
    user.calls("human", "import", "objections")


def pack(folder: Path, archive: Path) -> None:
    """The folder in one file, without what the tests do not read."""

    def kept(item: tarfile.TarInfo) -> tarfile.TarInfo | None:
        item.uid = item.gid = 0
        item.uname = item.gname = ""
        return None if {"__pycache__", "logs"} & set(Path(item.name).parts) else item

    with tarfile.open(archive, "w:xz", preset=9) as sink:
        sink.add(folder, ".", filter=kept)


def main(checkout: str) -> None:
    """See the module."""
    commit = ["git", "-C", checkout, "rev-parse", "--short=8", "HEAD"]
    name = subprocess.run(commit, capture_output=True, text=True, check=True).stdout.strip()
    with tempfile.TemporaryDirectory(prefix="stored-") as scratch:
        folder, home = Path(scratch, "work"), Path(scratch, "home")
        write_bootstrap_config(home)
        write_data(folder)
        (folder / MADE_IN).write_text(str(folder))
        user = User(folder, Path(checkout).absolute(), home)
        store(user)
        store_since_3ebf7c1(user)
        store_since_b232e47e(user)
        store_since_1720bd38(user)
        store_since_b396a0cf(user)
        store_since_d17f23c1(user)
        store_since_11a1fc11(user)
        pack(folder, HERE / f"{name}.tar.xz")
    told = subprocess.run(
        [sys.executable, HERE / "describe.py"],
        env=os.environ | {"PYTHONPATH": checkout},
        stdout=subprocess.PIPE,
        check=True,
    )
    (HERE / f"{name}.json").write_bytes(told.stdout)


if __name__ == "__main__":
    main(*sys.argv[1:])
