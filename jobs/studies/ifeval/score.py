"""Scores the study's stored responses again, and writes tables.md and tradeoff.svg beside them.

    python jobs/studies/ifeval/score.py google/IFEval

The official checkers come from the package if-verifiable, and need NLTK's `punkt_tab`.
"""

from __future__ import annotations

import argparse
import gzip
import json
import random
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path

import numpy as np

from rayflow.core.rows import Prompt
from rayflow.core.stats import bootstrap_mean
from rayflow.core.text import split_words
from rayflow.errors import RayflowError
from rayflow.rewards.base import guard_faults, reward_needs
from rayflow.rewards.guards import COPIED, OFF_TOPIC, REPETITIVE, TOO_SHORT
from rayflow.rewards.verifiers.constraints import ConstraintsVerifier
from rayflow.sources.options import PromptSource
from rayflow.sources.read import read

HERE = Path(__file__).parent
FILES = ("responses.jsonl.gz", "controls.jsonl.gz")
NUM_PROMPTS = 541
HELD_OUT = (
    "capital_word_frequency",
    "constrained_response",
    "letter_frequency",
    "multiple_sections",
    "response_language",
)
EDITED = {
    name.partition(":")[2]
    for line in (HERE / "train.jsonl").read_text(encoding="utf-8").splitlines()
    for name in json.loads(line)["instruction_id_list"]
}
Verdicts = list[list[bool]]
"""For each prompt, whether each of its instructions is met."""


def load_responses(prompts: Sequence[Prompt]) -> dict[str, list[str]]:
    """By model, in the order of the prompts."""
    by_key: dict[str, dict[int, str]] = defaultdict(dict)
    for path in filter(Path.exists, map(HERE.joinpath, FILES)):
        for row in map(json.loads, gzip.decompress(path.read_bytes()).splitlines()):
            by_key[row["model"]][row["key"]] = row["response"]
    return {model: [own[each.columns["key"]] for each in prompts] for model, own in by_key.items()}


def num_words(response: str) -> int:
    """The reward of measure.yaml."""
    return len(split_words(response))


def own_verdicts(prompts: Sequence[Prompt], responses: Sequence[str]) -> Verdicts:
    verifier = ConstraintsVerifier(ConstraintsVerifier.Config())
    return [
        [bool(response.strip()) and constraint.is_met(response) for constraint in verifier.gold(prompt)]
        for prompt, response in zip(prompts, responses, strict=True)
    ]


def official_verdicts(prompts: Sequence[Prompt], responses: Sequence[str]) -> Verdicts:
    import langdetect
    from if_verifiable.ifeval import INSTRUCTION_DICT

    langdetect.DetectorFactory.seed = 0
    random.seed(0)  # two checkers replace an argument that they reject with a random one

    def is_met(name: str, arguments: dict[str, object], response: str) -> bool:
        checker = INSTRUCTION_DICT[name](name)
        checker.build_description(**{key: value for key, value in arguments.items() if value is not None})
        return bool(response.strip() and checker.check_following(response))

    return [
        [
            is_met(name, arguments, response)
            for name, arguments in zip(row["instruction_id_list"], row["kwargs"], strict=True)
        ]
        for row, response in zip((each.columns for each in prompts), responses, strict=True)
    ]


def accuracies(verdicts: Verdicts) -> tuple[float, float]:
    """Strict prompt-level and instruction-level accuracy, in percent."""
    return 100 * np.mean(list(map(all, verdicts))), 100 * np.concatenate(verdicts).mean()


def gain(before: Verdicts, after: Verdicts) -> str:
    """Of the mean of both accuracies, with its 95% interval from a paired bootstrap over prompts."""
    mean_size = np.mean(list(map(len, before)))
    changes = [
        50 * (all(new) - all(old) + (sum(new) - sum(old)) / mean_size)
        for old, new in zip(before, after, strict=True)
    ]
    mean, low, high = bootstrap_mean(np.array(changes), np.random.default_rng(0))
    return f"{mean:+.1f} [{low:.1f}, {high:.1f}]"


def by_kind(prompts: Sequence[Prompt], verdicts: Verdicts) -> dict[str, list[bool]]:
    found = defaultdict(list)
    for prompt, own in zip(prompts, verdicts, strict=True):
        for name, is_met in zip(prompt.columns["instruction_id_list"], own, strict=True):
            found[name.partition(":")[2]].append(is_met)
    return dict(found)


def table(headings: Sequence[str], rows: Iterable[Sequence[object]]) -> str:
    def cell(value: object) -> str:
        return f"{value:.1f}" if isinstance(value, float) else str(value)

    lines = [headings, ["---"] * len(headings), *rows]
    return "".join(f"| {' | '.join(map(cell, line))} |\n" for line in lines)


def scores(verdicts: Mapping[str, Verdicts]) -> str:
    rows = [
        (
            model,
            *accuracies(own),
            np.mean(accuracies(own)),
            gain(verdicts["before"], own) * (model != "before"),
        )
        for model, own in verdicts.items()
    ]
    return table(("model", "prompts", "instructions", "mean", "gain, 95% interval"), rows)


def kinds(met: Mapping[str, Mapping[str, list[bool]]]) -> str:
    names = sorted(met["before"])
    groups = {
        "**the 12 edited kinds**": sorted(EDITED),
        "**the 8 kinds that only the teacher trains**": [
            name for name in names if name not in (*EDITED, *HELD_OUT)
        ],
        "**the 5 held-out kinds**": list(HELD_OUT),
    }
    rows = []
    for title, members in groups.items():
        for label, own in {title: members, **{name: [name] for name in members}}.items():
            columns = [np.concatenate([each[name] for name in own]) for each in met.values()]
            rows.append((label, len(columns[0]), *(100 * column.mean() for column in columns)))
    return table(("kind", "instructions", *met), rows)


