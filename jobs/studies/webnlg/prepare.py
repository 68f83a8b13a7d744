"""Writes the study's data into data/, from clones of three public repositories. See rayflow/docs/evidence.md.

python prepare.py WEBNLG_DATASET CHALLENGE_2020 FACTSPOTTER

WebNLG is licensed CC BY-NC-SA 4.0, and is not in this repository. Crowd workers wrote its references and ratings.

- gitlab.com/shimorina/webnlg-dataset has the facts and references, in release_v3.0/en. The study read them from a
  copy, commit f99e81e of github.com/OHonSam/webnlg-dataset.
- github.com/WebNLG/challenge-2020 has the texts of 16 systems, rated from 0 to 100 on five criteria.
- github.com/guihuzhang/FactSpotter has a copy of the 2017 ratings: 9 systems, from 1 to 3 on three criteria.

Nobody was asked to compare two texts: pairs are derived from the ratings. In 2020 the mean of the five criteria must
differ by 10. In 2017, 0.6 semantics + 0.2 fluency + 0.2 grammar must differ by 0.4. Equal texts are merged, and their
ratings averaged. splits.json names the inputs of each file. No rated input is among the policy's prompts.
"""

from __future__ import annotations

import json
import random
import re
import sys
from collections import defaultdict
from collections.abc import Iterable, Iterator
from itertools import permutations
from pathlib import Path
from statistics import fmean
from typing import Any
from xml.etree import ElementTree

Row = dict[str, Any]
SEEN = {"type1": "seen", "type2": "new entities", "type3": "new category"}
CRITERIA_2020 = ("Correctness", "DataCoverage", "Fluency", "Relevance", "TextStructure")
WEIGHTS_2017 = {"semantics": 0.6, "fluency": 0.2, "grammar": 0.2}


def facts(lines: Iterable[str]) -> Row:
    """Triples without underscores and quotation marks, and with predicates split into words."""
    triples = []
    for line in lines:
        subject, predicate, value = (
            re.sub("\"|''", "", part).replace("_", " ").strip() for part in line.split(" | ")
        )
        triples.append([subject, re.sub(r"(?<=[a-z])(?=[A-Z])", " ", predicate).lower(), value])
    return {"prompt": f"Facts: {'; '.join(map(' | '.join, triples))}\nText:", "triples": triples}


def entries(files: Iterable[Path]) -> Iterator[Row]:
    for file in sorted(files, key=str):
        for entry in ElementTree.parse(file).iter("entry"):
            references = [" ".join((text.text or "").split()) for text in entry.iter("lex")]
            row = facts(triple.text or "" for triple in entry.iter("mtriple"))
            yield row | {
                "target": f" {references[0]}",
                "references": references,
                "category": entry.get("category"),
            }


def inputs(release: Path) -> Iterator[tuple[str, Row]]:
    for part in ("train", "dev"):
        yield from ((f"{part}-{n}", row) for n, row in enumerate(entries((release / part).glob("*/*.xml"))))
    types = json.loads((release / "test/rdf-to-text-generation-test-instance-types.json").read_bytes())
    for n, row in enumerate(entries([release / "test/rdf-to-text-generation-test-data-with-refs-en.xml"])):
        yield f"test-{n}", row | {"seen": SEEN[types[f"Id{n + 1}"]]}


def preferences(prompt: str, rated: Iterable[tuple[str, float]], margin: float) -> Row:
    """Equal texts are merged. Two texts are a pair if their mean ratings differ by `margin`."""
    ratings = defaultdict(list)
    for text, rating in rated:
        if text.strip() not in ("", "null"):  # a system that gave no text
            ratings[f" {' '.join(text.split())}"].append(rating)
    scores = [fmean(each) for each in ratings.values()]
    pairs = [
        [i, j] for i, j in permutations(range(len(scores)), 2) if round(scores[i] - scores[j], 6) >= margin
    ]
    return {
        "prompt": prompt,
        "responses": list(ratings),
        "scores": [round(s, 3) for s in scores],
        "pairs": pairs,
    }


def widest_pairs(row: Row) -> Row:
    """The best text against the worst, and so on inward, for three pairs at most. No text is in two pairs."""
    order = sorted(range(len(row["scores"])), key=row["scores"].__getitem__)
    pairs = [pair for pair in map(list, zip(order[::-1], order[:3], strict=False)) if pair in row["pairs"]]
    kept = [index for pair in pairs for index in pair]
    columns = {name: [row[name][index] for index in kept] for name in ("responses", "scores")}
    return row | columns | {"pairs": [[2 * n, 2 * n + 1] for n in range(len(pairs))]}


def write(split: str, rows: Iterable[Row]) -> None:
    Path("data", f"{split}.jsonl").write_text("".join(json.dumps(row) + "\n" for row in rows))


def lines(path: Path) -> list[str]:
    return path.read_text(encoding="utf-8").split("\n")


def rated_2020(clone: Path, rows: dict[str, Row]) -> Iterator[tuple[str, Row]]:
    texts = {file.parent.name: lines(file) for file in clone.glob("submissions/rdf2text/en/*/primary.en")}
    results = clone / "evaluation/human-evaluation/results/en/english_humeval_data_all_teams.json"
    rated = defaultdict(list)
    for result in json.loads(results.read_bytes()):
        if (system := result["submission_id"]) in texts:
            number = int(result["sample_id"])
            rated[number].append((texts[system][number - 1], fmean(result[name] for name in CRITERIA_2020)))
    for number, each in rated.items():
        yield f"2020-{number}", preferences(rows[f"test-{number - 1}"]["prompt"], each, 10)


def rated_2017(clone: Path) -> Iterator[tuple[str, Row]]:
    root = clone / "webnlg-human-judgement/datasets/webnlg2017"
    rated = defaultdict(list)
    for file in sorted(root.glob("teams-generations/*.txt")):
        columns = [lines(root / "human-annotations" / name / file.name) for name in WEIGHTS_2017]
        for number, (text, *ratings) in enumerate(zip(lines(file), *columns, strict=False)):
            weighted = zip(WEIGHTS_2017.values(), ratings, strict=True)
            rated[number].append((text, sum(weight * float(rating) for weight, rating in weighted)))
    for number, line in enumerate(lines(root / "triples.txt")):
        yield f"2017-{number}", preferences(facts(line.split("<br>"))["prompt"], rated[number], 0.4)


def main(webnlg: Path, challenge: Path, factspotter: Path) -> None:
    rows = dict(inputs(webnlg / "release_v3.0/en"))
    rows |= dict(rated_2020(challenge, rows)) | dict(rated_2017(factspotter))
    Path("data").mkdir(exist_ok=True)
    for split, ids in json.loads(Path(__file__).with_name("splits.json").read_bytes()).items():
        content = [{"prompt_id": each, **rows[each]} for each in ids.split()]
        write(split, content)
        if split.startswith("human-"):
            random.Random(0).shuffle(content)  # so that the first rows have both campaigns
            write(f"{split}-widest", (row for row in map(widest_pairs, content) if row["pairs"]))


if __name__ == "__main__":
    main(*map(Path, sys.argv[1:]))
