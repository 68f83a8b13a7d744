"""The datasets of a run, an evaluation or a reward model's training, by the roles of its stages."""

from __future__ import annotations

import contextlib
import json
from collections.abc import Collection, Mapping, Sequence
from functools import cached_property
from itertools import accumulate

import numpy as np
import pyarrow as pa

from rayflow.core import formatting as words
from rayflow.core.outcomes import RIGHT_REWARD
from rayflow.core.rows import num_sampled
from rayflow.errors import ArtifactError
from rayflow.pipeline.stages.role import ComparedModel, Purpose, Role
from rayflow.report.compared import compared_stages
from rayflow.runtime.threads import ahead
from rayflow.storage.artifact import NUM_OTHER_SPLIT
from rayflow.storage.paths import width_of
from rayflow.viewer.dataset import (
    AFTER,
    BEFORE,
    CANDIDATES,
    JUDGE,
    PAIR,
    PROMPTS,
    SELECT,
    SOURCES,
    VERDICT,
    Columns,
    DataFile,
    Dataset,
    Position,
    StageFailure,
    StoredRow,
    other_scores_of,
    scores_of,
)
from rayflow.viewer.groups import source_of
from rayflow.viewer.stages import StoredStage

_ONE_SIDE = {CANDIDATES: ""}
_TRAINED = {BEFORE: "Before", AFTER: "After"}
_COMPARED = {BEFORE: "Baseline", AFTER: "Policy"}
_SAMPLED_SHARDS = 8
_SIDES: tuple[tuple[str, ComparedModel], ...] = ((BEFORE, "baseline"), (AFTER, "policy"))
_JUDGE_STAGE = "side-by-side"

Stages = Mapping[str, StoredStage]


def datasets_of(stages: Stages, is_evaluation: bool) -> list[StageDataset]:
    """The datasets whose prompts are begun."""
    datasets = (
        _comparisons(stages) if is_evaluation else [_training(stages), _held_out(stages), _validation(stages)]
    )
    datasets += [_benchmark(stages, prompts) for prompts in _with_role(stages, Role("read", "benchmark"))]
    return [each for each in datasets if PROMPTS in each.roles]


def _with_role(stages: Stages, role: Role) -> list[str]:
    return [name for name, stage in stages.items() if stage.role == role]


def _with_purpose(stages: Stages, purpose: Purpose) -> list[str]:
    return [name for name, stage in stages.items() if stage.role.purpose == purpose]


def _with_responses(stages: Stages, prompts: Sequence[str]) -> list[str]:
    """The stages of prompts whose rows bring their own responses."""
    return [name for name in prompts if stages[name].identity.get("rows") != "Prompt"]


def _training(stages: Stages) -> StageDataset:
    prompts, sampled = _with_role(stages, Role("read")), _with_role(stages, Role("sample"))
    with_responses = _with_responses(stages, prompts)
    is_merged = bool(sampled) and stages[sampled[0]].manifest is not None
    names = {
        PROMPTS: prompts,
        SOURCES: [] if is_merged else _with_role(stages, Role("source")),
        CANDIDATES: [*with_responses, "encode", *sampled],
        scores_of(CANDIDATES): [*with_responses, "encode", *_with_role(stages, Role("score"))],
        SELECT: ["select"],
        PAIR: [*with_responses, "encode", "pair"] if with_responses else ["pair"],
    }
    return StageDataset(stages, "train", "Training", _ONE_SIDE, names, _with_purpose(stages, "training"))


def _held_out(stages: Stages) -> StageDataset:
    if preferences := _with_responses(
        stages, _with_role(stages, Role("read", "evaluation"))
    ):  # of a reward model
        judged = preferences + _with_role(stages, Role("score", "evaluation"))
        names = {PROMPTS: preferences, CANDIDATES: judged, scores_of(CANDIDATES): judged, PAIR: judged}
        return StageDataset(stages, "held-out", "Held-out", _ONE_SIDE, names)
    names = _compared(stages, "evaluation")
    is_target = any(stages[name].identity.get("answers") == "target" for name in names[BEFORE])
    sides = _TRAINED | ({BEFORE: "Target"} if is_target else {})
    return StageDataset(stages, "held-out", "Held-out", sides, names, _with_purpose(stages, "evaluation"))


def _validation(stages: Stages) -> StageDataset:
    names = _compared(stages, "validation")
    # A search keeps its candidates' responses in directories of their own, so only a round has both sides.
    sides = _TRAINED if names[AFTER] else {BEFORE: "Baseline"}
    return StageDataset(stages, "validation", "Validation", sides, names, _with_purpose(stages, "validation"))


