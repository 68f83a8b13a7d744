"""`rayflow init --data`: the settings that follow from the user's own table."""

from __future__ import annotations

import os
import re
from collections.abc import Collection
from dataclasses import dataclass, field
from itertools import islice
from pathlib import Path
from typing import Any

from rayflow.config import PromptSource
from rayflow.config.load import load_options
from rayflow.core.formatting import count
from rayflow.core.rows import Failure, Prompt
from rayflow.errors import ConfigError, DataError
from rayflow.results.held_out_reading import read_like
from rayflow.sources.columns.names import KNOWN, standard
from rayflow.sources.files.locate import read_rows
from rayflow.sources.files.shared_rows import sharing_rows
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
_WITH_OWN_ANSWERS = ("chain", "by_task")
"""Their verifiers read a final answer, which is no response to imitate."""
_GOLD_PARAMETERS = ("target", "ground_truth", "ground_truths")
_FEWEST_UNANSWERED = 1 / 3
"""The fraction of the rows from which those without an answer can supply all held-out prompts."""
_TUNED_SIZE = 135e6
"""The parameters of the model for which the learning rates were chosen."""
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
        test: the evaluation prompts; None holds some of the table out.
    """

    path: str
    template: str | None = None
    answer: str | None = None
    settings: tuple[str, ...] = ()
    test: str | None = None


@dataclass
class Fit:
    """What a run.yaml takes from a table.

    Attributes:
        source: the settings of `prompts.train`.
        test: the settings of `prompts.evaluation`, if there is a test file.
        num_rows: those with an answer, if the table has answers.
        reward: None keeps the start's own.
        max_tokens: set where the run trains on the answers.
        has_warm_up: it imitates them first, and then learns from its reward.
        has_equal_answers: the same response is right for many prompts.
        is_free_text: whether many responses can be right.
        suggested_template: for a table in which no prompt was found.
        feedback: None unless the table has pairs or ratings.
        told: lines for the user.
    """

    source: dict[str, Any]
    test: dict[str, Any] | None = None
    columns: list[str] = field(default_factory=list)
    num_rows: int = 0
    reward: dict[str, Any] | None = None
    max_tokens: int | None = None
    has_warm_up: bool = False
    has_equal_answers: bool = False
    is_free_text: bool = False
    num_labels: int = 0
    evaluation_fraction: float = 0.2
    feedback: Feedback | None = None
    suggested_template: str | None = None
    told: list[str] = field(default_factory=list)

    def learning_rate(self, num_parameters: float | None) -> str:
        """Highest for labels. Other answers copy from the prompt, which a model unlearns when it memorizes them.

        It falls with the cube root of the model's size, as in `search.first_rate`.
        """
        rate = 5e-5 if self.is_free_text else 2e-4 if self.num_labels else 1e-4
        if self.feedback is not None:
            rate = 1e-5 if self.feedback.source == "direct" else 5e-5
        rate *= min(1.0, _TUNED_SIZE / (num_parameters or _TUNED_SIZE)) ** (1 / 3)
        return f"{rate:.1e}".replace("e-0", "e-")

    @property
    def num_epochs(self) -> int:
        """Enough for a few thousand examples."""
        most = 3 if self.is_free_text else 4
        return max(1, min(most, round(10_000 / self.num_rows)))


@sharing_rows()
def fitted(table: Table, reward: str | None, folder: Path, required: Collection[str] = ()) -> Fit:
    """For a run.yaml in `folder`. Without a `reward`, the answers decide.

    Args:
        required: the parameters without a default, if the reward is the user's function.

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
    columns = fit.columns = list(dict.fromkeys(name for row in first for name in row))
    if table.answer is not None and standard(table.answer) not in map(standard, columns):
        # JSON may omit the key of a row without an answer.
        columns += dict.fromkeys(
            name for row in read_rows(source) for name in row.values if name == table.answer
        )
    column = None if table.answer is None else _answer_column(table, columns, reward)
    answers = Answers()
    for row in read_rows(source):
        fit.num_rows += 1
        if column is not None and written_target(row.values.get(column)).strip():
            answers.add(row.values[column])
    num_rows = fit.num_rows
    if column is not None:
        if not answers.total:
            raise DataError(f"--answer: the column '{column}' of {table.path} is empty.")
        _fit_answers(fit, column, answers, reward)
        _fit_unanswered(fit, num_rows, [name for name in required if name in (column, *_GOLD_PARAMETERS)])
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
    if table.test is not None:
        _check_test(fit, table.path, table.test, has_reward=bool(reward or not fit.feedback))
        fit.test = {"path": _seen_from(folder, table.test)}
    elif fit.suggested_template is None:
        num_prompts = fit.num_rows if fit.source.get("require_target") else num_rows
        fit.evaluation_fraction = evaluation_fraction(_checked(fit.source), num_prompts, fit.num_labels)
    fit.source["path"] = _seen_from(folder, fit.source["path"])
    return fit


