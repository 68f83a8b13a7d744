"""How `grpo` measures a saved model, whichever side trained it: the task's reward on greedy responses, and drift."""

from __future__ import annotations

import asyncio
import json
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import torch
from pydantic import TypeAdapter

from jobs.studies.grpo.tasks import Task
from rayflow.core.options import RewardOptions, build
from rayflow.core.rows import Prompt, cut_short
from rayflow.engines.base import Generation, SamplingOptions
from rayflow.engines.transformers import TransformersEngine
from rayflow.engines.vllm import VllmEngine
from rayflow.models.chat.template import prompt_token_ids
from rayflow.rewards.base import scored
from rayflow.runtime.hardware import computed_in
from rayflow.sources.read import read_row

PROMPTS = Path(__file__).parents[2] / "jobs/prompts"
DEVICE = "cuda" if torch.cuda.is_available() else "cpu"
DTYPE = str(computed_in(torch.bfloat16, DEVICE)).removeprefix("torch.")
SEQUENCES = 1024 if DEVICE == "cuda" else 256
"""That are sampled at once."""


def read_prompts(path: Path) -> list[Prompt]:
    return [read_row(json.loads(line)) for line in path.read_text(encoding="utf-8").splitlines()]


class Evaluator:
    """One engine loads each model of a task in turn."""

    def __init__(self, task: Task) -> None:
        self._task, self._loop = task, asyncio.Runner()
        options = TypeAdapter(RewardOptions).validate_python(task.reward | {"in_process": True})
        self._reward = build("reward", options)
        self._reward.setup()
        self._engine: Any = None
        self._ordinary = self.start_responses("eval")

    async def _load(self, model: str) -> None:
        if self._task.engine == "transformers":
            if self._engine is not None:
                self._engine.close()
            self._engine = TransformersEngine(
                TransformersEngine.Config(dtype=DTYPE, max_batch_rows=SEQUENCES)
            )
            self._engine.setup(model)
            return
        if self._engine is None:
            self._engine = VllmEngine(VllmEngine.Config(dtype=DTYPE, max_model_len=1024, kv_cache_gib=1))
            self._engine.stay_resident()
            self._engine.setup(self._task.model)
        if not await self._engine.load_model(model):
            raise SystemExit(f"The engine cannot load {model}.")

    def generate(
        self, model: str, prompts: list[Prompt], sampling: SamplingOptions, seed: int = 0
    ) -> list[tuple[Any, Generation]]:
        """Each prompt's token ids, with its candidates."""
        room = asyncio.Semaphore(SEQUENCES // max(2, sampling.num_candidates))

        async def one(number: int, prompt: Prompt) -> tuple[Any, Generation]:
            ids = prompt_token_ids(self._engine.tokenizer, prompt)
            async with room:
                return ids, await self._engine.generate(ids, sampling, seed * 10**6 + 100 * number)

        async def every() -> list[tuple[Any, Generation]]:
            await self._load(model)
            return await asyncio.gather(*(one(*each) for each in enumerate(prompts)))

        return self._loop.run(every())

    def rewards(self, prompt: Prompt, made: Generation) -> Any:
        """[n], one for each candidate."""
        return scored(self._reward, prompt, made.responses, cut_short(made.finish_reasons)).rewards

    def rows(self, model: str, prompts: list[Prompt]) -> list[dict[str, Any]]:
        """Each prompt's greedy response, with its reward."""
        greedy = SamplingOptions(num_candidates=1, temperature=0, max_tokens=self._task.max_tokens)
        return [
            {"response": made.responses[0], "score": float(self.rewards(prompt, made)[0])}
            for prompt, (_, made) in zip(prompts, self.generate(model, prompts, greedy), strict=True)
        ]

    def start_responses(self, split: str) -> list[Any]:
        """The starting model's responses to the bundled ordinary prompts, with its distributions."""
        from rayflow.training.kl import top_logprobs
        from rayflow.training.pack import pack

        texts = read_prompts(PROMPTS / f"ordinary-{split}.jsonl")
        chats = [
            replace(each, prompt=None, messages=({"role": "user", "content": each.question},))
            for each in texts
        ]
        sampling = SamplingOptions(num_candidates=1, temperature=1.0, top_k=0, max_tokens=64)
        scorer, rows = _scorer(self._task.model), []
        for prompt, made in self.generate(self._task.model, chats, sampling):
            logits = scorer.logits(pack([(prompt, made.token_ids)], shared=False).to(DEVICE))
            token_ids, logprobs = (each.cpu() for each in top_logprobs(logits))
            top = {"top_token_ids": token_ids.flatten().numpy(), "top_logprobs": logprobs.flatten().numpy()}
            rows.append(SimpleNamespace(prompt_token_ids=prompt, token_ids=made.token_ids, **top))
        return rows

    def drift(self, model: str) -> float:
        """KL(start || model) per token, as a run measures it."""
        from rayflow.training.kl import kl_batch

        scorer = _scorer(model)
        nats = sum(float(scorer(kl_batch(row).to(DEVICE))) for row in self._ordinary)
        return round(nats / sum(len(row.token_ids[0]) for row in self._ordinary), 4)

    def close(self) -> None:
        """End the engine."""
        self._engine.close()
        self._loop.close()


def _scorer(model: str) -> Any:
    from rayflow.models.loading import load_model
    from rayflow.training.scorers import ResponseScorer

    return ResponseScorer(load_model(model, "float32")).to(DEVICE).eval().requires_grad_(False)
