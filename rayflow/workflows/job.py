"""A job from start to report: its plan is made, checked and carried out, and its report is written.

The commands call these functions with checked settings, and listen to their events. `run` trains a policy, once or in
`rounds`. Training a reward model and evaluating a policy go the same way with plans of their own (`run_other`).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from contextlib import AbstractContextManager, nullcontext
from dataclasses import replace
from functools import partial

from rayflow.config import JobConfig, RunConfig
from rayflow.config.evaluate import EvaluateConfig
from rayflow.config.generate import GenerateConfig
from rayflow.config.job_kinds import kind_of
from rayflow.config.load import read_settings
from rayflow.config.reward import RewardConfig
from rayflow.core.events import Notice, emit, emit_all, inform, listening, warn
from rayflow.errors import ArtifactError
from rayflow.notifications.announce import Announcement, announced
from rayflow.notifications.event import Event, Subject
from rayflow.pipeline.checks.cluster_gpus import ask_cluster
from rayflow.pipeline.checks.dry_run import unchecked_findings
from rayflow.pipeline.checks.models import cut_thoughts
from rayflow.pipeline.checks.settings import loss_advice, unread_settings
from rayflow.pipeline.command import Command, describe_dry_run, describe_start
from rayflow.pipeline.execute import Pipeline, make_runner
from rayflow.pipeline.plan import Plan, committed_stage, stages_of_parts
from rayflow.pipeline.residency import MakeRunner, Steps, runners, with_executor
from rayflow.pipeline.runners.local import LocalRunner
from rayflow.pipeline.tracking import Tracking
from rayflow.plans.reward import stages_with_new_data
from rayflow.plans.run import build_run_plan
from rayflow.plans.selection import reselected
from rayflow.plans.stored import open_any, open_plan
from rayflow.report.next_steps import next_steps
from rayflow.report.page import SUMMARY
from rayflow.report.rounds import write_rounds_report
from rayflow.results.export.fixed_path import update_fixed_path
from rayflow.results.held_out_reading import is_of_table, with_policy_reading, with_training_reading
from rayflow.results.result import result_run, source_note
from rayflow.results.run_models import with_run_models
from rayflow.results.stored_config import begun_configs, keep_defaults
from rayflow.rounds.configs import checked_rounds
from rayflow.rounds.history import read_history
from rayflow.sources.files.shared_rows import sharing_rows
from rayflow.storage.files import read_json
from rayflow.storage.paths import Place
from rayflow.workflows.rounds import run_rounds

Description = Callable[[Event], Event]
_MANIFESTS = "[0-9][0-9]-*/manifest.json"


def run(
    config: RunConfig,
    force: Sequence[str] = (),
    dry_run: bool = False,
    only: str | None = None,
    until: str | None = None,
    retry_failed: bool = False,
    is_gated: bool = False,
) -> None:
    """Run a plan and write its report; or rounds of it (see `rounds`).

    Args:
        config: what to do.
        force: stages to redo, with everything that depends on them.
        dry_run: only check, and print the plan.
        only, until: the one part to run, or the last one (see `plan`); the whole run if neither is given.
            Of rounds, they apply to the next unfinished one.
        retry_failed: try the failed rows again.
        is_gated: a refresh's gate decides whether the model is served, so the run prints no command that uses it.

    Raises:
        RayflowError: see the stages.
    """
    command = Command(force, dry_run, only, until, retry_failed)
    with announced_job(config, dry_run) as announcement, sharing_rows() if dry_run else nullcontext():
        if not dry_run:
            ask_cluster(config.compute)
        config = _checked_settings(with_run_models(config))
        if config.rounds.num == 1:
            config = with_executor(config, lambda each: _steps(_plan_of_run(each), command))
            plan = _plan_of_run(config)
            with runners(config, _steps(plan, command), dry_run) as runner:
                announcement.describe = carry_out(plan, command, partial(_report, is_gated=is_gated), runner)
        else:
            run_rounds(config, command)
            if not dry_run:
                page, lead = _report_rounds(config.root, is_gated)
                results = config.root.glob(f"round-*/{_MANIFESTS}")
                announcement.describe = completed(page, lead, results, config.root / SUMMARY)


def carry_out(
    plan: Plan,
    command: Command,
    write_result: Callable[[Plan], tuple[Place, str]],
    runner: MakeRunner = make_runner,
) -> Description | None:
    """Compute a plan's stages and write its result. A dry run only describes them, and returns None.

    Args:
        write_result: returns the file that it has written, and the result in words.
    """
    config, only = plan.config, command.stages(plan)
    if command.dry_run:
        describe_dry_run(plan, command, only)
        emit_all(unchecked_findings(plan))
        return None
    describe_start(config)
    tracking = Tracking(plan)
    with listening(tracking.listen):
        Pipeline(plan, runner(config)).run(command.force, only, command.retry_failed)
    page, lead = write_result(plan)
    tracking.finish()
    return completed(page, lead, config.root.glob(_MANIFESTS), config.root / SUMMARY)


def _checked_settings(config: RunConfig) -> RunConfig:
    """The settings with which a run begins or resumes, after the warnings about them."""
    advice = loss_advice(config)  # before keep_defaults, which may write every setting out
    config = keep_defaults(config)
    if not is_of_table(config):
        config = with_training_reading(config, next(map(read_settings, begun_configs(config.root)), None))
    for warning in (*unread_settings(config), *cut_thoughts(config), *advice):
        warn(warning)
    return config


def _plan_of_run(config: RunConfig) -> Plan:
    if not (config.root / "run.json").exists() and read_history(config.root) is not None:
        raise ArtifactError(
            f"{config.root} holds a job of rounds. Set rounds.num to continue it, or give this run another name."
        )
    return build_run_plan(*checked_rounds(config))


def _steps(plan: Plan, command: Command) -> Steps:
    wanted = command.stages(plan)
    return [[stage for stage in step if wanted is None or stage.name in wanted] for step in plan.steps]


def run_other(
    config: RewardConfig | EvaluateConfig,
    force: Sequence[str] = (),
    dry_run: bool = False,
    retry_failed: bool = False,
) -> None:
    """Train a reward model or evaluate a policy, and write the report; `dry_run` only checks and prints the plan."""
    with announced_job(config, dry_run) as announcement:
        if not dry_run:
            ask_cluster(config.compute)
        config = keep_defaults(with_run_models(config))
        plan = kind_of(config).plan(
            with_policy_reading(config) if isinstance(config, EvaluateConfig) else config
        )
        if isinstance(config, RewardConfig) and (renewed := stages_with_new_data(plan)):
            inform(
                "The data has changed, so the reward model is trained again. Held-out prompts stay held out."
            )
            force = [*force, *renewed]
        announcement.describe = carry_out(plan, Command(force, dry_run, retry_failed=retry_failed), _report)


def announced_job(config: JobConfig, dry_run: bool) -> AbstractContextManager[Announcement]:
    """Around a whole job: its recipients are notified of how it ends."""
    subject = Subject(kind_of(config).command, config.name, config.root)
    return announced(subject, config.notify, dry_run)


def completed(page: Place, lead: str, results: Iterable[Place], summary: Place | None) -> Description:
    """What the event of a job that succeeded says.

    Args:
        page, lead: its report, and the result in words.
        results: files that are written once for each piece of work. A call that changed none is not announced again.
        summary: the file with its numbers.
    """

    def describe(event: Event) -> Event:
        return replace(
            event,
            message=lead.partition("\n\n")[0],  # further paragraphs quote prompts and responses
            report=page,
            details={} if summary is None else read_json(summary),
            occurrence=str(sorted((str(path), path.stat().st_mtime_ns) for path in results)),
        )

    return describe


def write_report(folder: Place) -> None:
    """Write the report of a run, a reward model's training or an evaluation, finished or not."""
    if read_history(folder) is not None:
        _report_rounds(folder)
        return
    plan = open_any(folder)
    if isinstance(plan.config, GenerateConfig):
        raise ArtifactError(
            f"{folder} holds a generation, which has no report. To write {plan.config.output} again, over any edits: "
            f"rayflow generate {folder}"
        )
    _report(plan)


