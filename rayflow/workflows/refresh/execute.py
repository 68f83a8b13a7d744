"""The table's part of a night: plan, compute, write, judge, promote, clean up. Safe to kill and to repeat."""

from __future__ import annotations

import time
from dataclasses import dataclass, replace
from functools import cached_property, partial
from itertools import chain
from typing import Any

from rayflow.config.refresh import INITIAL_DAY, RefreshConfig
from rayflow.core import formatting as words
from rayflow.core.events import emit_all, inform, warn
from rayflow.errors import ConfigError
from rayflow.pipeline.checks.data import data_warnings
from rayflow.pipeline.execute import Pipeline, make_runner
from rayflow.pipeline.plan import Plan
from rayflow.pipeline.reuse import fill_samples
from rayflow.report.job import FailureCount, failures_of
from rayflow.sources.base import OTHER_SPLIT, UNANSWERED
from rayflow.sources.read import DROPPED
from rayflow.storage.lock import Claim
from rayflow.storage.paths import Place
from rayflow.workflows.refresh.checks import check_source, warnings_of
from rayflow.workflows.refresh.corrections import has_changed
from rayflow.workflows.refresh.days import config_of_day, days_to_read, listed
from rayflow.workflows.refresh.folder import RefreshFolder, VersionRecord
from rayflow.workflows.refresh.model.serving import INITIAL, Pointer, is_new_base
from rayflow.workflows.refresh.pages.page import RefreshOutcome, write_report
from rayflow.workflows.refresh.retention import clean, is_model_removed
from rayflow.workflows.refresh.table.carry_over import base_of, maker_of
from rayflow.workflows.refresh.table.changes import (
    Attempt,
    Base,
    Request,
    begin,
    rows_of,
)
from rayflow.workflows.refresh.table.code_revisions import CodeRevisions
from rayflow.workflows.refresh.table.delta import PreferenceTable, new_rows
from rayflow.workflows.refresh.table.gate import AttemptFacts, Findings, Service, examine
from rayflow.workflows.refresh.table.held_out import store_held_out
from rayflow.workflows.refresh.table.known_rows import COLUMNS, PROMPT
from rayflow.workflows.refresh.table.prompt_keys import PromptKeys
from rayflow.workflows.refresh.table.recipe import (
    Recipe,
    check_rows,
    checked_plan,
    data_plan,
    needs_of_reward,
    policy_identity,
    recipe_of,
    settings_of,
)
from rayflow.workflows.refresh.table.rescore import rescored_changes
from rayflow.workflows.refresh.table.stored_samples import stored_rows, with_policies

_KEEP_RESPONSES = frozenset({"reward", "selection", PROMPT, COLUMNS})
"""Reasons to compute a row again that leave its responses valid."""


@dataclass(frozen=True)
class Outcome:
    """How a refresh ended.

    Attributes:
        promoted: whether readers have the day's version.
        version: its number; None while the table has no rows and the day brings none.
        already: whether that was so before.
        unchanged: whether the table was up to date without a new version.
        reasons: why it was held back.
        report: the page; None if nothing was done.
        warnings: about checks that were waived although the rows did not get better.
    """

    promoted: bool
    version: int | None
    already: bool = False
    unchanged: bool = False
    reasons: tuple[str, ...] = ()
    report: Place | None = None
    warnings: tuple[str, ...] = ()


