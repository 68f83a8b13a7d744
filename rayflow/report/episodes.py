"""The section on episodes: turns, calls, errors and endings, before and after training."""

from __future__ import annotations

import re
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

import numpy as np
import pyarrow as pa

from rayflow.core import formatting as words
from rayflow.core.rows import Episodes
from rayflow.core.schema import flat
from rayflow.environments.episode import FAILED_ENDINGS, SampledEpisode, read_episode
from rayflow.environments.transcript import ENDINGS
from rayflow.pipeline.plan import Plan
from rayflow.pipeline.stages.base import read_rows
from rayflow.pipeline.stages.role import Purpose
from rayflow.report.compared import compared_stages
from rayflow.report.page import CONTENT, Section
from rayflow.storage.artifact import Artifact, each_shard
from rayflow.storage.files import read_json
from rayflow.storage.paths import Place

_TEMPLATE = "run/episodes"
_NUM_ERRORS, _ERROR_CHARS = 6, 300
_ENDING_WARNING = 0.1
_PARTICULARS = re.compile(r"""'[^']*'|"[^"]*"|\d+|(?<=: )\S+$""")
"""Quotes, numbers and a name at the end. Errors that differ only in these count as one."""
_REMEDIES = {
    "max_turns": "If the task needs more turns, raise environment.max_turns.",
    "max_tokens": "Tool results count too: raise sample.max_tokens, or lower environment.max_output_chars.",
    "timeout": "If the tool is slow by design, raise environment.timeout_s.",
    "crash": "Check the tool, and environment.max_memory_gib.",
}


@dataclass
class Tally:
    """The episodes of one model. `errors` counts the messages of each kind of error."""

    num_turns: int = 0
    num_calls: int = 0
    num_calling: int = 0
    endings: Counter[str] = field(default_factory=Counter)
    errors: dict[str, Counter[str]] = field(default_factory=lambda: defaultdict(Counter))

    def add(self, episode: SampledEpisode) -> None:
        self.num_turns += episode.num_turns
        self.num_calls += episode.num_calls
        self.num_calling += episode.num_calls > 0
        self.endings[episode.ending] += 1
        for error in (each.strip()[:_ERROR_CHARS] for each in episode.errors):
            tool, _, message = error.partition(": ")
            self.errors[f"{tool}: {_PARTICULARS.sub('', message)}"][error] += 1

    def error_rate(self, kinds: Iterable[str]) -> float | None:
        """The fraction of calls that failed in one of these ways; None without calls."""
        failed = sum(self.errors[kind].total() for kind in kinds if kind in self.errors)
        return failed / self.num_calls if self.num_calls else None

    def summary(self) -> dict[str, Any]:
        total = self.endings.total()
        return {
            "num_episodes": total,
            "turns": self.num_turns / total,
            "calls": self.num_calls / total,
            "calling": self.num_calling / total,
            "error_rate": self.error_rate(self.errors),
            "endings": {_key(ending): self.endings[ending] / total for ending in ENDINGS},
        }


def _key(ending: str) -> str:
    return ending.replace(" ", "_")


