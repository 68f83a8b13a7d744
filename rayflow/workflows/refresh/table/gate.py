"""Whether a version may be given to readers: every check with its number, its limit and its noise.

`examine` looks at a version and at the last promoted one, and `judge` compares what was seen with the limits.
A number that comes from a sample of prompts passes its limit by chance now and then, most of all on a day
with few new prompts; so a check fails only where the number is beyond the limit by more than its 95% noise.

Drift is forgiven where it is an improvement: the model or the sampling has changed, and promoted responses that are
scored again get the rewards that they had (see `rescore`).

With `promote`, new rows are compared with the same model's promoted rows, or with the previous model's while there are
fewer than 20, and every version is rescored. A new model in service may then change the length, and one that a person
chose may also lower the rewards. After a change of the reward's settings nothing is rescored. After a change of its
model's weights, rewards are not compared.
"""

from __future__ import annotations

import math
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass, field, replace
from typing import Any, Literal

import numpy as np

from rayflow.config.refresh import GateOptions
from rayflow.core import formatting as words
from rayflow.workflows.refresh.folder import RefreshFolder, VersionRecord
from rayflow.workflows.refresh.table.delta import PreferenceTable
from rayflow.workflows.refresh.table.measure import (
    COLUMNS,
    DISTRIBUTIONS,
    Drawn,
    Mean,
    Measures,
    Sums,
    Tally,
    compare,
)
from rayflow.workflows.refresh.table.recipe import Recipe
from rayflow.workflows.refresh.table.tallies import FileRows, Tallies

Z = 1.96
KOLMOGOROV = 1.358
"""95% quantile of the Kolmogorov distribution."""
SCOPES = {"whole": "the whole table", "fresh": "the new rows"}
"""Any other scope is a day: the rows that were first computed on it."""
MIN_PEERS = 20
"""Fewer promoted rows of one model are too few to compare new rows with."""

_SHORT_TOKENS = 6
"""Responses of this mean length are labels, letters or numbers."""

_NEW_TOPIC = "the new prompts differ from earlier ones, and the reward has passed its own check"
_CONVERGED = "the trained model's responses vary less, and the reward has passed its own check"

Service = Literal["initial", "promoted", "chosen"]
"""How the sampling model came into service: by the configuration, by the gate, or by a person."""


@dataclass(frozen=True)
class Evidence:
    """What the gate knows.

    Attributes:
        whole: numbers of the new version.
        fresh: of its rows that the last promoted version lacks; None without such a version, or if they are all.
        before: of the last promoted version, with `service` of one model's rows in it; None before the first.
        version: the number of that version.
        distances: Kolmogorov-Smirnov distances of the rewards, by scope.
        wanted, failed: prompts that the table should have, and those of them that could not be computed.
        lost: share of the last version's prompts that are gone.
        reward_changed: whether another reward made the last version's rows.
        is_retrained: whether that reward had other weights. Raw scores of two models cannot be compared.
        days: of the new rows by the day on which they were first computed, where those are several.
        model_changed, sampling_changed: whether the rows of `before` had another one.
        service: None without `refresh.promote`.
        has_carried: whether the version has rows of the last promoted one.
        rescored: how far the rewards of promoted responses have changed, in standard deviations; None if not checked.
        reversed: the fraction of their pairs that an edited reward orders the other way; None if not checked.
        is_continual: whether `refresh.continual` is set.
        has_local_policy: whether the responses come from weights whose content is in the recipe.
        is_verified: whether the reward is a verifier.
    """

    whole: Measures
    fresh: Measures | None = None
    before: Measures | None = None
    version: int | None = None
    distances: dict[str, float] = field(default_factory=dict)
    wanted: int = 0
    failed: int = 0
    lost: float = 0.0
    reward_changed: bool = False
    is_retrained: bool = False
    days: dict[str, Measures] = field(default_factory=dict)
    model_changed: bool = False
    sampling_changed: bool = False
    service: Service | None = None
    has_carried: bool = False
    rescored: Mean | None = None
    reversed: Mean | None = None
    is_continual: bool = False
    has_local_policy: bool = False
    is_verified: bool = False

    @property
    def scopes(self) -> dict[str, Measures]:
        """The sets of rows that are looked at."""
        return {"whole": self.whole} | ({} if self.fresh is None else {"fresh": self.fresh}) | self.days


