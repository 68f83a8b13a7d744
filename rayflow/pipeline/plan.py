"""A plan: the stages of a job in order, where each is stored, and what each depends on.

Everything here follows from the configuration alone, before anything is computed: so `--dry-run` can print
it, and a stored stage that another configuration made is noticed before time is spent.

A plan can be run in parts: sample, score, select, train, evaluate. A part ends with its last stages and
begins after the last stages of the part before it, so that together the parts are the whole run, whatever
stages its configuration asks for.
"""

from __future__ import annotations

import itertools
import re
from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property
from typing import Any

from rayflow.config import PromptSource, RunConfig
from rayflow.config.evaluate import EvaluateConfig
from rayflow.config.generate import GenerateConfig
from rayflow.config.reward import RewardConfig
from rayflow.core.options import KindOptions
from rayflow.errors import ConfigError, RayflowError
from rayflow.models.resolve import model_digest
from rayflow.pipeline.method import Method
from rayflow.pipeline.stages.base import ShardStage, ShardWorker, Stage, Step
from rayflow.pipeline.stages.role import Role
from rayflow.sources.survey import Survey
from rayflow.storage.artifact import Amended, Artifact, as_written, fingerprint
from rayflow.storage.paths import Place

PARTS = {
    "sample": ("sample",),
    "score": ("score",),
    "select": ("select", "pair"),
    "train": ("train",),
    "evaluate": ("evaluate",),
}
"""The last stages of each part, in order. The last part also ends with every other measurement."""


@dataclass(frozen=True, kw_only=True)
class JobChecks:
    """What a workflow adds to the checks that every plan gets. A check of one stage alone belongs in `Stage.check`.

    Attributes:
        rewards: those that the preflight sets up and tries on the prompts.
        max_model_len: the engine's limit for a prompt and its response, which the datasets are checked against.
        returns_all_rows: the job drops no row, and copies the columns that it does not read.
    """

    rewards: tuple[KindOptions, ...] = ()
    max_model_len: int | None = None
    returns_all_rows: bool = False

    def check(self, plan: Plan, pending: Collection[str]) -> None:
        """Refuse settings, models and data that do not go together. This command computes the `pending` stages."""

    def check_stored(self, plan: Plan, name: str) -> None:
        """Refuse a stored stage of another configuration, where the workflow has better advice than the pipeline."""

    def data_warnings(self, plan: Plan, stage: Stage, survey: Survey) -> Iterable[str]:
        """Warnings about the first rows that a stage will read. Raises if the job cannot use them."""
        return ()

    def reward_warnings(self, plan: Plan, source: PromptSource, survey: Survey) -> Iterable[str]:
        """The same about a dataset and the rewards together, after `check` has passed."""
        return ()


