"""What raters get to compare: the models' responses to evaluation prompts, or two candidates of a training prompt.

The two candidates are random. They come from a run, from its latest round, or from the newest rows of a nightly
table.
"""

from __future__ import annotations

import heapq
from collections.abc import Iterator, Sequence
from dataclasses import asdict, dataclass, field
from typing import Any

from rayflow.config import RunConfig
from rayflow.core.rows import Answered, Answers, Prompt, Responses, Scores
from rayflow.core.schema import view
from rayflow.core.seeds import derive, rng
from rayflow.errors import ArtifactError, ConfigError, DataError
from rayflow.evaluation.measures import Interval
from rayflow.models.resolve import model_digest
from rayflow.pipeline.plan import Plan, committed_stage
from rayflow.pipeline.stages.base import read_rows
from rayflow.pipeline.stages.evaluate import EvaluateStage, paired
from rayflow.pipeline.stages.measure import answered_rows
from rayflow.plans.stored import open_any, served_run
from rayflow.report.compared import compared_stages
from rayflow.report.human import LETTERS
from rayflow.report.samples import draw
from rayflow.results.reward_job import held_out_accuracy
from rayflow.results.stored_config import stored_config
from rayflow.rounds.history import round_folders
from rayflow.storage.artifact import each_shard
from rayflow.storage.paths import Place
from rayflow.workflows.refresh.folder import RefreshFolder
from rayflow.workflows.refresh.table.delta import PreferenceTable

_COLUMNS = ("prompt_id", "prompt", "messages", "target", "responses", "rewards", "finish_reasons")


@dataclass(frozen=True)
class Compared:
    """One prompt, with a response of each system.

    Attributes:
        rewards: None unless one reward has scored them all.
    """

    prompt: Prompt
    responses: list[str]
    finish_reasons: list[str]
    rewards: list[float] | None

    @property
    def shown(self) -> str:
        """The prompt on the page."""
        turns = self.prompt.messages
        return turns[0]["content"] if len(turns) == 1 else self.prompt.text

    def to_dict(self) -> dict[str, Any]:
        """For the key."""
        row = self.prompt
        asked = {"prompt": row.prompt} if row.prompt is not None else {"messages": list(row.messages)}
        told = {"responses": self.responses, "finish_reasons": self.finish_reasons}
        return {"row": asked | ({"target": row.target} if row.target else {}) | told, "rewards": self.rewards}


@dataclass(frozen=True)
class Drawn:
    """The tasks of an export.

    Attributes:
        accuracy: the reward model's, on its held-out pairs.
        models: by system, the path and the digest of a model that was trained from the baseline, or replaces it.
    """

    systems: list[str]
    compared: list[Compared]
    accuracy: Interval | None = None
    models: dict[str, tuple[str, str]] = field(default_factory=dict)

    def facts(self) -> dict[str, Any]:
        """For the key."""
        return {
            "systems": self.systems,
            "accuracy": self.accuracy and asdict(self.accuracy),
            "models": self.models,
        }


def of_evaluation(folders: Sequence[Place], num: int, seed: int) -> Drawn:
    """The first directory's baseline and each one's policy, on prompts that all of them have answered.

    Raises:
        ArtifactError: a job has no responses of two sides.
        ConfigError: more systems than letters, or two of one name.
        DataError: no prompt is common to all.
    """
    plans = [open_any(served_run(folder)) for folder in folders]
    sides = [_answers(plan) for plan in plans]
    names = ["baseline", *(folder.absolute().name for folder in folders)]
    if len(set(names)) < len(names):
        raise ConfigError(f"Two systems have the same name: {', '.join(names)}. Rename a run directory.")
    if len(names) > len(LETTERS):
        raise ConfigError(
            f"A task shows at most {len(LETTERS)} responses, but there are {len(names)} systems."
        )
    systems = [{row.prompt_id: row for _, row in sides[0]}]
    systems += [{row.prompt_id: row for row, _ in pairs} for pairs in sides]
    common = [name for name in systems[1] if all(name in system for system in systems)]
    if not common:
        raise DataError("The runs have no prompt in common. Evaluate them on the same prompts first.")
    reward = _common_reward(plans)

    def compared(rows: list[Any]) -> Compared:
        is_scored = reward is not None and all(isinstance(row, Answered) for row in rows)
        rewards = [float(row.rewards[0]) for row in rows] if is_scored else None
        reasons = ["length" if row.cut[0] else "stop" for row in rows]
        return Compared(rows[1], [row.responses[0] for row in rows], reasons, rewards)

    chosen = (common[i] for i in draw(len(common), count=num, seed=derive(seed, "human") % 2**32))
    return Drawn(
        names,
        [compared([system[name] for system in systems]) for name in chosen],
        held_out_accuracy(reward),
        {
            name: (model, model_digest(model))
            for name, plan in zip(names[1:], plans, strict=True)
            if _baseline(plan) and _baseline(plan) == _baseline(plans[0])
            if (plan.artifacts["train"].folder / "model").is_dir()
            for model in [str(plan.artifacts["train"].folder.absolute() / "model")]
        },
    )


