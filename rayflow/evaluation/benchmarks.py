"""Accuracy of two models on a benchmark's questions, and their paired difference.

summary.json has a `Comparison` under `benchmarks.NAME`, in which a failure of one model is a wrong answer. It adds
`num_failed`, the questions that failed for both models; `num_contaminated`, the training rows that contain a
question, or null if the training data is unknown; and `protocol`, which describes the dataset, prompt, decoding and
verifier.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np

from rayflow.core import seeds
from rayflow.core.stats import bootstrap_mean, bootstrap_ratio, excludes_half
from rayflow.evaluation.paired import widened
from rayflow.evaluation.pass_at_k import pass_at_k


@dataclass(frozen=True)
class Outcome:
    """One model's n responses to one question.

    Attributes:
        right: [n] bool.
        rewards: [n] float64; 0 for a response that ended in its reasoning.
        truncated: [n] bool, the response reached `max_tokens`.
        num_tokens: [n] int, reasoning included.
        reasons: why the wrong responses are wrong, where the reward says so.
        num_instructions: of the question, where the reward is the fraction of them that is met; else 0.
    """

    right: np.ndarray
    rewards: np.ndarray
    truncated: np.ndarray
    num_tokens: np.ndarray
    reasons: tuple[str, ...] = ()
    num_instructions: int = 0


@dataclass(frozen=True)
class ModelScore:
    """One model on a benchmark.

    Attributes:
        accuracy: the fraction of right responses. Of IFEval, the strict prompt-level accuracy.
        instruction_accuracy: the fraction of all instructions that are met; None without instructions.
        truncated: the fraction of responses that reached `max_tokens`.
        mean_tokens: of a response.
        pass_at_k: by k as text, for powers of two and the number of samples; empty for one sample.
        reasons: wrong responses, counted by reason.
    """

    accuracy: float
    instruction_accuracy: float | None
    truncated: float
    mean_tokens: float
    pass_at_k: dict[str, float]
    reasons: dict[str, int]


@dataclass(frozen=True)
class Difference:
    """The policy's fraction minus the baseline's, with its paired bootstrap interval over questions.

    Attributes:
        significant: the interval excludes zero, and enough questions changed for a sign test to agree.
    """

    mean: float
    low: float
    high: float
    significant: bool


@dataclass(frozen=True)
class Comparison:
    """Two models on the questions for which both have a verdict.

    Attributes:
        turned_right, turned_wrong: questions with more right responses of the policy, and with fewer.
        confidence, num_resamples: of the intervals.
    """

    num_questions: int
    baseline: ModelScore
    policy: ModelScore
    difference: Difference
    instruction_difference: Difference | None
    turned_right: int
    turned_wrong: int
    confidence: float
    num_resamples: int


def compare(
    baseline: Sequence[Outcome],
    policy: Sequence[Outcome],
    *,
    confidence: float = 0.95,
    num_resamples: int = 10_000,
    seed: int = 0,
) -> Comparison:
    """Compare the outcomes of the same questions, in the same order; there is at least one."""
    rng = seeds.rng(seed, "benchmark")

    def difference(changes: np.ndarray, interval: tuple[float, float, float]) -> Difference:
        mean, low, high = interval
        changed = int(np.count_nonzero(changes))
        return Difference(mean, low, high, excludes_half(low + 0.5, high + 0.5, changed, changed, confidence))

    changes = _accuracies(policy) - _accuracies(baseline)
    mean, low, high = bootstrap_mean(changes, rng, num_resamples=num_resamples, confidence=confidence)
    by_prompt = difference(changes, (mean, *widened((low, high), changes, confidence)))
    by_instruction = None
    if (counts := _instruction_counts(policy)) is not None:
        met = _instructions_met(policy) - _instructions_met(baseline)
        interval = bootstrap_ratio(met, counts, rng, num_resamples=num_resamples, confidence=confidence)
        by_instruction = difference(met, interval)
    return Comparison(
        num_questions=len(changes),
        baseline=model_score(baseline),
        policy=model_score(policy),
        difference=by_prompt,
        instruction_difference=by_instruction,
        turned_right=int((changes > 0).sum()),
        turned_wrong=int((changes < 0).sum()),
        confidence=confidence,
        num_resamples=num_resamples,
    )


def model_score(outcomes: Sequence[Outcome]) -> ModelScore:
    """The figures of one model; every question has the same number of responses."""
    n, counts = len(outcomes[0].right), _instruction_counts(outcomes)
    ks = sorted({n, *(2**power for power in range(n.bit_length()))}) if n > 1 else []
    return ModelScore(
        accuracy=float(_accuracies(outcomes).mean()),
        instruction_accuracy=None
        if counts is None
        else float(_instructions_met(outcomes).sum() / counts.sum()),
        truncated=float(np.mean([each.truncated.mean() for each in outcomes])),
        mean_tokens=float(np.mean([each.num_tokens.mean() for each in outcomes])),
        pass_at_k={
            str(k): float(np.mean([pass_at_k(n, int(each.right.sum()), k) for each in outcomes])) for k in ks
        },
        reasons=dict(Counter(reason for each in outcomes for reason in each.reasons if reason).most_common()),
    )


def _accuracies(outcomes: Sequence[Outcome]) -> np.ndarray:
    return np.array([each.right.mean() for each in outcomes])


def _instruction_counts(outcomes: Sequence[Outcome]) -> np.ndarray | None:
    counts = np.array([each.num_instructions for each in outcomes], np.float64)
    return counts if counts.all() else None


def _instructions_met(outcomes: Sequence[Outcome]) -> np.ndarray:
    """For each question, the mean over its responses; rounded, so that equal counts compare as equal."""
    return np.array([np.rint(each.rewards * each.num_instructions).mean() for each in outcomes])
