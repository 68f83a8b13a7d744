"""A study's results as a page, as JSON and as Markdown, from the rows that are there.

The tables put the paper's numbers beside what was measured. What the rows are called are the names of the RSO
paper (arXiv:2309.06657).
"""

from __future__ import annotations

import json
import math
import re
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass, field
from functools import cached_property
from itertools import groupby
from pathlib import Path
from typing import Any

from rayflow import __version__
from rayflow.config.interpret import verbatim
from rayflow.config.load import load_options
from rayflow.config.study import StudyConfig, TableOptions
from rayflow.core import formatting as words
from rayflow.errors import ArtifactError
from rayflow.plans.reward import build_reward_plan
from rayflow.report.page import (
    Card,
    Fact,
    Page,
    Section,
    attributes,
    replace_file,
    share_card,
    strict,
)
from rayflow.storage.files import read_json
from rayflow.storage.paths import Place
from rayflow.study.configs import Study
from rayflow.study.drawings import gains, plane, sweep
from rayflow.study.results import (
    Column,
    Comparison,
    Estimate,
    Order,
    RowResult,
    RowSummary,
    compare,
    pairs_path,
    rewards_of,
    summarise,
)
from rayflow.study.run_study import PairQuality, check_results, stored_results

PAGE, NUMBERS, TABLES = "study.html", "study.json", "tables.md"
PROXY_RANGE = (0.65, 0.80)
"""Accuracies of a proxy on held-out preferences between which the paper's comparison is meant."""

MEASURED = (
    "proxy win rate",
    "gold win rate",
    "gold LC win rate",
    "gold reward gain",
    "tokens, trained / SFT",
    "truncated",
    "KL (nats)",
)
LEARNED_FROM = ("pairs", "gold agrees")
HEADINGS = (*MEASURED, *LEARNED_FROM)
HERE = ("here: proxy", "here: gold")

TERMS = (
    (
        "direct",
        r"\bdirect\b",
        "the preference data's own pairs, with the annotator's labels and no proxy",
    ),
    (
        "sft-sample-rank",
        r"\bsft-sample-rank\b",
        "a few unfiltered samples of the SFT policy, paired by the proxy",
    ),
    (
        "rso-sample-rank",
        r"\brso-sample-rank\b",
        "responses that rejection sampling accepts from many samples, paired by the proxy",
    ),
    (
        "sft-8, sft-64",
        r"\bsft-\d",
        "that many samples of the SFT policy, without selection, paired by the proxy",
    ),
    ("rso-8", r"\brso-\d", "that many responses accepted by rejection sampling, paired by the proxy"),
    ("first-round", r"\bfirst-round\b", "every response is in one pair"),
    (
        "tournament",
        r"\btournament\b",
        "the winners of pairs are paired again, which gives more pairs",
    ),
)
"""Each name as it is shown, what finds it in a row's title, and what it means."""


def write(found: StudyResults, folder: Place) -> tuple[Place, str]:
    """Write `study.html`, `study.json` and `tables.md`; returns the page's path and the result in a sentence."""
    folder.mkdir(parents=True, exist_ok=True)
    replace_file(folder / TABLES, markdown(found.tables))
    replace_file(folder / NUMBERS, as_json(found))
    replace_file(folder / PAGE, page(found).html())
    return folder / PAGE, lead(found)


def page(found: StudyResults) -> Page:
    """The study's page. It is not stored in `study.json`, since `restored` rebuilds it from the results there."""
    return Page(
        kind="study",
        name=found.config.name,
        lead=lead(found),
        facts=_facts(found),
        cards=_cards(found),
        notes=notes(found),
        sections=list(_sections(found)),
        summary={},
        summary_file=NUMBERS,
    )


def _sections(found: StudyResults) -> Iterator[Section]:
    config, rows = found.config, found.rows
    if config.notes:
        yield Section("study/opinions", "Interpretation", {"opinions": config.notes}, place="above notes")
    figures = [plane(config, rows, reward) for reward in rewards_of(rows)] if rows else []
    explained = terms(row.title for row in config.all_rows.values())
    yield Section("study/plane", "Reward and divergence", {"terms": explained, "figures": figures})
    if figure := gains(config, rows, found.pairs):
        yield Section("study/gains", "When it helps", {"gains": figure})
    if tables := found.tables:
        yield Section("study/tables", "Tables", {"tables": tables})
    if config.sweeps:
        yield Section(
            "study/sweeps", "Sweeps", {"sweeps": [sweep(config, key, rows) for key in config.sweeps]}
        )
    comparisons = [
        attributes(compared, "num_agreeing", "num_sure")
        | {
            "name": heading,
            "num_disagreeing": len(compared.disagreements),
            "lines": [_compared(found, heading, each) for each in compared.by_certainty],
        }
        for heading, compared in found.comparisons.items()
    ]
    if comparisons:
        title = "The paper's order of the methods"
        yield Section("study/paper", title, {"comparisons": comparisons}, link="The paper's order")


