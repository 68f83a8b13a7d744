"""A reward or a pairwise judge, called on one labelled row as a run or an evaluation would call it."""

from __future__ import annotations

import math
import threading
from collections.abc import Iterable, Sequence
from dataclasses import fields, replace
from typing import Any, Protocol

import numpy as np

from rayflow.config.evaluate import SideBySideOptions
from rayflow.core.options import KindOptions, build
from rayflow.core.rows import Answers, Example, Failure, Prompt
from rayflow.core.seeds import rng
from rayflow.core.stats import logit
from rayflow.endpoints.estimate import Calls, estimate_tokens
from rayflow.errors import DataError, RewardError
from rayflow.evaluation.side_by_side import order_means
from rayflow.pipeline.checks.trial import RewardTrial
from rayflow.pipeline.stages.base import row_failure
from rayflow.pipeline.stages.reward_model import name_of
from rayflow.pipeline.stages.side_by_side import SideBySideStage
from rayflow.rewards.base import close_reward, judged, reward_needs
from rayflow.rewards.calls import has_judge, reward_calls
from rayflow.rewards.judge.reward import JudgeReward
from rayflow.runtime.coroutines import LoopThread, exclusive_unless_waiting
from rayflow.workflows.check_judge.pairs import MAX_PAIRS, PairResult
from rayflow.workflows.check_judge.settings import CheckSettings

NO_VERDICT = "no answer that can be read"


class Grader(Protocol):
    """What is checked.

    Attributes:
        title: for the reader.
        overlaps: `grade` mostly waits, and is called from several threads.
    """

    title: str
    pairwise: bool
    overlaps: bool

    @property
    def models(self) -> tuple[str, ...]:
        """Whose content decides the results."""

    def identity(self) -> dict[str, Any]:
        """The settings that decide the results."""

    def calls(self, row: Example) -> Iterable[Calls]:
        """Its requests to judges; needs no `setup`."""

    def setup(self) -> None:
        """Load it."""

    def grade(self, row: Example) -> list[PairResult]:
        """One result for each pair. An error of this row alone is in its results."""

    def close(self) -> None:
        """Free it."""


def make_grader(settings: CheckSettings) -> Grader:
    """Nothing is loaded yet."""
    if settings.side_by_side is not None:
        return SideBySideGrader(settings.side_by_side, settings.seed)
    assert settings.reward is not None
    return RewardGrader(settings.reward, settings.seed)


class RewardGrader:
    """Any reward, pointwise or pairwise."""

    def __init__(self, options: KindOptions, seed: int) -> None:
        self._options, self._seed = options, seed
        self._reward = build("reward", options)
        self._needs, self._trial = reward_needs(self._reward), RewardTrial(self._reward)
        self._lock = threading.Lock()
        is_judge = isinstance(self._reward, JudgeReward)
        self.title = _title("judge", dict(options)["judge"]) if is_judge else _title("reward", options)
        self.pairwise = self._needs.pairwise
        self.overlaps = self._needs.waits or has_judge(self._reward)

    @property
    def models(self) -> tuple[str, ...]:
        return self._reward.models

    def identity(self) -> dict[str, Any]:
        return {"reward": self._options.identity()}

    def calls(self, row: Example) -> Iterable[Calls]:
        used = _used(row)
        tokens = sum(estimate_tokens(row.responses[index]) for index in used) // len(used)
        try:
            return list(reward_calls(self._reward, row, len(used), tokens))
        except (RewardError, DataError):
            return ()

    def setup(self) -> None:
        self._reward.setup()

    def grade(self, row: Example) -> list[PairResult]:
        try:
            with exclusive_unless_waiting(threading.Lock() if self._needs.waits else self._lock):
                return self._compared(row) if self.pairwise else self._scored(row)
        except Exception as error:
            failure = row_failure(row.prompt_id, "failed", error, (self._reward,), RewardError, DataError)
            return _failed(row, failure)

    def _scored(self, row: Example) -> list[PairResult]:
        # Sources put the chosen response first, which a reward that sees the whole group must not learn the label from.
        order = rng(self._seed, "order", row.prompt_id).permutation(_used(row))
        texts, prompt = [row.responses[index] for index in order], _prompt_of(row)
        scores, likeliest = np.full((2, len(row.responses)), np.nan)
        reasons: dict[int, str] = {}
        if isinstance(self._reward, JudgeReward):
            assessed = self._reward.assess(prompt, texts)
            scores[order], likeliest[order] = assessed.rewards, assessed.likeliest
        else:
            attempt = self._trial.score(prompt, texts, row.cut[order])
            if attempt.error is not None:
                raise attempt.error  # `grade` fails the row, as for a judge's error
            scores[order], reasons = attempt.rewards, dict(zip(order, attempt.reasons, strict=False))
        results = []
        for result in _unjudged(row):
            pair = (result.chosen, result.rejected)
            missing = [reasons.get(index) or NO_VERDICT for index in pair if not np.isfinite(scores[index])]
            results.append(
                replace(
                    result,
                    margin=None if missing else float(scores[pair[0]] - scores[pair[1]]),
                    chosen_score=_finite(scores[pair[0]]),
                    rejected_score=_finite(scores[pair[1]]),
                    likeliest_margin=_finite(likeliest[pair[0]] - likeliest[pair[1]]),
                    reason=next(iter(missing), ""),
                )
            )
        return results

    def _compared(self, row: Example) -> list[PairResult]:
        pairs, prompt = np.stack(row.pairs), _prompt_of(row)
        found = judged(self._reward, prompt, row.responses, pairs, row.cut)
        margins, orders = logit(found.values), found.orders
        if len(orders) != len(
            pairs
        ):  # asked only with the chosen one first, a liking for that place would look right
            turned = judged(self._reward, prompt, row.responses, pairs[:, ::-1], row.cut).values
            margins, orders = (margins - logit(turned)) / 2, np.stack([found.values, 1 - turned], axis=1)
        return _with_orders(row, margins, orders)

    def close(self) -> None:
        close_reward(self._reward)


