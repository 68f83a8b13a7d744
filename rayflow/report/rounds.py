"""The page and the summary of a whole job of rounds, and each round's line for the terminal."""

from __future__ import annotations

import itertools
from collections.abc import Callable, Iterator
from dataclasses import asdict, dataclass
from datetime import UTC, datetime
from typing import Any

from rayflow import __version__
from rayflow.core import formatting as words
from rayflow.core.rows import Answers, Scores
from rayflow.core.verdict_rules import Outcome
from rayflow.errors import ArtifactError
from rayflow.pipeline.plan import stored_stages
from rayflow.pipeline.stages.base import read_rows
from rayflow.pipeline.stages.role import Purpose
from rayflow.pipeline.stored_roles import read_roles
from rayflow.pipeline.verdict.record import StoredVerdict, read_verdict
from rayflow.report.charts import Axis, Chart, Figure, Guide, Point, Series
from rayflow.report.compared import compared_stages
from rayflow.report.episodes import sections_of_round
from rayflow.report.method_name import method_fact
from rayflow.report.page import (
    SCHEMA_VERSION,
    SUMMARY,
    Card,
    Fact,
    Page,
    Section,
    moment,
    strict,
)
from rayflow.report.samples import ShownEpisode, shown_episode
from rayflow.report.verdict import missed_loss_sentence
from rayflow.results.export.fixed_path import offered_path
from rayflow.results.result import result_round
from rayflow.rounds.history import REWARD, SECONDS, START, History, Result, read_history, round_name
from rayflow.storage.artifact import Artifact
from rayflow.storage.files import read_json
from rayflow.storage.owner import owner_of
from rayflow.storage.paths import Place
from rayflow.training.search import DIVERGED, rate_text

NUM_PROMPTS = 6
"""Whose responses are followed through the rounds."""
_MEASURING_FRACTION = 0.2
_ROUNDING = 1e-9


@dataclass(frozen=True)
class Change:
    """A response, and the consecutive models that gave it."""

    models: str
    text: str
    reward: float | None
    is_result: bool
    episode: ShownEpisode | None


@dataclass(frozen=True)
class FollowedPrompt:
    """A prompt with its first response from each model."""

    prompt_id: str
    text: str
    changes: list[Change]


def write_rounds_report(root: Place) -> tuple[Place, str]:
    """Write `report.html` and `summary.json` of a job, finished or not. Returns the page, and its first sentences."""
    history = read_history(root) or History()
    summaries = {each.number: _summary(root / each.name) for each in history.rounds}
    result = result_round(root, history)
    shown = result or history.chosen
    chosen, verdict = summaries.get(shown or 1, {}), read_verdict(root / round_name(shown or 1))
    is_running = history.stop is None and owner_of(root).state == "running"
    seconds = max(
        _summary(root, SECONDS).get("seconds", 0.0), sum(r.seconds for r in history.results.values())
    )
    lead, notes = _lead(history, result, verdict, is_running), list(_notes(history))
    rounds = [
        {
            "round": each.number,
            **summaries[each.number],
            "start": each.start,
            "result": each.result and asdict(each.result),
        }
        for each in history.rounds
        if summaries[each.number]
    ]
    summary = chosen | {
        "schema_version": SCHEMA_VERSION,
        "rayflow_version": __version__,
        "name": root.name,
        "total_seconds": seconds,
        "notes": [*notes, *chosen.get("notes", ())],
        "best_round": history.best if history.results else None,
        "result_round": result if history.results else None,
        "stop": history.stop and asdict(history.stop),
        "start": asdict(history.start),
        "rounds": rounds,
    }
    summary |= {"running": True} if is_running else {}
    if gpu_hours := sum(each.gpu_hours for each in history.results.values()):
        summary["gpu_hours"] = gpu_hours
    state = {
        "directory": str(root),
        "is_running": is_running,
        "result": result,
        "shown": shown,
        "model": _model(root, result),
        "has_comparison": bool(verdict and verdict.training),
        "cause": (chosen.get("choice") or {}).get("cause"),
        "missed_loss": missed_loss_sentence(verdict) if verdict else "",
    }
    table = {"rows": _rows(history, is_running), "part": _part(history), "result": result, "shown": shown}
    sections = [
        Section("rounds/state", values=state, place="above cards"),
        Section("rounds/progress", "Progress", {"figures": _figures(history, result)}),
        Section("rounds/rounds", "Rounds", table),
    ]
    if "episodes" in chosen:
        sections += sections_of_round(root / round_name(shown or 1), _model_name(shown or 1))
    if followed := _followed(root, history, result):
        values = {"followed": followed, "part": _part(history)}
        sections.append(Section("rounds/responses", "Responses as they change", values, link="Responses"))
    page = Page(
        kind="rounds",
        name=root.name,
        when=moment(datetime.now(UTC)),
        lead=lead,
        facts=_facts(history, summaries),
        cards=_cards(history, shown, verdict, seconds),
        notes=notes,
        sections=sections,
        summary=strict(summary),
        reloads=is_running,
    )
    return page.write(root), lead


