"""The section on who answered: what each source gave, how much of it is in pairs, and what it cost."""

from __future__ import annotations

import json
from collections import Counter
from dataclasses import dataclass, field
from typing import Any

import numpy as np

from rayflow.core import formatting as words
from rayflow.core.rows import Accepted, Endings, Origins, PreferencePairs, Scores, SourceNotes
from rayflow.core.schema import view
from rayflow.endpoints.ledger import read_ledger
from rayflow.endpoints.usage import Usage
from rayflow.engines.base import is_endpoint
from rayflow.pipeline.plan import Plan
from rayflow.pipeline.stages.base import read_rows
from rayflow.pipeline.stages.given import EpisodeStage
from rayflow.pipeline.stages.sample import SampleStage
from rayflow.storage.artifact import each_shard

_MANY_TRUNCATED = 0.1


@dataclass(kw_only=True)
class SourceSummary:
    """One source of a run.

    Attributes:
        models: candidates by the name of their model, as a server returned it.
        sent: the settings of an endpoint's requests, without `n` and the seed; None for a local model.
        usage: of an endpoint, with requests whose answers were lost or computed again; None for a local model.
        seconds: of its stage.
        omitted: responses that became no candidate, by reason.
        num_accepted: None before the selection.
        num_chosen, num_rejected: pairs in which its response has that side; None without pairs.
        reward_sum, num_scored: of its candidates.
    """

    name: str
    engine: str
    is_policy: bool
    seconds: float
    usage: Usage | None
    sent: dict[str, Any] | None = None
    models: Counter[str] = field(default_factory=Counter)
    omitted: Counter[str] = field(default_factory=Counter)
    num_thoughts_dropped: int = 0
    num_candidates: int = 0
    num_truncated: int = 0
    num_accepted: int | None = None
    num_chosen: int | None = None
    num_rejected: int | None = None
    num_pairs: int | None = None
    reward_sum: float = 0.0
    num_scored: int = 0

    @property
    def mean_reward(self) -> float | None:
        """None without scores."""
        return self.reward_sum / self.num_scored if self.num_scored else None

    @property
    def cost(self) -> float | None:
        """None for a local model, and where a request had no price."""
        return None if self.usage is None or self.usage.unpriced_requests else self.usage.cost

    @property
    def cost_per_item(self) -> float | None:
        """Per pair that has one of its responses; in a run without pairs, per accepted response."""
        count = self.num_accepted if self.num_pairs is None else self.num_pairs
        return self.cost / count if self.cost is not None and count else None


@dataclass(frozen=True)
class OriginsSection:
    """The sources in the order of the configuration.

    Attributes:
        pairs: by the sources of the chosen and the rejected response; None without pairs.
    """

    sources: tuple[SourceSummary, ...]
    pairs: Counter[tuple[str, str]] | None


def given_notes(plan: Plan) -> list[str]:
    """Of `source: given`: whose responses and rewards these are, and how many could not be tokenized."""
    if not isinstance(plan.stages.get("sample"), EpisodeStage) or not plan.artifacts["sample"].committed:
        return []
    omitted, is_rated = Counter[str](), False
    sample = [plan.artifacts["sample"]]
    for row in (row for i in each_shard(sample) for row in read_rows(sample, i, view(Scores, SourceNotes))):
        omitted.update(row.omitted)
        is_rated |= bool(np.isfinite(row.rewards).any())
    rewards = " Their rewards are the data's own." if is_rated else ""
    return [
        "The training responses were read from the data (source: given). They are not this policy's own "
        f"samples.{rewards}",
        *(
            f"Left out: {words.count(number, 'response')} ({reason})."
            for reason, number in omitted.most_common()
        ),
    ]


def origins_section(plan: Plan) -> OriginsSection | None:
    """One pass over the finished stages, without the texts. None where only the policy has answered, or nobody yet."""
    if "sample" not in plan.stages or not plan.artifacts["sample"].committed:
        return None
    stages = [each for each in plan.stages.values() if isinstance(each, SampleStage) and each.origin]
    spent = read_ledger(plan.config.root) if stages else {}
    sources = {}
    for stage in stages:
        assert stage.origin is not None
        name = stage.origin.name
        if not stage.amends:
            sources[name] = _source(plan, stage)
        if (usage := sources[name].usage) is not None:
            sources[name].usage = usage + spent.get((stage.name, name), Usage())
    if sources:
        _count_candidates(plan, sources)
    if not any(source.num_candidates for source in sources.values()):  # stored without origins
        return None
    return OriginsSection(tuple(sources.values()), _count_pairs(plan, sources))


