"""The plan of `rayflow select`: a new run that selects again from another run's samples and scores, without a model."""

from __future__ import annotations

import re

from rayflow.config import RunConfig, as_override
from rayflow.core.events import warn
from rayflow.errors import ArtifactError, ConfigError
from rayflow.pipeline.execute import make_way
from rayflow.pipeline.plan import Plan
from rayflow.pipeline.retry.patch import has_unfinished_retry
from rayflow.pipeline.reuse import Shelf, remade, take_over
from rayflow.pipeline.run_dir import open_run
from rayflow.pipeline.user_code.changes import IGNORE_ADVICE, CurrentCode, changes_in_words, check_code
from rayflow.plans.run import build_run_plan
from rayflow.results.run_models import with_run_models
from rayflow.results.stored_config import stored_config
from rayflow.rounds.history import ROUND_NAME, read_history

_PLACE = ("name=", "runs_dir=", "on_code_change=")
"""Settings that change nothing in the new run, such as where it lies."""


def reselected(old: Plan, overrides: list[str], name: str | None) -> Plan:
    """The plan of the new run, which lies beside the old one and holds its files up to the scores.

    It also has what else is finished there and would be made anew the same way.

    Args:
        old: the finished run.
        overrides: what to change, "a.b=value"; `name` and `runs_dir` say where the new run lies.
        name: of the new run; None for that of the overrides, or one made of the old one's and the changes.

    Raises:
        ArtifactError: the scores are not finished or outdated, or the new run's folder holds another selection.
        ConfigError: a setting does not fit, would change the sampling or the scores, or asks for new ones.
    """
    for stage in old.shared:
        old.artifacts[stage].manifest()
    if has_unfinished_retry(old.config.root):
        raise ArtifactError(
            f"{old.config.root} has retried rows that are not merged yet. Finish that first: rayflow run "
            f"{old.config.root}."
        )
    changes = [each for each in overrides if not each.startswith(_PLACE)]
    if not changes:
        raise ConfigError(
            "Specify what to change: --beta, --num-accepted, --pairing, or --set select.kind=..."
        )
    root = old.config.root
    job = root.parent if ROUND_NAME.fullmatch(root.name) and read_history(root.parent) else root
    made = "-".join([job.name, *(re.sub(r"[^A-Za-z0-9_-]+", "-", each) for each in changes)])
    beside = [as_override("runs_dir", job.parent), as_override("name", made)]
    named = [] if name is None else [as_override("name", name)]
    plan = build_run_plan(with_run_models(stored_config(root, RunConfig, [*beside, *overrides, *named])))
    _check_needs_no_model(old, plan)
    _check_keeps_scores(old, plan)
    _check_place(old, plan)
    _check_code_of_scores(old, plan)
    shelf = Shelf()  # the rest that a new selection leaves as it is, such as the baseline's answers
    shelf.add(root)
    with open_run(plan.config):
        # The run may have been sampled or scored anew since it was last selected from.
        code = check_code(plan, remade(old, plan, old.shared))
        make_way(plan, code.redo)
        take_over(old, plan)
        shelf.fill(plan)
        if plan.config.on_code_change == "ignore":
            code = check_code(plan)  # of the stages that were just taken over, too
        warn(code.message)
        code.store(plan)
    return plan


def _check_needs_no_model(old: Plan, plan: Plan) -> None:
    """Refuse a selection that nothing stored is enough for."""
    if plan.method and plan.method.num_resamples:
        raise ConfigError(
            "Selecting again loads no model, so it cannot sample again: add --set select.shortfall=keep or =skip."
        )
    if "score" in plan.stages and "score" not in old.stages:
        raise ConfigError(
            f"{old.config.root} has no rewards, and this selection or pairing reads them. Run it with "
            "--set score=always to have its candidates scored."
        )


def _check_keeps_scores(old: Plan, plan: Plan) -> None:
    """Refuse, before anything is written, what would change the stages that are taken over."""
    root = old.config.root
    for stage in (name for name in old.shared if name in plan.stages):
        if changes := old.artifacts[stage].changes(plan.identities[stage]):
            raise ConfigError(
                f"`rayflow select` cannot change prompts, sampling or scores, and this would change {stage} of "
                f"{root}:\n"
                f"{changes}\n"
                f"Remove that setting, or start a new run: rayflow run {root} --set name=NEW --set ..."
            )


def _check_code_of_scores(old: Plan, plan: Plan) -> None:
    """Refuse scores that the user's code made before it was edited: selecting again loads no reward."""
    if (policy := plan.config.on_code_change) == "ignore":
        return
    code, root = CurrentCode(policy, plan.config), old.config.root
    for stage in (name for name in old.shared if name in plan.stages):
        if changes := code.changes_in(old.artifacts[stage]):
            raise ArtifactError(
                f"{changes_in_words([changes])} since it computed {stage} of {root}. Recompute it first: "
                f"rayflow run {root} --until score --set on_code_change=recompute. {IGNORE_ADVICE}"
            )


def _check_place(old: Plan, plan: Plan) -> None:
    """Refuse a folder that holds something else: a selection is a run of its own."""
    root = plan.config.root
    if root.absolute() == old.config.root.absolute():
        raise ConfigError(f"{root} is the run to select from. Give the new one another name: --name NAME.")
    for stage, changes in plan.outdated().items():
        raise ArtifactError(
            f"{plan.artifacts[stage].folder} was made from another configuration:\n{changes}\n"
            "Give the new run another name: --name NAME."
        )