@dataclass(frozen=True)
class Verdict:
    """One check.

    Attributes:
        check: its setting's name, such as "max_reward_shift".
        scope: "whole", "fresh", or a day.
        value: the number; None where it could not be had.
        limit: what it may be.
        noise: half-width of its 95% interval; None where that is infinite, 0 for what was counted.
        passed: whether it is within the limit, given the noise.
        reason: a sentence if it is not.
        note: why it passed although it is beyond its limit.
    """

    check: str
    scope: str
    value: float | None
    limit: float
    noise: float | None
    passed: bool
    reason: str = ""
    note: str = ""

    def to_dict(self) -> dict[str, Any]:
        """As JSON."""
        return asdict(self)


def judge(options: GateOptions, seen: Evidence) -> list[Verdict]:
    """Every check that is switched on and can be made."""
    if not seen.whole.rows:  # nothing else can be said of an empty table
        return [*_counts(options, seen)]
    topic = _NEW_TOPIC if _has_steady_recipe(options, seen) else ""
    return [
        *_counts(options, seen),
        *_levels(options, seen),
        *_rescoring(options, seen),
        *_reordering(options, seen),
        *(_excused(each, topic if _is_default(each) else "") for each in _drifts(options, seen)),
    ]


def _counts(options: GateOptions, seen: Evidence) -> Iterator[Verdict]:
    """What was counted, not estimated."""
    if options.min_rows is not None:
        rows, least = seen.whole.rows, options.min_rows
        reason = f"The table has {words.count(rows, 'row')}; at least {least:,} are required."
        yield _verdict("min_rows", "whole", rows, least, 0.0, reason)
    if options.max_failure_rate is not None and seen.wanted:
        share = seen.failed / seen.wanted
        reason = f"{seen.failed:,} of {words.count(seen.wanted, 'prompt')} could not be computed"
        yield _verdict("max_failure_rate", "whole", share, options.max_failure_rate, 0.0, reason, "share")
    if options.max_lost is not None and seen.before is not None:
        reason = f"{words.percent(seen.lost)} of the prompts of version {seen.version} are gone"
        yield _verdict("max_lost", "whole", seen.lost, options.max_lost, 0.0, reason, "share")


def _levels(options: GateOptions, seen: Evidence) -> Iterator[Verdict]:
    """Means that must lie on the right side of a limit."""
    has_converged = seen.service == "promoted" and _has_steady_recipe(options, seen)
    for scope, found in seen.scopes.items():
        where = _where(scope)
        checks: tuple[tuple[str, Mean, str], ...] = (
            ("min_acceptance_rate", found.acceptance, "Selection accepted {} of the visited candidates in"),
            ("max_acceptance_rate", found.acceptance, "Selection accepted {} of the visited candidates in"),
            ("min_distinct", found.distinct, "Only {} of a prompt's candidates are distinct in"),
            ("min_paired", found.paired, "Only {} of the prompts have a pair in"),
        )
        for name, mean, sentence in checks:
            limit = getattr(options, name)
            if limit is not None:
                reason = f"{sentence.format(words.percent(mean.value))} {where}"
                verdict = _verdict(name, scope, mean.value, limit, Z * mean.error, reason, "share")
                is_expected = (
                    has_converged and name in ("min_distinct", "min_paired") and _is_default(verdict)
                )
                is_short = seen.is_verified or found.tokens.value <= _SHORT_TOKENS
                if name == "min_distinct" and is_short and _is_default(verdict) and not verdict.passed:
                    continue  # there are only a few possible answers; `min_paired` notices a sampler that is stuck
                yield _excused(verdict, _CONVERGED if is_expected else "")


def _has_steady_recipe(options: GateOptions, seen: Evidence) -> bool:
    """Whether only the prompts, or a model that has passed the model gate, can have changed the rows."""
    is_vetted = not seen.model_changed or seen.service in ("promoted", "chosen")
    is_steady = _has_steady_reward(options, seen)
    # Without a model gate, nothing would notice an endpoint or a log that has gone bad.
    is_covered = seen.service is not None or (seen.has_local_policy and seen.has_carried)
    return seen.is_continual and is_covered and is_steady and is_vetted and not seen.sampling_changed


def _has_steady_reward(options: GateOptions, seen: Evidence) -> bool:
    """A retrained reward is meant to score differently, so it is not scored again."""
    return seen.is_retrained or any(verdict.passed for verdict in _rescoring(options, seen))


def _is_default(verdict: Verdict) -> bool:
    """A limit that the user has chosen is not waived for a new topic or a converged model."""
    return verdict.limit == getattr(GateOptions(), verdict.check)


