"""The report of an evaluation, as a page and as JSON: filled from its artifacts; whatever is committed is shown."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Any

import numpy as np
from pydantic import TypeAdapter

from rayflow.config.evaluate import EvaluateConfig, SideOptions
from rayflow.core import formatting as words
from rayflow.core.rows import Answers
from rayflow.evaluation.collapse import Collapse, collapse
from rayflow.evaluation.episodes import final_answers
from rayflow.evaluation.measures import Measures
from rayflow.evaluation.side_by_side import Agreement, SideBySide, agreement
from rayflow.pipeline.plan import Plan
from rayflow.pipeline.stages.base import read_rows
from rayflow.pipeline.stages.measure import (
    MeasureStage,
    PlainSamples,
    answered_rows,
    judge_verdicts,
    judged_rows,
)
from rayflow.pipeline.verdict.record import StoredVerdict
from rayflow.report.benchmarks import (
    BenchmarkSection,
    benchmark_cards,
    benchmark_notes,
    benchmark_sections,
    benchmark_values,
    benchmarks_lead,
    benchmarks_summary,
    benchmarks_text,
)
from rayflow.report.charts import Figure
from rayflow.report.criteria import SHOWN, CriteriaSection, criteria_sections, criteria_summary
from rayflow.report.episodes import EpisodesSection, episodes_section
from rayflow.report.histograms import Layer, overlaid
from rayflow.report.job import JobReport, failure_notes, job_facts, job_sections, summary_of, time_card
from rayflow.report.names import data_name, model_name, title_of
from rayflow.report.page import Card, Fact, Page, Section, moment, share_card
from rayflow.report.samples import NUM_SAMPLES, SamplesSection, samples_section
from rayflow.report.verdict import choice_summary, evaluation_lines
from rayflow.report.win_rate import (
    LENGTH_WARNING,
    cut_share,
    few_notes,
    mean_thoughts,
    stops_less,
    thought_figures,
    thought_lengths,
    unstopped_note,
)
from rayflow.results.verdict import verdict_of
from rayflow.storage.paths import Place

if TYPE_CHECKING:
    from rayflow.evaluation.divergence import Divergence
    from rayflow.evaluation.measures import RewardMeasure
    from rayflow.evaluation.win_rate import WinRate


Pairs = Sequence[tuple[Answers, Answers]]

UNPARSABLE = 0.05
"""Share of a judge's answers without a verdict that the page remarks on."""

AGAINST_CUTS = (
    "Raise sample.max_tokens; or raise the missing_eos_penalty of the reward that training selects by, so that it "
    "prefers responses that end."
)
"""Which reward that was, an evaluation does not know: its own only measure."""


@dataclass(frozen=True)
class Sides:
    """One number per response of each side, [responses] each."""

    policy: np.ndarray
    baseline: np.ndarray


@dataclass(frozen=True, kw_only=True)
class EvaluationReport(JobReport):
    """What the page shows; a part is None, or empty, while its stage has not run or where it was not asked for.

    Attributes:
        policy, baseline, sft: what is compared, and what the divergence is measured from, as a reader calls them.
        prompts: where the prompts come from; "" with benchmarks alone.
        sampling: how both sides answer.
        rewards: what each reward is, by its name.
        judge: what compares side by side; "" for none.
        agreements: of the judge with each reward, by its name.
        measures: the numbers; None while they are not there.
        values: rewards of both sides, by the reward's name.
        lengths: tokens of both sides, without thoughts.
        policy_thoughts, baseline_thoughts: [responses] tokens of the thoughts; None where there are none.
        policy_cut, baseline_cut: shares of the responses that were cut at max_tokens; None where that is not told.
        log_ratios: [responses] log(policy / SFT) of the policy's own samples, nats.
        samples: responses side by side, with the first reward.
        benchmarks: one section for each, finished or not.
        benchmark_baseline: the model that the policy is compared with there.
        collapse: both sides' responses by their words; None beside targets.
        criteria: of each reward that has a judge.
        episodes: None without an environment.
        verdict: None until both sides are measured.
    """

    policy: str
    baseline: str
    sft: str
    prompts: str
    sampling: str
    rewards: Mapping[str, str]
    judge: str = ""
    agreements: Mapping[str, Agreement] = field(default_factory=dict)
    measures: Measures | None = None
    values: Mapping[str, Sides] = field(default_factory=dict)
    lengths: Sides | None = None
    policy_thoughts: np.ndarray | None = None
    baseline_thoughts: np.ndarray | None = None
    policy_cut: float | None = None
    baseline_cut: float | None = None
    log_ratios: np.ndarray | None = None
    samples: SamplesSection | None = None
    benchmarks: tuple[BenchmarkSection, ...] = ()
    benchmark_baseline: str = ""
    collapse: Collapse | None = None
    criteria: tuple[CriteriaSection, ...] = ()
    episodes: EpisodesSection | None = None
    verdict: StoredVerdict | None = None


