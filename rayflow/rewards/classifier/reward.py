"""A reward model: a transformers sequence classifier whose raw logit is the reward.

Row in: a prompt with its responses. Row out: one logit per response, no sigmoid.
"""

from __future__ import annotations

import threading
from collections.abc import Mapping, Sequence
from functools import cached_property
from importlib.util import find_spec
from typing import Annotated, Any, ClassVar, Literal

import numpy as np
from pydantic import Field, field_validator, model_validator

from rayflow.core.options import KindOptions
from rayflow.core.rows import Prompt
from rayflow.errors import ConfigError, DataError, RewardError, StageError
from rayflow.models.fused_layers import fuse_layers
from rayflow.models.loading import classifier_config, load_sequence_classifier
from rayflow.models.prefix_sharing import why_not_shared
from rayflow.models.resolve import base_of, config_path, loadable, resolve_model
from rayflow.rewards.base import PointwiseOptions
from rayflow.rewards.classifier.head import classifier_labels, label_index, require_classifier
from rayflow.rewards.classifier.input_encoder import Encoded, InputEncoder, Pooling, Truncation
from rayflow.rewards.classifier.input_format import InputFormat, detect_format, is_decoder
from rayflow.rewards.classifier.transformers_scorer import TransformersScorer
from rayflow.rewards.classifier.vllm_scorer import VllmScorer, vllm_serves, why_not_served
from rayflow.rewards.models import Dtype, checked_max_length, load_config, load_weights, stored_dtype

Key = tuple[str, str, bool]
"""A prompt's id, a response, and whether that has ended."""
_TOKENIZING = threading.Lock()
"""A fast tokenizer's truncation is shared state."""


