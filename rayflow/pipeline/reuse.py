"""Stages that another run has already made: taken over as files instead of being computed again.

`rayflow select` makes a run in this way: it selects anew from what another one has sampled and scored,
without a model.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Collection, Iterable

from rayflow.config import RunConfig, as_override
from rayflow.core.events import warn
from rayflow.errors import ArtifactError, ConfigError
from rayflow.pipeline.execute import make_way
from rayflow.pipeline.plan import Plan
from rayflow.pipeline.plans.run import build_run_plan
from rayflow.pipeline.retry.patch import has_unfinished_retry
from rayflow.pipeline.rounds.history import ROUND_NAME, read_history
from rayflow.pipeline.run_dir import mark_run, open_run, stored_config
from rayflow.pipeline.user_code.changes import IGNORE_ADVICE, CurrentCode, changes_in_words, check_code
from rayflow.storage.artifact import COPYING, WHOLE_BY, Artifact, fingerprint
from rayflow.storage.bucket.path import Bucket
from rayflow.storage.paths import Place, copy, delete

_PLACE = ("name=", "runs_dir=", "on_code_change=")
"""Settings that change nothing in the new run, such as where it lies."""


def share(source: Artifact, target: Artifact) -> None:
    """The same stage in a second run: hard links where the file system has them, copies elsewhere.

    A copy becomes visible whole or not at all. A stage that the second run has begun already is left alone. Where it
    is the first that the second run has, that run begins now, under its own name.
    """
    if target.exists:
        return
    target.folder.parent.mkdir(parents=True, exist_ok=True)
    mark_run(target.folder.parent)
    if isinstance(target.folder, Bucket):
        delete(target.folder, first=WHOLE_BY[::-1])
        (target.folder / COPYING).write_text(str(source.folder))
        copy(source.folder, target.folder, last=WHOLE_BY)
        (target.folder / COPYING).unlink()
        return
    pending = target.folder.with_name(f".{target.folder.name}.part")
    delete(pending)  # of a run that was killed here
    (pending / "shards").mkdir(parents=True)
    copy(source.folder, pending)
    pending.rename(target.folder)


def same_making(one: Artifact, other: Artifact) -> bool:
    """Whether two stages are finished and hold the same files.

    Told by the time of making in the manifest, which shared files have in common: a fingerprint holds settings, and
    what is made a second time with the same ones, by a reward whose code has changed, say, need not be the same.
    """
    return one.committed and other.committed and one.manifest() == other.manifest()


def remade(source: Plan, target: Plan, names: Iterable[str]) -> list[str]:
    """The stored stages, of these, that the target has from a former making of the source's."""
    ours, theirs = target.artifacts, source.artifacts
    taken = [name for name in names if name in ours and name in theirs and ours[name].exists]
    return [name for name in taken if not same_making(ours[name], theirs[name])]


class Shelf:
    """The finished stages of many runs, by name and fingerprint.

    Only stages whose columns other stages read are on it: a trained model belongs to the run that made it, and so does
    what was computed with it.
    """

    def __init__(self) -> None:
        self._found: dict[tuple[str, str], dict[Place, Artifact]] = defaultdict(dict)
        self._runs: dict[Place, dict[str, Artifact]] = {}

    def add(self, run: Place) -> None:
        """Put a run's finished stages on it."""
        manifests = [] if has_unfinished_retry(run) else sorted(run.glob("*/manifest.json"))
        finished = [Artifact(path.parent) for path in manifests]
        self._runs[run] = {artifact.name: artifact for artifact in finished}
        for artifact in finished:
            self._found[artifact.name, artifact.manifest().fingerprint].setdefault(run, artifact)

    def fill(self, plan: Plan, only: Collection[str] | None = None) -> list[str]:
        """Give a plan every stage that is here and that it has not begun, or `only` these; returns their names."""
        shared = []
        own = plan.dependents([name for name, stage in plan.stages.items() if not stage.writes])
        for name, artifact in plan.artifacts.items():
            if name in own or artifact.exists or (only is not None and name not in only):
                continue
            if found := self._fitting(plan, name):
                share(found, artifact)
                shared.append(name)
        return shared

    def _fitting(self, plan: Plan, name: str) -> Artifact | None:
        """The first such stage here that was made from what the plan has before it, and not from another making."""
        candidates = self._found.get((plan.artifacts[name].name, fingerprint(plan.identities[name])), {})
        inputs = [plan.artifacts[each] for each in plan.inputs(plan.stages[name])]
        policy = plan.config.on_code_change
        for run, artifact in candidates.items():
            if artifact.changes(plan.identities[name]):  # such as the order of a schema's keys
                continue
            if not artifact.committed or (policy != "ignore" and CurrentCode(policy).changes_in(artifact)):
                continue
            theirs = self._runs[run]
            if all(own.name in theirs and same_making(theirs[own.name], own) for own in inputs):
                return artifact
        return None