def lead(found: StudyResults) -> str:
    """The result in two sentences."""
    total = len(found.config.replicates)
    if not found.rows:
        return "No row has been evaluated yet."
    best = max(found.rows.values(), key=lambda row: row.wins["gold"].mean)
    won = best.wins["gold"]
    done = (
        ""
        if len(found.results) == total
        else f" {len(found.results)} of {total} rows and seeds are evaluated."
    )
    return (
        f"Among {words.count(len(found.rows), 'method')}, '{found.config.all_rows[best.row].title}' has the "
        f"highest gold win rate against the SFT policy: {words.percent(won.mean)} ({words.percent(won.low)} to "
        f"{words.percent(won.high)}).{done}"
    )


def _facts(found: StudyResults) -> list[Fact]:
    config, first = found.config, next(iter(found.rows.values()), None)
    measured = {result.seed for result in found.results}
    seeds = ", ".join(str(seed) for seed in config.seeds if seed in measured) or "none yet"
    more = f" of {', '.join(map(str, config.seeds))}" if len(measured) < len(config.seeds) else ""
    facts = [Fact("SFT policy", Path(config.model).name), Fact("Seeds", seeds + more)]
    if first is not None:
        facts.append(Fact("Held-out prompts", str(len(first.shares["gold"]))))
    return facts


def _cards(found: StudyResults) -> list[Card]:
    seconds = sum(result.seconds for result in found.results)
    time = words.duration(seconds) if seconds else None
    return [
        *(_best(found, reward) for reward in rewards_of(found.rows)),
        *([_proxy_card(found.proxy)] if found.config.parts.proxy else []),
        Card("Total time of the rows", time, detail="excluding shared stages"),
    ]


def _best(found: StudyResults, reward: str) -> Card:
    heading = f"Best {reward} win rate"
    best = max(found.rows.values(), key=lambda row: row.wins[reward].mean, default=None)
    if best is None:
        return Card(heading)
    won, title = best.wins[reward], found.config.all_rows[best.row].title
    return share_card(heading, (won.low, won.mean, won.high), more=f"; '{title}'")


def _proxy_card(proxy: dict[str, float] | None) -> Card:
    heading = "Proxy's accuracy"
    if proxy is None:
        return Card(heading)
    shares = proxy["low"], proxy["accuracy"], proxy["high"]
    return share_card(heading, shares, more="; on held-out pairs with sampled labels")


def notes(found: StudyResults) -> list[str]:
    """What a reader must know before quoting."""
    single = [row for row in found.rows.values() if len(row.seeds) == 1]
    if len(found.config.seeds) == 1:
        seeds = "With one seed they cover the choice of prompts only."
    else:
        seeds = "They cover the choice of held-out prompts and the seed of selection, pairing and training."
    if single and len(found.config.seeds) > 1:
        seeds += f" For {words.count(len(single), 'row')} with one seed so far, they cover the choice of prompts only."
    shared = "the preferences, the proxy and the samples" if found.config.parts.proxy else "the samples"
    judged = "If a row trains on the gold reward, its win rate shows only how well it optimizes that reward."
    if "proxy" in rewards_of(found.rows):
        judged = "Most rows optimize the proxy reward, so proxy win rates are optimistic. "
        judged += (
            "The gold reward is the one that generated the preferences."
            if found.config.parts.proxy
            else "The gold reward is an independent measure."
        )
    remarks = [
        "Win rates are against samples of the SFT policy on held-out prompts; a tie counts as half. Intervals "
        f"are 95%, from the variance over prompts plus the variance over seeds, with Student's t. {seeds} They do "
        f"not cover resampling the training data that all rows share: {shared}. The interval of the best row is "
        "not adjusted for selecting the best of many.",
        "All rows train on the same samples and scores, unless their settings differ, and are compared with the "
        f"same baseline responses. {judged}",
    ]
    if found.papers:
        remarks.append(
            "The paper's win rates are for other models and tasks, and against the SFT targets. The ranking of "
            "the methods is comparable, but the numbers are not."
        )
    if found.pairs:
        remarks.append(
            "'Gold agrees' is the fraction of a row's pairs, over all seeds, whose chosen response has the "
            "higher gold reward. Pairs with equal gold rewards are excluded. 50% is chance level: such pairs "
            "carry no signal about the gold reward."
        )
    return remarks + _proxy_note(found.proxy) + (_row_notes(found) if found.rows else [])


