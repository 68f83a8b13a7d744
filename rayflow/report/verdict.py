"""A run's stored verdict in words and figures: second opinions, drift, limits, and the candidates of its search."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import asdict, fields
from typing import Any

from rayflow.core.formatting import count, percent
from rayflow.core.formatting import reward as reward_text
from rayflow.core.verdict_rules import Outcome
from rayflow.evaluation.win_rate import WinRate
from rayflow.pipeline.verdict.record import Opinion, StoredVerdict
from rayflow.report.charts import Axis, Chart, Figure, Guide, Point, Series
from rayflow.report.page import Card, attributes, share_card
from rayflow.results.advice import broken_sentence
from rayflow.training.search import rate_text, unmeasured, unvalidated, winner

_BETTER = "The trained model is better, and within its limits."


def gain_sentence(opinion: Opinion) -> str:
    """With its interval."""
    interval = f"{percent(opinion.confidence, 0)} interval"
    before, after = opinion.baseline_reward, opinion.policy_reward
    if opinion.is_binary:
        mean, low, high = (200 * each - 100 for each in (opinion.win_rate, opinion.low, opinion.high))
        return (
            f"Right responses: {percent(before)} before training, {percent(after)} after ({mean:+.1f} points, "
            f"{interval} {low:+.1f} to {high:+.1f})."
        )
    return (
        f"The trained model wins {percent(opinion.win_rate)} of comparisons ({interval} {percent(opinion.low)} to "
        f"{percent(opinion.high)}); mean reward {reward_text(before, after)} → {reward_text(after, before)}."
    )


def opinion_card(opinion: Opinion) -> Card:
    """As the first headline number."""
    title = f"Second opinion: {opinion.name}" if opinion.name else ""
    if not opinion.is_binary:
        interval = opinion.low, opinion.win_rate, opinion.high
        return share_card(title or "Win rate", interval, opinion.confidence)
    before, after = percent(opinion.baseline_reward, 0), percent(opinion.policy_reward, 0)
    return Card(title or "Right responses", after, before=before, detail="before → after training")


def missed_loss_sentence(verdict: StoredVerdict) -> str:
    """The losses that lie within the intervals; "" if there are none, or if the model is worse anyway."""
    opinion, losses = verdict.deciding, []
    if opinion and opinion.missed_loss:
        size = f"{reward_text(opinion.missed_loss)} in the mean reward"
        size = f"{100 * opinion.missed_loss:.1f} points" if opinion.is_binary else size
        losses.append(f"{size} on these {count(opinion.num_prompts, 'prompt')}")
    losses += [f"{-100 * each.low:.1f} points on {each.name}" for each in verdict.benchmarks if each.low < 0]
    if not losses or verdict.outcome == Outcome.WORSE or verdict.is_untrained:
        return ""
    return f"The test could have missed a loss of up to {', and '.join(losses)}."


def verdict_lead(verdict: StoredVerdict, training_gain: str, cause: str) -> Iterator[str]:
    """The first lines of a report. `training_gain` is the training reward's result, and `cause` is `Advice.text`."""
    deciding, training = verdict.deciding, verdict.training
    if verdict.better and verdict.max_drift is None:
        yield f"{_BETTER} That holds for this task only, since drift has no limit."
    elif verdict.better:
        yield _BETTER
    elif verdict.outcome != Outcome.UNMEASURED:
        yield f"No better model was found. {cause}"
    elif verdict.better is not None:
        yield f"Whether the trained model is better could not be measured. {cause}"
    if verdict.is_untrained:
        yield "The run's model is a copy of the starting model."
        return
    if verdict.outcome == Outcome.UNMEASURED and verdict.broken:
        yield broken_sentence(verdict.broken)
    if warnings := verdict.limit_warnings:
        yield f"Warning: {'; '.join(warnings)}. Read the responses to check that the task asks for this."
    if deciding and deciding.num_seen:
        total = count(deciding.num_seen + deciding.num_prompts, "evaluation prompt")
        yield f"It was trained on {deciding.num_seen:,} of the {total}, which do not count."
    for each in verdict.second:
        yield f"Second opinion '{each.name}', on {count(each.num_prompts, 'prompt')}: {gain_sentence(each)}"
    if training is None or verdict.second:
        yield f"Training reward: {training_gain}" if verdict.second else training_gain
    else:
        yield f"{training_gain} There is no second opinion (evaluate.rewards)."
    for each in verdict.second:
        if training and deciding is not training and each.direction != training.direction:
            conclusions = (_conclusion(opinion) for opinion in (each, training))
            yield "They disagree: '{}' finds {}, and the training reward finds {}.".format(
                each.name, *conclusions
            )
    if verdict.second and deciding is not verdict.second[0]:
        yield f"Every response passes '{verdict.second[0].name}', so the next reward decides."
    yield from filter(None, (missed_loss_sentence(verdict), *verdict.evidence))
    if verdict.drift is not None:
        yield verdict.drift.sentence
    yield from _chosen_model(verdict)


def _chosen_model(verdict: StoredVerdict) -> Iterator[str]:
    candidates = verdict.candidates
    if verdict.learning_rate is None:
        yield "This round added nothing, and kept the model of the round before it."
    elif unmeasured(candidates):
        yield f"Learning rate {winner(candidates).name}. All models tied on the validation prompts."
    elif candidates:
        average = "" if verdict.scale == 1 else f", with its update scaled by {verdict.scale:g}"
        chosen = f"Learning rate {rate_text(verdict.learning_rate)}{average}"
        if unvalidated(candidates):
            yield f"{chosen}{' to keep the limits' if average else ''}."
        else:
            yield f"{chosen}, chosen from {count(len(candidates), 'model')} on the validation prompts."
    elif verdict.scale < 1:
        yield f"The update of all rounds was scaled by {verdict.scale:g}, to keep the drift limit."


