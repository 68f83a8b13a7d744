"""Settings of the training stage. Imports no torch, so that a configuration is checked in milliseconds."""

from __future__ import annotations

import math
from typing import Annotated, Any, ClassVar, Final, Literal

from pydantic import (
    BeforeValidator,
    Field,
    FieldSerializationInfo,
    PositiveFloat,
    PositiveInt,
    field_serializer,
    field_validator,
    model_validator,
)

from rayflow.core.options import STORED, LossOptions, Options

Objective = Literal["policy", "reward", "ranker"]
"""What is trained: a policy, a classifier or a pairwise ranker (see `scorers`)."""
Precision = Literal["bfloat16", "float32"]
Rounding = Literal["stochastic", "nearest"]
"""How float32 master weights become bfloat16 weights (see `backends.rounding`)."""
_ADAPTER_RATE = 1e-4
"""The learning rate of an adapter, if none is given."""
CHOSEN = ("zero_stage", "gradient_checkpointing", "micro_batch_tokens")
"""The memory settings. Those that are unset or "auto" are chosen when training starts (see `memory_choice`)."""
_AUTO = "auto"
_ADAPTIVE_STEPS = 4
"""An adaptive rate begins with a low guess, and needs this many steps to come near its target."""
ADAPTIVE: Final = "adaptive"
"""The learning rate that follows from `target_kl` (see `step_size`)."""
_Rate = PositiveFloat | tuple[PositiveFloat, ...] | Literal["auto", "adaptive"]


def _or_unset(kind: Any, unset: Any = Literal["auto"]) -> BeforeValidator:
    """Adds `unset` to a setting's JSON Schema. `TrainOptions` drops that value before the field is validated."""
    return BeforeValidator(lambda value: value, json_schema_input_type=unset | kind)


Fault = Literal[
    "shortening",
    "copying",
    "off_topic",
    "loops",
    "echo",
    "truncation",
    "empty",
    "identical",
    "ordinary_shortening",
    "ordinary_loops",
]
"""What `max_fault_rise` and `min_length_ratio` check."""
MAY_BE_WANTED: dict[Fault, str] = {"copying": "max_fault_rise", "shortening": "min_length_ratio"}
"""The faults that a task can ask for, with their limits."""


class LimitOptions(Options):
    """The limits that a model must keep to be chosen, or to be called better. null disables a limit.

    Attributes:
        max_drift: KL(start || trained) on ordinary prompts, in nats per token. 0.05 is about 5% of perplexity.
        max_guard_rise: the rise in the fraction of responses that fail a guard of a reward.
        max_fault_rise: the rise in the fraction of responses that are truncated, loop or echo the prompt, under
            every reward; of those that are copied, off topic, empty or identical; and in the repetition on ordinary
            prompts. With null, the first three keep the default: only `allow` lifts them.
        max_phrase_rise: the rise in the fraction of responses that share four words which are not in their prompt.
        min_length_ratio: the mean response length relative to the baseline's, on the task and on ordinary prompts.
        allow: faults that are only warnings. Those on ordinary prompts begin with `ordinary_`.
        enforce: faults that hold a model back although the reward is a custom function, or a second opinion finds a
            gain. If unset, `shortening` where you set `min_length_ratio`, and `copying` where you set `max_fault_rise`.
    """

    BINDING_IF_SET: ClassVar[frozenset[str]] = frozenset(MAY_BE_WANTED.values())

    max_drift: float | None = Field(default=0.05, gt=0)
    max_guard_rise: float | None = Field(default=0.1, ge=0, le=1)
    max_fault_rise: float | None = Field(default=0.15, ge=0, le=1)
    max_phrase_rise: float | None = Field(default=0.25, gt=0, le=1)
    min_length_ratio: float | None = Field(default=0.66, ge=0, le=1)
    allow: tuple[Fault, ...] = ()
    enforce: tuple[Literal["copying", "shortening"], ...] = ()

    @model_validator(mode="after")
    def _written_limits_are_enforced(self) -> LimitOptions:
        if "enforce" not in (written := self.model_fields_set):
            # Still a default, so that a stored run keeps its own value.
            self.__dict__["enforce"] = tuple(fault for fault, key in MAY_BE_WANTED.items() if key in written)
        return self

    @property
    def has_default_values(self) -> bool:
        """`enforce` aside, whose default depends on the version that started the run."""
        return self.model_copy(update={"enforce": ()}) == LimitOptions()

    def warned_faults(self, trusts_reward: bool) -> set[Fault]:
        """The faults that hold no model back."""
        defaults = LimitOptions()
        unset = (
            fault for fault, key in MAY_BE_WANTED.items() if getattr(self, key) == getattr(defaults, key)
        )
        return {*self.allow, *(fault for fault in unset if trusts_reward and fault not in self.enforce)}


