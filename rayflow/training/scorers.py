"""What a job trains, as a module from a batch to one number per response: a policy, or a reward model.

A policy gives log-probabilities of whole responses. The vocabulary projection is the largest tensor of a
step, so it is computed for the positions that predict a response token only, a chunk at a time, and
recomputed in the backward pass. A reward model gives the value of its head at a response's last token, which
has read the prompt and all of the response; an encoder uses its own head. Everything else of training, from
the groups to the checkpoints, is the same for all.
"""

from __future__ import annotations

import inspect
import math
from typing import TYPE_CHECKING, Any

import torch
from torch import nn

from rayflow.core.seeds import derive
from rayflow.errors import ModelError
from rayflow.models.chat.template import PAIR_ENCODING, POLICY_ENCODING, RANKER_ENCODING
from rayflow.models.device_map import disable_cudnn_attention
from rayflow.models.encoder_decoder import response_logits
from rayflow.models.fused_layers import fuse_layers, set_fused_layers
from rayflow.models.loading import (
    Precision,
    disable_dropout,
    has_token_types,
    is_encoder,
    load_classifier,
    load_model,
    load_new_ranker,
    ranker_form,
)
from rayflow.models.rankers import encoder_log_odds, first_logits
from rayflow.models.resolve import load_tokenizer, read_config
from rayflow.training.adapters import add_adapter, check_start, is_adapted
from rayflow.training.heads import chunked_logprobs, head_logits, token_logprobs
from rayflow.training.kl import token_kl, top_logprobs
from rayflow.training.lean_layers import lean_layers
from rayflow.training.pack import has_plain_head

if TYPE_CHECKING:
    from rayflow.training.job import TrainJob
    from rayflow.training.pack import Batch


_NEW_PAD = "<|rayflow_pad|>"


class ResponseScorer(nn.Module):
    """A causal language model as a module from a batch to its responses' log-probabilities.

    A module of its own, because DeepSpeed must see the whole forward pass, loss head included.

    Args:
        model: a transformers causal language model.
    """

    def __init__(self, model: nn.Module) -> None:
        super().__init__()
        self.model = model

    def forward(self, batch: Batch) -> torch.Tensor:
        """Summed log-probabilities of the responses: [m] float32, nats, EOS included, prompt excluded.

        For a batch with the starting model's distributions it is the summed KL. See also `Batch.gives_top_tokens`.
        """
        if batch.gives_top_tokens:
            token_ids, logprobs = top_logprobs(self.logits(batch))
            return torch.cat([token_ids.float(), logprobs], dim=1)
        if batch.top_token_ids is not None and batch.top_logprobs is not None:
            return token_kl(self.logits(batch), batch.top_token_ids, batch.top_logprobs).sum()
        return response_logprobs(self.model, batch)

    def logits(self, batch: Batch) -> torch.Tensor:
        """[n, vocabulary], before each response token."""
        if not has_plain_head(self.model.config):
            return _own_logits(self.model, batch)
        # The same modules as in any other pass: ZeRO-3 prefetches only while their order stays.
        return head_logits(self.model, _predicting_states(self.model, batch))

    def tokenizer(self, source: str) -> Any:
        """What is saved beside the model: the tokenizer as `source` has it."""
        return load_tokenizer(source)


def response_logprobs(model: Any, batch: Batch) -> torch.Tensor:
    """log pi(response | prompt) of every response of a batch.

    Args:
        model: a transformers causal language model.
        batch: see `pack.pack`; on the model's device, or the first of several.

    Returns:
        [m] float32, nats: the sum over the response's tokens, computed with float32 softmax. With
        `batch.by_token`, [n]: the terms of these sums.
    """
    if not has_plain_head(model.config):
        tokens = token_logprobs(_own_logits(model, batch), batch.targets)
    else:
        tokens = chunked_logprobs(model, _predicting_states(model, batch), batch.targets, batch.head_chunks)
    if batch.by_token:
        return tokens
    total = tokens.new_zeros(len(batch.num_tokens))
    return total.index_add(0, batch.owners.to(tokens.device), tokens)


def _predicting_states(model: Any, batch: Batch) -> torch.Tensor:
    """[n, hidden], before each response token."""
    hidden = _hidden_states(model, batch)
    return hidden.index_select(0, batch.predictors.to(hidden.device))


