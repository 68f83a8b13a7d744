"""How large a model is, and how many bytes its training takes on each GPU, before any weight is read.

A model's size is in the headers of its safetensors files, which name every tensor with its shape. What DeepSpeed
keeps of it follows from its code, and is exact:

    bytes for N parameters on W GPUs    weights    gradients, float32    master weights and two moments
    ZeRO-1                              2 N        4 N                   12 N / W
    ZeRO-2                              2 N        4 N / W               12 N / W
    ZeRO-3                              2 N / W    4 N / W               12 N / W

With an adapter, N is its own parameters, and the model's weights lie there besides, as ZeRO-3 splits them, too.

What a forward pass saves for the backward pass is an estimate (see `activations`), for the largest pass of the data
(see `pass_sizes`).
"""

from __future__ import annotations

import math
import re
from bisect import bisect_right
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from functools import cache, partial
from importlib.util import find_spec
from types import SimpleNamespace
from typing import Any

from rayflow.models.encoder_decoder import text_settings
from rayflow.models.prefix_sharing import SHARED_FAMILIES
from rayflow.models.resolve import (
    Tensors,
    base_of,
    config_path,
    folder_tensors,
    hub_tensors,
    is_hub_id,
    num_experts,
    resolve_model,
)
from rayflow.runtime.gpu_specs import GIB
from rayflow.storage.files import read_json
from rayflow.storage.paths import as_place, is_url
from rayflow.training.activations import Activations
from rayflow.training.options import CHOSEN, AdapterOptions, TrainOptions
from rayflow.training.pack import HEAD_TOKENS, has_plain_head
from rayflow.training.pass_sizes import PassSizes

USABLE = 0.92
"""Share of a GPU's memory that tensors can fill: the rest is lost between them."""
_LIBRARIES = 2 * GIB
"""What CUDA, NCCL's channels and DeepSpeed's buckets take on each GPU."""
BUSY_TOKENS, _MOST_TOKENS = 4096, 16384
"""Of one forward pass: with fewer a GPU is not busy; with more than the latter nothing is gained."""
_STEP = 1024
_ONE_GPU = ((1, False), (1, True))
_MANY_GPUS = ((1, False), (2, False), (1, True), (2, True), (3, True))
"""ZeRO's stage, and whether activations are computed anew: from the fastest to the smallest."""
_GATHERED = 10**9
"""Parameters that ZeRO-3 keeps gathered at once: DeepSpeed's `stage3_max_live_parameters`."""
_CONVERSION_RATE = 500e6
"""Bytes a second that one process is assumed to read or write on shared storage."""
_ANY_SIZES = PassSizes()
_IN_4_BITS = 0.52
"""Bytes of a parameter in 4 bits, its share of what they are scaled by included."""
_IN_A_LAYER = re.compile(r"\.\d+\.")


@dataclass(frozen=True)
class ModelSize:
    """One model, as its files describe it.

    Attributes:
        parameters: all of them.
        active: those that compute one token; fewer in a mixture of experts.
        stored: bytes of the weights as they lie on disk.
        quantized: whether they are stored in fewer bits than they were trained in. vLLM computes with them as they are.
        layers, hidden: how many layers, and the width between them.
        inner: the width within a layer's feed-forward part, of all experts that one token passes.
        vocabulary: tokens.
        linear: parameters of the linear layers, all but those of the vocabulary.
        edges: rows and columns of these layers, all together: the parameters of an adapter of rank 1.
        activations: what its layers save for the backward pass.
        whole_logits: whether training holds the logits of a whole pass (see `pack.has_plain_head`).
        shares_prompts: whether its family supports prefix sharing.
    """

    parameters: int
    active: int
    stored: int
    quantized: bool
    layers: int
    hidden: int
    inner: int
    vocabulary: int
    linear: int
    edges: int
    activations: Activations
    whole_logits: bool = False
    shares_prompts: bool = True

    def loaded(self, precision: str | None = None) -> float:
        """Bytes of the weights where the model is only read; "auto": as they are stored."""
        if precision == "auto":
            return self.stored
        if precision == "4bit":
            return _IN_4_BITS * self.linear + 2 * (self.parameters - self.linear)
        return self.parameters * (4 if precision == "float32" else 2)


