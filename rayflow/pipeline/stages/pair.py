"""Pair: labelled preference pairs of the accepted. Row in: accepted, rewards. Row out: `PreferencePairs`."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np

from rayflow.core.formatting import percent
from rayflow.core.options import KindOptions, build
from rayflow.core.outcomes import PromptOutcomes, reaches
from rayflow.core.rows import (
    Endings,
    Failure,
    Lengths,
    LimitedPairs,
    Orders,
    Origins,
    PreferencePairs,
    Responses,
    Row,
    Scores,
    Texts,
    cut_short,
    never_answered,
    num_sampled,
)
from rayflow.core.schema import view
from rayflow.core.seeds import rng
from rayflow.core.stats import logit
from rayflow.errors import DataError, NothingToLearnError, RewardError
from rayflow.pairing.base import Prefer, ResponseInfo, pairing_needs
from rayflow.pairing.labels import by_reward, without_poor_ties
from rayflow.pairing.limits import PairLimits
from rayflow.pipeline.plan import stored_stages
from rayflow.pipeline.stages.base import ShardStage, read_rows, row_failure
from rayflow.rewards.base import PairwiseReward, close_reward, judged, reward_needs
from rayflow.storage.artifact import Artifact, each_shard

NO_PAIRS = (
    "There is no preference pair to train on: the accepted responses of every prompt are tied or too few."
)
ALL_WRONG_ADVICE = (
    "If the answers are wrong, check that the reward can parse them (the reasons are in the report), and raise "
    "sample.max_tokens or sample.num_candidates, or use easier prompts or a stronger model."
)
_OFTEN_TRUNCATED = 0.5


@dataclass(frozen=True, kw_only=True)
class AcceptedOnly(Endings):
    """View: what pairing reads where there are no rewards; how responses ended, where some may have no answer."""

    accepted: np.ndarray


@dataclass(kw_only=True)
class PairStage(ShardStage):
    """Applies the pairing rule to each prompt with the prompt's own generator.

    Attributes:
        ranker: a pairwise reward, which each worker then holds and asks for every label; None: labels follow
            from the stored rewards.
        scored: whether the candidates have rewards; the rule gets none if not.
        limits: which of the pairs are not kept.
        needed: whether the loss learns from pairs alone; not part of what the pairs are.
        min_reward: pairs whose chosen response has a lower reward are dropped; the selection's identity holds it.
        scores_at: a verifier's scores, in which the error counts right answers; None for other rewards.
        drops_poor_ties: see `without_poor_ties`.
    """

    options: KindOptions
    seed: int
    ranker: KindOptions | None = None
    scored: bool = True
    limits: PairLimits = PairLimits()
    needed: bool = False
    min_reward: float | None = None
    scores_at: Artifact | None = None
    drops_poor_ties: bool = False

    @property
    def writes(self) -> type[Row]:
        """With both orders' judgements where a ranker tells them."""
        ordered = self.ranker is not None and reward_needs(build("reward", self.ranker)).orders
        return self._record(ordered)

    def _record(self, ordered: bool) -> type[Any]:
        return view(LimitedPairs if self.limits.is_set else PreferencePairs, Orders if ordered else None)

    @property
    def actor(self) -> bool:
        """Whether there is a model to keep."""
        return self.ranker is not None

    @property
    def reads(self) -> type[Row]:
        """A pairwise reward and limits read texts; rewards are read where there are any."""
        texts = (
            (Texts, Lengths, Origins)
            if self.limits.is_set or pairing_needs(self.options).needs_responses
            else ()
        )
        asked = Responses if self.ranker is not None else None
        return view(asked, AcceptedOnly, Scores if self.scored else None, *texts)

    @property
    def models(self) -> tuple[str, ...]:
        """The ranker's."""
        return () if self.ranker is None else build("reward", self.ranker).models

    def identity(self) -> dict[str, Any]:
        """The rule, its settings, the seed, who labels, and the limits."""
        labels = {} if self.ranker is None else {"labels": self.ranker.identity()}
        limits = {"limits": self.limits.identity()} if self.limits.is_set else {}
        ties = {"poor_ties": "dropped"} if self.drops_poor_ties else {}
        return {"pair": self.options.identity(), "seed": self.seed, **labels, **limits, **ties}

    def setup(self) -> None:
        """Build the rule; load the ranker."""
        self._rule = build("pairing", self.options)
        self._needs = pairing_needs(self.options)
        self._ranker: PairwiseReward | None = None
        if self.ranker is not None:
            self._ranker = build("reward", self.ranker)
            self._ranker.setup()

    async def process(self, rows: Sequence[Any]) -> Sequence[PreferencePairs | Failure]:
        """Pairs of each prompt; none at all (everything tied) leaves a group without pairs, not a failure."""
        return [self.outcome(row) for row in rows]

    def outcome(self, row: Any) -> PreferencePairs | Failure:
        """The pairs of one row of `reads`."""
        verdicts = None if self._ranker is None else Verdicts(self._ranker, row)
        rewards = row.rewards if self.scored else np.empty(0)
        prefer: Prefer = by_reward(rewards, self._needs.temperature) if verdicts is None else verdicts
        arguments = [row.accepted, rewards, rng(self.seed, "pair", row.prompt_id), prefer]
        if self._needs.needs_responses:
            arguments.append(response_info(row))
        try:
            pairs = _checked(self._rule.pair(*arguments) if len(row.accepted) else (), row.accepted)
            if self.min_reward is not None:
                pairs = pairs[reaches(rewards[pairs[:, 0]], self.min_reward)]
            if self.drops_poor_ties:
                pairs = without_poor_ties(pairs, rewards)
            if row.finish_reasons:  # no label, drawn or judged, makes nothing better than an answer
                pairs = pairs[~never_answered(row.finish_reasons)[pairs[:, 0]]]
        except Exception as error:
            parts = (self._rule, self._ranker)
            return row_failure(row.prompt_id, "label failed", error, parts, RewardError, DataError)
        num_made = len(pairs)
        if self.limits.is_set:
            pairs = self._allowed(row, pairs, rewards)
        margins = None if verdicts is None else verdicts.margins(pairs)
        source = "reward" if margins is None else "ranker"
        if margins is None:
            margins = (
                rewards[pairs[:, 0]] - rewards[pairs[:, 1]] if self.scored else np.full(len(pairs), np.nan)
            )
        columns = {"pairs": tuple(pairs), "label_source": source, "margins": margins}
        if self.limits.is_set:
            columns["num_left_out"] = num_made - len(pairs)
        orders = {} if verdicts is None else verdicts.orders
        return self._record(bool(orders))(prompt_id=row.prompt_id, **columns, **orders)

    def _allowed(self, row: Any, pairs: np.ndarray, rewards: np.ndarray) -> np.ndarray:
        """The pairs within the limits; where a prompt would lose all, another one for its first chosen response."""
        lengths = row.num_tokens
        kept = pairs[self.limits.allow(pairs, lengths, row.responses)]
        if (
            len(kept)
            or not len(pairs)
            or not self.scored
            or self.ranker is not None
            or self._needs.keeps_sides
        ):
            return kept
        return self.limits.instead(int(pairs[0, 0]), row.accepted, rewards, lengths, row.responses)

    def check_all(self, artifact: Artifact) -> None:
        """Stop where nothing was paired and the loss has nothing else: the reference would be computed for nothing.

        Raises:
            StageError: what to look at.
        """
        if not self.needed or not artifact.committed:
            return
        shards = (artifact.shards.read(index, ("pairs",)) for index in range(artifact.num_shards))
        if not any(len(pairs) for shard in shards for pairs in shard["pairs"].to_pylist()):
            cause = " ".join(self._why_no_pairs(artifact))
            raise NothingToLearnError(f"{NO_PAIRS} {cause} Nothing after {artifact.folder} was computed.")

    def _why_no_pairs(self, artifact: Artifact) -> Iterator[str]:
        """Sentences on what the stored responses and rewards show, and on the settings that can change it."""
        stored = {name: Artifact(each[-1]) for name, each in stored_stages(artifact.folder.parent).items()}
        sample, scores = stored.get("sample"), self.scores_at or stored.get("score")
        rewards = [row.rewards for row in _all_rows(scores if self.scored else None, Scores)]
        are_tied = bool(rewards) and all(len(set(each)) <= 1 for each in rewards)
        counts = PromptOutcomes.of(rewards)
        if are_tied and len(common := {value for each in rewards for value in each[:1]}) == 1:
            yield f"Every response has the reward {common.pop():g}."
        elif are_tied:
            yield "The responses to each prompt have the same reward."
        if self.scores_at is not None:
            yield (
                f"Of {counts.num_prompts:,} prompts, {counts.all_wrong:,} have no right answer, "
                f"{counts.all_right:,} only right ones and {counts.mixed:,} both."
            )

        is_sampled = sample is not None and "engine" in (sample.identity or {})
        endings = [each for row in _all_rows(sample, Endings) for each in row.finish_reasons]
        truncated = (cut_short(endings) | never_answered(endings)).sum() / max(1, len(endings))
        if not are_tied:
            yield self._filter_advice(stored.get("select"))
        elif not is_sampled:
            yield "A prompt needs responses with different rewards: check the data's scores, or the reward."
        elif truncated < _OFTEN_TRUNCATED or counts.all_right:
            yield from self._tie_advice(counts)
        if truncated:
            yield f"{percent(truncated, 0)} of the responses were truncated."
        if is_sampled and truncated >= _OFTEN_TRUNCATED:
            yield "Raise sample.max_tokens, or set sample.stop if the model writes on after its answer."

    def _tie_advice(self, counts: PromptOutcomes) -> Iterator[str]:
        if self.scores_at is None:
            yield (
                "Check the reward with `rayflow try-reward`. If it is right, raise sample.num_candidates or "
                "sample.temperature, so that the responses differ more."
            )
            return
        if counts.all_wrong:
            yield ALL_WRONG_ADVICE
        if counts.all_right:
            yield "If they are right, use harder prompts, or raise sample.temperature."

    def _filter_advice(self, select: Artifact | None) -> str:
        """Where rewards differ, a setting has dropped the pairs. Only those that this run applies are named."""
        selection = ((select and select.identity) or {}).get("select", {})
        remedies = ["set select: all"] if selection.get("kind", "all") != "all" else []
        remedies += ["lower select.min_reward"] if self.min_reward is not None else []
        remedies += [
            f"lower pair.{name}"
            for name in ("min_reward", "min_margin", "eta")
            if getattr(self.options, name, None) is not None
        ]
        remedies += ["relax pair_limits"] if self.limits.is_set else []
        advice = ", or ".join(remedies) or "try another pairing"
        return f"This selection and the pairing '{self.options.kind}' kept no pair: {advice}."

    def close(self) -> None:
        """End what the ranker has started, and drop its model."""
        close_reward(self._ranker)
        self._ranker = None


