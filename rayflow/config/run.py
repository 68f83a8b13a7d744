"""The configuration of a run: its blocks, each a frozen set of settings, and which settings do not go together."""

from __future__ import annotations

from collections.abc import Callable
from typing import Annotated, Any, Literal

from pydantic import (
    AfterValidator,
    BeforeValidator,
    Field,
    PositiveInt,
    SerializerFunctionWrapHandler,
    ValidationError,
    ValidationInfo,
    field_validator,
    model_serializer,
    model_validator,
)

from rayflow.config.benchmarks import Benchmarks
from rayflow.config.default_method import default_method, given_method, with_episode_defaults
from rayflow.config.interpret import settings_yaml
from rayflow.config.sample import SampleOptions
from rayflow.core.options import (
    STORED,
    EngineOptions,
    InvalidChoiceError,
    KindOptions,
    MemberOptions,
    Options,
    PairingOptions,
    RewardOptions,
    SelectionOptions,
    TrackerOptions,
    build,
)
from rayflow.endpoints.options import Budget
from rayflow.engines.base import SamplingOptions, engine_needs, engine_within, is_endpoint
from rayflow.environments.options import EnvironmentOptions, check_sampling
from rayflow.errors import ConfigError
from rayflow.losses.base import needs
from rayflow.models.chat.template import ChatOptions
from rayflow.models.vllm.lora import why_not_served
from rayflow.notifications.options import NotifyOptions
from rayflow.pairing.limits import PairLimits
from rayflow.sources.options import PromptSource
from rayflow.storage.paths import Place, as_place, is_url
from rayflow.training.options import LimitOptions, TrainOptions


class PromptOptions(Options):
    """The datasets of a run.

    Attributes:
        train: the training prompts.
        validation: held-out prompts on which rounds are compared, and on which `train.choose` selects the model. If
            unset, a search and a job of rounds set up to a fifth of the training prompts aside, 256 at most.
        evaluation: held-out prompts for the final comparison. If unset, no win rate is measured.
        train_range: use only the usable training prompts from the first index up to, but not including, the second,
            such as [1000, 2000]. None uses all.
        train_size: train on so many prompts, drawn at random from all rows with the run's seed. None uses all.
            `rounds.prompts_per_round` sets it for each round.
        evaluation_fraction: in place of `evaluation`, hold this fraction of `train` out by hash. The run's stored
            configuration has the result as a `hash_range` of each.
    """

    train: PromptSource
    validation: PromptSource | None = None
    evaluation: PromptSource | None = None
    train_range: tuple[int, int] | None = None
    train_size: int | None = Field(default=None, gt=0)
    evaluation_fraction: float | None = Field(default=None, gt=0, lt=1)

    @model_validator(mode="wrap")
    @classmethod
    def _held_out(cls, data: Any, validate: Callable[[Any], PromptOptions]) -> PromptOptions:
        given = validate(data)
        for name in ("validation", "evaluation"):
            if (source := getattr(given, name)) is not None:
                given = given.model_copy(update={name: source.split_like(given.train)})
        if given.evaluation_fraction is None:
            return given
        if given.evaluation is not None:
            raise ValueError("has both evaluation and evaluation_fraction: remove one of them")
        low, high = given.train.hash_range or (0.0, 1.0)
        border = round(high - given.evaluation_fraction * (high - low), 12)
        sources = {
            "train": given.train.model_copy(update={"hash_range": (low, border)}),
            "evaluation": given.train.model_copy(update={"hash_range": (border, high)}),
        }
        return given.model_copy(update=sources | {"evaluation_fraction": None})

    @field_validator("train_range")
    @classmethod
    def _is_a_range(cls, value: tuple[int, int] | None) -> tuple[int, int] | None:
        if value is not None and not 0 <= value[0] < value[1]:
            raise ValueError("must be two increasing indices, such as [0, 1000]")
        return value


class ReferenceOptions(Options):
    """The reference model's log-probabilities of the accepted responses.

    Attributes:
        model: the reference model. If unset, the run's `model`.
        source: "recompute" runs the reference model on every response. "sampler" reuses the log-probabilities that
            the engine returned during sampling. Dataset responses are always recomputed.
        check_fraction: the fraction of prompts for which log-probabilities are taken from both sources, to measure the
            difference between the engine and the reference model.
        max_difference: how far the two sources may differ, as the mean absolute difference of a response's summed
            log-probability, in nats. It grows for responses beyond 50 tokens, as rounding errors do. With `source:
            sampler`, the reference model computes all of them if it is clearly larger. The report warns of it.
        precision: the dtype of the forward pass. If unset, float32 for a model that was trained in it, else bfloat16.
            The log-softmax is always float32. Use "4bit" with QLoRA (`train.adapter.base: 4bit`).
        batch_tokens: padded tokens per forward pass.
    """

    model: str | None = None
    source: Literal["recompute", "sampler"] = "recompute"
    check_fraction: float = Field(default=0.05, ge=0, le=1)
    max_difference: float = Field(default=0.5, gt=0)
    precision: Literal["float32", "bfloat16", "4bit"] | None = None
    batch_tokens: int = Field(default=4096, gt=0)


