"""Score each row's probes, count the verdicts and their reasons, and time a prompt's group of candidates."""

from __future__ import annotations

import math
import tempfile
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, NamedTuple, TypeVar

import numpy as np
from rich.console import Console
from rich.progress import track

from rayflow.core.formatting import count
from rayflow.core.options import build
from rayflow.core.rows import Prompt
from rayflow.endpoints.ledger import read_ledger, total
from rayflow.endpoints.meter import Meter
from rayflow.endpoints.scope import Account, charged_to
from rayflow.errors import ConfigError, DataError, RewardError
from rayflow.pipeline.score_row import checked_scoring
from rayflow.pipeline.stages.prompts import no_prompts
from rayflow.rewards.base import close_reward, reward_needs
from rayflow.rewards.functions.process import FunctionTimeoutError
from rayflow.rewards.rule import position_warnings, tokenize_with
from rayflow.sources.read import DROPPED, read
from rayflow.tools.try_reward import probes
from rayflow.tools.try_reward.probes import GOLD, TRUNCATED
from rayflow.tools.try_reward.subject import Subject

MAX_EXAMPLES = 3
MAX_TIMEOUTS = 3
"""The trial ends after this many calls that hung, since each one costs its whole time limit."""
TIMED_PROMPTS, TIMED_SECONDS = 10, 10.0
PROGRESS_SECONDS = 10.0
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


def run_trial(subject: Subject, limit: int, num_candidates: int, progress: Console) -> Trial:
    """Try a reward on the first `limit` usable rows.

    Raises:
        ConfigError, ModelError: the reward cannot be set up.
        DataError: the data has no usable row.
    """
    with tempfile.TemporaryDirectory() as name, charged_to(Account(Path(name), Meter()), "try-reward", "all"):
        trial = _run_trial(subject, limit, num_candidates, progress)
        if (spent := total(read_ledger(Path(name)))).requests:
            trial.notes.append(f"Spent on endpoints: {spent.sentence()}.")
    return trial


def _run_trial(subject: Subject, limit: int, num_candidates: int, progress: Console) -> Trial:
    reward = build("reward", subject.reward)
    if reward_needs(reward).relative:
        raise ConfigError(
            f"Reward '{subject.reward.kind}' only ranks a prompt's responses relative to each other, so a single "
            "response has no verdict. Try a pointwise reward, such as a member of an ensemble."
        )
    prompts, unreadable = _first_rows(subject, limit)
    trial = Trial(subject.reward.kind, subject.source.name, len(prompts), num_candidates, unreadable)
    start = time.monotonic()
    reward.setup()
    tokenize_with(reward, subject.model)
    trial.setup_seconds = time.monotonic() - start
    try:
        rows = _scorable(reward, prompts, trial, progress)
        for place, row in enumerate(_shown(rows, "Scoring", progress)):
            if trial.num_timeouts >= MAX_TIMEOUTS:
                return trial
            _probe(reward, row, _other_gold(rows, place), trial)
        trial.seconds_per_prompt = _seconds_per_prompt(reward, rows, num_candidates)
        if rows:
            trial.notes += position_warnings(reward, rows[0].prompt)
            if gold_warnings := reward_needs(reward).gold_warnings:
                trial.notes += gold_warnings([row.prompt for row in rows])
    finally:
        close_reward(reward)
    if rows and not trial.outcomes[GOLD].num_tried:
        trial.notes.append(
            "No row has a gold answer, so it was not tested that a right response passes. To test that, add a "
            "column `target` with a good response."
        )
    if not reward_needs(reward).verifier:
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


def _shown(items: Sequence[Item], what: str, console: Console) -> Iterator[Item]:
    """The items, with a bar on a terminal and a line now and then elsewhere."""
    if console.is_terminal:
        yield from track(items, what, console=console, transient=True)
        return
    last = time.monotonic()
    for done, item in enumerate(items):
        if time.monotonic() - last > PROGRESS_SECONDS:
            console.print(f"{what}: {done:,} of {count(len(items), 'row')}")
            last = time.monotonic()
        yield item


def _scorable(reward: Any, prompts: Sequence[Prompt], trial: Trial, progress: Console) -> list[_Row]:
    rows, check = [], reward_needs(reward).check_row
    for number, prompt in enumerate(_shown(prompts, "Checking", progress), start=1):
        try:
            if check is not None:
                check(prompt)
            rows.append(_Row(number, prompt, _gold(reward, prompt, trial)))
        except (RewardError, DataError) as error:
            _count(trial.unscorable, _Row(number, prompt, None), "", None, str(error), None, True)
    return rows


def _gold(reward: Any, prompt: Prompt, trial: Trial) -> str | None:
    """The form of the gold answer that scores best, since a function does not say which mark it looks for."""
    forms = probes.gold_responses(reward, prompt)
    is_verifier = reward_needs(probes.reward_for(reward, prompt)).verifier
    best, highest = next(iter(forms), None), -math.inf
    for form in forms if len(forms) > 1 else ():
        if trial.num_timeouts >= MAX_TIMEOUTS or (is_verifier and highest >= 1):
            break
        try:
            (value,) = checked_scoring(reward, prompt, [form]).rewards
        except RewardError as error:  # counted with the probes, if no form does better
            trial.num_timeouts += isinstance(error, FunctionTimeoutError)
            continue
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


def _probe(reward: Any, row: _Row, other_gold: str | None, trial: Trial) -> None:
    is_verifier = reward_needs(probes.reward_for(reward, row.prompt)).verifier
    responses = {} if row.gold is None else {GOLD: row.gold}
    responses |= probes.wrong_responses(reward, row.prompt, row.gold, other_gold)
    bar = 1.0 if is_verifier else None
    for name, response in responses.items():  # one at a time, so that an error is its own response's
        value: float | None = None
        try:
            scoring = checked_scoring(reward, row.prompt, [response], np.array([name == TRUNCATED]))
            value, reason = float(scoring.rewards[0]), next(iter(scoring.reasons), "")
            if not math.isfinite(value):
                value, reason = None, "reward is not finite"
        except RewardError as error:
            reason = str(error)
            trial.num_timeouts += isinstance(error, FunctionTimeoutError)
        passed = None if value is None or bar is None else value >= bar
        if name == GOLD and not is_verifier:
            bar = value
        is_wrong = value is None or passed is (name != GOLD)
        _count(trial.outcomes.setdefault(name, Outcomes()), row, response, value, reason, passed, is_wrong)
        if trial.num_timeouts >= MAX_TIMEOUTS:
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


def _seconds_per_prompt(reward: Any, rows: Sequence[_Row], n: int) -> float | None:
    golds = [row.gold for row in reversed(rows) if row.gold is not None]
    seconds, end = [], time.monotonic() + TIMED_SECONDS
    for row in rows[:TIMED_PROMPTS]:
        start = time.monotonic()
        if start > end:
            break
        try:
            checked_scoring(reward, row.prompt, probes.candidates(row.gold, golds, n))
        except RewardError:
            continue
        seconds.append(time.monotonic() - start)
    return float(np.median(seconds)) if seconds else None
