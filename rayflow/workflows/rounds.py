"""A job of rounds: sample, train, measure, judge, record, stop. Its parts are in `rayflow.rounds`."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace

from rayflow.config import RunConfig
from rayflow.core.events import emit_all, inform, listening, warn
from rayflow.endpoints.options import endpoints_in
from rayflow.errors import (
    BudgetError,
    BusyError,
    ConfigError,
    DivergedError,
    NothingToLearnError,
    RayflowError,
    StageError,
)
from rayflow.pipeline.checks.capacity_table import disk_warning
from rayflow.pipeline.checks.data import data_warnings
from rayflow.pipeline.checks.dry_run import first_round_note, plan_findings, unchecked_findings
from rayflow.pipeline.checks.preflight import preflight
from rayflow.pipeline.checks.spend import spending_summary
from rayflow.pipeline.command import Command, describe_dry_run, describe_start
from rayflow.pipeline.execute import Pipeline
from rayflow.pipeline.plan import Plan, stages_of_parts
from rayflow.pipeline.progress.monitor import stopwatch
from rayflow.pipeline.residency import MakeRunner, Steps, held_gpus, runners, with_executor
from rayflow.pipeline.stages.drift import POLICY_KL
from rayflow.pipeline.tracking import Tracking
from rayflow.pipeline.user_code.changes import check_code
from rayflow.report import run_report
from rayflow.report.page import PAGE
from rayflow.report.rounds import round_line, write_rounds_report
from rayflow.results.result import result_note
from rayflow.rounds.budget import TimeBudget, verdict_factor
from rayflow.rounds.decisions import why_stop
from rayflow.rounds.estimate import validation_lines, whole_job_lines
from rayflow.rounds.history import SECONDS, Result, Stop
from rayflow.rounds.job_dir import JobDir
from rayflow.rounds.measuring import measure
from rayflow.rounds.new_reward import score_again, set_aside_scores
from rayflow.rounds.renewal import stamp_of
from rayflow.rounds.weights import delete_unused, finish_scaling, has_lost_model, scale_back
from rayflow.training.search import DIVERGED

_OF_SAMPLES = ("sample", "score", "select")
"""The parts that a warm-up lacks. `until` such a part runs the warm-up, and the next round up to that part."""
_WARM_UP = (
    "Round 1 is the warm-up: SFT on the prompts that have a target. The later rounds learn from the reward."
)


def run_rounds(config: RunConfig, command: Command) -> None:
    """Check all rounds, and run them. The command's `only` and `until` apply to the next unfinished round."""
    config = with_executor(config, lambda each: _steps(JobDir(each).checked_plans()))
    job = JobDir(config, command.force)
    first, *later = plans = job.checked_plans()
    sampled = plans[config.rounds.first_sampled - 1]
    wanted = command.stages(sampled)
    if sampled is not first:
        wanted = None if (command.only or command.until) in _OF_SAMPLES else command.stages(first)
    sampled.dependents(name for name in command.force if name not in first.stages)  # refuses an unknown stage
    looked = [] if command.dry_run else preflight(first)
    for plan in later:
        found = preflight(plan)
        looked += found if plan is sampled else []
    steps = _steps(plans)
    with runners(config, steps, command.dry_run) as runner:
        if command.dry_run:
            _describe_dry_run(job, plans, command, wanted)
            return
        describe_start(config)
        emit_all(data_warnings(looked))
        _describe_whole_job(job, plans, with_estimate=False)
        inform(str(config.root / PAGE), label="Progress:")
        # The last part of the last round is the end of the whole job.
        until = None if command.until == "evaluate" else command.until
        RoundLoop(job, runner, held_gpus(config, steps), command.only, until, command.retry_failed).run()
    if any(endpoints_in(config)):
        inform(spending_summary(job.plan(len(job.history.results) or 1).config))


def _steps(plans: Sequence[Plan]) -> Steps:
    return [step for plan in plans for step in plan.steps]


@dataclass
class _Round:
    """The round that is being computed.

    Attributes:
        wanted: the stages that the command runs.
        seconds: gives the time of all commands on it.
        is_last: the command ends with it, because of `only` or `until`.
    """

    plan: Plan
    wanted: Collection[str]
    tracking: Tracking
    seconds: Callable[[], float] = lambda: 0.0
    is_last: bool = False


