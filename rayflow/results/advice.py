"""Why a model is not better, and what to try next. It follows from the stored verdict and the job's history."""

from __future__ import annotations

from dataclasses import dataclass, field, replace

from rayflow.config import RunConfig
from rayflow.core.formatting import count, percent, reward
from rayflow.core.verdict_rules import LOSSES, Outcome, Rule
from rayflow.pipeline.verdict.record import StoredVerdict
from rayflow.results.result import history_of_round
from rayflow.rounds.history import History
from rayflow.training.search import DIVERGED, NEGLIGIBLE_DRIFT, rate_text, why_hopeless

_NEAR_CEILING = 0.9
_RATE_FACTOR = 4
"""Searches and rounds halve and double the rate themselves, so advice must go further."""
_RATE, _TARGET = "train.learning_rate", "train.target_kl"
_BY_RULE: dict[str, str] = {
    Rule.SEEN: "Give prompts.evaluation other prompts, or set prompts.evaluation_fraction.",
    Rule.FLAT: "Read the responses, and use a reward that tells them apart.",
    Rule.SLICE_LOSS: "Add training rows of that kind, or check their answers.",
    Rule.LOWER_MEAN: "Read the responses that lost most.",
    Rule.FAILURES: "The report lists the failures.",
    Rule.CONSTANT: "Train for more epochs, or add rows with the rarer answers.",
}


@dataclass(frozen=True)
class Advice:
    """The likeliest cause and the next step in sentences, and the `--set` values that take that step."""

    text: str
    settings: dict[str, str] = field(default_factory=dict)

    def after(self, *sentences: str) -> Advice:
        """The same advice, introduced by these sentences."""
        return replace(self, text=" ".join(filter(None, (*sentences, self.text))))