def content(data: EvaluationReport) -> dict[str, Any]:
    """The content of `summary.json`.

    Returns:
        What `job.summary_of` adds, and `policy`, `baseline`, `sft`, `prompts`, `sampling`, `reward_titles`, `judge`,
        `policy_cut` and `baseline_cut` (shares of the responses that were cut at max_tokens; null for given ones),
        `policy_thought_tokens` and `baseline_thought_tokens` (means; null for a side that does not think),
        `judge_agreement` (an `Agreement` by each reward's name), `benchmarks` (see `benchmarks_summary`), `collapse`;
        `criteria` (a `CriteriaSection` for each reward that has a judge); `choice` (the verdict);
        `episodes`, only with an environment (see `EpisodesSection.summary`);
        of `rayflow.evaluation.measures.Measures` the fields `rewards`, `diversity`, `kl` and `side_by_side`.
    """
    names = ("policy", "baseline", "sft", "prompts", "sampling", "judge", "policy_cut", "baseline_cut")
    found = asdict(data.measures) if data.measures else dict.fromkeys(("rewards", "diversity", "kl"))
    own = {name: getattr(data, name) for name in names}
    own["benchmarks"] = benchmarks_summary(data.benchmarks)
    own["criteria"] = criteria_summary(data.criteria)
    own["choice"] = data.verdict and choice_summary(data.verdict)
    own["collapse"] = data.collapse and data.collapse.summary()
    own |= {"episodes": data.episodes.summary()} if data.episodes else {}
    own["judge_agreement"] = {name: asdict(each) for name, each in data.agreements.items()}
    for side, thoughts in (("policy", data.policy_thoughts), ("baseline", data.baseline_thoughts)):
        own[f"{side}_thought_tokens"] = mean_thoughts(thoughts)
    return summary_of(
        data, notes(data), {**own, "reward_titles": dict(data.rewards), "side_by_side": None, **found}
    )


def page(data: EvaluationReport) -> Page:
    """The evaluation's page."""
    facts = [Fact("Policy", data.policy), Fact("Baseline", data.baseline)]
    if data.prompts:
        facts += [Fact("Prompts", data.prompts), Fact("Sampling", data.sampling)]
    facts += [Fact(f"Reward: {name}", title) for name, title in data.rewards.items()]
    if data.judge:
        facts.append(Fact("Judge", data.judge))
    return Page(
        kind="evaluation",
        name=data.name,
        when=moment(data.created),
        lead=lead(data),
        facts=facts,
        cards=cards(data),
        notes=notes(data),
        sections=job_sections(data, list(sections(data))),
        summary=content(data),
    )