def _compared(stages: Stages, purpose: Purpose) -> dict[str, list[str]]:
    compared = compared_stages({name: stage.role for name, stage in stages.items()}, purpose)
    names = {PROMPTS: compared.prompts}
    for side, model in _SIDES:
        names |= {side: compared.responses.get(model), scores_of(side): compared.scores.get(model)}
    return {role: [name] if name else [] for role, name in names.items()} | {VERDICT: compared.verdicts}


def _comparisons(stages: Stages) -> list[StageDataset]:
    """One dataset for each reward of an evaluation."""
    # Without stored roles, nothing tells an evaluation's prompts from those of a training.
    prompts = _with_role(stages, Role("read", "evaluation")) or _with_role(stages, Role("read"))
    evaluated = _with_purpose(stages, "evaluation")
    rewards = {
        name: stages[name].role.subject
        for name in evaluated
        if stages[name].role.task in ("score", "result") and name != _JUDGE_STAGE
    }
    datasets = []
    for reward in dict.fromkeys(rewards.values()) or [""]:
        verdicts = [name for name in rewards if rewards[name] == reward and not stages[name].role.side]
        names = {PROMPTS: prompts, VERDICT: verdicts, JUDGE: [_JUDGE_STAGE]}
        for side, model in _SIDES:
            scores = _with_role(stages, Role("score", "evaluation", model))
            names[side] = _with_role(stages, Role("sample", "evaluation", model))
            names[scores_of(side)] = [name for name in scores if rewards[name] == reward]
            names[other_scores_of(side)] = [name for name in scores if rewards[name] != reward]
        key, title = (
            (f"comparison-{reward}", f"Comparison by {reward}") if reward else ("comparison", "Comparison")
        )
        datasets.append(StageDataset(stages, key, title, _COMPARED, names, evaluated))
    return datasets


def _benchmark(stages: Stages, prompts: str) -> StageDataset:
    own = {name: stage for name, stage in stages.items() if prompts in (name, *stage.identity["inputs"])}
    names = _compared(own, "benchmark")
    result, title = next((own[name] for name in names.pop(VERDICT)), None), stages[prompts].role.subject
    return StageDataset(stages, f"bench-{title}", title, _TRAINED, names, result=result)