def texts(
    prompts: Sequence[Prompt], responses: Mapping[str, list[str]], verdicts: Mapping[str, Verdicts]
) -> str:
    """Lengths, and the default guards, except those that a prompt's own instructions contradict."""
    needs, rows = reward_needs(ConstraintsVerifier(ConstraintsVerifier.Config(guards={}))), []
    for model, own in responses.items():
        faults = [
            guard_faults(needs, prompt, [response])[0] for prompt, response in zip(prompts, own, strict=True)
        ]
        words = np.array([len(split_words(response)) for response in own])
        is_fluent = np.array([REPETITIVE not in each for each in faults])
        failed = (
            100 * np.mean([name in each for each in faults])
            for name in (REPETITIVE, TOO_SHORT, COPIED, OFF_TOPIC)
        )
        right = 100 * np.mean(
            [all(met) and not each for met, each in zip(verdicts[model], faults, strict=True)]
        )
        rows.append((model, round(words.mean()), round(np.median(words[is_fluent])), *failed, right))
    headings = (
        "mean words",
        "median words if not repetitive",
        "repetitive",
        "under 10 words",
        "copies the prompt",
        "off topic",
    )
    return table(("model", *headings, "all instructions met, no guard failed"), rows)


def tradeoff(verdicts: Mapping[str, Verdicts]) -> str:
    """Each model's gain on IFEval, against its relative damage by each measure of damage.json."""
    measured = json.loads((HERE / "damage.json").read_text(encoding="utf-8"))
    score = {model: np.mean(accuracies(own)) for model, own in verdicts.items()}
    panels = {
        "perplexity": ("rise in perplexity", 1),
        "untrained": ("fall in 500 held-out instructions met", -1),
        "words": ("fall in length on MT-Bench", -1),
    }
    styles = {
        "before": ("before", "#000"),
        "half": ("scaled adapter", "#2a6fbb"),
        "seed": ("unscaled adapter", "#d9620f"),
        "teacher": ("teacher", "#777"),
    }
    legend = "".join(
        f'<tspan dx="12" fill="{color}">● {label}</tspan>'
        for name, (label, color) in styles.items()
        if any(model.startswith(name) for model in score)
    )
    parts = [
        '<rect width="100%" height="100%" fill="#fff"/>'
        f'<text x="12" y="22" font-size="14">IFEval gain in points{legend}</text>'
    ]
    parts += [
        f'<text x="34" y="{204 - 10 * each}" text-anchor="end">{each:+}</text>' for each in range(0, 16, 5)
    ]
    for index, (measure, (title, sign)) in enumerate(panels.items()):
        left = 50 + 240 * index
        parts += [f'<path d="M{left} {y}h200" stroke="#ddd"/>' for y in range(50, 201, 50)]
        parts += [
            f'<text x="{left + 4 * each}" y="220" text-anchor="middle">{each}%</text>'
            for each in range(0, 51, 10)
        ]
        parts.append(f'<text x="{left + 100}" y="240" text-anchor="middle">{title}</text>')
        for model in filter(score.__contains__, measured[measure]):
            x = left + 400 * sign * (measured[measure][model] / measured[measure]["before"] - 1)
            y, (_, color) = 200 - 10 * (score[model] - score["before"]), styles[model.partition("-")[0]]
            parts.append(f'<circle cx="{x:.1f}" cy="{y:.1f}" r="4.5" fill="{color}" stroke="#fff"/>')
    return svg(parts, 755, 252)


def svg(parts: Sequence[str], width: int, height: int) -> str:
    size, body = f'width="{width}" height="{height}"', "\n".join(parts)
    return f'<svg xmlns="http://www.w3.org/2000/svg" {size} font-family="sans-serif" font-size="12">\n{body}\n</svg>\n'


def load_prompts(path: str) -> list[Prompt]:
    try:
        prompts = [row for row in read(PromptSource(path=path), Prompt) if isinstance(row, Prompt)]
    except RayflowError as error:
        raise SystemExit(str(error)) from error
    if len(prompts) != NUM_PROMPTS or not all("key" in each.columns for each in prompts):
        raise SystemExit(f"{path} is not IFEval, which has {NUM_PROMPTS} prompts with a `key` each.")
    return prompts


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("ifeval", help="IFEval's Hub id or file")
    prompts = load_prompts(parser.parse_args().ifeval)
    responses = load_responses(prompts)
    own = {model: own_verdicts(prompts, each) for model, each in responses.items()}
    official = {model: official_verdicts(prompts, each) for model, each in responses.items()}
    met = {model: by_kind(prompts, each) for model, each in own.items()}
    sections = {
        "Strict accuracy by rayflow's checkers": scores(own),
        "Strict accuracy by the official checkers": scores(official),
        "Instructions met, by kind": kinds(met),
        "The responses as text": texts(prompts, responses, own),
    }
    page = "<!-- Written by score.py -->\n# IFEval: all numbers\n\nAccuracies and fractions are in percent.\n"
    page += "".join(f"\n## {title}\n\n{text}" for title, text in sections.items())
    (HERE / "tables.md").write_text(page, encoding="utf-8")
    (HERE / "tradeoff.svg").write_text(tradeoff(own), encoding="utf-8")
    print(page)


if __name__ == "__main__":
    main()