class DriftOptions(Options):
    """How much the model has changed on ordinary prompts, which have nothing to do with the task.

    Attributes:
        prompts: custom ordinary prompts. If unset, 16 bundled ones, as plain text for a model without a chat template.
            With `train.stay_close`, half of the custom prompts are trained on and the other half is measured.
        model: the model from which drift is measured. If unset, the run's `model`, also in later rounds and refreshes.
        max_tokens: the limit of each response; at most half of the engine's `max_model_len` is used.
    """

    prompts: PromptSource | None = None
    model: str | None = None
    max_tokens: int = Field(default=64, gt=0)


class ValidationOptions(Options):
    """The measurement of a round's model on `prompts.validation`.

    Attributes:
        num_prompts: how many validation prompts are used.
        num_samples: responses per prompt, unless decoding is greedy.
    """

    num_prompts: int = Field(gt=0)
    num_samples: int = Field(gt=0)


def check_reward_names(rewards: dict[str, Any]) -> dict[str, Any]:
    """Refuse a name that cannot be part of a stage's."""
    for name in rewards:
        if not name.replace("-", "").replace("_", "").isalnum() or not name.isascii():
            raise ValueError(f"'{name}' becomes a directory name: use letters, digits, - and _")
    return rewards


class EvaluationOptions(Options):
    """The comparison of the trained policy with a baseline, on held-out prompts and benchmarks.

    Attributes:
        baseline: what the policy is compared with. "sft" is the responses of the model before training. "target" is
            the prompts' reference answers (RSO's proxy win rate).
        baseline_model: the model of the "sft" baseline. If unset, the run's `model`.
        num_samples: responses per prompt and model. Each response of one model is compared with each of the other.
        temperature: the sampling temperature. If unset, `sample.temperature`. 0 is greedy: one response per prompt.
        confidence: the confidence level of the bootstrap interval over prompts.
        num_resamples: the number of bootstrap resamples.
        benchmarks: benchmarks that are measured before and after training, such as [ifeval, gsm8k].
        engine: the local engine of both models. If unset, `sample.engine`, or vLLM if that is an endpoint.
        rewards: second opinions by name: rewards that never select responses or train. The first one decides whether
            the model is better, and which model `train.choose` keeps.
        drift: the change on ordinary prompts. null skips it.
        limits: what a better model must keep. A search chooses under them, like `train.choose.limits`.
        original_model: an earlier model with which the policy and the baseline are both compared. The reward, the
            benchmarks and the limits then hold against that model too. A refresh sets it to model 0.
        seed: the seed of the responses to held-out prompts. If unset, the sampling seed; in rounds, that of round 1.
        validation: also measure the trained model on `prompts.validation`. If unset, rounds choose its size.
    """

    # What a model holds is in the fingerprint of the stage that samples from it, not where it lies.
    # So is its engine. Benchmarks, second opinions and drift have stages of their own.
    HARDWARE = frozenset(
        {"baseline_model", "benchmarks", "engine", "rewards", "drift", "limits", "original_model"}
        | {"seed", "validation"}
    )

    baseline: Literal["sft", "target"] = "sft"
    baseline_model: str | None = None
    num_samples: int = Field(default=8, gt=0)
    temperature: float | None = Field(default=None, ge=0)
    confidence: float = Field(default=0.95, gt=0, lt=1)
    num_resamples: int = Field(default=10_000, gt=0)
    benchmarks: Benchmarks = ()
    engine: EngineOptions | None = None
    rewards: Annotated[dict[str, MemberOptions], Field(max_length=8), AfterValidator(check_reward_names)] = {}
    drift: DriftOptions | None = DriftOptions()
    limits: LimitOptions | None = None
    original_model: str | None = None
    seed: int | None = Field(default=None, ge=0)
    validation: ValidationOptions | None = None

    def against(self, baseline_model: str, first_model: str) -> EvaluationOptions:
        """For a later round or refresh: drift stays relative to the first model, so that it cannot add up unseen."""
        drift = self.drift and self.drift.model_copy(update={"model": self.drift.model or first_model})
        return self.model_copy(update={"baseline_model": baseline_model, "drift": drift})

    def sampling(self, sample: SampleOptions, num_samples: int | None = None) -> SamplingOptions:
        """How both policies answer the held-out prompts; the validation prompts have their own `num_samples`."""
        num_samples = num_samples or self.num_samples
        if self.temperature is None:
            return sample.drawing(num_samples)
        drawn = sample.drawing(num_samples if self.temperature else 1)
        return drawn.model_copy(update={"temperature": self.temperature})


class WorkerRange(Options):
    """An autoscaling pool. It grows while shards are queued, and shrinks when the queue is empty.

    Attributes:
        min: the initial and minimum number of workers.
        max: the maximum number of workers.
    """

    min: int = Field(default=1, gt=0)
    max: int = Field(gt=0)

    @model_validator(mode="after")
    def _in_order(self) -> WorkerRange:
        if self.min > self.max:
            raise ValueError(f"min {self.min} is more than max {self.max}")
        return self

    def __str__(self) -> str:
        return f"{self.min}-{self.max}"


def _workers(value: Any) -> Any:
    """One sentence for a mistake, not one for each of the two forms."""
    if isinstance(value, WorkerRange):
        return value
    if isinstance(value, dict):
        try:
            return WorkerRange.model_validate(value)
        except ValidationError as error:
            raise InvalidChoiceError(error, WorkerRange) from error
    if not isinstance(value, int) or isinstance(value, bool):
        raise ValueError("Input should be a whole number, or {min: .., max: ..}")
    if value <= 0:
        raise ValueError("Input should be greater than 0")
    return value