def _rows(history: History, is_running: bool) -> list[dict[str, Any]]:
    """The table of rounds. An unfinished round has no figures."""
    rows = []
    for each in history.rounds:
        row: dict[str, Any] = {"number": each.number, "name": each.name, "continues": _model_name(each.start)}
        row |= {"is_warm_up": True} if history.is_warm_up(each.number) else {}
        if (result := each.result) is None:
            rows.append(row | {"outcome": "Running." if is_running else "Unfinished."})
            continue
        row |= {
            "rate": rate_text(result.learning_rate) if result.learning_rate else "",
            "reward": result.scores.rewards.get(REWARD),
            "drift": result.kept_drift,
            "seconds": result.seconds,
        }
        rows.append(row | {"outcome": outcome_of(history, each.number)})
    return rows


def _facts(history: History, summaries: dict[int, dict[str, Any]]) -> list[Fact]:
    if not (first_summary := summaries.get(1)):
        return []
    method = method_fact(first_summary.get("method_name", ""), first_summary["method"])
    if history.has_warm_up and (later := summaries.get(2)):
        method = method_fact(f"{first_summary['method_name']}, then {later['method_name']}", later["method"])
    return [
        method,
        Fact("Model", first_summary["model"]),
        Fact("Reward", first_summary["reward"]),
    ]


def round_line(root: Place, history: History, number: int) -> str:
    """A finished round's figures, and what became of its model."""
    result = history.results[number]
    parts, start = [], history.start_of(number).rewards
    for name, mean in result.scores.rewards.items():
        before = f" (start {words.reward(start[name], mean)})" if name in start else ""
        parts.append(f"{name or 'reward'} {words.reward(mean, start.get(name))}{before}")
    if not history.is_auto and (verdict := read_verdict(root / round_name(number))):
        opinion = verdict.training or verdict.against_targets
        parts += [f"win rate {words.percent(opinion.win_rate)}"] if opinion else []
        parts += [f"{each.name} {words.percent(each.policy)}" for each in verdict.benchmarks]
    parts += [] if result.kept_drift is None else [f"drift {result.kept_drift:.3f}"]
    parts += [f"rate {rate_text(result.learning_rate)}"] if result.learning_rate else []
    parts.append(words.duration(result.seconds))
    kind = " (warm-up)" if history.is_warm_up(number) else ""
    return f"round {number}{kind}: {', '.join(parts)}. {outcome_of(history, number)}".strip()


def outcome_of(history: History, number: int) -> str:
    """What became of a finished round's model."""
    result = history.results[number]
    if result.untrained and result.untrained != DIVERGED:
        return "Nothing to train on."
    scaled = f"Scaled by {result.scale:g}. " if result.scale < 1 else ""
    mean, best, fall = result.scores.rewards.get(REWARD), result.best_reward, ""
    if (history.gain_of(number) or 0) < -_ROUNDING:
        fall = "Fell below the start."
    elif mean is not None and best is not None and mean < best - _ROUNDING:
        fall = f"Fell below the best round's {words.reward(best, mean)}."
    if result.harm:
        discarded = "" if history.continues_harm else "Discarded."
        return scaled + " ".join(filter(None, (fall, discarded, result.harm)))
    if mean is None:
        return scaled.strip()
    return scaled + ("Best so far." if result.is_best else fall or "No gain.")