class ChoiceOptions(Options):
    """Model selection by win rate on validation prompts, under the first of `evaluate.rewards` or else the reward.

    A prompt that fails gets the lowest reward. A checkpoint is not selected if more than `max_failed_fraction` of the
    prompts fail.

    Attributes:
        every_steps: evaluate each training after this many optimizer steps and at its end, and keep its best
            checkpoint. If unset, the last one is kept.
        patience: stop after this many evaluations in a row without improvement. If unset, training runs to the end.
        num_samples: responses per validation prompt.
        baseline: what the policy is compared with. "target": the targets of the validation prompts (RSO, section 4).
            "sft": responses of the starting policy (`evaluate.baseline_model`). With `limits` it is "sft".
        limits: choose among the trained models, their averages and the starting model, within these limits. They are
            on unless the run has one learning rate and `every_steps`.
        scales: the averages that may be tried: start + scale * (trained - start). For LoRA, the adapter's scale.
        first_rate: where `learning_rate: auto` begins, in place of a guess. Later rounds and refreshes begin at the
            last winner.
        max_trainings: how many rates `learning_rate: auto` trains at most. If unset, 5 for a training of up to 32
            optimizer steps, and 2 for a longer one.
        validate_models: false needs no validation prompts. It trains at one rate, and keeps the largest of the `scales`
            that is within the limits on ordinary prompts.
    """

    every_steps: int | None = Field(default=None, gt=0)
    patience: int | None = Field(default=None, gt=0)
    num_samples: int = Field(default=4, gt=0)
    baseline: Literal["target", "sft"] = "target"
    limits: LimitOptions | None = None
    scales: tuple[Annotated[float, Field(gt=0, lt=1)], ...] = (
        0.7,
        0.5,
        0.3,
    )
    first_rate: float | None = Field(default=None, gt=0)
    max_trainings: int | None = Field(default=None, gt=0)
    validate_models: bool = True

    @model_validator(mode="after")
    def _fits(self) -> ChoiceOptions:
        if self.every_steps and not self.validate_models:
            raise ValueError("every_steps compares checkpoints on validation prompts: remove validate_models")
        if self.patience and not self.every_steps:
            raise ValueError("patience counts the evaluations during training: set every_steps too")
        if self.limits is not None and self.baseline != "sft":
            raise ValueError("limits compare with the starting model's responses: set baseline: sft")
        return self


class AdapterOptions(Options):
    """A LoRA adapter on all linear layers. The base model stays frozen.

    Weights, gradients and optimizer state then take a fraction of the memory of full fine-tuning. The output directory
    holds only the adapter.

    Attributes:
        kind: "lora", or "dora", which also learns the magnitude of each output's weights. vLLM cannot serve DoRA.
        rank: the rank of the low-rank matrices (PEFT's `r`).
        alpha: the update is scaled by alpha / rank, so that one learning rate suits all ranks (PEFT's `lora_alpha`).
        rank_stabilized: scale the update by alpha / sqrt(rank) instead, for high ranks (PEFT's `use_rslora`).
        base: "whole" keeps the base model unquantized. "4bit" (QLoRA, on GPUs) takes about a quarter of the memory and
            needs a `zero_stage` below 3. With it, also set `reference.precision: 4bit` if the loss uses the reference.

    Source:
        LoRA (arXiv:2106.09685), DoRA (arXiv:2402.09353), rank stabilization (arXiv:2312.03732), 4 bits
        (arXiv:2305.14314).
    """

    kind: Literal["lora", "dora"] = "lora"
    rank: int = Field(default=32, gt=0)
    alpha: float = Field(default=32.0, gt=0)
    rank_stabilized: bool = False
    base: Literal["whole", "4bit"] = "whole"