class PoolOptions(Options):
    """The workers of one stage. These settings may change when a run is resumed.

    Attributes:
        num_workers: the number of actors, each with one engine or model, or of training processes. Use
            {min: .., max: ..} for an autoscaling pool of actors.
        num_cpus: CPU cores per worker; fractions share a core. On a node with up to 8 cores, an actor with less than
            one core and no GPU may use all cores at a lower priority. A worker that runs alone also uses all cores.
        num_gpus: GPUs per worker, all on one node; fractions share a GPU. On Ray, a worker with 0 sees no GPU.
            If another pool has GPUs, a pool with a model of 400M parameters or more must set this, if only to 0.
        in_flight: shards that one worker processes concurrently. If unset, 2 for a judge's workers, 8 for the
            samplers of a run with an environment, and 1 otherwise.
            In an evaluation, shards with up to about 512 responses in total count as one.
        resources: custom Ray resources per worker, which pin it to the nodes that have them.
    """

    num_workers: Annotated[int | WorkerRange, BeforeValidator(_workers)] = 1
    num_cpus: float = Field(default=1.0, ge=0)
    num_gpus: float = Field(default=0.0, ge=0)
    in_flight: int = Field(default=1, gt=0)
    resources: dict[str, Annotated[float, Field(gt=0)]] = {}

    @model_serializer(mode="wrap")
    def _only_if_set(self, dump: SerializerFunctionWrapHandler) -> dict[str, Any]:
        """These defaults depend on the stage and on the other pools, so a stored configuration must not fix them."""
        unset = {"in_flight", "num_gpus"} - self.model_fields_set
        return {k: v for k, v in dump(self).items() if k not in unset}

    @property
    def has_device(self) -> bool:
        """Whether the configuration chooses between GPUs and CPUs for it."""
        return "num_gpus" in self.model_fields_set

    @property
    def fewest_workers(self) -> int:
        """How many there are from the start."""
        return self.num_workers.min if isinstance(self.num_workers, WorkerRange) else self.num_workers

    @property
    def most_workers(self) -> int:
        """How many there may be at the same time."""
        return self.num_workers.max if isinstance(self.num_workers, WorkerRange) else self.num_workers


class NodeOptions(Options):
    """A group of identical nodes in a cluster.

    Attributes:
        name: the name of the group.
        count: the number of nodes, or the maximum in an autoscaling cluster.
        num_cpus: CPUs per node, as Ray counts them.
        num_gpus: GPUs per node.
        gpu: the GPU type, such as H100. A job that does not fit into GPU memory then fails before it starts.
        memory_gib: RAM per node. A job whose training workers cannot load the model then fails before it starts.
        resources: the custom Ray resources of each node.
    """

    name: str
    count: int = Field(default=1, gt=0)
    num_cpus: float = Field(ge=0)
    num_gpus: int = Field(default=0, ge=0)
    gpu: str | None = None
    memory_gib: float | None = Field(default=None, gt=0)
    resources: dict[str, Annotated[float, Field(gt=0)]] = {}