@dataclass(frozen=True)
class Plan:
    """The stages of one run.

    Attributes:
        config: what was asked for, of a policy, of a reward model or of an evaluation.
        steps: in order; a tuple of shard stages runs as one stream, so that a later stage starts while
            earlier shards are still in the one before it.
        method: how a policy is trained, which the steps follow from; None if the plan trains no policy.
        checks: the workflow's own.
        folders: where stages are stored, if not by their number in the job's directory.
        pinned: the identities of stored stages that stay in use although their dataset or reward has changed.
    """

    config: RunConfig | RewardConfig | EvaluateConfig | GenerateConfig
    steps: tuple[tuple[Stage, ...], ...]
    method: Method | None = None
    checks: JobChecks = JobChecks()
    folders: Mapping[str, Place] = field(default_factory=dict)
    pinned: Mapping[str, dict[str, Any]] = field(default_factory=dict)

    def inner(self, steps: Sequence[Step], folder: Place) -> Plan:
        """The plan of further steps that are stored in `folder`, after those stages of this plan that they read."""
        stages = [stage for step in steps for stage in step]
        folders = {
            each.name: folder / f"{place:02d}-{each.name}" for place, each in enumerate(stages, start=1)
        }
        read = self.needed(name for stage in stages for name in stage.inputs if name not in folders)
        folders |= {name: self.artifacts[name].folder for name in read}
        return replace(self, steps=(*((self.stages[name],) for name in read), *steps), folders=folders)

    @cached_property
    def stages(self) -> dict[str, Stage]:
        """All stages by name, in order."""
        return {stage.name: stage for step in self.steps for stage in step}

    @property
    def roles(self) -> dict[str, Role]:
        """What each stage is for, by name."""
        return {name: stage.role for name, stage in self.stages.items()}

    @property
    def shared(self) -> tuple[str, ...]:
        """The stages that a new selection, or a round without resampling, takes over as they are, in order."""
        return tuple(
            name
            for name, stage in self.stages.items()
            if name in ("prompts", "sample", "score") or stage.role.task == "source"
        )

    @cached_property
    def artifacts(self) -> dict[str, Artifact]:
        """Where each stage is stored, `<root>/<NN>-<name>`, to be read as the whole run leaves it."""
        stored = stored_stages(self.config.root)
        alone = {
            name: Artifact(self.folders.get(name) or self._folder(place, name, stored.get(name, [])))
            for place, name in enumerate(self.stages, start=1)
        }
        return {name: self._as_seen_by(None, name, alone) for name in alone}

    def _folder(self, place: int, name: str, stored: list[Place]) -> Place:
        """The folder of a stage's name, whatever its number: that only says in which place the stage was begun.

        There may be several, of configurations with other stages before this one: then it is the one that this plan
        would make, else the one with the stage's place; and the newest where that cannot be told, as the data is gone.
        """
        new = self.config.root / f"{place:02d}-{name}"
        if not stored or stored == [new]:
            return new
        try:
            fitting = [path for path in stored if not Artifact(path).changes(self.identities[name])]
        except RayflowError:
            fitting = stored
        return fitting[-1] if fitting else new

    def _as_seen_by(self, reader: str | None, name: str, artifacts: dict[str, Artifact]) -> Artifact:
        """A stage's artifact with what has amended it until `reader` runs; with everything for None."""
        by = tuple(as_written(artifacts[other]) for other in self._amending(name, reader))
        return Amended(artifacts[name].folder, by) if by else as_written(artifacts[name])

    def _amending(self, name: str, reader: str | None) -> list[str]:
        """The stages whose rows take the place of a stage's, in order; those before `reader`, if it is given."""
        earlier = itertools.takewhile(lambda other: other != reader, self.stages)
        return [other for other in earlier if self.stages[other].amends == name]

    def inputs(self, stage: Stage) -> tuple[str, ...]:
        """What a stage depends on: what it reads, and what has amended that."""
        return (*stage.inputs, *(a for name in stage.inputs for a in self._amending(name, stage.name)))

    @cached_property
    def identities(self) -> dict[str, dict[str, Any]]:
        """What each stage is made from: its settings, its models' content, its inputs' fingerprints."""
        found: dict[str, dict[str, Any]] = {}
        for name, stage in self.stages.items():
            found[name] = self.pinned.get(name) or {
                **own_identity(stage),
                "inputs": {source: fingerprint(found[source]) for source in self.inputs(stage)},
            }
        return found

    def outdated(self) -> dict[str, str]:
        """The stored stages that another configuration made, each with what differs."""
        stored = {name: artifact for name, artifact in self.artifacts.items() if artifact.exists}
        changes = {name: artifact.changes(self.identities[name]) for name, artifact in stored.items()}
        return {name: text for name, text in changes.items() if text}

    def check_stored(self, name: str) -> None:
        """Refuse a stored stage that another configuration made.

        Raises:
            ArtifactError: names what differs, and what to set.
        """
        self.checks.check_stored(self, name)
        self.artifacts[name].check(self.identities[name])

    def worker(self, stage: ShardStage) -> ShardWorker:
        """The worker that runs a shard stage of this plan."""
        # A trained model is a stage's product too, but not one with columns to read.
        sources = [name for name in stage.inputs if self.stages[name].writes]
        seen = tuple(self._as_seen_by(stage.name, name, self.artifacts) for name in sources)
        return ShardWorker(
            stage,
            seen,
            self.artifacts[stage.name],
            self.identities[stage.name],
            fused_layers=self.config.compute.fused_layers,
        )

    def of_all_rounds(self, name: str) -> list[Artifact]:
        """A stage's artifact, after those of the run's earlier rounds."""
        root, number = self.config.root, re.fullmatch(r"round-(\d+)", self.config.name)
        earlier = (root.parent / f"round-{each}" for each in range(1, int(number[1]) if number else 0))
        folders = [folder for each in earlier for folder in stored_stages(each).get(name, [])[-1:]]
        return [*map(Artifact, folders), self.artifacts[name]]

    @property
    def is_untrained(self) -> bool:
        """Whether the run's model is a copy of the one that it began with, because no search found a better one."""
        if not ("train" in self.stages and self.stages["train"].may_keep_start):
            return False
        return all(
            each.committed and not each.manifest().extra["num_steps"] for each in self.of_all_rounds("train")
        )

    @property
    def skipped(self) -> list[str]:
        """The stages that would evaluate such a copy. Prompts are still read: they record the split."""
        if not self.is_untrained:
            return []
        names = list(self.stages)
        later = names[names.index("train") :]
        return [name for name in later if self.stages[name].inputs and not self.artifacts[name].committed]

    def left(self, only: Collection[str] | None = None, redo: Collection[str] = ()) -> list[Stage]:
        """The stages that are to be computed, in order.

        Args:
            only: stages to look at; all if None.
            redo: stages that are computed again although they are stored.
        """
        skipped = () if "train" in redo else self.skipped
        return [
            stage
            for name, stage in self.stages.items()
            if name not in skipped
            and (only is None or name in only)
            and (name in redo or not self.artifacts[name].committed)
        ]

    def dependents(self, names: Iterable[str]) -> list[str]:
        """The named stages, those that apply the same reward, and everything that follows from them, in order.

        Whoever forces a scoring stage has changed what the reward does, such as the model behind a server, which no
        fingerprint holds: what it has scored elsewhere, such as the baseline's answers, is as old.

        Raises:
            ConfigError: a name is not a stage of this plan.
        """
        chosen = set(names)
        unknown = chosen - set(self.stages)
        if unknown:
            raise ConfigError(
                f"Unknown stage '{min(unknown)}'. The stages of this run: {', '.join(self.stages)}."
            )
        rewards = self._rewards()
        forced = [rewards[name] for name in chosen if name in rewards]
        for name, stage in self.stages.items():
            if chosen.intersection(self.inputs(stage)) or rewards.get(name) in forced:
                chosen.add(name)
        return [name for name in self.stages if name in chosen]

    def _rewards(self) -> dict[str, KindOptions]:
        """The reward of every stage that applies one."""
        return {name: stage.reward_options for name, stage in self.stages.items() if stage.reward_options}

    def needed(self, names: Iterable[str]) -> list[str]:
        """The named stages of this plan and everything that they are made from, in order."""
        chosen = set(names)
        for name, stage in reversed(self.stages.items()):
            if name in chosen:
                chosen.update(self.inputs(stage))
        return [name for name in self.stages if name in chosen]


