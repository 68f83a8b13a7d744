"""The sampler of real runs: vLLM's asynchronous engine. Row in: a prompt's token ids. Row out: n candidates.

One request carries a prompt with all its n candidates, so the prompt is computed once and its cache blocks
are shared. Requests of many prompts run at once; the caller only keeps enough `generate` calls in flight.
"""

from __future__ import annotations

import asyncio
import contextlib
import gc
import math
import os
import tempfile
import uuid
from collections.abc import Sequence
from pathlib import Path
from typing import Any, ClassVar, Literal

import numpy as np
from pydantic import Field

from rayflow.core.options import KindOptions
from rayflow.engines.base import Generation, SamplingOptions, before_stop, check_length
from rayflow.errors import DataError, EngineDeadError, MissingPackageError, ModelError, StageError
from rayflow.models.chat.decoding import ResponseDecoder
from rayflow.models.chat.tokenizer import read_tokenizer
from rayflow.models.downcast import default_dtype, warn_of_downcast
from rayflow.models.resolve import base_of, check_model_folder, loadable, tokenizer_source
from rayflow.models.vllm import reload
from rayflow.models.vllm.adapter_check import INSPECTION, WORKER_EXTENSION, check_applied
from rayflow.models.vllm.lora import adapter_arguments
from rayflow.models.vllm.served_adapter import served_adapter
from rayflow.models.vllm.settings import (
    CPU_WORKER,
    StartLog,
    cpu_arguments,
    prepare_environment,
    refusal_message,
    require_device,
    threads_beside_scheduler,
)
from rayflow.models.vllm.standby import StandbyProcess, standby_engine_core, used_by_vllm
from rayflow.models.vllm.token_count import count_generated_tokens
from rayflow.runtime.coroutines import gather_or_cancel
from rayflow.runtime.hardware import computed_in, torch_dtype
from rayflow.runtime.main_memory import rare_garbage_collection
from rayflow.runtime.signals import unswallowed_interrupts
from rayflow.runtime.waiting import notify

_CPU_MAX_NUM_SEQS = 256
_ALLOCATOR = ("PYTORCH_ALLOC_CONF", "PYTORCH_CUDA_ALLOC_CONF")