def _summary(folder: Place, name: str = SUMMARY) -> dict[str, Any]:
    return read_json(folder / name) if (folder / name).is_file() else {}


def _part(history: History) -> Purpose:
    return "evaluation" if history.validation is None else "validation"


def _model(root: Place, result: int) -> str:
    trained = stored_stages(root / round_name(result)).get("train") if result else None
    return str(offered_path(root, trained[-1] / "model")) if trained else ""


def _lead(history: History, result: int, verdict: StoredVerdict | None, is_running: bool) -> str:
    number, finished = result or history.chosen, words.count(len(history.results), "round")
    lines = []
    if number is None:
        lines.append("No round has finished yet.")
    elif result == START:
        lines.append(f"The result is the starting model. {_why_start(history, number, verdict)}")
    elif not history.scores_of(number).rewards:
        lines.append(f"The result is round {number}. The rounds were not compared on held-out prompts.")
    elif number != history.chosen:
        lines.append(
            f"Round {number} stays the result, because round {history.chosen} is not clearly better."
        )
    elif history.best == START:
        lines.append(f"Round {number} is the result. Only the evaluation prompts show its gain.")
    else:
        before, after = (
            history.start_of(number).rewards.get(REWARD),
            history.scores_of(number).rewards[REWARD],
        )
        change = "is" if before is None else f"rose from {words.reward(before, after)} to"
        reward = f"the {_part(history)} reward {change} {words.reward(after, before)}"
        lines.append(f"Round {number} is the best of {finished}: {reward}.")
    if history.has_warm_up and history.results:
        lines.append(_of_warm_up(history))
    if history.stop is not None:
        lines.append(history.stop.text)
    elif is_running:
        is_between = len(history.rounds) == len(history.results)
        lines.append("The job is running." if is_between else f"Round {len(history.results) + 1} is running.")
    elif not history.is_sequence:
        lines.append("The job is not finished. Run the same command again to resume it.")
    return "\n".join(lines)


def _of_warm_up(history: History) -> str:
    """What the targets have taught, apart from what the reward has added."""
    result = history.results[1]
    if result.untrained:
        return "Round 1 was the warm-up, whose training diverged. Lower rounds.warm_up.learning_rate."
    told = f"Round 1 was the warm-up, which imitated {words.count(result.num_rows, 'answer')}"
    if not (result.is_continued or history.continues_harm):
        return f"{told}. It did harm, so the later rounds began without it."
    before, after = history.start_of(1).rewards.get(REWARD), result.scores.rewards.get(REWARD)
    if before is None or after is None:
        return f"{told}."
    return f"{told} and took the reward from {words.reward(before, after)} to {words.reward(after, before)}."


def _why_start(history: History, number: int, verdict: StoredVerdict | None) -> str:
    """`number` is the round that came closest, and `verdict` is its own."""
    finished = words.count(len(history.results), "round")
    if history.best == START:
        return f"None of {finished} beat it. Round {number} came closest."
    if verdict is not None and verdict.better:
        return f"Round {number} is the best of {finished}, but raters find it worse."
    part = "evaluation" if verdict and verdict.outcome != Outcome.UNMEASURED else _part(history)
    return f"Round {number} is the best of {finished}, but it is not clearly better on the {part} prompts."


def _notes(history: History) -> Iterator[str]:
    results = history.results.values()
    if history.validation is not None:
        yield "The best round was chosen on the validation prompts, so its figure there is optimistic."
    elif sum(bool(each.scores.rewards) for each in results) > 1:
        yield ("The best round was chosen on the evaluation prompts, so its verdict is optimistic.")
    for earlier, later in itertools.pairwise(history.rounds):
        if earlier.validation != later.validation:
            yield f"The validation prompts changed in round {later.number}, so earlier rewards are on other prompts."
    if history.is_auto and len(history.delivered) > 1:
        yield f"The job was continued, and its evaluation prompts have judged {len(history.delivered)} models."
    fraction = measuring_fraction(history)
    if history.is_auto and fraction > _MEASURING_FRACTION:
        yield (
            f"Measuring took {words.percent(fraction, 0)} of the rounds' time. Raise rounds.prompts_per_round, or add "
            "prompts, so that more of it goes into training."
        )