@dataclass(frozen=True)
class Adviser:
    """For a run whose model is not better.

    Attributes:
        history: of the job that the run is a round of; None for any other run.
    """

    verdict: StoredVerdict
    config: RunConfig
    history: History | None = None

    def advice(self) -> Advice:
        """Begins with the verdict's gravest reason."""
        verdict, deciding = self.verdict, self.verdict.deciding
        if verdict.is_untrained:
            return self._of_search()
        if verdict.broken and (verdict.outcome == Outcome.WORSE or deciding is None):
            return self._of_limits(verdict.broken).after(broken_sentence(verdict.broken))
        rule, reason = next(iter(verdict.reasons.items()))
        worse = f"The trained model is worse. {reason}" if verdict.outcome == Outcome.WORSE else ""
        if rule == Rule.BENCHMARK_LOSS:
            return self._closer().after(worse)
        if rule in _BY_RULE:
            return Advice(_BY_RULE[rule]).after(worse or reason)
        has_risen = verdict.second and verdict.training and verdict.training.direction > 0
        if has_risen and deciding and (worse or deciding.win_rate <= 0.5):
            return Advice(
                "The training reward rose and a second opinion did not, which suggests reward hacking. Read the "
                "responses, then add guards or train with a better reward."
            ).after(worse)
        if worse:
            return self._lower_rate().after(worse, self._fallen_rounds, "Read the responses that lost most.")
        if deciding and deciding.more_prompts:
            return Advice(
                f"The gain on {count(deciding.num_prompts, 'prompt')} may be chance. {deciding.more_prompts} With a "
                "larger prompts.evaluation, --force-stage eval-prompts judges the same model again."
            )
        return self._of_no_gain([verdict.drift.kl] if verdict.drift else [])

    def _of_search(self) -> Advice:
        start, *trained = self.verdict.candidates
        if all(DIVERGED in each.broken for each in trained):
            return self._lower_rate().after(
                "Training diverged at every rate.", "train.precision: float32 may help."
            )
        best = max(trained, key=lambda each: each.win_rate or 0)
        if (best.win_rate or 0) <= (start.win_rate or 0):
            if all(each.reasons.keys() & LOSSES for each in trained):
                return self._lower_rate().after("Every trained model lost to the starting model.")
            return self._of_no_gain([each.drift for each in trained if each.drift is not None])
        if not best.broken:
            return Advice(f"At the best rate, {best.faults[0]}. Check the reward with `rayflow try-reward`.")
        hopeless = why_hopeless(self.verdict.candidates, self.config.limits.max_drift)
        faults = f"Every model that gained breaks a limit. The best one: {'; '.join(best.faults)}."
        return self._of_limits(best.broken).after(faults, hopeless)

    def _of_limits(self, broken: dict[str, str]) -> Advice:
        faults = [fault for each in self.verdict.faults.values() for fault in each]
        allow = f", or add {' and '.join(faults)} to its list `allow`" if faults else ""
        relax = f"If the task requires this change, relax {self.config.limits_key}{allow}."
        if set(broken) == {"max_drift"}:
            step = self._closer()
        elif self.verdict.candidates:  # the search has tried smaller updates
            step = Advice("Try guards or a reward that penalizes this.")
        else:
            step = self._lower_rate().after("Add guards, or make the reward penalize this.")
        longer = (
            "If right responses are longer than sample.max_tokens, raise it."
            if "truncation" in faults
            else ""
        )
        return replace(step, text=" ".join(filter(None, (step.text, longer, relax))))

    def _of_no_gain(self, drifts: list[float]) -> Advice:
        result = self.verdict.deciding
        if self._fallen_rounds:
            return self._lower_rate().after(self._fallen_rounds)
        if result and result.is_binary and result.baseline_reward >= _NEAR_CEILING:
            return Advice(
                f"The starting model already gets {percent(result.baseline_reward, 0)} right, which leaves little to "
                "gain. Add harder prompts."
            )
        if drifts and max(drifts) < NEGLIGIBLE_DRIFT:
            step = self._other_rate(max(self._rates) * _RATE_FACTOR, "higher")
            return step.after(
                "Training hardly changed the model. More prompts or epochs would change it more."
            )
        if result and result.policy_reward < result.baseline_reward:
            before, after = result.baseline_reward, result.policy_reward
            fall = f"The mean reward fell from {reward(before, after)} to {reward(after, before)}, which may be chance."
            return self._lower_rate().after(fall)
        return Advice(
            "The model changed without a gain, so the reward may not tell good responses from bad ones. Check it with "
            "`rayflow try-reward`."
        )

    @property
    def _fallen_rounds(self) -> str:
        """A sentence if most rounds ended below the start; else ""."""
        history = self.history or History()
        gains = [gain for number in history.results if (gain := history.gain_of(number)) is not None]
        num_fallen = sum(gain < 0 for gain in gains)
        if 2 * num_fallen <= len(gains):
            return ""
        return f"{num_fallen} of {count(len(gains), 'round')} fell below the starting model."

    @property
    def _rates(self) -> list[float]:
        """All that the job has trained at."""
        rounds = self.history.results.values() if self.history else ()
        rates = (each.learning_rate for each in (self.verdict, *self.verdict.candidates, *rounds))
        return [rate for rate in rates if rate]

    def _lower_rate(self) -> Advice:
        return self._other_rate(min(self._rates) / _RATE_FACTOR, "lower")

    def _other_rate(self, rate: float, direction: str) -> Advice:
        if self.config.train.is_adaptive:
            rounds = self.history.results.values() if self.history else ()
            targets = [self.config.train.target_kl, *(each.target_kl for each in rounds if each.target_kl)]
            factor = _RATE_FACTOR**2  # a KL grows with the square of the rate
            value = f"{min(targets) / factor if direction == 'lower' else max(targets) * factor:.2g}"
            return Advice(
                f"Try a {direction} rate than any so far, with {_TARGET}: {value}.", {_TARGET: value}
            )
        can_search = self.history is None and self.config.train.choose is None and self.config.evaluate.drift
        if can_search:
            return Advice(f"Try {_RATE}: auto, which searches for a {direction} rate.", {_RATE: "auto"})
        value = rate_text(float(f"{rate:.2g}"))
        return Advice(f"Try a {direction} rate than any so far, such as {_RATE}: {value}.", {_RATE: value})

    def _closer(self) -> Advice:
        rounds = self.history.results.values() if self.history else ()
        weight = max(1.0, *(2 * each.stay_close for each in (self.config.train, *rounds)))
        settings = {"train.stay_close": f"{weight:g}"}
        if self.config.evaluate.drift is None:
            settings["evaluate.drift"] = "{}"  # its ordinary prompts
        return Advice(f"Try a higher train.stay_close, such as {weight:g}.", settings)


def advice_on(config: RunConfig, verdict: StoredVerdict) -> Advice:
    """For a run or a round whose model has not earned its place."""
    return Adviser(verdict, config, history_of_round(config.root)).advice()


def broken_sentence(broken: dict[str, str]) -> str:
    """Of `LimitResult.broken`."""
    return f"The model breaks {' and '.join(broken)}: {'; '.join(broken.values())}."