def _hidden_states(model: Any, batch: Batch) -> torch.Tensor:
    """[b * t, hidden], after the last norm."""
    with lean_layers(model, batch.input_ids.device):
        return model.base_model(**batch.inputs(model)).last_hidden_state.flatten(0, 1)


def _own_logits(model: Any, batch: Batch) -> torch.Tensor:
    """[n, vocabulary]: what the model itself says before each response token.

    They exist from the first column in which any row of the batch predicts a response token.
    """
    if model.config.is_encoder_decoder:
        assert batch.attention_mask is not None
        return response_logits(model, batch.input_ids, batch.attention_mask, batch.num_tokens)
    width = batch.input_ids.shape[1]
    rows, columns = batch.predictors // width, batch.predictors % width
    if "logits_to_keep" not in inspect.signature(model.forward).parameters:
        return model(**batch.inputs(model)).logits[rows, columns]
    # Not a tensor of columns: accelerate would move it to the first GPU, and it indexes states on the last.
    first = int(columns.min()) if len(columns) else width - 1
    return model(**batch.inputs(model), logits_to_keep=width - first).logits[rows, columns - first]


class RewardScorer(nn.Module):
    """A sequence classifier with one label as a module from a batch to its responses' scores.

    Args:
        model: see `load_reward_model`.
    """

    def __init__(self, model: nn.Module) -> None:
        super().__init__()
        self.model = model

    def forward(self, batch: Batch) -> torch.Tensor:
        """The head's value at the last token of each response: [m] float32."""
        hidden = _hidden_states(self.model, batch)
        return self.model.score(hidden.index_select(0, batch.ends))[:, 0].float()

    def tokenizer(self, source: str) -> Any:
        """What is saved beside the model: `source`'s tokenizer with a pad token of its own."""
        return reward_tokenizer(source)


class EncoderScorer(RewardScorer):
    """An encoder with one label. A group's prompt is the first text of each pair, with its special tokens."""

    def __init__(self, model: Any) -> None:
        super().__init__(model)
        self._has_token_types = has_token_types(model.config, load_tokenizer(model.name_or_path))

    def forward(self, batch: Batch) -> torch.Tensor:
        """The logit of each padded row: [m] float32."""
        mask = batch.attention_mask
        assert mask is not None
        # RoBERTa counts positions by the pad token, and not by the mask.
        pad = getattr(self.model.config, "pad_token_id", None) or 0
        inputs = {"input_ids": batch.input_ids.masked_fill(mask == 0, pad), "attention_mask": mask}
        if self._has_token_types:
            prompt_lengths = mask.sum(dim=1) - batch.num_tokens
            inputs["token_type_ids"] = (batch.position_ids >= prompt_lengths[:, None]).long()
        return self.model(**inputs).logits[:, 0].float()

    def tokenizer(self, source: str) -> Any:
        """What is saved beside the model: the tokenizer as `source` has it."""
        return load_tokenizer(source)


class RankerScorer(ResponseScorer):
    """A ranker with an encoder. A group's prompt is the comparison, and its response is the label."""

    def __init__(self, model: Any) -> None:
        super().__init__(model)
        self._form, self._tokenizer = ranker_form(model.config), load_tokenizer(model.name_or_path)

    def forward(self, batch: Batch) -> torch.Tensor:
        """The log-probability of each padded row's label: [m] float32."""
        assert batch.attention_mask is not None
        # The shifted mask hides each row's last token, which is the label.
        ids, mask = batch.input_ids[:, :-1], batch.attention_mask[:, 1:]
        if self._form == "seq2seq":
            return token_logprobs(first_logits(self.model, ids, mask), batch.targets)
        odds = encoder_log_odds(self.model, self._tokenizer, ids, mask)
        return nn.functional.logsigmoid(torch.where(batch.targets == 0, odds, -odds))


def load_encoder(model: str, precision: Precision, seed: int) -> nn.Module:
    """An encoder with one label, on the CPU. A missing head is initialized alike on every worker."""
    with torch.random.fork_rng(devices=[]):
        torch.default_generator.manual_seed(derive(seed, "reward head"))
        made = load_classifier(model, precision)[0]
    setattr(made.config, *PAIR_ENCODING)
    return made