def _seen_from(folder: Path, path: str) -> str:
    return os.path.relpath(path, folder) if os.path.exists(path) else path


def _check_test(fit: Fit, path: str, test: str, has_reward: bool) -> None:
    if not has_reward:
        raise ConfigError("--test needs a reward that scores the responses: add --reward.")
    if os.path.realpath(test) == os.path.realpath(path):
        raise ConfigError("--test names the training table. Omit it, and a part of the table is held out.")
    if fit.suggested_template is None:
        train = _checked(fit.source)
        source = read_like(_checked({"path": test}), train)
        if source.prompt_template != train.prompt_template:  # so that the error names the missing column
            source = source.model_copy(update={"prompt_template": train.prompt_template})
        outcomes = list(islice(read(source, Prompt), _FIRST_ROWS))
        if not any(isinstance(each, Prompt) for each in outcomes):
            raise _no_usable_row(test, outcomes)


def _no_usable_row(path: str, outcomes: list[Prompt | Failure]) -> DataError:
    first = next((each.detail for each in outcomes if isinstance(each, Failure)), "It is empty")
    return DataError(f"{path} has no usable row. {first}.")


def _fit_unanswered(fit: Fit, num_rows: int, gold_parameters: list[str]) -> None:
    """A row without an answer trains only under a reward that can score it."""
    num_empty = num_rows - fit.num_rows
    if fit.has_warm_up:
        fit.told.append(
            f"The run imitates the table's {count(fit.num_rows, 'answer')}, and then learns from the reward."
        )
    if fit.has_warm_up and not gold_parameters:
        if num_empty:
            fit.told.append(f"The reward alone teaches the {count(num_empty, 'row')} without an answer.")
        if num_empty >= _FEWEST_UNANSWERED * num_rows:
            fit.source["partly_labelled"] = True
            fit.told.append("Only such rows are held out, so every answer trains.")
        return
    fit.source["require_target"] = True
    if num_empty:
        advice = "`rayflow generate` can fill them."
        if gold_parameters:
            advice = f"If your function can score them, give '{gold_parameters[0]}' the default None, and repeat init."
        fit.told.append(f"Skipped: {count(num_empty, 'row')} without an answer. {advice}")


def _fit_answers(fit: Fit, column: str, answers: Answers, reward: str | None) -> None:
    task, is_list_in_text = task_of(answers), answers.are_mostly("list in text")
    fit.has_warm_up = reward not in (None, *_WITH_ANSWERS)
    kind = task.reward["kind"] if fit.has_warm_up else reward or task.reward["kind"]
    is_json, fit.is_free_text = kind == "json_fields", kind == "chrf"
    fit.source["target_column"] = f"{column}.0" if is_list_in_text and not is_json else column
    fit.source |= {"target_list": "all"} if is_json else {}
    fit.num_rows = answers.total
    fit.has_equal_answers = answers.is_common(answers.texts.total() - len(answers.texts))
    if not fit.has_warm_up:
        fit.reward = {"kind": kind, "column": column}
        if kind == task.reward["kind"]:
            fit.reward |= task.reward
            fit.told.append(
                f"The answers are {task.description} For another measure: --reward {', '.join(_SUPERVISED)}."
            )
        if kind == "exact" and is_list_in_text:
            fit.reward["list_in_text"] = "alternatives"
    if kind not in _SUPERVISED:
        return
    fit.num_labels = len(task.labels)
    longest = answers.longest_list if is_json else answers.longest
    # The other prompts may need longer answers. The end of the turn takes tokens too.
    fit.max_tokens = longest + (longest // 2 if fit.has_warm_up else 0) + 8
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
        raise _no_usable_row(table.path, outcomes)
    fields = " ".join(f"{{{name}}}" for name in columns)
    fit.suggested_template = fit.source.pop("prompt_template", "{question}").replace("{question}", fields)
    fit.told.append(
        f"Set prompt_template: it builds the user's message from the columns {', '.join(columns)}."
    )


def _checked(settings: dict[str, Any]) -> PromptSource:
    return load_options(settings, None, PromptSource, "--data and --template")


def _answer_column(table: Table, columns: list[str], reward: str | None) -> str:
    if reward in _WITH_OWN_ANSWERS:
        raise ConfigError(
            f"--reward {reward} has several rewards: omit --answer, and set the column of each one."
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