class StageDataset(Dataset):
    """Stages with the same shards.

    Args:
        stages: all of the job.
        key, title, sides: see `Dataset`.
        names: for each role of a file, the names of its stages. Those that the job lacks are skipped.
        also_failing: stages of which only the failures are shown.
        result: a benchmark's last stage.
    """

    def __init__(
        self,
        stages: Stages,
        key: str,
        title: str,
        sides: dict[str, str],
        names: Mapping[str, Collection[str]],
        also_failing: Collection[str] = (),
        result: StoredStage | None = None,
    ) -> None:
        def named(wanted: Collection[str]) -> list[StoredStage]:
            return [stage for name, stage in stages.items() if name in wanted]

        self.key, self.title, self.sides, self._result = key, title, sides, result
        self._stages = {role: found for role, wanted in names.items() if (found := named(wanted))}
        self.roles = self._stages.keys()
        self.has_episodes = any(
            "environment" in stage.identity for side in sides for stage in self._stages.get(side, ())
        )
        self.failing = [
            stage for stage in named({*also_failing}.union(*names.values())) if stage.may_have_failures
        ]
        minimum = result.identity.get("min_reward") if result else None
        self.right_reward = RIGHT_REWARD if minimum is None else minimum
        if PROMPTS in self._stages:
            self.prompts = self._stages[PROMPTS][0]
            self.root = self.prompts.artifact.folder.parent
            self.num_prompts = self.prompts.manifest["num_rows"] if self.prompts.manifest else None

    @cached_property
    def num_shards(self) -> int:  # type: ignore[override]
        settled = self.prompts.description["num_shards"]
        return max(self.prompts.artifact.shards.committed(), default=-1) + 1 if settled is None else settled

    @cached_property
    def _shard_size(self) -> int:
        return self.prompts.description.get("shard_size") or max(1, self.size_of(0))

    def size_of(self, shard: int) -> int:
        marker = self.prompts.marker(shard)
        return marker.rows if marker else 0

    def number_of(self, position: Position) -> int:
        return position.shard * self._shard_size + position.row + 1

    def position_of(self, number: int) -> Position:
        return Position(*divmod(number - 1, self._shard_size))

    def files(self, role: str, shard: int) -> list[DataFile]:
        markers = ((stage, stage.marker(shard)) for stage in self._stages.get(role, ()))
        return [
            DataFile(stage.artifact.shards.folder / marker.file, marker.size)
            for stage, marker in markers
            if marker and marker.rows
        ]

    def rows(self, shard: int, places: Sequence[int], problems: list[str]) -> list[StoredRow]:
        prompts = self.prompts.read(shard)
        if prompts is None:
            return []
        own = [_columns(prompts, place) for place in places]
        ids = [row["prompt_id"] for row in own]
        read = {self.prompts.name: dict(zip(ids, own, strict=True))}
        for stage in (stage for stages in self._stages.values() for stage in stages):
            if stage.name not in read:
                try:
                    read[stage.name] = _rows_by_id(stage, shard, ids)
                except ArtifactError as error:
                    read[stage.name] = {}
                    problems.append(str(error))
        return [
            {
                role: [
                    (stage.role.subject, read[stage.name][key]) for stage in stages if key in read[stage.name]
                ]
                for role, stages in self._stages.items()
            }
            for key in ids
        ]

    def failures(self, shard: int) -> list[StageFailure]:
        return [
            StageFailure(stage.name, failure, Position(shard, place) if stage is self.prompts else None)
            for stage in self.failing
            if (marker := stage.marker(shard))
            for place, failure in enumerate(marker.failures, start=marker.rows)
        ]

    def further_sources(self) -> set[str]:
        """Of a few shards, and of those in which each source begins if a mixture has them one after the other."""

        def in_shard(shard: int) -> set[str]:
            with contextlib.suppress(ArtifactError):  # the page that shows the shard says what is wrong
                if table := self.prompts.read(shard, {"metadata"}):
                    return {source_of(json.loads(each or "{}")) for each in table["metadata"].to_pylist()}
            return set()

        starts = accumulate(self.prompts.extra.get("sources", {}).values())
        shards = {self.position_of(start + 1).shard for start in starts}
        shards |= {step * self.num_shards // _SAMPLED_SHARDS for step in range(_SAMPLED_SHARDS)}
        return set().union(
            *ahead(in_shard, (each for each in shards if each < self.num_shards), width_of(self.root))
        )

    def component_names(self, side: str) -> list[str]:
        rewards = (stage.identity.get("reward", {}) for stage in self._stages.get(scores_of(side), ()))
        members = next((reward["members"] for reward in rewards if reward.get("kind") == "ensemble"), ())
        return [each.get("name") or each.get("reward", {}).get("kind", "") for each in members]

    def headline(self) -> list[tuple[str, str]]:
        found = []
        for stage in self._stages.get(VERDICT, ()):
            if rate := stage.extra.get("win_rate"):
                interval = f"{words.percent(rate['low'])} – {words.percent(rate['high'])}"
                rewards = rate["baseline_reward"], rate["policy_reward"]
                found.append(("Win rate", f"{words.percent(rate['win_rate'])} ({interval})"))
                found.append(("Mean reward", " → ".join(words.reward(each, *rewards) for each in rewards)))
        if comparison := self._result and self._result.extra.get("comparison"):
            accuracies = (words.percent(comparison[side]["accuracy"]) for side in ("baseline", "policy"))
            found.append(("Accuracy", " → ".join(accuracies)))
            found.append(("Turned right", f"{comparison['turned_right']:,}"))
            found.append(("Turned wrong", f"{comparison['turned_wrong']:,}"))
        counts = [
            stage.manifest["num_failed"] - stage.manifest.get("extra", {}).get(NUM_OTHER_SPLIT, 0)
            for stage in self.failing
            if stage.manifest
        ]
        if any(counts):
            bound = "" if len(counts) == len(self.failing) else "at least "
            found.append(("Failed or dropped", f"{bound}{sum(counts):,}"))
        return found


def _rows_by_id(stage: StoredStage, shard: int, ids: Sequence[str]) -> dict[str, Columns]:
    table = stage.read(shard)
    if table is None:
        return {}
    places = {key: place for place, key in enumerate(table["prompt_id"].to_pylist())}
    return {key: _columns(table, places[key]) for key in ids if key in places}


def _columns(table: pa.Table, place: int) -> Columns:
    """One row, with the numbers of sampled tokens in the place of token ids."""
    row = table.slice(place, 1)
    (columns,) = row.drop_columns(
        [name for name in row.column_names if name.endswith("token_ids")]
    ).to_pylist()
    if "token_ids" in row.column_names:
        columns["num_tokens"] = [num_sampled(np.array(ids)) for ids in row["token_ids"][0].as_py()]
    return columns
