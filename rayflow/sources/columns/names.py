"""The known columns of prompts and preferences: what people, tools and published data sets call them.

One table for all layouts: `canonical` brings each row to the names that they read. A column that is in none of these
lists and not empty is named to whoever starts the run. A source's `columns` gives another name a role.

Next to a rejected response alone, the chosen one is `response` or the last assistant turn. Names such as `good` and
`bad` are not guessed: they stop a job that reads responses, and the error proposes the `columns` setting.
Multiple-choice options (`option_a`, ...) are no responses, and such rows are rejected.
"""

from __future__ import annotations

import copy
import math
import re
from collections.abc import Callable, Iterable, Mapping
from functools import lru_cache
from typing import Any

_WHAT = ("response", "answer", "completion", "output", "candidate", "generation", "summary", "messages")
"""What the answers are called in names such as chosen_response."""


def _with_what(*words: str) -> tuple[str, ...]:
    """Names such as chosen_response and response_chosen."""
    return tuple(name for word in words for what in _WHAT for name in (f"{word}_{what}", f"{what}_{word}"))


PAIR_NAMES = {
    "chosen": ("chosen", "chosen_response", "chosen_messages", "preferred_output", "response_j"),
    "rejected": ("rejected", "rejected_response", "rejected_messages", "non_preferred_output", "response_k"),
}
"""The names of TRL, axolotl, ms-swift, OpenAI and Stack Exchange. Only these are read as a pair without a setting."""

# An error proposes these for `columns`. They may mean something else, as `positive` and `negative` do in reviews.
_PROPOSED_CHOSEN = (
    *("preferred", "accepted", "good", "win", "winner", "positive", "y_w"),
    *("chosen_conversations", "conversations_chosen", "chosen_conversation", "conversation_chosen"),
    *_with_what("chosen", "preferred", "accepted", "better", "best", "good", "winning", "positive", "w"),
)
_PROPOSED_REJECTED = (
    *("dispreferred", "non_preferred", "bad", "lose", "loser", "negative", "y_l"),
    *("rejected_conversations", "conversations_rejected", "rejected_conversation", "conversation_rejected"),
    *_with_what(
        "rejected", "non_preferred", "dispreferred", "worse", "worst", "bad", "losing", "negative", "l"
    ),
)

KNOWN: dict[str, tuple[str, ...]] = {
    # What is asked. `prompt` as text is taken as it stands; a `question` is what a user says to an assistant.
    "prompt": ("prompt",),
    "question": (
        *("instruction", "question", "query", "problem", "user_input", "user_prompt", "user_query"),
        *("user_message", "user", "human", "input_text", "source_text", "q"),
    ),
    "messages": (
        *("messages", "conversations", "conversation", "context_messages", "dialogue", "dialog", "chat"),
        *("contents", "turns", "data", "trajectory"),
    ),
    "asked": ("input", "inputs", "context", "history"),  # the same, where nothing above is there
    "input": ("input", "question", "query", "problem", "context", "passage"),  # what an instruction is about
    "system": ("system", "system_prompt", "system_message", "system_instruction", "systeminstruction"),
    "history": ("history", "chat_history", "conversation_history"),
    # What is answered. Of several, the first is the target.
    "target": (
        *("target", "completion", "ground_truth", "output", "response", "answer", "reference_answer"),
        *("expected_answer", "gold_answer", "final_answer", "correct_answer", "reference", "solution"),
        *("generation", "assistant", "targets", "target_text", "output_text", "ideal", "best_answer"),
        *("answer_key", "answerkey", "answers"),
    ),
    "chosen": (*PAIR_NAMES["chosen"], *_PROPOSED_CHOSEN),
    "rejected": (*PAIR_NAMES["rejected"], *_PROPOSED_REJECTED),
    "responses": (*("responses", "generations", "completions", "answers", "candidates", "outputs"),),
    # What is said of the answers.
    "scores": ("scores", "ratings", "rewards", "rating"),
    "ranks": ("ranks", "ranking", "rankings", "rank"),
    "score_chosen": (
        *("score_chosen", "chosen_score", "chosen_rating", "rating_chosen", "chosen_reward", "reward_chosen"),
        *("chosen_avg_rating", "chosen_avg_score"),
    ),
    "score_rejected": (
        *("score_rejected", "rejected_score", "rejected_rating", "rating_rejected", "rejected_reward"),
        *("reward_rejected", "rejected_avg_rating", "rejected_avg_score"),
    ),
    "label": ("label", "kto_tag", "desirable", "is_desirable", "is_good", "is_chosen", "thumbs_up"),
    "pairs": ("pairs",),
    "tools": ("tools", "functions"),
    "finish_reasons": ("finish_reasons",),
    "finish_reason_chosen": ("finish_reason_chosen",),
    "finish_reason_rejected": ("finish_reason_rejected",),
    # Which of the answers that stand beside each other is better: by its name, by a number, or by its text.
    "better": (
        *("better_response_id", "winner", "preference", "choice", "better", "best", "preferred", "verdict"),
        *("chosen", "label", "labels", "judgement", "judgment", "selected"),
        *(
            f"{how}_{what}"
            for how in ("better", "best", "preferred", "chosen", "winning", "winner", "selected", "safer")
            for what in ("id", "index", "idx", "model", *_WHAT, *(f"{each}_id" for each in _WHAT))
        ),
    ),
    "strength": ("preference_strength", "overall_preference"),
    "first_is_better": ("winner_model_a",),
}
"""Roles, and the columns that may have them, in the order in which they are looked for. A name may stand in several
lines: what its column holds, and what is beside it, decide."""

