"""What one command asks of a job, and the dry run that only describes it."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass

from rayflow.config import JobConfig
from rayflow.core.events import emit_all, inform, warn
from rayflow.pipeline.checks.capacity import needs
from rayflow.pipeline.checks.capacity_table import capacity_findings
from rayflow.pipeline.checks.data import data_findings, data_warnings
from rayflow.pipeline.checks.dry_run import plan_findings
from rayflow.pipeline.checks.preflight import preflight
from rayflow.pipeline.checks.reward_inputs import reward_input_findings
from rayflow.pipeline.placement import check_this_machine
from rayflow.pipeline.plan import Plan, stages_of_parts
from rayflow.pipeline.retry.stages import rows_to_retry, say_retry
from rayflow.pipeline.user_code.changes import check_code


@dataclass(frozen=True)
class Command:
    """The options of one call. They are no part of the job's configuration.

    Attributes:
        force: stages to redo, with everything that depends on them.
        dry_run: only check, and describe the plan.
        only, until: the one part to run, or the last one (see `plan`); the whole job if neither is given.
        retry_failed: try the failed rows again.
    """

    force: Sequence[str] = ()
    dry_run: bool = False
    only: str | None = None
    until: str | None = None
    retry_failed: bool = False

    def stages(self, plan: Plan) -> list[str] | None:
        """The stages that the command runs; None for all of them."""
        return stages_of_parts(plan, self.only, self.until)


def describe_dry_run(plan: Plan, command: Command, only: Collection[str] | None) -> None:
    """Run every check, and emit what the command would compute of the stages `only`. Nothing is written."""
    code = check_code(plan, command.force, only)
    warn(code.message)
    redo = code.redo
    looked = preflight(plan, only, redo)
    emit_all(data_findings(looked))
    emit_all(data_warnings(looked))
    emit_all(reward_input_findings(plan, redo))
    check_this_machine(plan, only, redo)
    emit_all(plan_findings(plan, redo, only))
    say_retry(plan, rows_to_retry(plan, command.retry_failed, only, redo), command.retry_failed)
    emit_all(capacity_findings(plan, needs(plan, only, redo)))


def describe_start(config: JobConfig) -> None:
    """Emit the job's name and directory, before its first stage."""
    inform(f" {config.root}", label=config.name)