class ClassifierReward:
    """Scores one prompt's responses together.

    Decoders of the families for which it is shown to be exact (`models.prefix_sharing`) read the prompt once, and the
    score is the head's value at each response's last token. Other models read each text whole, sorted by
    length into padded batches, or, with `backend: vllm`, in vLLM's pooling runner with its prefix cache.

    The model gets prompt and response in the format that it was trained on (`input_format`).
    """

    class Config(PointwiseOptions):
        """A reward model: a sequence classifier that gives each response a scalar score.

        Attributes:
            model: directory or Hub id of an AutoModelForSequenceClassification checkpoint or adapter, in safetensors.
                An adapter must include its head (`task_type="SEQ_CLS"`).
            dtype: dtype of the weights and the forward pass; "auto" uses the checkpoint's dtype.
            device: the PyTorch device; "auto" uses a GPU if there is one. The vLLM backend requires "auto".
            backend: what runs the model. "auto" is transformers, except on CPU for decoders whose prompt transformers
                cannot share between responses: there it is vLLM. Adapters and DeBERTa models need transformers.
            gpu_memory_utilization: fraction of GPU memory that the vLLM backend may use.
            batch_tokens: tokens per forward pass, including padding. A shared prompt counts once. Lower it if
                scoring runs out of memory. On a CPU, transformers gets at most 1,536.
            max_length: maximum input length in tokens. If unset, the model's own limit. A longer input fails its
                prompt, unless `truncation` is set. Before sampling, a warning counts the prompts that would be too
                long with a response of `sample.max_tokens`.
            label: name or index of the logit to use as the reward. Required for a model with several labels.
            input_format: how prompt and response are given to the model: "chat", "pair", "text", "response" or
                "policy". "auto" infers it from the model's files.
            chat_template: a Jinja chat template that replaces the tokenizer's.
            truncation: how to truncate a "pair" input that is too long. "prompt" drops the start of the prompt and
                keeps the full response; "longest_first" drops the end of the longer text, as transformers does.
            pooling: where a decoder's score is read if the input ends with its padding token: at that "last_token",
                or at the "last_non_padding" token, as transformers does.
        """

        # And `model`: its content is in the stage's fingerprint, so that where it lies does not matter.
        HARDWARE: ClassVar[frozenset[str]] = frozenset(
            {"device", "batch_tokens", "backend", "gpu_memory_utilization", "model"}
        )

        kind: str = "classifier"
        model: str = Field(min_length=1)
        dtype: Dtype = "auto"
        device: str = "auto"
        backend: Literal["auto", "transformers", "vllm"] = "auto"
        gpu_memory_utilization: float = Field(default=0.9, gt=0, le=1)
        batch_tokens: int = Field(default=16384, gt=0)
        max_length: int | None = Field(default=None, gt=0)
        label: Annotated[int, Field(ge=0)] | str | None = Field(default=None, union_mode="left_to_right")
        input_format: Literal["auto", InputFormat] = "auto"
        chat_template: str | None = Field(default=None, min_length=1)
        truncation: Truncation = None
        pooling: Pooling = "last_token"

        @field_validator("label", mode="before")
        @classmethod
        def _label_is_no_boolean(cls, label: Any) -> Any:
            if isinstance(label, bool):
                raise ValueError("YAML reads this name as a boolean: put it in quotes, or give the index")
            return label

        @model_validator(mode="after")
        def _vllm_has_its_device(self) -> ClassifierReward.Config:
            if self.backend == "vllm" and self.device != "auto":
                raise ValueError("backend vllm uses the device that vLLM was built for: leave device at auto")
            return self

        @property
        def engine(self) -> KindOptions | None:
            """These settings are an engine's where vLLM computes (see `engines.base.engine_within`)."""
            return self if self.backend == "vllm" else None

    reads_cut = True

    def __init__(self, options: Config) -> None:
        self.options = options
        self._scorer: TransformersScorer | VllmScorer | None = None
        self._label = 0
        self.prefetched: dict[Key, float] = {}

    @property
    def models(self) -> tuple[str, ...]:
        """The one model, whose content belongs to the stage's fingerprint."""
        return (resolve_model(self.options.model),)

    def check(self, settings: Mapping[str, Any]) -> None:
        """Refuse a model by its config.json, before anything else of it is read.

        Raises:
            ModelError: it is no sequence classifier.
            ConfigError: `label` must be named, or is not there.
        """
        model = self.options.model
        if base_of(model) is not None:  # the labels are those of the adapter's head
            settings = classifier_config(model).to_dict()
        require_classifier(model, settings)
        label_index(model, classifier_labels(settings), self.options.label)

    @cached_property
    def is_inspectable(self) -> bool:
        """Whether `encoder` can be loaded in this process. Workers may reach a Hub that the driver does not."""
        return find_spec("transformers") is not None and config_path(self.options.model) is not None

    @cached_property
    def encoder(self) -> InputEncoder:
        """The model's configuration and tokenizer with its input format; no weights are loaded.

        Raises:
            ModelError: the directory cannot be used, or holds no trained sequence classifier.
            ConfigError: a setting does not fit the model.
            MissingPackageError: transformers is not installed.
        """
        options = self.options
        config, tokenizer = load_config(options.model, "classifier")
        require_classifier(options.model, config.to_dict())
        if options.chat_template is not None:
            tokenizer.chat_template = options.chat_template
        name = options.input_format
        if name == "auto":
            name = "chat" if options.chat_template else detect_format(config, tokenizer).name
        max_length = checked_max_length(options.model, config, tokenizer, options.max_length)
        encoder = InputEncoder(config, tokenizer, name, max_length, options.truncation, options.pooling)
        _check_settings(options, encoder)
        return encoder

    def check_row(self, prompt: Prompt) -> None:
        """Raise `RewardError` for a prompt that the chat template refuses, or that leaves no room for a response."""
        if not self.is_inspectable:
            return
        try:
            self.encoder.encode(prompt, [("a", True)])
        except DataError as error:
            raise RewardError(f"reward model '{self.options.model}': {error}") from error

    def setup(self) -> None:
        """Load the model and its tokenizer; what can be refused by its config alone is refused first.

        Raises:
            ModelError: the folder cannot be used, or holds no trained sequence classifier.
            ConfigError: a setting does not fit the model.
            MissingPackageError: torch or transformers is not installed.
        """
        options, config, max_length = self.options, self.encoder.config, self.encoder.max_length
        self._label = label_index(options.model, config.id2label, options.label)
        if chosen_backend(config, options, max_length) == "vllm":
            self._scorer = VllmScorer(
                loadable(options.model),
                stored_dtype(config, options.dtype),
                max_length,
                options.gpu_memory_utilization,
                options.max_length is None,
                is_decoder(config),
            )
            return
        model = load_weights(load_sequence_classifier, options.model, options.dtype, options.device)
        fuse_layers(model)
        shared = why_not_shared(config, max_length) is None
        if shared:  # the families that tests cover
            from rayflow.models.packed_weights import pack_weights

            pack_weights(model)
        self._scorer = TransformersScorer(
            model, self.encoder.tokenizer.pad_token_id, options.batch_tokens, shared
        )

    def close(self) -> None:
        """Free the model, and end vLLM's process where there is one."""
        if self._scorer is not None:
            self._scorer.close()
        self._scorer = None

    def score(self, prompt: Prompt, responses: Sequence[str], cut: np.ndarray | None = None) -> np.ndarray:
        """Rewards of one prompt's candidates: [n] float64, the raw logits; `cut` as in `base.scored`.

        Raises:
            RewardError: a conversation is longer than the limit, or the accelerator's memory is too small.
            DataError: the prompt or a response cannot be encoded (see `models.chat.template`).
        """
        if not responses:
            return np.empty(0, dtype=np.float64)
        if self._scorer is None:
            raise StageError("The reward model is closed, or was not set up.")
        # Low temperatures repeat themselves: each text is read once, with its end and without.
        ended = [True] * len(responses) if cut is None else (~np.asarray(cut, bool)).tolist()
        answers = list(zip(responses, ended, strict=True))
        keys, scores = [(prompt.prompt_id, *answer) for answer in answers], self.prefetched
        if not all(key in scores for key in keys):
            scores = self.score_groups([self.tokenize(prompt, answers)])
        return np.array([scores[key] for key in keys])

    def tokenize(self, prompt: Prompt, answers: Sequence[tuple[str, bool]]) -> tuple[list[Key], Encoded]:
        """One prompt's distinct responses, for `score_groups`."""
        distinct = list(dict.fromkeys(answers))
        with _TOKENIZING:
            return [(prompt.prompt_id, *each) for each in distinct], self.encoder.encode(prompt, distinct)

    def score_groups(self, groups: Sequence[tuple[list[Key], Encoded]]) -> dict[Key, float]:
        """The rewards of several prompts' responses."""
        assert self._scorer is not None
        if not isinstance(self._scorer, TransformersScorer):
            logits = np.concatenate(
                [self._scorer.logits(each.input_ids, each.token_type_ids) for _, each in groups]
            )
        else:
            sequences = [ids for _, each in groups for ids in each.input_ids]
            types = [ids for _, each in groups for ids in each.token_type_ids or ()]
            logits = self._scorer.logits(sequences, types or None, [len(keys) for keys, _ in groups])
        return dict(
            zip((key for keys, _ in groups for key in keys), logits[:, self._label].tolist(), strict=True)
        )


