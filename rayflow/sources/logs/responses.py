"""A log's response cell to its episodes: without the API's wrapping, with the reasoning trace and the finish reason."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Any

from rayflow.models.chat.episode import Episode
from rayflow.sources.base import NO_ANSWER, WRONG_TYPE, RowError
from rayflow.sources.columns.conversations import is_message, speaker_of
from rayflow.sources.columns.names import ANSWER_TEXT, first_column, is_empty, standard
from rayflow.sources.columns.paths import decoded
from rayflow.sources.given import FAILED_CALL, NOT_CONTINUED
from rayflow.sources.layouts.fields import text
from rayflow.sources.logs.turn_notes import TRACE, TRUNCATED, is_truncated, trace_of
from rayflow.sources.tool_conversations import Turn, messages_of

_BLOCKS = {
    "text": "text",
    "output_text": "text",
    "thinking": "thinking",
    "redacted_thinking": "data",
    "tool_use": "name",
}
"""The types of content blocks, each with a key that such a block has."""
_API_ITEMS = ("reasoning", "function_call", "function_call_output")


def response_items(cell: Any, name: str) -> list[Any]:
    """One item for each response in a cell. JSON text stays text unless it has the shape of an API's messages."""
    value = decoded(cell)
    if isinstance(value, str):
        return [value]
    if isinstance(value, dict) and _are_choices(value.get("choices")):
        return value["choices"]
    if _are_choices(value):
        return value
    if isinstance(value, list) and standard(name).endswith("s") and not _is_one_response(value):
        return value
    if _is_wrapped(value):
        return [value]
    if isinstance(value, dict) and standard(name).endswith("s"):
        return [value]
    return cell if isinstance(cell, list) and cell else [cell]


def _is_one_response(items: list[Any]) -> bool:
    """Whether a list holds the blocks or turns of one response. Messages of the assistant alone are alternatives."""
    if _are_turns(items):
        return any(each.get("role", each.get("from")) not in ("assistant", "gpt") for each in items)
    return _are_blocks(items)


def _is_wrapped(value: Any) -> bool:
    if not isinstance(value, dict):
        return _are_turns(value) or _are_blocks(value)
    return (
        is_message(value)
        or is_message(value.get("message"))
        or _are_turns(value.get("messages"))
        or _are_turns(value.get("output"))
        or _are_blocks(value.get("content"))
        or value.get("object") in ("response", "chat.completion")
        or _is_error(value)
    )


def _is_error(value: dict[str, Any]) -> bool:
    return isinstance(value.get("error"), dict) and value.keys() <= {"error", "type", "request_id"}


def _are_objects(value: Any) -> bool:
    return isinstance(value, list) and bool(value) and all(isinstance(each, dict) for each in value)


def _are_turns(value: Any) -> bool:
    return _are_objects(value) and all(is_message(each) or each.get("type") in _API_ITEMS for each in value)


def _are_blocks(value: Any) -> bool:
    return _are_objects(value) and all(_BLOCKS.get(str(each.get("type"))) in each for each in value)


def _are_choices(value: Any) -> bool:
    return _are_objects(value) and all(
        isinstance(each.get("message"), dict) or {"text", "finish_reason"} <= each.keys() for each in value
    )


def episode_of(item: Any, name: str) -> Episode:
    """One response. Its turns have their `TRACE` and `TRUNCATED` until `parted` has taken them.

    Raises:
        RowError: an object of an unknown shape, or token ids that do not continue each other.
    """
    if isinstance(item, str):
        return Episode([{"role": "assistant", "content": text(item, name)}])
    if is_empty(item) or (isinstance(item, dict) and _is_error(item)):
        return episode_of("", name)
    if isinstance(item, list):
        turns = [{"role": "assistant", "content": item}] if _are_blocks(item) else item
        return Episode(messages_of(turns, logged=True))
    if not isinstance(item, dict):
        return episode_of(str(item), name)
    if isinstance(item.get("output"), list):
        return _from_api(item)
    if speaker_of(item) or "tool_calls" in item:
        return episode_of([item if speaker_of(item) else {"role": "assistant", **item}], name)
    inner = first_column(item, ("messages", *ANSWER_TEXT, "message"))
    if inner is None:
        raise RowError(
            WRONG_TYPE,
            f"'{name}' is an object with the keys {', '.join(item):.200}: give the path of its text as "
            "columns.response",
        )
    return annotated(episode_of(item[inner], name), trace_of(item), is_truncated(item))