def reselected(old: Plan, overrides: list[str], name: str | None) -> Plan:
    """The plan of the new run, which lies beside the old one and holds its files up to the scores.

    It also has what else is finished there and would be made anew the same way.

    Args:
        old: the finished run.
        overrides: what to change, "a.b=value"; `name` and `runs_dir` say where the new run lies.
        name: of the new run; None for that of the overrides, or one made of the old one's and the changes.

    Raises:
        ArtifactError: the scores are not finished or outdated, or the new run's folder holds another selection.
        ConfigError: a setting does not fit, would change the sampling or the scores, or asks for new ones.
    """
    for stage in old.shared:
        old.artifacts[stage].manifest()
    if has_unfinished_retry(old.config.root):
        raise ArtifactError(
            f"{old.config.root} has retried rows that are not merged yet. Finish that first: rayflow run "
            f"{old.config.root}."
        )
    changes = [each for each in overrides if not each.startswith(_PLACE)]
    if not changes:
        raise ConfigError(
            "Specify what to change: --beta, --num-accepted, --pairing, or --set select.kind=..."
        )
    root = old.config.root
    job = root.parent if ROUND_NAME.fullmatch(root.name) and read_history(root.parent) else root
    made = "-".join([job.name, *(re.sub(r"[^A-Za-z0-9_-]+", "-", each) for each in changes)])
    beside = [as_override("runs_dir", job.parent), as_override("name", made)]
    named = [] if name is None else [as_override("name", name)]
    plan = build_run_plan(stored_config(root, RunConfig, [*beside, *overrides, *named]))
    _check_needs_no_model(old, plan)
    _check_keeps_scores(old, plan)
    _check_place(old, plan)
    _check_code_of_scores(old, plan)
    shelf = Shelf()  # the rest that a new selection leaves as it is, such as the baseline's answers
    shelf.add(root)
    with open_run(plan.config):
        # The run may have been sampled or scored anew since it was last selected from.
        code = check_code(plan, remade(old, plan, old.shared))
        make_way(plan, code.redo)
        take_over(old, plan)
        shelf.fill(plan)
        if plan.config.on_code_change == "ignore":
            code = check_code(plan)  # of the stages that were just taken over, too
        warn(code.message)
        code.store(plan)
    return plan


def _check_needs_no_model(old: Plan, plan: Plan) -> None:
    """Refuse a selection that nothing stored is enough for."""
    if plan.method.num_resamples:
        raise ConfigError(
            "Selecting again loads no model, so it cannot sample again: add --set select.shortfall=keep or =skip."
        )
    if "score" in plan.stages and "score" not in old.stages:
        raise ConfigError(
            f"{old.config.root} has no rewards, and this selection or pairing reads them. Run it with "
            "--set score=always to have its candidates scored."
        )


def _check_keeps_scores(old: Plan, plan: Plan) -> None:
    """Refuse, before anything is written, what would change the stages that are taken over."""
    root = old.config.root
    for stage in (name for name in old.shared if name in plan.stages):
        if changes := old.artifacts[stage].changes(plan.identities[stage]):
            raise ConfigError(
                f"`rayflow select` cannot change prompts, sampling or scores, and this would change {stage} of "
                f"{root}:\n"
                f"{changes}\n"
                f"Remove that setting, or start a new run: rayflow run {root} --set name=NEW --set ..."
            )


def _check_code_of_scores(old: Plan, plan: Plan) -> None:
    """Refuse scores that the user's code made before it was edited: selecting again loads no reward."""
    if (policy := plan.config.on_code_change) == "ignore":
        return
    code, root = CurrentCode(policy), old.config.root
    for stage in (name for name in old.shared if name in plan.stages):
        if changes := code.changes_in(old.artifacts[stage]):
            raise ArtifactError(
                f"{changes_in_words([changes])} since it computed {stage} of {root}. Recompute it first: "
                f"rayflow run {root} --until score --set on_code_change=recompute. {IGNORE_ADVICE}"
            )


def _check_place(old: Plan, plan: Plan) -> None:
    """Refuse a folder that holds something else: a selection is a run of its own."""
    root = plan.config.root
    if root.absolute() == old.config.root.absolute():
        raise ConfigError(f"{root} is the run to select from. Give the new one another name: --name NAME.")
    for stage, artifact in plan.artifacts.items():
        if changes := artifact.changes(plan.identities[stage]):
            raise ArtifactError(
                f"{artifact.folder} was made from another configuration:\n{changes}\n"
                "Give the new run another name: --name NAME."
            )


def take_over(old: Plan, plan: Plan) -> None:
    """Share the stages up to the scores; refuses, before the first, a plan that would have made them otherwise."""
    taken = [name for name in old.shared if name in plan.stages]
    for stage in taken:
        old.artifacts[stage].check(plan.identities[stage])
    for stage in taken:
        share(old.artifacts[stage], plan.artifacts[stage])
