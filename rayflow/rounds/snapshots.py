"""The job's own copy of its datasets. Rounds read the copy, so a file may change or go while the job runs."""

from __future__ import annotations

import time
from collections import Counter
from dataclasses import replace

from rayflow.core.rows import Prompt
from rayflow.core.schema import to_table
from rayflow.errors import DataError
from rayflow.pipeline.plan import Plan
from rayflow.pipeline.stages.base import Stage
from rayflow.pipeline.stages.draw import DrawnPromptStage
from rayflow.pipeline.stages.prompts import SOURCES, PromptStage, shards_of
from rayflow.pipeline.stages.shuffled import shuffled_shards, store_shuffled
from rayflow.plans.held_out import EVALUATION, VALIDATION
from rayflow.runtime.main_memory import rare_garbage_collection
from rayflow.sources.base import OTHER_SPLIT
from rayflow.sources.columns.resolution import store_resolutions
from rayflow.storage.artifact import WHOLE_BY, Artifact, fingerprint
from rayflow.storage.paths import Place, delete, names_in

DIRECTORY = "datasets"
_STAGES = ("prompts", VALIDATION, EVALUATION)
_SHARD_SIZE = 4096


class Snapshots:
    """Those that one command uses. The next command looks at the files again.

    Args:
        root: the job's directory.
    """

    def __init__(self, root: Place) -> None:
        self._folder = root / DIRECTORY
        self._taken: dict[str, Artifact] = {}

    def take(self, plan: Plan) -> None:
        """Read the datasets of a round that are not stored as they are now, and delete the copies that they outdate.

        Raises:
            DataError: a file cannot be read, or has changed meanwhile.
        """
        for stage in map(plan.stages.get, _STAGES):
            if isinstance(stage, PromptStage) and _key(stage) not in self._taken:
                self._taken[_key(stage)] = self._stored(stage.undrawn, isinstance(stage, DrawnPromptStage))
                used = {each.folder.name for each in self._taken.values()}
                for name in set(names_in(self._folder)) - used:
                    if name.rpartition("-")[0] == stage.name:
                        delete(self._folder / name, first=WHOLE_BY[::-1])

    def applied(self, plan: Plan, earlier_runs: tuple[Place, ...]) -> Plan:
        """The plan of a round that reads the copies, and whose draw knows the rounds before it."""

        def reading(stage: Stage) -> Stage:
            if isinstance(stage, DrawnPromptStage):
                stage = replace(stage, earlier_runs=earlier_runs)
            if isinstance(stage, PromptStage) and stage.name in _STAGES:
                stage = replace(stage, snapshot=self._taken.get(_key(stage)))
            return stage

        return replace(plan, steps=tuple(tuple(map(reading, step)) for step in plan.steps))

    @rare_garbage_collection()
    def _stored(self, stage: PromptStage, is_drawn: bool) -> Artifact:
        identity, start, taken = stage.identity(), time.time(), Counter[str]()
        artifact = Artifact(self._folder / f"{stage.name}-{fingerprint(identity)}")
        if artifact.committed and not _is_corrupt(artifact):
            return artifact
        delete(artifact.folder, first=WHOLE_BY[::-1])
        artifact.begin(identity, num_shards=None)
        outcomes = stage.read_with_progress(taken)
        own = (each for each in outcomes if isinstance(each, Prompt) or each.reason != OTHER_SPLIT)
        num_bytes = 0
        for index, (rows, failures) in enumerate(shards_of(own, _SHARD_SIZE)):
            table = to_table(rows, stage.writes)
            artifact.shards.write(index, table, failures=failures)
            num_bytes += table.nbytes
        if stage.identity() != identity:
            raise DataError(f"{stage.source.name} has changed while it was read. Run the command again.")
        store_resolutions(artifact.folder, stage.resolutions)
        artifact.settle(len(artifact.shards.committed()))
        shuffled = store_shuffled(artifact, num_bytes) if is_drawn else {}
        artifact.commit(start, time.time() - start, {SOURCES: dict(taken), **shuffled})
        return artifact


def _is_corrupt(artifact: Artifact) -> bool:
    copies = (artifact.shards, artifact.num_shards), shuffled_shards(artifact)
    return any(shards.damage(index) for shards, number in copies for index in range(number))


def _key(stage: PromptStage) -> str:
    """What decides a stage's rows, apart from the files."""
    return repr((stage.name, stage.source.model_dump_json(), stage.writes, stage.span))