class VllmEngine:
    """vLLM's `AsyncLLM` behind the engine interface; it must be used from one event loop."""

    class Config(KindOptions):
        """Samples with vLLM, one engine per worker. None leaves a choice to vLLM, or on CPU to a measured value.

        Attributes:
            dtype: of the weights and the forward pass. None: float32 for a model that was trained in it, else bfloat16.
            max_model_len: longest sequence in tokens; None takes the model's own limit, on GPUs as far as the cache has
                room for it.
            tensor_parallel_size: GPUs that one copy of the model is spread over.
            gpu_memory_utilization: share of a GPU's memory that vLLM may take.
            kv_cache_gib: size of the key-value cache in GiB; None: the rest of that share, 2 on CPU.
            max_num_seqs: candidates that are decoded at once; None: as `vllm.LLM` chooses for the GPU, 256 on CPU.
            enforce_eager: no graph capture or compilation: starts faster, decodes slower. None: off on GPUs, on on
                CPU, where compiling takes about a minute at every start and decodes a tenth to a quarter faster.
            enable_prefix_caching: share the blocks of a prompt between its candidates.
            trust_remote_code: run Python code that comes with the model.
            head_dtype: of the last layer on GPUs, whose logits the log-probabilities are made of: the "model"'s own, or
                "float32", as trainers compute it. None: float32 where they are the reference's too (`reference.source:
                sampler`).
            extra: further arguments of vLLM's AsyncEngineArgs; they win over everything above.
        """

        HARDWARE: ClassVar[frozenset[str]] = frozenset(
            {"tensor_parallel_size", "gpu_memory_utilization", "kv_cache_gib", "max_num_seqs"}
            | {"enforce_eager", "enable_prefix_caching", "head_dtype"}
        )

        kind: str = "vllm"
        dtype: Literal["auto", "float32", "bfloat16", "float16"] | None = None
        max_model_len: int | None = Field(default=None, gt=0)
        tensor_parallel_size: int = Field(default=1, gt=0)
        gpu_memory_utilization: float = Field(default=0.9, gt=0, le=1)
        kv_cache_gib: float | None = Field(default=None, gt=0)
        max_num_seqs: int | None = Field(default=None, gt=0)
        enforce_eager: bool | None = None
        enable_prefix_caching: bool = True
        trust_remote_code: bool = False
        head_dtype: Literal["model", "float32"] | None = None
        extra: dict[str, Any] = {}

    optional_logprobs = True
    reports_token_logprobs = True
    structured_outputs = True

    def __init__(self, options: Config) -> None:
        self.options = options
        self._engine: Any = None
        self._is_cpu = False
        self._adapter: Any = None
        self._adapter_name = ""
        self._adapter_copy: tempfile.TemporaryDirectory[str] | None = None
        self._adapter_check: asyncio.Task[None] | None = None
        self._tokenizer: Any = None
        self._max_model_len = 0
        self._loop: asyncio.AbstractEventLoop | None = None
        self._num_adapters = 0
        self._probe_before_sleep: dict[int, float] = {}
        self._is_resident = self._is_asleep = self._can_reload = self._can_sleep = False

    def stay_resident(self) -> None:
        """Start with what `load_model` and `sleep` need."""
        self._is_resident = True

    def setup(self, model: str) -> None:
        """Start the engine; see `Engine.setup`.

        Raises:
            StageError: the model is readable, but the engine did not start (memory, devices).
        """
        check_model_folder(model)
        prepare_environment()
        alone = (
            self.options.tensor_parallel_size == 1
            and "distributed_executor_backend" not in self.options.extra
        )
        with standby_engine_core(alone) as standby, rare_garbage_collection():
            self._start(model, alone, standby)
        # What is there now stays: without it, each full collection stops a thousand sequences for a third of a second.
        gc.collect()
        gc.freeze()

    def _start(self, model: str, alone: bool, standby: StandbyProcess | None) -> None:
        try:
            from vllm.engine.arg_utils import AsyncEngineArgs
            from vllm.platforms import current_platform
            from vllm.usage.usage_lib import UsageContext
            from vllm.v1.engine.async_llm import AsyncLLM

            from rayflow.models.vllm.compile_cache import share_compile_cache
            from rayflow.models.vllm.executor import ending_executor
        except ImportError as error:
            raise MissingPackageError.of(error.name or "vllm", "The vllm engine", "gpu") from error
        require_device(current_platform, self.options.tensor_parallel_size)
        path = loadable(base_of(model) or model)
        self._is_cpu = current_platform.is_cpu()
        self._lora_arguments = adapter_arguments(model)
        arguments = self._lora_arguments | self._arguments(path, self._is_cpu)
        self._use_adapter(model)
        if self._is_cpu:
            lora_worker = "rayflow.models.vllm.cpu_lora.LoraWorker"
            arguments.setdefault("worker_cls", lora_worker if self._lora_arguments else CPU_WORKER)
        if self._is_resident:
            arguments.setdefault("worker_extension_cls", reload.WORKER_EXTENSION)
        if self._is_resident and not (self._is_cpu or self._lora_arguments):
            # The allocator of sleep mode refuses PyTorch's expandable segments.
            expands = any("expandable_segments:True" in os.environ.get(name, "") for name in _ALLOCATOR)
            arguments.setdefault(
                "enable_sleep_mode", current_platform.is_sleep_mode_available() and not expands
            )
        if self._is_cpu:  # on GPUs vLLM's steps overlap, and its blocks are half as long
            arguments.setdefault("scheduler_cls", "rayflow.models.vllm.scheduler.PromptOnceScheduler")
        if "language_model_only" in AsyncEngineArgs.__dataclass_fields__:
            # A policy that also sees images needs neither room for them nor their processor, which training leaves out.
            arguments = {"language_model_only": True, **arguments}
        # Batches as `vllm.LLM` makes them, 1,024 sequences on a large GPU. With no usage named they would be 128.
        usage = None if self._is_cpu else UsageContext.LLM_CLASS
        try:
            config = AsyncEngineArgs(**arguments).create_engine_config(usage)
            if graphs := _graphs_for_whole_batches(config, arguments):
                config = AsyncEngineArgs(**arguments, **graphs).create_engine_config(usage)
            self._read_tokenizer(model, config.model_config)
        except (ValueError, OSError, TypeError) as error:
            raise ModelError(refusal_message(path, error)) from error
        if self._is_cpu and alone and (threads := threads_beside_scheduler()):
            os.environ["OMP_NUM_THREADS"] = str(threads)
            config.parallel_config.distributed_executor_backend = "uni"
        share_compile_cache(config.model_config)
        warn_of_downcast(path, config.model_config.dtype)
        self._path, self._started_with = path, arguments
        self._architecture = reload.architecture(config.model_config)
        self._can_reload = self._is_resident and _can_reload(config, self._is_cpu)
        self._can_sleep = config.model_config.enable_sleep_mode and self._can_reload
        log, memory = StartLog(), "kv_cache_gib, gpu_memory_utilization and max_model_len"
        try:
            # After an interrupt, vLLM would close its handshake socket and then wait ten minutes for the engine.
            with used_by_vllm(standby), unswallowed_interrupts():
                self._engine = AsyncLLM(config, ending_executor(config), log_stats=False, log_requests=False)
        except (RuntimeError, ValueError) as error:
            raise log.explain(path, error, memory) from error
        self._max_model_len = config.model_config.max_model_len  # by now what the engine has found room for
        self._engine.output_processor.tokenizer = self._tokenizer  # it finds the stop strings
        count_generated_tokens(self._engine.output_processor)

    def _use_adapter(self, model: str) -> None:
        """Send later requests with the adapter `model`, or with none if it is a full model."""
        from vllm.lora.request import LoRARequest

        if self._adapter_copy is not None:
            self._adapter_copy.cleanup()
        self._adapter = self._adapter_copy = self._adapter_check = None
        if base_of(model) is not None:
            self._adapter_name, self._num_adapters = model, self._num_adapters + 1
            self._adapter_copy = tempfile.TemporaryDirectory(prefix="rayflow-adapter-")
            directory = served_adapter(model, Path(self._adapter_copy.name))
            self._adapter = LoRARequest(f"policy-{self._num_adapters}", self._num_adapters, directory)

    def _read_tokenizer(self, model: str, model_config: Any) -> None:
        """The tokenizer of a model, and the tokens that end its responses."""
        # Not vLLM's own: training must read the same tokens, and an adapter brings its own chat template.
        source = self.options.extra.get("tokenizer") or loadable(tokenizer_source(model))
        self._tokenizer = read_tokenizer(source, model_config.trust_remote_code)
        eos_token_id = model_config.try_get_generation_config().get("eos_token_id")
        self._responses = ResponseDecoder(self._tokenizer, eos_token_id)
        # vLLM refuses a request with a stop token that the model cannot generate.
        vocab_size = model_config.get_vocab_size()
        self._stop_token_ids = [each for each in self._responses.stop_token_ids if 0 <= each < vocab_size]

    async def load_model(self, model: str) -> bool:
        """Sample from another model or adapter from now on; see `EngineNeeds`. No request may be in flight.

        Returns:
            False, after which the engine must be closed, for another architecture or dtype, other stop tokens, an
            adapter that the engine was not started for, new weights that it cannot load in place, or a dead engine.
        """
        check_model_folder(model)
        path, lora_arguments = loadable(base_of(model) or model), adapter_arguments(model)
        if lora_arguments and lora_arguments != self._lora_arguments:
            return False
        if path != self._path and not self._can_reload:
            return False
        self._require_engine()
        try:
            return await self._load_model(model, path)
        except Exception as error:  # vLLM raises a plain Exception for whatever failed in its worker
            notify(f"vLLM could not load '{model}' into the running engine, so a new one is started: {error}")
            return False

    async def _load_model(self, model: str, path: str) -> bool:
        from vllm.engine.arg_utils import AsyncEngineArgs

        engine, stop_token_ids = self._engine, set(self._stop_token_ids)
        own = {"model": path, "dtype": self._arguments(path, self._is_cpu)["dtype"]}
        model_config = AsyncEngineArgs(**self._started_with | own).create_model_config()
        self._read_tokenizer(model, model_config)
        # vLLM adds the stop tokens of the model that it was started with to every request.
        if reload.architecture(model_config) != self._architecture or stop_token_ids - {
            *self._stop_token_ids
        }:
            return False
        warn_of_downcast(path, model_config.dtype)
        engine.output_processor.tokenizer = self._tokenizer
        has_new_weights = path != self._path
        before = self._probe_before_sleep if self._is_asleep else await self._probe_logprobs(None)
        if self._is_asleep:  # the cache comes last: loading takes memory too
            await engine.wake_up(["weights"])
        if self._is_cpu and path != self._path:
            await engine.collective_rpc(reload.REPLACE, args=(path,))
        elif path != self._path or self._is_asleep:
            await engine.collective_rpc(reload.RELOAD, args=(path,))
        if self._is_asleep:
            await engine.wake_up()
        if self._adapter is not None:
            await engine.remove_lora(self._adapter.lora_int_id)
        self._path, self._is_asleep = path, False
        self._use_adapter(model)
        if not await engine.reset_prefix_cache():  # its keys and values are of the former weights
            return False
        after = await self._probe_logprobs(None)
        if not all(map(math.isfinite, after.values())):
            raise ModelError("its log-probabilities are not finite")
        if has_new_weights and after == before:
            raise ModelError("its log-probabilities are still those of the former weights")
        return True

    async def sleep(self) -> bool:
        """Free the GPU with vLLM's sleep mode; see `EngineNeeds`."""
        if self._can_sleep and not self._is_asleep:
            self._require_engine()
            # Level 2 discards the weights. Level 1 would pin up to twice their size in main memory.
            with contextlib.suppress(Exception):  # a dead engine is closed instead
                self._probe_before_sleep = await self._probe_logprobs(None)
                await self._engine.sleep(level=2)
                self._is_asleep = True
        return self._is_asleep

    def _arguments(self, path: str, is_cpu: bool) -> dict[str, Any]:
        """Arguments of AsyncEngineArgs."""
        options = self.options
        # vLLM's "auto" would take a half precision for float32 weights.
        kept = default_dtype(path)
        dtype = (
            kept if options.dtype is None or (options.dtype, kept) == ("auto", "float32") else options.dtype
        )
        arguments: dict[str, Any] = {
            "model": path,
            "dtype": dtype,
            # -1: as long as fits. With None vLLM does not start where one sequence of the model's full length does not.
            "max_model_len": options.max_model_len or (None if is_cpu else -1),
            "tensor_parallel_size": options.tensor_parallel_size,
            "gpu_memory_utilization": options.gpu_memory_utilization,
            "max_num_seqs": options.max_num_seqs,
            "enforce_eager": bool(options.enforce_eager),
            "enable_prefix_caching": options.enable_prefix_caching,
            "trust_remote_code": options.trust_remote_code,
            "load_format": "safetensors",
            "logprobs_mode": "raw_logprobs",  # before temperature and truncation: log pi(y|x)
        }
        if options.kv_cache_gib is not None:
            arguments["kv_cache_memory_bytes"] = int(options.kv_cache_gib * 2**30)
        if options.tensor_parallel_size > 1:
            # All GPUs of the engine are its worker's own. Inside an actor vLLM might ask Ray for others.
            arguments["distributed_executor_backend"] = "mp"
        if is_cpu:
            arguments |= self._cpu_arguments(dtype)
        arguments |= options.extra
        if (
            options.head_dtype == "float32" and not is_cpu
        ):  # there the whole layer would be converted for every token
            arguments["hf_overrides"] = {"head_dtype": "float32", **(arguments.get("hf_overrides") or {})}
        return arguments

    def _cpu_arguments(self, dtype: str) -> dict[str, Any]:
        """What differs on CPU."""
        import torch

        options = self.options
        # vLLM's "auto" is a half precision, whatever the weights are stored in.
        wanted = torch.bfloat16 if dtype == "auto" else torch_dtype(dtype)
        computed = computed_in(wanted, "cpu")
        arguments: dict[str, Any] = {
            "dtype": dtype if computed == wanted else computed,
            # A chunked prefill rewinds the request's generator, which torch's CPU generators cannot: a seeded
            # request would end the engine. Without it vLLM batches at least max_model_len tokens.
            "enable_chunked_prefill": False,
            "enforce_eager": options.enforce_eager is not False,
            "max_num_seqs": options.max_num_seqs or _CPU_MAX_NUM_SEQS,
        }
        return arguments | cpu_arguments(options.kv_cache_gib)

    @property
    def tokenizer(self) -> Any:
        """The model's tokenizer."""
        return self._tokenizer

    @property
    def max_model_len(self) -> int:
        """Longest sequence, prompt and response together, in tokens."""
        return self._max_model_len

    async def generate(
        self, prompt_token_ids: np.ndarray, sampling: SamplingOptions, seed: int, logprobs: bool = True
    ) -> Generation:
        """n candidates for one prompt [P] int32; see `Engine.generate`.

        On a GPU log-probabilities cost up to a third of the tokens per second: vLLM hands them from process to process
        for each token. On CPU they cost nothing beside the model, and are there in any case.

        Raises:
            DataError: the prompt is too long, or vLLM refuses it. Concerns this prompt only.
            EngineDeadError: the engine is dead; the worker must be replaced.
            ModelError: vLLM does not apply the adapter. Raised before anything is sampled.
        """
        check_length(len(prompt_token_ids), sampling, self.max_model_len)
        sampling = sampling.with_stop(self._responses.stop_strings)
        params = _params(sampling, seed, logprobs or self._is_cpu, self._stop_token_ids)
        final = await self._request(prompt_token_ids, params)
        return self._collect(prompt_token_ids, final.outputs, sampling)

    async def next_token_logprobs(
        self, sequences: Sequence[np.ndarray], token_ids: Sequence[int]
    ) -> np.ndarray:
        """[s, t] float64; see `EngineNeeds`. Raises as `generate` does.

        One token is generated for each sequence: `prompt_logprobs` would turn the prefix cache off.
        """
        from vllm import SamplingParams
        from vllm.sampling_params import RequestOutputKind

        check_length(max(map(len, sequences)), SamplingOptions(max_tokens=1), self.max_model_len)
        params = SamplingParams(
            temperature=0,
            max_tokens=1,
            logprob_token_ids=list(token_ids),
            output_kind=RequestOutputKind.FINAL_ONLY,
            detokenize=False,
        )
        finals = await gather_or_cancel(self._request(ids, params) for ids in sequences)
        rows = (final.outputs[0].logprobs[0] for final in finals)
        return np.array([[row[token].logprob for token in token_ids] for row in rows], np.float64)

    async def _request(self, prompt_token_ids: np.ndarray, params: Any) -> Any:
        """The final RequestOutput of one request."""
        from vllm.exceptions import VLLMClientError
        from vllm.inputs.engine import tokens_input
        from vllm.v1.engine.exceptions import EngineDeadError as CoreDeadError
        from vllm.v1.engine.exceptions import EngineGenerateError

        self._require_engine()
        if self._adapter is not None:
            # Not in `setup`: the engine answers only on the event loop of its first request.
            self._adapter_check = self._adapter_check or asyncio.create_task(self._check_adapter())
            await asyncio.shield(self._adapter_check)
        asked = tokens_input(np.asarray(prompt_token_ids).tolist()), params, uuid.uuid4().hex
        final = None
        try:
            async for output in self._engine.generate(*asked, lora_request=self._adapter):
                final = output
        except CoreDeadError as error:
            raise EngineDeadError("vLLM's engine process has died; its worker must be replaced.") from error
        except (VLLMClientError, ValueError) as error:
            raise DataError(f"vLLM rejected the prompt: {error}") from error
        except EngineGenerateError as error:  # vLLM wraps what went wrong with this one request
            raise DataError(f"vLLM failed on the prompt: {error.__cause__!r}") from error
        return final

    async def _check_adapter(self) -> None:
        """See `adapter_check`."""
        from vllm.v1.engine.exceptions import EngineDeadError as CoreDeadError

        try:
            await self._engine.add_lora(self._adapter)
            differ = await self._probe_logprobs(self._adapter) != await self._probe_logprobs(None)
            # A worker extension of the user's takes the place of ours. Then the outputs alone cannot prove a fault.
            if self.options.extra.get("worker_extension_cls", WORKER_EXTENSION) != WORKER_EXTENSION:
                return
            inspections = await self._engine.collective_rpc(INSPECTION, args=(self._adapter.lora_int_id,))
        except CoreDeadError as error:
            raise EngineDeadError("vLLM's engine process has died; its worker must be replaced.") from error
        except Exception as error:  # vLLM raises a plain Exception for whatever failed in its worker
            raise ModelError(f"vLLM cannot load adapter '{self._adapter_name}': {error}") from error
        if all(inspections):
            check_applied(self._adapter_name, inspections, differ)
        elif not differ:
            notify(f"vLLM's log-probabilities are the same with and without adapter '{self._adapter_name}'.")

    async def _probe_logprobs(self, adapter: Any) -> dict[int, float]:
        """Of the most likely tokens after a short text, with this LoRARequest or with none."""
        from vllm import SamplingParams
        from vllm.inputs.engine import tokens_input

        request = tokens_input(self._tokenizer.encode("Once upon a time")[: self._max_model_len - 1])
        params = SamplingParams(temperature=0, max_tokens=1, logprobs=5, detokenize=False)
        outputs = [
            each
            async for each in self._engine.generate(request, params, uuid.uuid4().hex, lora_request=adapter)
        ]
        return {token: each.logprob for token, each in outputs[-1].outputs[0].logprobs[0].items()}

    def _require_engine(self) -> None:
        """The engine's sockets belong to the loop of the first call: another loop would wait for ever."""
        if self._engine is None:
            raise StageError("The vllm engine is closed.")
        loop = asyncio.get_running_loop()
        self._loop = self._loop or loop
        if self._loop is not loop:
            raise StageError("The vllm engine was used from two event loops; keep all requests in one.")

    def _collect(self, prompt: np.ndarray, outputs: list[Any], sampling: SamplingOptions) -> Generation:
        """vLLM's completions in candidate order. Their ids hold the EOS that ended them."""
        if len(outputs) < sampling.num_candidates:
            outputs = list(outputs) * sampling.num_candidates  # greedy: see `_params`
        token_ids = tuple(np.asarray(output.token_ids, dtype=np.int32) for output in outputs)
        texts = self._responses.texts(prompt, token_ids)
        return Generation(
            responses=tuple(before_stop(text, sampling.stop) for text in texts),
            token_ids=token_ids,
            logprobs=np.array([output.cumulative_logprob for output in outputs], np.float32),  # None: NaN
            finish_reasons=tuple(output.finish_reason for output in outputs),
            # With `logprobs=0`, each position has only the drawn token's.
            token_logprobs=tuple(
                np.array(each.logprobs.logprobs, np.float32) for each in outputs if each.logprobs
            ),
        )

    def close(self) -> None:
        """End the engine's processes; safe to call twice."""
        engine, self._engine = self._engine, None
        if engine is not None:
            # vLLM cancels this task last. In another thread, it would first log the shutdown as a dead engine.
            handler = getattr(engine, "output_handler", None)
            if handler is not None and not handler.get_loop().is_closed():
                handler.get_loop().call_soon_threadsafe(handler.cancel)
            engine.shutdown()
            gc.unfreeze()
        if self._adapter_copy is not None:
            self._adapter_copy.cleanup()


