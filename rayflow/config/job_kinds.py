"""The kinds of job: what each is called, and its configuration, command, plan and report."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from rayflow.core.registry import load_object
from rayflow.storage.paths import Place


@dataclass(frozen=True, kw_only=True)
class JobKind:
    """One kind of job. Its parts are named as "module:name" and imported when they are used.

    Attributes:
        name: as a sentence calls it.
        block: what only its configuration has, and so tells it from a run's; None of a run.
        schema_name: the class of its configuration.
        command: of `rayflow`.
        takes: which of the options that `rayflow submit` passes on the command has.
        script: its entry point in `jobs/`, without .py.
        plan_name: makes a plan of a configuration; None where the job makes several.
        report_name: writes the report of a plan; None where the job makes several plans, or has no report.
        read_by: commands that read its folder, for who gives it to another one.
    """

    name: str
    block: str | None
    schema_name: str
    command: str
    takes: tuple[str, ...] = ()
    script: str
    plan_name: str | None = None
    report_name: str | None = None
    read_by: str

    @property
    def schema(self) -> type[Any]:
        """The class of its configuration."""
        return load_object(self.schema_name, "configuration")

    def plan(self, config: Any) -> Any:
        """The plan of a configuration of this kind."""
        return load_object(str(self.plan_name), "plan")(config)

    def report(self, plan: Any) -> tuple[Place, str]:
        """Write the report of a plan of this kind.

        Returns:
            The page's path, and the result in a sentence or two.
        """
        return load_object(str(self.report_name), "report")(plan)


JOB_KINDS = (
    JobKind(
        name="a run",
        block=None,
        schema_name="rayflow.config.run:RunConfig",
        command="run",
        takes=("--force-stage", "--until", "--retry-failed"),
        script="pipeline",
        plan_name="rayflow.plans.run:build_run_plan",
        report_name="rayflow.report.run_report:report",
        read_by="all that read jobs",
    ),
    JobKind(
        name="the training of a reward model",
        block="data",
        schema_name="rayflow.config.reward:RewardConfig",
        command="train-reward",
        takes=("--force-stage", "--retry-failed"),
        script="train_reward",
        plan_name="rayflow.plans.reward:build_reward_plan",
        report_name="rayflow.report.reward_report:report",
        read_by="report, verify and lineage",
    ),
    JobKind(
        name="an evaluation",
        block="policy",
        schema_name="rayflow.config.evaluate:EvaluateConfig",
        command="evaluate",
        takes=("--force-stage", "--retry-failed"),
        script="evaluate",
        plan_name="rayflow.plans.evaluation:build_evaluation_plan",
        report_name="rayflow.report.evaluation_report:report",
        read_by="report, verify, lineage and human export",
    ),
    JobKind(
        name="a generation",
        block="output",
        schema_name="rayflow.config.generate:GenerateConfig",
        command="generate",
        takes=("--force-stage", "--retry-failed"),
        script="generate",
        plan_name="rayflow.workflows.generation.run:build_generation_plan",
        read_by="generate, status and verify",
    ),
    JobKind(
        name="a refresh",
        block="refresh",
        schema_name="rayflow.config.refresh:RefreshConfig",
        command="refresh",
        takes=("--date", "--retry-failed", "--recompute"),
        script="refresh",
        read_by="table and lineage, which take the refresh's top directory",
    ),
    JobKind(
        name="a study",
        block="rows",
        schema_name="rayflow.config.study:StudyConfig",
        command="study run",
        script="study",
        read_by="study report",
    ),
)
"""Add a kind here."""

RUN = JOB_KINDS[0]


def kind_in(settings: Mapping[str, Any]) -> JobKind:
    """The kind that settings describe, by their keys: a run, unless a block says otherwise."""
    return next((kind for kind in JOB_KINDS if kind.block in settings), RUN)


def kind_of(config: object) -> JobKind:
    """The kind that a configuration is of."""
    return next(kind for kind in JOB_KINDS if kind.schema_name.endswith(f":{type(config).__name__}"))