def sections(data: EvaluationReport) -> Iterator[Section]:
    """The parts of the page, in their order."""
    lengths, figures = _lengths_phrase(data), responses(data)
    if data.rewards:
        yield Section("evaluation/rewards", "Win rates", {"lengths": lengths, "figures": figures})
    if data.episodes:
        yield data.episodes.section(data.baseline, data.policy)
    if data.criteria:
        yield Section("run/criteria", "Criteria", {"num_shown": SHOWN})
    if data.judge:
        yield Section(
            "evaluation/judge",
            "Side by side",
            {"lengths": lengths, "figures": [] if data.rewards else figures},
        )
    if data.benchmarks:
        values = benchmark_values(data.benchmarks, data.benchmark_baseline, data.policy)
        yield Section("run/benchmarks", "Benchmarks", values)
    if data.prompts:
        yield Section("evaluation/diversity", "Diversity")
        title = "KL divergence from the SFT policy"
        yield Section("evaluation/divergence", title, {"figures": divergence(data)}, link="KL divergence")
    if data.samples:
        values = {"drawn": data.samples, "noun": "prompt", "baseline": data.baseline, "policy": data.policy}
        yield Section("run/samples", "Responses side by side", values, link="Responses")


def _lengths_phrase(data: EvaluationReport) -> str:
    """The mean lengths of both sides, for a caption; "" until they are known."""
    if data.lengths is None:
        return ""
    baseline, policy = (
        words.fixed(float(side.mean()), 1) for side in (data.lengths.baseline, data.lengths.policy)
    )
    phrase = (
        f"responses of {baseline} tokens ({data.baseline}) and {policy} tokens ({data.policy}) on average"
    )
    if data.policy_cut is None or data.baseline_cut is None:
        return phrase
    fractions = f"{words.percent(data.baseline_cut)} and {words.percent(data.policy_cut)}"
    return f"{phrase}, of which {fractions} were truncated at max_tokens"


def lead(data: EvaluationReport) -> str:
    """The result in one or two sentences, and one for each benchmark."""
    benchmarks = benchmarks_lead(data.benchmarks)
    lines = list(evaluation_lines(data.verdict)) if data.verdict else []
    compared = "\n".join([*lines[:1], _win_rate_lead(data), *lines[1:]])
    if not benchmarks:
        return compared
    sides = f"Benchmarks, {data.benchmark_baseline} → {data.policy}."
    return f"{compared if data.prompts else ''} {sides} {benchmarks}".strip()


def _win_rate_lead(data: EvaluationReport) -> str:
    found = data.measures
    if found is None:
        return "The two sides have not been compared yet."
    percent = words.percent
    if found.rewards:
        deciding = data.verdict.deciding if data.verdict else None
        name = deciding.name if deciding else next(iter(found.rewards))
        won = deciding or found.rewards[name].win_rate
        what = f"of comparisons with {words.the(data.baseline)} by the reward '{name}'"
        prompts, confidence = won.num_prompts, won.confidence
    else:
        judged = found.side_by_side
        assert judged is not None
        won, what = judged.chosen, f"against {words.the(data.baseline)} by the judge, ties count half"
        prompts, confidence = judged.num_prompts, judged.confidence
    return (
        f"On {words.count(prompts, 'prompt')} {words.the(data.policy)} wins {percent(won.win_rate)} {what} "
        f"({percent(confidence, 0)} interval {percent(won.low)} to {percent(won.high)})."
    )


def cards(data: EvaluationReport) -> list[Card]:
    """The four headline numbers."""
    found = data.measures
    if not data.prompts:
        return [*benchmark_cards(data.benchmarks)[:3], time_card(data)]
    if found is None:
        titles = ("Win rate", "Length-controlled", "KL from the SFT policy")
        return [*(Card(title) for title in titles), time_card(data)]
    made = []
    for name, measure in list(found.rewards.items())[:1]:
        won, level = measure.win_rate, measure.length_controlled
        made.append(share_card(f"Win rate, {name}", (won.low, won.win_rate, won.high), won.confidence))
        made.append(_level_card((level.low, level.win_rate, level.high), level.confidence))
    if found.side_by_side is not None:
        made.append(_judge_card(found.side_by_side))
    if found.kl is not None:
        made.append(_kl_card(found.kl))
    return [*made[:3], time_card(data)] if len(made) < 4 else made


def _level_card(shares: tuple[float, float, float], confidence: float) -> Card:
    if not np.isfinite(shares[1]):
        return Card("Length-controlled", words.NONE, detail="the length differences vary too little")
    return share_card("Length-controlled", shares, confidence)


