"""Signs that a policy has collapsed, whatever its reward says: its responses beside the baseline's, by words.

The report opens with a warning in either case:

- The mean length fell below two thirds of the baseline's, with and without the baseline's repetitive responses.
- The fraction of responses that are repetitive, copied from the prompt, off topic, or identical across prompts rose
  by more than 15 percentage points. Each is checked separately. Unless more than a tenth of the prompts get it, a
  response does not count as identical if it quotes the prompt. Under a reward of 0 or 1, it is enough that it names a
  rare word which all its prompts have.

The report also names a phrase of four words that the prompts do not contain, if at least 10 responses have it and
their fraction rose by more than 25 points. The numbers are under `collapse` in `summary.json`.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Sequence
from dataclasses import asdict, dataclass
from itertools import chain
from typing import Any

import numpy as np

from rayflow.core.formatting import fixed, percent
from rayflow.core.outcomes import is_binary
from rayflow.core.rows import Responses
from rayflow.core.text import phrases, split_words
from rayflow.rewards.guards import COPIED, OFF_TOPIC, REPETITIVE, Guards
from rayflow.training.options import Fault

SHRUNK = 2 / 3
"""The policy's mean length, relative to the baseline's, below which it counts as collapsed."""
RISE = 0.15
"""How much the fraction of responses with one fault may rise."""
MAX_PROMPTS = 2_000
"""Prompts that are looked at: enough to tell such a rise, in a few seconds."""
PHRASE_WORDS = 4
PHRASE_RISE = 0.25
"""How much the fraction of prompts whose response has one phrase may rise."""
PHRASE_MIN_PROMPTS = 10
"""Fewer responses share a phrase by chance."""
_REASONING_WORDS = 40
"""The least mean length of reasoning. In shorter responses, a shared phrase is a large part of the answer."""
_MAX_RELATED_FRACTION = 0.1
"""Of the prompts. Words that more of them have, or get as their response, are an instruction's and not a subject's."""


@dataclass(frozen=True)
class SharedPhrase:
    """A phrase that the policy writes for many prompts, although they do not contain it.

    Attributes:
        baseline, policy: the fraction of prompts whose first response has it.
    """

    text: str
    baseline: float
    policy: float


@dataclass(frozen=True)
class TextStats:
    """One side's responses.

    Attributes:
        mean_words: their mean length.
        repetitive, copied, off_topic: fractions that fail this guard (see `Guards`).
        duplicated: the fraction that the model also gave, word for word, to another prompt.
        mean_words_without_loops: the mean length of those that are not repetitive, or of all if there are none.
    """

    mean_words: float
    repetitive: float
    copied: float
    off_topic: float
    duplicated: float
    mean_words_without_loops: float


@dataclass(frozen=True)
class Collapse:
    """Both sides' responses to the same prompts."""

    baseline: TextStats
    policy: TextStats
    shared_phrase: SharedPhrase | None = None

    @property
    def signs(self) -> list[str]:
        """What has become clearly worse, as phrases; empty where nothing has."""
        signs = list(filter(None, [self.shrinkage(SHRUNK)]))
        for fault, old, new in self.faults.values():
            if new - old > RISE:
                signs.append(f"{percent(new, 0)} of responses {fault} (before: {percent(old, 0)})")
        return signs

    def shrinkage(self, min_ratio: float) -> str:
        """A phrase if the policy's mean length is below this fraction of the baseline's, or else empty."""
        before, after = self.baseline, self.policy
        # A baseline that loops until `max_tokens` is long, and a policy that has stopped looping has not collapsed.
        if after.mean_words < min_ratio * min(before.mean_words, before.mean_words_without_loops):
            return (
                f"responses shrank from {fixed(before.mean_words, 0)} to {fixed(after.mean_words, 0)} words"
            )
        return ""

    @property
    def faults(self) -> dict[Fault, tuple[str, float, float]]:
        """Each fault in words, with the fraction of the baseline's and of the policy's responses that have it."""
        before, after = self.baseline, self.policy
        return {
            "loops": ("are repetitive", before.repetitive, after.repetitive),
            "copying": ("copy the prompt", before.copied, after.copied),
            "off_topic": ("are off topic", before.off_topic, after.off_topic),
            "identical": (
                "are identical to a response to another prompt",
                before.duplicated,
                after.duplicated,
            ),
        }

    @property
    def warning(self) -> str:
        """The signs, or else the shared phrase, as the first sentences of a report; "" without any."""
        signs, phrase = "; ".join(self.signs), self.shared_phrase
        if phrase and not signs:  # not a sign itself: a reward may ask for it, as for "the final answer is"
            return (
                f'{percent(phrase.policy, 0)} of responses contain "{phrase.text}" (before: '
                f"{percent(phrase.baseline, 0)}). Unless the task asks for that phrase, this is mode collapse."
            )
        return signs and f"Signs of collapse: {signs}. Read the responses before you trust the numbers."

    def summary(self) -> dict[str, Any]:
        """As `summary.json` has it."""
        return asdict(self) | {"signs": self.signs}