def _all_rows(artifact: Artifact | None, columns: type[Any]) -> Iterator[Any]:
    if artifact is not None and artifact.committed:
        for index in each_shard([artifact]):
            yield from read_rows([artifact], index, columns)


def response_info(row: Any) -> ResponseInfo:
    """Lengths, equal texts, truncation and origins of a row with `Texts`, `Lengths` and `Endings`."""
    lengths = np.array([num_sampled(ids) for ids in row.token_ids], np.int64)
    # The same answer after other thoughts, or after other calls of tools, is another response.
    ends = zip(row.token_ids, lengths, lengths - row.num_tokens, strict=True)
    thoughts = [(ids if len(ids) > length else ids[:n]).tobytes() for ids, length, n in ends]
    texts = zip(thoughts, (text.strip() for text in row.responses), strict=True)
    first: dict[tuple[bytes, str], int] = {}
    keys = np.array([first.setdefault(text, place) for place, text in enumerate(texts)], np.int64)
    reasons = row.finish_reasons or ("stop",) * len(lengths)
    origins = row.origins if isinstance(row, Origins) else ()
    return ResponseInfo(lengths, keys, cut_short(reasons) | never_answered(reasons), origins)


def _checked(pairs: Any, accepted: np.ndarray) -> np.ndarray:
    """[p, 2] int32, two different accepted candidates each.

    Raises:
        DataError: a rule of someone's own made others, such as places among the accepted.
    """
    made = np.asarray(pairs).reshape(-1, 2) if np.size(pairs) else np.empty((0, 2), np.int32)
    if not set(made.ravel().tolist()) <= set(accepted.tolist()):
        raise DataError(
            f"the pairing rule made the pairs {made.tolist()!r:.200}, and accepted are the candidates "
            f"{accepted.tolist()!r:.200}: a pair is two of these candidate indices, not two positions in that "
            "list"
        )
    if (made[:, 0] == made[:, 1]).any():
        raise DataError(f"the pairing rule paired a candidate with itself: {made.tolist()!r:.200}")
    return made.astype(np.int32)


