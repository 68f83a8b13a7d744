"""Writes the verifier demo's prompts: python jobs/prompts/make_instructions.py

A prompt is a request about a topic, with one constraint: a title or a first word. The held-out prompts share no topic,
request, first word or wording of a constraint with the training prompts. All texts are model-written; none is IFEval's.
"""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any, NamedTuple

TITLE = "detectable_format:title"
FIRST_WORD = "length_constraints:nth_paragraph_first_word"


class Split(NamedTuple):
    topics: str
    requests: tuple[str, ...]
    wordings: dict[str, tuple[str, ...]]
    first_words: tuple[str, ...]


# The model must meet a training constraint now and then, or there is no response to learn from.
TRAIN = Split(
    topics="""
    a lighthouse, a glacier, a bakery, a violin, a volcano, a bicycle, a library, a waterfall, an owl, a desert, a
    telescope, a garden, a submarine, a castle, a dolphin, a thunderstorm, a museum, a windmill, a coral reef, a
    train, a candle, a rainforest, a lantern, a market, a bridge, a penguin, a campfire, a piano, an orchard, a
    river, a kite, an elephant, a harbor, a cave, a comet, a beehive, a cathedral, a canoe, a snowstorm, a teapot, a
    wolf, a vineyard, a clock, an island, a tractor, a butterfly, a theater, a meadow
    """,
    requests=(
        "Describe {} in one sentence.",
        "In one sentence explain what makes {} special.",
        "Tell me in a single sentence what {} is like.",
        "Write one sentence about {}.",
        "What is {}? Answer in one sentence.",
    ),
    wordings={
        TITLE: (
            "Your answer needs <<{title}>> as its headline.",
            "Open by naming it <<A Look at {title}>>.",
            "Begin with <<{title}>> and go on from there.",
        ),
        FIRST_WORD: (
            'Begin your answer with "{word}".',
            'Your first word must be "{word}".',
            "The sentence has to begin with {word}.",
        ),
    },
    first_words=("Imagine", "Today", "Honestly", "Suddenly", "Sometimes", "Naturally", "Once", "Remember"),
)
HELD_OUT = Split(
    topics="""
    a canyon, a guitar, a hospital, a tiger, a rainbow, a farm, an airport, a pyramid, a whale, a forest, a camera,
    a tornado, a stadium, a parrot, a lake, a rocket, a village, a mountain, a horse, a restaurant, a fountain, a
    sailboat, a spider, a beach, a skyscraper, a drum, a jungle, a turtle, a carnival, a sunrise, a factory, an
    eagle, a swamp, a robot, a school, a cactus, a palace, a fox, a tunnel, a balloon, a prairie, a shark, a
    cottage, a galaxy, a zoo, an iceberg, a temple, a squirrel
    """,
    requests=(
        "Give a one-sentence description of {}.",
        "Explain what {} is, in just one sentence.",
        "Give a one-line definition of {}.",
        "Using a single sentence, say what {} looks like.",
    ),
    wordings={
        TITLE: (
            "Give it the title <<All About {title}>>.",
            "Use <<{title}>> as a heading.",
            "Put the label <<{title}>> in front.",
        ),
        FIRST_WORD: (
            'Start with the word "{word}".',
            'Make "{word}" the opening word.',
            'It should start with "{word}".',
        ),
    },
    first_words=("Typically", "Basically", "Essentially", "Generally", "Traditionally"),
)


def rows(split: Split) -> list[dict[str, Any]]:
    """One row for each topic; constraints, wordings, requests and first words take turns."""
    names, made = list(split.wordings), []
    for index, topic in enumerate(" ".join(split.topics.split()).split(", ")):
        name, turn = names[index % len(names)], index // len(names)
        request, wording, word = (
            each[turn % len(each)] for each in (split.requests, split.wordings[name], split.first_words)
        )
        noun = topic.partition(" ")[2]
        prompt = f"{request.format(topic)} {wording.format(word=word, title=f'the {noun}'.title())}"
        arguments = {"num_paragraphs": 1, "nth_paragraph": 1, "first_word": word}
        made.append(
            {
                "messages": [{"role": "user", "content": prompt}],
                "topic": noun,
                "instruction_id_list": [name],
                "kwargs": [arguments if name == FIRST_WORD else {}],
            }
        )
    return made


if __name__ == "__main__":
    for part, split in (("train", TRAIN), ("eval", HELD_OUT)):
        lines = "".join(json.dumps(row) + "\n" for row in rows(split))
        Path(__file__).with_name(f"instructions-{part}.jsonl").write_text(lines, encoding="utf-8")
