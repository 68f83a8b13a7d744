"""The loop between an engine and the tools. Each episode runs at its own pace, and none waits for another.

A response's token ids are the sampled ids of every turn. Between them stand the tokens that the policy only read, as
`~id` (see `models.chat.multi_turn`), so they get no loss.
"""

from __future__ import annotations

import json
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field, replace
from functools import cache, cached_property, partial
from typing import Any

import numpy as np

from rayflow.core.rows import FAILED, THINKING, TYPED_COLUMN, Prompt
from rayflow.core.seeds import derive, sampling_seed
from rayflow.engines.base import Generation, SamplingOptions
from rayflow.environments.episode import Ending, EpisodeStart, SampledEpisode
from rayflow.environments.host import EnvironmentCodeError, EpisodeProcess, ProcessLostError, ToolHost
from rayflow.errors import DataError, ModelError
from rayflow.models.chat.multi_turn import as_read
from rayflow.models.chat.reasoning import Said, split, without_markers
from rayflow.models.chat.template import ChatOptions
from rayflow.models.chat.tool_calls import PARSERS, CallFormat, MalformedCallError, ParsedTurn, parse_turn
from rayflow.models.chat.tool_results import ToolResults
from rayflow.models.chat.tool_use import TOOL_USE_COLUMN, call_format_of, tool_use_of
from rayflow.runtime.coroutines import gather_or_cancel

Generate = Callable[[np.ndarray, SamplingOptions, int], Awaitable[Generation]]
"""An engine's `generate`."""


@dataclass(frozen=True)
class Opening:
    """How all episodes of one prompt begin.

    Attributes:
        prompt: with the tools and the text from `reset`, for the chat template.
        reset: the arguments of `UserTools.reset`.
    """

    prompt: Prompt
    start: EpisodeStart
    reset: tuple[str, dict[str, Any], int]


async def opening_of(host: ToolHost, row: Prompt, seed: int = 0) -> Opening:
    """Reset an environment once, to learn the prompt. Models that are compared keep the default `seed`.

    Raises:
        DataError: the row is no chat or names no environment, or `reset` fails on it.
        ConfigError: see `ToolHost.description`.
    """
    if row.prompt is not None:
        raise DataError(
            "Tools need a chat prompt, and this one is plain text. Set chat: true next to its path."
        )
    schemas, use, columns = (await host.description()).schemas, tool_use_of(row.metadata), row.columns
    messages: list[Any] = use.messages if use else list(row.messages)
    columns |= columns.get(TYPED_COLUMN, {})
    values = {"prompt": messages, **({} if row.target is None else {"target": row.target})}
    values |= {key: value for key, value in columns.items() if not key.startswith("__")}
    name = "" if "" in schemas else str(values.pop("environment", None))
    if name not in schemas:
        raise DataError(f"The row's column 'environment' is {name}, and must be one of {', '.join(schemas)}.")
    reset, observation = (name, values, derive(seed, "reset", row.prompt_id)), ""
    if host.options.factory:
        async with host.process() as process:
            observation = await _reset(process, reset)
    start = EpisodeStart(schemas[name], observation)
    shown = {TOOL_USE_COLUMN: {"tools": start.tools, "messages": start.messages(messages)}}
    return Opening(replace(row, metadata=json.dumps(shown)), start, reset)


async def _reset(process: EpisodeProcess, arguments: tuple[str, dict[str, Any], int]) -> str:
    try:
        return str(await process.ask("reset", *arguments))
    except (EnvironmentCodeError, ProcessLostError) as error:
        raise DataError(f"The environment's reset failed: {error}") from None


def required_call_format(tokenizer: Any) -> CallFormat:
    """Raises `ModelError` for a model that cannot be told of tools, or whose calls cannot be parsed."""
    if (found := call_format_of(tokenizer)) is None:
        raise ModelError(
            f"The chat template of {tokenizer.name_or_path} has no tools, or writes their calls in none of the formats "
            f"{', '.join(PARSERS)}. Use a model that was trained for tool calling, such as "
            "ibm-granite/granite-4.0-350m or Qwen/Qwen3-8B."
        )
    return found


@dataclass
class _Candidate:
    """An episode so far. `thoughts` and `answer` are those of its last turn."""

    episode: SampledEpisode = field(default_factory=SampledEpisode)
    token_ids: np.ndarray = field(default_factory=lambda: np.zeros(0, np.int32))
    token_logprobs: list[np.ndarray] = field(default_factory=list)
    logprob: float = 0.0
    thought_tokens: int = 0
    thoughts: str = ""
    answer: str = ""
    is_thinking: bool = False

    @property
    def finish_reason(self) -> str:
        if self.episode.has_failed:
            return FAILED
        return THINKING if self.is_thinking else "stop" if self.episode.ending == "answer" else "length"