def measuring_fraction(history: History) -> float:
    """Of the finished rounds' wall time."""
    results = history.results.values()
    return sum(each.measuring_seconds for each in results) / (sum(each.seconds for each in results) or 1.0)


def _cards(history: History, number: int | None, stored: StoredVerdict | None, seconds: float) -> list[Card]:
    result = history.results.get(number or START, Result())
    before, after = history.start_of(number or START).rewards.get(REWARD), result.scores.rewards.get(REWARD)
    reward = Card(
        f"{_part(history).title()} reward",
        None if after is None else words.reward(after, before),
        before=None if before is None or after is None else words.reward(before, after),
        detail=f"start → round {number}, on {words.count(result.scores.num_prompts, 'prompt')}",
    )
    verdict, evaluation = Card("Verdict"), stored and (stored.training or stored.against_targets)
    if history.stop and not evaluation:
        verdict = Card("Verdict", "none", detail="no model was compared on evaluation prompts")
    if stored and evaluation:
        before, after = evaluation.baseline_reward, evaluation.policy_reward
        prompts = words.count(evaluation.num_prompts, "evaluation prompt")
        verdict = Card(
            f"Verdict: {stored.outcome}",
            words.reward(after, before),
            before=words.reward(before, after),
            detail=f"mean reward on {prompts}; win rate {words.percent(evaluation.win_rate, 0)}",
        )
    drift = None if result.kept_drift is None else f"{result.kept_drift:.3f}"
    limit = "" if history.max_drift is None else f"; limit {history.max_drift:g}"
    measuring = (
        f"; {words.percent(measuring_fraction(history), 0)} measuring" if measuring_fraction(history) else ""
    )
    return [
        verdict,
        reward,
        Card("Drift", drift, detail=f"nats per token on ordinary prompts{limit}"),
        Card(
            "Wall time",
            words.duration(seconds),
            detail=words.count(len(history.results), "round") + measuring,
        ),
    ]


def _figures(history: History, result_number: int) -> list[Figure]:
    """The training reward first."""
    results, start = history.results, history.start

    def figure(
        title: str, at_start: float | None, value: Callable[[Result], float | None], caption: str, **more: Any
    ):
        values = {START: at_start} | {number: value(result) for number, result in results.items()}
        known = {number: each for number, each in values.items() if each is not None}
        return (
            [_against_time(history, result_number, title, known, caption, **more)]
            if known.keys() - {START}
            else []
        )

    def reward_figure(name: str, title: str, caption: str, **more: Any) -> list[Figure]:
        errors = {number: history.scores_of(number).errors.get(name, 0.0) for number in (START, *results)}
        return figure(
            title,
            start.rewards.get(name),
            lambda r: r.scores.rewards.get(name),
            caption,
            errors=errors,
            **more,
        )

    figures = reward_figure(
        REWARD,
        f"{_part(history).title()} reward",
        "The mean over fixed prompts and seeds. The band is one standard error. The ring marks the result.",
        size=(960, 300),
    )
    for name in dict.fromkeys(name for result in results.values() for name in result.scores.rewards if name):
        figures += reward_figure(
            name, f"Second opinion: {name}", "A reward that never trains, on the same responses."
        )
    caption = "KL from the starting model on ordinary prompts, in nats per token, after any scaling."
    figures += figure("Drift", 0.0, lambda r: r.kept_drift, caption, limit=history.max_drift)
    figures += figure(
        "Length", start.tokens, lambda r: r.scores.tokens, "Mean tokens of a held-out response."
    )
    candidates = max((each.num_candidates or 0 for each in results.values()), default=0)
    caption = f"Distinct responses among the {words.number(candidates)} that each round sampled for a training prompt."
    return figures + figure("Diversity", None, lambda r: r.distinct, caption)