@cache
def model_size(model: str) -> ModelSize | None:
    """The size of a model, from its config.json and the headers of its weights; None where they cannot be had.

    Of an adapter, that of the model that it belongs to.
    """
    path = resolve_model(base_of(model) or model)
    config = config_path(path)
    if config is None:
        return None
    tensors = folder_tensors(as_place(path) if is_url(path) else config.parent) or (
        hub_tensors(path) if is_hub_id(path) else {}
    )
    return _size(read_json(config), tensors) if tensors else None


def _size(config: Mapping[str, Any], tensors: Tensors) -> ModelSize:
    """From the settings of a model, and the headers of its tensors."""
    text = text_settings(config)

    def setting(*names: str) -> int:
        return next((int(text[name]) for name in names if isinstance(text.get(name), int)), 0)

    numbers = {name: _numbers(name, tensor.numbers) for name, tensor in tensors.items()}
    parameters = sum(numbers.values())
    experts = num_experts(config)
    asked = setting("num_experts_per_tok", "num_experts_per_token") or experts
    resting = 0.0
    if experts:
        routed = sum(count for name, count in numbers.items() if ".experts." in name)
        resting = routed * (1 - asked / experts)
    hidden = setting("hidden_size", "n_embd", "d_model")
    inner = setting("intermediate_size", "n_inner", "ffn_dim") or 4 * hidden
    linear = [
        each.shape for name, each in tensors.items() if len(each.shape) == 2 and _IN_A_LAYER.search(name)
    ]
    activations = Activations.of(config)
    return ModelSize(
        parameters=parameters,
        active=round(parameters - resting),
        stored=sum(tensor.num_bytes for tensor in tensors.values()),
        quantized="quantization_config" in config,
        layers=setting("num_hidden_layers", "n_layer"),
        hidden=hidden,
        inner=asked * (setting("moe_intermediate_size") or inner) if experts else inner,
        vocabulary=setting("vocab_size"),
        linear=sum(rows * columns for rows, columns in linear),
        edges=sum(rows + columns for rows, columns in linear),
        activations=activations,
        whole_logits=not has_plain_head(SimpleNamespace(**{"model_type": "", **config})),
        shares_prompts=config.get("model_type") in SHARED_FAMILIES and not activations.recurrent_layers,
    )


def _numbers(name: str, stored: int) -> int:
    """The parameters in a tensor: gpt-oss packs two of four bits into one number, and their scales are none."""
    if name.endswith("_blocks"):
        return 2 * stored
    return 0 if name.endswith("_scales") else stored


def trained_parameters(size: ModelSize, options: TrainOptions) -> int:
    """All of the model's, or those of its adapter."""
    return size.parameters if options.adapter is None else options.adapter.rank * size.edges


def state_bytes(size: ModelSize, options: TrainOptions, workers: int) -> float:
    """What each GPU holds from the first step to the last: weights, gradients and the optimizer's state."""
    trained = trained_parameters(size, options)
    weights = size.loaded(options.precision)
    if options.adapter is not None:
        frozen = size.loaded("4bit") if options.adapter.base == "4bit" else weights
        weights = frozen + trained * (4 if options.precision == "float32" else 2)
    weights_by = workers if options.zero_stage == 3 else 1
    gradients = 4 / workers if options.zero_stage > 1 else 4
    if options.zero_stage == 2 and options.precision == "float32":
        gradients *= (
            2  # DeepSpeed accumulates in place only where the gradients' dtype differs from the model's
        )
    return weights / weights_by + trained * (gradients + 4 / workers) + moment_bytes(size, options, workers)


def moment_bytes(size: ModelSize, options: TrainOptions, workers: int) -> float:
    """The part of `state_bytes` that the optimizer allocates in its first step."""
    moments = 2 if options.optimizer == "adamw" else 1  # Adafactor sees flat weights, and keeps one moment
    return 4 * moments * trained_parameters(size, options) / workers


def has_fla() -> bool:
    """Whether flash-linear-attention is installed here."""
    return find_spec("fla") is not None


