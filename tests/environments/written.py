"""Episodes and their rows, written without an engine."""

import json

import numpy as np

from rayflow.core.rows import FAILED, Answered
from rayflow.environments.episode import EpisodeStart, SampledEpisode, episode_columns
from rayflow.models.chat.tool_calls import ParsedTurn, ToolCall

START = EpisodeStart([{"type": "function", "function": {"name": "run_sql"}}], " The table is singer.")


def episode(answer="", *results, ending="answer", query="SELECT 1"):
    """A call for each result, which may be an exception. An answer of None is one more call."""
    made, calling = SampledEpisode(ending=ending), ParsedTurn("", (ToolCall("run_sql", {"query": query}),))
    for result in results:
        if isinstance(result, Exception):
            made.errors.append(f"run_sql: {type(result).__name__}: {result}")
            result = str({"error": str(result)})
        made.turns += [calling.message(), {"role": "tool", "name": "run_sql", "content": result}]
    made.turns.append((calling if answer is None else ParsedTurn(answer)).message())
    made.num_calls = len(results) + made.has_failed
    made.errors += [f"{ending}: it went wrong"] if made.has_failed else []
    return made


def columns(*episodes):
    """Each has three sampled tokens, and five that were only read."""
    reasons = {"answer": "stop", "max_turns": "length", "max_tokens": "length"}
    return episode_columns(START, episodes) | {
        "responses": tuple("" if each.has_failed else each.turns[-1]["content"] for each in episodes),
        "finish_reasons": tuple(reasons.get(each.ending, FAILED) for each in episodes),
        "token_ids": (np.array([1, 1, *[~2] * 5, 1], np.int32),) * len(episodes),
    }


def answered(number, own, reward=0.0, **metadata):
    stored = columns(own)
    del stored["episode_start"]
    return Answered(
        prompt_id=str(number),
        prompt=None,
        messages=({"role": "user", "content": f"How many singers live in town{number}?"},),
        target=None,
        metadata=json.dumps(metadata),
        rewards=np.array([reward]),
        **stored,
    )
