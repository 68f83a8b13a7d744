"""Stored rounds whose inputs have changed: what is recomputed, what is kept, and what is shared from round 1.

A later round is made anew where an earlier one is no longer what it was made from. What is stored tells that,
not what this call has done: a call that was killed between two rounds leaves nothing that the next one could
take for up to date.

`--force-stage`, `on_code_change: recompute` and `verify --repair` recompute a round and all that follow it. Under
`num: auto`, the later rounds move to `.replaced/`, a round whose starting model was deleted is recomputed from an
earlier round, and `--retry-failed` applies only to the unfinished round and the verdict.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

from rayflow.config import RunConfig
from rayflow.core.events import warn
from rayflow.pipeline.checks.preflight import preflight
from rayflow.pipeline.execute import make_way
from rayflow.pipeline.plan import Plan, stored_stages
from rayflow.pipeline.reuse import remade, same_making, share, take_over
from rayflow.pipeline.run_dir import open_run
from rayflow.pipeline.stages.prompts import PromptStage
from rayflow.pipeline.user_code.changes import check_code
from rayflow.plans.held_out import EVALUATION, VALIDATION
from rayflow.plans.run import build_run_plan
from rayflow.results.stored_config import stored_config
from rayflow.rounds.history import round_folders, round_name
from rayflow.storage.artifact import Artifact
from rayflow.storage.paths import Place

_NUM_SHARING = 2
"""The latest rounds that a round takes stages from. One of them may have had nothing to train on."""


def with_stored_prompts(plan: Plan, resamples: bool, force: Collection[str]) -> Plan:
    """The plan of a round whose training or validation dataset may have grown. It keeps its stored prompts."""
    config, pinned = plan.config, {}
    assert isinstance(config, RunConfig)
    own, first = stored_stages(config.root), stored_stages(config.root.parent / round_name(1))
    for name in ("prompts", VALIDATION, EVALUATION):
        stage = plan.stages.get(name)
        if not isinstance(stage, PromptStage):
            continue
        if name == EVALUATION and stage.source.name != config.prompts.train.name:
            continue
        folders = [] if name in force else own.get(name, [])
        if config.name != round_name(1) and name == "prompts" and not resamples:
            folders = folders or first.get(name, [])
        stored = Artifact(folders[-1]).identity if folders and Artifact(folders[-1]).committed else None
        if stored is not None and _how_read(stored) == _how_read(stage.identity()):
            pinned[name] = stored
    return replace(plan, pinned=pinned)


def _how_read(identity: dict[str, Any]) -> dict[str, Any]:
    """A prompt stage's identity without the amount and the content of its data."""
    settings = {key: value for key, value in identity["config"].items() if key not in ("limit", "mix")}
    return {"config": settings, **{key: identity.get(key) for key in ("rows", "range", "draw")}}


def stamp_of(plan: Plan) -> dict[str, float]:
    """See `Result.stamp`. Whatever recomputes an earlier stage invalidates one of these."""
    done = [name for name, artifact in plan.artifacts.items() if artifact.committed]
    read = {name for each in done for name in plan.inputs(plan.stages[each])}
    last = (plan.artifacts[name] for name in done if name not in read)
    return {artifact.folder.name: artifact.manifest().started for artifact in last}


def has_stamp(root: Place, stamp: dict[str, float]) -> bool:
    """Whether a round's stages are still those that were measured."""
    artifacts = {Artifact(root / name): started for name, started in stamp.items()}
    return bool(stamp) and all(
        artifact.committed and artifact.manifest().started == started
        for artifact, started in artifacts.items()
    )


def renew(plan: Plan, first: Plan | None, force: Sequence[str]) -> None:
    """Make way in a round for what is to be redone, and share the first round's samples and scores.

    Args:
        plan: the round's; the rounds before it are finished.
        first: the first round's, if its samples and scores are this round's too; None if it has its own.
        force: stages to redo in every round.

    Raises:
        ArtifactError: another configuration made what is stored; nothing was set aside.
    """
    preflight(plan)
    shared = () if first is None else plan.shared  # forced, they were made anew in the first round, for all
    forced = [name for name in force if name in plan.stages and name not in shared]
    with open_run(plan.config):
        old = outdated(plan, first)
        if old:
            redo = plan.dependents([*forced, *old])
            warn(f"{', '.join(redo)}.", label="Recomputed, because an earlier round has changed:")
        code = check_code(plan, [*forced, *old])
        warn(code.message)
        make_way(plan, code.redo)
        code.store(plan)
        if first is not None:
            take_over(first, plan)
        _share_baselines(plan)


def _share_baselines(plan: Plan) -> None:
    """Take held-out prompts, and the base model's scored responses, from earlier rounds: it answers them once."""
    root, earlier = plan.config.root, round_folders(plan.config.root.parent)
    earlier = earlier[: earlier.index(root)]
    # After a change of the dataset, only later rounds have them.
    stored = [stored_stages(each) for each in dict.fromkeys([*earlier[:1], *earlier[-_NUM_SHARING:]])]
    own, shared = plan.dependents(["prompts"]), set[str]()
    for name, stage in plan.stages.items():
        if name in own or not shared.issuperset(plan.inputs(stage)):  # else it was made from other rows
            continue
        fitting = (Artifact(path) for each in stored for path in each.get(name, []))
        found = next((a for a in fitting if a.committed and a.identity == plan.identities[name]), None)
        if found is not None:
            share(found, plan.artifacts[name])
            if same_making(found, plan.artifacts[name]):
                shared.add(name)


def outdated(plan: Plan, first: Plan | None) -> list[str]:
    """Stored stages that were made with an earlier round's former policy, or from the first round's former scores.

    Args:
        plan, first: see `renew`.
    """
    found = [name for name in plan.stages if _has_former_policy(plan, name)]
    if first is not None:
        found += remade(first, plan, plan.shared)
    return found


def _has_former_policy(plan: Plan, name: str) -> bool:
    """Whether a stored stage was made with a policy of an earlier round that has been trained anew since.

    A stage that a changed configuration gives another model is no such stage: that is refused, as any other change.
    """
    stored, stage = plan.artifacts[name].identity, plan.stages[name]
    if stored is None:
        return False
    digests = zip(stage.models, stored["models"], plan.identities[name]["models"], strict=False)
    changed = [i for i, (_, before, now) in enumerate(digests) if before != now]
    made_by = [_round_of(model, plan) for model in stage.models]
    if not any(made_by[i] for i in changed):
        return False
    before = build_run_plan(stored_config(plan.config.root, RunConfig)).stages.get(name)
    models = before.models if before is not None else ()
    return any(i < len(models) and made_by[i] and _round_in(models[i]) == made_by[i] for i in changed)


def _round_of(model: str, plan: Plan) -> str | None:
    """The round beside a round's folder that has trained a model; None for a model from elsewhere."""
    beside = Path(model).is_relative_to(str(plan.config.root.parent))
    return _round_in(model) if beside else None


def _round_in(model: str) -> str | None:
    """The round's folder in the path of a trained model, `round-1/07-train/model`: the run may have been moved."""
    parts = Path(model).parts
    return parts[-3] if len(parts) > 2 and parts[-3].startswith("round-") else None
