"""People compare responses: what is written for them, and what is made of their answers.

DIR/raters/rating.html   the page to send to raters; says nothing of systems, runs or seeds
DIR/raters/tasks.csv     the same tasks for a crowd platform
DIR/key.json             which response is whose; stays here
DIR/report.html, summary.json, pairs.jsonl   once answers are imported

Responses are anonymous, and shuffled in every task. A `task_id` contains a hash of the task's texts, so a file of
another export is rejected. In tasks.csv, a text that starts with `=`, `+`, `-`, `@` or a tab gets an apostrophe in
front, so that a spreadsheet does not evaluate it. rating.html has the exact texts.
"""

from __future__ import annotations

import csv
import hashlib
import io
import json
import re
import time
from collections.abc import Sequence
from typing import Any

from rayflow.core.seeds import rng
from rayflow.errors import ArtifactError, ConfigError
from rayflow.human.responses import of_evaluation, of_training
from rayflow.report.human import Task, rating_page
from rayflow.report.page import replace_file
from rayflow.storage.files import write_json
from rayflow.storage.paths import Place
from rayflow.storage.versions import Format

KEY, RATERS, TABLE = "key.json", "raters", "tasks.csv"
FORMAT = Format("ratings", 1)
"""Of the key."""
_FORMULA = re.compile(r"'*([\t\r]|\s*[-+=@\uff0d\uff0b\uff1d\uff20])")
"""How a cell starts that a spreadsheet may evaluate; with apostrophes too, so that the escape can be undone."""


def export_human(
    folders: Sequence[Place],
    num: int,
    output: Place,
    instructions: str,
    seed: int,
    prompts: str = "evaluation",
) -> int:
    """Write the rating page, the table and the key.

    Args:
        folders: runs or evaluations; the baseline of the first one and the policy of each are the systems.
        num: tasks at most, drawn at random from the prompts that all systems answered.
        output: an empty folder, or one that does not exist.
        instructions: what raters read first.
        seed: of the draw and of each task's order.
        prompts: with "training", a task has two candidates of a training prompt instead.

    Returns:
        How many tasks there are.

    Raises:
        ArtifactError: a folder has no answers of two sides yet, or the output folder holds something.
        ConfigError: more systems than letters, or two of one name.
        DataError: no prompt that all answered.
    """
    if output.exists() and any(output.iterdir()):
        raise ArtifactError(
            f"{output} is not empty. Its key may be needed to import ratings; give another directory."
        )
    if prompts == "training" and len(folders) > 1:
        raise ConfigError("--prompts training takes the candidates of one directory: export each by itself.")
    drawn = of_training(folders[0], num, seed) if prompts == "training" else of_evaluation(folders, num, seed)
    chosen = list(drawn.compared)
    rng(seed, "human", "tasks").shuffle(chosen)  # type: ignore[arg-type]  # the run's order may tell what is what
    tasks, key = [], {}
    for number, each in enumerate(chosen, start=1):
        name = each.prompt.prompt_id
        order = rng(seed, "human", name).permutation(len(drawn.systems)).tolist()
        responses = tuple(each.responses[i] for i in order)
        # The hash keeps a vote that carries only this name from counting for another export's task.
        task = Task(f"t{number:03d}-{_digest([each.shown, responses])[:8]}", each.shown, responses)
        tasks.append(task)
        key[task.name] = {"prompt_id": name, "order": order, **each.to_dict()}
    export = _digest([[task.name, task.prompt, task.responses] for task in tasks])
    (output / RATERS).mkdir(parents=True)
    replace_file(output / RATERS / "rating.html", rating_page(tasks, export, instructions))
    replace_file(output / RATERS / TABLE, _table(tasks))
    write_json(
        output / KEY,
        {
            "format": FORMAT.number,
            "export": export,
            "created": time.time(),
            "seed": seed,
            "prompts": prompts,
            **drawn.facts(),
            "runs": [str(folder.absolute()) for folder in folders],
            "tasks": key,
        },
    )
    return len(tasks)


def _digest(content: Any) -> str:
    """16 hexadecimal digits that tell nothing about the content."""
    return hashlib.sha256(json.dumps(content).encode()).hexdigest()[:16]


def _table(tasks: Sequence[Task]) -> str:
    """One line per task, in the form that crowd platforms take: `task_id, prompt, response_a, response_b, ..`."""
    sink = io.StringIO()
    writer = csv.writer(sink)
    letters = [letter.lower() for letter, _ in tasks[0].shown]
    writer.writerow(["task_id", "prompt", *(f"response_{letter}" for letter in letters)])
    for task in tasks:
        writer.writerow([task.name, *map(_text_cell, (task.prompt, *task.responses))])
    return sink.getvalue()


def _text_cell(text: str) -> str:
    return f"'{text}" if _FORMULA.match(text) else text