def _judge_card(judged: SideBySide) -> Card:
    shares, percent = judged.chosen, words.percent
    split = f"win {percent(shares.win)}, tie {percent(shares.tie)}, loss {percent(shares.loss)}"
    return Card(
        "Judge's win rate",
        percent(shares.win_rate),
        detail=split,
        interval=(shares.low, shares.win_rate, shares.high),
    )


def _kl_card(kl: Divergence) -> Card:
    number = words.number
    return Card(
        "KL from the SFT policy",
        f"{number(kl.nats)} nats",
        detail=f"per response, {number(kl.low)} – {number(kl.high)}; {number(kl.nats_per_token)} per token",
    )


def report(plan: Plan) -> tuple[Place, str]:
    """Write `report.html` and `summary.json` into the evaluation's folder.

    Returns:
        The page's path, and the result in a sentence or two.
    """
    data = collect(plan)
    parts = (lead(data), benchmarks_text(data.benchmarks))
    return page(data).write(plan.config.root), "\n\n".join(filter(None, parts))


def collect(plan: Plan) -> EvaluationReport:
    """Everything that the report shows."""
    config, stage = plan.config, plan.stages.get("measure")
    measured = stage is not None and plan.artifacts["measure"].committed
    answers = {n: answered_rows(v, plan.artifacts) for n, v in stage.verdicts.items()} if measured else {}
    first: Pairs = next(iter(answers.values()), [])
    if measured and stage.judged and not answers:
        first = judged_rows(plan.stages[stage.judged], plan.artifacts)
    policy, baseline = _side_in_words(config.policy), _side_in_words(config.baseline)
    if policy == baseline:  # two folders of one name
        policy, baseline = f"policy ({policy})", f"baseline ({baseline})"
    finals = final_answers(first)
    episodes = {
        "baseline": (each for _, row in first for each in row.episodes),
        "policy": (each for row, _ in first for each in row.episodes),
    }
    judge, benchmarks = config.side_by_side, benchmark_sections(plan)
    return EvaluationReport(
        **job_facts(plan),
        policy=policy,
        baseline=baseline,
        sft=model_name(config.model),
        prompts=data_name(config.prompts) if config.prompts else "",
        sampling=_sampling(config) if config.prompts else "",
        benchmarks=benchmarks,
        verdict=verdict_of(plan),
        criteria=criteria_sections(plan),
        benchmark_baseline=baseline if config.baseline.samples else "SFT policy",
        rewards={name: title_of(reward) for name, reward in config.rewards.items()},
        judge=f"{title_of(judge.judge)}, template {Path(judge.template).name}" if judge else "",
        agreements={
            name: agreement(
                judge_verdicts(plan.artifacts[stage.judged]),
                {own.prompt_id: (own.rewards, other.rewards) for own, other in rows},
            )
            for name, rows in answers.items()
            if stage.judged
        },
        measures=_measures(plan.artifacts["measure"].manifest().extra["measures"]) if measured else None,
        values={name: _sides(rows, lambda row: row.rewards) for name, rows in answers.items()},
        lengths=_sides(first, lambda row: row.num_tokens) if first else None,
        policy_thoughts=thought_lengths([policy for policy, _ in first]) if first else None,
        baseline_thoughts=thought_lengths([baseline for _, baseline in first]) if first else None,
        policy_cut=_cut(plan, "policy") if measured else None,
        baseline_cut=_cut(plan, "baseline") if measured else None,
        log_ratios=_log_ratios(plan, stage) if measured and stage.divergent else None,
        collapse=collapse(finals) if finals and not config.baseline.target else None,
        episodes=episodes_section(episodes),
        samples=samples_section(first, NUM_SAMPLES, config.seed) if first else None,
    )


def _measures(stored: dict[str, Any]) -> Measures:
    return TypeAdapter(Measures).validate_python(stored)


def _side_in_words(side: SideOptions) -> str:
    """A side as a reader calls it."""
    if side.sft:
        return "SFT policy"
    if side.target:
        return "targets"
    return model_name(side.run or side.model or (side.responses.path if side.responses else ""))