class ComputeOptions(Options):
    """Workers and hardware. These settings are not part of a fingerprint, so they may change when a run is resumed.

    Attributes:
        runner: "ray" for Ray Data and Ray Train, or "local" for one process without Ray. If unset or null, a run that
            one process can do on one small machine is "local" (see `resident_workers`).
        address: a running Ray cluster: "auto" or host:port. If unset, Ray is started on this machine.
        shard_size: prompts per shard, the unit of saving and resuming. It is fixed once the prompts are stored.
            If unset or null, shards grow with the job, up to 2,048 prompts: each worker gets at least 32 shards, and
            a model needs at most a few minutes for one.
        min_shard_size: prompts per shard of a small job, where `shard_size` is unset. With `source: given` and no
            reward, the default is 256.
        sample: the actor pool that generates responses.
        encode: the actor pool that tokenizes responses from a dataset or from another model.
        score: the actor pool that computes rewards.
        reference: the actor pool that computes the reference model's log-probabilities. Without `num_gpus`, it takes
            the GPUs of `train`, or else those of `sample`.
        transform: the resources of the Ray tasks that run selection and pairing.
        sources: pools for the entries of `sample.sources`, by name. By default a local model uses `compute.sample`,
            and an endpoint gets one worker without a GPU.
        label: the actor pool with a second copy of a pairwise reward, which labels pairs and compares policies.
        train: the training workers, each on one GPU or on CPUs.
        max_restarts: how often an actor or the training group is restarted after a process dies or an actor fails to
            start. The preemption of a node does not count.
        nodes: the cluster's nodes. If set, every stage is checked against them before the job starts, and a stage
            that does not fit is an error.
        stall_minutes: a stage without progress for this long fails, and can be resumed. Tokens, rows, training
            steps and checkpoint I/O count as progress. Set it above a model's load time. 0 disables the timeout.
            Training in the one process has no timeout.
        resident_workers: keep the engine and the reward loaded between steps, and load new weights into the engine.
            "auto": on one machine with at most one GPU in use, for rounds, a search, or vLLM and training on CPUs.
            Without a `runner`, such a run uses one process if no pool requests more. On Ray, rounds keep their pools
            with any value, where the cluster has room for the trainers too.
        evaluate_on_trainers: measure trained models on the trainers' node group, in a search and in the evaluation.
            Pinned pools then take the `resources` of `train`, with as many workers as fit on its GPUs. Rounds without a
            search measure on their running engines instead.
        fused_layers: compile RMSNorm, RoPE and SwiGLU in training, the reference pass and classifiers. "auto": on GPUs.
    """

    runner: Literal["ray", "local"] | None = "ray"
    address: str | None = None
    shard_size: int | None = Field(default=None, gt=0)
    min_shard_size: int = Field(default=8, gt=0)
    sample: PoolOptions = PoolOptions(in_flight=3)
    sources: dict[str, PoolOptions] = {}
    score: PoolOptions = PoolOptions(num_cpus=0.5)
    label: PoolOptions = PoolOptions(num_cpus=0.25)
    encode: PoolOptions = PoolOptions(num_cpus=0.25)
    transform: PoolOptions = PoolOptions(num_cpus=0.25)
    reference: PoolOptions = PoolOptions()
    train: PoolOptions = PoolOptions(num_workers=2)
    max_restarts: int = Field(default=3, ge=0)
    nodes: tuple[NodeOptions, ...] = ()
    stall_minutes: float = Field(default=60.0, ge=0)
    resident_workers: bool | Literal["auto"] = "auto"
    evaluate_on_trainers: bool = False
    fused_layers: bool | Literal["auto"] = "auto"

    @model_validator(mode="before")
    @classmethod
    def _null_runner_is_unset(cls, data: Any) -> Any:
        if isinstance(data, dict) and data.get("runner") is None:
            return {name: value for name, value in data.items() if name != "runner"}
        return data

    @model_serializer(mode="wrap")
    def _unset_runner_is_null(self, dump: SerializerFunctionWrapHandler) -> dict[str, Any]:
        """A stored or submitted configuration must not turn the default, or one machine's choice, into a request."""
        settings = dump(self)
        return settings | {"runner": None} if "runner" in settings and not self.has_runner else settings

    def in_one_process(self) -> ComputeOptions:
        """With `runner` "local" for this command. The setting stays unset, so the next command chooses again."""
        chosen = self.model_copy(update={"runner": "local"})
        chosen.model_fields_set.discard("runner")
        return chosen

    @property
    def has_runner(self) -> bool:
        """Whether the configuration chooses the executor."""
        return "runner" in self.model_fields_set

    @property
    def reference_pool(self) -> PoolOptions:
        """`reference`, on the GPUs of a pool that holds the same model and is idle meanwhile."""
        idle = self.train if self.train.num_gpus else self.sample
        if self.reference.has_device or not idle.num_gpus:
            return self.reference
        own = {name: value for name, value in self.reference if value != getattr(PoolOptions(), name)}
        return idle.model_copy(update={"in_flight": 1} | own)

    @field_validator("train")
    @classmethod
    def _training_workers_are_so_many_and_on_one_gpu_each(cls, pool: PoolOptions) -> PoolOptions:
        if isinstance(pool.num_workers, WorkerRange):
            raise ValueError(
                "num_workers must be a number: training does not autoscale. To change the number of workers, stop "
                "the run and resume it with the new number"
            )
        if pool.num_gpus > 1 or (pool.num_gpus % 1 and pool.num_workers > 1):
            raise ValueError(
                f"num_gpus is {pool.num_gpus:g}, and each training worker computes on one GPU of its own: set it to 1, "
                "and num_workers to the number of GPUs"
            )
        return pool


class WarmUpOptions(Options):
    """Round 1 as supervised fine-tuning on the training prompts that have a target. `train` gives its other settings.

    Attributes:
        num_epochs: passes over the targets.
        learning_rate: its peak learning rate. If unset, 1e-5, or 1e-4 with an adapter.
    """

    num_epochs: int = Field(default=3, ge=1)
    learning_rate: float | None = Field(default=None, gt=0, allow_inf_nan=False)