def load_reward_model(model: str, precision: Precision, seed: int) -> nn.Module:
    """A sequence classifier with one label, on the CPU; a model that is none yet gets a new head.

    The new head is drawn from a normal distribution with variance 1 / (hidden size + 1): scores of order one,
    and the same head on every worker.

    Args:
        model: local folder or hub id of a causal language model, or of a classifier with one label.
        precision: of the weights.
        seed: of the new head.

    Raises:
        ModelError: it cannot be loaded, or has no head that can be read at any token.

    Source:
        Learning to summarize from human feedback (arXiv:2009.01325) appendix B.1, for the head's variance.
    """
    made, missing = load_classifier(model, precision)
    head = getattr(made, "score", None)
    if not isinstance(head, nn.Linear) or missing - {"score.weight"}:
        raise ModelError(
            f"Model '{model}' ({made.config.model_type}) cannot become a reward model: it needs a decoder-only "
            "language model whose transformers sequence classifier has one linear head, 'score'."
        )
    if missing:
        generator = torch.Generator().manual_seed(derive(seed, "reward head"))
        drawn = torch.randn(head.weight.shape, generator=generator) / math.sqrt(head.in_features + 1)
        head.weight.data.copy_(drawn)
    tokenizer = reward_tokenizer(model)
    if len(tokenizer) > made.get_input_embeddings().num_embeddings:
        made.resize_token_embeddings(len(tokenizer), mean_resizing=False)
    made.config.pad_token_id = tokenizer.pad_token_id
    setattr(made.config, *POLICY_ENCODING)
    return made


def reward_tokenizer(source: str) -> Any:
    """The tokenizer of `source`, padding with a token that never ends a response.

    transformers' own head reads the rightmost token that is not the pad token. Many language models pad with
    the token that ends a response, and would be read one token too early.
    """
    tokenizer = load_tokenizer(source)
    specials = (token.content for _, token in sorted(tokenizer.added_tokens_decoder.items()) if token.special)
    used = (tokenizer.eos_token, tokenizer.bos_token, None)
    template = str(tokenizer.chat_template or "")
    free = (
        token
        for token in (tokenizer.pad_token, tokenizer.unk_token, *specials)
        if token not in used and token not in template
    )
    tokenizer.add_special_tokens({"pad_token": next(free, _NEW_PAD)})
    return tokenizer


def build_scorer(job: TrainJob) -> ResponseScorer | RewardScorer:
    """The module from a batch to one number per response, [m] float32, that the job's objective asks for.

    Ready for training: on the CPU, without dropout.

    Raises:
        ModelError: the model cannot be loaded, or does not fit the objective.
    """
    options = job.options
    disable_cudnn_attention()
    scorer: ResponseScorer | RewardScorer
    if job.objective == "reward" and is_encoder(read_config(job.model_path)):
        scorer = EncoderScorer(load_encoder(job.model_path, job.precision, job.seed))
    elif job.objective == "reward":
        scorer = RewardScorer(load_reward_model(job.model_path, job.precision, job.seed))
    elif job.objective == "ranker" and ranker_form(read_config(job.model_path)) != "causal":
        with torch.random.fork_rng(devices=[]):
            torch.default_generator.manual_seed(derive(job.seed, "reward head"))
            scorer = RankerScorer(load_new_ranker(job.model_path, job.precision))
    else:
        scorer = ResponseScorer(_policy(job))
    if job.objective == "ranker":
        setattr(scorer.model.config, *RANKER_ENCODING)
    set_fused_layers(job.fused_layers)
    fuse_layers(scorer.model)
    scorer.train()
    disable_dropout(scorer.model)
    if options.gradient_checkpointing:
        scorer.model.gradient_checkpointing_enable(gradient_checkpointing_kwargs={"use_reentrant": False})
    return scorer


def _policy(job: TrainJob) -> nn.Module:
    """The language model that is trained, with the adapter that it is trained by, if the job asks for one.

    Raises:
        ModelError: it cannot be loaded, or not be trained so (see `adapters.check_start`).
    """
    source, adapter = job.model_path, job.options.adapter
    check_start(source, adapter, read_config(source).to_dict())
    in_4_bits = adapter is not None and adapter.base == "4bit"
    model = load_model(source, "4bit" if in_4_bits else job.options.precision, trainable=True)
    if adapter is not None and not is_adapted(model):
        add_adapter(model, source, adapter, job.seed)
    return model
