"""The last lines of a run in the terminal: which model is the result, how to use it, or what to try instead."""

from __future__ import annotations

import itertools
import re
import shlex
from collections.abc import Iterator
from pathlib import Path

from rayflow.config import RunConfig
from rayflow.pipeline.plan import Plan
from rayflow.pipeline.verdict.record import read_verdict
from rayflow.report.model_card import serve_command, trained_model
from rayflow.results.advice import advice_on
from rayflow.results.export.fixed_path import offered_path
from rayflow.results.export.modelfile import FILE as MODELFILE
from rayflow.results.held_out_reading import is_of_table
from rayflow.results.result import has_earned_place, history_of_round, keeps_start, starting_model
from rayflow.storage.paths import Place

Line = tuple[str, str]
"""A label and its text."""


def next_steps(plan: Plan, root: Place, is_gated: bool) -> Iterator[Line]:
    """`root` is the directory that the user has named. If `is_gated`, a night's gate decides on the model."""
    config = plan.config
    assert isinstance(config, RunConfig)
    is_earned = has_earned_place(config.root)
    if keeps_start(root):
        yield "Model", f"{starting_model(config)}, the starting model"
    elif model := trained_model(plan):
        model = offered_path(root, model)
        yield "Model", str(model)
        if is_earned and not is_gated:
            if command := serve_command(model, config.policy_engine):
                yield "Serve it", command
            if isinstance(model, Path) and (model / MODELFILE).is_file():
                name = re.sub(r"[^a-z0-9]+", "-", root.absolute().name.lower()).strip("-")[:80] or "mine"
                create = shlex.join(["ollama", "create", name, "-f", str(model / MODELFILE)])
                yield "Or in Ollama", f"{create} && ollama run {name}"
            yield "Apply it", f"rayflow generate {shlex.quote(str(root))} --data new.csv --output answers.csv"
    is_single_run = root.absolute() == config.root.absolute() and history_of_round(root) is None
    if not is_earned and not is_of_table(config) and (is_single_run or keeps_start(root)):
        yield from _advice(config, root)


def _advice(config: RunConfig, root: Place) -> Iterator[Line]:
    verdict = read_verdict(config.root)
    if verdict is None or verdict.better or (verdict.better is None and not keeps_start(root)):
        return
    advice = advice_on(config, verdict)
    if verdict.better is None:  # without an evaluation, the report has no cause
        yield "Cause", advice.text
    if not advice.settings:
        return
    words = ["rayflow", "run", str(root), *(f"--set={key}={value}" for key, value in advice.settings.items())]
    if keeps_start(root):
        names = (f"{root.absolute().name}-{number}" for number in itertools.count(2))
        words.append(f"--set=name={next(name for name in names if not (root.parent / name).exists())}")
    else:
        words += ["--force-stage", "train"]  # it keeps the samples and their scores
    yield "Try it", shlex.join(words)
