"""A log's row to its prompt, with the rated episodes in the metadata.

- Messages, content blocks and chat completions are unwrapped. Other JSON in a CSV cell may be the model's own output,
  so it is trained as it is, with a warning, unless `columns.response` has a path into it.
- A call without a response is skipped. If a log has only `messages`, a failed call ends with a user's message, and so
  does a conversation that closes with "thanks". `assistant_turns: last` skips both.
- NeMo Gym's token ids are trained unchanged. They must be the policy's, and each call must continue the previous
  call. A rollout with `mask_sample` is skipped.
- Reasoning traces stay, also in earlier turns, if the policy's template has their markers. `sample.thoughts`
  overrides that.
- A response with a finish reason such as `length` gets no EOS.
- A broken tool call in text stays text. In `tool_calls`, it fails the row.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from dataclasses import replace
from typing import Any

from rayflow.core.rows import Example, Prompt
from rayflow.models.chat.episode import Episode, with_episodes
from rayflow.sources import limits
from rayflow.sources.base import EMPTY_PROMPT, NO_ANSWER, TOO_LONG, WRONG_TYPE, RowError
from rayflow.sources.columns.canonical import UNREAD, Canonical
from rayflow.sources.columns.named import NamedColumns, NamedRow
from rayflow.sources.columns.names import (
    IMAGES,
    KNOWN,
    LOGGED_RESPONSES,
    REFERENCES,
    first_column,
    is_empty,
    standard,
)
from rayflow.sources.columns.paths import INDEX, MISSING, decoded, follow, steps_of, value_at
from rayflow.sources.columns.resolution import Resolution, Resolutions
from rayflow.sources.columns.winners import is_good
from rayflow.sources.given import FAILED_CALL, with_ratings
from rayflow.sources.layouts.fields import example, refuse_tools_and_images
from rayflow.sources.layouts.groups import EPISODES
from rayflow.sources.layouts.next_turn import next_turns, read_with_calls, turns_of
from rayflow.sources.layouts.prompts import parse_prompt
from rayflow.sources.logs.ratings import REWARD_COLUMNS, Scale, reward_column
from rayflow.sources.logs.responses import annotated, episode_of, parted, response_items
from rayflow.sources.logs.turn_notes import FINISH_KEYS, TRACE_KEYS, means_truncated, trace_of
from rayflow.sources.metadata import json_text, metadata_of
from rayflow.sources.options import PromptSource
from rayflow.sources.published import GYM_REQUEST
from rayflow.sources.row_reader import Look, RowReader, has_tools
from rayflow.sources.tool_conversations import messages_of

_ANSWER_COLUMNS = ("answer", "assistant")
"""Gold answers, unless they are rated and the log has no other response."""
_VERDICTS = frozenset((*REWARD_COLUMNS, *KNOWN["label"]))
_LIKE_A_RESPONSE = re.compile(
    r"(response|reply|answer|output|completion|prediction)(_text)?$|^(bot|assistant|ai)_"
)
_NOT_METADATA = ("messages", "request", "response", "reward", "reasoning")


class LogReader(RowReader):
    """Reads the rows of `source: given`."""

    def __init__(self, source: PromptSource, look: Look, resolutions: Resolutions | None = None) -> None:
        super().__init__(source, look, prompts_only=True, resolutions=resolutions)
        self._named = NamedColumns(source, with_reward=True)
        self._scale = Scale(source.reward_values)
        self._reward_path: str | None = None  # a late row may be the first with a rating

    def _resolve(self, rows: list[NamedRow]) -> None:
        resolution, paths = self._resolution, self._named.paths
        filled: dict[str, Any] = {}
        for row in rows:
            filled |= _filled(self._unnamed(row))
        resolution.reward = self._reward_path = paths.get("reward") or reward_column(filled)
        resolution.has_responses = "response" in paths or any(
            first_column(self._unnamed(row), LOGGED_RESPONSES) for row in rows
        )
        resolution.answer = None if resolution.has_responses else first_column(filled, _ANSWER_COLUMNS)
        resolution.roles = {path: role for row in rows for role, path in self._paths(row).items()}

    def _use(self, resolution: Resolution) -> None:
        self._resolution, self._reward_path = resolution, resolution.reward

    def _unnamed(self, row: NamedRow) -> dict[str, Any]:
        return {name: value for name, value in row.values.items() if row.roles.get(name) != "target"}

    def _is_cut(self, row: NamedRow) -> bool:
        return not self._own

    def _cuts(self, row: NamedRow, from_table: bool = False) -> Iterator[Prompt]:
        self._check_split(row.values)
        if row.raw.get(EPISODES):
            raise RowError(
                WRONG_TYPE, "is an exported group of episodes, which is trained with source: direct"
            )
        if GYM_REQUEST not in row.values:  # beside its request, `image` is that of a container
            refuse_tools_and_images(row.values, "the row", IMAGES)
        if self._reward_path is None:
            self._reward_path = reward_column(_filled(self._unnamed(row)))
        rated_turns = self._rated_turns(row)
        for cut, rating in rated_turns:
            yield self._prompt_of(cut, rating, True, from_table)
        if not rated_turns:
            rating = MISSING if self._reward_path is None else value_at(row.raw, self._reward_path)
            yield self._prompt_of(row, rating, self._source.assistant_turns == "last", from_table)

    def _rated_turns(self, row: NamedRow) -> list[tuple[NamedRow, Any]]:
        """Where the reward's path leads into the conversation: the row up to each rated turn, with its rating."""
        paths = self._named.paths
        column = first_column(row.values, KNOWN["messages"]) if "reward" in paths else None
        if column is None:
            return []
        prefix, steps = steps_of(paths.get("messages", column)), steps_of(paths["reward"])
        turns, inside = decoded(row.values[column]), steps[len(prefix) :]
        if standard(".".join(steps[: len(prefix)])) != standard(".".join(prefix)):
            return []
        if not inside or not isinstance(turns, list):
            return []
        cuts = []
        for index, turn in enumerate(turns):
            if not INDEX.fullmatch(inside[0]):
                rating = follow([turn], inside)
            elif int(inside[0]) in (index, index - len(turns)):
                rating = follow(turn, inside[1:])
            else:
                continue
            if self._scale.ratings(rating, paths["reward"]):
                roles = row.roles | {f"{prefix[0]}.{step}": "reward" for step in inside}
                cuts.append(
                    (replace(row, values=row.values | {column: turns[: index + 1]}, roles=roles), rating)
                )
        return cuts

    def _prompt_of(self, row: NamedRow, rating: Any, rates_last_turn: bool, from_table: bool) -> Prompt:
        paths = self._paths(row)
        found = self._question(row, paths)
        values = found.values
        is_open = GYM_REQUEST in row.values and not values.get("messages")  # it begins in the response
        asked = paths.get("prompt") or paths.get("messages") or first_column(row.values, KNOWN["question"])
        if asked and not is_open and not (values.get("messages") or values.get("prompt")):
            raise RowError(EMPTY_PROMPT, f"'{asked}' holds no text and no messages")
        turns = [] if is_open else messages_of(turns_of(values), logged=True)
        is_answered = bool(turns) and turns[-1]["role"] == "assistant"
        is_asking = bool(turns) and turns[-1]["role"] == "user"
        if "response" not in paths and self._resolution.answer and self._reward_path and is_asking:
            paths["response"] = self._resolution.answer
            found = self._question(row, paths)
        self._look(found)

        items: list[Any] = [None]
        if "response" in paths:
            cell = value_at(row.raw, paths["response"])
            items = response_items(None if cell is MISSING else cell, paths["response"])
            episodes = [episode_of(item, paths["response"]) for item in items]
        elif not is_answered and (self._resolution.has_responses or rates_last_turn):
            raise RowError(FAILED_CALL, "has no response to its last message")
        elif rates_last_turn:
            turns, episodes = turns[:-1], [Episode(turns[-1:])]
        else:
            if not is_answered:
                self._check_no_response_is_missed(found)
            turns, episodes = [], [Episode(turns)]
        context, episodes = parted(turns, _with_notes(episodes, row.raw, paths))
        if self._source.reward_column is not False and not is_good(row.raw.get("mask_sample")):
            episodes = self._rated(episodes, items, rating)
        episodes = _usable(episodes)

        made = _example(found, context, episodes, has_tools(row.values))
        roles = found.columns.read
        bare = replace(made, metadata="") if made.metadata else made
        metadata = metadata_of(
            row.raw, bare, roles, source=self._source.task, from_table=from_table, omitted_roles=_NOT_METADATA
        )
        if made.metadata:
            metadata = json_text(json.loads(metadata or "{}") | made.columns)
        return self._taken(replace(made, metadata=with_episodes(metadata, episodes)))

    def _paths(self, row: NamedRow) -> dict[str, str]:
        """By role, where the row has what follows its prompt."""
        filled = _filled(self._unnamed(row))
        guesses = {
            "reward": self._reward_path,
            "response": first_column(filled, LOGGED_RESPONSES),
            "reasoning": first_column(filled, TRACE_KEYS[:-1]),
            "finish_reason": first_column(filled, FINISH_KEYS),
        }
        return {role: name for role, name in guesses.items() if name is not None} | self._named.paths

    def _question(self, row: NamedRow, paths: dict[str, str]) -> Canonical:
        """The row's other columns. A second verdict would be taken for the label of a target."""
        roles = {path: role for role, path in paths.items() if role not in self._named.paths}
        rest = {
            name: value
            for name, value in row.values.items()
            if name not in roles and (standard(name) not in _VERDICTS or self._named.is_in_template(name))
        }
        row = NamedRow(row.raw, rest, row.roles | roles, row.placed)
        found, _ = read_with_calls(rest, lambda values: self._canonical(row, values), logged=True)
        found.columns.turn_keys = (*TRACE_KEYS, *FINISH_KEYS)
        return found

    def _check_no_response_is_missed(self, found: Canonical) -> None:
        """An episode may end with a user's or tool's message. So does the history of a call."""
        if "messages" in self._named.paths:
            return
        for name, use in found.uses().items():
            is_answer = (
                use == "target" and "target" not in self._named.paths and standard(name) not in REFERENCES
            )
            is_unread = use == UNREAD and _LIKE_A_RESPONSE.search(standard(name))
            if (is_answer or is_unread) and name in found.columns.given:
                raise RowError(
                    NO_ANSWER,
                    f"has no response to its last message. If '{name}' is the response, name it as "
                    "columns.response. If the conversation itself was rated, name it as columns.messages",
                )

    def _rated(self, episodes: list[Episode], items: list[Any], cell: Any) -> list[Episode]:
        column = self._reward_path or "reward"
        ratings = self._scale.of_responses(cell, column, len(episodes))
        if not any(ratings) and "reward" not in self._named.paths:
            ratings = [self._own_ratings(item) for item in items]
        if len(episodes) == 1 and len(ratings[0]) > 1 and "reward" not in self._named.paths:
            num_turns = sum(turn["role"] == "assistant" for turn in episodes[0].turns)
            if num_turns > 1:
                raise RowError(
                    WRONG_TYPE,
                    f"has {len(ratings[0])} rewards for {num_turns} turns. If all rate the whole conversation, name "
                    f"'{column}' as columns.reward. Otherwise put each into its turn",
                )
        return [with_ratings(episode, own) for episode, own in zip(episodes, ratings, strict=True)]

    def _own_ratings(self, item: Any) -> list[float]:
        """The ratings inside a response that is an object."""
        key = reward_column(item) if isinstance(item, dict) else None
        return [] if key is None else self._scale.ratings(item[key], key)