class RoundOptions(Options):
    """Iterative training: each round samples from the model so far, and trains it. The best round is kept if better.

    Attributes:
        num: the number of rounds, or "auto" to repeat until the gain ends.
        warm_up: imitate the dataset's targets in round 1, and sample from round 2 on. The warm-up counts in `num`, and
            is compared and limited like any round.
        patience: with `num: auto`, stop after this many rounds in a row without a gain or an upward trend.
        on_harm: "discard" a round that does harm, and scale back one that passes the drift limit; or "continue" every
            round as it is, for a schedule of `overrides` whose first rounds may lower the reward.
        on_reward_change: "stop" refuses another reward. With "continue", it judges the finished rounds again, and
            trains the further ones.
        reference: the reference model of later rounds: the "previous" round's policy, or the "original" SFT model.
            With `reference.source: sampler`, it must be the model that samples.
        resample: sample and score again in every round. If false, every round trains on the first round's responses.
        overrides: settings of each round, in order, such as [{select.threshold: 0.7}, {select.threshold: 0.8}].
        prompts_per_round: give each round so many new training prompts, drawn at random from all rows. None uses
            all prompts in every round. With `num: auto`, prompts are used again when they run out. "auto" takes 64
            for each engine, or 1,024 on GPUs, and raises `train.batch_size` to at most 8 prompts for each trainer.
    """

    num: PositiveInt | Literal["auto"] = 1
    warm_up: WarmUpOptions | None = None
    patience: int = Field(default=4, gt=0)
    on_harm: Literal["discard", "continue"] = "discard"
    on_reward_change: Literal["stop", "continue"] = "stop"
    reference: Literal["previous", "original"] = "previous"
    resample: bool = True
    overrides: tuple[dict[str, Any], ...] = ()
    prompts_per_round: PositiveInt | Literal["auto"] | None = None

    @field_validator("num", "prompts_per_round", mode="wrap")
    @classmethod
    def _is_a_number_or_auto(cls, value: Any, validate: Callable[[Any], Any]) -> Any:
        """One sentence for a mistake, not one for each of the two forms."""
        try:
            return validate(value)
        except ValueError:
            raise ValueError("Input should be a whole number greater than 0, or auto") from None

    @field_validator("warm_up", mode="before")
    @classmethod
    def _of_flag(cls, value: Any) -> Any:
        return ({} if value else None) if isinstance(value, bool) else value

    @property
    def first_sampled(self) -> int:
        """The number of the first round that trains with the job's own method."""
        return 2 if self.warm_up else 1

    @property
    def first_alike(self) -> int:
        """The number of the first round from which all rounds have the same settings."""
        return max(self.first_sampled, len(self.overrides) + 1)

    @model_validator(mode="after")
    def _fits(self) -> RoundOptions:
        if self.warm_up and self.num == 1:
            raise ValueError(
                "warm_up is round 1, and no round follows it: set num to 2 or more, or auto. For SFT alone, remove "
                "warm_up and set source: targets"
            )
        if self.warm_up and (not self.resample or self.reference == "original"):
            raise ValueError(
                "the rounds after warm_up sample from its model and refer to it: remove resample and reference"
            )
        if self.num == "auto" and self.on_harm == "continue":
            raise ValueError(
                "num: auto continues only rounds that do no harm: remove on_harm, or give num a number"
            )
        if self.on_reward_change == "continue" and not self.resample:
            raise ValueError(
                "resample: false reuses the first round's scores: remove it, or on_reward_change"
            )
        if self.prompts_per_round and not self.resample:
            raise ValueError(
                "prompts_per_round gives each round new prompts, and resample: false reuses the first round's "
                "responses: remove one of them"
            )
        return self


class RunBudget(Budget):
    """Limits on a run's spending, over all workers, stages, rounds and resumes. They can change on resume.

    Attributes:
        hours: the wall time of a job of rounds. No round begins that is expected to exceed it.
        gpu_hours: the same for its GPU hours.
    """

    hours: float | None = Field(default=None, gt=0)
    gpu_hours: float | None = Field(default=None, gt=0)

    @model_serializer(mode="wrap")
    def _only_if_set(self, dump: SerializerFunctionWrapHandler) -> dict[str, Any]:
        """An evaluation inherits a run's budget, and has no such settings."""
        return {k: v for k, v in dump(self).items() if v is not None or k in Budget.model_fields}


OnCodeChange = Literal["stop", "recompute", "ignore"]


class JobConfig(Options):
    """What every job has.

    Attributes:
        name: the job's name. Its directory is `<runs_dir>/<name>`.
        runs_dir: a directory that all nodes share, or a bucket URL (`s3://`, `gs://`, `az://`).
        seed: the random seed. The seeds of each stage and prompt are derived from it.
        model: the model to fine-tune: a Hub id, or a directory on disk or in a bucket.
        track: an experiment tracker for training metrics and the report's numbers. Not part of a fingerprint.
        on_code_change: what happens to stored results when your reward, loss or other plugin has been edited since:
            "stop" the job, "recompute" them, or "ignore" the edit because it does not affect them.
        notify: who is notified of the job's outcome. Not part of a fingerprint.
        budget: the job's spending limit for endpoints. Not part of a fingerprint.
    """

    name: str = Field(pattern=r"^[A-Za-z0-9][A-Za-z0-9._-]*$")
    runs_dir: str = "runs"
    seed: int = Field(default=0, ge=0)
    model: str
    track: TrackerOptions = Field(default={"kind": "none"}, validate_default=True)
    on_code_change: OnCodeChange = "stop"
    notify: NotifyOptions | None = None
    budget: Budget | None = None

    @field_validator("runs_dir")
    @classmethod
    def _is_a_place(cls, value: str) -> str:
        try:
            return str(as_place(value)) if is_url(value) else value
        except ConfigError as error:
            raise ValueError(str(error)) from None

    @property
    def root(self) -> Place:
        """The run's folder."""
        return as_place(self.runs_dir).expanduser().absolute() / self.name

    @property
    def sampling(self) -> SamplingOptions | None:
        """The block `sample`; None in a job that generates no responses."""
        return getattr(self, "sample", None)

    def to_yaml(self) -> str:
        """The resolved configuration, every default written out."""
        return settings_yaml(self.model_dump(mode="json", context=STORED))


