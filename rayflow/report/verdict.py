"""Whether a run has found a better model: second opinions, drift, limits, and the candidates of its search."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import asdict, dataclass
from typing import Any

import numpy as np

from rayflow.config import RunConfig
from rayflow.core.formatting import count, percent
from rayflow.core.formatting import reward as reward_text
from rayflow.core.options import KindOptions, build
from rayflow.core.rows import Answered
from rayflow.evaluation.drift import Drift
from rayflow.evaluation.limits import broken_limits
from rayflow.evaluation.win_rate import WinRate
from rayflow.pipeline.plan import Plan
from rayflow.pipeline.stages.drift import drift_of
from rayflow.pipeline.stages.evaluate import EvaluateStage
from rayflow.pipeline.stages.measure import answered_rows
from rayflow.pipeline.stages.search import candidates_of
from rayflow.report import plane
from rayflow.report.benchmarks import BenchmarkSection, benchmarks_summary
from rayflow.report.charts import Figure, Frame, percents
from rayflow.report.gains import GainsSection, checked_gains
from rayflow.report.page import Card, share_card, title_of
from rayflow.training.options import LimitOptions
from rayflow.training.search import DIVERGED, NEGLIGIBLE_DRIFT, Candidate, rate_text, winner


@dataclass(frozen=True, kw_only=True)
class Opinion(WinRate):
    """One reward's result on the evaluation prompts.

    Attributes:
        name: its key in `evaluate.rewards`; "" for the training reward.
        reward: its kind and settings.
        is_binary: whether all its rewards are 0 or 1. The win rate then only restates the fraction of right responses.
    """

    name: str
    reward: str
    is_binary: bool

    @property
    def direction(self) -> int:
        """1 if the interval shows a gain, -1 if it shows a loss, else 0."""
        return int(np.sign(self.win_rate - 0.5)) if self.excludes_half else 0

    @property
    def gain(self) -> str:
        """With its interval."""
        interval = f"{percent(self.confidence, 0)} interval"
        if self.is_binary:
            mean, low, high = (200 * each - 100 for each in (self.win_rate, self.low, self.high))
            return (
                f"Right responses: {percent(self.baseline_reward)} before training, {percent(self.policy_reward)} "
                f"after ({mean:+.1f} points, {interval} {low:+.1f} to {high:+.1f})."
            )
        before, after = self.baseline_reward, self.policy_reward
        return (
            f"The trained model wins {percent(self.win_rate)} of comparisons ({interval} {percent(self.low)} to "
            f"{percent(self.high)}); mean reward {reward_text(before, after)} → {reward_text(after, before)}."
        )

    @property
    def card(self) -> Card:
        """As the first headline number."""
        title = f"Second opinion: {self.name}" if self.name else ""
        if not self.is_binary:
            return share_card(title or "Win rate", (self.low, self.win_rate, self.high), self.confidence)
        before, after = percent(self.baseline_reward, 0), percent(self.policy_reward, 0)
        return Card(title or "Right responses", after, before=before, detail="before → after training")


@dataclass(frozen=True, kw_only=True)
class VerdictSection:
    """What is known of a trained model.

    Attributes:
        training: the training reward's result; None without a finished comparison with a model.
        second: the second opinions.
        broken: see `broken_limits`; on the evaluation prompts and the ordinary ones.
        fallen: benchmarks with a significant drop.
        candidates: of the search, the starting model first; empty without one.
        learning_rate, scale: of the run's model; None and 0 where it is the starting model.
        checked: what turned right by the first second opinion; None unless that is binary.
    """

    training: Opinion | None
    second: tuple[Opinion, ...]
    drift: Drift | None
    limits: LimitOptions
    broken: dict[str, str]
    fallen: tuple[str, ...]
    candidates: tuple[Candidate, ...]
    learning_rate: float | None
    scale: float
    checked: GainsSection | None = None

    @property
    def deciding(self) -> Opinion | None:
        """The first second opinion, or else the training reward."""
        return next(iter(self.second), self.training)

    @property
    def better(self) -> bool | None:
        """None where nothing has decided it."""
        if self.learning_rate is None:
            return False
        if self.deciding is None:
            return None
        is_harmed = self.broken or self.fallen or any(each.direction < 0 for each in self.second)
        return self.deciding.direction > 0 and not is_harmed

    @property
    def chosen(self) -> Candidate | None:
        """The winner of the search."""
        return winner(self.candidates) if self.candidates else None


def verdict_section(
    plan: Plan, pairs: Sequence[tuple[Answered, Answered]], benchmarks: Sequence[BenchmarkSection]
) -> VerdictSection | None:
    """From what is committed; None until training has ended. `pairs` are the evaluation's responses."""
    config = plan.config
    assert isinstance(config, RunConfig)
    if "train" not in plan.artifacts or not plan.artifacts["train"].committed:
        return None
    candidates, drift = candidates_of(plan.artifacts["train"]), drift_of(plan.artifacts)
    # Against targets, a good model may lose. And a missing stage may be the one that finds the damage.
    is_compared = bool(pairs) and config.evaluate.baseline == "sft" and not plan.left()
    named = config.evaluate.rewards.items() if is_compared else ()
    limits = (config.train.choose and config.train.choose.limits) or LimitOptions()
    rewards = [build("reward", each) for each in config.rewards]
    results = {
        name: each["difference"] for name, each in (benchmarks_summary(benchmarks) or {}).items() if each
    }
    second, checked = tuple(_opinion(plan, name, reward) for name, reward in named), None
    if second and second[0].is_binary:
        stage = plan.stages[f"verdict-{second[0].name}"]
        assert isinstance(stage, EvaluateStage) and plan.method is not None
        checked = checked_gains(config, answered_rows(stage, plan.artifacts), plan.method.reward_needs.guards)
    return VerdictSection(
        training=_opinion(plan, "", config.reward) if is_compared and config.reward else None,
        second=second,
        checked=checked,
        drift=drift,
        limits=limits,
        broken=broken_limits(limits, pairs if config.evaluate.baseline == "sft" else (), drift, rewards),
        fallen=tuple(name for name, each in results.items() if each["significant"] and each["mean"] < 0),
        candidates=tuple(candidates),
        learning_rate=winner(candidates).learning_rate if candidates else config.train.rates[0],
        scale=winner(candidates).scale if candidates else 1.0,
    )


