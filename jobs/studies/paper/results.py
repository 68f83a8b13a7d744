"""Writes tables.md and betas.svg: python -m jobs.studies.paper.results RESPONSES TEST_PROMPTS"""

from __future__ import annotations

import gzip
import json
import sys
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import numpy as np

from jobs.studies.webnlg import measures
from rayflow.config.study import StudyConfig
from rayflow.core.stats import t_quantile
from rayflow.study.configs import load_study
from rayflow.training.search import rate_text

COLUMNS = ("ranker's win rate", "chrF++", "names all entities", "invents", "repeats", "words")
# Each claim: the rows that it says are better, and their rivals.
CLAIMS = {
    "RSO beats plain samples": ("rso", "plain"),
    "RSO beats top-k": ("rso", "top-k"),
    "RSO beats people's pairs": ("rso rso-hinge rso-hinge-norm", "direct direct-hinge direct-hinge-norm"),
    "Plain samples beat people's pairs": (
        "plain plain-hinge plain-hinge-norm",
        "direct direct-hinge direct-hinge-norm",
    ),
    "RSO beats RAFT": ("rso", "raft"),
    "RSO beats ReST": ("rso", "rest"),
    "Hinge-norm beats hinge": (
        "rso-hinge-norm plain-hinge-norm direct-hinge-norm",
        "rso-hinge plain-hinge direct-hinge",
    ),
    "Beta 0.5 beats 0.05 and 5": ("rso", "beta-low beta-high"),
    "RS-DPO beats best against worst, good reward model": ("rs-dpo-good", "best-worst-good"),
    "RS-DPO beats best against worst, weak reward model": ("rs-dpo-weak", "best-worst-weak"),
    "Ours: SFT and DPO beat DPO alone": ("recipe", "rso"),
    "Ours: more prompts beat more candidates": ("recipe-wide", "recipe"),
}
BETAS = {"top-k": "0 (top-k)", "beta-low": "0.05", "rso": "0.5", "beta-high": "5", "plain": "∞ (plain)"}


@dataclass(frozen=True)
class Scores:
    """For each row and for "sft": [seeds, prompts, COLUMNS]."""

    values: dict[str, np.ndarray]

    def difference(self, first: str, second: str, column: int) -> tuple[float, float, float]:
        """Of the means of two lists of rows, with a 95% interval over prompts and seeds.

        Every training is assumed to vary with its seed as much as the rows with several seeds do on average.
        """
        repeated = [each[..., column].mean(1) for each in self.values.values() if len(each) > 1]
        of_a_seed, freedom = (
            np.mean([each.var(ddof=1) for each in repeated]),
            sum(len(each) - 1 for each in repeated),
        )
        weights = {
            row: sign / len(side) for sign, side in ((1, first.split()), (-1, second.split())) for row in side
        }
        paired = np.sum(
            [weight * self.values[row][..., column].mean(0) for row, weight in weights.items()], axis=0
        )
        seeds = of_a_seed * sum(
            weight**2 / len(self.values[row]) for row, weight in weights.items() if row != "sft"
        )
        prompts = paired.var(ddof=1) / len(paired)
        variance, mean = seeds + prompts, float(paired.mean())
        half = t_quantile(variance**2 / (seeds**2 / freedom + prompts**2 / (len(paired) - 1))) * variance**0.5
        return mean, mean - half, mean + half


def measured(text: str, win: float, prompt: dict[str, Any]) -> list[float]:
    """The COLUMNS of one response."""
    facts = prompt["triples"], prompt["references"]
    flags = measures.all_entities(text, *facts), measures.invents(text, *facts), measures.repeats(text)
    return [
        100 * win,
        measures.balanced_chrf(text, facts[1]),
        *(100 * flag for flag in flags),
        len(text.split()),
    ]


def scores_of(models: list[dict[str, Any]], prompts: dict[str, Any]) -> Scores:
    values: dict[str, list[Any]] = {}
    for model in models:
        own = [
            measured(text, model["wins"][key], prompts[key])
            for key, text in sorted(model["responses"].items())
        ]
        values.setdefault(model["method"], []).append(own)
    return Scores({name: np.array(each) for name, each in values.items()})


def with_interval(mean: float, low: float, high: float) -> str:
    return f"{mean:+.1f} [{low:.1f}, {high:.1f}]"


