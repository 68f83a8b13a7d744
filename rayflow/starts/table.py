"""`rayflow init --data`: the settings that follow from the user's own table."""

from __future__ import annotations

import os
import re
from dataclasses import dataclass, field
from itertools import islice
from pathlib import Path
from typing import Any

from rayflow.config import PromptSource
from rayflow.config.load import load_options
from rayflow.core.formatting import count
from rayflow.core.rows import Failure, Prompt
from rayflow.errors import ConfigError, DataError
from rayflow.sources.columns.names import KNOWN, standard
from rayflow.sources.files.locate import read_rows
from rayflow.sources.logs.ratings import reward_column
from rayflow.sources.prompt_template import template_fields, written_target
from rayflow.sources.read import has_unread_ratings, read
from rayflow.starts.feedback import Feedback, feedback_of
from rayflow.starts.held_out import evaluation_fraction
from rayflow.starts.task import Answers, task_of

_FIRST_ROWS = 1000
"""Those that show the columns, and whether prompts can be read."""
_SUPERVISED = ("exact", "chrf", "json_fields")
"""A rewarded response would equal the gold answer, so sampling could only lose rows."""
_WITH_ANSWERS = (*_SUPERVISED, "math", "choice")
_NO_REWARD = (
    "Only a reward can tell whether the trained model is better. Without one, no night promotes a model. "
    "To add one: --reward function, judge or classifier."
)


@dataclass(frozen=True)
class Table:
    """The user's data.

    Attributes:
        path: a file, a directory, a URL or a Hub id.
        template: `prompt_template`; None where the table has prompts of its own.
        answer: the column of the right answers.
        settings: further settings of `prompts.train`, such as "split=Tickets".
    """

    path: str
    template: str | None = None
    answer: str | None = None
    settings: tuple[str, ...] = ()


@dataclass
class Fit:
    """What a run.yaml takes from a table.

    Attributes:
        source: the settings of `prompts.train`.
        reward: None keeps the start's own.
        max_tokens: set where the run trains on the answers.
        suggested_template: for a table in which no prompt was found.
        feedback: None unless the table has pairs or ratings.
        told: lines for the user.
    """

    source: dict[str, Any]
    num_rows: int = 0
    reward: dict[str, Any] | None = None
    max_tokens: int | None = None
    num_labels: int = 0
    evaluation_fraction: float = 0.2
    feedback: Feedback | None = None
    suggested_template: str | None = None
    told: list[str] = field(default_factory=list)

    @property
    def is_free_text(self) -> bool:
        """Whether many responses can be right."""
        return self.reward is not None and self.reward["kind"] == "chrf"

    @property
    def learning_rate(self) -> str:
        """Highest for labels. Other answers copy from the prompt, which a model unlearns when it memorizes them."""
        if self.is_free_text:
            return "5.0e-5"
        return "2.0e-4" if self.num_labels else "1.0e-4"

    @property
    def num_epochs(self) -> int:
        """Enough for a few thousand examples."""
        most = 3 if self.is_free_text else 4
        return max(1, min(most, round(10_000 / self.num_rows)))


def fitted(table: Table, reward: str | None, folder: Path) -> Fit:
    """For a run.yaml in `folder`. Without a `reward`, the answers decide.

    Raises:
        ConfigError: a column is not in the table, or the template gives the answer away.
        DataError: the table cannot be read.
    """
    fit = Fit({"path": table.path, "chat": True})
    if table.template:  # a shell passes a typed \n as two characters
        fit.source["prompt_template"] = table.template.replace("\\n", "\n")
        if "\\n" in table.template:
            fit.told.append("Each \\n in the template became a line break.")
    source = load_options(fit.source, list(table.settings), PromptSource, "--data, --template and --set")
    fit.source |= source.model_dump(mode="json", include=source.model_fields_set)
    try:
        first = [row.values for row in islice(read_rows(source), _FIRST_ROWS)]
    except DataError as error:
        raise DataError(
            f"{error} Add --set split=NAME." if "set 'split'" in str(error) else str(error)
        ) from None
    columns = list(dict.fromkeys(name for row in first for name in row))
    column = None if table.answer is None else _answer_column(table, columns, reward)
    answers = Answers()
    for row in read_rows(source):
        fit.num_rows += 1
        if column is not None and written_target(row.values.get(column)).strip():
            answers.add(row.values[column])
    if column is not None:
        if not answers.total:
            raise DataError(f"--answer: the column '{column}' of {table.path} is empty.")
        _fit_answers(fit, column, answers, reward)
        _fit_other_columns(fit, table, first)
        rating = reward_column(dict.fromkeys(name for name in columns if name != column))
        if rating and has_unread_ratings(source, rating):
            raise ConfigError(
                f"--answer would train every answer, whatever its '{rating}'. For a rated log, omit --answer. If "
                "every answer is good, add --set reward_column=false."
            )
    elif reward not in _WITH_ANSWERS and (feedback := feedback_of(source)):
        fit.feedback = feedback
        fit.told += [feedback.told, *([] if reward else [_NO_REWARD])]
    elif reward in (None, *_WITH_ANSWERS):
        fit.told.append("Set reward.column, unless the right answers are in a column such as `answer`.")
    _check_prompts(fit, table, [name for name in columns if name != column])
    if fit.suggested_template is None:
        fit.evaluation_fraction = evaluation_fraction(_checked(fit.source), fit.num_rows, fit.num_labels)
    if os.path.exists(table.path):
        fit.source["path"] = os.path.relpath(table.path, folder)
    return fit