def activation_bytes(size: ModelSize, options: TrainOptions, sizes: PassSizes = _ANY_SIZES) -> float:
    """What the largest pass holds from its forward to its backward pass."""
    budget, saved = options.micro_batch_tokens, size.activations
    tokens, is_float32 = sizes.pass_tokens(budget), options.precision == "float32"
    attention, recurrent = saved.per_layer(
        tokens, sizes.longest, sizes.prompt_copies(budget), sizes.shared, is_float32, has_fla(), sizes.on_cpu
    )
    per_token = (2 if is_float32 else 1) * tokens
    adapter = per_token * _adapter_bytes(size, options.adapter) if options.adapter else 0.0
    # The embeddings, the final norm and the head's input; and all logits, where they are not computed in chunks.
    ends = per_token * 16 * size.hidden + (tokens * 10 * size.vocabulary if size.whole_logits else 0)
    if options.gradient_checkpointing:  # each layer's input, and the recomputed layer with its gradients
        return ends + per_token * 2 * size.layers * size.hidden + 1.5 * (max(attention, recurrent) + adapter)
    layers = saved.attention_layers * attention + saved.recurrent_layers * recurrent
    return ends + layers + size.layers * adapter


def _adapter_bytes(size: ModelSize, adapter: AdapterOptions) -> float:
    """What an adapter adds to a layer's activations, per token."""
    edges = size.edges / max(1, size.layers)
    low_rank = 20 * adapter.rank + (
        6 * edges if adapter.kind == "dora" else 0
    )  # DoRA saves each linear output
    # On 4-bit weights PEFT keeps the adapter in float32, and each linear layer saves a float32 copy of its input.
    return 2 * (low_rank + edges) if adapter.base == "4bit" else low_rank


def fixed_bytes(size: ModelSize, options: TrainOptions) -> float:
    """What every training process takes besides: libraries, a chunk of logits, and weights in transit."""
    width = 4 if options.precision == "float32" else 2
    # The head's gradient exceeds DeepSpeed's buckets, and is reduced as a float32 copy.
    head = (width + 4) * size.vocabulary * size.hidden if options.adapter is None else 0
    gathered = width * min(size.parameters, _GATHERED) if options.zero_stage == 3 else 0
    return _LIBRARIES + max(16 * HEAD_TOKENS * size.vocabulary, head) + gathered


def training_bytes(
    size: ModelSize, options: TrainOptions, workers: int, sizes: PassSizes = _ANY_SIZES
) -> float:
    """The most that each GPU holds in a step."""
    passing = activation_bytes(size, options, sizes)
    if (
        workers == 1 and options.precision == "bfloat16"
    ):  # the local runner's gradients, before they are added up
        passing = max(passing, 2 * trained_parameters(size, options))
    return state_bytes(size, options, workers) + fixed_bytes(size, options) + passing


def cpu_training_bytes(size: ModelSize, options: TrainOptions, workers: int) -> float:
    """The same for a worker on CPUs, whose passes fill the token budget, and which loads no CUDA libraries."""
    return training_bytes(size, options, workers, PassSizes(on_cpu=True)) - _LIBRARIES


def conversion_seconds(size: ModelSize, options: TrainOptions) -> float:
    """To convert a checkpoint for another number of workers: one process reads and writes the state twice."""
    return 4 * 12 * trained_parameters(size, options) / _CONVERSION_RATE


def checkpoint_bytes(size: ModelSize, options: TrainOptions) -> int:
    """One checkpoint of the training on disk: what is trained, its float32 masters and two moments."""
    return 14 * trained_parameters(size, options)


def saved_bytes(size: ModelSize, options: TrainOptions) -> int:
    """The trained model on disk."""
    return trained_parameters(size, options) * (4 if options.precision == "float32" else 2)


def zero_stages(options: TrainOptions) -> tuple[int, ...]:
    """The ZeRO stages that can train this model: DeepSpeed does not partition 4-bit weights."""
    return (1, 2) if options.adapter is not None and options.adapter.base == "4bit" else (1, 2, 3)


