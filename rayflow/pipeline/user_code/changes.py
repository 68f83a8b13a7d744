"""Stored stages that the user's code made before it was edited, and what `on_code_change` does about them.

A digest is no part of a stage's fingerprint. So a stage that is stored without one stays valid, and a
change that means nothing can be accepted.

`rayflow select` does not load the reward, so it fails on outdated scores unless `on_code_change` is "ignore". A study
retrains a method that needs a new evaluation if its model was deleted (`keep_models`). If the code that labelled a
study's preferences has changed, the study needs a new name.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass
from typing import Any

from rayflow.config import JobConfig
from rayflow.errors import ArtifactError
from rayflow.pipeline.plan import Plan
from rayflow.pipeline.retry.failures import stopped_stages
from rayflow.pipeline.stages.sample import SampleStage
from rayflow.pipeline.stages.train import TrainStage
from rayflow.pipeline.user_code.digests import (
    UserCode,
    changed_modules,
    files_in,
    names_a_file,
    read_user_code,
    targets_in,
)
from rayflow.storage.artifact import Artifact, CodeDigests

Changes = dict[str, list[str]]
"""By "module:name", the modules that have changed."""

IGNORE_ADVICE = "If the change does not affect results, run once with --set on_code_change=ignore."


class CurrentCode:
    """Today's digests; each name is looked up once.

    Args:
        on_code_change: the job's setting.
        config: the job's, which has the paths of the functions that are named by their files.
    """

    def __init__(self, on_code_change: str, config: JobConfig | None = None) -> None:
        self._files = {} if config is None else files_in(config.model_dump(mode="json"))
        self._check_imported = on_code_change != "ignore"
        self.known: dict[str, UserCode] = {}

    def of(self, settings: Any) -> CodeDigests:
        """The digests of the user's code that JSON values name."""
        targets = targets_in(settings)
        for target in targets:
            if target not in self.known:
                self.known[target] = read_user_code(target, self._check_imported, self._files.get(target))
        return {target: found for target in targets if (found := self.known[target].digests)}

    def changes_in(self, artifact: Artifact) -> Changes:
        """What has changed since a stage was begun."""
        stored = artifact.stored_code
        return changed_modules(stored, self.of_stored(stored))

    def of_stored(self, stored: CodeDigests) -> CodeDigests:
        """Today's digests of a stage's code, without the files that the job no longer names."""
        return self.of([target for target in stored if target in self._files or not names_a_file(target)])


def changes_in_words(changes: Iterable[Mapping[str, list[str]]]) -> str:
    """The beginning of a sentence: "The code of my_rewards:score (module helpers) has changed"."""
    merged: dict[str, dict[str, None]] = {}
    for each in changes:
        for target, modules in each.items():
            merged.setdefault(target, {}).update(dict.fromkeys(modules))
    names = []
    for target, changed in merged.items():
        is_own_module = list(changed) == [target.partition(":")[0]]
        names.append(target if is_own_module else f"{target} (in {', '.join(changed)})")
    return f"The code of {' and '.join(names)} has changed"


@dataclass(frozen=True)
class CodeCheck:
    """The result of `check_code`.

    Attributes:
        digests: today's, of every stage that names the user's code.
        code: what they were made of, by "module:name".
        redo: the stages to compute again, in order: the forced ones, and those that the change outdates.
        message: what to tell the user; "" if nothing has changed.
    """

    digests: dict[str, CodeDigests]
    code: dict[str, UserCode]
    redo: list[str]
    message: str = ""

    def store(self, plan: Plan) -> None:
        """Make today's digests those of the plan's stages. The run is open, and `redo` has been set aside."""
        for name, digests in self.digests.items():
            artifact = plan.artifacts[name]
            artifact.code = digests
            if artifact.identity is not None and artifact.stored_code != digests:
                artifact.store_code()


def check_code(plan: Plan, force: Iterable[str] = (), only: Collection[str] | None = None) -> CodeCheck:
    """Compare the user's code with what made the stored stages. Nothing is written.

    Args:
        plan: the job's.
        force: stages that are computed again in any case, with their dependents.
        only: the stages that this command runs; all if None.

    Raises:
        ArtifactError: the code has changed, and the job is to stop.
        ConfigError: a forced stage is unknown, or this process has imported an earlier version of the code.
    """
    policy, forced = plan.config.on_code_change, plan.dependents(force)
    code = CurrentCode(policy, plan.config)
    digests = {name: own for name, stage in plan.stages.items() if (own := code.of(stage.identity()))}
    changes = {
        name: found
        for name in digests
        if name not in forced and (found := changed_modules(plan.artifacts[name].stored_code, digests[name]))
    }
    if not changes:
        return CodeCheck(digests, code.known, forced)
    what = (
        f"{changes_in_words(changes.values())} since it computed {', '.join(changes)} of {plan.config.root}."
    )
    if policy == "ignore":
        return CodeCheck(
            digests, code.known, forced, f"{what} The results are kept (on_code_change: ignore)."
        )
    redo = plan.dependents([*forced, *changes])
    lost = [name for name in redo if name not in forced and plan.artifacts[name].identity is not None]
    again = f"{', '.join(lost)}{_costs(plan, lost)}"
    if only is not None and (outside := [n for n in plan.needed(only) if n in lost and n not in only]):
        raise ArtifactError(
            f"{what} This command does not run {outside[0]}. To recompute {again}, run the full job with --set "
            f"on_code_change=recompute. {IGNORE_ADVICE}"
        )
    has_results = any(_has_results(plan.artifacts[name]) for name in lost)
    if policy == "stop" and has_results and not _is_a_fix(plan, changes, lost):
        raise ArtifactError(
            f"{what} Nothing was computed, so old and new results are not mixed. To recompute {again}, run with "
            f"--set on_code_change=recompute. {IGNORE_ADVICE}"
        )
    return CodeCheck(digests, code.known, redo, f"{what} To be recomputed: {again}." if lost else "")


def _costs(plan: Plan, lost: list[str]) -> str:
    """A remark on the expensive stages among these."""
    kept = [name for name, stage in plan.stages.items() if type(stage) is SampleStage and name not in lost]
    kept = [name for name in kept if plan.artifacts[name].identity is not None]
    remarks = [f"keeping {', '.join(kept)}"] if kept else []
    if any(isinstance(plan.stages[name], TrainStage) for name in lost):
        remarks.append("training restarts from scratch")
    return f" ({'; '.join(remarks)})" if remarks else ""


def _has_results(artifact: Artifact) -> bool:
    """False for a stage that was only begun, such as a training whose loss raised in the first step."""
    if artifact.committed or artifact.shards.committed() or (artifact.folder / "model").exists():
        return True
    return any(each.is_dir() for each in (artifact.folder / "checkpoints").glob("*"))


def _is_a_fix(plan: Plan, changes: dict[str, Changes], lost: list[str]) -> bool:
    """Whether the edited code had stopped the job by its failures, and nothing is sampled or trained again."""
    if any(isinstance(plan.stages[name], SampleStage | TrainStage) for name in lost):
        return False
    failing = {target for name in stopped_stages(plan) for target in changes.get(name, ())}
    return all(failing.issuperset(each) for each in changes.values())


def edits_since(check: CodeCheck, stages: Iterable[str]) -> str:
    """What has been edited of these stages' code since the check, as the beginning of a sentence; "" if nothing."""
    targets = {target for name in stages for target in check.digests.get(name, ())}
    changes = {target: found for target in sorted(targets) if (found := check.code[target].edited_modules())}
    return f"{changes_in_words([changes])} while the job was running" if changes else ""
