"""The configuration of `rayflow train-reward`: preferences in, a reward model out."""

from __future__ import annotations

from typing import Any, Literal

from pydantic import Field, field_validator, model_validator

from rayflow.config.run import ComputeOptions, JobConfig
from rayflow.core.options import Options
from rayflow.models.chat.template import ChatOptions
from rayflow.sources.options import PromptSource
from rayflow.training.options import TrainOptions

LOSSES = {"classifier": "bradley_terry", "ranker": "cross_entropy"}
"""The loss that each kind is trained with."""


class PreferenceOptions(Options):
    """Preference pairs for training and for evaluation.

    Attributes:
        train: a preference dataset, in any layout that has responses and preferences, or a rated log.
        evaluation: a held-out preference dataset. Its prompts are dropped from the training data.
        holdout_fraction: the fraction of the training prompts to hold out instead of `evaluation`; 0.1 if both are
            unset. All pairs of a prompt stay in the same split.
    """

    train: PromptSource
    evaluation: PromptSource | None = None
    holdout_fraction: float | None = Field(default=None, gt=0, lt=1)

    @model_validator(mode="before")
    @classmethod
    def _hold_out(cls, data: Any) -> Any:
        """A tenth of the prompts, where nothing else is said."""
        if isinstance(data, dict) and data.get("evaluation") is None and data.get("holdout_fraction") is None:
            data = {**data, "holdout_fraction": 0.1}
        return data

    @model_validator(mode="after")
    def _one_way(self) -> PreferenceOptions:
        if self.evaluation is not None and self.holdout_fraction is not None:
            raise ValueError("evaluation and holdout_fraction are two ways to hold pairs out: give one")
        return self


class QualityOptions(Options):
    """The evaluation of the trained reward model on the held-out pairs.

    Attributes:
        num_bins: bins of the predicted probability, for the calibration error and the reliability diagram.
        confidence: the confidence level of the bootstrap interval over prompts.
        num_resamples: the number of bootstrap resamples.
    """

    num_bins: int = Field(default=10, gt=1)
    confidence: float = Field(default=0.95, gt=0, lt=1)
    num_resamples: int = Field(default=10_000, gt=0)


class RewardComputeOptions(ComputeOptions):
    """Workers and hardware, as for a run. The pools `encode`, `train` and `score` are used.

    Attributes:
        min_shard_size: rows per shard of a small job, where `shard_size` is unset. Rows are quick here, so shards are
            larger than a run's.
    """

    min_shard_size: int = Field(default=256, gt=0)


class RewardConfig(JobConfig):
    """Trains a reward model on preference pairs.

    Attributes:
        model: the base model: a Hub id, or a directory on disk or in a bucket. It is a decoder-only language model, an
            encoder such as MiniLM or DeBERTa, or for a ranker also T5.
        kind: "classifier" scores one response with a head on the model (Bradley-Terry). "ranker" reads two responses
            and picks the better one (RSO's pairwise ranker).
        chat: only `chat.thoughts` applies. It separates reasoning traces from answers, and the model is trained on
            the answers.
        train: as for a policy, without `adapter` and `choose`. The loss follows from `kind`.
        max_failed_fraction: a stage stops if more than this fraction of its rows fail.
    """

    kind: Literal["classifier", "ranker"]
    data: PreferenceOptions
    chat: ChatOptions = ChatOptions()
    train: TrainOptions = Field(default={}, validate_default=True)
    evaluate: QualityOptions = QualityOptions()
    max_failed_fraction: float = Field(default=0.05, ge=0, le=1)
    compute: RewardComputeOptions = RewardComputeOptions()

    @model_validator(mode="before")
    @classmethod
    def _loss_of_kind(cls, data: Any) -> Any:
        """The loss need not be named: there is one for each kind."""
        if isinstance(data, dict) and data.get("kind") in LOSSES:
            train = data.get("train") or {}
            if isinstance(train, dict):
                data = {**data, "train": {"loss": {"kind": LOSSES[data["kind"]]}, **train}}
        return data

    @field_validator("chat")
    @classmethod
    def _has_thoughts_alone(cls, chat: ChatOptions) -> ChatOptions:
        if chat.system is not None or chat.template_kwargs:
            raise ValueError("only 'thoughts' applies to a reward model: remove system and template_kwargs")
        return chat

    @model_validator(mode="after")
    def _fits_kind(self) -> RewardConfig:
        if self.train.loss.kind != LOSSES[self.kind]:
            raise ValueError(f"a {self.kind} is trained with {LOSSES[self.kind]}: remove train.loss")
        if self.train.choose is not None:
            raise ValueError(
                "train.choose compares policies, not reward models: remove it, and give one learning_rate"
            )
        if self.train.stay_close:
            raise ValueError("train.stay_close is for policies: remove it")
        if self.train.adapter is not None:
            raise ValueError("train.adapter is for policies: a reward model is fully fine-tuned. Remove it")
        return self

    @property
    def sources(self) -> tuple[PromptSource, ...]:
        """Every file or folder that rows are read from."""
        return tuple(source for source in (self.data.train, self.data.evaluation) if source is not None)
