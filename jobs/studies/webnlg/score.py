"""Prints a Markdown table of the models in a file of responses, with paired 95% intervals against one of them.

    python score.py responses.jsonl.gz data/study-test.jsonl [--baseline sft] [--seen "new category"]

A model is compared on the prompts that it answered.
"""

from __future__ import annotations

import argparse
import gzip
import json
from collections import defaultdict
from pathlib import Path
from typing import Any

import measures
import numpy as np
from sacrebleu.metrics import BLEU

COLUMNS = ("chrF++", "names all entities", "repeats", "invents", "words", "balanced chrF++")
_BLEU = BLEU(lowercase=True, effective_order=True)
_NUM_RESAMPLES = 2000


def measured(text: str, row: dict[str, Any]) -> list[float]:
    """The values of COLUMNS, then BLEU's counts: both lengths, and the matching and all n-grams."""
    facts = row["triples"], row["references"]
    bleu = _BLEU.sentence_score(text, row["references"])
    flags = measures.all_entities(text, *facts), measures.repeats(text), measures.invents(text, *facts)
    values = [measures.chrf(text, row["references"]), *(100 * flag for flag in flags), len(text.split())]
    values.append(measures.balanced_chrf(text, row["references"]))
    return [*values, bleu.sys_len, bleu.ref_len, *bleu.counts, *bleu.totals]


def figures(means: np.ndarray) -> np.ndarray:
    """COLUMNS and corpus BLEU, from means [..., values] of `measured`."""
    plain, lengths, matches, totals = np.split(means, len(COLUMNS) + np.array([0, 2, 6]), axis=-1)
    brevity = np.minimum(0, 1 - lengths[..., 1:] / lengths[..., :1])
    bleu = 100 * np.exp(brevity + np.log(matches / totals).mean(-1, keepdims=True))
    return np.concatenate([plain, bleu], axis=-1)


def cells(own: np.ndarray, baseline: np.ndarray) -> list[str]:
    num_prompts = len(own)
    weights = np.random.default_rng(0).multinomial(
        num_prompts, [1 / num_prompts] * num_prompts, _NUM_RESAMPLES
    )
    draws = figures(weights @ own / num_prompts) - figures(weights @ baseline / num_prompts)
    values, before = figures(own.mean(0)), figures(baseline.mean(0))
    return [
        f"{value:.1f}" + (f", {value - old:+.1f} [{low:.1f}, {high:.1f}]" if draws.any() else "")
        for value, old, low, high in zip(
            values, before, *np.percentile(draws, [2.5, 97.5], axis=0), strict=True
        )
    ]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("responses", type=Path)
    parser.add_argument("prompts", type=Path)
    parser.add_argument("--baseline", default="sft")
    parser.add_argument("--seen", help="only the prompts with this value in the column `seen`")
    arguments = parser.parse_args()
    for path in (arguments.responses, arguments.prompts):
        if not path.is_file():
            parser.error(
                f"{path} does not exist. prepare.py writes the prompts, and collect.py the responses."
            )
    rows = map(json.loads, arguments.prompts.read_text().splitlines())
    prompts = {row["prompt_id"]: row for row in rows if arguments.seen in (None, row.get("seen"))}
    models: dict[str, dict[str, list[float]]] = defaultdict(dict)
    for row in map(json.loads, gzip.decompress(arguments.responses.read_bytes()).splitlines()):
        if (key := row["prompt_id"]) in prompts:
            models[row["model"]][key] = measured(row["response"], prompts[key])
    if not models:
        parser.error(f"no response is to a prompt of {arguments.prompts}. Check that file and --seen.")
    if arguments.baseline not in models:
        parser.error(
            f"'{arguments.baseline}' answered none of these prompts; these models did: {', '.join(models)}"
        )
    print("| model | prompts |", " | ".join(COLUMNS), "| BLEU |\n" + "|---" * (len(COLUMNS) + 3) + "|")
    for model, own in models.items():
        keys = sorted(own.keys() & models[arguments.baseline].keys())
        sides = (np.array([side[key] for key in keys]) for side in (own, models[arguments.baseline]))
        print(f"| {model} | {len(keys)} |", " | ".join(cells(*sides)), "|")
    words = np.mean([np.mean([len(text.split()) for text in row["references"]]) for row in prompts.values()])
    print(f"\nThe references have {words:.1f} words on average.")


if __name__ == "__main__":
    main()
