"""The report of a run: `report.html`, one self-contained page, and `summary.json`, its numbers for machines.

Whatever is committed is shown. A part of the run that is not there yet is None (a section) or empty (a
tuple): the report then says that it is missing, and shows the rest. `sections` lists the page's parts in
their order, and `page.py` explains how to add a line.
"""

from __future__ import annotations

import math
import re
from collections.abc import Iterator, Sequence
from dataclasses import asdict, dataclass, field, replace
from typing import Any

from rayflow.core import formatting as words
from rayflow.core.verdict_rules import Outcome
from rayflow.evaluation.collapse import Collapse, collapse
from rayflow.evaluation.episodes import final_answers
from rayflow.pipeline.gpu_hours import gpu_hours
from rayflow.pipeline.plan import Plan
from rayflow.pipeline.stages.measure import answered_rows
from rayflow.pipeline.verdict.record import StoredVerdict
from rayflow.report.answers import AnswersSection, answers_section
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
from rayflow.report.criteria import SHOWN, CriteriaSection, criteria_sections, criteria_summary
from rayflow.report.episodes import EpisodesSection, episodes_of_run
from rayflow.report.gains import (
    GainsSection,
    checked_gains,
    example_heading,
    gains_lead,
    gains_section,
    gains_summary,
)
from rayflow.report.histograms import mean_of
from rayflow.report.job import (
    JobReport,
    committed,
    failure_notes,
    job_facts,
    job_sections,
    summary_of,
    time_card,
)
from rayflow.report.method_name import method_fact, method_name
from rayflow.report.model_card import serve_command, trained_model, write_model_card
from rayflow.report.names import model_name, title_of
from rayflow.report.origins import (
    OriginsSection,
    given_notes,
    origins_notes,
    origins_section,
    origins_summary,
)
from rayflow.report.overlap import overlaps
from rayflow.report.page import Card, Fact, Page, Section, attributes, moment
from rayflow.report.rounds import outcome_of
from rayflow.report.samples import NUM_SAMPLES, Sample, SamplesSection, ShownEpisode, samples_section
from rayflow.report.selection import (
    BIAS_WARNING,
    PairingSection,
    PositionBias,
    ReferenceSection,
    SelectionSection,
    acceptance_card,
    bias_note,
    pairing_figures,
    pairing_section,
    position_biases_of,
    reference_notes,
    reference_of,
    selection_figures,
    selection_notes,
    selection_of,
    selection_summary,
)
from rayflow.report.training import TrainingSection, training_figures, training_section, training_summary
from rayflow.report.verdict import (
    candidate_values,
    drift_card,
    gain_sentence,
    opinion_card,
    verdict_lead,
    verdict_summary,
)
from rayflow.report.win_rate import (
    EvaluationSection,
    answered,
    baseline_label,
    baseline_name,
    evaluation_figures,
    evaluation_lead,
    evaluation_notes,
    evaluation_section,
    evaluation_summary,
    is_start,
    win_rate_card,
)
from rayflow.results.advice import advice_on
from rayflow.results.export.fixed_path import offered_path, update_fixed_path
from rayflow.results.result import has_earned_place, history_of_round
from rayflow.results.verdict import verdict_of
from rayflow.rewards.base import penalty_in
from rayflow.rounds.history import History, round_name
from rayflow.storage.paths import Place, as_place

_COMPARED = (
    "A pairwise reward compared the responses themselves: the win rate is its mean probability that the trained "
    "model's response is better, and rewards are log-odds, with the baseline's mean at zero.",
)


