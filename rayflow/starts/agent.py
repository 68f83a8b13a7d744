"""The sample task of `rayflow init --tools`: a synthetic table of orders, and questions about it."""

from __future__ import annotations

import json
import random
from collections.abc import Iterator
from itertools import product
from typing import NamedTuple

MODEL = "ibm-granite/granite-4.0-350m"
NUM_HELD_OUT = 60
_CITIES = ("Berlin", "Cairo", "Denver", "Lagos", "Lima", "Madrid", "Mumbai", "Osaka", "Oslo", "Perth")
_PRODUCTS = ("camera", "headset", "keyboard", "laptop", "monitor", "printer", "router", "tablet")
_STATUSES = ("open", "shipped", "returned")


class Order(NamedTuple):
    """A row of orders.csv."""

    id: int
    city: str
    product: str
    status: str
    quantity: int


def sample_files() -> tuple[str, list[str]]:
    """The text of orders.csv, and the lines of the prompts in a fixed, shuffled order."""
    rng = random.Random(0)  # noqa: S311
    orders = [
        Order(number, rng.choice(_CITIES), rng.choice(_PRODUCTS), rng.choice(_STATUSES), rng.randint(1, 40))
        for number in range(1001, 3001)
    ]
    table = "".join(",".join(map(str, row)) + "\n" for row in (Order._fields, *orders))
    lines = [
        json.dumps({"messages": [{"role": "user", "content": question}], "target": str(answer)}) + "\n"
        for question, answer in _questions(orders)
    ]
    rng.shuffle(lines)
    return table, lines


def _questions(orders: list[Order]) -> Iterator[tuple[str, int]]:
    for city, item in product(_CITIES, _PRODUCTS):
        sizes = [each.quantity for each in orders if (each.city, each.product) == (city, item)]
        yield f"How many {item} orders came from {city}?", len(sizes)
        yield f"How many {item}s did {city} order in total?", sum(sizes)
        for status in _STATUSES:
            found = [
                each for each in orders if (each.city, each.product, each.status) == (city, item, status)
            ]
            yield f"How many {item} orders from {city} are {status}?", len(found)
