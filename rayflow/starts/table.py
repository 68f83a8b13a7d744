"""`rayflow init --data`: a start's configuration, fitted to the user's own table."""

from __future__ import annotations

import json
import os
import re
from collections import Counter
from dataclasses import dataclass
from itertools import islice
from pathlib import Path

from rayflow.config import PromptSource
from rayflow.config.load import load_options
from rayflow.core.rows import Failure, Prompt
from rayflow.errors import ConfigError, DataError
from rayflow.sources.columns.names import is_empty, standard
from rayflow.sources.files.locate import read_rows
from rayflow.sources.prompt_template import cell, template_fields
from rayflow.sources.read import read

_ROWS = 5000
"""A larger table is judged by its first rows."""
_MOST_LABELS = 30
_WITH_ANSWERS = ("exact", "math", "choice")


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


def fitted(text: str, table: Table, reward: str, folder: Path) -> tuple[str, list[str]]:
    """The text of a run.yaml in `folder` for this table, and what to tell the user.

    Raises:
        ConfigError: a column is not in the table, or the template gives the answer away.
        DataError: the table cannot be read.
    """
    source = _source(table.path, table.template)
    rows = [row.values for row in islice(read_rows(source), _ROWS)]
    columns = list(dict.fromkeys(name for row in rows for name in row))
    template, told, targets = table.template, [], []
    if table.answer is not None:
        answer = _answer_column(table, columns, reward)
        answers = [cell(answer, row).strip() for row in rows if not is_empty(row.get(answer))]
        if not answers:
            raise DataError(f"--answer: the column '{answer}' of {table.path} is empty.")
        text = text.replace(f"kind: {reward}\n", f"kind: {reward}\n  column: {_quoted(answer)}\n")
        if reward == "exact":
            # Bytes bound the tokens. The rest is room for the end of the turn.
            longest = max(len(each.encode()) for each in answers)
            text = re.sub(r"max_tokens: \d+", f"max_tokens: {longest + 8}", text, count=1)
            text, targets = _supervised(text), [f"target_column: {_quoted(answer)}"]
            if request := _request_for_label(answers, template or ""):
                template = f"{template or '{question}'}\n\n{request}"
                told.append(f"The template ends with: {request}")
    outcomes = list(islice(read(_source(table.path, template), Prompt), _ROWS))
    is_usable = any(isinstance(each, Prompt) for each in outcomes)
    if not is_usable and (table.template or not outcomes):
        first = next((each.detail for each in outcomes if isinstance(each, Failure)), "It is empty")
        raise DataError(f"{table.path} has no usable row. {first}.")
    path = os.path.relpath(table.path, folder) if os.path.exists(table.path) else table.path
    lines = [f"path: {_quoted(path)}", "chat: true", *targets]
    if is_usable and template:
        lines.append(f"prompt_template: {_quoted(template)}")
    elif not is_usable:
        lines.append(f"# prompt_template: {_quoted(' '.join(f'{{{name}}}' for name in columns))}")
        told.append(
            f"Set prompt_template: it builds the user's message from the columns {', '.join(columns)}."
        )
    if table.answer is None and reward in _WITH_ANSWERS:
        told.append("Set reward.column, unless the right answers are in a column such as `answer`.")
    settings = "".join(f"    {line}\n" for line in lines)
    fraction = 0.2 if len(outcomes) < _ROWS else 0.05
    block = f"prompts:\n  train:\n{settings}  evaluation_fraction: {fraction}    # held out for the final comparison\n"
    return re.sub(r"(?m)(^#.*\n)*^prompts:\n(^ .*\n)+", lambda _: block, text), told


def _supervised(text: str) -> str:
    """A rewarded response would equal the gold answer, so sampling could only lose rows."""
    text = re.sub(r"(?m)^  (num_candidates|temperature):.*\n", "", text)
    text = text.replace(
        "\nsample:",
        "\n# Trains on the right answers. The reward chooses and evaluates the model.\nsource: targets\n\nsample:",
    )
    close = "  stay_close: 1                    # short answers would make the model terse on other prompts\n"
    text = re.sub(r"(?m)^  loss: .*\n", f"  loss: {{kind: sft}}\n{close}", text)
    return text.replace("  num_samples: 2\n", "  temperature: 0\n")


def _source(path: str, template: str | None) -> PromptSource:
    settings = {"path": path, "prompt_template": template, "chat": True}
    return load_options(settings, None, PromptSource, "--data and --template")


def _answer_column(table: Table, columns: list[str], reward: str) -> str:
    if reward not in _WITH_ANSWERS:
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


def _request_for_label(answers: list[str], template: str) -> str:
    """Without the list, the starting model could not know the labels, and any training would look like a gain."""
    spellings = {each.casefold(): each for each, _ in Counter(answers).most_common()[::-1]}
    labels = sorted(spellings.values())
    is_closed = 1 < len(labels) <= min(_MOST_LABELS, len(answers) / 4)
    if not is_closed or all(each in template.casefold() for each in spellings):
        return ""
    return f"Reply with exactly one of: {', '.join(labels)}.".replace("{", "{{").replace("}", "}}")


def _quoted(text: str) -> str:
    return json.dumps(text, ensure_ascii=False)