@dataclass(frozen=True)
class Rollout:
    """The episodes of one prompt, whose `opening.prompt` has the ids `prompt_ids`."""

    host: ToolHost
    generate: Generate
    tokenizer: Any
    chat: ChatOptions
    sampling: SamplingOptions
    opening: Opening
    prompt_ids: np.ndarray
    seed: int

    @cached_property
    def _results(self) -> Callable[[tuple[str, ...], int, int], ToolResults]:
        """Most candidates call the same tools, and share the rendering that finds where results begin."""
        return cache(partial(ToolResults, self.tokenizer, self.chat, self.opening.start.tools))

    async def run(self, first: Generation) -> tuple[Generation, Said, list[SampledEpisode]]:
        """Continue the first turns, which one request has sampled. Each response's text is its final answer.

        Raises:
            DataError: the environment fails outside a tool, or the engine refuses a turn.
        """
        found = await gather_or_cancel(self._episode(first, index) for index in range(len(first.responses)))
        made = Generation(
            responses=tuple(each.answer for each in found),
            token_ids=tuple(each.token_ids for each in found),
            logprobs=np.array([each.logprob for each in found], np.float32),
            finish_reasons=tuple(each.finish_reason for each in found),
            token_logprobs=tuple(
                np.concatenate(each.token_logprobs) for each in found if each.token_logprobs
            ),
        )
        said = Said(
            thoughts=tuple(each.thoughts for each in found),
            answers=made.responses,
            thought_tokens=np.array([each.thought_tokens for each in found], np.int32),
            unfinished=np.array([reason == THINKING for reason in made.finish_reasons]),
        )
        return made, said, [each.episode for each in found]

    async def _episode(self, made: Generation, index: int) -> _Candidate:
        candidate = _Candidate()
        episode = candidate.episode
        results = self._take_turn(candidate, made, index)
        if episode.has_failed or not (results or self.host.options.factory):
            return candidate
        async with self.host.process() as process:
            if await _reset(process, self.opening.reset) != self.opening.start.observation:
                raise DataError(
                    "The environment's reset gave two different texts for one row, so its candidates cannot be "
                    "compared. Draw from Python's, NumPy's or PyTorch's global generator, which rayflow seeds."
                )
            while results and await self._call_tools(candidate, results, process):
                room = self.sampling.max_tokens - len(candidate.token_ids)
                sampling = self.sampling.model_copy(update={"num_candidates": 1, "max_tokens": room})
                seed = sampling_seed(self.seed, "turn", index, episode.num_turns)
                made = await self.generate(self._context(candidate), sampling, seed)
                results = self._take_turn(candidate, made, 0)
            if self.host.options.factory and not episode.has_failed:
                await _finish(episode, process)
        return candidate

    def _context(self, candidate: _Candidate) -> np.ndarray:
        return np.concatenate([self.prompt_ids, as_read(candidate.token_ids)])

    def _take_turn(self, candidate: _Candidate, made: Generation, index: int) -> ToolResults | None:
        """Append a sampled turn. Returns the place for the results of its calls; None if the episode ends with it."""
        ids, episode, tools = made.token_ids[index], candidate.episode, self.opening.start.tools
        said = split(
            self.tokenizer, self._context(candidate), [made.responses[index]], [ids], self.chat.thoughts
        )
        text, is_cut = said.answers[0], made.finish_reasons[index] == "length"
        candidate.token_ids = np.concatenate([candidate.token_ids, ids])
        candidate.token_logprobs += made.token_logprobs[index : index + 1]
        candidate.logprob += float(made.logprobs[index])
        candidate.thought_tokens += int(said.thought_tokens[0])
        candidate.thoughts, candidate.is_thinking = said.thoughts[0], bool(said.unfinished[0])
        turn, results, number = ParsedTurn(text), None, episode.num_calls + 1
        ending: Ending = "max_tokens" if is_cut else "answer"
        try:
            turn = parse_turn(text, required_call_format(self.tokenizer), tools)
            if not turn.calls:
                candidate.answer = text
            elif episode.num_turns + 1 == self.host.options.max_turns:
                ending = "max_turns"
            elif not is_cut:
                names = tuple(call.name.encode(errors="replace").decode() for call in turn.calls)
                results = self._results(names, number, int(ids[-1]))
        except (MalformedCallError, DataError) as error:
            if not is_cut:
                ending, episode.num_calls = "malformed call", number
                episode.errors.append(f"malformed call: {error}"[:500])
        thoughts = without_markers(candidate.thoughts, self.chat.thoughts)
        episode.turns.append(turn.message(number) | ({"reasoning_content": thoughts} if thoughts else {}))
        episode.ending = ending
        return results

    async def _call_tools(self, candidate: _Candidate, results: ToolResults, process: EpisodeProcess) -> bool:
        """Run the last turn's calls in order, and append their results. False if the episode ends instead."""
        episode, texts = candidate.episode, list[str]()
        for call in (each["function"] for each in episode.turns[-1]["tool_calls"]):
            episode.num_calls += 1
            try:
                text, error = await process.ask("call", call["name"], call["arguments"])
            except (ProcessLostError, EnvironmentCodeError) as lost:
                episode.errors.append(f"{call['name']}: {lost}")
                episode.ending = lost.ending if isinstance(lost, ProcessLostError) else "crash"
                return False
            texts.append(text)
            episode.errors += [] if error is None else [error]
        ids = results.token_ids(texts)
        if len(candidate.token_ids) + len(ids) >= self.sampling.max_tokens:
            episode.ending = "max_tokens"  # as in TRL, results that leave no room for an answer are dropped
            return False
        candidate.token_ids = np.concatenate([candidate.token_ids, ~ids])
        episode.turns += results.messages(texts)
        return True


async def _finish(episode: SampledEpisode, process: EpisodeProcess) -> None:
    try:
        episode.state, episode.reward = await process.ask("finish")
    except (EnvironmentCodeError, ProcessLostError) as error:
        raise DataError(f"The environment's get_reward failed: {error}") from None