LOGGED_RESPONSES = (
    *("response", "completion", "output", "generation", "reply", "output_text"),
    *("responses", "completions", "outputs", "generations", "candidates"),
)
"""The columns of a log's responses."""
REFERENCES = ("target", "ground_truth", "reference_answer", "expected_answer", "gold_answer")
"""A target beside answers that were compared, too, where an `output` would be one of those."""
_WHICH = r"(_?(?P<digit>\d)|_(?P<letter>[a-f]))"
_CALLED = (
    r"(response|answer|completion|output|generation|human_ref|summary|conversation|candidate|reply|text|continuation|"
    r"option)"
)
ANSWERS = (
    re.compile(rf"(?P<what>{_CALLED}){_WHICH}"),
    re.compile(rf"model{_WHICH}_(?P<what>{_CALLED})"),
)
"""Answers that have a column each: response_0 and response_1, output_1 and output_2, human_ref_A and human_ref_B."""
SCORES = (
    re.compile(rf"(?P<what>score|rating|reward){_WHICH}"),
    re.compile(rf"({_CALLED}|model){_WHICH}_(?P<what>(overall_)?(score|rating|reward))"),
)
"""Their scores."""
RANKS = (
    re.compile(rf"(?P<what>rank){_WHICH}"),
    re.compile(rf"({_CALLED}|model){_WHICH}_(?P<what>rank)"),
)
"""Their places, 1 for the best."""
MODELS = (
    re.compile(rf"(?P<what>model|model_name|generator|policy|system){_WHICH}"),
    re.compile(rf"{_CALLED}{_WHICH}_(?P<what>model|source|generator)"),
)
"""Who gave them."""

ANSWER_TEXT = (
    *("response", "answer", "text", "completion", "output", "generation"),
    *("generated_text", "content", "value"),
)
"""The text of an answer that is an object, as in UltraFeedback's `completions`."""
ANSWER_SCORE = (
    *("overall_score", "score", "rating", "reward", "pm_score", "fine-grained_score", "helpfulness"),
)
"""Its score."""
ANSWER_FLAG = ("chosen", "is_chosen", "selected", "preferred", "label", "is_correct", "correct")
"""Whether it is a good one."""
ANSWER_RANK = "rank"
"""Its place, 1 for the best."""

WRAPPED = {
    "row": "row_idx",
    "input": "messages",
    "reward_model": "ground_truth",
    "reward_spec": "ground_truth",
    "body": "messages",
}
"""Columns whose objects hold columns, known by a key: of the row (`row`, from the hub's viewer), or of the object."""

FOR_VERIFIERS = {
    **dict.fromkeys(("instruction_id_list", "kwargs"), "constraints"),
    **dict.fromkeys(("test", "tests", "test_list", "test_cases", "unit_tests", "entry_point"), "code"),
    **dict.fromkeys(("test_setup_code", "test_imports", "challenge_test_list"), "code"),
}
"""Columns that the policy must not see, each with the kind of reward that is made for them."""
_QUESTION_PARTS = re.compile(
    r"(.*_)?(contexts?|passages?|paragraphs?|documents?|articles?|texts?|titles?|tables?|stor(y|ies)|background|"
    r"premise|hypothesis|sentence\d?|choices|options|option_\w|questions?|instructions?|inputs?|prompts?|system|"
    r"history|hints?|starter_code)"
)
"""Names of columns that look like a part of what is asked."""