def verdict(mean: float, low: float, high: float) -> str:
    word = "**reproduced**" if low > 0 else "**reversed**" if high < 0 else "too close to tell"
    return f"{word}: {with_interval(mean, low, high)}"


def table(title: str, headings: list[str], rows: list[list[str]]) -> str:
    lines = (f"| {' | '.join(cells)} |\n" for cells in (headings, ["---"] * len(headings), *rows))
    return f"## {title}\n\n{''.join(lines)}\n"


def tables(config: StudyConfig, models: list[dict[str, Any]], scores: Scores) -> str:
    def cells(name: str) -> list[str]:
        win, chrf, *others = (f"{each:.1f}" for each in scores.values[name].mean((0, 1)))
        if name == "sft":
            return ["SFT", "", "", win, chrf, *others]
        seeds = [model for model in models if model["method"] == name]
        rates = (model["learning_rate"] for model in seeds)
        chosen = ", ".join(rate_text(rate) if rate else "none beat SFT" for rate in rates)
        return [
            config.rows[name].title,
            chosen,
            f"{np.mean([model['kl'] for model in seeds]):.1f}",
            win,
            with_interval(*scores.difference(name, "sft", 1)),
            *others,
        ]

    claims = [
        [claim, *(verdict(*scores.difference(*sides, i)) for i in (0, 1))] for claim, sides in CLAIMS.items()
    ]
    return table("Claims", ["claim", *COLUMNS[:2]], claims) + "".join(
        table(
            each.title,
            ["method", "rate of each seed", "KL", *COLUMNS],
            [cells(name) for name in ("sft", *each.rows)],
        )
        for each in config.tables.values()
    )


def plot(scores: Scores) -> str:
    parts = ['<rect width="100%" height="100%" fill="#fff"/>']
    for column, left in enumerate((50, 430)):
        gains = np.array([scores.difference(name, "sft", column) for name in BETAS])
        step = max(1, round(np.ptp(np.append(gains, 0)) / 5))
        ticks = range(
            step * int(min(0, gains.min()) // step), step * int(max(0, gains.max()) // step + 2), step
        )
        ends = (ticks[0], ticks[-1]), (220, 40)
        parts.append(
            f'<text x="{left + 155}" y="22" font-size="14">Gain over SFT: {COLUMNS[column]}, in points</text>'
        )
        parts.append(f'<text x="{left + 155}" y="262">beta</text>')
        for tick, y in zip(ticks, np.interp(ticks, *ends).round(1), strict=True):
            parts.append(f'<path d="M{left} {y}h310" stroke="{"#ddd" if tick else "#777"}"/>')
            parts.append(f'<text x="{left - 16}" y="{y}" dy="4">{tick}</text>')
        heights = np.interp(gains, *ends).round(1)
        for x, label, (y, low, high) in zip(
            range(left + 25, left + 310, 65), BETAS.values(), heights, strict=True
        ):
            parts.append(f'<path d="M{x} {low}V{high}" stroke="#2a6fbb" stroke-width="2"/>')
            parts.append(
                f'<circle cx="{x}" cy="{y}" r="4.5" fill="#2a6fbb"/><text x="{x}" y="240">{label}</text>'
            )
    style = 'width="760" height="275" font-family="sans-serif" font-size="12" text-anchor="middle"'
    return "\n".join([f'<svg xmlns="http://www.w3.org/2000/svg" {style}>', *parts, "</svg>\n"])


def main(responses: Path, test_prompts: Path) -> None:
    config = load_study(Path(__file__).with_name("study.yaml"), []).config
    models = [json.loads(line) for line in gzip.decompress(responses.read_bytes()).splitlines()]
    if missing := set(config.replicates) - {(model["method"], model["seed"]) for model in models}:
        raise SystemExit(f"{responses} lacks {len(missing)} of the study's trainings. run.sh resumes it.")
    prompts = {row["prompt_id"]: row for row in map(json.loads, test_prompts.read_bytes().splitlines())}
    scores = scores_of(models, prompts)
    Path("betas.svg").write_text(plot(scores), encoding="utf-8")
    Path("tables.md").write_text(tables(config, models, scores), encoding="utf-8")


if __name__ == "__main__":
    main(*map(Path, sys.argv[1:]))
