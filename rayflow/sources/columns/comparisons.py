"""Answers that stand beside each other, and which of them is better: by a verdict, or by their scores.

| what stands there | published as |
|---|---|
| two answers, and the name, number or sign of the better one | PKU-SafeRLHF, HelpSteer 2 and 3, SHP, AlpacaFarm |
| two answers with a score each | WebGPT |
| any number in a list, with scores or ranks | UltraFeedback, Nectar, Stack Exchange, distilabel |

Two become `chosen` and `rejected`; more become `responses` with `scores`, and the pair of the best and the worst.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from rayflow.core.stats import as_float
from rayflow.sources.base import MULTIPLE_CHOICE, NO_PREFERENCE, WRONG_TYPE, RowError
from rayflow.sources.columns.conversations import conversation, rows_of_lists, speaker_of, stored_as_text
from rayflow.sources.columns.names import (
    ANSWER_FLAG,
    ANSWER_RANK,
    ANSWER_SCORE,
    ANSWER_TEXT,
    ANSWERS,
    PAIR_NAMES,
    RANKS,
    REFERENCES,
    SCORES,
    Columns,
    numbered,
    standard,
)
from rayflow.sources.columns.winners import Verdicts, is_good, is_number, named, names_one, number, score_of

_AS_THEY_ARE = ("finish_reasons", "finish_reason_chosen", "finish_reason_rejected", "pairs")

_BESIDE_A_GOOD_ONE = ("bad", "negative", "lose", "loser", "y_l")
"""Names of worse answers that alone may say something else, such as that the only answer is bad."""


def put_answers(columns: Columns, verdicts: Verdicts) -> RowError | None:
    """Put the answers that were compared into `chosen` and `rejected`, or into `responses`.

    Args:
        columns: of the row.
        verdicts: what other rows tell about the columns that say which answer is better.

    Returns:
        Why they make no pair: neither is better, or what says so names none of them.
    """
    for name in _AS_THEY_ARE:
        if name in columns.given:
            columns.values[name] = _parsed(columns.take_column(name, name))
    beside = numbered(tuple(columns.given), ANSWERS)
    if not any(columns.of_role(role) for role in ("prompt", "question", "messages", "asked")):
        beside = {which: name for which, name in beside.items() if not standard(name).startswith("text")}
    chosen, rejected = (columns.name_of(role, _is_answer) for role in ("chosen", "rejected"))
    if beside and chosen is not None and names_one(columns.given[chosen], list(beside)):
        rejected = None  # a winner and a loser by their names
    if rejected is not None and (chosen or not (beside or standard(rejected) in _BESIDE_A_GOOD_ONE)):
        if not verdicts.guess_pairs:
            columns.proposed = _unnamed(columns, chosen, rejected)
        if not columns.proposed:
            _put_pair(columns)
            return None
    try:
        if beside:
            _put_compared(columns, beside, verdicts)
        elif not _put_ranked(columns, verdicts):
            _put_listed(columns, verdicts)
    except RowError as error:
        return error
    return None


def _unnamed(columns: Columns, chosen: str | None, rejected: str) -> dict[str, str]:
    """By role, the columns of a pair whose names no documented format has."""
    target = None if chosen else _chosen_target(columns)
    pair = {"chosen": chosen or target, "rejected": rejected}
    if target is not None and standard(target) == "response":  # ms-swift has it next to `rejected_response`
        del pair["chosen"]
    return {role: name for role, name in pair.items() if name and standard(name) not in PAIR_NAMES[role]}


def _chosen_target(columns: Columns) -> str | None:
    """The target that is the chosen response of a row with only a rejected one; a conversation ends with its own."""
    if columns.name_of("messages", conversation) is not None:
        return None
    name = columns.name_of("target", lambda value: isinstance(value, str))
    return None if name in REFERENCES else name


def _put_pair(columns: Columns) -> None:
    """A chosen and a rejected answer, or several of them."""
    rejected = columns.take("rejected", _is_answer)
    chosen = columns.take("chosen", _is_answer)
    if chosen is None and (target := _chosen_target(columns)) is not None:
        chosen = columns.take_column(target, "chosen")
    for key, answer in (("chosen", chosen), ("rejected", rejected)):
        if answer is None:
            continue
        columns.values[key], score = _answer(answer)
        score = columns.take(f"score_{key}") if score is None else score
        if score is not None:
            columns.values[f"score_{key}"] = number(score)


def _put_compared(columns: Columns, beside: Mapping[str, str], verdicts: Verdicts) -> None:
    """Answers with a column each.

    Raises:
        RowError: they make no pair.
    """
    scored, ranked = (numbered(tuple(columns.values), form) for form in (SCORES, RANKS))
    is_published = all(standard(name).startswith("human_ref") for name in beside.values())
    answers = [columns.take_column(name, "responses") for name in beside.values()]
    if not is_published:
        _refuse_choices(columns, beside)
    places = list(beside)
    names, sign = (scored, 1) if scored else (ranked, -1)
    given = {which: name for which, name in names.items() if which in beside and name in columns.given}
    told = {which: columns.take_column(name, "scores") for which, name in given.items()}
    found = [score_of(told.get(which), names.get(which, "")) for which in places]
    scores = [None if score is None else sign * score for score in found]
    best = _best(columns, places, answers, scores, verdicts, is_published)
    if best is None:
        columns.values |= {"responses": answers, "scores": scores}
    elif len(answers) == 2:
        columns.values |= {"chosen": answers[best], "rejected": answers[1 - best]}
        columns.values |= {"score_chosen": scores[best], "score_rejected": scores[1 - best]}
    else:
        others = [i for i in range(len(answers)) if i != best]
        columns.values |= {"responses": answers, "scores": scores, "pairs": [[best, i] for i in others]}


def _refuse_choices(columns: Columns, beside: Mapping[str, str]) -> None:
    """Let no choices of a question through as if they were answers of models.

    Raises:
        RowError: a column with the answer names one of them.
    """
    verdict = columns.name_of("better") or columns.name_of("strength") or columns.name_of("first_is_better")
    names = columns.of_role("target")
    right = next((name for name in names if standard(str(columns.given[name])).strip("_()") in beside), None)
    if verdict is None and right is not None:
        raise RowError(
            MULTIPLE_CHOICE,
            f"'{right}' is {columns.given[right]!r:.20}, one of the choices {', '.join(beside.values())}: put the "
            "choices in the question text, and the correct one in 'target'",
        )


def _best(
    columns: Columns,
    which: Sequence[str],
    answers: Sequence[Any],
    scores: Sequence[float | None],
    verdicts: Verdicts,
    is_published: bool,
) -> int | None:
    """Which answer is better; None where nothing is said of it.

    Args:
        columns: of the row.
        which: what the answers are called: digits or letters.
        answers: their texts.
        scores: their scores, or None.
        verdicts: what other rows tell.
        is_published: whether they are those of SHP, whose `labels` are 1 where the first is better.

    Raises:
        RowError: neither is, or it cannot be told.
    """
    if (name := columns.name_of("strength", is_number)) is not None:
        strength = as_float(number(columns.take_column(name, "strength")))
        if strength == 0:
            raise RowError(NO_PREFERENCE, f"'{name}' prefers neither response")
        return int(strength > 0)
    if is_published and is_number(columns.given.get("labels")):
        return 0 if as_float(number(columns.take_column("labels", "better"))) == 1 else 1
    if (name := columns.name_of("better", lambda value: isinstance(value, str | int | float))) is not None:
        value = columns.take_column(name, "better")
        return named(value, name, which, answers, columns.given, verdicts)
    if (name := columns.name_of("first_is_better", is_number)) is not None:
        first = as_float(number(columns.take_column(name, "better"))) == 1
        others = {each: columns.take_column(each, "better") for each in _FLAGS if each in columns.given}
        if others and not first and not number(others.get("winner_model_b")):
            raise RowError(NO_PREFERENCE, "neither response was preferred")
        return 0 if first else 1
    known = [score for score in scores if score is not None]
    if not known:
        return None
    if len(known) < len(scores):
        raise RowError(
            NO_PREFERENCE, f"{len(scores) - len(known)} of the {len(scores)} responses have no score"
        )
    if len(set(known)) == 1:
        raise RowError(NO_PREFERENCE, f"the responses have the same score, {known[0]:g}")
    return known.index(max(known))


_FLAGS = ("winner_model_b", "winner_tie")
"""Beside `winner_model_a`, as Chatbot Arena's table has them."""


