"""One night, whole: the table, the training, the model's promotion, its deployment, and the entry in the history.

Every step first looks at what is stored. So a night that was killed anywhere is resumed by the next call, for the same
day or for a later one.
"""

from __future__ import annotations

import shlex
import time
from contextlib import suppress
from dataclasses import asdict, replace
from typing import Any

from rayflow.config import override
from rayflow.config.refresh import PromoteOptions, RefreshConfig, checked_date
from rayflow.core import formatting as words
from rayflow.core.events import Notice, emit, inform, warn
from rayflow.errors import STORAGE_ERRORS, BucketError, BudgetError, BusyError, ConfigError, RayflowError
from rayflow.migrate.door import migrate
from rayflow.models.resolve import check_model_folder
from rayflow.pipeline.checks.cluster_gpus import ask_cluster
from rayflow.redaction import hide
from rayflow.results.data_versions import with_data_versions
from rayflow.results.held_out_reading import with_training_reading
from rayflow.results.rated_models import raters_objection
from rayflow.results.stored_config import kept_defaults
from rayflow.runtime.signals import exit_code, stoppable
from rayflow.workflows.refresh import history
from rayflow.workflows.refresh.announce import announce, announced_night
from rayflow.workflows.refresh.days import config_of_day
from rayflow.workflows.refresh.dry_run import describe_dry_run
from rayflow.workflows.refresh.execute import Outcome, Refresh
from rayflow.workflows.refresh.folder import RefreshFolder
from rayflow.workflows.refresh.health import health_of, ratings_warnings, service_warning
from rayflow.workflows.refresh.history import Entry, ModelResult, Recorder, Status, TableResult, in_service
from rayflow.workflows.refresh.model.deploy import (
    DeployError,
    check_hook,
    deploy,
    read_deployment,
    store_deployment,
)
from rayflow.workflows.refresh.model.gate import ModelRecord, read_model, store_model
from rayflow.workflows.refresh.model.rollback import due_rollback
from rayflow.workflows.refresh.model.serving import (
    Pointer,
    is_stored,
    pointer_for,
    put_in_service,
    required_pointer,
    store_pointer,
    successor,
)
from rayflow.workflows.refresh.model.start import with_trained_model
from rayflow.workflows.refresh.model.training import Training
from rayflow.workflows.refresh.retention import clean_models, is_model_removed, is_run_gone
from rayflow.workflows.refresh.reward.feedback import FeedbackStep
from rayflow.workflows.refresh.reward.serving import read_checks, with_served_reward
from rayflow.workflows.refresh.table.held_out import with_held_out_pool, without_deleted
from rayflow.workflows.refresh.text import health_text

HELD_BACK = 3
"""Exit code of a night whose table version, or whose model, did not pass its gate."""


def run_night(
    config: RefreshConfig,
    date: str | None,
    *,
    dry_run: bool = False,
    retry_failed: bool = False,
    recompute: bool = False,
) -> Entry:
    """Run the night of a day; of today in UTC if `date` is None.

    Args:
        config: what to do.
        date: ISO.
        dry_run: only check, and print the plan.
        retry_failed: compute the failed prompts again although the day is done.
        recompute: compute the day's rows again although it is done.

    Returns:
        The night's entry in the history. A version or a model that is held back is a result, with `exit_code` 3.

    Raises:
        BusyError: another process is at it; exit code 75.
        RayflowError: the failure is in the history, what was finished is kept, and another call resumes.
    """
    return Night(config, date, dry_run, retry_failed, recompute).run()


