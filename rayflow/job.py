"""A run from start to report: the plan is made, checked and carried out, and its report is written.

The commands call these functions with checked settings and a console. Training a reward model and evaluating
a policy go the same way, with plans of their own (`run_other`).
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Sequence
from contextlib import AbstractContextManager
from dataclasses import replace

from rich.console import Console

from rayflow.config import JobConfig, RunConfig
from rayflow.config.evaluate import EvaluateConfig
from rayflow.config.generate import GenerateConfig
from rayflow.config.job_kinds import kind_of
from rayflow.config.load import read_settings
from rayflow.config.reward import RewardConfig
from rayflow.core.formatting import verbatim
from rayflow.endpoints.options import endpoints_in
from rayflow.errors import ArtifactError
from rayflow.notifications.announce import Announcement, announced
from rayflow.notifications.event import Event, Subject
from rayflow.pipeline.checks.capacity import needs
from rayflow.pipeline.checks.capacity_table import print_needs, warn_of_disk
from rayflow.pipeline.checks.cluster_gpus import ask_cluster
from rayflow.pipeline.checks.data import print_data, print_warnings
from rayflow.pipeline.checks.dry_run import print_plan, say_first_of, say_unchecked
from rayflow.pipeline.checks.models import cut_thoughts
from rayflow.pipeline.checks.preflight import preflight
from rayflow.pipeline.checks.reward_inputs import print_reward_inputs
from rayflow.pipeline.checks.settings import loss_advice, unread_settings
from rayflow.pipeline.checks.spend import print_spent
from rayflow.pipeline.execute import Pipeline, make_runner
from rayflow.pipeline.held_out_reading import is_of_table, with_policy_reading, with_training_reading
from rayflow.pipeline.placement import check_this_machine
from rayflow.pipeline.plan import Plan, committed_stage, stages_of_parts
from rayflow.pipeline.plans.reward import stages_with_new_data
from rayflow.pipeline.plans.run import build_run_plan
from rayflow.pipeline.plans.stored import open_any, open_plan
from rayflow.pipeline.progress.listing import DemoRoundListing, PartListing, RoundListing, StageListing
from rayflow.pipeline.residency import MakeRunner, held_gpus, runners
from rayflow.pipeline.result import (
    result_run,
    say_source,
)
from rayflow.pipeline.retry.stages import rows_to_retry, say_retry
from rayflow.pipeline.reuse import reselected
from rayflow.pipeline.rounds.configs import checked_rounds
from rayflow.pipeline.rounds.estimate import validation_lines, whole_job_lines
from rayflow.pipeline.rounds.history import read_history
from rayflow.pipeline.rounds.job_dir import JobDir
from rayflow.pipeline.run_dir import begun_configs, keep_defaults
from rayflow.pipeline.runners.local import LocalRunner
from rayflow.pipeline.tracking import Tracking
from rayflow.pipeline.user_code.changes import check_code
from rayflow.report.next_steps import next_steps
from rayflow.report.page import PAGE, SUMMARY
from rayflow.report.rounds import write_rounds_report
from rayflow.rounds import RoundLoop
from rayflow.storage.files import read_json
from rayflow.storage.paths import Place

Description = Callable[[Event], Event]
_MANIFESTS = "[0-9][0-9]-*/manifest.json"


def run(
    config: RunConfig,
    console: Console,
    force: Sequence[str] = (),
    dry_run: bool = False,
    only: str | None = None,
    until: str | None = None,
    retry_failed: bool = False,
    listing: type[StageListing] = StageListing,
    is_gated: bool = False,
) -> None:
    """Run a plan and write its report; or rounds of it (see `rounds`).

    Args:
        config: what to do.
        console: for the person who waits.
        force: stages to redo, with everything that depends on them.
        dry_run: only check, and print the plan.
        only, until: the one part to run, or the last one (see `plan`); the whole run if neither is given.
            Of rounds, they apply to the next unfinished one.
        retry_failed: try the failed rows again.
        listing: how the stages are named on the console.
        is_gated: a refresh's gate decides whether the model is served, so the run prints no command that uses it.

    Raises:
        RayflowError: see the stages.
    """
    with announced_job(config, console, dry_run) as announcement:
        announcement.describe = _run(
            config, console, force, dry_run, only, until, retry_failed, listing, is_gated
        )


def _run(
    config: RunConfig,
    console: Console,
    force: Sequence[str],
    dry_run: bool,
    only: str | None,
    until: str | None,
    retry_failed: bool,
    listing: type[StageListing],
    is_gated: bool,
) -> Description | None:
    if not dry_run:
        ask_cluster(config.compute)
    advice = loss_advice(config)  # before keep_defaults, which may write every setting out
    config = keep_defaults(config, console)
    if not is_of_table(config):
        config = with_training_reading(config, next(map(read_settings, begun_configs(config.root)), None))
    for told in (*unread_settings(config), *cut_thoughts(config), *advice):
        console.print(f"[yellow]{verbatim(told)}[/]", soft_wrap=True)
    if config.rounds.num != 1:
        of_rounds = DemoRoundListing if listing is PartListing else RoundListing
        return _run_rounds(config, console, force, dry_run, only, until, retry_failed, of_rounds, is_gated)
    if not (config.root / "run.json").exists() and read_history(config.root) is not None:
        raise ArtifactError(
            f"{config.root} holds a job of rounds. Set rounds.num to continue it, or give this run another name."
        )
    plan = build_run_plan(*checked_rounds(config))
    wanted = stages_of_parts(plan, only, until)
    steps = [[stage for stage in step if wanted is None or stage.name in wanted] for step in plan.steps]
    with runners(config, steps, console, dry_run) as runner:
        return _run_once(plan, console, force, dry_run, wanted, retry_failed, runner, listing, is_gated)


def _run_rounds(
    config: RunConfig,
    console: Console,
    force: Sequence[str],
    dry_run: bool,
    only: str | None,
    until: str | None,
    retry_failed: bool,
    listing: type[RoundListing],
    is_gated: bool,
) -> Description | None:
    job = JobDir(config, console, force)
    first, *later = plans = job.checked_plans()
    wanted = stages_of_parts(first, only, until)
    first.dependents(force)  # refuses an unknown stage
    looked = [] if dry_run else preflight(first)
    for plan in later:
        preflight(plan)
    steps = [step for plan in plans for step in plan.steps]
    with runners(config, steps, console, dry_run) as runner:
        if dry_run:
            say_first_of(config.rounds.num, console)
            if (
                not job.history.is_auto and not check_code(first, force).redo
            ):  # else the later rounds start again anyway
                for plan in later:
                    check_code(plan).say(console)
            _print_dry_run(
                job.plan(1, evaluated=True) if job.history.rounds else first,
                console,
                force,
                wanted,
                retry_failed,
            )
        else:
            _say_name(config, console)
            print_warnings(looked, console)
        lines, disk = whole_job_lines(config, job.history, plans)
        for line in (*validation_lines(config, job.history), *(lines if dry_run else ())):
            console.print(verbatim(line), soft_wrap=True, highlight=False)
        warn_of_disk(first, disk, console)
        if dry_run:
            say_unchecked(first, console)
            return None
        console.print(f"[bold]Progress:[/] {verbatim(config.root / PAGE)}", soft_wrap=True)
        # The last part of the last round is the end of the whole job.
        until = None if until == "evaluate" else until
        RoundLoop(job, console, runner, held_gpus(config, steps), only, until, retry_failed, listing).run()
    if any(endpoints_in(config)):
        print_spent(job.plan(len(job.history.results) or 1).config, console)
    page, lead = _report_rounds(config.root, console, is_gated)
    return completed(page, lead, config.root.glob(f"round-*/{_MANIFESTS}"), config.root / SUMMARY)


def run_other(
    config: RewardConfig | EvaluateConfig | GenerateConfig,
    console: Console,
    force: Sequence[str] = (),
    dry_run: bool = False,
    retry_failed: bool = False,
) -> None:
    """Train a reward model, evaluate or generate, and write the result; `dry_run` only checks and prints the plan."""
    with announced_job(config, console, dry_run) as announcement:
        if not dry_run:
            ask_cluster(config.compute)
        config = keep_defaults(config, console)
        plan = kind_of(config).plan(
            with_policy_reading(config) if isinstance(config, EvaluateConfig) else config
        )
        if isinstance(config, RewardConfig) and (renewed := stages_with_new_data(plan)):
            console.print(
                "The data has changed, so the reward model is trained again. Held-out prompts stay held out."
            )
            force = [*force, *renewed]
        announcement.describe = _run_once(plan, console, force, dry_run, retry_failed=retry_failed)


def announced_job(config: JobConfig, console: Console, dry_run: bool) -> AbstractContextManager[Announcement]:
    """Around a whole job: its recipients are notified of how it ends."""
    subject = Subject(kind_of(config).command, config.name, config.root)
    return announced(subject, config.notify, console, dry_run)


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


def _run_once(
    plan: Plan,
    console: Console,
    force: Sequence[str] = (),
    dry_run: bool = False,
    only: Collection[str] | None = None,
    retry_failed: bool = False,
    runner: MakeRunner = make_runner,
    listing: type[StageListing] = StageListing,
    is_gated: bool = False,
) -> Description | None:
    if dry_run:
        _print_dry_run(plan, console, force, only, retry_failed)
        say_unchecked(plan, console)
        return None
    _say_name(plan.config, console)
    tracking = Tracking(plan, console)
    pipeline = Pipeline(plan, runner(plan.config), console, tracking.step, listing=listing)
    pipeline.run(force, only, retry_failed)
    page, lead = _report(plan, console, is_gated)
    tracking.finish()
    return completed(page, lead, plan.config.root.glob(_MANIFESTS), plan.config.root / SUMMARY)


def _print_dry_run(
    plan: Plan, console: Console, force: Sequence[str], only: Collection[str] | None, retry_failed: bool
) -> None:
    code = check_code(plan, force, only)
    code.say(console)
    redo = code.redo
    looked = preflight(plan, only, redo)
    print_data(looked, console)
    print_warnings(looked, console)
    print_reward_inputs(plan, console, redo)
    check_this_machine(plan, only, redo)
    print_plan(plan, console, redo, only)
    say_retry(plan, rows_to_retry(plan, retry_failed, only, redo), retry_failed, console)
    print_needs(plan, needs(plan, only, redo), console)


def _say_name(config: JobConfig, console: Console) -> None:
    console.print(f"[bold]{config.name}[/]  {verbatim(config.root)}", soft_wrap=True)


def write_report(folder: Place, console: Console) -> None:
    """Write the report of a run, a reward model's training or an evaluation, finished or not."""
    if read_history(folder) is not None:
        _report_rounds(folder, console)
        return
    plan = open_any(folder)
    if isinstance(plan.config, GenerateConfig):
        raise ArtifactError(
            f"{folder} holds a generation, which has no report. To write {plan.config.output} again, over any edits: "
            f"rayflow generate {folder}"
        )
    _report(plan, console)