@dataclass
class RoundLoop:
    """One command on a job of rounds.

    Attributes:
        runner: makes each round's runner.
        held_gpus: see `TimeBudget`.
        only, until: run only this part of the next round, or that round up to this part.
    """

    job: JobDir
    runner: MakeRunner
    held_gpus: float = 0.0
    only: str | None = None
    until: str | None = None
    retry_failed: bool = False

    def run(self) -> None:
        """Run rounds until there is a reason to stop, and evaluate the best one.

        Raises:
            RayflowError: see the stages. The best model so far stays the job's result.
        """
        with self._opened():
            while (stop := self._why_stop()) is None:
                with self._next_round() as round_:
                    try:
                        self._sample_and_train(round_)
                        result = self._measure(round_)
                    except (NothingToLearnError, DivergedError) as error:
                        result = self._without_model(round_, error)
                    except BudgetError as error:
                        stop = self._out_of_budget(error)
                        break
                    if result is not None:
                        self._record(round_, result)
                if round_.is_last and (result is None or self._why_stop() is None):
                    return
            self._give_verdict(stop)

    @contextmanager
    def _opened(self) -> Iterator[None]:
        job, self._has_described = self.job, False
        try:
            with job.opened(self.retry_failed), stopwatch(job.root / SECONDS) as spent:
                self._budget = TimeBudget(
                    job.config, job.history, spent, self.held_gpus, self._verdict_factor
                )
                if job.history.is_rejudging:
                    self._judge_again()
                for number in job.history.results:
                    inform(round_line(job.root, job.history, number))
                delete_unused(job.root, job.history)
                yield
        except (KeyboardInterrupt, RayflowError) as error:
            if job.history.rounds and not isinstance(error, BusyError):
                write_rounds_report(job.root)
            if isinstance(error, KeyboardInterrupt | StageError) and (note := result_note(job.root)):
                inform(f"The job stopped early, and its result is usable. {note}")
            raise

    def _judge_again(self) -> None:
        """The new reward scores each finished round's stored responses, and the rounds are compared again in order."""
        job, history = self.job, self.job.history
        inform("The reward has changed. It judges the finished rounds again.")
        for number, before in history.results.items():
            set_aside_scores(job.plan(number, evaluated=True))
            plan, result = job.plan(number), before
            if not before.untrained:
                round_ = _Round(plan, plan.stages, Tracking(plan))
                score_again(plan, self.runner(plan.config))
                if not (is_lost := has_lost_model(plan.config.root)):
                    self._report(round_)
                earlier = replace(history, rounds=history.rounds[: number - 1])
                result, history.start = measure(plan, history.rounds[number - 1], earlier, job.plan)
                result = replace(
                    result,
                    is_best=result.is_best and not is_lost,
                    is_lost=is_lost,
                    seconds=before.seconds,
                    gpu_hours=before.gpu_hours,
                )
            history.put(replace(history.rounds[number - 1], result=replace(result, stamp=stamp_of(plan))))
        history.is_rejudging = False
        history.write(job.root)
        for number, result in history.results.items():
            if not (result.untrained or result.is_lost):
                _show_judgement(job.plan(number))

    def _verdict_factor(self) -> float:
        job = self.job
        return verdict_factor(job.plan(1, evaluated=True), job.plan(1)) if job.history.is_auto else 0.0

    def _why_stop(self) -> Stop | None:
        job, history = self.job, self.job.history
        is_begun = len(history.rounds) > len(history.results)
        return why_stop(job.config, history, job.prompts, job.limits) or (
            None if is_begun else self._budget.why_stop()
        )

    @contextmanager
    def _next_round(self) -> Iterator[_Round]:
        history = self.job.history
        is_warm_up = history.is_warm_up(len(history.results) + 1)
        if is_warm_up and self.only in _OF_SAMPLES:
            raise ConfigError(
                f"The warm-up is not finished, and has no part '{self.only}'. Use --until {self.only}."
            )
        plan = self.job.begin_round()
        part = (
            None if is_warm_up and self.until in _OF_SAMPLES else stages_of_parts(plan, self.only, self.until)
        )
        if is_warm_up and plan.left():
            inform(_WARM_UP)
        # A stored round that is only judged again is not the next unfinished one.
        is_last = part is not None and bool(plan.left())
        with stopwatch(plan.config.root / SECONDS) as seconds:
            write_rounds_report(self.job.root)
            yield _Round(plan, plan.stages if part is None else part, Tracking(plan), seconds, is_last)

    def _sample_and_train(self, round_: _Round) -> None:
        """Drift comes next, so that a model is scaled back before anything else is spent on it."""
        plan = round_.plan
        finish_scaling(plan)
        measuring = set(plan.dependents(["train"])) - {"train", POLICY_KL}
        stages = [name for name in round_.wanted if name not in measuring]
        self._run(round_, stages, self._budget.checker(plan, round_.seconds))
        while not self.job.history.continues_harm and scale_back(plan, self.runner(plan.config)):
            self._run(round_, [POLICY_KL])

    def _measure(self, round_: _Round) -> Result | None:
        """None if the command runs only a part of the round."""
        job, plan = self.job, round_.plan
        if plan.left(round_.wanted) or self.retry_failed:
            self._run(round_, round_.wanted)
        self._report(round_)
        if plan.left():
            return None
        history = job.history
        result, history.start = measure(plan, history.rounds[len(history.results)], history, job.plan)
        return result

    def _without_model(self, round_: _Round, error: StageError) -> Result:
        """The end of a round that had nothing to train on, or under `auto` diverged. Raises if no model can result."""
        history, config = self.job.history, round_.plan.config
        assert isinstance(config, RunConfig)
        if isinstance(error, DivergedError) and history.is_auto:
            return Result(
                untrained=DIVERGED,
                harm="Its training diverged.",
                failed=[DIVERGED],
                learning_rate=min(config.train.rates, default=0.0),
                target_kl=config.train.target_kl if config.train.is_adaptive else None,
                stay_close=config.train.stay_close,
            )
        if isinstance(error, DivergedError) or history.chosen is None:
            raise error
        self._report(round_)
        return Result(untrained=str(error).partition(" Nothing after ")[0])

    def _out_of_budget(self, error: BudgetError) -> Stop:
        """Without a model there is no result, and without money for its endpoints the job cannot give a verdict."""
        if self.job.history.chosen is None or not self._budget.is_spent:
            raise error
        return Stop("budget", str(error))

    def _record(self, round_: _Round, result: Result) -> None:
        job, history, plan, seconds = self.job, self.job.history, round_.plan, round_.seconds()
        number = len(history.results) + 1
        gpu_hours = self._budget.gpu_hours_of(plan, seconds)
        result = replace(result, stamp=stamp_of(plan), seconds=seconds, gpu_hours=gpu_hours)
        history.put(replace(history.rounds[number - 1], result=result))
        history.write(job.root)
        _show_judgement(plan)
        delete_unused(job.root, history)
        left = "" if self._why_stop() else self._budget.time_left()
        inform(f"{round_line(job.root, history, number)} {left}".strip())

    def _give_verdict(self, stop: Stop) -> None:
        """Under `auto`, this is the only use of the evaluation prompts."""
        job, history, number = self.job, self.job.history, self.job.history.chosen
        if number is None:
            raise StageError(
                f"No round of {job.root} has a model, because every training diverged. Try a lower "
                "train.learning_rate, or train.precision: float32."
            )
        if history.is_auto:
            if (self.only or self.until) not in (None, "evaluate"):
                return
            plan = job.evaluated_plan(number)
            round_ = _Round(plan, plan.stages, Tracking(plan))
            if plan.left() or self.retry_failed:
                inform(f"Evaluating round {number}.")
                write_rounds_report(job.root)
                # A recovered training row would restart a training that later rounds have continued.
                self._run(round_, set(plan.stages) - set(job.plan(number).stages))
            self._report(round_)
        history.stop, history.delivered = stop, sorted({*history.delivered, number})
        history.write(job.root)

    def _run(self, round_: _Round, stages: Collection[str], check: Callable[[], None] = lambda: None) -> None:
        plan = round_.plan
        pipeline = Pipeline(plan, self.runner(plan.config), is_summarized=True, check_budget=check)
        is_quiet, self._has_described = self._has_described, True
        with listening(round_.tracking.listen):
            pipeline.run((), stages, self.retry_failed, self.job.shared(plan), quiet=is_quiet)

    def _report(self, round_: _Round) -> None:
        """The report brings the model's card and prompt format, so a model is usable once its round is recorded."""
        run_report.report(round_.plan)
        round_.tracking.finish()


