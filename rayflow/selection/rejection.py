"""Statistical rejection sampling, the selection rule of the RSO paper.

Rows in: rewards [p, n]. Rows out: the indices of those accepted, whose law approaches
pi_r(y|x) = pi_sft(y|x) exp(r(x,y)/beta) / Z(x) as the number of candidates grows.

Source: Liu et al., "Statistical Rejection Sampling Improves Preference Optimization", arXiv:2309.06657,
Eq 4, Theorem 1, Algorithm 1 and section 3.2.
"""

from __future__ import annotations

from typing import Literal

import numpy as np
from pydantic import Field, model_validator

from rayflow.selection.base import CountOptions, Selections, finite
from rayflow.selection.beta import Beta, BetaByTask, BetaTarget, with_number


class RejectionSampling:
    """Algorithm 1 over candidate indices.

    Two departures from the printed code, which keys candidates by their text. A text that was sampled twice
    counts twice, as only then is the outcome distributed as pi_r; once it is accepted all its copies leave, so
    that what is accepted are distinct responses (Theorem 1). And where there are fewer texts than
    `num_accepted`, all are returned instead of an endless loop; the caller sees the shortfall.
    """

    class Config(CountOptions):
        """Statistical rejection sampling (RSO). The defaults are the RSO paper's (section 4).

        Attributes:
            beta: temperature of the target policy, in reward units. 0 accepts the highest rewards, and a large value
                ignores the rewards. {ess: 24} or {kl: 0.5} solves it from the run's scores. "auto" solves it for
                each prompt, for an effective sample size of a tenth of its candidates.
            beta_by_task: a beta for some tasks of a `by_task` reward, such as {math: 0.3}. The other tasks use
                `beta`.
            shuffle: visit each prompt's candidates in a seeded random order. The order affects the distribution, so
                turn it off only to reproduce the paper's code.
            maximum: when the maximum reward of the remaining candidates is recomputed: at the start of each "pass",
                as in Algorithm 1, or after each "acceptance", as in the text of section 3.2.
            text_keyed: reproduce the paper's code, in which duplicate texts are one candidate with the first position
                and the last reward. The result then does not follow the target policy.
            ceiling: the highest possible reward, such as 1 for a verifier. It replaces the candidates' maximum, so
                each acceptance is independent and follows the target policy exactly. `shortfall: resample` then
                samples only until enough are accepted. Higher rewards are clipped to it.
            pilot: for rewards without a known ceiling: use the highest reward of the first `pilot` candidates as the
                ceiling. At most `sample.num_candidates`.
        """

        kind: str = "rejection"
        beta: Beta = 0.5
        beta_by_task: BetaByTask = {}
        shuffle: bool = True
        maximum: Literal["pass", "acceptance"] = "pass"
        text_keyed: bool = False
        ceiling: float | None = None
        pilot: int | None = Field(default=None, gt=0)

        @model_validator(mode="after")
        def _go_together(self) -> RejectionSampling.Config:
            if self.ceiling is not None and self.pilot is not None:
                raise ValueError("'pilot' estimates an unknown ceiling: set it or 'ceiling', not both")
            if self.stops_early and self.beta == "auto":
                raise ValueError(
                    "'ceiling' and 'pilot' decide before all candidates are known: give beta as a number"
                )
            if self.stops_early and (self.maximum != "pass" or self.text_keyed):
                raise ValueError(
                    "'ceiling' and 'pilot' work only with Algorithm 1: remove 'maximum' and 'text_keyed'"
                )
            return self

        @property
        def stops_early(self) -> bool:
            """Whether what is accepted stays so whatever is drawn later."""
            return self.ceiling is not None or self.pilot is not None

    needs_keys = True

    def __init__(self, options: Config) -> None:
        self.options = options
        self.needs_beta = isinstance(options.beta, BetaTarget)
        self.stops_early = options.stops_early
        self.task_betas = options.beta_by_task

    def select(self, rewards: np.ndarray, seeds: np.ndarray, keys: np.ndarray | None = None) -> Selections:
        """Choose candidates of p prompts (see `selection.base.Selector`).

        Args:
            rewards: [p, n] float64, finite.
            seeds: [p] uint64.
            keys: [p, n] int64 in [0, n), equal where texts are; None if all texts differ.

        Raises:
            ValueError: a reward is not finite.
        """
        accepted, counts = self._passes(rewards, seeds, keys)
        num_accepted, num_rounds, num_visits = counts.T
        valid = np.arange(accepted.shape[1]) < num_accepted[:, None]
        return Selections(accepted[valid], num_accepted, num_rounds, num_visits)

    def missing(self, rewards: np.ndarray, seeds: np.ndarray, keys: np.ndarray | None = None) -> np.ndarray:
        """How many more candidates to draw (see `selection.base.Selector`): [p] int64.

        A quarter more than the acceptance so far suggests, since a further draw costs more than a few candidates.
        """
        _, counts = self._passes(rewards, seeds, keys, one_pass=True)
        num_accepted, _, num_visits = counts.T
        short = self.options.num_accepted - num_accepted
        return np.ceil(1.25 * short * num_visits / np.maximum(num_accepted, 0.5)).astype(np.int64)

    def _passes(
        self, rewards: np.ndarray, seeds: np.ndarray, keys: np.ndarray | None, one_pass: bool = False
    ) -> tuple[np.ndarray, np.ndarray]:
        """What `rejection_loop.select_rows` returns."""
        # Compiled, or loaded from the compiler's cache: half a second that only a selection takes.
        from rayflow.selection.rejection_loop import select_rows

        options = self.options
        rewards, beta = with_number(np.ascontiguousarray(finite(rewards)), options.beta)
        texts = np.tile(np.arange(rewards.shape[1]), (len(rewards), 1)) if keys is None else keys
        return select_rows(
            rewards,
            np.ascontiguousarray(texts, np.int64),
            np.ascontiguousarray(seeds, np.uint64),
            beta,
            options.num_accepted,
            # In the order of the draws, later candidates change nothing that was decided before them.
            options.shuffle and not self.stops_early,
            options.maximum == "acceptance",
            options.text_keyed,
            np.nan if options.ceiling is None else options.ceiling,
            options.pilot or 0,
            one_pass,
        )