def annotated(episode: Episode, trace: str, truncated: bool) -> Episode:
    """The episode with what the log notes next to it. The trace is that of the assistant's last turn."""
    if not trace and not truncated:
        return episode
    turns = list(episode.turns)
    own = [index for index, turn in enumerate(turns) if turn["role"] == "assistant"]
    if trace and own:
        turns[own[-1]] = turns[own[-1]] | {TRACE: text(trace, "reasoning")}
    return replace(episode, turns=turns, truncated=episode.truncated or truncated)


def _from_api(response: dict[str, Any]) -> Episode:
    """NeMo Gym's `response`. Each model call's last item has that call's token ids, if the server returned them."""
    items = response["output"]
    if not all(isinstance(each, dict) for each in items):
        raise RowError(WRONG_TYPE, "'response.output' must be one list of the Responses API's items")
    truncated = (response.get("incomplete_details") or {}).get("reason") == "max_output_tokens"
    episode = Episode(messages_of(items, logged=True) if items else [], truncated=truncated)
    calls = [each for each in items if each.get("generation_token_ids")]
    if not calls:
        return episode
    prompt = calls[0].get("prompt_token_ids") or []
    seen, ids = list(prompt), []
    for number, call in enumerate(calls, start=1):
        read = call.get("prompt_token_ids") or []
        if not read or read[: len(seen)] != seen:
            raise RowError(
                NOT_CONTINUED,
                f"the prompt of call {number} does not begin with the last prompt and generation",
            )
        ids += [*(~each for each in read[len(seen) :]), *call["generation_token_ids"]]
        seen = [*read, *call["generation_token_ids"]]
    return replace(episode, prompt_token_ids=prompt, token_ids=ids)


def parted(context: list[Turn], episodes: Sequence[Episode]) -> tuple[list[Turn], list[Episode]]:
    """The prompt, and the episodes from the assistant's first turn to its last.

    Args:
        context: the turns before the episodes. A conversation may continue in an episode, as in NeMo Gym's files.
        episodes: at least one.

    Raises:
        RowError: no turn of the assistant answers a user, or the last call has failed.
    """
    context = _as_prompt(context)
    if context and context[-1]["role"] == "user" and all(map(_is_text, episodes)):
        return context, list(episodes)
    if context and context[-1]["role"] == "assistant" and context[-1:] == _as_prompt(episodes[0].turns):
        context = context[:-1]  # the conversation repeats the response
    prompts, responses = [], []
    for episode in episodes:
        repeats_prompt = _as_prompt(episode.turns[: len(context)]) == context
        turns = episode.turns if repeats_prompt else [*context, *episode.turns]
        asked = next((i for i, turn in enumerate(turns) if turn["role"] == "user"), len(turns))
        own = [i for i in range(max(asked, len(context)), len(turns)) if turns[i]["role"] == "assistant"]
        if not own:
            raise RowError(
                NO_ANSWER,
                "has no response: no turn of the assistant follows a user's message. If a column holds the "
                "response, name it as columns.response",
            )
        prompts.append(_as_prompt(turns[: own[0]]))
        responses.append(_finished(episode, turns[own[0] : own[-1] + 1]))
    if any(each != prompts[0] for each in prompts):
        raise RowError(WRONG_TYPE, "its responses begin with different prompts")
    return prompts[0], responses


def _is_text(episode: Episode) -> bool:
    return episode.is_plain and episode.turns[0]["role"] == "assistant"


def _as_prompt(turns: list[Turn]) -> list[Turn]:
    return [_without(turn, ("weight", TRACE, TRUNCATED)) for turn in turns]


def _without(turn: Turn, keys: Sequence[str]) -> Turn:
    return {key: value for key, value in turn.items() if key not in keys}


def _finished(episode: Episode, turns: list[Turn]) -> Episode:
    truncated = episode.truncated or TRUNCATED in turns[-1]
    turns = [_with_trace(turn, truncated and turn is turns[-1]) for turn in turns]
    is_silent = not turns[-1]["content"].strip() and "tool_calls" not in turns[-1]
    if is_silent and len(turns) > 1 and turns[-2]["role"] == "user" and episode.token_ids is None:
        raise RowError(FAILED_CALL, "the response to its last question is empty")
    return replace(episode, turns=turns, truncated=truncated)


def _with_trace(turn: Turn, truncated: bool) -> Turn:
    trace, content = turn.get(TRACE), turn["content"]
    if trace and not content.lstrip().startswith("<think>"):
        if content:
            content = f"<think>\n{trace}\n</think>\n\n{content.lstrip()}"
        elif truncated and "tool_calls" not in turn:
            content = f"<think>\n{trace}"
        else:
            content = f"<think>\n{trace}\n</think>\n"
    return _without(turn, (TRACE, TRUNCATED)) | {"content": content}