class SideBySideGrader:
    """An evaluation's judge. The chosen response takes the policy's place, and both orders are asked."""

    pairwise = overlaps = True

    def __init__(self, options: SideBySideOptions, seed: int) -> None:
        options = options.model_copy(update={"num_items": MAX_PAIRS})
        self._stage = SideBySideStage(name="check-judge", options=options, seed=seed)
        self.title = _title("judge", options.judge)

    @property
    def models(self) -> tuple[str, ...]:
        return self._stage.models

    def identity(self) -> dict[str, Any]:
        return self._stage.identity()

    def calls(self, row: Example) -> Iterable[Calls]:
        sides = [(len(texts), sum(map(estimate_tokens, texts)) // len(texts)) for texts in _sides(row)]
        return [self._stage.judge_calls(row, sides)]

    def setup(self) -> None:
        self._stage.setup()
        self._loop = LoopThread("judge")

    def grade(self, row: Example) -> list[PairResult]:
        prompt = vars(_prompt_of(row)) | {"prompt_id": row.prompt_id}
        chosen, rejected = (Answers(**prompt, responses=texts, token_ids=()) for texts in _sides(row))
        (found,) = self._loop.run(self._stage.process([(chosen, rejected)]))
        if isinstance(found, Failure):
            return _failed(row, found)
        shape = (found.num_items, -1)
        orders = order_means(found.judge_verdicts.reshape(shape), found.judge_swapped.reshape(shape)[0] == 1)
        return _with_orders(row, orders.mean(axis=1) - 0.5, orders)

    def close(self) -> None:
        self._stage.close()
        self._loop.close()


def _title(noun: str, options: KindOptions) -> str:
    settings = dict(options)
    return f"{noun} {settings.get('model') or settings.get('function') or options.kind}"


def _prompt_of(row: Example) -> Prompt:
    """Without the labels, and without a target that is one of the responses: a judge may be shown the target."""
    target = None if row.target in row.responses else row.target
    own = {each.name: vars(row)[each.name] for each in fields(Prompt)}
    return Prompt(**own | {"prompt_id": name_of(row), "target": target})


def _used(row: Example) -> list[int]:
    """The responses that are in a pair, in order."""
    return sorted({int(index) for pair in row.pairs for index in pair})


def _sides(row: Example) -> list[tuple[str, ...]]:
    return [tuple(row.responses[pair[side]] for pair in row.pairs) for side in (0, 1)]


def _unjudged(row: Example) -> list[PairResult]:
    return [
        PairResult(
            id=row.prompt_id,
            prompt_id=name_of(row),
            chosen=int(chosen),
            rejected=int(rejected),
            chosen_length=len(row.responses[chosen]),
            rejected_length=len(row.responses[rejected]),
        )
        for chosen, rejected in row.pairs
    ]


def _failed(row: Example, failure: Failure) -> list[PairResult]:
    return [replace(result, reason=failure.detail, failed=True) for result in _unjudged(row)]


def _with_orders(row: Example, margins: Sequence[float] | np.ndarray, orders: np.ndarray) -> list[PairResult]:
    return [
        replace(
            result,
            margin=_finite(round(margin, 9)),  # two orders that cancel out are a tie, whatever the rounding
            shown_first=_finite(first),
            shown_second=_finite(second),
            reason="" if math.isfinite(margin) else NO_VERDICT,
        )
        for result, margin, (first, second) in zip(_unjudged(row), margins, orders, strict=True)
    ]


def _finite(value: float) -> float | None:
    return float(value) if math.isfinite(value) else None