@dataclass(frozen=True, kw_only=True)
class ReportData(JobReport):
    """One run, as the report shows it.

    Attributes:
        method: one line, such as "rso: rejection (beta 0.5) x first_round x hinge_norm".
        method_name: what people call it, such as "RSO with DPO".
        verdict: None until training has ended.
        cause: see `Advice.text`; "" for a model that is not known to be no better.
        opinions: what each second opinion is, by its name.
        checked: what turned right by the first second opinion; None unless that is binary.
        model: the policy's starting model (the SFT model).
        reward: what scored the candidates.
        missing_eos_penalty: what that takes from a response that was cut at max_tokens, in units of the reward; None
            where nothing is scored, or by a reward without this setting.
        reference: where the reference's log-probabilities come from; None if the loss reads none.
        selection, pairing, training, evaluation, samples: sections, None while the stage has not run.
        benchmarks: one section for each, finished or not.
        gains: None unless the reward is a verifier, has guards or goes by task.
        answers: None unless the reward compares with gold answers.
        criteria: of a reward that has a judge.
        episodes: None without an environment.
        origins: None unless other models than the policy have answered the training prompts.
        gpu_hours: of all stages; None where none had a GPU.
        collapse: the held-out responses by their words; None before the evaluation, or beside targets.
        position_bias: of a pairwise reward that reads both orders, by what its verdicts were for.
        notes: further remarks for the reader, one sentence or two each, plain text.
        not_part_of_run: sections that this kind of run does not have; the report passes over them.
        model_path, serve: the trained model's directory, and the command that serves it; "" without a model. A
            model that is not better gets no command.
        folder: the run's, as a command names it; "" if it is not known.
        is_validated: whether it is a round that is compared with the others on validation prompts.
        judgement: of a finished round, what its job has decided, as on the job's page.
        is_outdone: whether the job has preferred an earlier model to this round's.
        baseline_label: what the page calls the model before training.
        keeps_top_margins: whether the loss takes only a part of the pairs.
    """

    method: str
    model: str
    reward: str
    method_name: str = ""
    verdict: StoredVerdict | None = None
    cause: str = ""
    opinions: dict[str, str] = field(default_factory=dict)
    checked: GainsSection | None = None
    missing_eos_penalty: float | None = None
    selection: SelectionSection | None = None
    pairing: PairingSection | None = None
    training: TrainingSection | None = None
    reference: ReferenceSection | None = None
    evaluation: EvaluationSection | None = None
    samples: SamplesSection | None = None
    benchmarks: tuple[BenchmarkSection, ...] = ()
    gains: GainsSection | None = None
    answers: AnswersSection | None = None
    criteria: tuple[CriteriaSection, ...] = ()
    episodes: EpisodesSection | None = None
    origins: OriginsSection | None = None
    gpu_hours: float | None = None
    collapse: Collapse | None = None
    position_bias: tuple[PositionBias, ...] = ()
    notes: tuple[str, ...] = ()
    not_part_of_run: tuple[str, ...] = ()
    folder: str = ""
    model_path: str = ""
    serve: str = ""
    is_validated: bool = False
    judgement: str = ""
    is_outdone: bool = False
    baseline_label: str = "starting model"
    keeps_top_margins: bool = False

    @property
    def missing(self) -> tuple[str, ...]:
        """Names of the sections that the run does not have yet."""
        names = ("selection", "pairing", "training", "evaluation", "samples")
        absent = [name for name in names if getattr(self, name) is None]
        absent += ["benchmarks"] if any(each.result is None for each in self.benchmarks) else []
        return tuple(name for name in absent if name not in self.not_part_of_run)

    @property
    def evaluates_nothing(self) -> bool:
        """Whether the run has neither held-out prompts nor benchmarks."""
        is_skipped = self.verdict is not None and self.verdict.is_untrained
        return "evaluation" in self.not_part_of_run and not self.benchmarks and not is_skipped


def report(plan: Plan) -> tuple[Place, str]:
    """Write `report.html` and `summary.json` into the run's folder, and the card of its model, from what is committed.

    Returns:
        The page's path, and for the terminal the result in a sentence or two, with a pair of responses.
    """
    data = collect(plan)
    write_model_card(plan, f"{data.method_name}: {data.method}", lead(data), notes(data))
    update_fixed_path(plan.config.root, plan)
    data = replace(data, **_model_facts(plan))
    parts = (lead(data), benchmarks_text(data.benchmarks), typical_sample(data))
    return write_report(data, plan.config.root), "\n\n".join(filter(None, parts))