def own_identity(stage: Stage) -> dict[str, Any]:
    """The part of a stage's identity that does not depend on its rows: its settings and its models' content."""
    return {**stage.identity(), "models": [model_digest(model) for model in stage.models]}


def committed_stage(root: Place, name: str) -> Artifact | None:
    """A job's finished stage, found without its plan, which may need data and models that are gone."""
    stored = map(Artifact, reversed(stored_stages(root).get(name, [])))
    return next((each for each in stored if each.committed), None)


def stored_stages(root: Place) -> dict[str, list[Place]]:
    """The folders of a run's stages that were begun, by name; of several the one that was begun last comes last."""
    found: dict[str, list[Place]] = defaultdict(list)
    begun: list[Place] = list(root.glob("[0-9][0-9]-*/stage.json"))
    for path in sorted(begun, key=lambda path: path.stat().st_mtime_ns):
        found[path.parent.name[3:]].append(path.parent)
    return found


def check_before(plan: Plan, stage: Stage) -> None:
    """Ask the stages before one whether anything can come of what they have made.

    Raises:
        StageError: which one has made nothing to go on with.
    """
    for earlier in itertools.takewhile(lambda other: other.name != stage.name, plan.stages.values()):
        if isinstance(earlier, ShardStage):
            earlier.check_all(plan.artifacts[earlier.name])


def stages_of_parts(plan: Plan, only: str | None = None, until: str | None = None) -> list[str] | None:
    """The stages of one part, or of all parts up to one; None means the whole run.

    Raises:
        ConfigError: both are given, there is no such part, or this run has none of its stages.
    """
    if only and until:
        raise ConfigError("Give --only or --until, not both.")
    part = only or until
    if part is None:
        return None
    ends = _ends(plan, part)
    names = list(PARTS)
    before = [stage for name in names[: names.index(part)] for stage in _known(plan, name)]
    done = set(plan.needed(before)) if only else set()
    return [name for name in plan.needed([*ends, *before]) if name not in done]


def parts_of(plan: Plan) -> dict[str, list[str]]:
    """The stages of each part that the plan has, in order."""
    return {part: stages_of_parts(plan, only=part) or [] for part in PARTS if _known(plan, part)}


def _ends(plan: Plan, part: str) -> list[str]:
    if part not in PARTS:
        inside = [name for name, stages in PARTS.items() if part in stages]
        hint = f" The stage '{part}' belongs to the part '{inside[0]}'." if inside else ""
        raise ConfigError(f"Unknown part '{part}'. The parts of a run: {', '.join(PARTS)}.{hint}")
    found = _known(plan, part)
    if not found:
        have = [name for name in PARTS if _known(plan, name)]
        raise ConfigError(f"This run has no part '{part}'; its configuration has {', '.join(have)}.")
    return found


def _known(plan: Plan, part: str) -> list[str]:
    if part != "evaluate":
        return [name for name in PARTS[part] if name in plan.stages]
    # No result reads the trained model's responses to the ordinary prompts, which the report shows.
    return [name for name, role in plan.roles.items() if role.task == "result" or role.side == "policy"]
