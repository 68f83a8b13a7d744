"""What a reward model's `train-reward` job knows of it: its accuracy, and the prompts that it has learned."""

from __future__ import annotations

from collections.abc import Iterator

from rayflow.core.options import KindOptions, build
from rayflow.core.rows import Prompt
from rayflow.evaluation.measures import Interval
from rayflow.models.resolve import is_hub_id, resolve_model
from rayflow.pipeline.plan import committed_stage, stored_stages
from rayflow.pipeline.stages.base import read_rows
from rayflow.sources.dedup import normalized
from rayflow.sources.preferences import is_evaluation_prompt
from rayflow.storage.artifact import each_shard
from rayflow.storage.paths import Place, as_place


def reward_jobs(reward: KindOptions | None) -> dict[str, Place]:
    """By model of a reward, the directory of the job that trained it. Models from elsewhere are left out."""
    models = build("reward", reward).models if reward else ()
    roots = {each: as_place(resolve_model(each)).parent.parent for each in models if not is_hub_id(each)}
    return {
        model: root
        for model, root in roots.items()
        if (root / "run.json").is_file() and "eval-judge" in stored_stages(root)
    }


def held_out_accuracy(reward: KindOptions | None) -> Interval | None:
    """Of a reward with one such model, when that was trained."""
    jobs = list(reward_jobs(reward).values())
    if len(jobs) != 1 or (stage := committed_stage(jobs[0], "evaluate")) is None:
        return None
    quality = stage.manifest().extra["quality"]
    return Interval(quality["accuracy"], quality["low"], quality["high"])


def stored_rows(job: Place, name: str = "prompts") -> Iterator[Prompt]:
    """The rows that a job trained on, or those of "eval-prompts". They come without their responses."""
    if stage := committed_stage(job, name):
        for index in each_shard([stage]):
            yield from read_rows([stage], index, Prompt)


def learned_evaluation_prompts(reward: KindOptions | None) -> set[str]:
    """The normalized evaluation prompts whose ratings a reward has trained on. It cannot judge those."""
    rows = (row for job in reward_jobs(reward).values() for row in stored_rows(job))
    return {normalized(row.text) for row in rows if is_evaluation_prompt(row)}
