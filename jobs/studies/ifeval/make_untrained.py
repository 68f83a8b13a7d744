"""Writes untrained.jsonl: 100 prompts for each of the five kinds of constraint that the training prompts lack.

The topics and requests are those of the validation prompts. All texts are model-written.
"""

from __future__ import annotations

import json
import tomllib
from pathlib import Path
from random import Random
from typing import Any

OUTPUT = Path(__file__).with_name("untrained.jsonl")
TEXTS = tomllib.loads((OUTPUT.parents[2] / "prompts/constraints.toml").read_text(encoding="utf-8"))
LANGUAGES = {"fr": "French", "de": "German", "es": "Spanish", "it": "Italian", "pt": "Portuguese"}
QUESTIONS = ("Would a child enjoy {}?", "Should I write my thesis on {}?", "Is there much to learn about {}?")
ANSWERS = '"My answer is yes.", "My answer is no.", "My answer is maybe."'
WORDINGS = {
    "keywords:letter_frequency": (
        'I want to count the letter "{letter}" {relation} {count} times.',
        "Let the letter {letter} occur {relation} {count} times.",
    ),
    "language:response_language": (
        "Reply in {language} only.",
        "I read nothing but {language}, so use that language throughout.",
    ),
    "detectable_format:multiple_sections": (
        'Divide it into {count} parts, headed "{word} 1", "{word} 2" and so on.',
        "I need {count} numbered sections. Each opens with {word} and its number, like {word} 1.",
    ),
    "detectable_format:constrained_response": (
        "Pick one of these replies: {answers}",
        "State your verdict in one of three ways: {answers}",
    ),
    "change_case:capital_word_frequency": (
        "Put {relation} {count} words in ALL CAPS.",
        "The number of fully capitalized words has to be {relation} {count}.",
    ),
}


def row(name: str, rng: Random) -> dict[str, Any]:
    """One prompt. About half of the counts are upper limits, so that neither long nor short responses are favoured."""
    kind, own = name.partition(":")[2], TEXTS["validation"]
    topic = rng.choice(" ".join(own["topics"].split()).split(", "))
    relation, letter = rng.choice(("at least", "less than")), rng.choice("bcfgmpw")
    count = rng.choice((3, 5, 8, 12) if kind == "letter_frequency" else (2, 3, 4))
    code, word = rng.choice(list(LANGUAGES)), rng.choice(("Section", "SECTION", "Part"))
    arguments: dict[str, dict[str, Any]] = {
        "letter_frequency": {"letter": letter, "let_frequency": count, "let_relation": relation},
        "response_language": {"language": code},
        "multiple_sections": {"section_spliter": word, "num_sections": count},
        "capital_word_frequency": {"capital_frequency": count, "capital_relation": relation},
    }
    request = rng.choice(QUESTIONS if kind == "constrained_response" else own["requests"]).format(topic)
    constraint = rng.choice(WORDINGS[name]).format(
        letter=letter, relation=relation, count=count, language=LANGUAGES[code], word=word, answers=ANSWERS
    )
    return {
        "messages": [{"role": "user", "content": f"{request} {constraint}"}],
        "topic": topic,
        "instruction_id_list": [name],
        "kwargs": [arguments.get(kind, {})],
    }


def rows() -> list[dict[str, Any]]:
    """Distinct prompts in which the kinds take turns."""
    rng, made = Random(0), dict[str, dict[str, Any]]()
    while len(made) < 100 * len(WORDINGS):
        new = row(list(WORDINGS)[len(made) % len(WORDINGS)], rng)
        made.setdefault(new["messages"][0]["content"], new)
    return list(made.values())


if __name__ == "__main__":
    OUTPUT.write_text("".join(json.dumps(each) + "\n" for each in rows()), encoding="utf-8")