def _put_ranked(columns: Columns, verdicts: Verdicts) -> bool:
    """The better and the worse answer in one `output`, as LLaMA-Factory had them. Returns whether there are any."""
    name = columns.name_of("target", lambda value: isinstance(_parsed(value), list))
    if name is None or name not in verdicts.ranked:
        return False
    answers = _parsed(columns.take_column(name, "chosen and rejected"))
    if len(answers) != 2:
        raise RowError(
            WRONG_TYPE,
            f"'{name}' has {len(answers)} responses, but other rows have two, with the better one first",
        )
    columns.values |= {"chosen": answers[0], "rejected": answers[1]}
    return True


def _put_listed(columns: Columns, verdicts: Verdicts) -> None:
    """Answers in one list, each a text, a conversation, or an object with its score; with a verdict or without.

    Raises:
        RowError: what says which is better names none of them.
    """
    name = columns.name_of("responses", lambda value: isinstance(_listed(value), list | tuple))
    if name is None:
        return
    listed = _listed(columns.given[name])
    answers, found = zip(*map(_answer, listed), strict=True)
    scores = _scores_beside(columns, len(answers)) or list(found)
    is_scored = any(score is not None for score in scores)
    best = columns.name_of("better", lambda value: value in answers or _is_place(value, len(answers)))
    if (
        name != "responses"
        and not is_scored
        and best is None
        and columns.name_of("target") not in (None, name)
    ):
        return  # attempts at a question whose answer is known, and that nobody has judged
    if name == "answers" and not is_scored and best is None:
        return  # spellings of one right answer
    columns.take_column(name, "responses")
    columns.values["responses"] = list(answers)
    if is_scored:
        columns.values["scores"] = scores
    if best is not None and "pairs" not in columns.given:
        place = _place(columns.take_column(best, "better"), best, answers, verdicts)
        columns.values["pairs"] = [[place, i] for i in range(len(answers)) if i != place]
        return
    known = [i for i, score in enumerate(scores) if isinstance(score, int | float)]
    if name != "responses" and known:  # `ranked` data has no pairs
        highest, lowest = max(known, key=lambda i: scores[i]), min(known, key=lambda i: scores[i])
        if scores[highest] > scores[lowest]:
            columns.values["pairs"] = [[highest, lowest]]


