"""Score each row's probes, count the verdicts and their reasons, and time a prompt's group of candidates."""

from __future__ import annotations

import math
import tempfile
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import NamedTuple, TypeVar

import numpy as np

from rayflow.core.formatting import count
from rayflow.core.options import build
from rayflow.core.rows import Prompt
from rayflow.endpoints.ledger import read_ledger, total
from rayflow.endpoints.meter import Meter
from rayflow.endpoints.scope import Account, charged_to
from rayflow.errors import ConfigError, DataError, RewardError
from rayflow.pipeline.checks.trial import RewardTrial, reward_for
from rayflow.pipeline.checks.trial_progress import Progress
from rayflow.pipeline.stages.prompts import no_prompts
from rayflow.rewards.base import close_reward, reward_needs
from rayflow.rewards.rule import RuleReward, tokenize_with
from rayflow.sources.read import DROPPED, read
from rayflow.workflows.try_reward import probes
from rayflow.workflows.try_reward.probes import GOLD, TRUNCATED
from rayflow.workflows.try_reward.subject import Subject

MAX_EXAMPLES = 3
MAX_TIMEOUTS = 3
"""The trial ends after this many calls that hung, since each one costs its whole time limit."""
TIMED_PROMPTS, TIMED_SECONDS = 10, 10.0
Item = TypeVar("Item")


class Example(NamedTuple):
    """A response with the wrong verdict, or without a reward. `row` counts usable rows from 1."""

    row: int
    prompt: str
    response: str
    reward: float | None
    reason: str


@dataclass
class Outcomes:
    """What became of one kind of response.

    Attributes:
        num_judged: responses that passed or failed. Without a verifier that takes a gold answer to compare with.
        num_errors: responses without a reward.
    """

    num_tried: int = 0
    num_judged: int = 0
    num_passed: int = 0
    num_errors: int = 0
    reward_sum: float = 0.0
    reasons: Counter[str] = field(default_factory=Counter)
    examples: list[Example] = field(default_factory=list)

    @property
    def mean_reward(self) -> float | None:
        """Over the responses that have a reward."""
        scored = self.num_tried - self.num_errors
        return self.reward_sum / scored if scored else None


@dataclass
class Trial:
    """The result.

    Attributes:
        unreadable: rows of the file that are no prompts, by reason.
        unscorable: rows that the reward cannot score, whatever the response.
        outcomes: by kind of response, the gold answer first.
        seconds_per_prompt: median wall-clock time for `num_candidates` responses; None if no prompt was scored.
        function: "module:name", if the reward is a Python function.
    """

    reward: str
    source: str
    num_rows: int
    num_candidates: int
    unreadable: Counter[str]
    unscorable: Outcomes = field(default_factory=Outcomes)
    outcomes: dict[str, Outcomes] = field(default_factory=lambda: {GOLD: Outcomes()})
    setup_seconds: float = 0.0
    seconds_per_prompt: float | None = None
    num_timeouts: int = 0
    notes: list[str] = field(default_factory=list)
    function: str | None = None

    def problems(self, tolerance: float) -> list[str]:
        """A sentence for each fault that more than the fraction `tolerance` of the rows have."""
        found = []

        def note(faulty: int, total: int, what: str) -> None:
            if faulty > tolerance * total:
                found.append(f"{what} in {faulty:,} of {count(total, 'row')}.")

        unreadable = self.unreadable.total()
        note(unreadable, self.num_rows + unreadable, "No prompt can be read")
        note(self.unscorable.num_errors, self.num_rows, "The reward lacks required data")
        for name, each in self.outcomes.items():
            if name == GOLD:
                note(each.num_judged - each.num_passed, each.num_tried, "The gold answer fails")
            else:
                note(each.num_passed, each.num_tried, f"A wrong response ({name}) passes")
            note(
                each.num_errors,
                each.num_tried,
                f"A response ({name}) gets no reward, which fails its prompt,",
            )
        if self.num_timeouts >= MAX_TIMEOUTS:
            found.append(f"The function timed out {self.num_timeouts} times, so the trial ended early.")
        return found


class _Row(NamedTuple):
    number: int
    prompt: Prompt
    gold: str | None


def run_trial(subject: Subject, limit: int, num_candidates: int) -> Trial:
    """Try a reward on the first `limit` usable rows.

    Raises:
        ConfigError, ModelError: the reward cannot be set up.
        DataError: the data has no usable row.
    """
    with tempfile.TemporaryDirectory() as name, charged_to(Account(Path(name), Meter()), "try-reward", "all"):
        trial = _run_trial(subject, limit, num_candidates)
        if (spent := total(read_ledger(Path(name)))).requests:
            trial.notes.append(f"Spent on endpoints: {spent.sentence()}.")
    return trial


def _run_trial(subject: Subject, limit: int, num_candidates: int) -> Trial:
    reward = build("reward", subject.reward)
    if reward_needs(reward).relative:
        raise ConfigError(
            f"Reward '{subject.reward.kind}' only ranks a prompt's responses relative to each other, so a single "
            "response has no verdict. Try a pointwise reward, such as a member of an ensemble."
        )
    prompts, unreadable = _first_rows(subject, limit)
    trial = Trial(subject.reward.kind, subject.source.name, len(prompts), num_candidates, unreadable)
    if isinstance(subject.reward, RuleReward.Config):
        trial.function = subject.reward.function
    start = time.monotonic()
    reward.setup()
    tokenize_with(reward, subject.model)
    trial.setup_seconds = time.monotonic() - start
    tried = RewardTrial(reward)
    try:
        rows = _scorable(tried, prompts, trial)
        for place, row in enumerate(_with_progress(rows, "Scored")):
            if tried.num_timeouts < MAX_TIMEOUTS:
                _probe(tried, row, _other_gold(rows, place), trial)
        trial.num_timeouts = tried.num_timeouts
        if trial.num_timeouts >= MAX_TIMEOUTS:
            return trial
        trial.seconds_per_prompt = _seconds_per_prompt(tried, rows, num_candidates)
        trial.notes += tried.warnings(trial.source)
    finally:
        close_reward(reward)
    if rows and not trial.outcomes[GOLD].num_tried:
        trial.notes.append(
            "No row has a gold answer, so it was not tested that a right response passes. To test that, add a "
            "column `target` with a good response."
        )
    elif not reward_needs(reward).verifier:
        trial.notes.append(
            "The reward is not a verifier: a wrong response passes if it scores at least as high as the gold "
            "answer."
        )
    return trial


