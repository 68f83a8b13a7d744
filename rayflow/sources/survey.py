"""What a source holds: how many rows of which kind, what was understood of their columns, and what was not.

`rayflow data`, the dry run and the start of every run tell it, before hours are spent on rows that say something else.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Collection, Iterable
from dataclasses import dataclass, field

from rayflow.core.formatting import count
from rayflow.core.rows import Example, Failure, Prompt
from rayflow.models.chat.episode import episodes_of
from rayflow.sources.base import OTHER_SPLIT
from rayflow.sources.columns.canonical import FOR_REWARDS, UNREAD, Canonical
from rayflow.sources.columns.conversations import TOKEN, is_templated, stored_as_text
from rayflow.sources.columns.names import (
    ANSWER_TEXT,
    FOR_VERIFIERS,
    WRAPPED,
    first_column,
    is_question_part,
    standard,
)
from rayflow.sources.published import FIRST_TURN
from rayflow.sources.read import DROPPED, OTHER_CHECKS, Look

MAX_ROWS, _MAX_CHARACTERS = 20_000, 100_000_000
"""How much of a source is read before a run; a larger one is judged by its first rows."""
_OPEN_TURN = re.compile(r"\nassistant\s*\Z")
"""How a rendered prompt ends when it was decoded without its special tokens."""
_SAMPLES, _FIRST, _COLUMNS = 2, 200, 200
_KEPT = 2_000
"""A tenth of `MAX_ROWS`: the held-out rows of a table, which other checks then need not search for again."""
PAIR_LINE = "columns: {chosen: BETTER, rejected: WORSE}"
"""It names no columns, since a wrong guess would reverse every pair."""


@dataclass
class Survey:
    """What was seen of a source.

    Attributes:
        kinds: usable rows by what they are, such as "chat with a pair".
        refused, dropped: other rows by reason; the dropped ones are left out on purpose.
        examples: of each reason, the first row and what is the matter with it.
        columns: what each one was taken for (see `Canonical.uses`), in how many rows; the first ones of very many.
        kept: the first usable rows.
        is_whole: whether every row was read.
        searched: every usable row of a larger source, once a check has read it to its end.
        num_targets, num_pairs, num_responses, num_scored: rows that have any.
        num_guessed: rows whose prompt is the common beginning of two texts.
        num_repeated: rows whose answers begin with their prompt once more.
        turn_keys: those of `columns` that are keys of turns, such as "messages.reasoning".
        num_texts: usable rows whose prompt is read as it stands, in no chat template.
        num_templated: those that begin as a chat template writes them.
        num_quoting: those that have what looks like a special token in the middle of their text.
        num_rendered: chats whose user message looks like a chat template's output.
        num_wrapped: prompts with a logged response that is the JSON of an object around a text.
    """

    kinds: Counter[str] = field(default_factory=Counter)
    refused: Counter[str] = field(default_factory=Counter)
    dropped: Counter[str] = field(default_factory=Counter)
    examples: dict[str, str] = field(default_factory=dict)
    columns: dict[str, Counter[str]] = field(default_factory=dict)
    kept: list[Prompt] = field(default_factory=list)
    is_whole: bool = True
    searched: list[Prompt] | None = None
    num_targets: int = 0
    num_pairs: int = 0
    num_responses: int = 0
    num_scored: int = 0
    num_guessed: int = 0
    num_repeated: int = 0
    num_texts: int = 0
    num_templated: int = 0
    num_quoting: int = 0
    num_rendered: int = 0
    num_wrapped: int = 0
    turn_keys: set[str] = field(default_factory=set)
    _last: Canonical | None = None

    @property
    def first(self) -> list[Prompt]:
        """Usable rows for checks that tokenize each."""
        return self.kept[:_FIRST]

    @property
    def all_rows(self) -> list[Prompt] | None:
        """Every usable row of the source; None if it has too many."""
        return self.kept if self.is_whole and len(self.kept) == self.num_usable else self.searched

    @property
    def samples(self) -> list[Prompt]:
        """Usable rows to show."""
        return self.first[:_SAMPLES]

    @property
    def num_usable(self) -> int:
        """Rows that a run can take."""
        return sum(self.kinds.values())

    @property
    def num_refused(self) -> int:
        """Rows that cannot be used."""
        return sum(self.refused.values())

    @property
    def num_rows(self) -> int:
        """All rows that were read."""
        return self.num_usable + self.num_refused + sum(self.dropped.values())

    @property
    def unread(self) -> list[str]:
        """Columns, and keys of turns, that may say something and went into nothing."""
        return self.taken_as(UNREAD)

    def taken_as(self, use: str) -> list[str]:
        """The columns that have this use in any row."""
        return sorted(name for name, uses in self.columns.items() if uses[use])

    def look(self, row: Canonical) -> None:
        """Note what was understood of a row, whatever becomes of it."""
        for name, use in row.uses().items():
            if name not in self.columns and len(self.columns) < _COLUMNS:
                self.columns[name] = Counter()
            if name in self.columns:
                self.columns[name][use] += 1
                if name not in row.columns.given:
                    self.turn_keys.add(name)
        self._last = row

    def add(self, row: Prompt | Failure) -> None:
        """Count what became of a row."""
        if isinstance(row, Failure):
            (self.dropped if row.reason in DROPPED else self.refused)[row.reason] += 1
            self.examples.setdefault(row.reason, row.detail)
            return
        self.kinds[_kind(row)] += 1
        if self._last is not None:
            values, self._last = self._last.values, None
            if isinstance(values.get("chosen"), str) and not (values.get("prompt") or values.get("messages")):
                self.num_guessed += not values["chosen"].startswith("\n\nHuman:")
        self.num_templated += row.prompt is not None and is_templated(row.prompt)
        self.num_targets += bool(row.target)
        self.num_texts += row.prompt is not None
        self.num_quoting += row.prompt is not None and _quotes_token(row.prompt)
        if row.prompt is None:
            self.num_rendered += is_templated(asked := row.question) or bool(_OPEN_TURN.search(asked))
        if episodes := episodes_of(row.metadata):
            self.num_wrapped += any(_is_wrapped(each.text) for each in episodes)
        if len(self.kept) < _KEPT:
            self.kept.append(row)
        answers = [row.target or ""]
        if isinstance(row, Example):
            self.num_pairs += bool(row.pairs)
            self.num_responses += bool(row.responses)
            self.num_scored += len(row.rewards) > 0 and not (row.rewards != row.rewards).any()
            answers = list(row.responses) or answers
        question = row.prompt or (row.messages[-1]["content"] if row.messages else "")
        self.num_repeated += len(question) > 20 and all(text.startswith(question) for text in answers)

    def sentences(self) -> list[str]:
        """How many rows are of which kind, and how many are left out for which reason."""
        of = "" if self.is_whole else f" among the first {self.num_rows:,} (only these were checked)"
        told = [
            f"{count(self.num_usable, 'usable row')}{of}: {_listed(self.kinds)}."
            if self.kinds
            else "No usable row."
        ]
        dropped = self.dropped.copy()
        if elsewhere := dropped.pop(OTHER_SPLIT, 0):
            told.append(f"In another split: {count(elsewhere, 'row')}.")
        if dropped:
            told.append(f"Dropped: {_listed(dropped)}.")
        if self.refused:
            reason = next(iter(self.refused))
            told.append(f"Rejected: {_listed(self.refused)}. The first: {self.examples[reason]}")
        return told

    def _unread_warnings(self, rewarded: Collection[str] | None) -> list[str]:
        """Columns that reach neither the model nor a reward, and those that the model may need."""
        unread = self.unread
        if rewarded is not None:  # verl's ground truth lies inside another column
            rewarded = {*rewarded, *(WRAPPED[name] for name in rewarded if name in WRAPPED)}
        needed = [name for name in unread if is_question_part(name) or name in self.turn_keys]
        unused = [
            name
            for name in unread
            if name not in needed and rewarded is not None and not {name, standard(name)} & {*rewarded}
        ]
        told = []
        if needed:
            told.append(
                f"{_subject(needed)} not read into the prompt, so the model will not see that content. If it is "
                "part of the question, name it in prompt_template next to path."
            )
        if unused:
            may_be_pair = len(unused) > 1 and not self.num_responses
            told.append(
                f"{_subject(unused)} not read, so the model will not see that content. A reward can use a column, "
                "for example a function with a parameter of that name. Content that the model should see or "
                "learn belongs in the prompt or the response; tests and gold answers do not."
                + (
                    f" If two of them are a preference pair, set {PAIR_LINE} next to path."
                    if may_be_pair
                    else ""
                )
            )
        return told

    def ignored_checks(self, rewarded: Collection[str] | None) -> list[str]:
        """A warning where rows bring tests or constraints and the reward reads none of those columns."""
        names = self.taken_as(FOR_REWARDS)
        if not names or rewarded is None or not FOR_VERIFIERS.keys().isdisjoint(rewarded):
            return []
        kinds = " or ".join(sorted({FOR_VERIFIERS[name] for name in names}))
        return [
            f"{_subject(names)} not read by any reward, so no response is checked against it. Set reward.kind: "
            f"{kinds}, or give a reward function a parameter of the column's name."
        ]

    def warnings(self, rewarded: Collection[str] | None = ()) -> list[str]:
        """What may have been meant otherwise than it was read.

        Args:
            rewarded: the columns that rewards read; None for all of them.
        """
        told = self._unread_warnings(rewarded)
        if self.dropped[OTHER_CHECKS]:
            told.append(
                f"Dropped: {count(self.dropped[OTHER_CHECKS], 'row')} with the prompt of an earlier row and "
                f"different values in other columns, such as {self.examples[OTHER_CHECKS]}. A reward gets only "
                "the first row's columns: put all tests or constraints of a prompt into one row."
            )
        for name in self.taken_as(FIRST_TURN):
            told.append(f"'{name}' contains several user questions: only the first is used.")
        if self.num_guessed:
            told.append(
                "There is no prompt column, so the common prefix of a row's two responses is used as its prompt. "
                "If that is wrong, add a 'prompt' column."
            )
        if self.num_repeated and 2 * self.num_repeated > self.num_usable:
            told.append(
                f"The responses of {count(self.num_repeated, 'row')} begin with the full prompt, which the model "
                "would learn to repeat: remove it from the responses, or remove the prompt column."
            )
        if self.num_quoting:
            told.append(
                f"{count(self.num_quoting, 'prompt')} of plain text {'has' if self.num_quoting == 1 else 'have'} "
                "what looks like a special token in the middle, such as <|im_end|>. A tokenizer that has this "
                "token will encode it as one. To keep it as text, set chat: true next to path, or write the "
                "prompts as messages."
            )
        if self.num_rendered:
            told.append(
                f"A chat template seems to have rendered the user message of {count(self.num_rendered, 'prompt')}, "
                "which would get a second template. Export the messages. If the text has the model's own special "
                "tokens, set chat: false next to path."
            )
        if self.num_wrapped:
            told.append(
                f"The responses to {count(self.num_wrapped, 'prompt')} are JSON objects, and are trained as JSON. If "
                "the response is one of their keys, give its path as columns.response next to path."
            )
        if 0 < self.num_texts < self.num_usable:
            told.append(
                f"{count(self.num_texts, 'prompt')} of {self.num_usable:,} are plain text, and the others are "
                "chats. The model reads plain text without its chat template. Set chat: true next to path to "
                "apply the template to all prompts."
            )
        return told


def survey(
    rows: Callable[[Look], Iterable[Prompt | Failure]], max_rows: int = MAX_ROWS, hopeless: int = 10_000
) -> Survey:
    """Read a source's first rows.

    Args:
        rows: gives its rows, and tells what it is given of each (see `sources.read.read`).
        max_rows: after which to stop, once a row could be used.
        hopeless: rows refused after which to stop if none could be used.
    """
    found, characters = Survey(), 0
    for number, row in enumerate(rows(found.look), start=1):
        found.add(row)
        if isinstance(row, Prompt):
            characters += len(row.text) + len(row.metadata)
        has_enough = number >= max_rows or characters > _MAX_CHARACTERS
        if has_enough if found.kinds else found.num_refused >= hopeless:
            found.is_whole = False
            break
    return found


def _quotes_token(text: str) -> bool:
    """Whether a text has such a token, but does not begin with one as what a chat template has written."""
    return TOKEN.search(text) is not None and not is_templated(text)


def _is_wrapped(response: str) -> bool:
    value = stored_as_text(response)
    keys = (*ANSWER_TEXT, "message", "candidates", "generations", "kwargs", "body")
    return isinstance(value, dict) and first_column(value, keys) is not None


def _kind(row: Prompt) -> str:
    prompt = "text" if row.prompt is not None else "chat"
    if episodes := episodes_of(row.metadata):
        return f"{prompt} with {'unrated' if episodes[0].reward is None else 'rated'} responses"
    if isinstance(row, Example) and row.pairs:
        return f"{prompt} with " + ("a pair" if len(row.pairs) == 1 else "pairs")
    if isinstance(row, Example) and row.responses:
        return f"{prompt} with responses"
    return f"{prompt} with a target" if row.target else prompt


def _subject(names: list[str]) -> str:
    return ", ".join(f"'{name}'" for name in names) + (" is" if len(names) == 1 else " are")


def _listed(counted: Counter[str]) -> str:
    return ", ".join(f"{number:,} {name}" for name, number in counted.most_common())