def _can_reload(config: Any, is_cpu: bool) -> bool:
    """Whether the engine of this VllmConfig can load other weights."""
    if config.lora_config or config.speculative_config or config.model_config.quantization:
        return False
    if config.parallel_config.worker_extension_cls != reload.WORKER_EXTENSION:
        return False
    return not is_cpu or (config.model_config.enforce_eager and not config.use_v2_model_runner)


def _graphs_for_whole_batches(config: Any, arguments: dict[str, Any]) -> dict[str, int]:
    """The further argument with which vLLM captures CUDA graphs up to the batch that it runs.

    By itself it stops at half of the 1,024 sequences that it runs on an H100, and steps of more have no graph: with 64
    candidates a prompt, almost all of them.

    Args:
        config: vLLM's, made from `arguments`.
        arguments: those of AsyncEngineArgs; nothing is added where they say something of graphs.
    """
    largest = config.compilation_config.max_cudagraph_capture_size
    batch = config.scheduler_config.max_num_seqs
    said = {"max_cudagraph_capture_size", "compilation_config"} & arguments.keys()
    return {"max_cudagraph_capture_size": batch} if largest and largest < batch and not said else {}


def _params(
    sampling: SamplingOptions, seed: int, logprobs: bool = True, stop_token_ids: Sequence[int] = ()
) -> Any:
    """vLLM's SamplingParams; candidate i draws with seed + i."""
    from vllm import SamplingParams
    from vllm.sampling_params import RequestOutputKind, StructuredOutputsParams

    outputs = sampling.structured_outputs
    return SamplingParams(
        # Greedy candidates are identical, and vLLM refuses n > 1 for them: one is computed and repeated.
        n=sampling.num_candidates if sampling.temperature > 0 else 1,
        temperature=sampling.temperature,
        top_k=sampling.top_k,
        top_p=sampling.top_p,
        min_p=sampling.min_p,
        repetition_penalty=sampling.repetition_penalty,
        stop=list(sampling.stop),
        stop_token_ids=list(stop_token_ids),
        skip_special_tokens=False,  # a stop string may be a special token
        spaces_between_special_tokens=False,
        max_tokens=sampling.max_tokens,
        min_tokens=sampling.min_tokens,
        structured_outputs=outputs and StructuredOutputsParams(**outputs.arguments),
        seed=seed,
        logprobs=0 if logprobs else None,  # the drawn token's own, nothing else
        flat_logprobs=True,  # no object for each token
        output_kind=RequestOutputKind.FINAL_ONLY,
        # Whole responses are decoded at once when they are finished, unless each has to be watched for where it stops.
        detokenize=bool(sampling.stop),
    )