def _conclusion(opinion: Opinion) -> str:
    """A noun phrase."""
    return {1: "a gain", 0: "no clear change", -1: "a loss"}[opinion.direction]


def drift_card(verdict: StoredVerdict) -> list[Card]:
    """The KL as a headline number, where it was measured."""
    limit = "" if verdict.max_drift is None else f"; limit {verdict.max_drift:g}"
    detail = f"nats per token on ordinary prompts{limit}"
    return [Card("Drift", f"{verdict.drift.kl:.3f}", detail=detail)] if verdict.drift else []


def candidate_values(verdict: StoredVerdict) -> dict[str, Any]:
    """The values of the section on a search's candidates."""
    shown = ("name", "learning_rate", "win_rate", "low", "high", "drift", "faults")
    rows = [
        attributes(each, *shown)
        | {"seconds": each.training_seconds + each.validation_seconds, "is_chosen": each is verdict.chosen}
        for each in verdict.candidates
    ]
    return {"candidates": rows, "figures": candidate_figures(verdict)}


def candidate_figures(verdict: StoredVerdict) -> list[Figure]:
    """Gain against drift. The axis is the square root of the drift, which grows in proportion to the update."""
    shown = [each for each in verdict.candidates if each.win_rate is not None and each.drift is not None]
    if len(shown) < 2:
        return []
    within: list[Point] = []
    beyond: list[Point] = []
    ring = None
    for each in shown:
        point = Point(each.drift or 0, each.win_rate or 0, "; ".join((each.name, *each.faults)), each.name)
        (beyond if each.faults else within).append(point)
        if each is verdict.chosen:
            ring = point
    title, rates = "Gain against drift", [0.5, *(point.y for point in (*within, *beyond))]
    chart = Chart(
        title,
        Axis("drift: KL in nats per token, on a square-root scale", 0, scale="sqrt"),
        Axis("validation win rate", min(rates) - 0.04, max(rates) + 0.04, is_percent=True),
        [
            Series(within, "after", "circle", name="within the limits"),
            Series(beyond, "before", "square", name="breaks a limit"),
        ],
        guides=[Guide("x", verdict.max_drift, "max_drift")] if verdict.max_drift else [],
        ring=ring,
        size=(640, 300),
    )
    caption = (
        "Each point is a learning rate, or its average with the starting weights. The ring marks the winner."
    )
    return [Figure(title, caption, [chart])]


def choice_summary(verdict: StoredVerdict) -> dict[str, Any]:
    """The keys of `choice` in `summary.json` that a run and an evaluation have in common."""
    return {
        "better": verdict.better,
        "verdict": verdict.outcome,
        "reasons": verdict.reasons,
        "broken": verdict.broken,
        "faults": verdict.faults,
        "warnings": verdict.warnings,
        "missed_loss": verdict.deciding and verdict.deciding.missed_loss,
    }


def verdict_summary(verdict: StoredVerdict | None, cause: str, rewards: dict[str, str]) -> dict[str, Any]:
    """The keys `choice`, `second_opinions` and `drift` of a run's `summary.json`. `rewards` describes the opinions."""
    if verdict is None:
        return {"choice": None, "second_opinions": {}, "drift": None}
    return {
        "choice": choice_summary(verdict)
        | {
            "learning_rate": verdict.learning_rate,
            "scale": verdict.scale,
            "cause": cause if verdict.better is False else None,
            "decided_by": verdict.decided_by,
            "original": {
                side: _figures(each.opinion) | {"is_worse": bool(each.opinion.losses)}
                for side, each in verdict.original.items()
                if each.opinion
            },
            "candidates": [asdict(each) for each in verdict.candidates],
        },
        "second_opinions": {
            each.name: _figures(each, "name", "is_binary", "direction", "excludes_half")
            | {"reward": rewards[each.name]}
            for each in verdict.second
        },
        "drift": verdict.drift and asdict(verdict.drift),
    }


def _figures(opinion: Opinion, *further: str) -> dict[str, Any]:
    return {name: getattr(opinion, name) for name in (*(each.name for each in fields(WinRate)), *further)}


def evaluation_lines(verdict: StoredVerdict) -> Iterator[str]:
    """The first lines of an evaluation's report."""
    headline = {
        Outcome.BETTER: "The policy is better, and within its limits.",
        Outcome.WORSE: "The policy is worse.",
        Outcome.UNCLEAR: "There is no clear difference.",
        Outcome.UNMEASURED: "Whether the policy is better could not be measured.",
    }[verdict.outcome]
    broken = [broken_sentence(verdict.broken)] if verdict.broken else []
    yield " ".join([headline, *broken, *verdict.reasons.values()])
    if verdict.limit_warnings:
        yield f"Warning: {'; '.join(verdict.limit_warnings)}."
    if verdict.deciding and verdict.deciding.num_seen:
        yield f"It was trained on {verdict.deciding.num_seen:,} of the prompts, which do not count."
    yield from filter(None, (missed_loss_sentence(verdict), *verdict.evidence))