def write_card_of(plan: Plan, folder: Place, note: str) -> None:
    """Write the card of a model that was made of a run's trained one, such as by merging, and say how."""
    data = collect(plan)
    write_model_card(plan, f"{data.method_name}: {data.method}", lead(data), [note, *notes(data)], folder)


def collect(plan: Plan) -> ReportData:
    """Everything that a report shows."""
    config, done = plan.config, committed(plan)
    parts = [config.select, config.pair] if config.select and config.pair else []
    method = [title_of(part) for part in (*parts, config.train.loss)]
    evaluated = "evaluate" in done
    compared = evaluated and plan.stages["evaluate"].compared
    shared = overlaps(done, plan.stages)
    absent = ("selection", "pairing") if not parts else () if plan.method.unit == "pairs" else ("pairing",)
    benchmarks = () if plan.skipped else benchmark_sections(plan)
    unevaluated = () if "evaluate" in plan.stages and not plan.is_untrained else ("evaluation", "samples")
    pairs, needs = answered(plan) if evaluated else [], plan.method.reward_needs
    verdict = verdict_of(plan)
    is_objected = verdict is not None and (verdict.better is False or verdict.outcome == Outcome.WORSE)
    topic_column = needs.guards.topic_column if needs.guards else None
    label = baseline_label(baseline_name(config), is_start(config))
    finals = final_answers(pairs)
    return ReportData(
        **job_facts(plan),
        **_round_facts(config.root),
        baseline_label=label if config.evaluate.baseline == "sft" else "base model",
        keeps_top_margins=(plan.method.needs.top_margin_fraction or 1) < 1,
        method=" x ".join(method if parts else (f"{config.source} data", *method)),
        method_name=method_name(config),
        verdict=verdict,
        cause=advice_on(config, verdict).text if is_objected else "",
        opinions={name: title_of(each) for name, each in config.evaluate.rewards.items()},
        checked=_checked_gains(plan, verdict),
        model=model_name(config.model),
        reward=title_of(config.reward)
        if config.reward
        else "the data's own"
        if config.source == "given"
        else "none",
        # A verifier already counts a truncated response as wrong.
        missing_eos_penalty=penalty_in(config.reward)
        if "score" in plan.stages and config.source != "given" and not needs.verifier
        else None,
        not_part_of_run=(*absent, *unevaluated),
        benchmarks=benchmarks,
        gains=gains_section(plan, needs, pairs),
        answers=answers_section(plan, [] if plan.is_untrained else [row for row, _ in pairs]),
        criteria=criteria_sections(plan),
        episodes=episodes_of_run(plan),
        origins=origins_section(plan),
        gpu_hours=gpu_hours(plan),
        collapse=collapse(finals, topic_column) if finals and config.evaluate.baseline == "sft" else None,
        selection=selection_of(plan) if "select" in done else None,
        pairing=pairing_section(done["pair"]) if "pair" in done and "pairing" not in absent else None,
        reference=reference_of(plan) if "reference" in done else None,
        training=training_section(plan, config.train.loss) if "train" in done else None,
        evaluation=evaluation_section(plan, shared) if evaluated else None,
        samples=samples_section(pairs, NUM_SAMPLES, config.seed) if evaluated else None,
        position_bias=tuple(position_biases_of(plan, done)),
        folder=str(config.root),
        is_validated=config.evaluate.validation is not None,
        **_model_facts(plan),
        notes=tuple(found.note for found in shared)
        + tuple(given_notes(plan))
        + (_COMPARED if compared else ()),
    )