def _first_rows(subject: Subject, limit: int) -> tuple[list[Prompt], Counter[str]]:
    prompts: list[Prompt] = []
    unreadable: Counter[str] = Counter()
    example = ""
    for row in read(subject.source, Prompt):
        if isinstance(row, Prompt):
            prompts.append(row)
        elif row.reason not in DROPPED:
            unreadable[row.reason] += 1
            example = example or row.detail
        if len(prompts) == limit or unreadable.total() > max(limit, 10_000):
            break
    if not prompts:
        raise no_prompts(subject.source, unreadable.total(), example)
    return prompts, unreadable


def _with_progress(rows: Sequence[Item], verb: str) -> Iterator[Item]:
    progress = Progress(verb, len(rows))
    for row in rows:
        yield row
        progress.update(finished=1, running=0)


def _scorable(tried: RewardTrial, prompts: Sequence[Prompt], trial: Trial) -> list[_Row]:
    rows = []
    for number, prompt in enumerate(_with_progress(prompts, "Checked"), start=1):
        if (fault := tried.check_row(prompt)) is None:
            try:
                rows.append(_Row(number, prompt, _gold(tried, prompt)))
            except (RewardError, DataError) as error:
                fault = str(error)
        if fault is not None:
            _count(trial.unscorable, _Row(number, prompt, None), "", None, fault, None, True)
    return rows


def _gold(tried: RewardTrial, prompt: Prompt) -> str | None:
    """The form of the gold answer that scores best, since a function does not say which mark it looks for."""
    forms = probes.gold_responses(tried.reward, prompt)
    is_verifier = reward_needs(reward_for(tried.reward, prompt)).verifier
    best, highest = next(iter(forms), None), -math.inf
    for form in forms if len(forms) > 1 else ():
        if tried.num_timeouts >= MAX_TIMEOUTS or (is_verifier and highest >= 1):
            break
        # An error gives NaN. It is counted with the probes, if no form does better.
        (value,) = tried.score(prompt, [form]).rewards
        if value > highest:
            best, highest = form, value
    return best


def _other_gold(rows: Sequence[_Row], place: int) -> str | None:
    """The gold answer of a following row that ends in another answer."""
    own = rows[place]
    if own.gold is None:
        return None
    for step in range(1, min(len(rows), 50)):
        other = rows[(place + step) % len(rows)].gold
        if other is not None and _final(other) != _final(own.gold):
            return other
    return None


def _final(text: str) -> list[str]:
    return text.replace("```", "").split()[-1:]


def _probe(tried: RewardTrial, row: _Row, other_gold: str | None, trial: Trial) -> None:
    is_verifier = reward_needs(reward_for(tried.reward, row.prompt)).verifier
    responses = {} if row.gold is None else {GOLD: row.gold}
    responses |= probes.wrong_responses(tried.reward, row.prompt, row.gold, other_gold)
    bar = 1.0 if is_verifier else None
    for name, response in responses.items():  # one at a time, so that an error is its own response's
        attempt = tried.score(row.prompt, [response], np.array([name == TRUNCATED]))
        value: float | None = None
        if math.isfinite(attempt.rewards[0]):
            value, reason = float(attempt.rewards[0]), attempt.reasons[0]
        else:
            reason = str(attempt.error or "reward is not finite")
        passed = None if value is None or bar is None else value >= bar
        if name == GOLD and not is_verifier:
            bar = value
        is_wrong = value is None or passed is (name != GOLD)
        _count(trial.outcomes.setdefault(name, Outcomes()), row, response, value, reason, passed, is_wrong)
        if tried.num_timeouts >= MAX_TIMEOUTS:
            return


def _count(
    outcomes: Outcomes,
    row: _Row,
    response: str,
    reward: float | None,
    reason: str,
    passed: bool | None,
    is_wrong: bool,
) -> None:
    outcomes.num_tried += 1
    outcomes.num_judged += passed is not None
    outcomes.num_passed += bool(passed)
    outcomes.num_errors += reward is None
    outcomes.reward_sum += reward or 0.0
    reason = reason.replace(
        f"prompt {row.prompt.prompt_id}", "the prompt"
    )  # so that equal reasons are counted
    if reason:
        outcomes.reasons[reason[:160]] += 1
    if is_wrong and len(outcomes.examples) < MAX_EXAMPLES:
        outcomes.examples.append(Example(row.number, row.prompt.question, response, reward, reason))


def _seconds_per_prompt(tried: RewardTrial, rows: Sequence[_Row], n: int) -> float | None:
    golds = [row.gold for row in reversed(rows) if row.gold is not None]
    seconds, end = [], time.monotonic() + TIMED_SECONDS
    for row in rows[:TIMED_PROMPTS]:
        start = time.monotonic()
        if start > end:
            break
        if tried.score(row.prompt, probes.candidates(row.gold, golds, n)).error is None:
            seconds.append(time.monotonic() - start)
    return float(np.median(seconds)) if seconds else None
