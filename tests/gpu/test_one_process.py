"""The trainer, the reference pass, the classifier and the transformers engine on CUDA, compared with the CPU."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import torch

from rayflow.core.rows import Prompt
from rayflow.engines.base import SamplingOptions
from rayflow.engines.transformers import TransformersEngine
from rayflow.models.attention import kernels
from rayflow.models.fused_operations import CHECKS
from rayflow.models.prefix_sharing import SHARED_FAMILIES
from rayflow.rewards.classifier.reward import ClassifierReward
from rayflow.training.backends.single import PlainBackend
from rayflow.training.checkpoints import FolderStore
from rayflow.training.job import TrainJob
from rayflow.training.loop import train
from rayflow.training.metrics import TARGET_KL, TASK_KL, Metrics, read_metrics
from rayflow.training.pack import Branches, pack
from rayflow.training.reference import ReferenceScorer
from rayflow.training.scorers import response_logprobs
from tests.gpu.conftest import REHEARSED
from tests.training.helpers import random_branches, small_job, tiny_model_of, write_groups_of

pytestmark = pytest.mark.gpu

BRANCHES = random_branches(21)
TOLERANCE = {"float32": 1e-3, "bfloat16": 0.06}
"""The relative error of a gradient, and the error of a token's log-probability in nats."""
each_precision = pytest.mark.parametrize("precision", list(TOLERANCE))
each_adapter = pytest.mark.parametrize("adapter", [None, {"rank": 4}], ids=["full", "lora"])


class RecordingBackend(PlainBackend):
    """Keeps the gradient of the first optimizer step."""

    gradient: torch.Tensor | None = None

    def step(self, learning_rate: float) -> float:
        if self.gradient is None:
            self.gradient = torch.cat([each.grad.flatten() for each in self.masters]).cpu()
        return super().step(learning_rate)


@contextlib.contextmanager
def on_cpu() -> Iterator[None]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(torch.cuda, "is_available", lambda: False)
        yield


def run(
    job: TrainJob, on_step: Callable[[Metrics], None] | None = None
) -> tuple[list[Metrics], RecordingBackend]:
    backend = RecordingBackend()
    train(job, backend, FolderStore(job.checkpoints_dir, 2), on_step)
    return read_metrics(job.metrics_path), backend


def relative_error(found: Any, expected: Any) -> float:
    return float((found - expected).norm() / expected.norm())


def plain_logprobs(model: str | Path, groups: list[Branches]) -> np.ndarray:
    """The mean log-probability of each response's tokens, from transformers or PEFT on the CPU in float32."""
    from peft import AutoPeftModelForCausalLM
    from transformers import AutoModelForCausalLM

    loader = AutoPeftModelForCausalLM if Path(model, "adapter_config.json").exists() else AutoModelForCausalLM
    network, means = loader.from_pretrained(model, dtype=torch.float32).eval(), []
    for prompt, responses in groups:
        for response in responses:
            ids = torch.from_numpy(np.concatenate([prompt, response])).long()
            with torch.inference_mode():
                logits = network(input_ids=ids[None]).logits[0, len(prompt) - 1 : -1]
            means.append(-float(torch.nn.functional.cross_entropy(logits, ids[len(prompt) :])))
    return np.array(means)


def lengths(groups: list[Branches]) -> np.ndarray:
    return np.array([len(each) for _, responses in groups for each in responses])


@pytest.fixture(scope="module")
def groups(tiny_model: str, tmp_path_factory: pytest.TempPathFactory) -> Path:
    with on_cpu():
        return write_groups_of(tmp_path_factory.mktemp("groups") / "groups.arrow", tiny_model, BRANCHES)


@each_precision
@pytest.mark.parametrize(
    "options",
    [{}, {"share_prompt": False}, {"gradient_checkpointing": True}, {"adapter": {"rank": 4}}],
    ids=["shared", "padded", "checkpointing", "lora"],
)
def test_training_has_the_losses_and_the_gradient_of_the_cpu(
    tiny_model: str, groups: Path, tmp_path: Path, device: str, precision: str, options: dict[str, Any]
) -> None:
    with on_cpu():
        padded = options | {"share_prompt": False}
        expected, cpu = run(small_job(tiny_model, groups, tmp_path / "cpu", **padded))
    found, gpu = run(small_job(tiny_model, groups, tmp_path / "gpu", precision=precision, **options))
    assert (cpu.device, gpu.device) == ("cpu", device)
    error = relative_error(gpu.gradient, cpu.gradient)
    losses, expected_losses = (np.array([step["loss"] for step in each]) for each in (found, expected))
    print(f"gradient error {error:.2g}, loss error {np.abs(losses - expected_losses).max():.2g}")
    assert error < TOLERANCE[precision]
    np.testing.assert_allclose(losses, expected_losses, atol=TOLERANCE[precision] / 3)
    assert "failed its check" not in CHECKS.values() and (REHEARSED or len(CHECKS) == 3)


@each_precision
@pytest.mark.parametrize("family", sorted(SHARED_FAMILIES))
def test_prefix_sharing_equals_padded_sequences(family: str, precision: str, device: str) -> None:
    """Both layouts are compared with the CPU in float32, because bfloat16's own error differs between families."""
    branches = random_branches(4, vocabulary=128)

    def computed(place: str, dtype: torch.dtype, shared: bool) -> list[torch.Tensor]:
        model = tiny_model_of(family, initializer_range=0.05).to(place, dtype)
        values = response_logprobs(model, pack(branches, shared=shared).to(place))
        (values * torch.linspace(-1, 1, len(values), device=place)).sum().backward()
        gradient = torch.cat([each.grad.flatten() for each in model.parameters() if each.grad is not None])
        return [values.detach().cpu(), gradient.float().cpu()]

    expected = computed("cpu", torch.float32, shared=False)
    padded, shared = (computed(device, getattr(torch, precision), each) for each in (False, True))
    for ours, plain, right in zip(shared, padded, expected, strict=True):
        errors = relative_error(ours, right), relative_error(plain, right)
        print(f"error with prefix sharing {errors[0]:.2g}, padded {errors[1]:.2g}")
        assert errors[0] < (1e-3 if precision == "float32" else max(2 * errors[1], 0.01))


