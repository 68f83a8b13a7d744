"""The datasets of a run, an evaluation or a reward model's training, by the names of its stages."""

from __future__ import annotations

import contextlib
import json
import re
from collections.abc import Mapping, Sequence
from functools import cached_property
from itertools import accumulate

import pyarrow as pa
import pyarrow.compute as pc

from rayflow.core import formatting as words
from rayflow.core.outcomes import RIGHT_REWARD
from rayflow.errors import ArtifactError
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
_REWARD_STAGE = re.compile(r"(?:policy-score|baseline-score|compare|verdict)-(.+)")


def datasets_of(stages: Mapping[str, StoredStage], is_evaluation: bool) -> list[StageDataset]:
    """The datasets whose prompts are begun."""
    found = _comparisons(stages) if is_evaluation else [_training(stages), *_held_out(stages)]
    for name in stages:
        if match := re.fullmatch(r"(bench-(.+))-prompts", name):
            found.append(_benchmark(stages, match[1], match[2]))
    return [each for each in found if PROMPTS in each.roles]


def _training(stages: Mapping[str, StoredStage]) -> StageDataset:
    is_given = PROMPTS in stages and stages[PROMPTS].identity.get("rows") != "Prompt"
    given = "prompts|encode" if is_given else "encode"
    is_merged = "sample" in stages and stages["sample"].manifest is not None
    patterns = {
        PROMPTS: "prompts",
        SOURCES: "" if is_merged else "sample-.+",
        CANDIDATES: rf"{given}|sample|resample-\d+",
        scores_of(CANDIDATES): rf"{given}|score|rescore-\d+",
        SELECT: "select",
        PAIR: f"{given}|pair" if is_given else "pair",
    }
    return StageDataset(stages, "train", "Training", _ONE_SIDE, patterns, "(?!eval-|valid-|bench-).+")


def _held_out(stages: Mapping[str, StoredStage]) -> list[StageDataset]:
    if "eval-prompts" in stages and stages["eval-prompts"].identity.get("rows") != "Prompt":
        judged = "eval-prompts|eval-judge"  # a reward model's held-out preferences
        roles = {PROMPTS: "eval-prompts", CANDIDATES: judged, scores_of(CANDIDATES): judged, PAIR: judged}
        return [StageDataset(stages, "held-out", "Held-out", _ONE_SIDE, roles)]

    def patterns(part: str) -> dict[str, str]:
        return {
            PROMPTS: f"{part}-prompts",
            BEFORE: f"{part}-(sample-sft|encode-target)",
            scores_of(BEFORE): f"{part}-score-(sft|target)",
            AFTER: f"{part}-sample-policy",
            scores_of(AFTER): f"{part}-score-policy",
        }

    validation = StageDataset(
        stages, "validation", "Validation", {BEFORE: "Baseline"}, patterns("valid"), "valid-.+"
    )
    if "valid-sample-start" in stages:  # a round
        roles = {PROMPTS: "valid-prompts", VERDICT: "valid-compare-trained|valid-result"}
        for side, model in ((BEFORE, "start"), (AFTER, "trained")):
            roles |= {side: f"valid-sample-{model}", scores_of(side): f"valid-score-{model}"}
        validation = StageDataset(stages, "validation", "Validation", _TRAINED, roles, "valid-.+")
    sides = _TRAINED | ({BEFORE: "Target"} if "eval-encode-target" in stages else {})
    return [
        StageDataset(
            stages,
            "held-out",
            "Held-out",
            sides,
            patterns("eval") | {VERDICT: "eval-compare|evaluate"},
            "eval-.+",
        ),
        validation,
    ]


def _comparisons(stages: Mapping[str, StoredStage]) -> list[StageDataset]:
    """One dataset for each reward of an evaluation."""
    rewards = list(dict.fromkeys(match[1] for name in stages if (match := _REWARD_STAGE.fullmatch(name))))
    found = []
    for reward in rewards or [""]:
        name = re.escape(reward)
        patterns = {PROMPTS: "prompts", VERDICT: f"(compare|verdict)-{name}", JUDGE: "side-by-side"}
        for side, stored in ((BEFORE, "baseline"), (AFTER, "policy")):
            patterns[side] = f"{stored}-(sample|responses|encode)"
            patterns[scores_of(side)] = f"{stored}-score-{name}"
            patterns[other_scores_of(side)] = f"{stored}-score-(?!{name}$).+"
        key, title = (
            (f"comparison-{reward}", f"Comparison by {reward}") if reward else ("comparison", "Comparison")
        )
        found.append(StageDataset(stages, key, title, _COMPARED, patterns, "(?!bench-).+"))
    return found


def _benchmark(stages: Mapping[str, StoredStage], prefix: str, name: str) -> StageDataset:
    start = re.escape(prefix)
    patterns = {PROMPTS: f"{start}-prompts"}
    for side, stored in ((BEFORE, "baseline"), (AFTER, "policy")):
        patterns |= {side: f"{start}-sample-{stored}", scores_of(side): f"{start}-score-{stored}"}
    return StageDataset(stages, prefix, name, _TRAINED, patterns, result=stages.get(f"{prefix}-result"))


class StageDataset(Dataset):
    """Stages with the same shards.

    Args:
        stages: all of the job.
        key, title, sides: see `Dataset`.
        patterns: for each role, a regular expression for the names of its stages.
        also_failing: the same for stages of which only the failures are shown.
        result: a benchmark's last stage.
    """

    def __init__(
        self,
        stages: Mapping[str, StoredStage],
        key: str,
        title: str,
        sides: dict[str, str],
        patterns: dict[str, str],
        also_failing: str = "",
        result: StoredStage | None = None,
    ) -> None:
        def matching(pattern: str) -> list[StoredStage]:
            return [stage for name, stage in stages.items() if re.fullmatch(pattern, name)]

        self.key, self.title, self.sides, self._result = key, title, sides, result
        self._stages = {role: found for role, pattern in patterns.items() if (found := matching(pattern))}
        self.roles = self._stages.keys()
        self.failing = [
            stage
            for stage in matching("|".join((*patterns.values(), also_failing)))
            if stage.may_have_failures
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
                role: [(stage.name, read[stage.name][key]) for stage in stages if key in read[stage.name]]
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
    """One row, with token counts in the place of token ids."""
    row = table.slice(place, 1)
    (columns,) = row.drop_columns(
        [name for name in row.column_names if name.endswith("token_ids")]
    ).to_pylist()
    if "token_ids" in row.column_names:
        columns["num_tokens"] = pc.list_value_length(pc.list_flatten(row["token_ids"])).to_pylist()
    return columns