def _model_facts(plan: Plan) -> dict[str, Any]:
    """The fields of `ReportData` that say where the model is and how to serve it; none without a model."""
    config, model = plan.config, trained_model(plan)
    if model is None:
        return {}
    path = offered_path(config.root, model)
    serve = serve_command(path, config.policy_engine) if has_earned_place(config.root) else ""
    return {"model_path": str(path), "serve": serve}


def _round_facts(run: Place) -> dict[str, Any]:
    """The fields of `ReportData` that a job has stored for a finished round; none for any other run."""
    history = history_of_round(run) or History()
    for number, result in history.results.items():
        if round_name(number) == run.name:
            outcome = outcome_of(history, number)
            return {
                "round_seconds": result.seconds,
                "judgement": outcome and f"Round {number}: {outcome}",
                "is_outdone": bool(outcome) and not result.is_best,
            }
    return {}


def _checked_gains(plan: Plan, verdict: StoredVerdict | None) -> GainsSection | None:
    if verdict is None or not (verdict.second and verdict.second[0].is_binary):
        return None
    rows = answered_rows(plan.stages[f"verdict-{verdict.second[0].name}"], plan.artifacts)
    return checked_gains(plan.config, rows, plan.method.reward_needs.guards)


def write_report(data: ReportData, folder: Place | str) -> Place:
    """Write `report.html` and `summary.json`, each whole or not at all.

    Args:
        data: the run; missing sections are named in the report.
        folder: where the files go; made if needed.

    Returns:
        The page's path.
    """
    return page(data).write(as_place(folder))


def page(data: ReportData) -> Page:
    """The run's page."""
    result, *findings = lead(data).split("\n")
    if data.is_outdone:  # its verdict compares it with the starting model alone
        result, findings = "", [f"Against the starting model alone: {result}", *findings]
    return Page(
        kind="report",
        name=data.name,
        when=moment(data.created),
        lead=f"{data.judgement} {result}".strip(),
        facts=[
            method_fact(data.method_name, data.method),
            Fact("Continues" if data.judgement else "Model", data.model),
            Fact("Reward", data.reward),
        ],
        cards=cards(data),
        notes=notes(data),
        sections=job_sections(data, list(sections(data, findings))),
        summary=summary(data),
    )


def sections(data: ReportData, findings: Sequence[str]) -> Iterator[Section]:
    """The parts of the page, in their order. `findings` are the lines of the lead after its first."""
    verdict, evaluation = data.verdict, data.evaluation
    is_evaluated = "evaluation" not in data.not_part_of_run
    baseline = evaluation.baseline_label if evaluation else "starting model"
    prompts_are = evaluation.prompts_are if evaluation else "held-out"

    if not (data.progress and data.progress.running):
        state = attributes(data, "model_path", "serve", "folder") | {"absent": data.missing}
        yield Section("run/state", values=state, place="above cards")
    if findings:
        is_open = data.is_outdone or not (verdict and verdict.better)
        yield Section("run/findings", values={"findings": findings, "is_open": is_open}, place="above notes")
    if data.answers:
        yield Section("run/answers", "Answers", data.answers.section_values())
    if verdict and verdict.candidates:
        yield Section("run/candidates", "Models compared", candidate_values(verdict))
    values: dict[str, Any]
    if is_evaluated:
        values = {
            "baseline": baseline,
            "judge": _judge(data.reward),
            "is_held_out": prompts_are == "held-out",
            "figures": evaluation_figures(evaluation) if evaluation else [],
        }
        yield Section("run/evaluation", f"Result on {prompts_are} prompts", values, link="Result")
    if data.episodes:
        yield data.episodes.section(baseline, "trained model")
    if data.criteria:
        yield Section("run/criteria", "Criteria", {"num_shown": SHOWN})
    if data.gains:
        yield Section("run/gains", "Gains and reasons", {"reason_rows": data.gains.reason_rows})
    if data.benchmarks:
        values = benchmark_values(data.benchmarks, data.baseline_label, "trained model")
        yield Section("run/benchmarks", "Benchmarks", values)
    if is_evaluated:
        values = {
            "drawn": data.samples,
            "noun": f"{prompts_are} prompt",
            "baseline": baseline,
            "policy": "trained model",
        }
        yield Section("run/samples", "Responses side by side", values, link="Responses")
    if data.origins:
        yield Section("run/origins", "Sources of the responses", link="Sources")
    if "selection" not in data.not_part_of_run:
        title = "Selection" if "pairing" in data.not_part_of_run else "Selection and pairs"
        figures = selection_figures(data.selection) if data.selection else []
        figures += pairing_figures(data.pairing) if data.pairing else []
        values = {
            "figures": figures,
            "is_scored": data.selection and data.selection.scored,
            "num_trained_pairs": data.training and data.training.num_pairs,
            "keeps_top_margins": data.keeps_top_margins,
        }
        yield Section("run/selection", title, values)
    yield Section(
        "run/training", "Training", {"figures": training_figures(data.training) if data.training else []}
    )