def _sampling(config: EvaluateConfig) -> str:
    drawn = config.sample
    kept = f", top_k {drawn.top_k}" if drawn.top_k else ""
    kept += f", top_p {drawn.top_p:g}" if drawn.top_p < 1 else ""
    more = f" ({drawn.num_baseline_candidates} of the baseline)" if drawn.num_baseline_candidates else ""
    number = f"{drawn.num_candidates} per prompt{more}"
    return f"{number}, temperature {drawn.temperature:g}{kept}, {drawn.max_tokens} tokens"


def _sides(rows: Pairs, value: Any) -> Sides:
    policy, baseline = (np.concatenate([value(pair[side]) for pair in rows]) for side in (0, 1))
    return Sides(policy=policy, baseline=baseline)


def _cut(plan: Plan, side: str) -> float | None:
    """The share of a side's responses that were cut, on the prompts of the first reward, or of the judge."""
    stage = plan.stages["measure"]
    for verdict in stage.verdicts.values():
        return cut_share([plan.artifacts[name] for name in (*getattr(verdict, side), verdict.name)])
    judge = plan.stages[stage.judged]
    _, baseline, policy = judge.inputs
    return cut_share([plan.artifacts[policy if side == "policy" else baseline], plan.artifacts[judge.name]])


def _log_ratios(plan: Plan, stage: MeasureStage) -> np.ndarray:
    assert stage.divergent is not None
    samples = plan.artifacts[stage.divergent.samples]

    def logprobs(name: str) -> dict[str, np.ndarray]:
        sources = [samples, plan.artifacts[name]]
        shards = range(samples.num_shards)
        rows = (row for index in shards for row in read_rows(sources, index, PlainSamples))
        return {row.prompt_id: row.exact_logprobs for row in rows}

    policy, sft = logprobs(stage.divergent.policy), logprobs(stage.divergent.sft)
    return np.concatenate([values - sft[name] for name, values in policy.items() if name in sft])


def responses(data: EvaluationReport) -> list[Figure]:
    """Each reward's distribution on both sides, then the lengths."""
    found = []
    for name, sides in data.values.items():
        found += overlaid(
            f"Rewards: {name}",
            [Layer("before", data.baseline, sides.baseline), Layer("after", data.policy, sides.policy)],
            f"{name}",
            "Fraction of responses in each bin. The dashed lines mark the means.",
        )
    if data.lengths is not None:
        found += overlaid(
            "Response lengths",
            [
                Layer("before", data.baseline, data.lengths.baseline),
                Layer("after", data.policy, data.lengths.policy),
            ],
            "tokens per response",
            "Check whether a gain in reward comes with longer responses. A peak at the right edge means "
            "responses truncated at the token limit.",
            whole=True,
        )
    return found + thought_figures(
        (data.baseline, data.baseline_thoughts), (data.policy, data.policy_thoughts)
    )


def divergence(data: EvaluationReport) -> list[Figure]:
    """The log-ratio of each of the policy's own samples, whose mean is the divergence."""
    if data.log_ratios is None:
        return []
    return overlaid(
        "Log-ratio of the policy's own samples",
        [Layer("after", data.policy, data.log_ratios)],
        "log(policy / SFT), nats per response",
        "The mean estimates the KL divergence. Single responses can be negative; the mean is negative only "
        "through sampling noise.",
    )


def notes(data: EvaluationReport) -> list[str]:
    """Remarks, each one sentence or a few, derived from the numbers."""
    found = data.measures
    if found is None:
        return benchmark_notes(data.benchmarks) + failure_notes(data)
    remarks = []
    if found.rewards:
        remarks += _reward_notes(next(iter(found.rewards.values())), data.baseline)
    elif found.side_by_side is not None:
        remarks += _judge_alone_notes(found.side_by_side, data)
    if data.policy_cut is not None and stops_less(data.policy_cut, data.baseline_cut):
        shares = data.policy_cut, data.baseline, data.baseline_cut
        remarks.append(f"{unstopped_note(words.the(data.policy), *shares)} {AGAINST_CUTS}")
    remarks += data.episodes.notes() if data.episodes else ()
    if found.side_by_side is not None:
        remarks += _judge_notes(found.side_by_side)
    if found.kl is not None:
        remarks += _kl_notes(found.kl)
    return remarks + benchmark_notes(data.benchmarks) + failure_notes(data)


