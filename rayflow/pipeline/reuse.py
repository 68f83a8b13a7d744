"""Results that are taken over instead of being computed again: another run's stages as files, or stored responses."""

from __future__ import annotations

import time
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable
from typing import Any

import pyarrow as pa

from rayflow.core.schema import to_table
from rayflow.pipeline.plan import Plan
from rayflow.pipeline.retry.patch import (
    begin_retry,
    has_unfinished_retry,
    outdated_rows,
    prompt_ids,
    set_outdated_rows,
)
from rayflow.pipeline.run_dir import mark_run, open_run
from rayflow.pipeline.stages.sample import SampleStage
from rayflow.pipeline.user_code.changes import CurrentCode
from rayflow.storage.artifact import COPYING, WHOLE_BY, Artifact, as_written, fingerprint
from rayflow.storage.bucket.path import Bucket
from rayflow.storage.paths import Place, copy, delete, scratch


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
            if not artifact.committed or (
                policy != "ignore" and CurrentCode(policy, plan.config).changes_in(artifact)
            ):
                continue
            theirs = self._runs[run]
            if all(own.name in theirs and same_making(theirs[own.name], own) for own in inputs):
                return artifact
        return None


def take_over(old: Plan, plan: Plan) -> None:
    """Share the stages up to the scores; refuses, before the first, a plan that would have made them otherwise."""
    taken = [name for name in old.shared if name in plan.stages]
    for stage in taken:
        old.artifacts[stage].check(plan.identities[stage])
    for stage in taken:
        share(old.artifacts[stage], plan.artifacts[stage])


def fill_samples(plan: Plan, rows_for: Callable[[SampleStage, set[str]], Iterable[list[Any]]]) -> int:
    """Give a run the stored responses to its prompts; the run then samples only the other prompts.

    `Shelf` needs a stage with the same prompts. This takes single rows, from wherever they are stored. A shard that
    lacks some rows is completed like one whose rows have failed.

    Args:
        plan: of the run, whose prompts are finished.
        rows_for: batches of the stage's rows for some of these prompt ids, each once.

    Returns:
        The number of prompts that got responses.
    """
    stage, prompts = plan.stages["sample"], plan.artifacts["prompts"]
    if not isinstance(stage, SampleStage):  # given responses come with their prompts
        return 0
    target = as_written(plan.artifacts["sample"])
    target.code = plan.artifacts["sample"].code
    if target.committed:
        return 0
    with open_run(plan.config), scratch() as directory:
        target.begin(plan.identities["sample"], prompts.num_shards)
        shards = {index: prompt_ids(prompts, index) for index in target.pending_shards()}
        wanted = {each for ids in shards.values() for each in ids}
        # The rows arrive in another order than the shards have. A mapped file keeps them out of memory.
        spool, places = str(directory / "samples.arrow"), dict[str, tuple[int, int]]()
        with pa.ipc.new_file(spool, to_table([], stage.writes).schema) as sink:
            for number, rows in enumerate(rows_for(stage, wanted)):
                places |= {row.prompt_id: (number, place) for place, row in enumerate(rows)}
                sink.write_batch(to_table(rows, stage.writes).to_batches()[0])
        shards = {index: ids for index, ids in shards.items() if any(each in places for each in ids)}
        missing = {index: set(ids) - places.keys() for index, ids in shards.items()}
        if any(missing.values()):
            begin_retry(plan.config.root)
            set_outdated_rows(target, outdated_rows(target) | missing)
        with pa.memory_map(spool) as source:
            batches = pa.ipc.open_file(source)
            for index, ids in shards.items():
                found = (places[each] for each in ids if each in places)
                parts = [batches.get_batch(number).slice(place, 1) for number, place in found]
                target.shards.write(index, pa.Table.from_batches(parts).combine_chunks())
        if not target.pending_shards():  # else its engine would be started for nothing
            target.commit(time.time(), 0.0)
    return len(places)