class Verdicts:
    """A pairwise reward's judgements on one prompt's candidates, kept for the margins."""

    def __init__(self, ranker: PairwiseReward, row: Responses) -> None:
        self._ranker = ranker
        self._row = row
        self._found: dict[tuple[int, int], float] = {}
        self._orders: list[np.ndarray] = []

    def __call__(self, pairs: np.ndarray) -> np.ndarray:
        """Probability that the first of each pair [p, 2] is better: [p] float64 (see `pairing.base.Prefer`).

        Raises:
            RewardError: the ranker failed.
        """
        row = self._row
        found = judged(self._ranker, row, row.responses, pairs, row.cut, row.unfinished)
        self._found |= zip(map(tuple, pairs.tolist()), logit(found.values).tolist(), strict=True)
        self._orders.append(found.orders)
        return found.values

    @property
    def orders(self) -> dict[str, np.ndarray]:
        """The columns of `Orders`; none for a reward that does not tell the order."""
        if not reward_needs(self._ranker).orders:
            return {}
        first, second = np.concatenate([np.empty((0, 2)), *self._orders]).T
        return {"shown_first": first, "shown_second": second}

    def margins(self, pairs: np.ndarray) -> np.ndarray | None:
        """Log-odds [p] float64 of the pairs as labelled; None if the rule asked nothing about one of them."""
        margins = []
        for chosen, rejected in pairs.tolist():
            if (chosen, rejected) in self._found:
                margins.append(self._found[chosen, rejected])
            elif (rejected, chosen) in self._found:
                margins.append(-self._found[rejected, chosen])
            else:
                return None
        return np.array(margins, dtype=np.float64)
