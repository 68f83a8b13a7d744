"""The task of `online` and `methods`: the verifier demo's with more prompts, and saved models' held-out accuracy."""

from __future__ import annotations

import argparse
import asyncio
import json
import runpy
import sys
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from pathlib import Path
from random import Random
from typing import Any

import yaml

from rayflow.config import RunConfig, load_config
from rayflow.core.options import build
from rayflow.core.rows import Prompt, cut_short
from rayflow.engines.base import SamplingOptions
from rayflow.errors import ConfigError
from rayflow.models.chat.template import prompt_token_ids
from rayflow.rewards.base import scored
from rayflow.sources.read import read_row

ROOT = Path(__file__).parents[2]
NUM_CANDIDATES = 8


def add_arguments(parser: argparse.ArgumentParser, output: str) -> None:
    """The options of both benchmarks."""
    parser.add_argument("--output", type=Path, default=Path(output), help="finished runs in it are kept")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--set", action="append", default=[], metavar="a.b=value", help="such as model=...")


def prepare(output: Path, arguments: argparse.Namespace) -> tuple[RunConfig, dict[str, list[Prompt]]]:
    """Write the prompts and the configuration that all sides share."""
    output.mkdir(parents=True, exist_ok=True)
    made = runpy.run_path(str(ROOT / "jobs/prompts/make_instructions.py"))

    def rows(split: Any, passes: int, half: slice = slice(None)) -> list[dict[str, Any]]:
        """The topics in a new order for each pass, so that they meet other requests and constraints."""
        topics, rng, found = " ".join(split.topics.split()).split(", ")[half], Random(0), {}
        for _ in range(passes):
            for row in made["rows"](split._replace(topics=", ".join(rng.sample(topics, len(topics))))):
                found[row["messages"][0]["content"]] = row
        return list(found.values())

    train = rows(made["TRAIN"], 30)
    (output / "train.jsonl").write_text("".join(json.dumps(row) + "\n" for row in train))
    settings = {
        "extends": str(ROOT / "jobs/configs/instructions.yaml"),
        "runs_dir": str(output),
        "seed": arguments.seed,
        "prompts": {"train": {"path": str(output / "train.jsonl")}, "evaluation": None},
        "sample": {"num_candidates": NUM_CANDIDATES, "engine": {"dtype": "bfloat16"}},
        "train": {"precision": "bfloat16", "num_epochs": 1},
        "evaluate": {"temperature": None},
        "compute": {"runner": "local"},
    }
    (output / "task.yaml").write_text(yaml.safe_dump(settings))
    try:
        config = load_config(output / "task.yaml", arguments.set)
    except ConfigError as error:
        raise SystemExit(str(error)) from error
    (output / "run.yaml").write_text(config.to_yaml())
    halves = {"validation": slice(0, None, 2), "test": slice(1, None, 2)}
    return config, {
        name: list(map(read_row, rows(made["HELD_OUT"], 6, half))) for name, half in halves.items()
    }


def command(output: Path, settings: Sequence[str]) -> list[str]:
    """`rayflow run` of the shared configuration."""
    return [
        sys.executable,
        "-m",
        "rayflow",
        "run",
        str(output / "run.yaml"),
        *(f"--set={s}" for s in settings),
    ]


class Evaluator:
    """Decodes the held-out prompts greedily. One engine loads each model in turn."""

    def __init__(self, config: RunConfig, held_out: dict[str, list[Prompt]], runner: asyncio.Runner) -> None:
        self._engine, self._reward = build("engine", config.sample.engine), build("reward", config.reward)
        self._greedy = SamplingOptions(num_candidates=1, temperature=0, max_tokens=config.sample.max_tokens)
        self._held_out, self._runner = held_out, runner
        self._engine.stay_resident()
        runner.run(self._setup(config.model))

    async def _setup(self, model: str) -> None:
        self._engine.setup(model)
        self._reward.setup()

    def accuracy(self, model: str, split: str, directory: Path) -> float:
        """The fraction of right responses. They are stored in `directory`, to be read and not decoded again."""
        path = directory / f"{split}.json"
        if not path.exists():
            path.write_text(json.dumps(self._runner.run(self._rows(model, split)), indent=1))
        rows = json.loads(path.read_text())
        return round(sum(row["reward"] == 1 for row in rows) / len(rows), 3)

    async def _rows(self, model: str, split: str) -> list[dict[str, Any]]:
        if not await self._engine.load_model(model):
            raise SystemExit(f"The engine cannot load {model}.")
        return await asyncio.gather(*map(self._row, self._held_out[split]))

    async def _row(self, prompt: Prompt) -> dict[str, Any]:
        made = await self._engine.generate(prompt_token_ids(self._engine.tokenizer, prompt), self._greedy, 0)
        reward = scored(self._reward, prompt, made.responses, cut_short(made.finish_reasons)).rewards[0]
        return {"prompt": prompt.text, "response": made.responses[0], "reward": float(reward)}

    def close(self) -> None:
        """End the engine."""
        self._engine.close()


@contextmanager
def evaluator(config: RunConfig, held_out: dict[str, list[Prompt]]) -> Iterator[Evaluator]:
    """An evaluator with its event loop."""
    with asyncio.Runner() as runner, closing(Evaluator(config, held_out, runner)) as made:
        yield made