@each_precision
@each_adapter
def test_a_resumed_training_saves_the_model_of_an_uninterrupted_one(
    tiny_model: str, groups: Path, tmp_path: Path, precision: str, adapter: Any
) -> None:
    """CUDA's atomic additions have no fixed order, so the two runs are not bitwise equal."""

    def stop(metrics: Metrics) -> None:
        if metrics["step"] == 3:
            raise KeyboardInterrupt

    whole, stopped = (
        small_job(tiny_model, groups, tmp_path / name, precision=precision, adapter=adapter)
        for name in ("whole", "stopped")
    )
    expected, backend = run(whole)
    with pytest.raises(KeyboardInterrupt):
        run(stopped, stop)
    steps: list[float] = []
    found, _ = run(stopped, lambda metrics: steps.append(metrics["step"]))
    assert steps == [3, 4, 5, 6]
    tolerance = TOLERANCE[precision]
    assert [x["loss"] for x in found] == pytest.approx([x["loss"] for x in expected], abs=tolerance / 3)
    with torch.no_grad():
        trained = backend.logprobs(pack(BRANCHES, shared=True)).cpu().numpy() / lengths(BRANCHES)
    error = np.abs(plain_logprobs(stopped.model_dir, BRANCHES) - trained).mean()
    moved = np.abs(plain_logprobs(tiny_model, BRANCHES) - trained).mean()
    print(f"saved model differs by {error:.2g} nats per token, the starting model by {moved:.2g}")
    assert error < min(tolerance, moved / 5)


@each_precision
@each_adapter
def test_an_adaptive_rate_ends_near_its_target(
    tiny_model: str, groups: Path, tmp_path: Path, precision: str, adapter: Any
) -> None:
    options = {"learning_rate": "adaptive", "target_kl": 0.02, "num_epochs": 4, "adapter": adapter}
    last = run(small_job(tiny_model, groups, tmp_path, precision=precision, **options))[0][-1]
    print(f"KL {last[TASK_KL]:.3g}, target {last[TARGET_KL]:.3g}")
    assert last[TASK_KL] == pytest.approx(last[TARGET_KL], rel=0.25)


@each_precision
@pytest.mark.parametrize("share_prompt", [True, False])
def test_the_reference_pass_equals_transformers(
    tiny_model: str, device: str, precision: str, share_prompt: bool
) -> None:
    scorer = ReferenceScorer(tiny_model, precision, 120, share_prompt)
    scorer.setup()
    kernels.USED.clear()
    found = np.concatenate(scorer.score(BRANCHES)) / lengths(BRANCHES)
    error = np.abs(found - plain_logprobs(tiny_model, BRANCHES)).max()
    print(f"largest error {error:.2g} nats per token, kernels {kernels.USED}")
    assert scorer.device.type == device and error < TOLERANCE[precision]
    if share_prompt and precision == "bfloat16" and not REHEARSED:
        assert {"varlen"} == kernels.USED


@each_precision
def test_the_classifier_gives_the_rewards_of_the_cpu(reward: str, precision: str) -> None:
    def scores(**options: Any) -> np.ndarray:
        made = ClassifierReward(ClassifierReward.Config(model=reward, backend="transformers", **options))
        made.setup()
        messages = ({"role": "user", "content": "Did you see the fox and the dog?"},)
        prompt = Prompt(prompt_id="p", prompt=None, messages=messages, target=None)
        return made.score(prompt, ["yes", "not yet", "the fox ran off " * 20, "the dog did not eat"])

    with on_cpu():
        expected = scores(dtype="float32")
    error = np.abs(scores(dtype=precision) - expected).max()
    print(f"largest error {error:.2g}, standard deviation of the rewards {expected.std():.2g}")
    assert error < min(TOLERANCE[precision], expected.std() / 3)


@each_precision
@pytest.mark.parametrize(
    "options",
    [{}, {"temperature": 0}, {"top_p": 0.8, "min_p": 0.05, "repetition_penalty": 1.2, "stop": ("th",)}],
    ids=["default", "greedy", "filters"],
)
def test_the_engine_reports_the_log_probabilities_of_its_responses(
    tiny_model: str, precision: str, options: dict[str, Any]
) -> None:
    engine = TransformersEngine(TransformersEngine.Config(dtype=precision))
    engine.setup(tiny_model)
    prompts = [prompt for prompt, _ in BRANCHES[:4]]
    sampling = SamplingOptions(num_candidates=4, max_tokens=24, **options)

    async def generate() -> list[Any]:
        return await asyncio.gather(*(engine.generate(each, sampling, i) for i, each in enumerate(prompts)))

    with contextlib.closing(engine):
        first, again = asyncio.run(generate()), asyncio.run(generate())
    assert [each.responses for each in first] == [each.responses for each in again]
    sampled = [(prompt, list(each.token_ids)) for prompt, each in zip(prompts, first, strict=True)]
    found = np.concatenate([each.logprobs for each in first]) / lengths(sampled)
    error = np.abs(found - plain_logprobs(tiny_model, sampled)).max()
    print(f"largest error {error:.2g} nats per token")
    assert error < TOLERANCE[precision]
