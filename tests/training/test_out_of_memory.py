"""Memory settings are chosen when training starts, the largest pass runs first, and training recovers from an OOM."""

from __future__ import annotations

import dataclasses
import io
import json
import pickle

import numpy as np
import pytest
import torch
from rich.console import Console

from rayflow.config import RunConfig
from rayflow.results.stored_config import stored_config
from rayflow.runtime.gpu_specs import GIB
from rayflow.terminal.listener import printing_to
from rayflow.training import memory_choice
from rayflow.training.backends.single import PlainBackend
from rayflow.training.checkpoints import FolderStore
from rayflow.training.dataset import TrainingGroup, write_groups
from rayflow.training.job import TrainJob
from rayflow.training.loop import train
from rayflow.training.memory import USABLE
from rayflow.training.memory_choice import choose, reduced
from rayflow.training.memory_settings import MemorySettings
from rayflow.training.metrics import read_metrics
from rayflow.training.options import CHOSEN, TrainOptions
from rayflow.training.out_of_memory import GpuMemoryError, train_within_memory
from rayflow.training.worker_memory import expandable_segments, reporting_out_of_memory
from rayflow.workflows import job as jobs
from tests.test_whole import prompt_file, small_settings  # noqa: F401
from tests.training.helpers import reproducible, small_job, write_random_groups
from tests.training.small_gpu import MESSAGE, use_small_gpu
from tests.training.test_memory import H100, LLAMA_8B, LLAMA_8B_CONFIG


@pytest.fixture(scope="module")
def groups(tiny_model, tmp_path_factory):
    return write_random_groups(tmp_path_factory.mktemp("groups") / "groups.arrow", tiny_model)


def automatic(job, **given):
    """The job without its token budget."""
    settings = job.options.model_dump(exclude_unset=True, exclude={"micro_batch_tokens"})
    return dataclasses.replace(job, options=TrainOptions(**settings | given))


def run(job):
    """(history, steps that were reported, log lines)."""

    def once(job, on_step):
        train(job, PlainBackend(), FolderStore(job.checkpoints_dir, 2), on_step)
        return read_metrics(job.metrics_path)

    steps, lines = [], []
    return train_within_memory(job, once, lambda line: steps.append(line["step"]), lines.append), steps, lines


@pytest.fixture(scope="module")
def undisturbed(tiny_model, groups, tmp_path_factory):
    job = small_job(tiny_model, groups, tmp_path_factory.mktemp("plain"))
    history, _, lines = run(job)
    assert not lines and MemorySettings.read(job.memory_path).gpu_bytes is None  # on CPUs nothing is chosen
    return job, history


def assert_same(history, expected):
    for name in ("step", "loss", "grad_norm", "logps/chosen"):
        assert [each[name] for each in history] == pytest.approx([each[name] for each in expected], rel=1e-3)


def test_the_largest_pass_runs_first_and_changes_no_bit(
    tiny_model, groups, undisturbed, tmp_path, monkeypatch
):
    passes = use_small_gpu(monkeypatch.setattr)
    job = small_job(tiny_model, groups, tmp_path)
    history, _, lines = run(job)
    assert passes[:2] == [2, 120] and max(passes[2:]) <= 120
    assert reproducible(history) == reproducible(undisturbed[1])
    weights = [(each.model_dir / "model.safetensors").read_bytes() for each in (job, undisturbed[0])]
    assert weights[0] == weights[1]
    (line,) = lines
    assert line.startswith(
        "Training with zero_stage=1, gradient_checkpointing=false, micro_batch_tokens=120: about"
    )


def test_training_resumes_with_smaller_settings_and_the_same_result(
    tiny_model, groups, undisturbed, tmp_path, monkeypatch
):
    job = automatic(small_job(tiny_model, groups, tmp_path))
    # Another process takes memory after the third step, so the probe before the first step has passed.
    passes = use_small_gpu(monkeypatch.setattr, lambda tokens, _: tokens > 250 and is_late())
    has_reached = []

    def is_late():
        has_reached.extend([True] * (len(read_metrics(job.metrics_path)) >= 3))
        return bool(has_reached)

    history, steps, lines = run(job)
    assert_same(history, undisturbed[1])
    assert steps == [1, 2, 3, 4, 5, 6]
    half = passes[1] // 2
    assert lines[1:] == [
        "A GPU ran out of memory. Training resumes with gradient_checkpointing=true (was false).",
        f"A GPU ran out of memory. Training resumes with micro_batch_tokens={half} (was 16384).",
    ]
    assert MemorySettings.read(job.memory_path).values == dict(zip(CHOSEN, (1, True, half), strict=True))