IMAGES = ("images", "image", "videos", "video", "audios", "audio")
TOOLS_AND_IMAGES = ("tool_calls", "function_call", "tools", "functions", *IMAGES)
"""Columns, and keys of a turn, whose content the model of whoever wrote the data has seen, and ours would not."""

_ABOUT = frozenset(
    (
        *("ability", "annotator", "annotators", "anony", "author", "batch", "categories"),
        *("category", "country", "created", "data_source", "dataset", "datasource", "datasplit"),
        *("date", "difficulty", "distilabel_metadata", "domain", "env_class", "extra_info"),
        *("fingerprint", "fold", "generator", "good_natured", "group", "header", "id", "idx"),
        *("index", "judge", "key", "lang", "language", "level", "license", "line", "meta"),
        *("metadata", "method", "model", "models", "name", "num", "number", "order", "origin", "page"),
        *("partition", "redacted", "review_count", "reviewed", "rn", "row", "seconds_difference"),
        *("seed", "sha256", "source", "sources", "split", "state", "status"),
        *("subreddit", "subset", "tag", "tags", "temperature", "timestamp"),
        *("tstamp", "turn", "turns", "type", "updated", "url", "uuid", "version"),
        "worker",
    )
)
_ABOUT_FORM = re.compile(
    r"(.*_)?(ids?|hash|sha256|sources?|models?|model_names?|urls?|index|idx|uuid|tokens|metadata|timestamp|dataset|"
    r"at|utc|utc_\w|category|type|ratio|length)|"
    r"(model|generator|tokens|quotes|c_root_id|num_tokens|token_count|len)_?\w|raw_\w*(response|completion|generation|output)\w*|"
    r"evol_\w+|__\w+__|unnamed:_\d+|\w+_moderation|hashed_ip|prompt_source|"
    r"response_\d_(source|harm_category|severity_level|sha256)"
)
_LABELS = re.compile(r"styles?|subject|task|topics?|(num|n|in)_\w+")
"""Names of what mostly sorts rows, with a word or a number, and in other data says what to do, in a sentence."""
_SORTING_WORDS = 2
_OPTIONAL = frozenset((*KNOWN["system"], *KNOWN["history"], *KNOWN["input"]))
_CHAINED = re.compile(r"parent(_message)?_id|(turn|turn_(id|idx|index|number))")
"""Names that say which row comes before this one, whose question the model then would not see."""
_CONVERSATION = re.compile(r"(conversation|conv|dialog|dialogue|session|thread)_id")
_NOTHING = frozenset(
    (
        "nan",
        "none",
        "n/a",
        "na",
        "#n/a",
        "<na>",
        "null",
        "\\n",
        "-",
        "<noinput>",
        "noinput",
        "<no input>",
        "no input",
    )
)
"""What tables and people write into columns that may be empty, in lower case."""


@lru_cache(maxsize=65536)
def standard(name: str) -> str:
    """A column's name as the lists have it: "Chosen-Rating " is chosen_rating."""
    return re.sub(r"[\s\-.]+", "_", name.strip()).lower()


def first_column(names: Iterable[str], known: tuple[str, ...]) -> str | None:
    """The column with the earliest of the known names, in any case."""
    return _first_column(tuple(names), known)


@lru_cache(maxsize=4096)
def _first_column(names: tuple[str, ...], known: tuple[str, ...]) -> str | None:
    columns = {standard(str(name)): name for name in names}
    return next((columns[each] for each in known if each in columns), None)


def is_about(name: str, value: Any = None) -> bool:
    """Whether a column tells where its row comes from, and nothing of what it asks or answers."""
    is_always, is_mostly = _is_about(name)
    return is_always or (is_mostly and not (isinstance(value, str) and len(value.split()) > _SORTING_WORDS))


@lru_cache(maxsize=65536)
def _is_about(name: str) -> tuple[bool, bool]:
    """Whether a column's name says so, and whether it does for a value that is no sentence."""
    known = standard(name)
    return known in _ABOUT or _ABOUT_FORM.fullmatch(known) is not None, _LABELS.fullmatch(known) is not None


def chained(names: Iterable[str]) -> frozenset[str]:
    """Of a row's columns those that say that it follows another one, where the row itself has no earlier turns."""
    return _chained(tuple(names))


@lru_cache(maxsize=256)
def _chained(names: tuple[str, ...]) -> frozenset[str]:
    known = {standard(name): name for name in names}
    follows = {name for each, name in known.items() if _CHAINED.fullmatch(each)}
    is_numbered = any(map(_CONVERSATION.fullmatch, known))
    return frozenset(name for name in follows if is_numbered or standard(name).startswith("parent"))