def chosen_for(
    size: ModelSize,
    options: TrainOptions,
    workers: int,
    memory: float,
    names: Collection[str] = CHOSEN,
    sizes: PassSizes = _ANY_SIZES,
    beside: float = 0.0,
    stages: Sequence[int] = (),
) -> dict[str, Any]:
    """Settings of `CHOSEN` for GPUs of this memory; where none fit, the smallest.

    The first that leave room for a good number of tokens, from what computes fastest to what takes least: gradients
    are split before activations are computed anew, and weights are split last, for then every pass fetches them.

    Args:
        size: of the model.
        options: the training's; what is not among `names` stays as it is there.
        workers: GPUs that train.
        memory: bytes of each.
        names: which settings are chosen.
        sizes: of the data.
        beside: bytes that something else takes on the same GPUs, between two steps.
        stages: the ZeRO stages to choose from; all if empty.
    """
    stages, room = stages or zero_stages(options), USABLE * memory
    order = _ONE_GPU if workers == 1 else _MANY_GPUS
    if len(stages) == 1 or "zero_stage" not in names:
        order = ((stages[0], False), (stages[0], True))
    settings: dict[str, Any] = {}
    for stage, recompute in (each for each in order if each[0] in stages):
        settings = {"zero_stage": stage, "gradient_checkpointing": recompute}
        settings = {name: value for name, value in settings.items() if name in names}
        made = options.model_copy(update=settings)
        is_fast = True
        if "micro_batch_tokens" in names:
            tokens = settings["micro_batch_tokens"] = most_tokens(size, made, workers, room, sizes)
            made = options.model_copy(update=settings)
            is_fast = tokens >= min(BUSY_TOKENS, sizes.step_tokens)
            if is_fast and "gradient_checkpointing" in names and not recompute:
                # Passes so small that they repeat long prompts can cost more than recomputing does.
                recomputing = made.model_copy(update={"gradient_checkpointing": True})
                more = most_tokens(size, recomputing, workers, room, sizes)
                is_fast = sizes.work(tokens) <= 4 / 3 * sizes.work(more)
            elif is_fast and (stage, recompute) == (1, True) and (2, True) in order and 2 in stages:
                # ZeRO-1 saves an all-reduce in every pass, which is not worth smaller passes at the memory's edge.
                is_fast = tokens >= most_tokens(
                    size, made.model_copy(update={"zero_stage": 2}), workers, room, sizes
                )
        between_steps = state_bytes(size, made, workers) + _LIBRARIES + beside
        if is_fast and max(training_bytes(size, made, workers, sizes), between_steps) <= room:
            break
    return settings


def most_tokens(size: ModelSize, options: TrainOptions, workers: int, room: float, sizes: PassSizes) -> int:
    """The largest useful token budget that fits; the smallest one where none does."""
    least = max(_STEP, sizes.longest)
    most = _STEP * math.ceil(max(_MOST_TOKENS, sizes.unsplit) / _STEP)
    budgets = [least, *(tokens for tokens in range(_STEP, most + 1, _STEP) if tokens > least)]

    def needed(tokens: int) -> float:
        return training_bytes(size, options.model_copy(update={"micro_batch_tokens": tokens}), workers, sizes)

    return budgets[max(1, bisect_right(budgets, room, key=needed)) - 1]


def fits(
    size: ModelSize,
    options: TrainOptions,
    workers: int,
    memory: float,
    names: Collection[str] = CHOSEN,
    sizes: PassSizes = _ANY_SIZES,
    stages: Sequence[int] = (),
) -> bool:
    """Whether any values of the settings `names` fit; see `chosen_for`."""
    made = options.model_copy(update=chosen_for(size, options, workers, memory, names, sizes, stages=stages))
    return training_bytes(size, made, workers, sizes) <= USABLE * memory


def fewest_workers(
    size: ModelSize,
    options: TrainOptions,
    memory: float,
    names: Collection[str],
    sizes: PassSizes,
    stages: Sequence[int],
    most: int,
) -> int:
    """The fewest GPUs for which `fits` holds; `most` where it holds for none below that."""
    enough = partial(fits, size, options, memory=memory, names=names, sizes=sizes, stages=stages)
    return 1 + bisect_right(range(1, most), False, key=enough)
