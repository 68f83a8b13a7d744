"""The section on selection and pairs: what is shown of them, out of the stored columns, with its charts and remarks.

The verdicts of a pairwise reward and the log-probabilities of the reference are looked at here too. Columns
are read shard by shard, without a row object.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import asdict, dataclass, fields, replace
from typing import Any

import numpy as np

from rayflow.core import formatting as words
from rayflow.core.rows import THINKING, Accepted, Endings, Episodes, LimitedPairs, Orders, Scores
from rayflow.core.schema import flat, place_in_list, view
from rayflow.pairing.right_wrong import RightWrong
from rayflow.pipeline.plan import Plan
from rayflow.pipeline.stages.base import read_table
from rayflow.pipeline.stages.reference import Mismatch, is_recomputed, mismatch_of
from rayflow.report import outcomes
from rayflow.report.charts import Figure
from rayflow.report.distributions import Bins, distributions
from rayflow.report.episodes import cut_at_max_tokens
from rayflow.report.histograms import Layer, Values, any_below_zero, mean_of, overlaid, size_of
from rayflow.report.page import Card
from rayflow.report.win_rate import CUT_WARNING, against_cuts
from rayflow.selection.all import All
from rayflow.selection.base import selection_needs
from rayflow.selection.beta import Solved
from rayflow.storage.artifact import Artifact, each_shard

BIAS_WARNING = 0.2
"""Share of comparisons whose winner changes with the order, beyond which the report warns."""


@dataclass(frozen=True, kw_only=True)
class SelectionSection:
    """The candidates and what selection made of them.

    Attributes:
        candidate_rewards: [prompts * candidates] rewards before selection; None where nothing was scored.
        accepted_rewards: [accepted] rewards after selection. Where both are pre-binned, on the same edges.
        num_candidates: candidates in total; None: as many as have a reward.
        num_resampled: prompts that were sampled again, because too few of their candidates were accepted.
        num_prompts: prompts that reached selection.
        num_accepted: accepted responses in total.
        target_per_prompt: how many responses selection was asked for, per prompt; None if not fixed.
        num_short: prompts that yielded fewer than the target.
        acceptance_rates: [prompts] accepted / visited, in [0, 1]; None where the rule has no visits.
        rounds: [prompts] passes over the remaining candidates; None where the rule has no passes.
        num_cut, num_cut_accepted: of the candidates and of the accepted, those that the sampler cut at
            max_tokens, so that they have no EOS; None where that is not known.
        solved_beta: what selected where beta followed from the scores; None where it was given as a number.
        num_unfinished: candidates that never came to an answer.
        tasks: the same by task, with right and wrong; one without a name under a single reward, none without scores.
        adaptive: what drawing again for short prompts only has saved; None for a run that draws once.
        warnings: of wrong answers that are imitated, and of pairs that are wasted.
    """

    candidate_rewards: Values | None
    accepted_rewards: Values | None
    num_prompts: int
    num_accepted: int
    num_candidates: int | None = None
    num_resampled: int = 0
    target_per_prompt: int | None = None
    num_short: int = 0
    acceptance_rates: Values | None = None
    rounds: Values | None = None
    num_cut: int | None = None
    num_cut_accepted: int | None = None
    solved_beta: Solved | None = None
    num_unfinished: int = 0
    tasks: tuple[outcomes.TaskSelection, ...] = ()
    adaptive: outcomes.AdaptiveSampling | None = None
    warnings: tuple[str, ...] = ()

    @property
    def cut_candidates(self) -> float | None:
        """Share of the candidates that were cut, in [0, 1]; None where it is not known."""
        return self.num_cut / self.candidates if self.num_cut is not None and self.candidates else None

    @property
    def cut_accepted(self) -> float | None:
        """The same of the accepted."""
        known = self.num_cut_accepted is not None and self.num_accepted
        return self.num_cut_accepted / self.num_accepted if known else None

    @property
    def scored(self) -> bool:
        """Whether the candidates have rewards."""
        return self.candidate_rewards is not None

    @property
    def candidates(self) -> int:
        """Candidates in total."""
        return size_of(self.candidate_rewards) if self.num_candidates is None else self.num_candidates


@dataclass(frozen=True, kw_only=True)
class PositionBias:
    """How far a pairwise reward's verdicts depend on which response it reads first.

    Attributes:
        source: what the verdicts were for: "rewards", "selection" or "labels".
        num_comparisons: pairs that were judged in both orders.
        changed: share of them whose winner changes with the order, in [0, 1].
        mean_difference: mean of a response's probability to be better, shown first minus shown second, in
            [-1, 1]; positive: the reward likes what it reads first.
    """

    source: str
    num_comparisons: int
    changed: float
    mean_difference: float


@dataclass(frozen=True, kw_only=True)
class PairingSection:
    """The preference pairs.

    Attributes:
        num_pairs: pairs in total.
        num_prompts: prompts with at least one pair.
        margins: [pairs] reward of the chosen minus reward of the rejected, in units of the reward; of pairs
            that a ranker labelled, the log-odds of its verdict.
        num_by_ranker: how many of the pairs were labelled by new calls of a pairwise reward.
        num_left_out: further pairs that the configuration's limits did not allow.
    """

    num_pairs: int
    num_prompts: int
    margins: Values
    num_by_ranker: int = 0
    num_left_out: int = 0


@dataclass(frozen=True, kw_only=True)
class ReferenceSection:
    """The reference's log-probabilities, and how far the sampler's own are from them.

    Attributes:
        source: "recompute" or "sampler".
        num_compared: responses whose log-probability is known from both.
        mean_difference, max_difference: nats, absolute, of a response's summed log-probability; None if none
            was compared.
        threshold: nats; a larger mean deserves a warning. It is `reference.max_difference` at these responses' lengths.
    """

    source: str
    num_compared: int
    mean_difference: float | None
    max_difference: float | None
    threshold: float


def selection_of(plan: Plan) -> SelectionSection:
    scored = "score" in plan.stages
    names = ("sample", *(("score",) if scored else ()), "select")
    sources = [plan.artifacts[name] for name in names]
    again = plan.artifacts["resample-1"].manifest() if "resample-1" in plan.stages else None
    section = selection_section(
        sources,
        target=selection_needs(plan.config.select).num_accepted,
        scored=scored,
        num_resampled=again.num_rows + again.num_failed if again else 0,
    )
    method = plan.method
    assert method is not None
    if scored:
        tasks = outcomes.task_selections(plan)
        pairs_all = isinstance(method.selection, All) and isinstance(method.pairing, RightWrong)
        section = replace(
            section,
            tasks=tasks,
            adaptive=outcomes.adaptive_sampling(plan, section.num_prompts, section.candidates),
            warnings=tuple(outcomes.outcome_notes(tasks, (method.imitation_floor or 0) > 0, pairs_all)),
        )
    if "beta" not in plan.stages or method.by_task:
        return section
    return replace(section, solved_beta=Solved(**plan.artifacts["beta"].manifest().extra))


def position_biases_of(plan: Plan, done: dict[str, Artifact]) -> Iterator[PositionBias]:
    """Of every finished stage that stored the judgements of a pairwise reward."""
    for name, source in (("score", "rewards"), ("select", "selection"), ("pair", "labels")):
        if name in done and issubclass(plan.stages[name].writes, Orders):
            found = position_bias(done[name], source)
            if found is not None:
                yield found


def reference_of(plan: Plan) -> ReferenceSection:
    options, stage, found = plan.config.reference, plan.stages["reference"], Mismatch()
    # Another model's log-probabilities say nothing, even if a stored result has compared them.
    if stage.sampled:
        names = (*stage.inputs, stage.name)
        found = mismatch_of([plan.artifacts[name] for name in names])
        first = [plan.of_all_rounds(name)[0] for name in names]
        is_of_first = len({each.folder.parent for each in first}) == 1 and all(
            each.committed for each in first
        )
        if options.source == "sampler" and not found.num_compared and is_of_first:
            found = mismatch_of(first)  # a job checks in round 1
    return ReferenceSection(
        source="recompute" if is_recomputed(plan.artifacts[stage.name]) else options.source,
        num_compared=found.num_compared,
        mean_difference=found.mean,
        max_difference=found.largest,
        threshold=options.max_difference * (found.mean / found.scaled_mean if found.scaled_mean else 1.0),
    )


def selection_section(
    sources: Sequence[Artifact], target: int | None, scored: bool = True, num_resampled: int = 0
) -> SelectionSection:
    """What selection made of the candidates.

    Args:
        sources: the artifacts of the samples, of the scores if there are any, and of the selection.
        target: how many responses selection was asked for, per prompt; None if not fixed.
        scored: whether there are scores.
        num_resampled: prompts that were sampled again.
    """
    rewards = (
        {"candidate_rewards": Bins(), "accepted_rewards": Bins(like="candidate_rewards")} if scored else {}
    )
    found, sums = distributions(
        lambda: _selected(sources, target or 0, scored),
        {**rewards, "acceptance_rates": Bins(span=(0.0, 1.0)), "rounds": Bins(whole=True)},
        sums=("prompts", "candidates", "accepted", "short", "cut", "cut_accepted", "unfinished"),
    )
    return SelectionSection(
        **({"candidate_rewards": None, "accepted_rewards": None} | found),
        num_candidates=int(sums["candidates"]),
        num_resampled=num_resampled,
        num_prompts=int(sums["prompts"]),
        num_accepted=int(sums["accepted"]),
        target_per_prompt=target,
        num_short=int(sums["short"]),
        num_cut=int(sums["cut"]),
        num_cut_accepted=int(sums["cut_accepted"]),
        num_unfinished=int(sums["unfinished"]),
    )


def _selected(sources: Sequence[Artifact], target: int, scored: bool) -> Iterator[dict[str, np.ndarray]]:
    for index in each_shard(sources):
        table = read_table(sources, index, view(Accepted, Endings, Episodes, Scores if scored else None))
        cut, drawn = cut_at_max_tokens(table)
        unfinished, _ = flat(table.column("finish_reasons"), equal_to=THINKING)
        rewards, sizes = flat(table.column("rewards")) if scored else (np.empty(len(cut)), drawn)
        # Where scoring a further draw has failed, candidates behind the scored ones had no part in selection.
        selected_from = place_in_list(drawn) < np.repeat(sizes, drawn)
        cut = cut[selected_from]
        accepted, counts = flat(table.column("accepted"))
        chosen = np.repeat(np.cumsum(sizes) - sizes, counts) + accepted
        yield {
            "candidate_rewards": rewards,
            "accepted_rewards": rewards[chosen],
            "cut": cut,
            "unfinished": unfinished[selected_from],
            "cut_accepted": cut[chosen],
            "candidates": sizes,
            "acceptance_rates": table.column("acceptance_rate").to_numpy(),
            "rounds": table.column("num_rounds").to_numpy(),
            "prompts": np.ones(len(sizes)),
            "accepted": counts,
            "short": counts < target,
        }


def pairing_section(pairs: Artifact) -> PairingSection:
    """The preference pairs."""
    found, sums = distributions(
        lambda: _paired(pairs), {"margins": Bins()}, sums=("pairs", "prompts", "by_ranker", "left_out")
    )
    return PairingSection(
        num_pairs=int(sums["pairs"]),
        num_prompts=int(sums["prompts"]),
        num_by_ranker=int(sums["by_ranker"]),
        num_left_out=int(sums["left_out"]),
        margins=found["margins"],
    )


def _paired(pairs: Artifact) -> Iterator[dict[str, np.ndarray]]:
    for index in each_shard([pairs]):
        table = read_table([pairs], index, LimitedPairs)
        limited = "num_left_out" in table.column_names  # only where there were limits
        margins, counts = flat(table.column("margins"))
        by_ranker = np.array(table.column("label_source").to_pylist()) == "ranker"
        yield {
            "margins": margins[np.isfinite(margins)],
            "pairs": counts,
            "prompts": counts > 0,
            "by_ranker": counts[by_ranker],
            "left_out": table.column("num_left_out").to_numpy() if limited else np.empty(0),
        }


def position_bias(judged: Artifact, source: str) -> PositionBias | None:
    """How far the verdicts of a stage depend on the order; None if it judged nothing.

    Args:
        judged: an artifact with the columns of `Orders`.
        source: what the verdicts were for.
    """
    _, sums = distributions(lambda: _orders(judged), {}, sums=("comparisons", "changed", "difference"))
    total = int(sums["comparisons"])
    if not total:
        return None
    return PositionBias(
        source=source,
        num_comparisons=total,
        changed=sums["changed"] / total,
        mean_difference=sums["difference"] / total,
    )


def _orders(judged: Artifact) -> Iterator[dict[str, np.ndarray]]:
    for index in each_shard([judged]):
        table = read_table([judged], index, Orders)
        (first, counts), (second, _) = (flat(table.column(f.name)) for f in fields(Orders)[1:])
        yield {
            "comparisons": counts,
            "changed": (first > 0.5) != (second > 0.5),
            "difference": first.astype(np.float64) - second,
        }


def selection_figures(section: SelectionSection) -> list[Figure]:
    """Rewards before and after selection where there are any, acceptance rates, rounds; outcomes and tasks as text."""
    found = []
    if counts := outcomes.totals(section.tasks):
        found.append(Figure("Right and wrong", outcomes.outcome_text(counts)))
    if section.adaptive is not None:
        found.append(Figure("Adaptive sampling", outcomes.adaptive_text(section.adaptive)))
    found += [Figure(f"Task {task.task}", outcomes.task_text(task)) for task in section.tasks if task.task]
    if section.candidate_rewards is not None and section.accepted_rewards is not None:
        found += overlaid(
            "Rewards before and after selection",
            [
                Layer("before", "all candidates", section.candidate_rewards),
                Layer("after", "accepted", section.accepted_rewards),
            ],
            "reward",
            "Fraction of responses in each reward bin. Selection should shift the distribution to the right "
            "and keep some spread: accepted responses that all fall into one bin give pairs with nothing to "
            "learn from.",
        )
    if section.acceptance_rates is not None:
        found += overlaid(
            "Acceptance rate per prompt",
            [Layer("neutral", "prompts", section.acceptance_rates)],
            "accepted / visited candidates",
            "Fraction of visited candidates that were accepted, one value per prompt. Near 100%, selection has "
            "little effect (beta is large for this reward). Near zero, it is close to top-k selection.",
            span=(0.0, 1.0),
            counted="prompts",
        )
    if section.rounds is not None:
        found += overlaid(
            "Passes per prompt",
            [Layer("neutral", "prompts", section.rounds)],
            "passes over the remaining candidates",
            "How often the remaining candidates were visited until enough were accepted. Many passes mean that "
            "previously rejected candidates were accepted later.",
            whole=True,
            counted="prompts",
        )
    return found


def pairing_figures(section: PairingSection) -> list[Figure]:
    """Margins of the pairs: of a ranker's labels they are its log-odds, of others the rewards' difference."""
    title, axis = "Reward margin of the pairs", "reward of chosen − reward of rejected"
    left = "were labelled against this reward"
    if section.num_by_ranker:
        title, axis = "Margin of the ranker's labels", "log-odds that the chosen is better"
        left = "got the less likely label in sampling"
    return overlaid(
        title,
        [Layer("neutral", "pairs", section.margins)],
        axis,
        "Pairs far to the right are easy to distinguish. Pairs around zero are close to coin flips"
        # The better of two by a pointwise reward is never the worse: a reader would look for what is not there.
        + (f", and pairs left of zero {left}." if any_below_zero(section.margins) else "."),
        counted="pairs",
    )


def selection_notes(section: SelectionSection, penalty: float | None) -> list[str]:
    """Of what was selected from; `penalty` as in `against_cuts`."""
    found = list(section.warnings)
    if not section.scored:
        found.append(
            "The sampled candidates have no rewards: selection, pairing and loss read none, so none were "
            "computed. Set score: always to compute them for this report."
        )
    if section.num_short:
        found.append(
            f"{words.count(section.num_short, 'prompt')} of {section.num_prompts:,} yielded fewer than the "
            f"{section.target_per_prompt} responses requested from selection."
        )
    if max(section.cut_candidates or 0, section.cut_accepted or 0) > CUT_WARNING:
        found.append(cut_note(section, penalty))
    if section.num_unfinished > CUT_WARNING * section.candidates:
        found.append(
            f"{words.percent(section.num_unfinished / section.candidates)} of the candidates have no final "
            "answer: they ended or were truncated inside the reasoning trace, and are used only as negative "
            "examples. Raise sample.max_tokens, or shorten reasoning (chat.template_kwargs)."
        )
    return found


def cut_note(section: SelectionSection, penalty: float | None) -> str:
    """Of candidates that were cut."""
    judged = ", and their rewards judge an unfinished text" if section.scored else ""
    todo = ", ".join(against_cuts(penalty))
    return (
        f"{words.percent(section.cut_candidates)} of the candidates and {words.percent(section.cut_accepted)} "
        "of the accepted responses were truncated at sample.max_tokens. They have no EOS token, so the policy "
        f"does not learn from them where to stop{judged}. {todo.capitalize()}, or prompt for shorter responses."
    )


def bias_note(bias: PositionBias) -> str:
    """Of a pairwise reward whose verdicts depend on the order."""
    return (
        f"The reward's verdict changes with the order in which it reads two responses in "
        f"{words.percent(bias.changed)} of the comparisons for {bias.source}. Both orders are averaged, but such "
        "verdicts are close to coin flips."
    )


def reference_notes(section: ReferenceSection) -> list[str]:
    """Of the sampler's log-probabilities beside the reference model's."""
    found = []
    if (section.mean_difference or 0.0) > section.threshold:
        found.append(
            "The sampler's log-probabilities differ from the reference model's by "
            f"{section.mean_difference:.2f} nats per response on average: the engine and the trainer do not "
            "compute the same function (another precision, chat template or attention?). Use reference.source: "
            "recompute, and investigate the difference."
        )
    if section.source == "sampler" and not section.num_compared:
        found.append(
            "No prompt was recomputed by the reference model, so the sampler's log-probabilities are "
            "unchecked. Raise reference.check_fraction."
        )
    return found


def selection_summary(section: SelectionSection) -> dict[str, Any]:
    """The selection in `summary.json`; `outcomes`, `adaptive` and `tasks` are there only where they apply."""
    rates, rounds = section.acceptance_rates, section.rounds
    optional = {
        "outcomes": outcomes.totals(section.tasks),
        "adaptive": section.adaptive and outcomes.adaptive_summary(section.adaptive),
        "tasks": {task.task: outcomes.task_summary(task) for task in section.tasks if task.task},
    }
    return {
        "num_prompts": section.num_prompts,
        "num_candidates": section.candidates,
        "num_accepted": section.num_accepted,
        "target_per_prompt": section.target_per_prompt,
        "num_short": section.num_short,
        "num_resampled": section.num_resampled,
        "candidate_reward": _mean(section.candidate_rewards),
        "accepted_reward": _mean(section.accepted_rewards),
        "acceptance_rate": _mean(rates),
        "rounds": _mean(rounds),
        "cut_candidates": section.cut_candidates,
        "cut_accepted": section.cut_accepted,
        **({"solved_beta": asdict(section.solved_beta)} if section.solved_beta else {}),
        "num_unfinished": section.num_unfinished,
        **{name: value for name, value in optional.items() if value},
    }


def _mean(values: Values | None) -> float | None:
    return None if values is None else mean_of(values)


def acceptance_card(section: SelectionSection | None) -> Card:
    if section is None:
        return Card("Acceptance rate")
    candidates, counts = section.candidates, outcomes.totals(section.tasks)
    paired = [task.num_paired for task in section.tasks if task.num_paired is not None]
    if (
        counts and paired and section.num_accepted == candidates
    ):  # an acceptance rate of 100% would say nothing
        detail = f"{counts['all_right']:,} all right, {counts['all_wrong']:,} all wrong"
        return Card("Prompts with a pair", f"{sum(paired):,} of {section.num_prompts:,}", detail=detail)
    detail = f"{section.num_accepted:,} kept of {candidates:,} candidates"
    if section.acceptance_rates is None:
        share = section.num_accepted / candidates if candidates else None
        return Card("Candidates kept", words.percent(share), detail=detail)
    return Card(
        "Acceptance rate",
        words.percent(mean_of(section.acceptance_rates)),
        detail=f"of the visited candidates; {detail.removesuffix(' candidates')}",
    )