def _where(scope: str) -> str:
    return SCOPES.get(scope, f"the rows of {scope}")


def _rescoring(options: GateOptions, seen: Evidence) -> Iterator[Verdict]:
    """Whether the reward is what it was."""
    found, limit = seen.rescored, options.max_rescore_drift
    if found is None or limit is None:
        return
    if math.isnan(found.value):
        reason = f"The reward can no longer score the responses of version {seen.version}."
        yield Verdict("max_rescore_drift", "whole", None, limit, None, False, reason)
        return
    reason = (
        f"The reward has changed, though its settings have not: responses of version {seen.version} now score "
        f"{words.number(found.value)} standard deviations away from their stored rewards"
    )
    # The difference of a single prompt is no estimate, but it is a difference.
    noise = Z * found.error if math.isfinite(found.error) else 0.0
    yield _verdict("max_rescore_drift", "whole", found.value, limit, noise, reason)


def _reordering(options: GateOptions, seen: Evidence) -> Iterator[Verdict]:
    """Whether an edited reward still prefers what it preferred."""
    found, limit = seen.reversed, options.max_reversed
    if found is None or limit is None or math.isnan(found.value):
        return
    reason = (
        "The reward's code was edited, and it now reverses "
        f"{words.percent(found.value)} of the preferences in version {seen.version}"
    )
    noise = Z * found.error if math.isfinite(found.error) else 0.0
    yield _verdict("max_reversed", "whole", found.value, limit, noise, reason, "share")


def _drifts(options: GateOptions, seen: Evidence) -> Iterator[Verdict]:
    """How far the version is from the last promoted one."""
    before = seen.before
    if before is None or not before.rows:
        return
    since, unit = f"since version {seen.version}", _unit(before)
    other = (
        (" (its rows were scored by another reward, so the two may not be comparable)")
        if seen.reward_changed
        else ""
    )
    is_steady = _has_steady_reward(options, seen)
    is_vetted = is_steady and seen.model_changed and seen.service in ("promoted", "chosen")
    for scope, found in seen.scopes.items():
        if scope == "whole" and seen.service is not None and seen.has_carried:
            continue  # a mixture of models, and each part of it has been judged
        where = _where(scope)
        shift, noise = _change(found.reward, before.reward, unit)
        excuse = ""
        if is_steady and shift > 0 and (seen.model_changed or seen.sampling_changed):
            excuse = "the responses got better, and the reward has passed its own check"
        elif is_vetted and seen.service == "chosen":
            excuse = "another model was put in service manually, and the reward has passed its own check"
        if options.max_reward_shift is not None and not seen.is_retrained:
            size = f"{words.number(abs(shift))} standard deviations"
            means = f"from {words.reward(before.reward.value, found.reward.value)} to "
            means += words.reward(found.reward.value, before.reward.value)
            reason = f"The mean reward of {where} {'rose' if shift > 0 else 'fell'} by {size} {since}, {means}{other}"
            limit = options.max_reward_shift
            yield _excused(_verdict("max_reward_shift", scope, abs(shift), limit, noise, reason), excuse)
        if options.max_reward_distance is not None and scope in seen.distances and not seen.is_retrained:
            distance, limit = seen.distances[scope], options.max_reward_distance
            noise = KOLMOGOROV * math.sqrt(1 / found.rows + 1 / before.rows)
            reason = f"The rewards of {where} are distributed differently from those of version {seen.version}{other}"
            reason += f": the distance is {words.number(distance)}"
            yield _excused(_verdict("max_reward_distance", scope, distance, limit, noise, reason), excuse)
        if options.max_length_drift is not None:
            drift, noise = _change(found.tokens, before.tokens, before.tokens.value or 1.0)
            way = "longer" if drift > 0 else "shorter"
            reason = f"The responses of {where} became {words.percent(abs(drift))} {way} {since}"
            verdict = _verdict(
                "max_length_drift", scope, abs(drift), options.max_length_drift, noise, reason, "share"
            )
            yield _excused(verdict, "another model was put in service" if is_vetted else "")


def _excused(verdict: Verdict, excuse: str) -> Verdict:
    return verdict if verdict.passed or not excuse else replace(verdict, passed=True, reason="", note=excuse)


def _unit(before: Measures) -> float:
    """The standard deviation in which changes of the reward are measured."""
    return before.reward_deviation or 1e-9 * max(1.0, abs(before.reward.value))