def _filled(row: dict[str, Any]) -> dict[str, Any]:
    """The texts "[]" and "{}" may be responses."""
    return {name: value for name, value in row.items() if not is_empty(value) or value in ("[]", "{}")}


def _with_notes(episodes: list[Episode], row: dict[str, Any], paths: dict[str, str]) -> list[Episode]:
    """The episodes with the traces and finish reasons that have columns of their own."""
    for role in ("reasoning", "finish_reason"):
        cell = value_at(row, paths[role]) if role in paths else MISSING
        if cell is MISSING or is_empty(cell):
            continue
        notes = decoded(cell)
        if not isinstance(notes, list):
            notes = [cell] * len(episodes)
        elif len(episodes) == 1:  # the parts of a trace, or a finish reason for each call
            notes = [notes if role == "reasoning" else notes[-1]]
        if len(notes) != len(episodes):
            raise RowError(
                WRONG_TYPE, f"has {len(episodes)} responses and {len(notes)} values in '{paths[role]}'"
            )
        noted = zip(episodes, notes, strict=True)
        if role == "reasoning":
            episodes = [annotated(each, trace_of({TRACE_KEYS[0]: note}), False) for each, note in noted]
        else:
            episodes = [annotated(each, "", means_truncated(paths[role], note)) for each, note in noted]
    return episodes


def _usable(episodes: list[Episode]) -> list[Episode]:
    texts = [episode.text for episode in episodes]
    longest = max(map(len, texts))
    if longest > limits.MAX_TEXT_CHARACTERS:
        raise RowError(
            TOO_LONG,
            f"a response has {longest:,} characters, and the limit is {limits.MAX_TEXT_CHARACTERS:,}",
        )
    usable = [episode for episode, text in zip(episodes, texts, strict=True) if text.strip()]
    if not usable:
        raise RowError(FAILED_CALL, "its response is empty")
    return usable


def _example(found: Canonical, context: list[Any], episodes: list[Episode], with_tools: bool) -> Example:
    """The prompt with its gold answer."""
    values = found.values
    if not with_tools and isinstance(values.get("prompt"), str) and all(each.is_plain for each in episodes):
        return parse_prompt(values)
    has_calls = with_tools or any("tool_calls" in turn for turn in context)
    is_simple = not has_calls and context[-1]["role"] == "user" and found.undecided is None
    if is_simple and values.get("target") is None:
        return example(tuple(context))
    values.update(messages=context, prompt=None)
    return next(next_turns(replace(found, is_undesired=False), None, "last", has_calls))
