"""Sizes a cluster's pools by a job's work, and its shards by the job's tokens.

- `gpus_scoring` is the split of the GPUs with which the slower of sampling and scoring ends soonest.
- `shard_size` is about two minutes of an engine's work, or a million tokens on an unknown GPU, up to 64 prompts. It
  is larger where the driver would get over 5 shards a second, and smaller where a worker would get under 4 shards.
- `in_flight` is the shards that fill the engine's batch, and two more.

Only prompts in local files are counted. Without a GPU, a reward gets one worker for every four GPUs, and at least
four.
"""

from __future__ import annotations

import math
from dataclasses import replace
from pathlib import Path
from typing import Any

from rayflow.cluster.sizing import ClusterOptions, compute_settings
from rayflow.config import JobConfig, PromptSource, RunConfig, as_override, load_config, schema_of
from rayflow.config.evaluate import EvaluateConfig
from rayflow.core.options import build
from rayflow.engines.base import engine_needs
from rayflow.errors import RayflowError
from rayflow.models.kv_cache import kv_cache
from rayflow.pipeline.checks.data import surveyed
from rayflow.pipeline.checks.row_counts import num_rows, prompt_tokens
from rayflow.pipeline.checks.throughput import Sampler, reading_seconds, shard_size_for
from rayflow.pipeline.stages.prompts import PromptStage
from rayflow.results.run_models import model_if_trained, with_run_models
from rayflow.runtime.gpu_specs import GIB, KNOWN, Gpu, gpu_called
from rayflow.training.memory import ModelSize, model_size

_BESIDE_REWARD = 3 * GIB
"""What a reward model's process takes besides its weights."""


def job_to_size(config: Path, model: str | None = None) -> JobConfig:
    """A job's configuration, with the cluster's `model` if it has one, and with trained models in place of runs."""
    job = load_config(config, [] if model is None else [as_override("model", model)], schema_of(config))
    return with_run_models(job, rename=model_if_trained)


def sized_for(options: ClusterOptions, config: Path) -> ClusterOptions:
    """The cluster with the sizes that follow from a job's configuration; those that were set stay."""
    job = job_to_size(config, options.model)
    if not isinstance(job, EvaluateConfig) and not (isinstance(job, RunConfig) and job.source == "sampled"):
        return options

    def with_(cluster: ClusterOptions, **sizes: Any) -> ClusterOptions:
        left_out = {k: v for k, v in sizes.items() if v is not None and k not in options.model_fields_set}
        return cluster.model_copy(update=left_out)

    source = job.prompts.train if isinstance(job, RunConfig) else job.prompts
    if source is None:  # an evaluation on benchmarks alone
        return options
    rows, prompt = _prompts(source)
    known = gpu_called(options.gpu_type)
    # The ratio of sampling to scoring is about the same on all GPUs that have room for the model.
    sampler = _sampler(job, options, known or KNOWN["H100"], prompt)
    sized = options
    if options.gpus and options.reward != "none" and sampler is not None and (rewards := _rewards(job)):
        sized = with_(sized, gpus_scoring=_scoring_gpus(options, sampler, rewards, known))
    settings = compute_settings(sized)
    if sampler is not None and known is not None:
        share = settings.get("sample", {}).get("engine", {}).get("gpu_memory_utilization")
        sampler = replace(sampler, utilization=share or sampler.utilization)
        sized = with_(sized, max_num_seqs=sampler.safe_max_num_seqs)
    n, workers = job.sample.num_candidates, settings["compute"]["sample"]["num_workers"]
    size, in_flight = shard_size_for(n * job.sample.max_tokens, n, workers, rows, sampler if known else None)
    if "shard_size" in options.model_fields_set:  # the same prompts in flight
        in_flight = max(2, math.ceil(in_flight * size / options.shard_size))
    return with_(sized, shard_size=size, in_flight=in_flight)


def _prompts(source: PromptSource) -> tuple[int | None, float]:
    """How many there are, and their mean tokens, where they lie on this machine: nothing is downloaded for that."""
    if _is_here(source):
        try:
            seen = surveyed(PromptStage(name="prompts", source=source, shard_size=1))
            return seen.num_usable if seen.is_whole else num_rows(source), prompt_tokens(seen.first)
        except RayflowError:  # the job says so
            pass
    return source.limit, 0.0


def _is_here(source: PromptSource) -> bool:
    return (
        all(map(_is_here, source.mix))
        if source.mix
        else bool(source.path) and Path(str(source.path)).exists()
    )


def _sampler(
    job: RunConfig | EvaluateConfig, options: ClusterOptions, gpu: Gpu, prompt: float
) -> Sampler | None:
    sample = job.sample
    size = None if engine_needs(sample.engine).model else model_size(job.model)
    if size is None:
        return None
    cache, gpus = kv_cache(job.model), options.tensor_parallel
    found = Sampler.of(
        sample.engine, size, cache, gpu, gpus, prompt, sample.max_tokens, sample.num_candidates
    )
    return replace(found, tensor_parallel=gpus, memory_gpus=gpus)


def _rewards(job: RunConfig | EvaluateConfig) -> list[ModelSize]:
    """The models of its rewards; none where one of them is not known."""
    given = [job.reward] if isinstance(job, RunConfig) else list(job.rewards.values())
    sizes = [
        model_size(model) for each in given if each is not None for model in build("reward", each).models
    ]
    known = [size for size in sizes if size is not None]
    return known if len(known) == len(sizes) else []


def _scoring_gpus(
    options: ClusterOptions, sampler: Sampler, rewards: list[ModelSize], known: Gpu | None
) -> float | None:
    """The split of the shared GPUs with which the slower of the two pools is done soonest."""
    total = options.gpus or 0
    if total == 1:  # the two take turns on it, and the engine gets the memory that the reward leaves
        if known is None or options.reward == "pairwise":
            return None
        taken = (sum(size.loaded("auto") for size in rewards) + _BESIDE_REWARD) / known.memory
        return min(0.5, math.ceil(20 * taken) / 20)
    # A pairwise reward reads every candidate beside another one.
    tokens = (sampler.prompt_tokens + sampler.generated) * (2 if options.reward == "pairwise" else 1)
    scoring = reading_seconds(sampler.gpu, sum(size.active for size in rewards), tokens)
    sampling = sampler.seconds_per_prompt
    return min(range(1, total), key=lambda gpus: max(scoring / gpus, sampling / (total - gpus)))
