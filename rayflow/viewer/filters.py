"""What a user can search and filter by, and the SQL condition of each."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Protocol

from rayflow.core.outcomes import TOLERANCE
from rayflow.viewer.dataset import (
    AFTER,
    BEFORE,
    CANDIDATES,
    JUDGE,
    PAIR,
    PROMPTS,
    SOURCES,
    VERDICT,
    Dataset,
    scores_of,
)
from rayflow.viewer.groups import SOURCE_COLUMNS, TRUNCATED

FAILED, DROPPED = "failed", "dropped"
SCOPES = {"all": "Everywhere", "prompt": "Prompts", "response": "Responses", "reason": "Reasons"}


@dataclass(frozen=True)
class Selection:
    """The prompts that a user asks for; all conditions must hold.

    Attributes:
        text: found in any case, as it is written.
        scope: where, one of `SCOPES`.
        filters: keys of `FILTERS`.
    """

    text: str = ""
    scope: str = "all"
    filters: tuple[str, ...] = ()
    source: str = ""
    prompt_id: str = ""

    @property
    def is_everything(self) -> bool:
        return not (self.text or self.filters or self.source or self.prompt_id)


class Values(Protocol):
    """Turns an expression over the columns of a role into one that a condition can use. NULL without a row."""

    def __call__(self, role: str, expression: str, /, any_stage: bool = False) -> str:
        """The value in the role's last stage, or with `any_stage` whether it is true in any."""


@dataclass(frozen=True)
class Filter:
    """One filter.

    Attributes:
        group: filters of one group exclude each other.
        condition: its SQL. `$right` is the lowest reward of a right response.
        applies: whether to offer it, given the dataset and whether its rewards mean right and wrong.
    """

    label: str
    description: str
    group: str
    condition: Callable[[Dataset, Values], str]
    applies: Callable[[Dataset, bool], bool]


def _last_side(dataset: Dataset) -> str:
    return list(dataset.sides)[-1]


def _is_scored(dataset: Dataset) -> bool:
    return scores_of(_last_side(dataset)) in dataset.roles


def _fraction_right(dataset: Dataset, values: Values) -> str:
    right = f"len(list_filter(rewards, lambda r: r >= $right - {TOLERANCE} AND NOT isnan(r)))"
    return values(scores_of(_last_side(dataset)), f"{right} / nullif(len(rewards), 0)")


def _tied(dataset: Dataset, values: Values) -> str:
    return values(scores_of(CANDIDATES), f"list_max(rewards) - list_min(rewards) <= {TOLERANCE}")


def _truncated(dataset: Dataset, values: Values) -> str:
    expression = f"list_has_any(finish_reasons, {list(TRUNCATED)})"
    return " OR ".join(values(role, expression, any_stage=True) for role in (*dataset.sides, SOURCES))


def _tool_errors(dataset: Dataset, values: Values) -> str:
    expression = "len(list_filter(episodes, lambda e: json_array_length(e, '/errors') > 0)) > 0"
    return values(_last_side(dataset), expression, any_stage=True)


def _change(values: Values) -> str:
    mean = "list_avg(list_filter({}, lambda r: isfinite(r)))"
    after, before = (values(scores_of(side), mean.format("rewards")) for side in (AFTER, BEFORE))
    judged = values(JUDGE, mean.format("judge_verdicts"))
    return f"coalesce({values(VERDICT, 'win_rate')} - 0.5, {after} - {before}, {judged} - 0.5)"


def _is_compared(dataset: Dataset, graded: bool) -> bool:
    return AFTER in dataset.roles and any(
        role in dataset.roles for role in (scores_of(AFTER), VERDICT, JUDGE)
    )


def _has_stages(dataset: Dataset, graded: bool) -> bool:
    return dataset.attempt is None


def _is_listed(dataset: Dataset, values: Values) -> str:
    return "list_contains($failed, prompt_id)"


