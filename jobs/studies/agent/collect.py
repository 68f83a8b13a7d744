"""Collects an agent's episodes from an OpenAI-compatible server, as rows for `source: given`. See README.md.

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

SYSTEM = "Look facts up with the tools, one call at a time. Then answer in one sentence."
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
            "description": f"Look up a {kind}.",
            "parameters": {"type": "object", "properties": {"id": {"type": "string"}}, "required": ["id"]},
        },
    }
    for kind in KINDS
]
# The held-out tasks have other records, and other wordings.
QUESTIONS = {
    "train": {
        "customer": [
            "In which city does the customer of order {} live?",
            "Find the city of order {}'s customer.",
        ],
        "supplier": [
            "In which city is the supplier of the product in order {}?",
            "Find the city of the supplier whose product is in order {}.",
        ],
    },
    "test": {
        "customer": ["Order {} was placed by a customer. What is their city?"],
        "supplier": ["Order {} holds a product. What city is that product's supplier in?"],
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
    try:
        key = str(json.loads(function["arguments"])["id"])
    except (ValueError, KeyError, TypeError):
        return {"error": "needs an id"}
    is_own = function["name"].removeprefix("get_")[:1].upper() == key[:1]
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
            sampling = {"temperature": options.temperature, "max_tokens": 48}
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