class RunConfig(JobConfig):
    """Fine-tunes a policy. By default, `model` also generates the candidates and is the reference model.

    Attributes:
        source: where the training responses come from. "sampled" generates, scores, selects and pairs them. "given"
            reads responses or episodes from the dataset, and then scores, selects and pairs them alike. "direct"
            uses the dataset's responses and preferences. "targets" is supervised fine-tuning on its reference answers.
        reward: scores the responses. It is required to sample from the policy and to evaluate, and for a loss that
            reads rewards if the dataset has no scores. Responses of other models can be trained on without it.
        environment: the tools that the policy may call. With it, every sampled response is an episode.
        score: whether sampled candidates are scored: "needed", only where selection, pairing or the loss
            reads their rewards; or "always", for the report and for choosing beta later.
        select: which candidates are accepted, with `source: sampled`. If unset, `rejection` (RSO). With a verifier, it
            is `all` for a pairwise loss, and the best 4 correct responses for SFT. With the recipe's loss, or without
            a reward, it is `all`.
        pair: how accepted responses are paired, with `source: sampled`. If unset, `first_round`, or `right_wrong` with
            a verifier, or `none` if the loss uses no pairs.
        max_failed_fraction: a stage stops if more than this fraction of its rows fail.
        budget: the job's limits for endpoints, and for the time of its rounds. Not part of a fingerprint.
    """

    budget: RunBudget | None = None
    source: Literal["sampled", "given", "direct", "targets"] = "sampled"
    prompts: PromptOptions
    sample: SampleOptions = SampleOptions()
    reward: RewardOptions = Field(default=None, validate_default=True)
    score: Literal["needed", "always"] = "needed"
    chat: ChatOptions = ChatOptions()
    environment: EnvironmentOptions | None = None
    select: SelectionOptions = None
    pair: PairingOptions = None
    pair_limits: PairLimits = PairLimits()
    reference: ReferenceOptions = ReferenceOptions()
    train: TrainOptions = TrainOptions()
    evaluate: EvaluationOptions = EvaluationOptions()
    rounds: RoundOptions = RoundOptions()
    max_failed_fraction: float = Field(default=0.05, ge=0, le=1)
    compute: ComputeOptions = ComputeOptions()

    @model_validator(mode="before")
    @classmethod
    def _defaults_of_source(cls, data: Any) -> Any:
        """The default selection and pairing, where responses are sampled."""
        if isinstance(data, dict) and data.get("environment"):
            data = with_episode_defaults(data)
        if isinstance(data, dict) and data.get("source", "sampled") == "sampled":
            return data | default_method(data)
        if isinstance(data, dict) and data.get("source") == "given":
            compute = data.get("compute", {})
            is_open = isinstance(compute, dict) and compute.get("shard_size") is None
            if data.get("reward") is None and is_open:  # no model samples or scores
                data = data | {"compute": {"min_shard_size": 256, **compute}}
            return data | given_method(data)
        return data

    @field_validator("reward")
    @classmethod
    def _sampled_responses_are_scored(cls, reward: Any, info: ValidationInfo) -> Any:
        sample = info.data.get("sample")  # not there if it has a mistake of its own
        if reward is None and info.data.get("source") == "sampled" and sample and not sample.has_other_models:
            raise ValueError("is required")
        return reward

    @property
    def trains_on_own_samples(self) -> bool:
        """Whether the policy generates its candidates. It has much further to go to a teacher or to gold answers."""
        is_own = self.sample.model in (None, self.model) and not self.sample.resolved_sources
        return self.source == "sampled" and is_own

    @model_validator(mode="after")
    def _own_samples_have_an_adaptive_rate(self) -> RunConfig:
        if self.trains_on_own_samples:
            self.__dict__["train"] = self.train.with_adaptive_default()
        return self

    @model_validator(mode="after")
    def _fits_source(self) -> RunConfig:
        if not self.selects and (self.select or self.pair):
            raise ValueError(
                f"source '{self.source}' takes the data's responses as they are: remove select and pair, or "
                "set source: given"
            )
        if self.reward is None and (self.prompts.evaluation or self.train.choose):
            raise ValueError(
                "reward is required to evaluate; add one, or remove prompts.evaluation and train.choose, and give "
                "train.learning_rate one number"
            )
        if self.reference.source == "sampler":
            self._check_sampler_is_reference()
        if self.loss_reads_sampler:
            self._check_sampler_has_tokens()
        check_sampling(self.environment, self.sample)
        if self.environment and (self.sample.resolved_sources or self.sample.weaker_model):
            raise ValueError(
                "episodes are trained on their sampled tokens, so the policy must sample them on a local engine: "
                "remove sample.sources, sample.weaker_model or the endpoint. Another model's episodes are logs for "
                "source: given"
            )
        if self.environment and self.rounds.warm_up:
            raise ValueError(
                "rounds.warm_up would teach the final answers without their calls: remove it. To begin with SFT, train "
                "on logged episodes with source: given, and name that run as the model"
            )
        self._check_rounds()
        self._check_engines()
        check_engine_within("reward", self.reward, "compute.score", self.compute.score)
        for name, reward in self.evaluate.rewards.items():
            check_engine_within(f"evaluate.rewards.{name}", reward, "compute.score", self.compute.score)
        self._check_starts_as_reference()
        self._check_adapter_is_served()
        choose = self.train.choose
        if choose and not self.train.searches and self.prompts.validation is None:
            raise ValueError("train.choose compares checkpoints on held-out prompts: set prompts.validation")
        if self.evaluate.limits is not None and self.limits != self.evaluate.limits:
            raise ValueError("evaluate.limits and train.choose.limits differ: remove one of them")
        if self.evaluate.drift is None and self.train.stay_close:
            raise ValueError("train.stay_close needs ordinary prompts: set evaluate.drift: {}")
        if self.evaluate.drift is None and self.train.searches and self.limits.max_drift:
            raise ValueError(
                "the model is chosen under a limit on drift, which this run does not measure: set evaluate.drift: {}, "
                "or train.choose.limits.max_drift: null"
            )
        return self

    def _check_rounds(self) -> None:
        num, overrides = self.rounds.num, self.rounds.overrides
        if num != "auto" and len(overrides) > num:
            raise ValueError(f"rounds.overrides has {len(overrides)} entries for {num} rounds")
        if self.rounds.warm_up and self.source != "sampled":
            raise ValueError(
                f"the rounds after rounds.warm_up sample their responses: remove it, or source: {self.source}"
            )
        if self.reward is None and (num == "auto" or self.evaluate.validation):
            raise ValueError("reward is required to compare rounds: add one, or give rounds.num a number")
        if num == 1 and self.evaluate.validation and self.prompts.validation is None:
            raise ValueError(
                "evaluate.validation needs prompts.validation: set it, or remove evaluate.validation"
            )
        if num == "auto" and self.prompts.validation and self.prompts.validation == self.prompts.evaluation:
            raise ValueError(
                "prompts.validation and prompts.evaluation are the same, and the prompts that choose a round cannot "
                "give its verdict: remove prompts.validation, and training prompts are set aside"
            )
        if num == 1 and self.budget and (self.budget.hours or self.budget.gpu_hours):
            raise ValueError(
                "budget.hours and budget.gpu_hours bound a job of rounds: set rounds.num: auto, or remove them"
            )

    @property
    def selects(self) -> bool:
        """Whether the run has candidates, which it scores, selects and pairs."""
        return self.source in ("sampled", "given")

    @property
    def rewards(self) -> tuple[KindOptions, ...]:
        """The second opinions, and then the training reward. The first one decides between models."""
        return (*self.evaluate.rewards.values(), *filter(None, [self.reward]))

    @property
    def limits(self) -> LimitOptions:
        """What a model must keep to be called better."""
        own = (self.train.choose and self.train.choose.limits) or LimitOptions()
        return (self.evaluate.limits or own) if own.has_default_values else own

    @property
    def limits_key(self) -> str:
        """Where they are set."""
        return (
            "train.choose.limits"
            if self.train.searches
            and self.evaluate.limits is None
            and (self.train.validates or self.train.learning_rate == "auto")
            else "evaluate.limits"
        )

    @property
    def measures_drift(self) -> bool:
        """Whether the run has the stages for it: if it is evaluated or searches."""
        is_evaluated = self.prompts.evaluation or self.evaluate.benchmarks or self.train.searches
        return self.evaluate.drift is not None and bool(is_evaluated or self.evaluate.validation)

    @property
    def policy_engine(self) -> KindOptions:
        """The local engine on which the policy and its baseline answer held-out prompts; never an endpoint."""
        if self.evaluate.engine is not None:
            return self.evaluate.engine
        return SampleOptions().engine if is_endpoint(self.sample.engine) else self.sample.engine

    @property
    def policy_engine_key(self) -> str:
        """The setting that decides `policy_engine`."""
        is_own = self.evaluate.engine is not None or is_endpoint(self.sample.engine)
        return "evaluate.engine" if is_own else "sample.engine"

    def _check_engines(self) -> None:
        sample, compute, sources = self.sample, self.compute, self.sample.resolved_sources
        if not sources:
            check_engine("sample.engine", sample.engine, "compute.sample", compute.sample)
            check_room("sample", sample.engine, sample.max_tokens)
        is_compared = self.prompts.evaluation or self.train.choose or self.evaluate.validation
        if is_compared or self.evaluate.benchmarks or self.evaluate.engine or self.train.stay_close:
            check_engine(self.policy_engine_key, self.policy_engine, "compute.sample", compute.sample)
        if is_compared:
            check_room("sample", self.policy_engine, sample.max_tokens, self.policy_engine_key)
        for source in (source for source in sources if not source.is_endpoint):
            pool = compute.sources.get(source.name, compute.sample)
            check_engine(f"{source.key}.engine", source.engine, f"compute.sources.{source.name}", pool)
            check_room(source.key, source.engine, source.sampling.max_tokens)
        names = [source.name for source in sources]
        if self.source == "sampled" and (unknown := sorted(compute.sources.keys() - set(names))):
            raise ValueError(
                f"compute.sources names '{unknown[0]}', which is not in sample.sources: {', '.join(names) or 'none'}"
            )
        if not self.chat.thoughts and "keep" in (sample.thoughts, *(source.thoughts for source in sources)):
            raise ValueError("thoughts: keep needs the markers of chat.thoughts, which is null")

    def _check_starts_as_reference(self) -> None:
        """Weights of 4 bits are another policy than whole ones, which matters to a loss that reads the reference."""
        in_4_bits = self.train.adapter is not None and self.train.adapter.base == "4bit"
        if in_4_bits == (self.reference.precision == "4bit"):
            return
        if needs(build("loss", self.train.loss)).reference:
            raise ValueError(
                "the policy starts as its reference only if both have weights of the same kind: set "
                "reference.precision: 4bit with train.adapter.base: 4bit, and neither without the other"
            )

    def _check_adapter_is_served(self) -> None:
        """The trained policy must be one that the engine can sample from, where anything samples from it."""
        rounds, adapter = self.rounds, self.train.adapter
        is_sampled = self.prompts.evaluation or self.train.searches or self.evaluate.validation
        engines = {self.policy_engine_key: self.policy_engine} if is_sampled else {}
        if rounds.num != 1 and rounds.resample and self.sample.model is None:
            sources = self.sample.resolved_sources
            engines |= {f"{each.key}.engine": each.engine for each in sources if each.model_name is None}
            engines |= {} if sources else {"sample.engine": self.sample.engine}
        key = next((key for key, engine in engines.items() if engine.kind == "vllm"), None)
        if adapter is None or key is None:
            return
        if reason := why_not_served(adapter.rank, adapter.kind == "dora"):
            raise ValueError(
                f"vLLM cannot sample with an adapter of {reason}, as the trained policy would be: set {key}: "
                "transformers, or change train.adapter"
            )

    @property
    def loss_reads_sampler(self) -> bool:
        """Whether the loss reads the sampler's log-probability of each token."""
        return needs(build("loss", self.train.loss)).sampler

    def _check_sampler_has_tokens(self) -> None:
        obstacles = {
            f"source '{self.source}'": self.source != "sampled",
            "sample.sources or an endpoint": self.sample.resolved_sources,
            "sample.weaker_model": self.sample.weaker_model,
            "sample.structured_outputs": self.sample.structured_outputs,
        }
        if obstacle := next((name for name, is_set in obstacles.items() if is_set), None):
            raise ValueError(
                f"train.loss reads the sampler's log-probability of each token, which is not known with {obstacle}: "
                "remove that, or use another loss"
            )

    def _check_sampler_is_reference(self) -> None:
        if self.source != "sampled":
            raise ValueError(
                f"reference.source 'sampler' needs samples; source '{self.source}' is always recomputed, since its "
                "responses have no log-probabilities of this policy"
            )
        if self.sample.resolved_sources:
            raise ValueError(
                "reference.source 'sampler' needs the policy's own samples, and sample.sources or an endpoint answers: "
                "set reference.source: recompute"
            )
        if self.sample.structured_outputs is not None:
            raise ValueError(
                "sample.structured_outputs changes the sampler's log-probabilities: set reference.source: recompute"
            )
        if self.sample.weaker_model is not None:
            raise ValueError(
                "reference.source 'sampler' needs one sampling policy, and sample.weaker_model is another: set "
                "reference.source: recompute"
            )
        if (self.reference.model or self.model) != (self.sample.model or self.model):
            raise ValueError(
                "reference.source 'sampler' is the sampling policy; reference.model names another one"
            )
        rounds = self.rounds
        new_sampler = self.sample.model is None and rounds.resample
        new_reference = self.reference.model is None and rounds.reference == "previous"
        if rounds.num != 1 and new_sampler != new_reference:
            policy = {True: "the previous round's policy", False: "the first round's"}
            raise ValueError(
                f"reference.source 'sampler' is the sampling policy, but from round 2 on {policy[new_sampler]} "
                f"samples and {policy[new_reference]} is the reference: set reference.source: recompute, or let "
                "rounds.reference and rounds.resample agree (previous with true, original with false)"
            )

    @property
    def sources(self) -> tuple[PromptSource, ...]:
        """Every file or folder that rows are read from."""
        ordinary = self.evaluate.drift.prompts if self.evaluate.drift else None
        given = (self.prompts.train, self.prompts.validation, self.prompts.evaluation, ordinary)
        return tuple(source for source in given if source is not None)


