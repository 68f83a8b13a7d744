"""Writes the reward guide's database and questions into the working directory: python -m rayflow.demo_orders

All of it is synthetic. Every question has the rows that its query must return, and only a few have that query.
"""

from __future__ import annotations

import csv
import json
import random
import sqlite3
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

_VALUES: dict[str, tuple[str | int, ...]] = {
    "customer": ("Alice", "Bruno", "Chen", "Dana", "Emil", "Farah", "Goran", "Hana"),
    "product": ("laptop", "printer", "camera", "router", "monitor", "tablet"),
    "city": ("Paris", "Oslo", "Lima", "Cairo", "Tokyo", "Denver"),
    "year": (2020, 2021, 2022, 2023, 2024),
    "price": tuple(range(200, 900, 50)),
}
_ASKED = {
    "COUNT(*)": ("How many orders were {}?", "Count the orders that were {}."),
    "SUM(price)": ("What is the total price of the orders {}?", "How much did we earn from orders {}?"),
    "MAX(price)": ("What is the highest price of an order {}?", "What did the most expensive order {} cost?"),
    "MIN(price)": ("What is the lowest price of an order {}?", "What did the cheapest order {} cost?"),
    "AVG(price)": ("What is the average price of the orders {}?", "What did an order {} cost on average?"),
}
# Each condition's column, operator and words.
_CONDITIONS = (
    ("customer", "=", "placed by {}"),
    ("customer", "!=", "not placed by {}"),
    ("product", "=", "placed for a {}"),
    ("city", "=", "shipped to {}"),
    ("city", "!=", "shipped anywhere but {}"),
    ("year", "=", "placed in {}"),
    ("year", "<", "placed before {}"),
    ("year", ">", "placed after {}"),
    ("year", ">=", "placed in {} or later"),
    ("price", ">", "priced above {}"),
    ("price", "<", "priced below {}"),
)
_DATABASE, _NUM_ORDERS = "shop.db", 2000
# Each file's number of questions, and how many of them have a query.
_FILES = {"questions.csv": (600, 30), "test.csv": (100, 0)}


def _questions(database: sqlite3.Connection, rng: random.Random) -> Iterator[tuple[str, str, str]]:
    """A question, its query and its rows. No query comes twice, so no test question rewords a training question."""
    seen = set[tuple[str, ...]]()
    while True:
        selected, words, clauses = rng.choice(list(_ASKED)), [], []
        conditions = rng.sample(_CONDITIONS, rng.choice((1, 2, 2)))
        for column, operator, text in conditions:
            value = rng.choice(_VALUES[column])
            words.append(text.format(value))
            clauses.append(f"{column} {operator} {value!r}")
        query = f"SELECT {selected} FROM orders WHERE {' AND '.join(clauses)}"  # noqa: S608
        rows, key = database.execute(query).fetchall(), (selected, *sorted(clauses))
        if rows[0][0] and key not in seen and len({each[0] for each in conditions}) == len(conditions):
            seen.add(key)
            yield rng.choice(_ASKED[selected]).format(" and ".join(words)), query, json.dumps(rows)


def main() -> None:
    """The files are the same in every call."""
    if existing := [name for name in (_DATABASE, *_FILES) if Path(name).exists()]:
        raise SystemExit(f"{existing[0]} already exists. Run this command in an empty directory.")
    rng = random.Random(0)
    with closing(sqlite3.connect(_DATABASE)) as database:
        database.execute("CREATE TABLE orders (customer TEXT, product TEXT, city TEXT, year INT, price INT)")
        for _ in range(_NUM_ORDERS):
            cells = [rng.choice(each) for column, each in _VALUES.items() if column != "price"]
            database.execute("INSERT INTO orders VALUES (?, ?, ?, ?, ?)", (*cells, rng.randrange(100, 1000)))
        database.commit()
        questions = _questions(database, rng)
        for name, (num_rows, num_queries) in _FILES.items():
            with open(name, "w", encoding="utf-8", newline="") as file:
                writer = csv.writer(file, lineterminator="\n")
                writer.writerow(("question", "sql", "rows"))
                for number in range(num_rows):
                    question, query, rows = next(questions)
                    writer.writerow((question, query if number < num_queries else "", rows))
            print(f"{name}: {num_rows} questions, {num_queries} with a query")


if __name__ == "__main__":
    main()
