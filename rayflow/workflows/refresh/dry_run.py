"""`rayflow refresh --dry-run`: check everything, and say what would be computed and where. Nothing is kept."""

from __future__ import annotations

import tempfile
from pathlib import Path

from rayflow.core import formatting as words
from rayflow.core.events import emit_all, inform
from rayflow.pipeline.checks.capacity import needs
from rayflow.pipeline.checks.capacity_table import capacity_findings
from rayflow.pipeline.checks.dry_run import plan_findings, unchecked_findings
from rayflow.pipeline.checks.reward_inputs import reward_input_findings
from rayflow.workflows.refresh.execute import Refresh, sentence
from rayflow.workflows.refresh.model.deploy import read_deployment
from rayflow.workflows.refresh.model.serving import Pointer
from rayflow.workflows.refresh.table.changes import Attempt, Changes
from rayflow.workflows.refresh.table.recipe import data_plan, data_stages, recipe_of


def describe_dry_run(work: Refresh, pointer: Pointer | None) -> None:
    """What the night would do; `pointer` is None without `refresh.promote`."""
    config, promote = work.config, work.config.refresh.promote
    whole = work.checked_plan()
    has_data = bool(work.request.days.sources)
    if has_data:
        emit_all(reward_input_findings(whole))
    if pointer is not None and promote is not None:
        benchmarks = ", ".join(each.name for each in config.evaluate.benchmarks) or "none"
        told = [
            f"In service: model {pointer.version}, {pointer.exported}.",
            "A new model replaces it if the lower bound of its win rate is above "
            f"{words.percent(promote.min_win_rate)} and no benchmark ({benchmarks}) or guard has fallen.",
        ]
        if config.refresh.replays:
            told.append(
                "Training takes the rows that this model has not learned, and a replay (refresh.continual)."
            )
        if read_deployment(work.folder).configured(promote).is_due(pointer):
            told.append("The deploy hook has not succeeded yet for the model in service: it would run first.")
        inform("\n".join(told))
    if (version := work.done_version()) is not None:
        work.say_later_edits()
        inform(f"Nothing to do: the day has version {version}.")
        return
    settings = work.checked_code(work.settings()).settings
    with tempfile.TemporaryDirectory() as scratch:
        attempt = Attempt(Path(scratch))
        Changes(
            config, recipe_of(settings, work.folder.fingerprints), work.base(), work.request, attempt.folder
        ).write({}, {})
        inform(sentence(attempt.counts))
        found = []
        if attempt.num_todo:
            plan = data_plan(config, attempt.run, attempt.todo)
            emit_all(plan_findings(plan))
            found = needs(plan)
    if not has_data:
        return
    if config.refresh.trains:
        found += needs(whole, only=whole.stages.keys() - set(data_stages(whole)))
    emit_all(capacity_findings(whole, found))
    emit_all(unchecked_findings(whole))
