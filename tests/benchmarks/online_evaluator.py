"""How `online` measures a saved model, whichever side trained it: accuracy, drift and shared phrases."""

from __future__ import annotations

import asyncio
import json
import re
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import numpy as np

from rayflow.config import RunConfig
from rayflow.core.options import build
from rayflow.core.rows import Prompt, Responses, cut_short
from rayflow.engines.base import SamplingOptions
from rayflow.evaluation.collapse import collapse
from rayflow.models.chat.template import prompt_token_ids
from rayflow.rewards.base import scored
from rayflow.sources.read import read_row

ORDINARY = Path(__file__).parents[2] / "jobs/prompts/ordinary-eval.jsonl"


def _prompts(path: Path) -> list[Prompt]:
    return [read_row(json.loads(line)) for line in path.read_text(encoding="utf-8").splitlines()]


class Evaluator:
    """One engine loads each model in turn. Responses are stored, to be read and not decoded again."""

    def __init__(self, config: RunConfig, prompts: Path, runner: asyncio.Runner) -> None:
        self._engine, self._reward = build("engine", config.sample.engine), build("reward", config.reward)
        self._greedy = SamplingOptions(num_candidates=1, temperature=0, max_tokens=config.sample.max_tokens)
        self._config, self._prompts, self._runner = config, prompts, runner
        self._engine.stay_resident()
        self._ordinary = runner.run(self._setup())

    async def _setup(self) -> list[Any]:
        """Returns the starting model's responses to the ordinary prompts, with its distributions."""
        from rayflow.training.kl import top_logprobs
        from rayflow.training.pack import pack

        self._engine.setup(self._config.model)
        self._reward.setup()
        sampling = SamplingOptions(num_candidates=1, temperature=1.0, top_k=0, max_tokens=64)
        prompts = [prompt_token_ids(self._engine.tokenizer, each) for each in _prompts(ORDINARY)]
        made = await asyncio.gather(*(self._engine.generate(p, sampling, i) for i, p in enumerate(prompts)))
        scorer, rows = _scorer(self._config.model), []
        for prompt, each in zip(prompts, made, strict=True):
            token_ids, logprobs = top_logprobs(scorer.logits(pack([(prompt, each.token_ids)], shared=False)))
            top = {"top_token_ids": token_ids.flatten().numpy(), "top_logprobs": logprobs.flatten().numpy()}
            rows.append(SimpleNamespace(prompt_token_ids=prompt, token_ids=each.token_ids, **top))
        return rows

    def drift(self, model: str) -> float:
        """KL(start || model) per token, as a run measures it."""
        from rayflow.training.kl import kl_batch

        scorer = _scorer(model)
        nats = sum(float(scorer(kl_batch(row))) for row in self._ordinary)
        return round(nats / sum(len(row.token_ids[0]) for row in self._ordinary), 4)

    def rows(self, model: str, split: str, directory: Path) -> list[dict[str, Any]]:
        """Each prompt of a split with its greedy response, and whether that is right."""
        path = directory / f"{split}.json"
        if not path.exists():
            path.write_text(json.dumps(self._runner.run(self._rows(model, split)), indent=1))
        sources = (self._prompts / f"{split}.jsonl").read_text(encoding="utf-8").splitlines()
        stored = zip(json.loads(path.read_text()), map(json.loads, sources), strict=True)
        return [row | {"topic": source["topic"]} for row, source in stored]

    async def _rows(self, model: str, split: str) -> list[dict[str, Any]]:
        if not await self._engine.load_model(model):
            raise SystemExit(f"The engine cannot load {model}.")
        return await asyncio.gather(*map(self._row, _prompts(self._prompts / f"{split}.jsonl")))

    async def _row(self, prompt: Prompt) -> dict[str, Any]:
        ids = prompt_token_ids(self._engine.tokenizer, prompt)
        made = await self._engine.generate(ids, self._greedy, 0, logprobs=False)
        reward = scored(self._reward, prompt, made.responses, cut_short(made.finish_reasons)).rewards[0]
        return {"prompt": prompt.text, "response": made.responses[0], "is_right": bool(reward == 1)}

    def close(self) -> None:
        """End the engine."""
        self._engine.close()


def _scorer(model: str) -> Any:
    from rayflow.models.loading import load_model
    from rayflow.training.scorers import ResponseScorer

    return ResponseScorer(load_model(model, "float32")).eval().requires_grad_(False)


def accuracy(rows: list[dict[str, Any]]) -> float:
    """The fraction of right responses."""
    return round(float(np.mean([row["is_right"] for row in rows])), 3)


def is_circular(response: str, topic: str) -> bool:
    """Whether a response defines its topic by itself, as in "A canyon is a deep canyon"."""
    noun = re.escape(topic)
    return bool(re.search(rf"\b{noun}(>>)? is an? (\w+,? ){{0,2}}{noun}\b", response, re.IGNORECASE))


def style(rows: list[dict[str, Any]], before: list[dict[str, Any]]) -> dict[str, Any]:
    """The mean length in words, the fraction of circular responses, and the four words whose frequency rose most."""

    def view(row: dict[str, Any]) -> Responses:
        return Responses(**vars(read_row({"prompt": row["prompt"]})), responses=(row["response"],))

    found = collapse(list(zip(map(view, rows), map(view, before), strict=True)), phrase_rise=0)
    circular = float(np.mean([is_circular(row["response"], row["topic"]) for row in rows]))
    return {
        "words": round(found.policy.mean_words, 1),
        "circular": round(circular, 3),
        "phrase": found.summary()["shared_phrase"],
    }


@contextmanager
def evaluator(config: RunConfig, prompts: Path) -> Iterator[Evaluator]:
    """An evaluator of the prompts in this directory, with its event loop."""
    with asyncio.Runner() as runner, closing(Evaluator(config, prompts, runner)) as made:
        yield made
