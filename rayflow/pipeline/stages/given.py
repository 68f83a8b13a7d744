"""The sample and score stages of `source: given`. Row in: `GivenPrompt`. Row out: `Candidates`, then `Scores`."""

from __future__ import annotations

import os
from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Any

import numpy as np

from rayflow.core.options import build
from rayflow.core.rows import (
    THINKING,
    Candidates,
    Criteria,
    Example,
    Failure,
    Prompt,
    Reasons,
    Row,
    SampledResponses,
    Scores,
    SourceNotes,
    Task,
    Thoughts,
)
from rayflow.core.schema import view
from rayflow.errors import DataError
from rayflow.models.chat.episode import Episode, episodes_of, with_episodes
from rayflow.models.chat.multi_turn import SeveralTurns, as_read
from rayflow.models.chat.template import NoPlaceError, fit
from rayflow.models.chat.tool_use import tool_use_of
from rayflow.pipeline.stages.base import ShardStage, failure_of
from rayflow.pipeline.stages.encode import EncodeStage
from rayflow.pipeline.stages.rubric import judges_in
from rayflow.pipeline.stages.score import GivenScoreStage
from rayflow.rewards.base import reward_needs
from rayflow.sources.given import merged

_QUOTED = 40
"""Characters of the user's message that logged token ids must decode to."""


@dataclass(frozen=True)
class _Encoded:
    prompt_ids: np.ndarray
    token_ids: np.ndarray
    answer: str
    finish_reason: str
    episode: Episode
    thought: str = ""
    thought_tokens: int = 0


@dataclass(kw_only=True)
class EpisodeStage(EncodeStage):
    """Tokenizes each episode for the policy. One that cannot be is omitted, and the prompt keeps its others.

    Attributes:
        thoughts: `sample.thoughts`.
    """

    thoughts: str = "auto"

    @property
    def reads(self) -> type[Row]:  # type: ignore[override]
        """The episodes are in the metadata."""
        return Prompt

    @property
    def writes(self) -> type[Row]:  # type: ignore[override]
        """With the data's own rewards, which are NaN where it has none."""
        return view(Candidates, Scores, SourceNotes, Thoughts if self.chat.thoughts else None)

    def identity(self) -> dict[str, Any]:
        """How prompts are shown, and what becomes of reasoning traces."""
        return {"responses": "given", "thoughts": self.thoughts, **self.chat.part()}

    def is_plain(self, row: Any) -> bool:
        """See `EncodeStage`."""
        return any(
            super(EpisodeStage, self).is_plain(_example(row, [each])) for each in episodes_of(row.metadata)
        )

    async def process(self, rows: Sequence[Any]) -> Sequence[Any]:
        """Prompt by prompt."""
        return [self._group(row) for row in rows]

    def _group(self, row: Prompt) -> Row | Failure:
        bare = replace(row, metadata=with_episodes(row.metadata, ()))
        outcomes = self._episodes(bare, episodes_of(row.metadata))
        failures = [each for each in outcomes if isinstance(each, Failure)]
        kept = _distinct([each for each in outcomes if isinstance(each, _Encoded)])
        if not kept:
            return failures[0]
        # Logged prompts may differ, as by a date in the template. What they do not share goes before the response.
        shared = len(os.path.commonprefix([each.prompt_ids.tolist() for each in kept]))  # type: ignore[arg-type]
        if not shared:
            return failure_of(
                row.prompt_id, "response cannot be encoded", "its logged prompts share no token"
            )
        columns: dict[str, Any] = {
            "prompt_token_ids": kept[0].prompt_ids[:shared],
            "responses": tuple(each.answer for each in kept),
            "token_ids": tuple(np.concatenate([~each.prompt_ids[shared:], each.token_ids]) for each in kept),
            "logprobs": np.full(len(kept), np.nan, np.float32),
            "finish_reasons": tuple(each.finish_reason for each in kept),
            "rewards": np.array([each.episode.reward for each in kept], np.float64),
            "omitted": tuple(each.reason for each in failures),
        }
        if self.chat.thoughts:
            columns["thoughts"] = tuple(each.thought for each in kept)
            columns["thought_tokens"] = np.array([each.thought_tokens for each in kept], np.int32)
        record: Any = self.writes
        return record(prompt_id=row.prompt_id, seed=0, **columns)

    def _episodes(self, row: Prompt, episodes: list[Episode]) -> Sequence[_Encoded | Failure]:
        """Texts are encoded together, which tokenizes their prompt once. If that fails, each shows its own fault."""
        if len(episodes) > 1 and all(each.is_plain and each.token_ids is None for each in episodes):
            together = self._texts(row, episodes)
            if not isinstance(together, Failure) and all(each.finish_reason != THINKING for each in together):
                return together
        return [self._episode(row, each) for each in episodes]

    def _texts(self, row: Prompt, episodes: list[Episode]) -> list[_Encoded] | Failure:
        made: Any = self._one(_example(row, [self._trained(each) for each in episodes]))
        if isinstance(made, Failure):
            return made
        encoded = []
        for i, episode in enumerate(episodes):
            thought = (made.thoughts[i], int(made.thought_tokens[i])) if self.chat.thoughts else ()
            said = made.responses[i], made.finish_reasons[i]
            encoded.append(_Encoded(made.prompt_token_ids, made.token_ids[i], *said, episode, *thought))
        return encoded

    def _trained(self, episode: Episode) -> Episode:
        return replace(episode, turns=[self._without_trace(turn) for turn in episode.turns])

    def _episode(self, row: Prompt, episode: Episode) -> _Encoded | Failure:
        if episode.is_plain and episode.token_ids is None:
            alone = self._texts(row, [episode])
            return alone if isinstance(alone, Failure) else alone[0]
        trained = self._trained(episode)
        if detail := self._oversized([trained.text]):
            return failure_of(row.prompt_id, "response longer than the context", detail)
        try:
            prompt_ids, ids = (
                self._logged(row, episode) if episode.token_ids else self._templated(row, trained)
            )
        except (DataError, NoPlaceError) as error:
            return failure_of(row.prompt_id, "response cannot be encoded", error)
        if not (fitting := fit(prompt_ids, (ids,), self._context)):
            return failure_of(row.prompt_id, "response longer than the context", fitting.detail)
        return _Encoded(prompt_ids, ids, episode.text, "length" if episode.truncated else "stop", episode)

    def _without_trace(self, turn: dict[str, Any]) -> dict[str, Any]:
        """A reasoning trace stays for a policy whose chat template knows its markers."""
        for markers in self.chat.thoughts if turn["role"] == "assistant" and self.thoughts != "keep" else ():
            if not turn["content"].lstrip().startswith(markers.opened):
                continue
            if self.thoughts != "auto" or markers.closed not in str(self._tokenizer.chat_template):
                _, closed, answer = turn["content"].partition(markers.closed)
                return turn | {"content": answer.lstrip()} if closed else turn
        return turn

    def _templated(self, row: Prompt, episode: Episode) -> tuple[np.ndarray, np.ndarray]:
        use = tool_use_of(row.metadata)
        context: Any = use.messages if use else list(row.messages)
        turns = SeveralTurns(use.tools if use else [], context, [episode.turns])
        prompt_ids, (ids,) = turns.token_ids(self._tokenizer, self.chat, appended=True)
        if not (ids >= 0).any():
            raise DataError("all turns of the assistant have weight 0")
        return prompt_ids, ids[:-1] if episode.truncated else ids

    def _logged(self, row: Prompt, episode: Episode) -> tuple[np.ndarray, np.ndarray]:
        prompt_ids, ids = np.array(episode.prompt_token_ids, np.int32), np.array(episode.token_ids, np.int32)
        is_known = max(prompt_ids.max(), as_read(ids).max()) < len(self._tokenizer)
        quoted = "".join(row.question.split())[:_QUOTED]
        if not is_known or quoted not in "".join(self._tokenizer.decode(prompt_ids).split()):
            raise DataError(
                f"its token ids are not those of the tokenizer of {self.model}. Train the model that made the "
                "episodes, or remove generation_token_ids from the file"
            )
        return prompt_ids, ids