def _opinion(plan: Plan, name: str, reward: KindOptions) -> Opinion:
    stage = plan.stages[f"verdict-{name}" if name else "evaluate"]
    assert isinstance(stage, EvaluateStage)
    rewards = np.concatenate([row.rewards for pair in answered_rows(stage, plan.artifacts) for row in pair])
    return Opinion(
        **plan.artifacts[stage.name].manifest().extra["win_rate"],
        name=name,
        reward=title_of(reward),
        is_binary=stage.compared is None and bool(np.isin(rewards, (0, 1)).all()),
    )


def verdict_lead(section: VerdictSection, training_gain: str) -> Iterator[str]:
    """The first lines of a report. `training_gain` is the training reward's result in words."""
    if section.better:
        yield "The trained model is better, and within its limits."
    elif section.better is not None:
        yield f"No better model was found. {_cause(section)}"
    if section.learning_rate is None:
        yield "The run's model is a copy of the starting model."
        return
    if section.better is None and section.broken:
        yield _broken(section.broken)
    for each in section.second:
        yield f"Second opinion '{each.name}', on {count(each.num_prompts, 'prompt')}: {each.gain}"
    if section.training is None or section.second:
        yield f"Training reward: {training_gain}" if section.second else training_gain
    else:
        yield f"{training_gain} There is no second opinion (evaluate.rewards)."
    for each in section.second:
        if section.training is not None and each.direction != section.training.direction:
            said = (_conclusion(opinion) for opinion in (each, section.training))
            yield "They disagree: '{}' finds {}, and the training reward finds {}.".format(each.name, *said)
    if section.drift is not None:
        yield section.drift.sentence
    if section.candidates:
        average = "" if section.scale == 1 else f", with its update scaled by {section.scale:g}"
        chosen = f"Learning rate {rate_text(section.learning_rate)}{average}"
        yield f"{chosen}, chosen from {count(len(section.candidates), 'candidate')} on the validation prompts."


def _conclusion(opinion: Opinion) -> str:
    """A noun phrase."""
    return {1: "a gain", 0: "no clear change", -1: "a loss"}[opinion.direction]


def _broken(broken: dict[str, str]) -> str:
    return f"The model breaks {' and '.join(broken)}: {'; '.join(broken.values())}."


def _limit_advice(broken: dict[str, str], has_searched: bool) -> str:
    advice = ["a higher train.stay_close, such as 1"] if "max_drift" in broken else []
    advice += [] if has_searched else ["train.learning_rate: auto"]
    advice += ["guards or a reward that penalizes this"] if set(broken) - {"max_drift"} else []
    return f"Try {', or '.join(advice)}. If the task requires this change, relax train.choose.limits."