FILTERS = {
    "new": Filter(
        "New",
        "Rows that this version computed",
        "new",
        lambda dataset, values: values(PROMPTS, "attempt = $attempt"),
        lambda dataset, graded: dataset.attempt is not None,
    ),
    "better": Filter(
        "Better",
        "The policy beats the baseline",
        "change",
        lambda dataset, values: f"{_change(values)} > {TOLERANCE}",
        _is_compared,
    ),
    "worse": Filter(
        "Worse",
        "The baseline beats the policy",
        "change",
        lambda dataset, values: f"{_change(values)} < -{TOLERANCE}",
        _is_compared,
    ),
    "all-wrong": Filter(
        "All wrong",
        "No response has the reward of a right answer; in a comparison, none of the policy's",
        "outcome",
        lambda dataset, values: f"{_fraction_right(dataset, values)} = 0",
        lambda dataset, graded: graded and _is_scored(dataset),
    ),
    "mixed": Filter(
        "Mixed",
        "Some responses are right and some are wrong",
        "outcome",
        lambda dataset, values: f"{_fraction_right(dataset, values)} NOT IN (0, 1)",
        lambda dataset, graded: graded and _is_scored(dataset),
    ),
    "all-right": Filter(
        "All right",
        "Every response is right; in a comparison, every one of the policy's",
        "outcome",
        lambda dataset, values: f"{_fraction_right(dataset, values)} = 1",
        lambda dataset, graded: graded and _is_scored(dataset),
    ),
    "tied": Filter(
        "All tied",
        "All candidates have the same reward",
        "outcome",
        _tied,
        lambda dataset, graded: not graded and scores_of(CANDIDATES) in dataset.roles,
    ),
    "truncated": Filter(
        "Truncated",
        "A response reached max_tokens or max_turns, or ended inside its reasoning trace",
        "truncated",
        _truncated,
        lambda dataset, graded: True,
    ),
    "tool-errors": Filter(
        "Tool errors",
        "A call was malformed, or its tool failed; in a comparison, one of the policy's",
        "tool-errors",
        _tool_errors,
        lambda dataset, graded: dataset.has_episodes,
    ),
    "no-pair": Filter(
        "No pair",
        "Pairing made no pair",
        "pair",
        lambda dataset, values: values(PAIR, "len(pairs) = 0"),
        lambda dataset, graded: PAIR in dataset.roles,
    ),
    FAILED: Filter("Failed", "A stage could not finish the row", "failure", _is_listed, _has_stages),
    DROPPED: Filter("Dropped", "Skipped on purpose, such as duplicates", "failure", _is_listed, _has_stages),
}


def condition_of(selection: Selection, dataset: Dataset, values: Values) -> str:
    """The SQL condition of a selection. All that the user has typed stays in parameters."""
    conditions = [FILTERS[key].condition(dataset, values) for key in selection.filters]
    if selection.prompt_id:
        conditions.append("prompt_id = $prompt_id")
    if selection.source:
        names = ", ".join(f"try(json_extract_string(metadata, '/{name}'))" for name in SOURCE_COLUMNS)
        conditions.append(values(PROMPTS, f"coalesce({names}) = $source"))
    if selection.text:
        conditions.append(" OR ".join(_searched(selection.scope, dataset, values)))
    return " AND ".join(f"({each})" for each in conditions) or "true"


def _searched(scope: str, dataset: Dataset, values: Values) -> list[str]:
    def within(text: str, parameter: str = "$text") -> str:
        return f"regexp_matches({text}, {parameter}, 'il')"  # in any case, and literally

    def in_lists(role: str, *columns: str, item: str = "t") -> str:
        found = (f"len(list_filter({name}, lambda t: {within(item)})) > 0" for name in columns)
        return values(role, " OR ".join(found), any_stage=True)

    def in_episodes(side: str) -> str:
        def at(path: str, parameter: str = "$text") -> str:
            return f"len(list_filter(json_extract_string(e, '$.{path}'), lambda t: {within('t', parameter)})) > 0"

        # A search of the whole JSON would find its keys, such as "error", in every episode.
        call = "turns[*].tool_calls[*].function"
        parts = map(at, ("turns[*].content", "turns[*].reasoning_content", "errors[*]", f"{call}.name"))
        test = " OR ".join([*parts, at(f"{call}.arguments", "$json_text")])
        return values(side, f"len(list_filter(episodes, lambda e: {test})) > 0", any_stage=True)

    found = []
    if scope in ("all", "prompt"):
        found.append(values(PROMPTS, f"{within('prompt')} OR starts_with(prompt_id, $id_prefix)"))
        found.append(in_lists(PROMPTS, "messages", item="t.content"))
    if scope in ("all", "response"):
        found += [in_lists(role, "responses", "thoughts") for role in (*dataset.sides, SOURCES)]
        found += map(in_episodes, dataset.sides)
    if scope in ("all", "reason"):
        found += [in_lists(scores_of(side), "reasons", "rationales", "criteria") for side in dataset.sides]
        found += [in_lists(JUDGE, "judge_answers"), "list_contains($failed_with_text, prompt_id)"]
    if scope == "all":
        columns = within("target"), within("metadata", "$json_text"), within("metadata", "$ascii_json_text")
        found.append(values(PROMPTS, " OR ".join(columns)))
        found += [in_lists(side, "origins", "origin_models") for side in dataset.sides]
    return found