def _source(plan: Plan, stage: SampleStage) -> SourceSummary:
    assert stage.origin is not None
    artifact, is_remote = plan.artifacts[stage.name], is_endpoint(stage.engine_options)
    source = SourceSummary(
        name=stage.origin.name,
        engine=stage.engine_options.kind,
        is_policy=not is_remote and stage.model == stage.origin.policy,
        seconds=artifact.manifest().seconds,
        usage=Usage() if is_remote else None,
    )
    sent = ""
    for row in (row for index in each_shard([artifact]) for row in read_rows([artifact], index, SourceNotes)):
        source.omitted.update(row.omitted)
        source.num_thoughts_dropped += row.num_thoughts_dropped
        sent = row.sent or sent
    if sent:
        source.sent = {key: value for key, value in json.loads(sent).items() if key not in ("n", "seed")}
    return source


def _rows(plan: Plan, stage: str, record: Any) -> Any:
    """A stage's rows with their origins; none if the stage is not finished."""
    if stage not in plan.stages or not plan.artifacts[stage].committed:
        return
    artifacts = [plan.artifacts[name] for name in dict.fromkeys(("sample", stage))]
    for index in each_shard(artifacts):
        yield from (row for row in read_rows(artifacts, index, view(Origins, record)) if row.origins)


def _count_candidates(plan: Plan, sources: dict[str, SourceSummary]) -> None:
    for row in _rows(plan, "sample", Endings):
        for origin, model, reason in zip(row.origins, row.origin_models, row.finish_reasons, strict=True):
            if (source := sources.get(origin)) is not None:
                source.num_candidates += 1
                source.num_truncated += reason != "stop"
                source.models[model] += 1
    for row in _rows(plan, "score", Scores):
        # A further draw that could not be scored has origins, and no rewards.
        for origin, reward in zip(row.origins, row.rewards.tolist(), strict=False):
            if (source := sources.get(origin)) is not None:
                source.reward_sum += reward
                source.num_scored += 1
    accepted = Counter(row.origins[i] for row in _rows(plan, "select", Accepted) for i in row.accepted)
    if plan.artifacts["select"].committed:
        for name, source in sources.items():
            source.num_accepted = accepted[name]


def _count_pairs(plan: Plan, sources: dict[str, SourceSummary]) -> Counter[tuple[str, str]] | None:
    assert plan.method is not None
    if plan.method.unit != "pairs" or not plan.artifacts["pair"].committed:
        return None
    rows = _rows(plan, "pair", PreferencePairs)
    pairs = Counter(
        (row.origins[chosen], row.origins[rejected]) for row in rows for chosen, rejected in row.pairs
    )
    for name, source in sources.items():
        source.num_chosen = sum(count for (chosen, _), count in pairs.items() if chosen == name)
        source.num_rejected = sum(count for (_, rejected), count in pairs.items() if rejected == name)
        source.num_pairs = source.num_chosen + source.num_rejected - pairs[name, name]
    return pairs


def origins_notes(section: OriginsSection) -> list[str]:
    """What the origins mean for the method, and what was lost on the way."""
    notes, others = [], [source.name for source in section.sources if not source.is_policy]
    if len(section.sources) > 1:
        notes.append(
            f"The candidates are a mixture of {len(section.sources)} sources. The selected responses no longer "
            "follow RSO's distribution, which needs samples of the policy alone."
        )
    elif others:
        notes.append(
            f"The candidates are responses of {others[0]}. The selected responses no longer follow RSO's "
            "distribution, which needs samples of the policy."
        )
    for source in section.sources:
        name = source.name
        if source.omitted:
            reasons = ", ".join(f"{count:,} {reason}" for reason, count in source.omitted.most_common())
            notes.append(
                f"{words.count(source.omitted.total(), 'response')} of {name} could not be used: {reasons}."
            )
        if source.num_thoughts_dropped:
            notes.append(
                f"The reasoning of {words.count(source.num_thoughts_dropped, 'response')} of {name} was dropped. "
                "sample.thoughts: keep trains on it too."
            )
        if len(section.sources) > 1 and source.num_truncated > _MANY_TRUNCATED * source.num_candidates:
            share = words.percent(source.num_truncated / source.num_candidates, 0)
            notes.append(f"{share} of the candidates of {name} are truncated: raise its max_tokens.")
        if len(source.models) > 1:
            notes.append(f"The server of {name} responded with several models: {', '.join(source.models)}.")
    return notes


def origins_summary(section: OriginsSection) -> dict[str, Any]:
    """The section in `summary.json`: `sources`, a list with the fields of `SourceSummary`, and `pairs`."""
    sources = [
        {key: value for key, value in vars(source).items() if key not in ("reward_sum", "num_scored")}
        | {
            "usage": source.usage and source.usage.numbers(),
            "mean_reward": source.mean_reward,
            "cost": source.cost,
            "cost_per_item": source.cost_per_item,
        }
        for source in section.sources
    ]
    counted = sorted((section.pairs or {}).items())
    pairs = [
        {"chosen": chosen, "rejected": rejected, "count": count} for (chosen, rejected), count in counted
    ]
    return {"sources": sources, "pairs": None if section.pairs is None else pairs}