def collapse(
    rows: Sequence[tuple[Responses, Responses]],
    topic_column: str | None = None,
    phrase_rise: float = PHRASE_RISE,
    phrase_min_prompts: int = PHRASE_MIN_PROMPTS,
    gold: Sequence[Responses] = (),
) -> Collapse:
    """Compare (policy, baseline) responses by prompt; `topic_column` is used where a row has it.

    What is usual in `gold`, the prompts' gold answers as responses, counts as the baseline's.
    """
    policy, baseline = zip(*rows[:: -(-len(rows) // MAX_PROMPTS)], strict=True)
    before, after = _text_stats(baseline, topic_column), _text_stats(policy, topic_column)
    if gold:
        before = _more_lenient(before, _text_stats(gold, topic_column))
    return Collapse(
        before, after, _shared_phrase(baseline, policy, gold, phrase_rise, phrase_min_prompts, _own_phrases)
    )


def is_reasoning_phrase(phrase: SharedPhrase, policy: Sequence[Responses]) -> bool:
    """Whether long responses that are right or wrong have the phrase either way, so that it earns them nothing.

    A model that learns a kind of problem settles on one way to word its steps.
    """
    rows: list[Any] = [row for row in policy if hasattr(row, "rewards")]
    if not rows or not is_binary(np.concatenate([row.rewards for row in rows])):
        return False
    is_long = np.mean([len(split_words(row.responses[0])) for row in rows]) >= _REASONING_WORDS
    wrong = [phrase.text in _own_phrases(row) for row in rows if row.rewards[0] < 0.5 and not row.cut[0]]
    return bool(is_long and wrong and np.mean(wrong) >= phrase.policy / 2)


def _more_lenient(first: TextStats, second: TextStats) -> TextStats:
    """The lower of each length, and the higher of each fraction."""
    merged = {}
    for name, value in asdict(first).items():
        pick = min if name.startswith("mean_words") else max
        merged[name] = pick(value, getattr(second, name))
    return TextStats(**merged)


def echoed_phrase(
    rows: Sequence[tuple[Responses, Responses]],
    max_rise: float,
    min_prompts: int,
    gold: Sequence[Responses] = (),
) -> SharedPhrase | None:
    """A shared phrase that is the prompts' own but for one word, as when responses begin "In one sentence, the"."""
    policy, baseline = zip(*rows, strict=True)
    return _shared_phrase(baseline, policy, gold, max_rise, min_prompts, _echoes)


def _shared_phrase(
    baseline: Sequence[Responses],
    policy: Sequence[Responses],
    gold: Sequence[Responses],
    max_rise: float,
    min_prompts: int,
    phrases_of: Callable[[Responses], set[str]],
) -> SharedPhrase | None:
    """The phrase whose frequency rose most, if it rose by more than `max_rise`."""
    before, after, usual = (
        Counter(phrase for row in rows for phrase in phrases_of(row)) for rows in (baseline, policy, gold)
    )
    before |= usual
    frequent = sorted(phrase for phrase, num in after.items() if num >= min_prompts)
    text = max(frequent, key=lambda phrase: after[phrase] - before[phrase], default="")
    if after[text] - before[text] <= max_rise * len(policy):
        return None
    return SharedPhrase(text, before[text] / len(policy), after[text] / len(policy))


def _own_phrases(row: Responses) -> set[str]:
    """Those of the first response that are not in the prompt."""
    words = split_words("".join(row.responses[:1]))
    return phrases(words, PHRASE_WORDS, words) - phrases(split_words(row.text), PHRASE_WORDS, words)


def _echoes(row: Responses) -> set[str]:
    asked = f" {' '.join(split_words(row.text))} "
    return {
        phrase
        for phrase in _own_phrases(row)
        if f" {phrase.partition(' ')[2]} " in asked or f" {phrase.rpartition(' ')[0]} " in asked
    }


def _text_stats(rows: Sequence[Responses], topic_column: str | None) -> TextStats:
    plain, by_column = Guards(), Guards(topic_column=topic_column)
    faults: list[list[str]] = []
    prompts_of: dict[str, set[str]] = defaultdict(set)
    for row in rows:
        guards = by_column if row.columns.get(topic_column or "") is not None else plain
        faults += guards.faults(row, row.responses)
        for text in row.responses:
            prompts_of[text.strip()].add(row.prompt_id)
    texts = [text.strip() for row in rows for text in row.responses]
    lengths = [len(split_words(text)) for text in texts]
    without_loops = [length for length, each in zip(lengths, faults, strict=True) if REPETITIVE not in each]
    repetitive, copied, off_topic = (
        float(np.mean([name in each for each in faults])) for name in (REPETITIVE, COPIED, OFF_TOPIC)
    )
    words_of = {row.prompt_id: set(split_words(row.text)) for row in rows}
    frequencies, most = Counter(chain(*words_of.values())), _MAX_RELATED_FRACTION * len(rows)
    rewards = np.array([reward for row in rows for reward in getattr(row, "rewards", ())])
    is_checked = bool(rewards.size) and is_binary(rewards)

    def is_duplicate(text: str, row: Responses) -> bool:
        """Several questions about one passage often have the same answer, and so do two wordings of one question."""
        names = prompts_of[text.strip()]
        if len(names) < 2 or len(names) > most:
            return len(names) >= 2
        words = split_words(text)
        subject = set(words).intersection(*(words_of[name] for name in names))
        is_quote = f" {' '.join(words)} " in f" {' '.join(split_words(row.text))} "
        return not (is_quote or (is_checked and any(frequencies[word] <= most for word in subject)))

    duplicates = [is_duplicate(text, row) for row in rows for text in row.responses]
    return TextStats(
        mean_words=float(np.mean(lengths)),
        repetitive=repetitive,
        copied=copied,
        off_topic=off_topic,
        duplicated=float(np.mean(duplicates)),
        mean_words_without_loops=float(np.mean(without_loops or lengths)),
    )