def _report(plan: Plan, is_gated: bool = False) -> tuple[Place, str]:
    path, lead = kind_of(plan.config).report(plan)
    emit(Notice(f"\n{lead}", "paragraph"))
    _say_model(plan, plan.config.root, is_gated)
    inform(str(path), label="Report:")
    return path, lead


def _report_rounds(root: Place, is_gated: bool = False) -> tuple[Place, str]:
    """The job's page, and the verdict on its result."""
    has_run = (result_run(root) / "config.yaml").exists()
    plan = open_any(root) if has_run else None
    verdict = kind_of(plan.config).report(plan)[1] if plan else ""
    if plan is not None:
        update_fixed_path(root, plan)
    path, lead = write_rounds_report(root)
    emit(Notice(f"\n{lead}\n\n{verdict}".rstrip(), "paragraph"))
    if plan is not None:
        _say_model(plan, root, is_gated)
    inform(str(path), label="Report:")
    return path, f"{lead}\n{verdict}"


def _say_model(plan: Plan, root: Place, is_gated: bool = False) -> None:
    """Where a run's model is, and the commands that use it. `root` is the directory that the user has named."""
    if isinstance(plan.config, RewardConfig) and (trained := committed_stage(root, "train")):
        inform(str(trained.folder / "model"), label="Model:")
    for label, text in next_steps(plan, root, is_gated) if isinstance(plan.config, RunConfig) else ():
        inform(text, label=f"{label}:")


def reselect(folder: Place, overrides: list[str], name: str | None) -> Place:
    """Select and pair anew from stored scores, in a run of its own that shares the earlier stages' files.

    Returns:
        The new run's folder.

    Raises:
        ArtifactError: the scores are not finished.
        ConfigError: a setting does not fit, would change the sampling or the scores, or asks for new ones.
    """
    plan = reselected(open_plan(folder), overrides, name)
    inform(source_note(folder))
    describe_start(plan.config)
    selecting = stages_of_parts(plan, until="select") or []
    first = tuple(step for step in plan.steps if any(stage.name in selecting for stage in step))
    Pipeline(replace(plan, steps=first), LocalRunner(plan.config.compute)).run(only=selecting)
    _report(plan)
    inform(f"rayflow run {plan.config.root}", label="Train with it:")
    return plan.config.root