def _is_place(value: Any, length: int) -> bool:
    """Whether a value may be an answer's place in a list, counted from 0 or from 1."""
    return is_number(value) and as_float(number(value)) in range(length + 1)


def _place(value: Any, name: str, answers: Sequence[Any], verdicts: Verdicts) -> int:
    """The place in a list that a verdict names by its number, or by the answer's text."""
    which = [str(i) for i in range(len(answers))]
    if value in answers and not names_one(value, which):
        return answers.index(value)
    return verdicts.place(as_float(number(value)), name, which)


def _scores_beside(columns: Columns, length: int) -> list[Any] | None:
    """The list of scores, or of ranks, the first of which is the best, where it is one for each answer."""
    for role, sign in (("scores", 1), ("ranks", -1)):
        name = columns.name_of(role, lambda value: isinstance(_parsed(value), list | tuple))
        if name is not None:
            found = [number(score) for score in _parsed(columns.take_column(name, role))]
            if sign == 1 or len(found) != length:
                return found
            if standard(name).startswith("ranking") and _may_be_an_order(found):
                raise RowError(
                    WRONG_TYPE,
                    f"'{name}' is {found}, which could be each response's rank or the response indices in order: "
                    "rename it to 'ranks', with 1 for the best, or give 'scores'",
                )
            return [-score if isinstance(score, int | float) else score for score in found]
    return None


def _may_be_an_order(ranks: list[Any]) -> bool:
    """Whether numbers that are places are also the answers in order, the best first, and then say something else."""
    start = min((rank for rank in ranks if isinstance(rank, int | float)), default=0)
    places = [rank - start if isinstance(rank, int | float) else None for rank in ranks]
    if start not in (0, 1) or set(places) != set(range(len(ranks))):
        return False
    return any(places[int(place or 0)] != i for i, place in enumerate(places))


def _answer(value: Any) -> tuple[Any, Any]:
    """An answer that may be an object, and its score; None where it has none."""
    if not isinstance(value, dict) or speaker_of(value):
        return value, None
    text = next((value[key] for key in ANSWER_TEXT if _is_answer(value.get(key))), value)
    score = next((value[key] for key in ANSWER_SCORE if is_number(value.get(key))), None)
    if score is not None:
        return text, number(score)
    if is_number(value.get(ANSWER_RANK)):
        return text, -as_float(number(value[ANSWER_RANK]))
    good = next((is_good(value[key]) for key in ANSWER_FLAG if is_good(value.get(key)) is not None), None)
    return text, None if good is None else float(good)


def _is_answer(value: Any) -> bool:
    """Whether a value is a text, a conversation, an object with one of them, or a list of texts."""
    if isinstance(value, str) or conversation(value) is not None:
        return True
    if isinstance(value, dict):
        return any(_is_answer(value.get(key)) for key in ANSWER_TEXT)
    return isinstance(value, list) and bool(value) and all(isinstance(each, str) for each in value)


def _listed(value: Any) -> Any:
    """A list of answers, also as older libraries store one of objects: as an object of lists."""
    found = _parsed(value)
    return rows_of_lists(found) or found


def _parsed(value: Any) -> Any:
    """A list that a table holds as text; anything else as it is."""
    found = stored_as_text(value) if isinstance(value, str) else None
    return value if found is None else found