def _reward_notes(first: RewardMeasure, baseline: str) -> list[str]:
    won = first.win_rate
    remarks = [
        "A reward that selected the training data is optimistic about the policy trained on it; confirm the "
        "result with an independent judge.",
    ]
    if told := _length_note(won.policy_tokens, won.baseline_tokens, baseline):
        remarks.append(f"{told}: compare the length-controlled win rate with the raw win rate.")
    remarks.append(
        f"{_intervals(won)} The length-controlled (LC) win rate is a logistic regression's prediction for a "
        "length difference of zero characters (AlpacaEval-LC, arXiv:2404.04475, for one pair of models)."
    )
    return remarks + few_notes(won.num_prompts)


def _judge_alone_notes(judged: SideBySide, data: EvaluationReport) -> list[str]:
    """What is said beside a reward otherwise."""
    remarks = []
    if data.lengths is not None:
        means = float(data.lengths.policy.mean()), float(data.lengths.baseline.mean())
        if told := _length_note(*means, data.baseline):
            remarks.append(f"{told}: judges tend to prefer longer responses.")
    return [*remarks, _intervals(judged), *few_notes(judged.num_prompts)]


def _length_note(policy: float, baseline: float, name: str) -> str:
    """Of mean lengths in tokens; "" where they are about the same."""
    change = policy / baseline - 1 if baseline else 0.0
    if abs(change) <= LENGTH_WARNING:
        return ""
    return (
        f"The policy's responses are {words.percent(abs(change), 0)} {'longer' if change > 0 else 'shorter'} than "
        f"those of {words.the(name)} ({words.fixed(policy, 1)} against {words.fixed(baseline, 1)} tokens)"
    )


def _intervals(found: WinRate | SideBySide) -> str:
    return (
        f"Intervals are {words.percent(found.confidence, 0)} percentile bootstraps over "
        f"{words.count(found.num_prompts, 'prompt')} ({found.num_resamples:,} resamples): they cover the choice of "
        "prompts, not another training run. Those of win rates and gains are widened to hold on few prompts. "
        "Ties count half."
    )


def _judge_notes(judged: SideBySide) -> list[str]:
    percent, remarks = words.percent, []
    if judged.first_low > 0.5 or judged.first_high < 0.5:
        which = "first" if judged.first > 0.5 else "second"
        remarks.append(
            f"The judge has a position bias towards the response shown {which}: the first response gets "
            f"{percent(judged.first)} of the wins. Both orders are used equally often, so the score is "
            "balanced, but items that only the order decides end near a tie."
        )
    if judged.consistent < 0.5:
        remarks.append(
            f"Both orders agree on only {percent(judged.consistent)} of the items: this judge can hardly "
            "distinguish the two sides, so its win rate is unreliable."
        )
    lost = judged.num_unparsable + judged.num_unparsable_swapped
    if lost > UNPARSABLE * judged.num_verdicts:
        undecided = words.count(judged.num_undecided, "item")
        remarks.append(
            f"{lost:,} of the judge's {judged.num_verdicts:,} replies have no parsable verdict"
            + (f", and {undecided} none in one of the orders" if judged.num_undecided else "")
            + ": check the replies in the side-by-side stage; the judge's max_tokens may be too small."
        )
    return remarks


def _kl_notes(kl: Divergence) -> list[str]:
    remarks = []
    if kl.low < 0:
        remarks.append(
            "The interval of the KL divergence reaches below zero: either more samples are needed "
            "(kl.num_samples), or the divergence is close to zero."
        )
    if kl.cut > 0:
        remarks.append(
            f"{words.percent(kl.cut)} of the samples for the KL divergence were truncated at the length limit; "
            "the estimate covers only their generated tokens."
        )
    return remarks