def _change(after: Mean, before: Mean, unit: float) -> tuple[float, float]:
    """Difference of two means, and its noise, in `unit`."""
    return (after.value - before.value) / unit, Z * math.hypot(after.error, before.error) / unit


def _verdict(
    check: str, scope: str, value: float, limit: float, noise: float, reason: str, kind: str = "number"
) -> Verdict:
    """Compare; the reason gets the limit and the noise, if it is needed."""
    beyond = limit - value if check.startswith("min_") else value - limit
    passed = not beyond > noise
    word = words.percent if kind == "share" else words.number
    if not passed and not reason.endswith("."):
        side = "at least" if check.startswith("min_") else "at most"
        within = f", plus {word(noise)} for noise" if noise else ""
        reason = f"{reason}; {side} {word(limit)} is allowed{within}."
    return Verdict(
        check=check,
        scope=scope,
        value=value if math.isfinite(value) else None,
        limit=limit,
        noise=noise if math.isfinite(noise) else None,
        passed=passed,
        reason="" if passed else reason,
    )


@dataclass(frozen=True)
class Findings:
    """What was seen of a version.

    Attributes:
        evidence: the numbers.
        verdicts: the gate's.
        rewards, tokens: distributions beside the baseline's, for the report; None of an empty table.
    """

    evidence: Evidence
    verdicts: tuple[Verdict, ...]
    rewards: Drawn | None
    tokens: Drawn | None

    @property
    def passed(self) -> bool:
        """Whether every check passed."""
        return all(verdict.passed for verdict in self.verdicts)

    @property
    def warnings(self) -> tuple[str, ...]:
        """A sentence for each reason that has waived a check without an improvement."""
        waived = {
            note: {each.check for each in self.verdicts if each.note == note}
            for note in (_NEW_TOPIC, _CONVERGED)
        }
        return tuple(
            f"The gate waived {' and '.join(sorted(names))}: {note}."
            for note, names in waived.items()
            if names
        )

    def measures(self) -> dict[str, Any]:
        """As JSON, by scope."""
        return {scope: found.to_dict() for scope, found in self.evidence.scopes.items()}


@dataclass(frozen=True)
class AttemptFacts:
    """What this refresh did.

    Attributes:
        wanted, failed: prompts that the table should have, and those of them that could not be computed.
        recipe: of its rows.
        verifier: whether the reward is one (see `measure`).
        first_days: by prompt id, the day on which an unpromoted row was first computed.
        service: see `Evidence`.
        rescore: scores some rows of a version again; see `rescored_changes`.
        reward: what the recipe's reward is made of.
        has_earlier_policies: whether it has scored the responses of earlier models again.
        is_continual, has_local_policy: see `Evidence`.
    """

    wanted: int
    failed: int
    recipe: Recipe
    verifier: bool = False
    first_days: Mapping[str, str] = field(default_factory=dict)
    service: Service | None = None
    rescore: Callable[[int], np.ndarray] | None = None
    reward: Mapping[str, Any] = field(default_factory=dict)
    has_earlier_policies: bool = False
    is_continual: bool = False
    has_local_policy: bool = False