def _common_reward(plans: Sequence[Plan]) -> Any:
    """The raw scores of different rewards cannot be compared."""
    rewards = [each.config.reward if isinstance(each.config, RunConfig) else None for each in plans]
    return rewards[0] if all(each == rewards[0] for each in rewards) else None


def _baseline(plan: Plan) -> str | None:
    """A run's baseline model. A good model may lose to reference answers."""
    config = plan.config
    if not isinstance(config, RunConfig) or config.evaluate.baseline != "sft":
        return None
    return config.evaluate.baseline_model or config.model


def _answers(plan: Plan) -> Sequence[tuple[Answers, Answers]]:
    """(policy, baseline) of all prompts that both sides answered, with their rewards where a run has them."""
    stages = compared_stages(plan.roles, "evaluation")
    sides = [stages.prompts, stages.responses.get("policy"), stages.responses.get("baseline")]
    if None in sides:
        raise ArtifactError(
            f"{plan.config.root} has no two models to compare: it has no evaluation prompts, or trains a reward "
            "model."
        )
    prompts, policy, baseline = (plan.artifacts[name] for name in sides if name)
    for artifact in (policy, baseline):
        artifact.manifest()  # says what to do if it is not finished
    verdict = plan.stages.get("evaluate")
    if isinstance(verdict, EvaluateStage) and not verdict.compared and plan.artifacts["evaluate"].committed:
        return answered_rows(verdict, plan.artifacts)
    shards = range(policy.num_shards)
    return [pair for i in shards for pair in paired([prompts, policy], [prompts, baseline], i, Answers)]


def of_training(folder: Place, num: int, seed: int) -> Drawn:
    """Two random candidates for each of the latest training prompts of a run, a job of rounds or a table.

    Raises:
        ArtifactError: nothing is sampled yet.
        DataError: no prompt has two different candidates.
    """
    is_table = RefreshFolder.is_one(folder)
    run = None if is_table else _latest_sampled(folder)
    rows = _table_rows(RefreshFolder.open(folder)) if run is None else _run_rows(run)
    usable = ((row["date"], each) for row in rows if (each := _two_candidates(row, seed)))
    newest = heapq.nlargest(num, usable, key=lambda each: (each[0], derive(seed, each[1].prompt.prompt_id)))
    if not newest:
        raise DataError(f"No training prompt of {folder} has two different candidates.")
    compared = [each for _, each in newest]
    if not all(each.rewards for each in compared):
        return Drawn(["one candidate", "another candidate"], compared)
    accuracy = None if run is None else held_out_accuracy(stored_config(run, RunConfig).reward)
    return Drawn(["higher reward", "lower reward"], compared, accuracy)


def _latest_sampled(folder: Place) -> Place:
    runs = [run for run in (folder, *round_folders(folder)) if committed_stage(run, "sample")]
    if not runs:
        raise ArtifactError(f"{folder} has no sampled candidates yet. Run it first, with source: sampled.")
    return next((run for run in runs[::-1] if committed_stage(run, "score")), runs[-1])


def _run_rows(run: Place) -> Iterator[dict[str, Any]]:
    sources = [each for name in ("prompts", "sample", "score") if (each := committed_stage(run, name))]
    held_out = {
        row.prompt_id
        for stage in filter(
            None, (committed_stage(run, "valid-prompts"), committed_stage(run, "eval-prompts"))
        )
        for index in each_shard([stage])
        for row in read_rows([stage], index, Prompt)
    }
    for index in each_shard(sources):
        for row in read_rows(sources, index, view(Responses, Scores if len(sources) == 3 else None)):
            if row.prompt_id not in held_out:
                yield {name: getattr(row, name, ()) for name in _COLUMNS} | {"date": ""}


def _table_rows(folder: RefreshFolder) -> Iterator[dict[str, Any]]:
    if folder.latest is None:
        raise ArtifactError(f"{folder.root} has no released version yet. Run a refresh first.")
    batches = PreferenceTable(folder.table).batches(folder.latest, [*_COLUMNS, "date"])
    return (row for batch in batches for row in batch.to_pylist())


def _two_candidates(row: dict[str, Any], seed: int) -> Compared | None:
    """Drawn without regard to the reward: the best against the worst would overstate its agreement."""
    places = list({text.strip(): i for i, text in enumerate(row["responses"]) if text.strip()}.values())
    if len(places) < 2:
        return None
    drawn = rng(seed, "candidates", row["prompt_id"]).choice(places, 2, replace=False).tolist()
    is_scored = row["rewards"] is not None and len(row["rewards"]) == len(row["responses"])
    drawn.sort(key=lambda i: -row["rewards"][i] if is_scored else 0)
    prompt = Prompt(
        prompt_id=row["prompt_id"],
        prompt=row["prompt"],
        messages=tuple(row["messages"] or ()),
        target=row["target"],
    )
    reasons = [
        "length" if row["finish_reasons"] and row["finish_reasons"][i] == "length" else "stop" for i in drawn
    ]
    rewards = [float(row["rewards"][i]) for i in drawn] if is_scored else None
    return Compared(prompt, [row["responses"][i] for i in drawn], reasons, rewards)