def _describe_dry_run(
    job: JobDir, plans: Sequence[Plan], command: Command, wanted: Collection[str] | None
) -> None:
    first, *later = plans
    inform(first_round_note(job.config.rounds.num))
    inform(_WARM_UP if job.history.has_warm_up else "")
    command = replace(command, force=[name for name in command.force if name in first.stages])
    # If the first round is redone, the later rounds start again anyway.
    if not job.history.is_auto and not check_code(first, command.force).redo:
        for plan in later:
            warn(check_code(plan).message)
    describe_dry_run(job.plan(1, evaluated=True) if job.history.rounds else first, command, wanted)
    if (
        job.history.has_warm_up and len(job.history.rounds) < 2
    ):  # a begun round has another model than this plan
        emit_all(plan_findings(later[0]))
    _describe_whole_job(job, plans, with_estimate=True)
    emit_all(unchecked_findings(first))


def _describe_whole_job(job: JobDir, plans: Sequence[Plan], with_estimate: bool) -> None:
    estimate, disk = whole_job_lines(job.config, job.history, plans)
    for line in (*validation_lines(job.config, job.history), *(estimate if with_estimate else ())):
        inform(line)
    warn(disk_warning(plans[0], disk))


def _show_judgement(plan: Plan) -> None:
    """A round's report is written before the job has judged the round, and again with the outcome and the time."""
    run_report.write_report(run_report.collect(plan), plan.config.root)