def lead(data: ReportData) -> str:
    """The result, one finding on each line."""
    verdict, benchmarks = data.verdict, benchmarks_lead(data.benchmarks)
    if verdict is not None and verdict.training is not None:
        right = "" if verdict.training.is_binary else gains_lead(data.gains)
        lines = [
            *verdict_lead(verdict, f"{right} {gain_sentence(verdict.training)}".strip(), data.cause),
            data.answers.lead if data.answers else "",
            benchmarks,
        ]
    else:
        result = _result(data, benchmarks)
        lines = [result] if verdict is None else list(verdict_lead(verdict, result, data.cause))
    return "\n".join(filter(None, lines))


def _result(data: ReportData, benchmarks: str) -> str:
    """Of a run without a finished comparison of two models."""
    if data.evaluation is not None:
        return " ".join(filter(None, (gains_lead(data.gains), evaluation_lead(data.evaluation), benchmarks)))
    if benchmarks:
        return f"Before and after training. {benchmarks}"
    if data.training is None:
        return "Nothing has been trained yet."
    if data.evaluates_nothing and data.is_validated:
        return "The model is trained and validated. Only the best round is evaluated, if there is a prompts.evaluation."
    if data.evaluates_nothing:
        return "The model is trained. It was not evaluated, because the run has no prompts.evaluation."
    return "The trained model has not been compared with its baseline yet."


def typical_sample(data: ReportData) -> str:
    """Of the held-out prompts that the page shows, the one whose reward changes most nearly by the mean change.

    With a binary second opinion or a verifier it is a response that changed in the commoner direction.

    Returns:
        The prompt, with a response before and after training; "" without any.
    """
    if data.verdict is not None and data.verdict.is_untrained:
        return ""
    for gains in (data.checked, data.gains):
        if gains is not None and gains.example is not None:
            return _sample_text(example_heading(gains), gains.example)
    if data.samples is None or data.evaluation is None or not data.samples.samples:
        return ""
    mean = data.evaluation.policy_reward - data.evaluation.baseline_reward

    def distance(sample: Sample) -> float:
        if sample.policy_reward is None or sample.baseline_reward is None:
            return math.inf
        return abs(sample.policy_reward - sample.baseline_reward - mean)

    changed = [each for each in data.samples.samples if each.policy_response != each.baseline_response]
    return _sample_text("A typical change:", min(changed, key=distance)) if changed else ""


def _sample_text(heading: str, chosen: Sample) -> str:
    rewards = (chosen.baseline_reward, chosen.policy_reward)

    def line(name: str, text: str, reward: float | None = None) -> str:
        told = "" if reward is None else f" ({words.reward(reward, *rewards)})"
        return f"  {name + told:<16} {' '.join(''.join(c if c.isprintable() else ' ' for c in text).split())}"

    def brief(answer: str, episode: ShownEpisode | None) -> str:
        return episode.brief(answer) if episode else answer

    return "\n".join(
        (
            heading,
            line("Prompt", chosen.prompt),
            line("Before", brief(chosen.baseline_response, chosen.baseline_episode), chosen.baseline_reward),
            line("After", brief(chosen.policy_response, chosen.policy_episode), chosen.policy_reward),
        )
    )