def examine(
    folder: RefreshFolder,
    version: int,
    baseline: VersionRecord | None,
    options: GateOptions,
    tried: AttemptFacts,
) -> Findings:
    """Measure a version and judge it.

    Args:
        folder: the table's.
        version: which.
        baseline: the last version promoted before it.
        options: the gate's.
        tried: what this refresh did.
    """
    table, tallies = PreferenceTable(folder.table), Tallies(folder)
    rows, old = tallies.of(version), [] if baseline is None else tallies.of(baseline.version)
    tallies.store()
    total, before = _total(rows), None if baseline is None else _total(old)
    whole = total.measures(tried.verifier)
    if whole.rows and not whole.pairs:  # one day may bring no pair, but a table without any teaches nothing
        whole = replace(whole, paired=Mean(0.0, 0.0 if whole.rows > 1 else math.inf))
    days = _days(table, version, tried)
    evidence = Evidence(
        whole,
        is_verified=tried.verifier,
        wanted=tried.wanted,
        failed=tried.failed,
        days={day: each.measures(tried.verifier) for day, each in days.items()},
    )
    if baseline is not None and before is not None:
        attempts, last = {each.attempt for each in old}, Recipe(**baseline.recipe)
        fresh = _total(each for each in rows if each.attempt not in attempts)
        is_like_old = tried.service is None or tried.has_earlier_policies
        reference, policy = (before, last.policy) if is_like_old else _peers(old, tried.recipe, last)
        scopes = {"whole": total, "fresh": fresh, **days}
        compared = {scope: compare("rewards", each, reference) for scope, each in scopes.items() if each.rows}
        evidence = replace(
            evidence,
            fresh=_part(fresh.measures(tried.verifier), whole),
            before=reference.measures(),
            version=baseline.version,
            distances={scope: each.distance for scope, each in compared.items() if each},
            lost=len(table.lost_ids(baseline.version, version)) / max(1, before.rows),
            reward_changed=last.reward != tried.recipe.reward,
            is_retrained=_has_other_weights((baseline.settings or {}).get("reward", {}), tried.reward),
            model_changed=tried.recipe.changed_part(replace(last, policy=policy)) == "policy",
            sampling_changed=last.sampling != tried.recipe.sampling,
            service=tried.service,
            is_continual=tried.is_continual,
            has_local_policy=tried.has_local_policy,
            has_carried=fresh.rows < whole.rows,
        )
        if tried.rescore is not None and _needs_rescoring(options, evidence):
            changes = tried.rescore(baseline.version)[:, 0] / _unit(reference.measures())
            evidence = replace(evidence, rescored=Sums.of(changes).mean)
        # With other settings it is another reward, and meant to prefer other responses.
        is_edit = (baseline.settings or {}).get("reward", {}).get("score") == tried.reward.get("score")
        if (
            tried.rescore
            and evidence.reward_changed
            and is_edit
            and options.max_reversed is not None
            and before.rows
        ):
            shares = tried.rescore(baseline.version)[:, 1]
            evidence = replace(evidence, reversed=Sums.of(shares[~np.isnan(shares)]).mean)
    drawn = (compare(name, total, before) for name in DISTRIBUTIONS)
    rewards, tokens = (each and each.coarse() for each in drawn)
    return Findings(evidence, tuple(judge(options, evidence)), rewards, tokens)


def _total(rows: Iterable[FileRows]) -> Tally:
    return Tally.total(each.tally for each in rows)


def _has_other_weights(*rewards: Mapping[str, Any]) -> bool:
    before, now = (each.get("score", {}).get("models") for each in rewards)
    return bool(before and now and before != now)


def _days(table: PreferenceTable, version: int, tried: AttemptFacts) -> dict[str, Tally]:
    """The unpromoted rows by their first day, if they are of several."""
    ids = defaultdict(list)
    for key, day in tried.first_days.items():
        ids[day].append(key)
    days = sorted(ids) if len(ids) > 1 else []
    found = {day: Tally.total(map(Tally.of, table.batches(version, COLUMNS, ids=ids[day]))) for day in days}
    return {day: each for day, each in found.items() if each.rows}


def _peers(old: Sequence[FileRows], recipe: Recipe, last: Recipe) -> tuple[Tally, str]:
    """The promoted rows that new ones are compared with, and their policy: today's model's, else the latest one's."""
    counts: Counter[str] = Counter()
    newest: dict[str, str] = {}
    for each in old:
        counts[each.recipe.policy] += each.tally.rows
        newest[each.recipe.policy] = max(each.date, newest.get(each.recipe.policy, ""))
    own = [policy for policy in counts if recipe.changed_part(replace(recipe, policy=policy)) is None]
    others = ([policy] for policy in sorted(counts, key=newest.__getitem__, reverse=True))
    for policies in (own, *others):
        if policies and sum(counts[policy] for policy in policies) >= min(MIN_PEERS, counts.total()):
            return _total(each for each in old if each.recipe.policy in policies), policies[0]
    return _total(old), next((policy for policy in counts if policy not in own), last.policy)


def _needs_rescoring(options: GateOptions, seen: Evidence) -> bool:
    """Always where a model may be promoted by this reward; else only where it could excuse a failed check."""
    if options.max_rescore_drift is None or seen.reward_changed:
        return False
    if not (seen.whole.rows and seen.before is not None and seen.before.rows):
        return False
    hoped = replace(seen, rescored=Mean(0.0, 0.0))
    return seen.service is not None or any(verdict.note for verdict in judge(options, hoped))


def _part(found: Measures, whole: Measures) -> Measures | None:
    """The new rows, where looking at them says something that the whole table does not."""
    return found if 0 < found.rows < whole.rows else None
