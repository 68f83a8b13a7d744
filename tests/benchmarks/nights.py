"""Night 365 beside night 10: time, peak memory, trained rows and tokens, with the fake engine and a tiny model.

The measured nights are whole commands. The nights between them are copies of night 10 with other prompts: each has its
own table version, data file, records and promotion. `--every-night` runs them all instead.
"""

from __future__ import annotations

import argparse
import json
import os
import random
import subprocess
import sys
import tempfile
import time
from dataclasses import replace
from datetime import date, timedelta
from pathlib import Path
from typing import Any

import pyarrow as pa

import rayflow
from rayflow.config import load_config
from rayflow.config.refresh import RefreshConfig
from rayflow.core.ids import prompt_id
from rayflow.core.rows import Prompt
from rayflow.storage.files import write_json
from rayflow.workflows.refresh import history
from rayflow.workflows.refresh.corrections import stamp_of
from rayflow.workflows.refresh.folder import RefreshFolder
from rayflow.workflows.refresh.model.gate import ModelRecord, store_model
from rayflow.workflows.refresh.model.serving import put_in_service, required_pointer
from rayflow.workflows.refresh.table.changes import Attempt
from rayflow.workflows.refresh.table.delta import SCHEMA, PreferenceTable
from rayflow.workflows.refresh.table.recipe import content_of

EARLY = 10
WORDS = [a + b + c for a in "bdfgklm" for b in "aeiou" for c in "bdgkmn"]


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--nights", type=int, default=365)
    parser.add_argument("--prompts", type=int, default=16, help="a day")
    parser.add_argument("--every-night", action="store_true")
    parser.add_argument("--directory", type=Path, help="keep the table there")


def day_of(night: int) -> str:
    return str(date(2026, 1, 1) + timedelta(days=night - 1))


def prompts_of(night: int, number: int) -> list[str]:
    rng = random.Random(night)
    return [" ".join(rng.sample(WORDS, 12)) for _ in range(number)]


def write_prompts(path: Path, prompts: list[str]) -> None:
    path.write_text("".join(json.dumps({"prompt": each}) + "\n" for each in prompts))


def configure(root: Path) -> Path:
    from tests.conftest import build_tiny_model

    build_tiny_model(root / "model")
    write_prompts(root / "held-out.jsonl", prompts_of(0, 16))
    sources = {"train": "{date}.jsonl", "evaluation": "held-out.jsonl"}
    settings = {
        "name": "table",
        "runs_dir": str(root),
        "model": str(root / "model"),
        "prompts": {key: {"path": str(root / name), "chat": False} for key, name in sources.items()},
        "sample": {"engine": "fake", "num_candidates": 64, "max_tokens": 24},
        "reward": {"kind": "function", "function": "rayflow.rewards.length:num_words", "in_process": True},
        "train": {"loss": "sft_dpo", "batch_size": 8, "precision": "float32"},
        "evaluate": {"num_samples": 2, "drift": {"max_tokens": 8}},
        "compute": {"runner": "local", "shard_size": 64},
        # The fake engine ignores the weights, so no model is better than another.
        # Retention goes by the clock, by which all of these versions would be younger than its 14 days.
        "refresh": {"missing": "keep", "promote": {"min_win_rate": 0}, "retention": {"days": 0}},
    }
    (root / "night.yaml").write_text(json.dumps(settings))
    return root / "night.yaml"


def copy_night(config: RefreshConfig, source: history.Entry, day: str, prompts: list[str]) -> None:
    folder = RefreshFolder(config.root)
    table, record, attempt = PreferenceTable(folder.table), folder.record(source.table.version), f"{day}-1"
    own = pa.compute.field("date") == source.date
    rows = [row for batch in table.batches(record.version, where=own) for row in batch.to_pylist()]
    for row, text in zip(rows, prompts, strict=True):
        prompt = Prompt(prompt_id=prompt_id(text, ()), prompt=text, messages=(), target=None)
        row.update(
            prompt_id=prompt.prompt_id, prompt=text, content=content_of(prompt), date=day, attempt=attempt
        )
    version = table.replace((), [pa.Table.from_pylist(rows, SCHEMA)], attempt)
    plan = Attempt(folder.attempts / record.attempt).plan
    plan["counts"]["carried"] = table.num_rows(version) - len(rows)
    (folder.attempts / attempt).mkdir()
    write_json(folder.attempts / attempt / "plan.json", plan)
    Attempt(folder.attempts / attempt).finish({"version": version, "passed": True})
    folder.write_record(replace(record, version=version, date=day, attempt=attempt))
    folder.promote(version, "gate")
    folder.finish_day(day, version, stamp_of(config, day), [row["prompt_id"] for row in rows])
    model = replace(
        source.model, version=version, training=replace(source.model.training, versions=[version])
    )
    store_model(folder, ModelRecord(day, model))
    pointer = required_pointer(folder)
    put_in_service(
        folder, pointer, replace(pointer.lineage()[0], version=version, parent=pointer.version), "gate"
    )
    history.store(folder, replace(source, number=0, date=day, model=model, **history.in_service(folder)))


def measured_night(config: Path, folder: RefreshFolder, day: str) -> dict[str, Any]:
    # The child reports its own peak: `ru_maxrss` would include the memory of this process at the fork.
    peak = "print([line.split()[1] for line in open('/proc/self/status') if 'VmHWM' in line][0])"
    program = f"import rayflow; rayflow.refresh({str(config)!r}, date={day!r}, quiet=True); {peak}"
    begin, before = time.monotonic(), os.times()
    done = subprocess.run([sys.executable, "-c", program], stdout=subprocess.PIPE, text=True, check=True)
    seconds, after = time.monotonic() - begin, os.times()
    (entry,) = history.entries(folder, 1)
    return {
        "seconds": round(seconds, 1),
        "cpu_seconds": round(sum(after[2:4]) - sum(before[2:4]), 1),
        "peak_mib": int(done.stdout.split()[-1]) // 1024,
        "table_rows": entry.table.rows,
        "trained_rows": entry.model.training.num_rows,
        "tokens": entry.model.training.tokens,
    }


def run(arguments: argparse.Namespace) -> dict[str, Any]:
    with tempfile.TemporaryDirectory() as scratch:
        root = (arguments.directory or Path(scratch)).absolute()
        config, folder, results = configure(root), RefreshFolder(root / "table"), []
        for night in range(1, arguments.nights + 1):
            day, prompts = day_of(night), prompts_of(night, arguments.prompts)
            write_prompts(root / f"{day}.jsonl", prompts)
            if night in (EARLY, arguments.nights):
                results.append(measured_night(config, folder, day))
                (source,) = history.entries(folder, 1)
            elif arguments.every_night or not EARLY < night < arguments.nights - 1:
                rayflow.refresh(config, date=day, quiet=True)
            else:
                copy_night(load_config(config, schema=RefreshConfig), source, day, prompts)
    early, late = results
    ratios = {key: round(late[key] / early[key], 2) for key in early}
    return {f"night_{EARLY}": early, f"night_{arguments.nights}": late, "ratio": ratios}