class Night:
    """See `run_night`. Its `entry` is also there after `run` has raised an error."""

    def __init__(
        self,
        config: RefreshConfig,
        date: str | None,
        dry_run: bool = False,
        retry_failed: bool = False,
        recompute: bool = False,
    ) -> None:
        if retry_failed and recompute:
            raise ConfigError("--recompute also recomputes the failed prompts: omit --retry-failed.")
        self._config, self._date = config, checked_date(date)
        self._dry_run, self._retry_failed, self._recompute = dry_run, retry_failed, recompute
        self._folder = RefreshFolder(config.root)
        self._recorder = Recorder(self._folder, self._date, config.refresh.lease_seconds)
        self._deploy_error: DeployError | None = None

    @property
    def entry(self) -> Entry:
        """How far the night has come."""
        return self._recorder.entry

    def run(self) -> Entry:
        """See `run_night`."""
        with (
            announced_night(self._config, self._date, self._dry_run) as announced,
            stoppable(),
        ):
            try:
                with self._recorder.beating():
                    self._run()
            except (Exception, KeyboardInterrupt) as error:
                self._record_failure(error)
                raise
            finally:
                announced.entry = self.entry
        return self.entry

    def _run(self) -> None:
        """The night's steps. Their methods follow in this order, and then those that keep its entry."""
        self._open()
        folder, promote = self._folder, self._config.refresh.promote
        pointer = None if promote is None else pointer_for(folder, self._config.model)
        if self._config.refresh.feedback is not None:
            self._check_reward()
        if self._dry_run:
            describe_dry_run(self._refresh(pointer), pointer)
            self._recorder.update(status="dry_run", exit_code=0, finished=time.time())
            return

        # The model in service samples tonight's rows, so an earlier night's rollback and deployment come first.
        if promote is not None and pointer is not None:
            if self._roll_back(pointer):
                pointer = pointer_for(folder, self._config.model)
            pointer = self._settle_service(promote, pointer)

        version = self._refresh_table(self._refresh(pointer))

        if version is not None and promote is not None:
            self._train_and_promote(promote)
            self._roll_back(required_pointer(folder), deploys=True)
        elif version is not None and self._config.refresh.train:
            self._train(version)

        if self._recorder.is_started:
            self._report_killed_nights()  # one on another machine has been silent for long enough by now
        self._finish()

    def _open(self) -> None:
        """Settle tonight's configuration, and check the table's directory and the deploy hook."""
        folder = self._folder
        migrate(folder.root)
        if (begun := folder.last_config) and (kept := kept_defaults(self._config, begun)):
            self._config = override(self._config, kept)
        config = with_data_versions(with_trained_model(self._config, warn), None)
        # The table step reads a test file too, to keep its prompts out of training.
        config = self._config = with_training_reading(config)
        inform(f" {config.root}", label=f"{config.name}, {self._date}")
        folder.check()
        if not self._dry_run:
            self._report_killed_nights()
        if config.refresh.promote is not None:
            check_hook(config.refresh.promote)

    def _check_reward(self) -> None:
        """A day that is done keeps the reward that scored it. Ratings that come later wait for the next night."""
        folder = self._folder
        step = FeedbackStep(self._config, folder, self._date)
        if folder.day(self._date) is None:
            if step.has_work and not self._dry_run:
                self._enter("reward")
                ask_cluster(self._config.compute)
                with folder.locked(self._date):
                    step.run()
            for warning in step.warnings:
                warn(warning)
            self._add_warnings(*step.warnings)
            # An earlier call for this day may have made the check.
            for check in [each for each in read_checks(folder) if each.date == self._date][-1:]:
                inform(" ".join(check.sentences))
                self._recorder.update(reward=asdict(check) | {"sentences": check.sentences})
        self._config = with_served_reward(self._config, folder)

    def _roll_back(self, pointer: Pointer, deploys: bool = False) -> bool:
        """Take a model out of service that is clearly worse. Returns whether there was one."""
        folder = self._folder
        if due_rollback(folder, pointer) is None:
            return False
        self._enter("promotion")
        with folder.locked("a rollback", "serving") as serving:
            before = required_pointer(folder)
            if (rollback := due_rollback(folder, before)) is not None:  # a person may have been faster
                message = (
                    f"Rolled back from model {before.version} to model {rollback.model.version}. {rollback.reason} New "
                    f"models wait until `rayflow table {shlex.quote(str(folder.root))} --promote-model --version N` "
                    "names one."
                )
                check_model_folder(rollback.model.location(folder))
                serving.check()
                pointer = put_in_service(folder, before, rollback.model, "rollback")
                self._recorder.update(rolled_back=message, **in_service(folder))
                warn(message)
                self._add_warnings(message)
                if deploys:
                    self._deploy(pointer)
        return True

    def _settle_service(self, options: PromoteOptions, pointer: Pointer) -> Pointer:
        """Write the pointer and the hook's settings where they differ, and run a hook that is still due."""
        folder, hook = self._folder, read_deployment(self._folder)
        if is_stored(folder, pointer) and hook.configured(options) == hook and not hook.is_due(pointer):
            return pointer
        folder.create(self._config.name)
        with folder.locked("deployment", "serving"):
            pointer = pointer_for(folder, self._config.model)
            if not is_stored(folder, pointer):
                store_pointer(folder, pointer)
            store_deployment(folder, read_deployment(folder).configured(options))
            self._deploy(pointer)
        if (
            self.entry.deploy == "deployed"
            and pointer.by == "gate"
            and (known := read_model(folder, pointer.version))
        ):
            self._recorder.update(
                model=known.result
            )  # the night that promoted it has only reported its failure
        return pointer

    def _deploy(self, pointer: Pointer) -> None:
        """A failure does not stop the night's other work; it ends the night with exit code 1."""
        if not read_deployment(self._folder).is_due(pointer):
            return
        self._enter("deploy")
        try:
            deploy(self._folder, pointer)
            self._deploy_error = None
        except DeployError as error:
            self._deploy_error = error
        self._recorder.update(deploy="deployed" if self._deploy_error is None else "failed")

    def _refresh(self, pointer: Pointer | None) -> Refresh:
        return Refresh(self._config, self._date, self._retry_failed, self._recompute, pointer)

    def _refresh_table(self, refresh: Refresh) -> int | None:
        """Returns the version to train on; None if it was held back, or there is none."""
        if (version := refresh.done_version()) is not None:
            refresh.say_later_edits()
            done = Outcome(True, version, already=True)
        else:
            self._enter("table")
            ask_cluster(self._config.compute)
            self._add_warnings(*refresh.request.days.warnings)
            done = refresh.run()
            self._add_warnings(*filter(None, [refresh.edit]), *refresh.warnings, *done.warnings)
        self._tell_of_table(done)
        if done.version is None:
            return None
        record = self._folder.record(done.version)
        is_new = not done.unchanged and record.date == self._date if done.already else not done.unchanged
        table = TableResult.of(
            record, "held_back" if not done.promoted else "promoted" if is_new else "unchanged"
        )
        report = None if done.report is None else str(done.report)
        self._recorder.update(table=table, reasons=() if done.promoted else done.reasons, report=report)
        return done.version if done.promoted else None

    def _tell_of_table(self, done: Outcome) -> None:
        if done.already:
            inform(f"Already done: version {done.version}.")
        elif done.version is None:
            inform("Nothing has changed: the table has no prompts yet.")
        elif done.unchanged:
            inform(f"Nothing has changed: version {done.version} stays.")
        elif done.promoted:
            emit(Notice(f"version {done.version}.", "success", label="Released"))
        else:
            warn(f"version {done.version} was written, readers do not get it.", label="Held back:")
            self._list(done.reasons)
            inform(
                f"The next refresh recomputes its rows. `rayflow table {self._folder.root} --version "
                f"{done.version}` with --promote releases them as they are, and with --discard drops "
                "them."
            )
        if done.report is not None:
            inform(str(done.report), label="Report:")

    def _train_and_promote(self, options: PromoteOptions) -> None:
        """One night at a time, so that each trains from the model that the night before has promoted."""
        folder = self._folder
        with folder.locked(f"training for {self._date}", "training") as lock:
            version, pointer = folder.latest, required_pointer(folder)
            assert version is not None
            if pointer.find(version) is not None or is_model_removed(folder, version):
                self._say_no_training(version, pointer, options)
                return
            training = Training(self._config_of(version), folder, version, pointer)
            if self._has_no_rows(training):
                return
            is_trained_now, known = self._run_training(training), read_model(folder, version)
            result = training.result(options)
            if pointer.by == "rollback":
                held = (
                    "The model in service was rolled back, so new models wait for a person. To lift that, run "
                    f"`rayflow table {folder.root} --promote-model --version N`: {version} is the new model, and "
                    f"{pointer.version} the current one."
                )
                result = replace(result, status="held_back", reasons=(held, *result.reasons))
            if (
                not is_trained_now
                and known
                and known.date != self._date
                and known.result.reasons
                and result.reasons
            ):
                inform(
                    f"Model {version} was held back on {known.date}, and there is nothing new to train on."
                )
                return
            self._enter("promotion")
            with folder.locked(f"promotion of model {version}", "serving") as serving:
                lock.check()
                serving.check()
                self._promote(result, pointer)
                self._clean_models()

    def _say_no_training(self, version: int, pointer: Pointer, options: PromoteOptions) -> None:
        inform(f"Version {version} has already been trained on. Model {pointer.version} stays in service.")
        could_resample = self._config.source == "sampled" and not (
            options.resample or self._config.has_teacher
        )
        if self._recorder.is_started and could_resample and self.entry.model is None:
            inform(
                "To train without new prompts, set refresh.promote.resample, which samples old prompts again."
            )

    def _promote(self, result: ModelResult, compared_with: Pointer) -> None:
        """The verdict is stored first and the pointer changed second, so the pointer never names an unjudged model."""
        folder, version = self._folder, result.version
        pointer, overtaken = required_pointer(folder), list(filter(None, [raters_objection(result.path)]))
        if pointer.change != compared_with.change:
            overtaken.append(f"Model {pointer.version} was put in service while this one was trained.")
        if folder.state_of(version) in ("rolled_back", "discarded") or self._was_discard_since(version):
            overtaken.append(
                f"Rows of version {version} were withdrawn while this model was trained on them."
            )
        if overtaken:
            result = replace(result, status="held_back", reasons=(*overtaken, *result.reasons))
        store_model(folder, ModelRecord(self._date, result))
        if result.status == "held_back":
            self._recorder.update(model=result, reasons=result.reasons)
            warn(f"model {version}. Model {pointer.version} stays in service.", label="Held back:")
            self._list(result.reasons)
            return
        base = result.training.base if result.training else None
        pointer = put_in_service(
            folder, pointer, successor(folder, pointer, version, result.path, base), "gate"
        )
        self._recorder.update(model=result, **in_service(folder))
        emit(Notice(f"model {version}: {pointer.exported}", "success", label="Promoted"))
        self._deploy(pointer)

    def _was_discard_since(self, version: int) -> bool:
        return any(
            each["by"] == "discard" for later, each in self._folder.promoted().items() if later > version
        )

    def _train(self, version: int) -> None:
        """Without `refresh.promote` nothing acts on the result, but a worse model is reported."""
        if is_run_gone(self._folder, version):
            inform(f"Retention has removed the model of version {version}, or its rows were deleted.")
            return
        training = Training(self._config_of(version), self._folder, version)
        if self._has_no_rows(training):
            return
        is_trained_now = self._run_training(training)
        result = training.result(None)
        inform(str(training.model), label="Policy:")
        if result.reasons:
            warn(
                f"Warning: this policy is worse than its baseline. {' '.join(result.reasons)} Set "
                "refresh.promote to make such a refresh end with exit code 3."
            )
        if is_trained_now or not self._recorder.is_started:
            self._recorder.update(model=result, reasons=result.reasons)
        if is_trained_now:
            self._clean_models()

    def _config_of(self, version: int) -> RefreshConfig:
        """By the version's own day, so that a later night resumes its training with the same held-out prompts."""
        config = with_training_reading(
            config_of_day(self._config, self._folder.record(version).date or self._date)
        )
        if self._config.pools_held_out:
            config = with_held_out_pool(config, self._folder, version)
        return without_deleted(config, self._folder, version)

    def _has_no_rows(self, training: Training) -> bool:
        if is_empty := training.plan.rows.ids == frozenset():
            inform("No new row has anything for the loss to learn from, so no model is trained.")
        return is_empty

    def _run_training(self, training: Training) -> bool:
        """Returns whether there was anything to do."""
        if training.is_done and not self._retry_failed:
            return False
        self._enter("training")
        if warning := training.warning():
            warn(warning)
            self._add_warnings(warning)
        training.run(self._retry_failed)
        return True

    def _clean_models(self) -> None:
        if removed := clean_models(self._folder, self._config):
            inform(f"Retention removed {words.count(len(removed), 'old model')}.")

    def _finish(self) -> None:
        if self._deploy_error is not None:
            raise self._deploy_error
        entry, promote = replace(self.entry, **in_service(self._folder)), self._config.refresh.promote
        results = {each.status for each in (entry.table, entry.model) if each is not None}
        status: Status = "unchanged"
        if "held_back" in results:
            status = "held_back"
        elif "promoted" in results:
            status = "promoted"
        of_service = service_warning(entry).replace("DIRECTORY", shlex.quote(str(self._folder.root)))
        alerts = [*filter(None, [of_service]), *ratings_warnings(entry)]
        for alert in alerts:
            warn(alert)
        self._recorder.update(
            status=status,
            health=health_of(entry, None if promote is None else promote.stalled_after),
            warnings=(
                *entry.warnings,
                *(entry.model.warnings if entry.model else ()),
                *alerts,
            ),
            exit_code=HELD_BACK if status == "held_back" else 0,
            finished=time.time(),
            repeated=not self._recorder.is_started,
            **in_service(self._folder),
        )
        if text := health_text(self.entry):
            inform(text)

    def _enter(self, phase: history.Phase) -> None:
        """Note that there is work to do. A call that finds none leaves no entry."""
        self._recorder.update(phase=phase)
        if not self._recorder.is_started:
            self._folder.create(self._config.name)
            self._recorder.start()
            announce(self._config, self._folder, self.entry)

    def _report_killed_nights(self) -> None:
        for entry in history.killed_nights(self._folder):
            warn(f"The refresh of {entry.date} did not finish. {entry.reasons[0]}")
            announce(self._config, self._folder, entry)
            history.store(self._folder, entry)  # afterwards: a kill in between tells twice, not never

    def _add_warnings(self, *warnings: str) -> None:
        self._recorder.update(warnings=(*self.entry.warnings, *warnings))

    def _record_failure(self, error: BaseException) -> None:
        status: Status = "failed"
        if isinstance(error, KeyboardInterrupt):
            status, code, reason = (
                "stopped",
                exit_code(error),
                "Stopped by a signal. The next refresh resumes its work.",
            )
        elif isinstance(error, RayflowError):
            status = (
                "busy"
                if isinstance(error, BusyError)
                else "stopped"
                if isinstance(error, BudgetError)
                else status
            )
            code, reason = error.exit_code, str(error)
        else:
            code, reason = 1, hide(f"{type(error).__name__}: {error}")[:2000]
        others = [] if self._deploy_error in (None, error) else [str(self._deploy_error)]
        reasons = (reason, *others, *self.entry.reasons)
        ended: dict[str, Any] = {
            "status": status,
            "health": None if status == "busy" else "problem",
            "exit_code": code,
            "reasons": reasons,
            "finished": time.time(),
        }
        self._recorder.entry = replace(self.entry, **ended)
        if self._dry_run or isinstance(
            error, BucketError
        ):  # a second wait for the bucket would delay the message
            return
        with suppress(*STORAGE_ERRORS):  # the night's own error is the one to report
            if not self._recorder.is_started:
                self._folder.create(self._config.name)
            self._recorder.update(**in_service(self._folder))
            self._recorder.start()

    def _list(self, reasons: tuple[str, ...]) -> None:
        for reason in reasons:
            inform(f"  {reason}")
