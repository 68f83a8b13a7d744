"""A judge on one of the sampling engines: vLLM, or transformers where there is none."""

from __future__ import annotations

from typing import Any, Literal

import numpy as np
from pydantic import Field

from rayflow.core.options import EngineOptions, KindOptions, build
from rayflow.core.rows import Prompt
from rayflow.engines.base import SamplingOptions, engine_needs
from rayflow.judges.base import JudgeSampling, LabelQuery
from rayflow.judges.label_tokens import LabelTokens, encode_query
from rayflow.models.chat.reasoning import split
from rayflow.models.chat.special_tokens import as_text
from rayflow.models.chat.template import ChatOptions, prompt_token_ids


class EngineJudge:
    """Holds one engine; all answers to one text are one request, so the text is computed once."""

    class Config(KindOptions):
        """A judge model that runs inside the job, on vLLM or transformers.

        Attributes:
            model: the judge model: a local directory or a Hub id.
            engine: the inference engine that runs the judge.
            chat: send the judge's prompt as a user message in the chat template; "auto" does so if the model has a
                template. With false the model continues plain text, which suits a base model.
            template_kwargs: arguments of the chat template, such as {enable_thinking: false}. With reasoning on,
                `max_tokens` must also cover the reasoning trace.
        """

        kind: str = "engine"
        model: str
        engine: EngineOptions = Field(default={"kind": "vllm"}, validate_default=True)
        chat: bool | Literal["auto"] = "auto"
        template_kwargs: dict[str, Any] = {}

        def identity(self) -> dict[str, Any]:
            """What decides the result: of the engine what it says of itself."""
            return {**super().identity(), "engine": self.engine.identity()}

    def __init__(self, options: Config) -> None:
        self.options = options
        self._engine: Any = None

    @property
    def models(self) -> tuple[str, ...]:
        """The judge's model."""
        return (self.options.model,)

    def setup(self) -> None:
        """Start the engine."""
        self._engine = build("engine", self.options.engine)
        self._engine.setup(self.options.model)
        has_template = getattr(self._engine.tokenizer, "chat_template", None) is not None
        self._chat = has_template if self.options.chat == "auto" else self.options.chat

    async def answers(self, text: str, num: int, sampling: JudgeSampling, seed: int) -> tuple[str, ...]:
        """See `Judge.answers`."""
        drawn = SamplingOptions(
            num_candidates=num,
            temperature=sampling.temperature,
            top_k=0,
            top_p=sampling.top_p,
            max_tokens=sampling.max_tokens,
        )
        ids = self._encode(text)
        unread = (False,) if engine_needs(self.options.engine, self._engine).optional_logprobs else ()
        made = await self._engine.generate(ids, drawn, seed, *unread)
        said = split(self._engine.tokenizer, ids, made.responses, made.token_ids)
        return tuple(thoughts + answer for thoughts, answer in zip(said.thoughts, said.answers, strict=True))

    async def label_probabilities(self, query: LabelQuery) -> np.ndarray | None:
        """See `JudgeNeeds`; None for an engine without `next_token_logprobs`."""
        next_token_logprobs = engine_needs(self.options.engine, self._engine).next_token_logprobs
        if next_token_logprobs is None or (labels := LabelTokens.of(self._engine.tokenizer, query)) is None:
            return None
        logprobs = await next_token_logprobs(self.sequences(query, labels), labels.token_ids)
        return (np.exp(logprobs) @ labels.membership).reshape(len(query.texts), len(query.questions), -1)

    def sequences(self, query: LabelQuery, labels: LabelTokens) -> list[np.ndarray]:
        """The token ids up to the label, of each text with each question."""
        asked = encode_query(lambda text: self._encode(text if self._chat else f"{text}\n"), query)
        answer = labels.answer_ids(self._engine.tokenizer, asked[0])
        return [np.concatenate([ids, answer]) for ids in asked]

    def _encode(self, text: str) -> np.ndarray:
        tokenizer = self._engine.tokenizer
        turns = ({"role": "user", "content": text},) if self._chat else ()
        plain = None if self._chat else as_text(tokenizer, text)
        prompt = Prompt(prompt_id="", prompt=plain, messages=turns, target=None)
        return prompt_token_ids(tokenizer, prompt, ChatOptions(template_kwargs=self.options.template_kwargs))

    def close(self) -> None:
        """Stop the engine."""
        if self._engine is not None:
            self._engine.close()