def _check_settings(options: ClassifierReward.Config, encoder: InputEncoder) -> None:
    """Raise `ConfigError` for a setting that cannot work with this model, or would change nothing."""
    model = f"reward model '{options.model}'"
    if encoder.format == "chat" and not encoder.tokenizer.chat_template:
        raise ConfigError(
            f"input_format: chat, but {model} has no chat template. Set the reward's chat_template to the one that "
            "it was trained with, or choose another input_format."
        )
    if options.chat_template is not None and encoder.format != "chat":
        raise ConfigError(
            f"chat_template is for input_format: chat, not {encoder.format}. Remove one of them."
        )
    if options.truncation is not None and encoder.format != "pair":
        raise ConfigError(
            f"truncation is for a pair of texts, and {model} has input_format: {encoder.format}. Remove it."
        )
    if options.pooling != "last_token" and not is_decoder(encoder.config):
        raise ConfigError(f"pooling is for decoders, and {model} is an encoder. Remove it.")
    is_adapter = base_of(options.model) is not None
    if options.backend == "vllm" and (
        reason := why_not_served(encoder.config, is_adapter, encoder.has_token_types)
    ):
        raise ConfigError(f"backend: vllm cannot score with {model}: {reason}. Set backend to transformers.")


def chosen_backend(
    config: Any, options: ClassifierReward.Config, longest: int
) -> Literal["transformers", "vllm"]:
    """What computes. Under "auto", on CPU, it is vLLM for decoders that transformers would read text by text.

    A family that reads the prompt once in transformers needs no second process and no cache, and an encoder has
    no prefix to share. On a GPU an engine takes most of the memory, which whoever gave it out must know: there
    "auto" is transformers. `tests/benchmarks/score.py --vllm` measures both.

    Args:
        config: the model's transformers configuration.
        options: the reward's.
        longest: tokens of the longest conversation that may come.
    """
    import torch

    if options.backend != "auto":
        return options.backend
    placed = options.device != "auto" or torch.cuda.is_available()
    if placed or why_not_shared(config, longest) is None or not vllm_serves(config):
        return "transformers"
    return "vllm" if base_of(options.model) is None else "transformers"