def _fit_answers(fit: Fit, column: str, answers: Answers, reward: str | None) -> None:
    task, is_list_in_text = task_of(answers), answers.are_mostly("list in text")
    is_json = (reward or task.reward["kind"]) == "json_fields"
    fit.source["target_column"] = f"{column}.0" if is_list_in_text and not is_json else column
    fit.source |= {"require_target": True, **({"target_list": "all"} if is_json else {})}
    if num_empty := fit.num_rows - answers.total:
        fit.told.append(
            f"Skipped: {count(num_empty, 'row')} without an answer. `rayflow generate` can fill them."
        )
    fit.num_rows = answers.total
    fit.reward = {"kind": reward, "column": column}
    if reward in (None, task.reward["kind"]):
        fit.reward |= task.reward
        fit.told.append(
            f"The answers are {task.description} For another measure: --reward {', '.join(_SUPERVISED)}."
        )
    if fit.reward["kind"] not in _SUPERVISED:
        return
    if fit.reward["kind"] == "exact" and is_list_in_text:
        fit.reward["list_in_text"] = "alternatives"
    fit.num_labels = len(task.labels)
    fit.max_tokens = (
        answers.longest_list if is_json else answers.longest
    ) + 8  # with room for the end of the turn
    template = fit.source.get("prompt_template", "{question}")
    if is_json != (task.reward["kind"] == "json_fields") or all(
        _names(template, label) for label in task.labels
    ):
        return
    if not task.lists_labels:
        fit.told.append("They are too many to list in each prompt, so the starting model cannot know them.")
        return
    # Before the row's own text, where training and the engine compute it once for many rows.
    request = f"{task.request}: {', '.join(task.labels)}."
    fit.source["prompt_template"] = request.replace("{", "{{").replace("}", "}}") + "\n\n" + template
    fit.told.append(f"The template begins with: {request}")


def _fit_other_columns(fit: Fit, table: Table, rows: list[dict[str, Any]]) -> None:
    """The user's template is the entire prompt. A column `System` may hold "SAP" as well as a system message."""
    if not table.template or "detect_columns" in fit.source:
        return
    fit.source["detect_columns"] = False
    used = {standard(name) for name in (*template_fields(table.template), table.answer or "")}
    if others := [name for name in rows[0] if standard(name) not in {*used, *KNOWN["system"]}]:
        fit.told.append(f"Columns that are not in the template: {', '.join(others)}.")
    for name in (name for name in rows[0] if standard(name) in set(KNOWN["system"]) - used):
        if "system" in fit.source.get("columns", {}):
            return
        if all(len(str(row.get(name)).split()) > 2 for row in rows):
            fit.source["columns"] = fit.source.get("columns", {}) | {"system": name}
            fit.told.append(f"The column '{name}' is the system message.")
        else:
            fit.told.append(
                f"The column '{name}' is not used. For a system message: --set columns.system={name}"
            )


def _names(template: str, label: str) -> bool:
    return re.search(rf"(?<!\w){re.escape(label)}(?!\w)", template, re.IGNORECASE) is not None


def _check_prompts(fit: Fit, table: Table, columns: list[str]) -> None:
    outcomes = list(islice(read(_checked(fit.source), Prompt), _FIRST_ROWS))
    if any(isinstance(each, Prompt) for each in outcomes):
        return
    if table.template or not outcomes:
        first = next((each.detail for each in outcomes if isinstance(each, Failure)), "It is empty")
        raise DataError(f"{table.path} has no usable row. {first}.")
    fields = " ".join(f"{{{name}}}" for name in columns)
    fit.suggested_template = fit.source.pop("prompt_template", "{question}").replace("{question}", fields)
    fit.told.append(
        f"Set prompt_template: it builds the user's message from the columns {', '.join(columns)}."
    )


def _checked(settings: dict[str, Any]) -> PromptSource:
    return load_options(settings, None, PromptSource, "--data and --template")


def _answer_column(table: Table, columns: list[str], reward: str | None) -> str:
    if reward not in (None, *_WITH_ANSWERS):
        raise ConfigError(
            f"--answer is for the rewards {', '.join(_WITH_ANSWERS)}; {reward} reads no answer."
        )
    alike = [name for name in columns if standard(name) == standard(table.answer or "")]
    if not alike:
        raise ConfigError(
            f"--answer: {table.path} has no column '{table.answer}'; it has {', '.join(columns)}."
        )
    answer = table.answer if table.answer in alike else alike[0]
    if standard(answer) in map(standard, template_fields(table.template or "")):
        raise ConfigError(
            f"--template has {{{answer}}}, so every prompt would contain its answer. Remove it."
        )
    return answer
