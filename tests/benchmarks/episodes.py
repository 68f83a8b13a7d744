"""Episodes a second with a tool that sleeps between 0 and 2 seconds, against the loop of TRL's `GRPOTrainer`.

Neither side has a model: both play the same turns at once, so only the loops differ. An episode has one to four calls.
rayflow has its defaults, and its time is that of the whole call of `rayflow.run`, with the checks and the start of the
tools. TRL's is that of its `_generate` alone, on batches of as many episodes as rayflow lets use their tools at once.
TRL calls an ordinary function for one episode after another, so that side gets only `--serial` episodes.
"""

from __future__ import annotations

import argparse
import json
import tempfile
import time
from pathlib import Path
from typing import Any

import numpy as np

import rayflow
from rayflow.core.options import KindOptions
from rayflow.engines.base import Generation
from rayflow.environments.options import EnvironmentOptions
from rayflow.models.chat.tokenizer import read_tokenizer
from tests.benchmarks import sleeping_tools
from tests.conftest import build_tiny_model
from tests.environments.scripted import OPENING, TEMPLATES, call

NUM_CANDIDATES = 16
BATCH = EnvironmentOptions.model_fields["max_concurrent"].default
GOAL = 2.0


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """The sizes."""
    parser.add_argument("--prompts", type=int, default=512, help=f"A multiple of {BATCH // NUM_CANDIDATES}.")
    parser.add_argument("--serial", type=int, default=NUM_CANDIDATES, help="A multiple of 16.")


def next_turn(tokenizer: Any, context: Any, candidate: int) -> list[int]:
    """A turn names its episode's number, from which the later ones follow."""
    asked, *said = tokenizer.decode(context).split(OPENING)
    tool, prompt = asked.partition("Use ")[2].split()[:2]
    episode = int(said[0].split()[0]) if len(said) > 1 else int(prompt) * NUM_CANDIDATES + candidate
    rng = np.random.default_rng(episode)
    waits = rng.uniform(0, 2, rng.integers(1, 5)).round(2)[len(said) - 1 :]
    text = f"{episode} \n{call(tool, seconds=waits[0])}" if len(waits) else "done"
    return [*tokenizer.encode(text), tokenizer.eos_token_id]


class Engine:
    """rayflow's side of `next_turn`."""

    Config, max_model_len = KindOptions, 4096

    def __init__(self, options: KindOptions) -> None:
        pass

    def setup(self, model: str) -> None:
        self.tokenizer = read_tokenizer(model)

    async def generate(self, prompt_token_ids: np.ndarray, sampling: Any, seed: int) -> Generation:
        n = sampling.num_candidates
        ids = tuple(np.array(next_turn(self.tokenizer, prompt_token_ids, i), np.int32) for i in range(n))
        return Generation(
            tuple(self.tokenizer.decode(each[:-1]) for each in ids), ids, np.zeros(n), ("stop",) * n
        )

    def close(self) -> None:
        pass


def prompts_for(tool: str, count: int) -> list[list[dict[str, str]]]:
    return [[{"role": "user", "content": f"Use {tool} {number} now."}] for number in range(count)]


def ours(model: Path, tool: str, count: int) -> float:
    path = model.with_name(f"{tool}.jsonl")
    path.write_text("".join(json.dumps({"prompt": each}) + "\n" for each in prompts_for(tool, count)))
    settings = {
        "name": tool,
        "runs_dir": str(model.with_name("runs")),
        "model": str(model),
        "prompts": {"train": {"path": str(path)}},
        "environment": {"tools": [f"{sleeping_tools.__name__}:{tool}"]},
        "sample": {"engine": {"kind": f"{__name__}:Engine"}, "num_candidates": NUM_CANDIDATES},
        "reward": {"kind": "function", "function": f"{sleeping_tools.__name__}:answered"},
        "compute": {"runner": "local"},
    }
    begin = time.perf_counter()
    run = rayflow.run(settings, until="sample", quiet=True)
    seconds = time.perf_counter() - begin
    assert run.candidates()["answer"].to_pylist() == ["done"] * count * NUM_CANDIDATES
    return count * NUM_CANDIDATES / seconds


def theirs(model: Path, tool: str, num_episodes: int) -> float:
    from datasets import Dataset
    from trl import GRPOConfig, GRPOTrainer

    function = getattr(sleeping_tools, tool)

    class Trainer(GRPOTrainer):
        def _generate_single_turn(self, prompt_ids: Any, *others: Any, **named: Any) -> Any:
            turns = [next_turn(self._tokenizer, ids, i % NUM_CANDIDATES) for i, ids in enumerate(prompt_ids)]
            return turns, None, None

    prompts = [
        each for each in prompts_for(tool, num_episodes // NUM_CANDIDATES) for _ in range(NUM_CANDIDATES)
    ]
    options = GRPOConfig(str(model.with_name("trl")), max_completion_length=1024, use_cpu=True, report_to=[])
    dataset = Dataset.from_dict({"prompt": prompts})
    trainer = Trainer(str(model), sleeping_tools.answered, options, dataset, tools=[function])
    # The trainer fills these before each call of `_generate`.
    trainer._sync_tool_dicts = [{tool: function} if tool == "wait" else {}] * BATCH
    trainer._async_tool_dicts = [{tool: function} if tool == "pause" else {}] * BATCH
    begin = time.perf_counter()
    for first in range(0, len(prompts), BATCH):
        completions = trainer._generate(prompts[first : first + BATCH])[3]
        assert all(sleeping_tools.answered(completions))
    return len(prompts) / (time.perf_counter() - begin)


def run(arguments: argparse.Namespace) -> dict[str, Any]:
    """Episodes a second of each side, for both kinds of tool."""
    found = {}
    with tempfile.TemporaryDirectory() as directory:
        build_tiny_model(model := Path(directory, "model"))
        (model / "chat_template.jinja").write_text((TEMPLATES / "qwen2_5.jinja").read_text())
        config = json.loads((model / "config.json").read_text())
        (model / "config.json").write_text(json.dumps(config | {"max_position_embeddings": 4096}))
        sizes = {
            "async": ("pause", arguments.prompts * NUM_CANDIDATES),
            "ordinary": ("wait", arguments.serial),
        }
        for kind, (tool, num_episodes) in sizes.items():
            rates = {
                "rayflow": ours(model, tool, arguments.prompts),
                "trl": theirs(model, tool, num_episodes),
            }
            found[kind] = rates | {"ratio": rates["rayflow"] / rates["trl"]}
    return found | {"passed": all(each["ratio"] >= GOAL for each in found.values())}
