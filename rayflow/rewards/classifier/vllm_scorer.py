"""A sequence classifier in vLLM's pooling runner. Sequences in: a prompt with each response, as token ids.
Out: the head's raw values at the last token of each.

The sequences of one call begin alike, and vLLM's prefix cache computes what whole blocks of them share once. It
reads the last token of the ids that it is given, so a text that ends in EOS is read there, whatever the pad token.
"""

from __future__ import annotations

from collections.abc import Sequence
from importlib.util import find_spec
from typing import TYPE_CHECKING, Any

import numpy as np

from rayflow.errors import EngineDeadError, MissingPackageError, ModelError, RewardError, StageError
from rayflow.models.vllm.settings import (
    CPU_WORKER,
    StartLog,
    cpu_arguments,
    prepare_environment,
    require_device,
    use_all_cores,
)
from rayflow.runtime.hardware import computed_in
from rayflow.runtime.signals import unswallowed_interrupts

if TYPE_CHECKING:
    import torch

_UNLIMITED = 1 << 30
"""A model without a longest sequence; vLLM then takes what its cache holds."""


TESTED = frozenset({"llama", "mistral"})
"""Families for which tests show that vLLM gives the float32 scores of transformers."""


def vllm_serves(config: Any) -> bool:
    """Whether vLLM is installed, and tests show that it scores with a model of this configuration."""
    return find_spec("vllm") is not None and config.model_type in TESTED


def why_not_served(config: Any, is_adapter: bool, has_token_types: bool) -> str | None:
    """Why vLLM would fail on a classifier, or score it differently than transformers; None if nothing is known."""
    if is_adapter:
        return "it is an adapter"
    if config.model_type.startswith("deberta"):
        return "vLLM does not implement DeBERTa"
    if has_token_types and config.model_type != "bert":
        return f"vLLM would not pass token_type_ids to a {config.model_type} model"
    return None


class VllmScorer:
    """Starts an engine with the classifier.

    Args:
        path: folder or hub id of the model.
        dtype: of the weights and the forward pass, as torch calls it.
        max_length: longest sequence in tokens.
        own_length: whether that is only the model's limit: on a GPU the cache then need not hold as much.
        gpu_memory_utilization: share of a GPU's memory that vLLM may take.
        is_decoder: an encoder attends to later tokens too, so no prefix can be cached.

    Raises:
        MissingPackageError: vLLM is not installed.
        ModelError: vLLM does not serve the model.
        StageError: the engine did not start (memory, devices).
    """

    @unswallowed_interrupts()
    def __init__(
        self,
        path: str,
        dtype: torch.dtype,
        max_length: int,
        gpu_memory_utilization: float,
        own_length: bool = False,
        is_decoder: bool = True,
    ) -> None:
        prepare_environment()
        try:
            from vllm import LLM
            from vllm.platforms import current_platform

            from rayflow.models.vllm.executor import EndingMultiprocExecutor, EndingUniProcExecutor
        except ImportError as error:
            raise MissingPackageError.of(
                error.name or "vllm", "backend: vllm of the classifier", "gpu"
            ) from error
        require_device(current_platform, num_gpus=1)
        arguments: dict[str, Any] = {"gpu_memory_utilization": gpu_memory_utilization}
        longest = None if max_length >= _UNLIMITED else max_length
        if current_platform.is_cpu():
            use_all_cores()
            arguments = {"enforce_eager": True, "worker_cls": CPU_WORKER, **cpu_arguments(None)}
        elif own_length and is_decoder:
            longest = -1  # as long as fits
        log = StartLog()
        try:
            self._llm: Any = LLM(
                model=path,
                runner="pooling",
                convert="classify",
                # Never vLLM's "auto", which would make float32 weights bfloat16.
                dtype=computed_in(dtype, current_platform.device_type),
                max_model_len=longest,
                enable_prefix_caching=is_decoder,
                load_format="safetensors",
                trust_remote_code=False,
                disable_log_stats=True,
                # Which of the two vLLM itself would take.
                distributed_executor_backend=(
                    EndingMultiprocExecutor if current_platform.is_cpu() else EndingUniProcExecutor
                ),
                **arguments,
            )
        except (ValueError, OSError, TypeError) as error:
            raise ModelError(
                f"vLLM cannot score with '{path}': {error} Set the reward's backend to transformers."
            ) from error
        except RuntimeError as error:
            raise log.explain(path, error, "gpu_memory_utilization and max_length") from error

    def logits(
        self, sequences: Sequence[list[int]], token_type_ids: Sequence[list[int]] | None = None
    ) -> np.ndarray:
        """Raw values of the head, no sigmoid: [n, labels] float64. `token_type_ids` are for an encoder's pairs.

        Raises:
            EngineDeadError: the engine is dead; the worker must be replaced.
            RewardError: vLLM refuses a sequence.
        """
        from vllm import PoolingParams
        from vllm.v1.engine.exceptions import EngineDeadError as CoreDeadError

        if self._llm is None:
            raise StageError("The reward's vllm engine is closed.")
        extras: Sequence[dict[str, int] | None] = [None] * len(sequences)
        if token_type_ids is not None:
            # `encode` ignores a prompt's token_type_ids. vLLM's own `score` passes where the second text begins.
            extras = [{"compressed_token_type_ids": types.count(0)} for types in token_type_ids]
        try:
            outputs = self._llm.encode(
                [{"prompt_token_ids": ids} for ids in sequences],
                pooling_params=[PoolingParams(use_activation=False, extra_kwargs=each) for each in extras],
                pooling_task="classify",
                use_tqdm=False,
            )
        except CoreDeadError as error:
            raise EngineDeadError("vLLM's engine process has died; its worker must be restarted.") from error
        except ValueError as error:
            raise RewardError(f"vLLM refused a conversation: {error}") from error
        return np.stack([output.outputs.data.double().cpu().numpy().reshape(-1) for output in outputs])

    def close(self) -> None:
        """End the engine's process; safe to call twice."""
        llm, self._llm = self._llm, None
        if llm is not None:
            llm.llm_engine.engine_core.shutdown()