def _example(row: Prompt, episodes: Sequence[Episode]) -> Example:
    return Example(
        **vars(row),
        responses=tuple(each.text for each in episodes),
        finish_reasons=tuple("length" if each.truncated else "stop" for each in episodes),
        pairs=(),
        rewards=np.zeros(len(episodes)),
    )


def _distinct(encoded: list[_Encoded]) -> list[_Encoded]:
    """Responses with the same tokens are one, as two are that differed only in a dropped reasoning trace."""
    by_tokens: dict[bytes, _Encoded] = {}
    for each in encoded:
        key = each.token_ids.tobytes()
        first = by_tokens.get(key)
        by_tokens[key] = (
            each if first is None else replace(first, episode=merged(first.episode, each.episode))
        )
    return list(by_tokens.values())


class EpisodeScoreStage(GivenScoreStage):
    """The data's own rewards, or else the configured reward's."""

    @property
    def reads(self) -> type[Row]:  # type: ignore[override]
        """With the data's own rewards."""
        return view(SampledResponses, Scores)

    @property
    def writes(self) -> type[Row]:  # type: ignore[override]
        """With what the reward says besides; that is empty beside the data's own rewards."""
        reward = build("reward", self.reward_options)
        needs = reward_needs(reward)
        more = (Reasons if needs.has_reasons else None, Task if needs.task_of else None)
        return view(Scores, *more, Criteria if judges_in(reward) else None)

    async def process(self, rows: Sequence[Any]) -> Sequence[Scores | Failure]:
        """A reward gets the row's columns, and not its other episodes."""
        return await super().process([replace(row, metadata=with_episodes(row.metadata, ())) for row in rows])


class ColumnScoreStage(ShardStage):
    """The data's own rewards, in a run without a reward."""

    reads = writes = Scores
    actor = False

    def identity(self) -> dict[str, Any]:
        """Nothing decides them."""
        return {"reward": {"kind": "given"}}

    async def process(self, rows: Sequence[Scores]) -> Sequence[Scores | Failure]:
        """Row by row."""
        missing = "set reward_column next to path, or configure a reward"
        return [
            row if np.isfinite(row.rewards).all() else failure_of(row.prompt_id, "no reward", missing)
            for row in rows
        ]
