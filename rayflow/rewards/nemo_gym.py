"""The `/verify` route of NeMo Gym's resources servers: one response a request, in the form of OpenAI's Responses API.

    POST <url>   {<the row's columns>, "responses_create_params": {"input": [..]}, "response": {"output": [..], ..}}
    200          {"reward": 1.0, ..}

Servers that need a session (`/seed_session`) or tool calls are not supported.

The target is sent as `expected_answer`, unless the row has that column. A result with `mask_sample` fails the row.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from rayflow.core.rows import SOURCE_COLUMN, TYPED_COLUMN, Prompt
from rayflow.errors import RewardError
from rayflow.models.chat.tool_use import tool_use_of

PARAMETERS = "responses_create_params"


def verify_request(prompt: Prompt, response: str) -> dict[str, Any]:
    """The body for one response."""
    if tool_use_of(prompt.metadata):
        raise RewardError(
            "protocol nemo_gym cannot send tool calls. Use the reward 'tool_call' for rows with tools"
        )
    columns = {
        name: value for name, value in prompt.columns.items() if name not in (SOURCE_COLUMN, TYPED_COLUMN)
    }
    given = columns.get(PARAMETERS)
    turns = list(prompt.messages) if prompt.prompt is None else [{"role": "user", "content": prompt.prompt}]
    message = {
        "id": "msg_0",
        "type": "message",
        "role": "assistant",
        "status": "completed",
        "content": [{"type": "output_text", "text": response, "annotations": []}],
    }
    return {
        # The prompt's own column is not kept as metadata, and servers ask for it by one of these names.
        "question": prompt.question,
        "prompt": prompt.question,
        **({} if prompt.target is None else {"expected_answer": prompt.target}),
        **columns,
        PARAMETERS: {**(given if isinstance(given, dict) else {}), "input": turns},
        "response": {
            "id": f"resp_{prompt.prompt_id}",
            "object": "response",
            "created_at": 0,
            "model": "policy",
            "output": [message],
            "parallel_tool_calls": False,
            "tool_choice": "none",
            "tools": [],
        },
    }


def verified_reward(answer: Any, excerpt: Callable[[Any], str]) -> Any:
    """The reward in a server's answer; `excerpt` shortens and redacts an answer for a message.

    Raises:
        RewardError: there is none, or the server marks it as its own failure.
    """
    if not isinstance(answer, dict) or "reward" not in answer:
        raise RewardError(f"the reward server's reply has no 'reward': {excerpt(answer)}")
    if answer.get("mask_sample"):
        reason = answer.get("failure_reason") or answer.get("failure_kind") or "no reason given"
        raise RewardError(f"the reward server could not verify the response: {str(reason)[:200]}")
    return answer["reward"]