def test_a_later_command_remembers_the_limit_unless_the_gpu_is_larger(tiny_model, groups, tmp_path):
    job = automatic(small_job(tiny_model, groups, tmp_path))
    job = dataclasses.replace(
        job, memory_limit=MemorySettings(2, True, 200, num_workers=2, gpu_bytes=24 * GIB)
    )
    assert tuple(choose(job, 2, 24 * GIB).values.values()) == (2, True, 200)
    for workers, memory in ((4, 24 * GIB), (2, H100)):
        assert tuple(choose(job, workers, memory).values.values()) == (1, False, 16384)
    assert choose(automatic(job, micro_batch_tokens=500), 2, 24 * GIB).micro_batch_tokens == 500


def test_the_error_is_final_when_nothing_smaller_is_left(tiny_model, groups, tmp_path, monkeypatch):
    passes = use_small_gpu(monkeypatch.setattr, lambda tokens, _: tokens > 10)
    with pytest.raises(GpuMemoryError) as raised:
        run(automatic(small_job(tiny_model, groups, tmp_path)))
    message = str(raised.value)
    assert (
        "gradient_checkpointing=true, micro_batch_tokens=29, and no automatic setting can be reduced"
        in message
    )
    assert "the longest sequence (29 tokens)" in message and "=auto" not in message and passes[-1] == 29
    assert message.endswith("Tried to allocate 2.00 GiB.")
    assert pickle.loads(pickle.dumps(raised.value)).failed == raised.value.failed  # as Ray sends it


def test_given_settings_are_kept_and_named(tiny_model, groups, tmp_path, monkeypatch):
    passes = use_small_gpu(monkeypatch.setattr, lambda tokens, _: tokens > 100)
    with pytest.raises(
        GpuMemoryError, match="set train.gradient_checkpointing=auto, train.micro_batch_tokens=auto"
    ):
        run(small_job(tiny_model, groups, tmp_path, gradient_checkpointing=False))
    assert passes == [2, 120]


def test_outside_a_pass_smaller_passes_are_not_tried(tiny_model, groups, tmp_path, monkeypatch):
    starts = []

    def setup(self, job):
        starts.append(job)
        raise torch.OutOfMemoryError(MESSAGE)

    monkeypatch.setattr(PlainBackend, "setup", setup)
    with pytest.raises(GpuMemoryError, match="use more GPUs .* train a LoRA adapter"):
        run(automatic(small_job(tiny_model, groups, tmp_path)))
    assert len(starts) == 1


@pytest.mark.parametrize(
    ("text", "counts"),
    [
        ("CUDA error: out of memory", True),
        ("CUDA error: CUBLAS_STATUS_ALLOC_FAILED when calling `cublasCreate(handle)`", True),
        ("NCCL error in: NCCLUtils.cpp\nLast error:\nCuda failure 2 'out of memory'", True),
        ("CUDA error: an illegal memory access was encountered", False),
    ],
)
def test_allocations_of_cuda_libraries_count(tiny_model, groups, tmp_path, text, counts):
    job, settings = small_job(tiny_model, groups, tmp_path), MemorySettings(1, False, 120, 1)
    with (
        pytest.raises(GpuMemoryError if counts else RuntimeError),
        reporting_out_of_memory(job, settings, True),
    ):
        raise RuntimeError(text)


def test_a_run_recovers_and_stays_the_same_configuration(tiny_model, tmp_path, prompt_file, monkeypatch):  # noqa: F811
    use_small_gpu(monkeypatch.setattr, lambda tokens, recomputes: tokens > 10 and not recomputes)
    settings = small_settings(tmp_path, prompt_file, tiny_model)
    del settings["prompts"]["evaluation"]
    config, text = RunConfig.model_validate(settings), io.StringIO()
    with printing_to(Console(file=text, width=200)):
        jobs.run(config)
    assert "Training resumes with gradient_checkpointing=true (was false)." in text.getvalue()
    assert "Training with zero_stage=1, gradient_checkpointing=true" in text.getvalue()
    stored = stored_config(config.root, RunConfig)
    assert (
        stored.train.automatic == set(CHOSEN)
        and "zero_stage: auto" in (config.root / "config.yaml").read_text()
    )
    passes = use_small_gpu(monkeypatch.setattr)
    jobs.run(stored)
    assert not passes


def test_expandable_segments_are_on_while_training_unless_the_user_has_settings(monkeypatch):
    calls = []
    monkeypatch.setattr(torch.cuda, "is_available", lambda: True)
    monkeypatch.setattr(torch._C, "_accelerator_setAllocatorSettings", calls.append)
    for name in ("PYTORCH_ALLOC_CONF", "PYTORCH_CUDA_ALLOC_CONF"):
        monkeypatch.delenv(name, raising=False)
    with expandable_segments():
        assert calls == ["expandable_segments:True"]
    monkeypatch.setenv("PYTORCH_CUDA_ALLOC_CONF", "max_split_size_mb:128")
    with expandable_segments():
        assert calls == ["expandable_segments:True", "expandable_segments:False"]