class TrainOptions(Options):
    """Training settings. The defaults suit small models; RSO (section 4) uses Adafactor with a learning rate of 1e-5.

    Attributes:
        loss: the loss and its settings.
        num_epochs: passes over the training data.
        batch_size: prompts per optimizer step, over all workers. A prompt counts once, however many responses and
            pairs it has. With an adaptive rate, `margin_dpo_nll` takes smaller batches until it has four steps.
        learning_rate: the peak learning rate, reached at the end of the warmup. "adaptive" scales the schedule while it
            trains, so that it ends at `target_kl`. "auto" tries a few rates on the same samples and keeps the best
            model (see `choose`), and a list tries those rates. If unset, "adaptive" where the policy trains on its own
            samples. Otherwise it is 1e-5, or 1e-4 with an adapter.
        target_kl: how far an adaptive rate moves the policy. The training ends when the KL from its start, in nats per
            response to the task, is this number times the square root of such a response's entropy.
        lr_scheduler: the schedule after the warmup: linear or cosine decay to 0, or constant.
        warmup_fraction: the fraction of all optimizer steps during which the learning rate rises linearly.
        weight_decay: decoupled weight decay, as in AdamW, applied to every trained parameter.
        max_grad_norm: the global gradient norm is clipped to this value. 0 turns clipping off.
        optimizer: "adamw", or "adafactor", which takes less memory. Under DeepSpeed, Adafactor works on flattened
            partitions, so its update differs from the paper's and depends on the number of workers.
        precision: the dtype of the forward and backward pass. If unset, float32 for a model that was trained in it,
            else bfloat16. Gradients are always accumulated in float32, and the optimizer keeps float32 master weights.
            CPUs without native bf16 compute in float32.
        rounding: how the float32 master weights become the bfloat16 weights that are trained and saved. "stochastic"
            keeps small updates on average. "nearest" is what DeepSpeed does by itself: a weight changes only once its
            updates add up to half the distance to the next bfloat16 number.
        micro_batch_tokens: the most tokens in one forward pass on one worker, padding included. It affects memory and
            speed, but not the result. A longer group is split between its pairs. Under a loss that needs the complete
            group, the parts take an extra forward pass. "auto": chosen when training starts; on CPUs 2048, or more if
            that saves splitting and memory allows.
        gradient_checkpointing: recompute activations in the backward pass, which saves memory and takes a third more
            time. "auto": off on CPUs; on GPUs chosen when training starts.
        share_prompt: prefix sharing, which computes each prompt once for all of its responses. "auto": on if the model
            family supports it. It also avoids padding. true: fail if unsupported. false: off.
        attention: has no effect, because the kernel is chosen by device. "flex" is still accepted.
        zero_stage: what DeepSpeed ZeRO partitions between workers: 1 the optimizer state, 2 also the gradients, 3 also
            the weights. The result is the same. "auto": 1 on CPUs; on GPUs chosen when training starts.
        checkpoint_every_steps: optimizer steps between checkpoints; 0 saves none. Checkpoints that take over a minute
            are saved less often, so that saving takes at most a tenth of the time.
        keep_checkpoints: how many of the newest checkpoints stay on disk.
        choose: keep the model with the best win rate on validation prompts. If unset, and with one learning rate, the
            last one is kept.
        stay_close: the weight of a KL term that keeps the model near its start on ordinary prompts (`evaluate.drift`).
            At 1, these prompts' tokens together weigh as much as the task's. 0 disables it.
        stay_close_seed: another value gives that term other responses, in another order. Each refresh sets its own.
        adapter: train a LoRA adapter. If unset, all weights are trained.
    """

    HARDWARE: ClassVar[frozenset[str]] = frozenset(
        {"micro_batch_tokens", "gradient_checkpointing", "share_prompt", "zero_stage", "attention"}
        | {"checkpoint_every_steps", "keep_checkpoints"}
    )

    BINDING_IF_SET: ClassVar[frozenset[str]] = frozenset({"learning_rate"})

    loss: LossOptions = Field(default={"kind": "sigmoid_norm"}, validate_default=True)
    num_epochs: int = Field(default=1, ge=1)
    batch_size: int = Field(default=32, ge=1)
    learning_rate: Annotated[_Rate, _or_unset(_Rate, None)] = 1e-5
    target_kl: float = Field(default=0.5, gt=0)
    lr_scheduler: Literal["linear", "cosine", "constant"] = "linear"
    warmup_fraction: float = Field(default=0.1, ge=0, lt=1)
    weight_decay: float = Field(default=0.0, ge=0)
    max_grad_norm: float = Field(default=1.0, ge=0)
    optimizer: Literal["adamw", "adafactor"] = "adamw"
    precision: Precision | None = None
    rounding: Rounding = "stochastic"
    micro_batch_tokens: Annotated[int, Field(ge=1), _or_unset(PositiveInt)] = 2048
    gradient_checkpointing: Annotated[bool, _or_unset(bool)] = False
    share_prompt: Literal["auto"] | bool = "auto"
    attention: Literal["sdpa", "flex"] = "sdpa"
    zero_stage: Annotated[Literal[1, 2, 3], _or_unset(Literal[1, 2, 3])] = 1
    checkpoint_every_steps: int = Field(default=50, ge=0)
    keep_checkpoints: int = Field(default=2, ge=1)
    choose: ChoiceOptions | None = None
    adapter: AdapterOptions | None = None
    stay_close: float = Field(default=0.0, ge=0)
    stay_close_seed: int = Field(default=0, ge=0)

    @property
    def rates(self) -> tuple[float, ...]:
        """The learning rates that are given; none for "auto" and "adaptive"."""
        if isinstance(self.learning_rate, str):
            return ()
        return self.learning_rate if isinstance(self.learning_rate, tuple) else (self.learning_rate,)

    @property
    def is_adaptive(self) -> bool:
        """Whether `target_kl` decides the learning rate."""
        return self.learning_rate == ADAPTIVE

    def prompts_per_step(self, num_prompts: int) -> int:
        """`batch_size`, or less under the recipe. A reward that is rarely earned leaves it few prompts to train on.

        Other losses keep their batches, since a whole step on so little data can break the drift limit.
        """
        num_steps = math.ceil(num_prompts / self.batch_size) * self.num_epochs
        if num_steps >= _ADAPTIVE_STEPS or not self.is_adaptive or self.loss.kind != "margin_dpo_nll":
            return self.batch_size
        return max(1, num_prompts // math.ceil(_ADAPTIVE_STEPS / self.num_epochs))

    def steps_per_epoch(self, num_prompts: int) -> int:
        """The last step may have fewer prompts."""
        return math.ceil(num_prompts / self.prompts_per_step(num_prompts))

    def with_adaptive_default(self) -> TrainOptions:
        """For a policy that trains on its own samples. The rate stays unset, so it follows a change of the source."""
        options = self.model_copy()
        if "learning_rate" not in self.model_fields_set:
            options.__dict__["learning_rate"] = ADAPTIVE
        return options

    @property
    def searches(self) -> bool:
        """Whether the model is chosen under limits, among learning rates and averages."""
        return self.choose is not None and self.choose.limits is not None

    @property
    def validates(self) -> bool:
        """Whether models or checkpoints are compared on validation prompts."""
        return self.choose is not None and self.choose.validate_models

    @property
    def validates_checkpoints(self) -> bool:
        """Whether the training workers evaluate checkpoints."""
        return self.choose is not None and self.choose.every_steps is not None

    @field_validator("learning_rate", mode="wrap")
    @classmethod
    def _is_a_rate(cls, value: Any, validate: Any) -> Any:
        """One sentence for a mistake, not one for each of the three forms."""
        try:
            if rates := validate(value):
                return tuple(dict.fromkeys(rates)) if isinstance(rates, tuple) else rates
        except ValueError:
            pass
        raise ValueError(
            "Input should be a finite number greater than 0, a list of such numbers, auto or adaptive"
        )

    @model_validator(mode="before")
    @classmethod
    def _several_rates_are_chosen_under_limits(cls, data: Any) -> Any:
        if not isinstance(data, dict):
            return data
        rate, choose = data.get("learning_rate"), data.get("choose")
        has_several = rate == _AUTO or isinstance(rate, list | tuple)
        if isinstance(choose, ChoiceOptions):
            choose = choose.model_dump(exclude_unset=True)
        if choose is None and has_several:
            choose = {}
        if isinstance(choose, dict) and (
            has_several or not choose.get("every_steps") or choose.get("limits") is not None
        ):
            return data | {"choose": {"baseline": "sft", **choose, "limits": choose.get("limits") or {}}}
        return data

    @property
    def automatic(self) -> frozenset[str]:
        """The memory settings that the user left unset. Their values here are those for CPUs."""
        return frozenset(CHOSEN) - self.model_fields_set

    @model_validator(mode="before")
    @classmethod
    def _auto_is_unset(cls, data: Any) -> Any:
        if not isinstance(data, dict):
            return data
        unset = dict.fromkeys(CHOSEN, _AUTO) | {"learning_rate": None}
        return {name: value for name, value in data.items() if name not in unset or value != unset[name]}

    @field_serializer("learning_rate")
    def _stored_as_unset(self, value: Any, info: FieldSerializationInfo) -> Any:
        is_unset = self.is_adaptive and "learning_rate" not in self.model_fields_set
        return None if info.context == STORED and is_unset else value

    @field_serializer(*CHOSEN)
    def _stored_as_auto(self, value: int, info: FieldSerializationInfo) -> Any:
        """A run that resumes from its stored configuration must not take the defaults for the user's values."""
        return _AUTO if info.context == STORED and info.field_name in self.automatic else value

    @model_validator(mode="after")
    def _adapters_learn_faster(self) -> TrainOptions:
        if self.adapter is not None and "learning_rate" not in self.model_fields_set:
            # Still a default: whoever takes the adapter away has the other rate.
            self.__dict__["learning_rate"] = _ADAPTER_RATE
        return self

    @model_validator(mode="after")
    def _several_rates_are_validated(self) -> TrainOptions:
        if len(self.rates) > 1 and not self.validates:
            raise ValueError("choose.validate_models: false cannot compare learning rates: give one rate")
        return self

    @model_validator(mode="after")
    def _split_whole_weights(self) -> TrainOptions:
        if self.adapter is not None and self.adapter.base == "4bit" and self.zero_stage == 3:
            raise ValueError("ZeRO-3 cannot partition 4-bit weights: set zero_stage to 1 or 2")
        return self
