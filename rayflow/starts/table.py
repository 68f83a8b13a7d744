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
from rayflow.core.rows import Failure, Prompt
from rayflow.errors import ConfigError, DataError
from rayflow.sources.columns.names import is_empty, standard
from rayflow.sources.files.locate import read_rows
from rayflow.sources.prompt_template import template_fields
from rayflow.sources.read import read
from rayflow.starts.task import Answers, task_of

_FIRST_ROWS = 1000
"""Those that show the columns, and whether prompts can be read."""
_SUPERVISED = ("exact", "chrf", "json_fields")
"""A rewarded response would equal the gold answer, so sampling could only lose rows."""
_WITH_ANSWERS = (*_SUPERVISED, "math", "choice")
_FEWEST_HELD_OUT, _MOST_HELD_OUT = 30, 500


@dataclass(frozen=True)
class Table:
    """The user's data.

    Attributes:
        path: a file, a directory, a URL or a Hub id.
        template: `prompt_template`; None where the table has prompts of its own.
        answer: the column of the right answers.
    """

    path: str
    template: str | None = None
    answer: str | None = None


@dataclass
class Fit:
    """What a run.yaml takes from a table.

    Attributes:
        source: the settings of `prompts.train`.
        reward: None keeps the start's own.
        max_tokens: set where the run trains on the answers.
        suggested_template: for a table in which no prompt was found.
        told: lines for the user.
    """

    source: dict[str, Any]
    num_rows: int = 0
    reward: dict[str, Any] | None = None
    max_tokens: int | None = None
    has_labels: bool = False
    suggested_template: str | None = None
    told: list[str] = field(default_factory=list)

    @property
    def evaluation_fraction(self) -> float:
        """A tenth of the rows, within bounds on their number; at most a fifth."""
        rows = min(max(self.num_rows / 10, _FEWEST_HELD_OUT), _MOST_HELD_OUT)
        return min(0.2, float(f"{rows / self.num_rows:.2g}"))

    @property
    def is_free_text(self) -> bool:
        """Whether many responses can be right."""
        return self.reward is not None and self.reward["kind"] == "chrf"

    @property
    def learning_rate(self) -> str:
        """Highest for labels. Other answers copy from the prompt, which a model unlearns when it memorizes them."""
        if self.is_free_text:
            return "5.0e-5"
        return "2.0e-4" if self.has_labels else "1.0e-4"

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
    source = _checked(fit.source)
    columns = list(
        dict.fromkeys(name for row in islice(read_rows(source), _FIRST_ROWS) for name in row.values)
    )
    column = None if table.answer is None else _answer_column(table, columns, reward)
    answers = Answers()
    for row in read_rows(source):
        fit.num_rows += 1
        if column is not None and not is_empty(row.values.get(column)):
            answers.add(row.values[column])
    if column is not None:
        if not answers.total:
            raise DataError(f"--answer: the column '{column}' of {table.path} is empty.")
        _fit_answers(fit, column, answers, reward)
    elif reward in (None, *_WITH_ANSWERS):
        fit.told.append("Set reward.column, unless the right answers are in a column such as `answer`.")
    _check_prompts(fit, table, [name for name in columns if name != column])
    if os.path.exists(table.path):
        fit.source["path"] = os.path.relpath(table.path, folder)
    return fit


def _fit_answers(fit: Fit, column: str, answers: Answers, reward: str | None) -> None:
    task, is_list_in_text = task_of(answers), answers.are_mostly("list in text")
    fit.source["target_column"] = f"{column}.0" if is_list_in_text else column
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
    fit.has_labels = task.has_labels
    fit.max_tokens = answers.longest + 8  # with room for the end of the turn
    template = fit.source.get("prompt_template", "{question}")
    if not all(_names(template, label) for label in task.labels):
        request = f"Reply with exactly one of: {', '.join(task.labels)}."
        fit.source["prompt_template"] = template + "\n\n" + request.replace("{", "{{").replace("}", "}}")
        fit.told.append(f"The template ends with: {request}")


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
