"""Collects an agent's episodes from an OpenAI-compatible server, as rows for `source: given`.

See rayflow/docs/evidence.md.

python collect.py SPLIT OUTPUT [--tasks N] [--episodes N] [--temperature T] [--url URL]
"""

from __future__ import annotations

import argparse
import json
import random
import re
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from typing import Any

import requests

SYSTEM = "You are a helpful assistant. Call the tools until you have the answer."
MAX_TURNS = 5
CITIES = re.findall(
    r"\w+", "Lisbon Oslo Kyoto Denver Perth Quito Accra Leeds Turin Pune Graz Tampa Busan Lyon Cusco Malmo"
)
KINDS = {"order": ("customer", "product"), "customer": (), "product": ("supplier",), "supplier": ()}
"""Each kind of record, and the kinds that it refers to."""
TOOLS = [
    {
        "type": "function",
        "function": {
            "name": f"get_{kind}",
            "description": f"Returns the {kind}'s {' and '.join(f'{other}_id' for other in others) or 'city'}.",
            "parameters": {
                "type": "object",
                "properties": {f"{kind}_id": {"type": "string"}},
                "required": [f"{kind}_id"],
            },
        },
    }
    for kind, others in KINDS.items()
]
# The held-out tasks have other records, and other wordings.
QUESTIONS = {
    "train": {
        "customer": [
            "Get order {}. Then get its customer, and tell me the customer's city.",
            "First look up order {}. Next, look up the customer who placed it. Which city do they live in?",
        ],
        "supplier": [
            "Get order {}. Then get its product, then the product's supplier, and tell me the supplier's city.",
            "First look up order {}. Next, look up the product in it, and its supplier. Which city is that in?",
        ],
    },
    "test": {
        "customer": ["Fetch order {}, and after that the customer behind it. What is their city?"],
        "supplier": [
            "Fetch order {}, after that its product, and finally who supplies it. What is their city?"
        ],
    },
}


@dataclass(frozen=True)
class Task:
    """A question that takes two or three calls, the records by id, and the city that answers it."""

    question: str
    records: dict[str, dict[str, str]]
    city: str


def make_task(split: str, number: int) -> Task:
    draw = random.Random(f"{split}-{number}")
    ids = {kind: f"{kind[0].upper()}{draw.randrange(100, 1000)}" for kind in KINDS}
    cities = dict(zip(("customer", "supplier"), draw.sample(CITIES, 2), strict=True))
    records = {
        ids[kind]: {f"{other}_id": ids[other] for other in others} or {"city": cities[kind]}
        for kind, others in KINDS.items()
    }
    asked = list(cities)[number % 2]
    return Task(draw.choice(QUESTIONS[split][asked]).format(ids["order"]), records, cities[asked])


def call_tool(task: Task, function: dict[str, str]) -> dict[str, str]:
    kind = function["name"].removeprefix("get_")
    try:
        key = str(json.loads(function["arguments"])[f"{kind}_id"])
    except (ValueError, KeyError, TypeError):
        return {"error": f"needs {kind}_id"}
    is_own = kind[:1].upper() == key[:1]
    return task.records[key] if is_own and key in task.records else {"error": "not found"}


def run_episode(task: Task, complete: Callable[[list[dict[str, Any]]], dict[str, Any]]) -> dict[str, Any]:
    """The reward is 1 if the last message names the right city and no other."""
    messages: list[dict[str, Any]] = [
        {"role": "system", "content": SYSTEM},
        {"role": "user", "content": task.question},
    ]
    named: list[str] = []
    for _ in range(MAX_TURNS):
        reply = complete(messages)
        calls, text = reply.get("tool_calls") or [], reply.get("content") or ""
        messages.append({"role": "assistant", "content": text, **({"tool_calls": calls} if calls else {})})
        if not calls:
            named = [city for city in CITIES if city in text]
            break
        for call in calls:
            result = json.dumps(call_tool(task, call["function"]))
            messages.append({"role": "tool", "tool_call_id": call["id"], "content": result})
    return {"messages": messages, "tools": TOOLS, "reward": float(named == [task.city])}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("split", choices=list(QUESTIONS))
    parser.add_argument("output")
    parser.add_argument("--tasks", type=int, default=40)
    parser.add_argument("--episodes", type=int, default=1, help="for each task")
    parser.add_argument("--temperature", type=float, default=0.0)
    parser.add_argument("--url", default="http://127.0.0.1:8000/v1")
    parser.add_argument("--model", help="default: the server's first")
    options = parser.parse_args()
    model = options.model or requests.get(f"{options.url}/models", timeout=60).json()["data"][0]["id"]

    def one(index: int) -> dict[str, Any]:
        def complete(messages: list[dict[str, Any]]) -> dict[str, Any]:
            # No seed: with one, vLLM's CPU build crashes when it splits a prompt between two steps.
            sampling = {"temperature": options.temperature, "max_tokens": 80}
            body = {"model": model, "messages": messages, "tools": TOOLS, **sampling}
            response = requests.post(f"{options.url}/chat/completions", json=body, timeout=600)
            response.raise_for_status()
            return response.json()["choices"][0]["message"]

        return run_episode(make_task(options.split, index // options.episodes), complete)

    total, successes = options.tasks * options.episodes, 0.0
    with ThreadPoolExecutor(64) as pool, open(options.output, "w", encoding="utf-8") as file:
        for done, row in enumerate(pool.map(one, range(total)), start=1):
            file.write(json.dumps(row) + "\n")
            successes += row["reward"]
            print(f"\r{successes:.0f} of {done} episodes succeeded; {total - done} to go", end="", flush=True)
    print()


if __name__ == "__main__":
    main()