def _judge(reward: str) -> str:
    """The reward within a sentence: a rule is called by its function."""
    rule = re.fullmatch(r"rule \(function ([^,\s]+)(?:, (.*))?\)", reward)
    if rule is None:
        return f"the reward {reward}"
    return f"the reward {rule[1]}" + (f" ({rule[2]})" if rule[2] else "")


def cards(data: ReportData) -> list[Card]:
    """The headline numbers, at most four."""
    first = [win_rate_card(data.evaluation)]
    if data.gains is not None and (total := data.gains.total) is not None:
        before, after = (words.percent(each, 0) for each in (total.baseline_right, total.policy_right))
        first.insert(0, Card("Right responses", after, before=before, detail="before → after training"))
    if "evaluation" in data.not_part_of_run:
        first = benchmark_cards(data.benchmarks)
    reward = [] if data.reward == "none" else [_reward_card(data)]
    if (verdict := data.verdict) is not None and not verdict.is_untrained:
        if verdict.training is not None:  # each gain once
            first, reward = [opinion_card(each) for each in (*verdict.second[:1], verdict.training)], []
        first = [*first[:2], *drift_card(verdict)]
    time = time_card(data)
    if data.gpu_hours is not None:
        time = replace(time, detail=f"{words.number(data.gpu_hours)} GPU hours; {time.detail}")
    accepted = [] if "selection" in data.not_part_of_run else [acceptance_card(data.selection)]
    return [*[*first, *reward, *accepted][:3], time]


def _reward_card(data: ReportData) -> Card:
    if data.evaluation is not None:
        before, after = data.evaluation.baseline_reward, data.evaluation.policy_reward
        detail = f"{data.evaluation.prompts_are} prompts, before → after training"
    elif data.selection is not None and data.selection.scored:
        before, after = mean_of(data.selection.candidate_rewards), mean_of(data.selection.accepted_rewards)
        detail = "candidates → accepted"
    else:
        return Card("Mean reward")
    return Card("Mean reward", words.reward(after, before), before=words.reward(before, after), detail=detail)