def _report(plan: Plan, console: Console, is_gated: bool = False) -> tuple[Place, str]:
    path, lead = kind_of(plan.config).report(plan)
    console.print(f"\n{verbatim(lead)}")
    _say_model(plan, plan.config.root, console, is_gated)
    label = "Output" if isinstance(plan.config, GenerateConfig) else "Report"
    console.print(f"[bold]{label}:[/] {verbatim(path)}", soft_wrap=True)
    return path, lead


def _report_rounds(root: Place, console: Console, is_gated: bool = False) -> tuple[Place, str]:
    """The job's page, and the verdict on its result."""
    has_run = (result_run(root) / "config.yaml").exists()
    plan = open_any(root) if has_run else None
    verdict = kind_of(plan.config).report(plan)[1] if plan else ""
    path, lead = write_rounds_report(root)
    console.print(f"\n{verbatim(lead)}\n\n{verbatim(verdict)}".rstrip())
    if plan is not None:
        _say_model(plan, root, console, is_gated)
    console.print(f"[bold]Report:[/] {verbatim(path)}", soft_wrap=True)
    return path, f"{lead}\n{verdict}"


def _say_model(plan: Plan, root: Place, console: Console, is_gated: bool = False) -> None:
    """Where a run's model is, and the commands that use it. `root` is the directory that the user has named."""
    if isinstance(plan.config, RewardConfig) and (trained := committed_stage(root, "train")):
        console.print(f"[bold]Model:[/] {verbatim(trained.folder / 'model')}", soft_wrap=True)
    for label, text in next_steps(plan, root, is_gated) if isinstance(plan.config, RunConfig) else ():
        console.print(f"[bold]{label}:[/] {verbatim(text)}", soft_wrap=True, highlight=False)


def reselect(folder: Place, overrides: list[str], name: str | None, console: Console) -> Place:
    """Select and pair anew from stored scores, in a run of its own that shares the earlier stages' files.

    Returns:
        The new run's folder.

    Raises:
        ArtifactError: the scores are not finished.
        ConfigError: a setting does not fit, would change the sampling or the scores, or asks for new ones.
    """
    plan = reselected(open_plan(folder), overrides, name, console)
    say_source(folder, console)
    _say_name(plan.config, console)
    selecting = stages_of_parts(plan, until="select") or []
    first = tuple(step for step in plan.steps if any(stage.name in selecting for stage in step))
    Pipeline(replace(plan, steps=first), LocalRunner(plan.config.compute), console).run(only=selecting)
    _report(plan, console)
    console.print(f"[bold]Train with it:[/] rayflow run {verbatim(plan.config.root)}", soft_wrap=True)
    return plan.config.root