@pytest.fixture
def job_of_8b(tmp_path, monkeypatch):
    """Makes a job of Llama-3.1-8B on 32 groups of 8 responses in 4 pairs, with these lengths."""
    monkeypatch.setattr(memory_choice, "model_size", lambda model: LLAMA_8B)
    (tmp_path / "config.json").write_text(json.dumps(LLAMA_8B_CONFIG | {"max_position_embeddings": 131072}))

    def make(prompt, response, **options):
        group = TrainingGroup(
            prompt_id="p",
            prompt_token_ids=np.ones(prompt, np.int32),
            response_token_ids=tuple(np.full(response, i, np.int32) for i in range(8)),
            rewards=np.zeros(8),
            ref_logprobs=np.zeros(8, np.float32),
            pairs=np.arange(8, dtype=np.int32).reshape(4, 2),
        )
        write_groups(tmp_path / "groups.arrow", [group] * 32)
        return TrainJob(
            TrainOptions(**options), str(tmp_path), tmp_path / "groups.arrow", tmp_path / "out", 0
        )

    return make


def test_the_real_lengths_and_the_real_gpu_decide(job_of_8b):
    short, long = (choose(job_of_8b(*lengths), 8, H100) for lengths in ((100, 300), (8000, 256)))
    assert (short.zero_stage, short.gradient_checkpointing) == (2, False)
    assert long.gradient_checkpointing and long.micro_batch_tokens >= 8000 + 8 * 256
    small = choose(job_of_8b(100, 300), 8, 39 * GIB)
    assert (small.zero_stage, small.gradient_checkpointing) == (3, True)
    assert all(each.estimated_bytes <= USABLE * each.gpu_bytes for each in (short, long, small))


def save_shape(job, **shape):
    directory = job.checkpoints_dir / "checkpoint_step-00000050-ab"
    directory.mkdir(parents=True, exist_ok=True)
    (directory / "shape.json").write_text(json.dumps({"num_workers": 16, "zero_stage": 2} | shape))


def test_fewer_workers_get_other_settings_that_can_load_the_checkpoint(job_of_8b):
    job = job_of_8b(500, 1000)
    all_workers = choose(job, 16, H100)
    assert (all_workers.zero_stage, all_workers.gradient_checkpointing, all_workers.min_workers) == (
        2,
        False,
        3,
    )
    save_shape(job)
    fewest = choose(job, 3, H100)
    assert (fewest.zero_stage, fewest.gradient_checkpointing) == (2, True)
    assert fewest.estimated_bytes <= USABLE * H100 < choose(job, 2, H100).estimated_bytes
    save_shape(job, zero_stage=3)
    assert choose(job, 16, H100).zero_stage == choose(job, 2, None).zero_stage == 3


def test_settings_are_reduced_from_the_cheapest_to_the_slowest(job_of_8b):
    def ladder(job):
        settings, found = MemorySettings(1, False, 16384, 8), []
        while settings := reduced(job, settings, in_pass=True):
            found.append(tuple(settings.values.values()))
        return found

    job = job_of_8b(100, 1000)
    passes = [(1, False, 8192), (1, False, 4096), (1, True, 4096), (1, True, 2048), (1, True, 1100)]
    assert ladder(job) == [*passes, (2, True, 1100), (3, True, 1100)]
    save_shape(job, zero_stage=1)
    assert ladder(job) == [*passes, (2, True, 1100)]
    # Halving would compute the long prompt again for every response.
    assert ladder(job_of_8b(8000, 150))[0] == (1, True, 16384)


@pytest.mark.parametrize(("gib", "expected"), [(2048, 6100), (336, 4096), (64, 3100)])
def test_on_cpus_a_pass_grows_to_hold_a_pair_if_memory_allows(job_of_8b, monkeypatch, gib, expected):
    monkeypatch.setattr(memory_choice, "memory_bytes", lambda: (gib * GIB, 0))
    monkeypatch.setattr(memory_choice, "processor_has", lambda dtype: True)
    assert choose(job_of_8b(100, 3000), 1, None).micro_batch_tokens == expected
    assert choose(job_of_8b(100, 400), 1, None).micro_batch_tokens == 2048
    assert choose(job_of_8b(100, 3000, micro_batch_tokens=512), 1, None).micro_batch_tokens == 512


@pytest.mark.parametrize(
    ("gib", "prompt", "expected"), [(2048, 300, 2348), (2048, 600, 2048), (64, 300, 2048)]
)
def test_on_cpus_a_pass_grows_a_little_to_hold_a_group(job_of_8b, monkeypatch, gib, prompt, expected):
    monkeypatch.setattr(memory_choice, "memory_bytes", lambda: (gib * GIB, 0))
    assert choose(job_of_8b(prompt, 256), 1, None).micro_batch_tokens == expected


def test_on_cpus_float32_needs_no_room_for_attention_masks(job_of_8b, monkeypatch):
    """Weights and optimizer take 150 GiB, and this pair's activations 76. A GPU's masks would add 17."""
    monkeypatch.setattr(memory_choice, "memory_bytes", lambda: (480 * GIB, 0))
    assert choose(job_of_8b(100, 3000, precision="float32"), 1, None).micro_batch_tokens == 6100