class Refresh:
    """The table's part of one night.

    Args:
        config: what was asked for, with `{date}` still in its paths.
        date: the day it is made for, ISO.
        retry_failed: compute the prompts that failed, also if the day is done.
        recompute: compute the day's rows again, also if it is done.
        pointer: names the model that samples; None without `refresh.promote`.

    Attributes:
        edit: after `run`, a sentence on the user's code if it has changed since the last refresh.
        warnings: after `run`, those about the settings and the data.
    """

    def __init__(
        self,
        config: RefreshConfig,
        date: str,
        retry_failed: bool = False,
        recompute: bool = False,
        pointer: Pointer | None = None,
    ) -> None:
        self._retry_failed = retry_failed
        self._recompute = recompute
        self._reuses_samples = retry_failed
        self.edit = ""
        self.warnings: list[str] = []
        self._undated = config
        self._pointer = pointer
        self.config = config_of_day(config, date).model_copy(
            update={"model": pointer.model} if pointer else {}
        )
        self._date = date
        self.folder = RefreshFolder(config.root)
        self.table = PreferenceTable(self.folder.table)

    @cached_property
    def request(self) -> Request:
        """What this night asks of the table.

        Raises:
            ConfigError: the day cannot be computed again.
            DataError: its data is missing.
        """
        check_source(self._undated, self.folder)
        last, promote = self.folder.last_day, self.config.refresh.promote
        is_snapshot = (
            self.config.refresh.missing == "drop" and self.config.prompts.train != self._undated.prompts.train
        )
        if self._recompute and is_snapshot and last is not None and self._date < last:
            raise ConfigError(
                f"--recompute: with missing: drop the table mirrors one day's data, so {self._date} would replace "
                f"{last}. Recompute that day, or roll back: rayflow table {self.folder.root} --rollback."
            )
        is_repair = (self._retry_failed or self._recompute) and self.folder.day(self._date) is not None
        lineage = [] if self._pointer is None else self._pointer.lineage()
        return Request(
            date=self._date,
            days=days_to_read(self._undated, self._date, self.folder, not is_repair, self._recompute),
            recompute=self._recompute,
            earlier_policies=frozenset(policy_identity(each.digest) for each in lineage[1:]),
            resample=0.0 if promote is None or is_repair else promote.resample,
            pools_held_out=self._undated.pools_held_out,
        )

    def checked_plan(self) -> Plan:
        """All that the night may do, after its preflight; says which days are read."""
        days = self.request.days
        source, promote = next(iter(days.sources.values()), None), self.config.refresh.promote
        # What is checked of `model` is above all whether it can be trained.
        is_from_base = self._has_new_base or (promote and promote.start_from == "base")
        start = self._undated.model if is_from_base else self.config.model
        plan, looked = checked_plan(self.config.model_copy(update={"model": start}), source)
        emit_all(data_warnings(looked))
        for warning in days.warnings:
            warn(warning)
        self._warn(*warnings_of(self._undated))
        if skipped := [each for each in days.skipped if each != INITIAL_DAY and not self.folder.day(each)]:
            inform(f"Catching up on {listed(skipped)}: skipped, held back or rolled back.")
        if self._has_new_base:
            warn(
                f"The base model is now {start}. Each night trains it on the entire table, until it beats the model "
                "in service."
            )
        if self._date not in days.sources:
            inform(f"The data of {self._date} is empty.")
        return plan

    def settings(self) -> dict[str, dict[str, Any]]:
        """What today's rows are made of (see `settings_of`)."""
        return settings_of(self.config)

    def run(self) -> Outcome:
        """Bring the day to its committed state, in a directory that `RefreshFolder.create` has made.

        Raises:
            BusyError: somebody else is at it.
            LeaseError: somebody else took over.
            RayflowError: see the stages; running again goes on from there.
        """
        self.checked_plan()
        settings = self.settings()
        with self.folder.locked(self._date) as lock:
            if (version := self.done_version()) is not None:  # just before the lock was taken
                return Outcome(True, version, already=True)
            code = self.checked_code(settings)
            code.store()
            self.edit = code.summary
            self.table.create()
            base = self.base()
            is_paid = any(source.is_endpoint for source in self.config.sample.resolved_sources)
            if self.request.pools_held_out:
                trained = PromptKeys(self.config, base.latest or 0)
                self._warn(*store_held_out(self._undated, self.folder, self.request.days, trained))
            attempt, told = begin(self.folder.attempts, self.request, base, code.settings, self.config)
            keeps_responses = not _KEEP_RESPONSES.isdisjoint(attempt.counts["todo"])
            self._reuses_samples = (
                self.config.selects
                and not self._recompute
                and (self._retry_failed or code.was_edited or base.rescores or is_paid or keeps_responses)
            )
            self._warn_of_removals(attempt)
            for text in filter(None, (told, sentence(attempt.counts))):
                inform(text)
            outcome = self._finish(attempt, base, lock)
            if self.request.pools_held_out or (self.config.selects and self.config.refresh.missing == "keep"):
                PromptKeys(self.config, self.table.head).update()
            self._clean()
            return outcome

    def done_version(self) -> int | None:
        """The day's version if nothing is to be done for the day; else None."""
        is_open = self._retry_failed or self._recompute or has_changed(self._undated, self.folder, self._date)
        return None if is_open or self._needs_version else self.folder.day(self._date)

    @cached_property
    def _has_new_base(self) -> bool:
        return self._pointer is not None and is_new_base(self._pointer, self._undated.model)

    @cached_property
    def _needs_version(self) -> bool:
        """A model has the number of its table version, so a new base model needs a version without a model."""
        latest, last_day = self.folder.latest, self.folder.last_day if self._has_new_base else None
        if self._pointer is None or latest is None or last_day is None or self._date < last_day:
            return False
        return self._pointer.find(latest) is not None or is_model_removed(self.folder, latest)

    def _warn(self, *warnings: str) -> None:
        for warning in warnings:
            warn(warning)
        self.warnings += warnings

    def _warn_of_removals(self, attempt: Attempt) -> None:
        folder = self.folder
        if self.config.refresh.missing == "keep" and (gone := attempt.counts["gone"]):
            self._warn(
                f"This version drops {words.count(gone, 'stored row')}: changed or removed in a file, discarded, or "
                f"now held out. To erase a row from old versions too: rayflow table {folder.root} --delete TEXT."
            )
        unlisted = [day for day in self.request.replaced_days if "size" in folder.day_record(day)]
        if unlisted and self.config.source != "given":
            self._warn(
                f"The table has no list of the rows of {listed(unlisted)}, so rows that were removed from that data "
                f"stay. To remove a row: rayflow table {folder.root} --delete TEXT."
            )

    def say_later_edits(self) -> None:
        """Say if the user's code has been edited since the day was done."""
        if self.folder.latest is not None and (settings := self.folder.record(self.folder.latest).settings):
            unrevised = {
                part: {key: value for key, value in each.items() if key != "code_revision"}
                for part, each in settings.items()
            }
            if summary := CodeRevisions.of(self.folder.root, unrevised, "ignore").summary:
                warn(f"{summary} This day is done; the next refresh applies the change.")

    def checked_code(self, settings: dict[str, dict[str, Any]]) -> CodeRevisions:
        """Compare the user's code with the last refresh's, and say what has changed. Nothing is written.

        Raises:
            ArtifactError: the code has changed, and the refresh is to stop.
            ConfigError: a day that is done cannot be retried.
        """
        code = CodeRevisions.of(self.folder.root, settings, self.config.on_code_change)
        if self._retry_failed and (version := self.folder.day(self._date)) is not None:
            self._check_retry(version, recipe_of(code.settings, self.folder.fingerprints))
        if told := code.checked():
            warn(told)
        return code

    def _check_retry(self, version: int, recipe: Recipe) -> None:
        if (last := self.folder.last_day) != self._date:
            raise ConfigError(
                f"--retry-failed: {self._date} is done, and the table has moved on to {last}. Retry that day: "
                f"--date {last}."
            )
        before = Recipe(**self.folder.record(version).recipe)
        if before.identity()["policy"] in self.request.earlier_policies:
            before = replace(before, policy=recipe.policy)
        if (part := recipe.changed_part(before)) in ("policy", "sampling"):
            raise ConfigError(
                f"--retry-failed: the {part} has changed since version {version}, so all prompts would be sampled "
                "again. Retry with the settings of that version, or leave the change to the next day's refresh."
            )

    def base(self) -> Base:
        """What the table has."""
        return base_of(self.folder, self.table, self._date)

    def _finish(self, attempt: Attempt, base: Base, lock: Claim) -> Outcome:
        """Compute, write, judge, promote: whatever of it has not been done yet."""
        plan = data_plan(self.config, attempt.run, attempt.todo) if attempt.num_todo else None
        written = self.table.written(attempt.name)
        is_unchanged = attempt.changes_nothing and not self._needs_version
        if is_unchanged and not base.head:
            attempt.finish({"version": None, "passed": True})
            return Outcome(True, None, unchanged=True)
        if written is None and plan is not None:
            self._compute(attempt, base, plan)
            is_unchanged = self._has_recovered_nothing(attempt, plan)
        if written is None:
            written = self.table.head if is_unchanged else self._write(attempt, plan, lock)
        before = self.folder.promoted()
        if is_unchanged and written in before:
            attempt.finish_days(self.folder, written)
            attempt.finish({"version": written, "passed": True})
            return Outcome(True, written, unchanged=True)
        failures = failures_in(plan)
        baseline = max((v for v in before if v < written), default=None)
        found = examine(
            self.folder,
            written,
            None if baseline is None else self.folder.record(baseline),
            self.config.gate,
            self._tried(attempt, written),
        )
        record = self._record(attempt, written, found)
        self.folder.write_record(record)
        promoted = record.passed or written in before
        if promoted:
            lock.check()
            self.folder.promote(written, by="gate")
        for note in dict.fromkeys(verdict.note for verdict in found.verdicts if verdict.note):
            inform(f"Drift beyond the gate's limits is accepted: {note}.")
        page = write_report(
            self.config, self.folder, RefreshOutcome(record, found, plan, failures), attempt.folder
        )
        attempt.finish({"version": written, "passed": promoted})
        if promoted:
            attempt.finish_days(self.folder, written)
        return Outcome(promoted, written, reasons=tuple(record.reasons), report=page, warnings=found.warnings)

    def _compute(self, attempt: Attempt, base: Base, plan: Plan) -> None:
        pipeline = Pipeline(plan, make_runner(plan.config))
        # Only an attempt that is gone on with has failed rows of its own.
        retry_failed = (
            self._retry_failed and plan.artifacts["sample" if self.config.selects else "encode"].exists
        )
        if self._reuses_samples:
            pipeline.run(only=["prompts"])
            if reused := fill_samples(plan, partial(stored_rows, attempt, base, self.request)):
                inform(f"The responses to {words.count(reused, 'prompt')} are reused.")
        pipeline.run(retry_failed=retry_failed)
        check_rows(plan.artifacts["prompts"].manifest().num_rows, attempt.num_todo)

    def _has_recovered_nothing(self, attempt: Attempt, plan: Plan) -> bool:
        """Whether a retry of a day that is done would write the same rows as a new version, to be trained on again."""
        head = self.table.head
        if self.folder.day(self._date) != head or plan.artifacts[plan.steps[-1][-1].name].manifest().num_rows:
            return False
        return not attempt.counts["restored"] and attempt.counts["carried"] == self.table.num_rows(head)

    def _write(self, attempt: Attempt, plan: Plan | None, lock: Claim) -> int:
        """Make a version of what was computed; returns its number."""
        rows = iter(())
        if plan is not None:
            rows = new_rows(plan.artifacts, attempt.contents(), attempt.recipe, self._date, attempt.name)
            if earlier := attempt.earlier_policies():
                rows = (with_policies(each, earlier) for each in rows)
        restored = attempt.restored()
        if restored:
            rows = chain(rows_of(self.table, self.folder.latest, restored), rows)
        lock.check()
        return self.table.replace(attempt.removed(self.table), rows, attempt.name)

    def _tried(self, attempt: Attempt, version: int) -> AttemptFacts:
        """What the version should have, and how much of that could not be computed.

        Counted by its rows: the run that computed them may be gone. With `missing: keep` a version that is looked at
        once more lacks what its own refresh could not compute. With `drop` it lacks nothing: what the data still has
        would have been tried again.
        """
        wanted = attempt.num_wanted
        if attempt.changes_nothing and self.config.refresh.missing == "keep":
            maker = maker_of(self.folder, self.table, version)
            wanted = maker.num_wanted if maker is not None and maker.plan is not None else wanted
        return AttemptFacts(
            wanted=wanted,
            failed=wanted - self.table.num_rows(version),
            recipe=attempt.recipe,
            verifier=needs_of_reward(self.config).verifier,
            first_days=attempt.pending(),
            service=self._service(),
            reward=attempt.settings["reward"],
            has_earlier_policies=bool(attempt.earlier_policies()),
            is_continual=self.config.refresh.continual is not None,
            has_local_policy=self.config.source == "sampled" and not self.config.sample.resolved_sources,
            rescore=partial(rescored_changes, self.config, self.table, attempt=attempt.folder),
        )

    def _service(self) -> Service | None:
        if self._pointer is None:
            return None
        if self.config.has_teacher:  # it has passed no model gate
            return "initial"
        if self._pointer.by in ("hand", "rollback"):
            return "chosen"
        return "initial" if self._pointer.version == INITIAL else "promoted"

    def _record(self, attempt: Attempt, version: int, found: Findings) -> VersionRecord:
        """What is to be known of the version. One that is judged a second time keeps its origin."""
        known = next((each for each in self.folder.records() if each.version == version), None)
        fresh = known is None or known.attempt == attempt.name
        return VersionRecord(
            version=version,
            date=self._date if fresh else known.date,
            attempt=attempt.name if fresh else known.attempt,
            created=time.time() if fresh else known.created,
            recipe=attempt.recipe.to_dict(),
            settings=attempt.settings,
            counts={**attempt.counts, "failed": found.evidence.failed} if fresh else known.counts,
            measures=found.measures(),
            verdicts=[verdict.to_dict() for verdict in found.verdicts],
            baseline=found.evidence.version,
            passed=found.passed,
        )

    def _clean(self) -> None:
        removed = clean(self.folder, self.table, self.config.refresh.retention)
        if removed:
            inform(f"Retention removed the data of {words.count(len(removed), 'old version')}.")


def failures_in(plan: Plan | None) -> list[FailureCount]:
    """Prompts that could not be computed, by stage and reason."""
    if plan is None:
        return []
    # A prompt that fails in a stage that amends another one keeps what it had: it is not missing.
    names = [name for name, stage in plan.stages.items() if stage.amends is None]
    found = [each for name in names for each in failures_of(name, plan.artifacts[name])]
    return [each for each in found if each.reason not in DROPPED or each.reason == UNANSWERED]


def sentence(counts: dict[str, Any]) -> str:
    """What a refresh is about to do, in words."""
    todo = sum(counts["todo"].values())
    why = ", ".join(f"{how_many:,} {reason}" for reason, how_many in counts["todo"].items())
    held_out = counts["dropped"].get(OTHER_SPLIT, 0)
    dropped = sum(counts["dropped"].values()) - held_out
    parts = [f"{words.count(todo, 'prompt')} to compute" + (f" ({why})" if why else "")]
    parts.append(f"{counts['carried'] + counts['restored']:,} carried over")
    parts += [f"{held_out:,} in another split"] if held_out else []
    parts += [f"{dropped:,} dropped"] if dropped else []
    parts += [f"{counts['gone']:,} gone"] if counts["gone"] else []
    return "; ".join(parts) + "."