@dataclass(frozen=True)
class EpisodesSection:
    """The episodes of a job.

    Attributes:
        sides: "baseline", "policy" and "candidates", as far as they are sampled.
        prompts: those of the baseline and the policy.
    """

    sides: Mapping[str, Tally]
    prompts: Purpose = "evaluation"

    def summary(self) -> dict[str, Any]:
        """`episodes` in `summary.json`. Error messages can quote data, so only the page has them.

        Returns:
            `prompts`, and for each side: `num_episodes`; `turns` and `calls`, means per episode; `calling`, the
            fraction of episodes with a call; `error_rate`, the fraction of calls that failed; `endings`, fractions.
        """
        return {"prompts": self.prompts} | {side: tally.summary() for side, tally in self.sides.items()}

    def section(self, baseline: str, policy: str) -> Section:
        """The part of a page, with these names for the two models."""
        labels = {"baseline": baseline, "policy": policy, "candidates": "training candidates"}
        seen = {ending for tally in self.sides.values() for ending in tally.endings}
        values = {
            "labels": {side: labels[side] for side in self.sides},
            "endings": {_key(ending): text for ending, text in ENDINGS.items() if ending in seen},
            "errors": self._commonest_errors(),
        }
        return Section(_TEMPLATE, "Episodes", values)

    def _commonest_errors(self) -> list[tuple[str, list[float | None]]]:
        """An example of each kind, with the fraction of every side's calls."""
        tallies = self.sides.values()
        rates = {kind: [each.error_rate([kind]) for each in tallies] for t in tallies for kind in t.errors}
        rows = []
        for kind in sorted(rates, key=lambda kind: -sum(filter(None, rates[kind])))[:_NUM_ERRORS]:
            messages = sum((each.errors.get(kind, Counter()) for each in tallies), Counter[str]())
            rows.append((messages.most_common(1)[0][0], rates[kind]))
        return rows

    def notes(self) -> Iterator[str]:
        """Of the latest model's episodes. Notes are in the summary too, so they quote no error."""
        side = next(side for side in ("policy", "candidates", "baseline") if side in self.sides)
        tally, whose = self.sides[side], "training" if side == "candidates" else f"{side}'s"
        if not tally.num_calls:
            yield f"None of the {whose} episodes calls a tool."
        for ending, remedy in _REMEDIES.items():
            if (fraction := tally.endings[ending] / tally.endings.total()) > _ENDING_WARNING:
                how = f"ended in a tool's {ending}" if ending in FAILED_ENDINGS else f"reached {ending}"
                yield f"{words.percent(fraction)} of the {whose} episodes {how}. {remedy}"


def episodes_section(
    sides: Mapping[str, Iterable[str]], prompts: Purpose = "evaluation"
) -> EpisodesSection | None:
    """From each side's entries of the column `episodes`; None without any."""
    tallies: dict[str, Tally] = defaultdict(Tally)
    for side, episodes in sides.items():
        for each in episodes:
            tallies[side].add(read_episode(each))
    return EpisodesSection(dict(tallies), prompts) if tallies else None


def episodes_of_run(plan: Plan) -> EpisodesSection | None:
    """From the finished stages. A round that was not evaluated is shown on its validation prompts."""
    if getattr(plan.config, "environment", None) is None:
        return None
    done = {name: artifact for name, artifact in plan.artifacts.items() if artifact.committed}
    purposes: Sequence[Purpose] = ("evaluation", "validation")
    stages = {purpose: compared_stages(plan.roles, purpose).responses for purpose in purposes}
    prompts = next((each for each in purposes if stages[each].get("policy") in done), purposes[0])
    names = {side: stages[prompts].get(side) for side in ("baseline", "policy")} | {"candidates": "sample"}
    return episodes_section(
        {side: _stored(done[name]) for side, name in names.items() if name in done}, prompts
    )


def _stored(artifact: Artifact) -> Iterator[str]:
    for index in each_shard([artifact]):
        for row in read_rows([artifact], index, Episodes):
            yield from row.episodes


def sections_of_round(run: Place, name: str) -> list[Section]:
    """The section of a round's own page, if it has one, with `name` for its model."""
    stored = read_json(run / CONTENT)["sections"] if (run / CONTENT).is_file() else []
    sections = [Section(**each) for each in stored if each["template"] == _TEMPLATE]
    for labels in (each.values["labels"] for each in sections):
        labels |= {"policy": name} if "policy" in labels else {}
    return sections


def cut_at_max_tokens(table: pa.Table) -> tuple[np.ndarray, np.ndarray]:
    """Like `flat`: which responses of a table were truncated, without the episodes that reached `max_turns`."""
    cut, sizes = flat(table.column("finish_reasons"), equal_to="length")
    episodes = flat(table.column("episodes"))[0] if "episodes" in table.column_names else ()
    if len(episodes):
        cut = cut.copy()
        cut[cut] = [read_episode(each).ending != "max_turns" for each in episodes[cut]]
    return cut, sizes
