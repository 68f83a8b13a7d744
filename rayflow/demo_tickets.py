"""Writes the guides' support tickets into the working directory: python -m rayflow.demo_tickets

The tickets are synthetic. They combine model-written sentences, and some fit two teams.
"""

from __future__ import annotations

import csv
import random
from collections.abc import Sequence
from itertools import count
from pathlib import Path

_PRODUCTS = ("laptop", "printer", "camera", "router", "monitor", "tablet", "headset", "keyboard")
_GREETINGS = ("", "", "", "Hello. ", "Hi there. ", "Good morning. ")
_ENDINGS = ("", "", "", " Please help.", " Thanks.", " This is urgent.", " Any advice?")
_SENTENCES = {
    "Billing": (
        "You charged my card twice for the {}.",
        "I need an invoice for the {} that I bought.",
        "The price of the {} was higher than advertised.",
        "My payment for the {} was declined.",
        "The discount code was not applied to my {}.",
        "Can I pay for the {} in monthly instalments?",
        "The receipt for my {} shows the wrong tax.",
        "There is an extra fee on the bill for my {}.",
        "I paid for express shipping, but the {} came late.",
    ),
    "Delivery": (
        "The {} that I ordered last week has not arrived.",
        "The tracking number of my {} shows no updates.",
        "The courier left my {} at the wrong house.",
        "Could you ship the {} to my office instead?",
        "The parcel with my {} is stuck in customs.",
        "When will the {} leave your warehouse?",
        "Nobody was home when the driver brought the {}.",
        "I paid for express shipping, but the {} came late.",
        "The {} arrived with a crack in its case.",
    ),
    "Login": (
        "I forgot the password of my {} account.",
        "The {} app says that my account is locked.",
        "The verification code for the {} app never arrives.",
        "The reset link for my {} account has expired.",
        "Somebody else has signed in to my {} account.",
        "How do I change my username in the {} app?",
        "The {} app signs me out every few minutes.",
        "My {} freezes whenever I try to sign in.",
    ),
    "Repairs": (
        "My {} does not turn on any more.",
        "The {} gets very hot after a few minutes.",
        "My {} makes a loud buzzing noise.",
        "I spilled coffee over my {} this morning.",
        "A button has fallen off my {}.",
        "The power socket of my {} is loose.",
        "My {} keeps restarting by itself.",
        "The {} arrived with a crack in its case.",
        "My {} freezes whenever I try to sign in.",
    ),
    "Returns": (
        "I would like to send the {} back.",
        "Where can I print a return label for the {}?",
        "I changed my mind and no longer want the {}.",
        "Can I exchange the {} for a different model?",
        "The {} was a gift, and I already have one.",
    ),
    "Sales": (
        "We need a quote for fifty units of the {}.",
        "Which {} would you recommend for a school?",
        "Will the new {} be in stock next month?",
        "Could somebody show our company the new {}?",
        "We would like to become a reseller of your {}.",
    ),
}
_TEAMS = ("Billing", "Delivery", "Login", "Repairs")
# Each file's number of rows, and the teams that get its tickets in turn.
_FILES = {
    "tickets.csv": (200, _TEAMS),
    "new.csv": (50, (*_TEAMS, *_TEAMS, "Returns")),
    "days/2026-11-16.csv": (40, _TEAMS),
    "days/2026-11-17.csv": (100, (*_TEAMS, *["Returns"] * 8)),
    "days/2026-11-18.csv": (0, ()),
    "days/2026-11-19.csv": (100, (*_TEAMS, *["Sales"] * 8)),
    # The 20th has no file, to show a failed night.
    "days/2026-11-21.csv": (0, ()),
    "days/2026-11-22.csv": (0, ()),
}


def _unseen_message(sentences: Sequence[str], seen: set[str], rng: random.Random) -> str:
    while True:
        sentence = rng.choice(sentences).format(rng.choice(_PRODUCTS))
        if (message := rng.choice(_GREETINGS) + sentence + rng.choice(_ENDINGS)) not in seen:
            seen.add(message)
            return message


def main() -> None:
    """The files are the same in every call. `new.csv` has no column `Team`."""
    if existing := [name for name in _FILES if Path(name).exists()]:
        raise SystemExit(f"{existing[0]} already exists. Run this command in an empty directory.")
    Path("days").mkdir(exist_ok=True)
    rng, numbers, seen = random.Random(0), count(1001), set[str]()
    for name, (num_rows, teams) in _FILES.items():
        labels = [teams[row % len(teams)] for row in range(num_rows)]
        rng.shuffle(labels)
        rows = [(str(next(numbers)), _unseen_message(_SENTENCES[team], seen, rng), team) for team in labels]
        num_columns = 2 if name == "new.csv" else 3
        with open(name, "w", encoding="utf-8", newline="") as file:
            writer = csv.writer(file, lineterminator="\n")
            writer.writerows(row[:num_columns] for row in [("Ticket", "Message", "Team"), *rows])
        print(f"{name}: {num_rows} rows")


if __name__ == "__main__":
    main()