def _proxy_note(proxy: dict[str, float] | None) -> list[str]:
    low, high = PROXY_RANGE
    if proxy is None or low <= proxy["accuracy"] <= high:
        return []
    return [
        f"The proxy's accuracy on held-out pairs is {words.percent(proxy['accuracy'])}, outside "
        f"{words.percent(low, 0)} to {words.percent(high, 0)}. A proxy near 50% cannot select good responses, and "
        "a more accurate one leaves no gap between proxy and gold. Its accuracy depends on the annotator's "
        "temperature and the number of pairs."
    ]


def _row_notes(found: StudyResults) -> list[str]:
    rows, titles = found.rows.values(), found.config.all_rows
    longest = max(rows, key=lambda row: abs(row.policy_tokens - row.baseline_tokens))
    remarks = [
        f"Length changes most with '{titles[longest.row].title}': {longest.policy_tokens:.1f} tokens, against "
        f"{longest.baseline_tokens:.1f} for the SFT policy. 'Gold LC win rate' is the length-controlled gold win "
        "rate. 'Truncated' is the fraction of the responses sampled for the KL estimate that reached the length "
        "limit."
    ]
    steps = {row.num_steps for row in rows}
    if len(steps) > 1:
        fewest = min(rows, key=lambda row: row.num_steps)
        remarks.append(
            f"The rows trained for {min(steps):g} to {max(steps):g} optimizer steps; '{titles[fewest.row].title}' "
            "had the fewest. Prompts without a pair add no steps."
        )
    if margins := [row.margin for row in rows if row.margin is not None]:
        remarks.append(
            "At the end of training the reward margin (gamma times the difference between the chosen and "
            f"rejected log-ratios to the SFT policy) is {words.fixed(min(margins), 2)} to "
            f"{words.fixed(max(margins), 2)}, averaged over each row's pairs. Far below 1, sigmoid-norm and "
            "hinge-norm have nearly the same gradient."
        )
    return remarks


def _compared(found: StudyResults, heading: str, order: Order) -> tuple[str, str, str, str]:
    """A line of the paper's order: the pair, the paper's numbers, ours, and whether ours is clear."""
    titles, paper = found.config.all_rows, found.papers[heading].numbers
    mean, low, high = (
        words.fixed(100 * value, 1)
        for value in (order.difference.mean, order.difference.low, order.difference.high)
    )
    return (
        f"'{titles[order.better].title}' over '{titles[order.worse].title}'",
        f"{paper[order.better]:.2f}% > {paper[order.worse]:.2f}%",
        f"{mean} points ({low} to {high})",
        f"{'clearly' if order.is_sure else 'not clearly'} the {'same' if order.agrees else 'other'} way",
    )


@dataclass(frozen=True)
class StudyResults:
    """A study's results, put together.

    Attributes:
        config: the study.
        results: each row with each seed.
        proxy: the reward model's quality on held-out pairs, as its training reports it; None before.
        pairs: what each row's pairs are worth by the gold reward; empty until every row is measured.
    """

    config: StudyConfig
    results: tuple[RowResult, ...]
    proxy: dict[str, Any] | None
    pairs: Mapping[str, PairQuality] = field(default_factory=dict)

    @cached_property
    def rows(self) -> dict[str, RowSummary]:
        """Each row over its seeds."""
        return {
            name: summarise(list(each)) for name, each in groupby(self.results, key=lambda result: result.row)
        }

    @property
    def tables(self) -> list[Table]:
        """Those of the configuration, then one for each sweep."""
        found = self.config, self.rows, self.pairs
        made = [make_table(table, *found) for table in self.config.tables.values()]
        return made + [sweep_table(key, *found) for key in self.config.sweeps]

    @cached_property
    def comparisons(self) -> dict[str, Comparison]:
        """By heading of a paper's column (see `compare`)."""
        return compare(self.rows, self.papers, len(self.config.seeds))

    @property
    def papers(self) -> dict[str, Column]:
        """The papers' columns, in percent, by heading: with the table's title, and its key where two have the same."""
        tables = self.config.tables
        titles = Counter(table.title for table in tables.values())
        return {
            f"{table.title}{f' ({key})' if titles[table.title] > 1 else ''}: {name}": Column(name, numbers)
            for key, table in tables.items()
            for name, numbers in table.paper.items()
        }