def summary(data: ReportData) -> dict[str, Any]:
    """The content of `summary.json`.

    Returns:
        What `job.summary_of` adds, and `method`, `method_name`, `model`, `reward`;
        `choice`, `second_opinions`, `drift`: see `verdict.verdict_summary`;
        `missing`: names of the sections below that are null because their stage has not run; a run without
            held-out prompts and benchmarks always lists `evaluation` and `samples`;
        `evaluation`: `win_rate`, `low`, `high`, `tie_rate` (shares), `excludes_half`, `confidence`,
            `num_resamples`, `num_prompts`, `policy_reward`, `baseline_reward`, `policy_tokens`,
            `baseline_tokens`, `length_change` (relative), `policy_cut`, `baseline_cut` (shares cut at max_tokens,
            null where unknown), `policy_thought_tokens`, `baseline_thought_tokens` (means, null of a side that does
            not think), `reward`, `baseline`;
        `selection`: `num_prompts`, `num_candidates`, `num_accepted`, `target_per_prompt`, `num_short`,
            `num_resampled`, `candidate_reward`, `accepted_reward` (means, null where nothing was scored),
            `acceptance_rate` (mean share), `rounds` (mean), `cut_candidates`, `cut_accepted` (shares cut at
            max_tokens, null where unknown), `num_unfinished` (candidates that never came to an answer), `solved_beta`
            (`beta`, and the mean `ess` and `kl` at it; not there where beta was given as a number); `outcomes`,
            `adaptive` and `tasks`, with a verifier, adaptive sampling and a reward by task;
        `benchmarks`: see `benchmarks.benchmarks_summary`;
        `gains`: see `gains.gains_summary`; `collapse`: `baseline` and `policy` (`TextStats`), `shared_phrase`, `signs`;
        `criteria`, `episodes`, `origins` (see the files of these names) and `gpu_hours`, each only in a run with any;
        `classification`: see `Classification`; only where the gold answers are labels; `confidence`: see `Kept`;
        `position_bias`: list of `source`, `num_comparisons`, `changed` (share), `mean_difference`;
        `pairing`: `num_pairs`, `num_prompts`, `num_by_ranker`, `num_left_out`, `margin` (mean);
        `training`: `loss_name`, `num_epochs` (as far as it came), `num_logged`, `last_step`, `kept_step` (whose model
            was chosen, null where none was), `peak_rss_bytes` and `peak_gpu_bytes` of the largest training process,
            and `first` and `last`, the first and last logged value of each metric;
        `reference`: `source`, `num_compared`, `mean_difference`, `max_difference` (nats), `threshold`;
        `samples`: `num_shown`, `num_prompts`, `seed`.
    """
    pairing, samples = data.pairing, data.samples
    content = {
        "method": data.method,
        "method_name": data.method_name,
        **verdict_summary(data.verdict, data.cause, data.opinions),
        "model": data.model,
        "reward": data.reward,
        "missing": [*data.missing, *(("evaluation", "samples") if data.evaluates_nothing else ())],
        "evaluation": data.evaluation and evaluation_summary(data.evaluation, data.reward),
        "benchmarks": benchmarks_summary(data.benchmarks),
        "gains": data.gains and gains_summary(data.gains),
        "collapse": data.collapse and data.collapse.summary(),
        "selection": data.selection and selection_summary(data.selection),
        "pairing": pairing
        and {
            "num_pairs": pairing.num_pairs,
            "num_prompts": pairing.num_prompts,
            "num_by_ranker": pairing.num_by_ranker,
            "num_left_out": pairing.num_left_out,
            "margin": mean_of(pairing.margins),
        },
        "training": data.training and training_summary(data.training),
        "reference": data.reference and asdict(data.reference),
        "samples": samples
        and {"num_shown": len(samples.samples), "num_prompts": samples.num_prompts, "seed": samples.seed},
        "position_bias": [asdict(bias) for bias in data.position_bias],
    }
    content |= {"criteria": criteria_summary(data.criteria)} if data.criteria else {}
    if data.answers and data.answers.confidence:
        content["confidence"] = [asdict(each) for each in data.answers.confidence]
    if data.answers and data.answers.labels:
        content["classification"] = asdict(data.answers.labels)
    content |= {"episodes": data.episodes.summary()} if data.episodes else {}
    content |= {"origins": origins_summary(data.origins)} if data.origins else {}
    content |= {} if data.gpu_hours is None else {"gpu_hours": data.gpu_hours}
    return summary_of(data, notes(data), content)


def notes(data: ReportData) -> list[str]:
    """What a reader must know before quoting the numbers: derived from the data, then the run's own notes."""
    penalty = data.missing_eos_penalty
    evaluation = data.evaluation
    if evaluation and data.verdict and data.verdict.second:  # the note would ask for a second opinion
        evaluation = replace(evaluation, optimised=False)
    found = evaluation_notes(evaluation, penalty) if evaluation else []
    found += data.episodes.notes() if data.episodes else ()
    found += benchmark_notes(data.benchmarks)
    found += origins_notes(data.origins) if data.origins else []
    found += selection_notes(data.selection, penalty) if data.selection else []
    found += [bias_note(bias) for bias in data.position_bias if bias.changed > BIAS_WARNING]
    found += reference_notes(data.reference) if data.reference else []
    if data.training and data.training.unshared:
        found.append(
            f"Training ran without prefix sharing: {data.training.unshared}. That is slower, but gives the same "
            "numbers."
        )
    return found + failure_notes(data) + list(data.notes)