def check_engine(key: str, engine: KindOptions, pool_key: str, pool: PoolOptions) -> None:
    """A local engine over several GPUs needs that many in its worker; engines that share one share its memory.

    Args:
        key, engine: the engine's block, or that of a reward that vLLM computes, and its name.
        pool_key, pool: that of its workers.

    Raises:
        ValueError: what to set to what.
    """
    if is_endpoint(engine):
        raise ValueError(
            f"{key} runs a model's weights, and '{engine.kind}' is an endpoint: use vllm or transformers. An endpoint "
            "can answer a run's training prompts (sample.engine), or judge (judge: {kind: openai})"
        )
    wanted = engine_needs(engine)
    gpus, size = pool.num_gpus, wanted.tensor_parallel_size or 1
    if gpus and size > 1 and gpus != size:
        raise ValueError(
            f"{key}.tensor_parallel_size is {size}, so each of its workers needs that many GPUs: "
            f"set {pool_key}.num_gpus to {size} (now {gpus:g})"
        )
    share = wanted.gpu_memory_utilization or 0.0
    if 0 < gpus < 1 and share > gpus:
        raise ValueError(
            f"{pool_key}.num_gpus is {gpus:g}, so workers share a GPU, but each engine takes {share:g} of its "
            f"memory: set {key}.gpu_memory_utilization to {gpus:g} or less"
        )


def check_room(key: str, engine: KindOptions, max_tokens: int, engine_key: str = "") -> None:
    """A response as long as it may be, and at least one token before it, must fit into the engine's sequences.

    Args:
        key, engine: the block that draws, such as "sample", and its engine.
        max_tokens: the block's, the limit of a response.
        engine_key: where the engine is set, if not in that block.

    Raises:
        ValueError: every prompt would be refused as too long.
    """
    longest, engine_key = engine_needs(engine).max_model_len, engine_key or f"{key}.engine"
    if longest is not None and max_tokens >= longest:
        raise ValueError(
            f"{key}.max_tokens is {max_tokens}, and {engine_key}.max_model_len is {longest}, for prompt and response "
            f"together: no prompt would fit. Lower {key}.max_tokens, or raise {engine_key}.max_model_len"
        )


def check_engine_within(key: str, options: KindOptions | None, pool_key: str, pool: PoolOptions) -> None:
    """`check_engine` for the engine of a reward or a judge, if it runs on one."""
    if (engine := engine_within(options)) is not None:
        check_engine(key if engine is options else f"{key}.engine", engine, pool_key, pool)