def is_question_part(name: str) -> bool:
    """Whether a name is that of a column that the policy may need in order to answer."""
    known = standard(name)
    return _QUESTION_PARTS.fullmatch(known) is not None or _CHAINED.fullmatch(known) is not None


def is_verdict(name: str) -> bool:
    """Whether a name is that of a column that may say which answer is better."""
    return standard(name) in KNOWN["better"]


def is_known(name: str) -> bool:
    """Whether a name is that of a column that has a role, or tells about the row."""
    return is_about(name) or any(standard(name) in names for names in KNOWN.values())


def is_asked(name: str) -> bool:
    """Whether a name is that of a column with what is asked."""
    return standard(name) in (*KNOWN["prompt"], *KNOWN["question"], *KNOWN["messages"])


@lru_cache(maxsize=4096)
def by_role(names: tuple[str, ...]) -> Mapping[str, tuple[str, ...]]:
    """Of the columns of a row those that may have each role, in the table's order."""
    known: dict[str, str] = {}
    for name in sorted(
        names, key=lambda name: name != standard(name)
    ):  # a name as the lists have it comes first
        known.setdefault(standard(name), name)
    return {
        role: tuple(known[each] for each in dict.fromkeys(called) if each in known)
        for role, called in KNOWN.items()
    }


@lru_cache(maxsize=4096)
def numbered(names: tuple[str, ...], forms: tuple[re.Pattern[str], ...]) -> Mapping[str, str]:
    """Columns that differ in a number or a letter alone, by it and in its order; none where there is one."""
    kinds: dict[str, dict[str, str]] = {}
    for name in names:
        if found := next(filter(None, (form.fullmatch(standard(name)) for form in forms)), None):
            kinds.setdefault(found["what"], {})[found["digit"] or found["letter"]] = name
    largest = max(kinds.values(), key=len, default={})
    return dict(sorted(largest.items())) if len(largest) > 1 else {}


def is_empty(value: Any) -> bool:
    """Whether a column holds nothing: null, NaN as pandas writes it, or that at any depth; `false` and 0 are values."""
    if isinstance(value, str):
        return len(value) < 5 and value in ("", "[]", "{}", "null")
    if isinstance(value, dict):
        return all(map(is_empty, value.values()))
    if isinstance(value, list | tuple):
        return all(map(is_empty, value))
    return value is None or value == b"" or (isinstance(value, float) and math.isnan(value))


def _is_nothing(name: str, value: Any) -> bool:
    """Whether a column that may be empty says so in words."""
    if not isinstance(value, str) or len(value) > 20 or standard(name) not in _OPTIONAL:
        return False
    return not value.strip() or value.strip().lower() in _NOTHING


class Columns:
    """The columns of one row: taken by their roles, and put back under the names that layouts read.

    Attributes:
        given: those that hold something.
        values: the row as it becomes.
        read: the columns that were taken, each with its role.
        turn_keys: further keys of turns that are read.
        proposed: by role, the columns that look like a pair and are not read as one until `columns` names them.
    """

    def __init__(self, row: dict[str, Any]) -> None:
        self.given = {
            name: value for name, value in row.items() if not (is_empty(value) or _is_nothing(name, value))
        }
        self.values = dict(row)
        self.read: dict[str, str] = {}
        self.turn_keys: tuple[str, ...] = ()
        self.proposed: dict[str, str] = {}
        self._roles = by_role(tuple(self.given))

    def with_roles(self, roles: Mapping[str, str]) -> Columns:
        """A copy in which the columns without a role have these."""
        other = copy.copy(self)
        other.read = {**roles, **self.read}
        return other

    def name_of(self, role: str, fits: Callable[[Any], Any] = lambda value: True) -> str | None:
        """The first column that may have this role, has no other yet, and whose value fits."""
        for name in self._roles[role]:
            if name not in self.read and fits(self.given[name]):
                return name
        return None

    def of_role(self, role: str) -> tuple[str, ...]:
        """All columns that may have this role, and have no other yet."""
        return tuple(name for name in self._roles[role] if name not in self.read)

    def take(self, role: str, fits: Callable[[Any], Any] = lambda value: True) -> Any:
        """The value of that column, which then has this role; None where there is none."""
        name = self.name_of(role, fits)
        return None if name is None else self.take_column(name, role)

    def take_column(self, name: str, role: str) -> Any:
        """The value of a column, which then has this role."""
        self.read[name] = role
        self.values.pop(name, None)
        return self.given[name]