def collect(study: Study) -> StudyResults:
    """What a study has so far.

    Raises:
        ArtifactError: a row was measured with another configuration than the study's now.
    """
    check_results(study)
    quality = build_reward_plan(study.proxy()).artifacts["evaluate"] if study.config.parts.proxy else None
    proxy = quality.manifest().extra["quality"] if quality and quality.committed else None
    path = pairs_path(study.config.root)
    pairs = _qualities(read_json(path)) if path.exists() else {}
    return StudyResults(study.config, tuple(stored_results(study)), proxy, pairs)


def restored(path: Place, overrides: list[str]) -> StudyResults:
    """What a `study.json` says, without the study's folder.

    Args:
        path: the file.
        overrides: "a.b=value" settings, such as `notes`; what was measured stays as it is.

    Raises:
        ArtifactError: it is not such a file.
        ConfigError: a setting does not fit.
    """
    data = read_json(path)
    try:
        config, prompts = data["config"], data["prompts"]
        results = tuple(_unpacked(each, prompts) for each in data["results"])
        proxy, pairs = data["proxy"], _qualities(data["pairs"])
    except (KeyError, TypeError, AttributeError) as error:
        raise ArtifactError(f"{path} is not a study.json from this version (it lacks {error}).") from error
    study = load_options(verbatim(config), overrides, StudyConfig, str(path))
    return StudyResults(study, results, proxy, pairs)


def _qualities(data: Mapping[str, dict[str, Any]]) -> dict[str, PairQuality]:
    return {name: PairQuality(**each) for name, each in data.items()}


def as_json(found: StudyResults) -> str:
    """The content of `study.json`: the resolved study, the proxy's quality, every row with every seed.

    Each result is one line; its win shares stand in the order of `prompts`, null for a prompt that failed.
    """
    names = {name for r in found.results for reward in r.rewards.values() for name in reward.wins}
    prompts = sorted(names)
    content = {
        "rayflow_version": __version__,
        "config": found.config.model_dump(mode="json", exclude={"runs_dir"}),
        "proxy": found.proxy,
        "pairs": {name: asdict(each) for name, each in found.pairs.items()},
        "rows": {
            name: {k: v for k, v in asdict(row).items() if k != "shares"} for name, row in found.rows.items()
        },
        "comparisons": {name: asdict(c) for name, c in found.comparisons.items()},
    }
    text = json.dumps(strict(content), indent=1, ensure_ascii=False, allow_nan=False).removesuffix("\n}")
    lines = [
        json.dumps(strict(_packed(r, prompts)), ensure_ascii=False, allow_nan=False) for r in found.results
    ]
    results = ",\n  ".join(lines)
    return f'{text},\n "prompts": {json.dumps(prompts)},\n "results": [\n  {results}\n ]\n}}\n'


def _packed(result: RowResult, prompts: list[str]) -> dict[str, Any]:
    data = result.to_json()
    for reward in data["rewards"].values():
        reward["wins"] = [reward["wins"].get(name) for name in prompts]
    return data


def _unpacked(data: dict[str, Any], prompts: list[str]) -> RowResult:
    rewards = {}
    for name, reward in data["rewards"].items():
        numbers = {key: math.nan if value is None else value for key, value in reward.items()}
        shares = zip(prompts, reward["wins"], strict=True)
        rewards[name] = {**numbers, "wins": {prompt: share for prompt, share in shares if share is not None}}
    return RowResult.from_json({**data, "rewards": rewards})


@dataclass(frozen=True)
class Cell:
    """A number as text, with the ends of its interval where it has one."""

    text: str
    low: str = ""
    high: str = ""

    @property
    def in_line(self) -> str:
        """On one line, for Markdown."""
        return f"{self.text} [{self.low}, {self.high}]" if self.low else self.text