def _against_time(
    history: History,
    result_number: int,
    title: str,
    values: dict[int, float],
    caption: str,
    errors: dict[int, float] | None = None,
    limit: float | None = None,
    size: tuple[int, int] = (400, 226),
) -> Figure:
    results, errors = history.results, errors or {}
    ends = dict(
        zip(
            (START, *results),
            itertools.accumulate([0.0, *(r.seconds for r in results.values())]),
            strict=True,
        )
    )
    total = max(ends.values()) or 1.0
    unit, seconds = ("hours", 3600) if total > 7200 else ("minutes", 60) if total > 120 else ("seconds", 1)
    points = {
        number: Point(
            ends[number] / seconds,
            value,
            tooltip=f"{_model_name(number)}: {words.number(value)}",
            # Rounds gather just below a limit, where their numbers would cover its name.
            label="" if limit else "warm-up" if history.is_warm_up(number) else str(number or "start"),
            low=value - errors.get(number, 0.0),
            high=value + errors.get(number, 0.0),
        )
        for number, value in values.items()
    }
    discarded = [point for number, point in points.items() if number and results[number].harm]
    kept = [point for number, point in points.items() if not (number and results[number].harm)]
    chart = Chart(
        f"{title} against wall time",
        Axis(f"wall time in {unit}", -0.03 * total / seconds),
        Axis(),
        [
            Series(kept, "after", "circle", name="round", line="solid", interval="band" if errors else None),
            Series(discarded, "before", "square", name="round that did harm"),
        ],
        guides=[Guide("y", limit, "max_drift")] if limit else [],
        ring=points.get(result_number),
        size=size,
    )
    return Figure(title, caption, [chart])


def _model_name(number: int) -> str:
    return f"round {number}" if number else "start"


def _span(first: int, last: int) -> str:
    if first == last:
        return _model_name(first)
    return f"rounds {first} to {last}" if first else f"start to round {last}"


def _followed(root: Place, history: History, result: int) -> list[FollowedPrompt]:
    """The first prompts, which nobody has picked."""
    responses: dict[str, list[tuple[int, str, float | None, ShownEpisode | None]]] = {}
    texts: dict[str, str] = {}
    for number in (START, *history.results):
        run, side = root / round_name(number or 1), "policy" if number else "baseline"
        for row, reward in _first_rows(run, _part(history), side):
            texts[row.prompt_id] = row.messages[0]["content"] if len(row.messages) == 1 else row.text
            first = number, row.responses[0], reward, shown_episode(row.episodes)
            responses.setdefault(row.prompt_id, []).append(first)
    followed = []
    for prompt_id, rows in itertools.islice(responses.items(), NUM_PROMPTS):
        changes = []
        for (text, reward, episode), equal in itertools.groupby(rows, key=lambda each: each[1:]):
            numbers = [number for number, *_ in equal]
            changes.append(Change(_span(numbers[0], numbers[-1]), text, reward, result in numbers, episode))
        followed.append(FollowedPrompt(prompt_id, texts[prompt_id], changes))
    return followed


def _first_rows(run: Place, purpose: Purpose, side: str) -> list[tuple[Answers, float | None]]:
    """Of a model's first shard, each with its first response's reward. Empty for a round that was not measured."""
    folders = {name: each[-1] for name, each in stored_stages(run).items()}
    stages = compared_stages(read_roles(run, sorted(folders, key=lambda name: folders[name].name)), purpose)
    if stages.prompts is None or side not in stages.responses:
        return []
    names = (stages.prompts, stages.responses[side], stages.scores.get(side))
    sources = [Artifact(folders[name]) for name in names if name]
    try:
        rows = read_rows(sources[:2], 0, Answers)
        scored = read_rows(sources[2:], 0, Scores) if sources[2:] else []
    except ArtifactError:  # damage is for `rayflow verify` to report, and must not cost the page
        return []
    rewards = {row.prompt_id: float(row.rewards[0]) for row in scored}
    return [(row, rewards.get(row.prompt_id)) for row in rows]