def _cause(section: VerdictSection) -> str:
    """The likeliest cause, and what to try next."""
    trained, deciding = section.candidates[1:], section.deciding
    if section.learning_rate is None:
        if all(DIVERGED in each.broken for each in trained):
            return "Training diverged at every rate. Try lower rates, or train.precision: float32."
        best = max(trained, key=lambda each: each.win_rate or 0)
        if (best.win_rate or 0) > (section.candidates[0].win_rate or 0):
            faults, advice = "; ".join(best.broken.values()), _limit_advice(best.broken, True)
            return f"Every candidate that gained breaks a limit. The best one: {faults}. {advice}"
        drifts = [each.drift for each in trained if each.drift is not None]
    else:
        assert deciding is not None
        if section.broken:
            return f"{_broken(section.broken)} {_limit_advice(section.broken, bool(trained))}"
        if section.fallen:
            return f"Benchmark {' and '.join(section.fallen)} fell. Try a higher train.stay_close."
        is_gamed = section.training is not None and section.training.direction > 0
        if is_gamed and (deciding.win_rate <= 0.5 or any(each.direction < 0 for each in section.second)):
            return (
                "The training reward rose and a second opinion did not, which suggests reward hacking. Read the "
                "responses, then add guards or train with a better reward."
            )
        if deciding.win_rate > 0.5:
            return (
                f"The gain on {count(deciding.num_prompts, 'prompt')} may be chance. Add evaluation prompts to "
                "confirm it, or training prompts to enlarge it."
            )
        drifts = [section.drift.kl] if section.drift else []
    search = "" if trained else "train.learning_rate: auto, or "
    if drifts and max(drifts) < NEGLIGIBLE_DRIFT:
        return f"Training hardly changed the model. Try {search}more prompts or epochs."
    return (
        "The model changed without a gain, so the reward may not tell good responses from bad ones. "
        f"Try {search}`rayflow try-reward` to check the reward."
    )


def drift_card(section: VerdictSection) -> list[Card]:
    """The KL as a headline number, where it was measured."""
    limit = "" if section.limits.max_drift is None else f"; limit {section.limits.max_drift:g}"
    detail = f"nats per token on ordinary prompts{limit}"
    return [Card("Drift", f"{section.drift.kl:.3f}", detail=detail)] if section.drift else []


def candidate_figures(section: VerdictSection) -> list[Figure]:
    """Gain against drift. The axis is the square root of the drift, which grows in proportion to the update."""
    shown = [each for each in section.candidates if each.win_rate is not None and each.drift is not None]
    if len(shown) < 2:
        return []
    points = [((each.drift or 0) ** 0.5, each.win_rate or 0) for each in shown]
    limit, rates = (section.limits.max_drift or 0) ** 0.5, [0.5, *(y for _, y in points)]
    right = 1.15 * max(limit, *(x for x, _ in points), 0.01)
    frame = Frame((-0.03 * right, right), (min(rates) - 0.04, max(rates) + 0.04), 640, 300)
    marks = [
        plane.Mark(*point, each.name, "; ".join((each.name, *each.broken.values())))
        for each, point in zip(shown, points, strict=True)
    ]
    ticks = [
        0.0,
        *(10 ** (each / 2) for each in plane.log_ticks(2 * np.log10(right / 8), 2 * np.log10(right))),
    ]
    body = frame.axes(
        "drift: KL in nats per token, on a square-root scale",
        x_ticks=ticks,
        x_words=lambda values: [f"{each**2:.3g}" for each in values],
        y_words=percents,
        y_label="validation win rate",
    )
    body += plane.upright(frame, limit, "max_drift") if limit else ""
    legend = (("after", "within the limits", "●"), ("before", "breaks a limit", "■"))
    for is_broken, style, shape in ((False, "after", "circle"), (True, "before", "square")):
        own = [mark for mark, each in zip(marks, shown, strict=True) if bool(each.broken) == is_broken]
        body += plane.marks(frame, own, style, shape)
    body += "".join(
        plane.ring(frame, *p) for p, each in zip(points, shown, strict=True) if each is section.chosen
    )
    caption = (
        "Each point is a learning rate, or its average with the starting weights. The ring marks the winner."
    )
    title = "Gain against drift"
    return [Figure(title, frame.wrap(body + plane.labels(frame, marks), title), legend, caption)]


def verdict_summary(section: VerdictSection | None) -> dict[str, Any]:
    """The keys `choice`, `second_opinions` and `drift` of `summary.json`."""
    if section is None:
        return {"choice": None, "second_opinions": {}, "drift": None}
    return {
        "choice": {
            "better": section.better,
            "learning_rate": section.learning_rate,
            "scale": section.scale,
            "cause": _cause(section) if section.better is False else None,
            "broken": section.broken,
            "candidates": [asdict(each) for each in section.candidates],
        },
        "second_opinions": {
            each.name: asdict(each) | {"excludes_half": each.excludes_half} for each in section.second
        },
        "drift": section.drift and asdict(section.drift),
    }