@dataclass(frozen=True)
class Grid:
    """Rows under headings: `rows` holds (title, cells), a cell for each heading."""

    headings: tuple[str, ...]
    rows: tuple[tuple[str, tuple[Cell, ...]], ...]


@dataclass(frozen=True)
class Table:
    """One table of a study.

    Attributes:
        title, source: see `TableOptions`.
        measured: what was measured here.
        paper: the paper's numbers of the rows that it has, with our win rates; None where it has none.
    """

    title: str
    source: str
    measured: Grid
    paper: Grid | None = None


def make_table(
    options: TableOptions,
    config: StudyConfig,
    rows: Mapping[str, RowSummary],
    pairs: Mapping[str, PairQuality],
) -> Table:
    """The rows of a table; those that are not measured yet show dashes."""
    titles, lines = config.all_rows, []
    first = 0 if "proxy" in rewards_of(rows) else 1
    for name in options.rows:
        own = _own(rows[name]) if name in rows else [Cell(words.NONE)] * len(MEASURED)
        lines.append((titles[name].title, (*own, *_learned_from(pairs.get(name)))[first:]))
    return Table(
        options.title, options.source, Grid(HEADINGS[first:], tuple(lines)), _beside(options, config, rows)
    )


def sweep_table(
    key: str, config: StudyConfig, rows: Mapping[str, RowSummary], pairs: Mapping[str, PairQuality]
) -> Table:
    """The values of a sweep as rows."""
    sweep = config.sweeps[key]
    options = TableOptions(title=sweep.title, rows=tuple(sweep.named(key).values()), source=sweep.source)
    return make_table(options, config, rows, pairs)


def _beside(options: TableOptions, config: StudyConfig, rows: Mapping[str, RowSummary]) -> Grid | None:
    known = [name for name in options.rows if any(name in column for column in options.paper.values())]
    lines = []
    for name in known:
        paper = [Cell(_paper(column.get(name))) for column in options.paper.values()]
        here = [
            _estimate(rows[name].wins.get(reward)) if name in rows else Cell(words.NONE)
            for reward in ("proxy", "gold")
        ]
        lines.append((config.all_rows[name].title, (*paper, *here)))
    headings = (*(f"paper: {heading}" for heading in options.paper), *HERE)
    return Grid(headings, tuple(lines)) if lines else None


def _own(row: RowSummary) -> list[Cell]:
    said = (
        words.percent(row.length_controlled["gold"]),
        words.fixed(row.gain["gold"], 3),
        f"{row.policy_tokens:.1f} / {row.baseline_tokens:.1f}",
        words.percent(row.cut, 0),
        words.fixed(row.kl, 2),
    )
    return [_estimate(row.wins.get("proxy")), _estimate(row.wins["gold"]), *map(Cell, said)]


def _learned_from(pairs: PairQuality | None) -> list[Cell]:
    if pairs is None:
        return [Cell(words.NONE)] * len(LEARNED_FROM)
    agreement = words.NONE if pairs.agreement is None else words.percent(pairs.agreement, 0)
    return [Cell(f"{pairs.count:,.0f}"), Cell(agreement)]


def _estimate(found: Estimate | None) -> Cell:
    if found is None:
        return Cell(words.NONE)
    low, high = (f"{100 * value:.1f}" for value in (found.low, found.high))
    return Cell(words.percent(found.mean), low, high)


def _paper(value: float | None) -> str:
    return words.NONE if value is None else f"{value:.2f}%"


def markdown(tables: Sequence[Table]) -> str:
    """The tables for a README or a review. Win rates against the SFT policy, with 95% intervals in percent."""
    parts = []
    for table in tables:
        grids = [_markdown(grid) for grid in (table.measured, table.paper) if grid is not None]
        source = f"\n{table.source}\n" if table.source else ""
        parts.append(f"## {table.title}\n{source}\n" + "\n".join(grids))
    return "\n".join(parts)


def _markdown(grid: Grid) -> str:
    lines = ["| method | " + " | ".join(grid.headings) + " |", "|---" * (len(grid.headings) + 1) + "|"]
    lines += [
        "| " + " | ".join((title, *(cell.in_line for cell in cells))) + " |" for title, cells in grid.rows
    ]
    return "\n".join(lines) + "\n"


def terms(titles: Iterable[str]) -> list[tuple[str, str]]:
    """(name, meaning) of those that stand in a title."""
    text = "\n".join(titles)
    return [(name, meaning) for name, pattern, meaning in TERMS if re.search(pattern, text)]
