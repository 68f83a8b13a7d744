"""A pairwise ranker: a model that reads two responses and picks the better one (see `models.rankers`).

Row in: a prompt with its responses. Row out: probabilities for pairs of them, or one reward each: every
candidate is then compared with one of its siblings, in n - 1 comparisons (Eq 7).

Each pair is compared in both orders. A label uses the mean of the two probabilities, and a reward the mean of the two
log-odds. Training pairs are labelled by new comparisons, in the pool `compute.label`. If no stage needs rewards, as
with RAFT by tournament or a tournament of the first k candidates, scoring is skipped, which halves the comparisons.

Source: RSO, arXiv:2309.06657, section 3.3; SLiC-HF, arXiv:2305.10425.
"""

from __future__ import annotations

import copy
from collections.abc import Mapping, Sequence
from typing import Any, ClassVar

import numpy as np
from pydantic import Field, field_validator

from rayflow.core.options import KindOptions
from rayflow.core.rows import Prompt
from rayflow.core.seeds import rng
from rayflow.core.stats import logit, sigmoid
from rayflow.errors import ModelError, RewardError
from rayflow.models.chat.ranker_prompt import LETTERS, RankerPrompt, compiled_template
from rayflow.models.chat.template import RANKER_ENCODING
from rayflow.models.loading import load_ranker
from rayflow.models.prefix_sharing import common_prefix
from rayflow.models.rankers import encoder_log_odds, first_logits
from rayflow.models.resolve import resolve_model
from rayflow.rewards.base import ByOrder
from rayflow.rewards.models import Dtype, batches, checked_max_length, load_config, load_weights


class PairwiseOptions(KindOptions):
    """Settings of every pairwise reward, which compares two responses.

    Attributes:
        eps: probabilities are clipped to [eps, 1 - eps], which bounds rewards at +-log((1 - eps) / eps).
        seed: seed for choosing the candidate that a prompt's other candidates are compared with.
    """

    eps: float = Field(default=1e-6, gt=0, lt=0.5)
    seed: int = Field(default=0, ge=0)


class Pairwise:
    """Base of a pairwise reward: define `judge`, and get `compare` and `score`.

    Attributes:
        num_comparisons: pairs that were asked about so far.
    """

    pairwise: ClassVar[bool] = True

    def __init__(self, options: Any) -> None:
        self.options = options
        self.num_comparisons = 0

    def judge(self, prompt: Prompt, responses: Sequence[str], pairs: np.ndarray) -> np.ndarray:
        """Probabilities that the first of each pair is better: [p] float64 in [0, 1], for pairs [p, 2]."""
        raise NotImplementedError(f"{type(self).__name__} must define judge")

    def compare(self, prompt: Prompt, responses: Sequence[str], pairs: np.ndarray) -> np.ndarray:
        """`judge`, counted and clipped (see `rewards.base.PairwiseReward`); equal texts are exactly even."""
        pairs, differ = self._asked(responses, pairs)
        found = np.full(len(pairs), 0.5)
        if differ.any():
            found[differ] = self._clipped(self.judge(prompt, responses, pairs[differ]))
        return found

    def _asked(self, responses: Sequence[str], pairs: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
        """The pairs [p, 2], counted, and [p] bool which of them have two texts to judge."""
        pairs = np.asarray(pairs).reshape(-1, 2)
        self.num_comparisons += len(pairs)
        return pairs, np.array([responses[i] != responses[j] for i, j in pairs], dtype=bool)

    def _clipped(self, judged: np.ndarray) -> np.ndarray:
        return np.clip(judged, self.options.eps, 1 - self.options.eps)

    def score(self, prompt: Prompt, responses: Sequence[str]) -> np.ndarray:
        """r(y) = logit(probability that y is better than y_b), r(y_b) = 0, for one random candidate y_b.

        The candidates are samples of the SFT policy, so one of them drawn at random, by the prompt's own
        seed, is the random SFT decode that the paper asks for. Were the preferences exactly Bradley-Terry,
        another y_b would shift all rewards of the prompt alike, and no selection by them would change.

        Returns:
            [n] float64.
        """
        rewards, pairs = np.zeros(len(responses)), self._against_one(prompt, len(responses))
        if len(pairs):
            rewards[pairs[:, 0]] = logit(self.compare(prompt, responses, pairs))
        return rewards

    def _against_one(self, prompt: Prompt, n: int) -> np.ndarray:
        """[n - 1, 2]: all candidates but one, each with that one."""
        if n < 2:
            return np.empty((0, 2), np.int64)
        baseline = int(rng(self.options.seed, "baseline", prompt.prompt_id).integers(n))
        others = np.delete(np.arange(n), baseline)
        return np.stack([others, np.full(n - 1, baseline)], axis=1)


class PairwiseByOrder(Pairwise):
    """Base of a pairwise reward that reads each pair in both orders: define `judge_orders`.

    A verdict is the mean of both orders' probabilities, so a liking for one place alone gives even odds. A reward is
    the mean of both orders' log-odds: there such a liking is a constant, which cancels. The log-odds of the mean
    probability would shrink differences: 1.67 for a true 2 where the ranker adds 1 to what it is shown first.
    """

    orders: ClassVar[bool] = True

    def judge_orders(self, prompt: Prompt, responses: Sequence[str], pairs: np.ndarray) -> np.ndarray:
        """Probabilities [p, 2] that the first of each pair [p, 2] is better: shown first, shown second."""
        raise NotImplementedError(f"{type(self).__name__} must define judge_orders")

    def judge(self, prompt: Prompt, responses: Sequence[str], pairs: np.ndarray) -> np.ndarray:
        """The mean of both orders (see `Pairwise.judge`)."""
        return self.judge_orders(prompt, responses, pairs).mean(axis=1)

    def compare_orders(self, prompt: Prompt, responses: Sequence[str], pairs: np.ndarray) -> ByOrder:
        """`compare`, with both orders' probabilities of the pairs that were judged."""
        pairs, differ = self._asked(responses, pairs)
        found, orders = np.full(len(pairs), 0.5), np.empty((0, 2))
        if differ.any():
            orders = self.judge_orders(prompt, responses, pairs[differ])
            found[differ] = self._clipped(orders.mean(axis=1))
        return ByOrder(found, orders)

    def score(self, prompt: Prompt, responses: Sequence[str]) -> np.ndarray:
        """One reward for each response (see `Pairwise.score`), from both orders: [n] float64."""
        return self.score_orders(prompt, responses).values

    def score_orders(self, prompt: Prompt, responses: Sequence[str]) -> ByOrder:
        """`score`, with both orders' probabilities of the comparisons behind it."""
        rewards, orders = np.zeros(len(responses)), np.empty((0, 2))
        pairs, differ = self._asked(responses, self._against_one(prompt, len(responses)))
        if differ.any():
            orders = self.judge_orders(prompt, responses, pairs[differ])
            rewards[pairs[differ, 0]] = logit(self._clipped(orders)).mean(axis=1)
        return ByOrder(rewards, orders)


class RankerReward(PairwiseByOrder):
    """The verdict on a pair is P(A) / (P(A) + P(B)), read in both orders of the two responses.

    What all texts of an order begin with, the context and, when all are shown behind the same response, that response
    too, is computed once by a causal model.
    """

    class Config(PairwiseOptions):
        """A pairwise reward model: it reads two responses and picks the better one.

        Attributes:
            model: directory or Hub id of a ranker from `rayflow train-reward`, or of a causal language model or a T5
                that outputs the letter of the better response.
            template: the whole input that a ranker from elsewhere was trained on, up to the letter, with its special
                tokens; T5 gets its EOS. It is a Jinja template with the variables prompt, messages, response_a,
                response_b and bos_token.
            letters: the two tokens with which the model picks A or B. A leading space is part of the token.
            dtype: dtype of the weights and the forward pass. The logits of the two letters are always compared in
                float32.
            device: the PyTorch device; "auto" uses a GPU if there is one.
            batch_tokens: tokens per forward pass, including padding and the shared prefix. Lower it if scoring runs
                out of memory.
            max_length: maximum length in tokens of the context and both responses. If unset, the model's own limit.
                A longer input is an error; it is never truncated.
        """

        HARDWARE: ClassVar[frozenset[str]] = frozenset({"device", "batch_tokens", "model"})

        kind: str = "ranker"
        model: str = Field(min_length=1)
        dtype: Dtype = "auto"
        device: str = "auto"
        batch_tokens: int = Field(default=16384, gt=0)
        max_length: int | None = Field(default=None, gt=0)
        template: str | None = None
        letters: tuple[str, str] = LETTERS

        @field_validator("template")
        @classmethod
        def _shows_both_responses(cls, template: str | None) -> str | None:
            if template is not None:
                compiled_template(template)
            return template

    def __init__(self, options: Config) -> None:
        super().__init__(options)
        self._model: Any = None
        self._prompt: Any = None
        self._max_length = 0

    @property
    def models(self) -> tuple[str, ...]:
        """The one model, whose content belongs to the stage's fingerprint."""
        return (resolve_model(self.options.model),)

    def check(self, settings: Mapping[str, Any]) -> None:
        """Raise `ModelError` if the model's config.json is no ranker's, or `ConfigError` for unusable letters."""
        names = settings.get("architectures") or []
        if any(name.endswith("ForSequenceClassification") for name in names):
            raise ModelError(
                f"Reward model '{self.options.model}' is a {names[0]}, not a language model or a ranker: use "
                "`kind: classifier`."
            )
        if self._new_prompt().form == "encoder" and RANKER_ENCODING not in settings.items():
            raise ModelError(
                f"Reward model '{self.options.model}' is an encoder that was not trained as a ranker. Train it "
                "with `rayflow train-reward` and `kind: ranker`."
            )

    def warnings(self, settings: Mapping[str, Any]) -> list[str]:
        """A sentence if the model with this config.json may not know the prompt that it gets."""
        if self.options.template is not None or RANKER_ENCODING in settings.items():
            return []
        return [
            f"Ranker '{self.options.model}' gets rayflow's prompt, but is not marked as trained on it, so its verdicts "
            "may be random. Set the reward's template and letters to those of its model card. A ranker from "
            "`rayflow train-reward` needs no change."
        ]

    def _new_prompt(self) -> RankerPrompt:
        options = self.options
        return RankerPrompt(*load_config(options.model, "ranker"), options.template, options.letters)

    def setup(self) -> None:
        """Load the model, and leave of its vocabulary the two letters.

        Raises:
            ModelError: the folder cannot be used, holds no ranker, or cannot tell the letters apart.
            ConfigError: `max_length`, `template` or `letters` does not fit the model.
            MissingPackageError: torch or transformers is not installed.
        """
        config, tokenizer = load_config(self.options.model, "ranker")
        self.check(config.to_dict())
        path = resolve_model(self.options.model)
        self._max_length = checked_max_length(path, config, tokenizer, self.options.max_length)
        self._prompt = self._new_prompt()
        self._model = load_weights(load_ranker, path, self.options.dtype, self.options.device)
        if self._prompt.form != "encoder":
            _keep_only(self._model, self._prompt.labels, path)

    def close(self) -> None:
        """Free the model."""
        self._model = None

    def judge_orders(self, prompt: Prompt, responses: Sequence[str], pairs: np.ndarray) -> np.ndarray:
        """Probabilities [p, 2] float64 for pairs [p, 2], by order; of equal texts each pair is read once.

        Raises:
            RewardError: a text is longer than the limit, or the accelerator's memory is too small.
        """
        texts = [(responses[i], responses[j]) for i, j in pairs]
        position = {pair: place for place, pair in enumerate(dict.fromkeys(texts))}
        shown_first = sigmoid(self._log_odds(self._encode(prompt, list(position))))
        shown_second = sigmoid(-self._log_odds(self._encode(prompt, [(b, a) for a, b in position])))
        return np.stack([shown_first, shown_second], axis=1)[[position[pair] for pair in texts]]

    def _encode(self, prompt: Prompt, pairs: Sequence[tuple[str, str]]) -> list[list[int]]:
        sequences = [self._prompt.token_ids(prompt, a, b).tolist() for a, b in pairs]
        longest = max(map(len, sequences))
        if longest > self._max_length:
            raise RewardError(
                f"prompt {prompt.prompt_id}: the context with two responses has {longest} tokens and exceeds the "
                f"ranker's max_length of {self._max_length}; truncating it would change what is compared. Lower "
                "sample.max_tokens, drop long prompts, or raise the reward's max_length if the model allows it."
            )
        return sequences

    def _log_odds(self, sequences: list[list[int]]) -> np.ndarray:
        """log P(A) / P(B) behind each sequence: [s] float64."""
        import torch

        shared = common_prefix(sequences) if self._prompt.form == "causal" else 0
        odds = np.empty(len(sequences))
        try:
            with torch.inference_mode():
                begin = self._begin(sequences[0][:shared])
                for batch in batches([len(s) for s in sequences], self.options.batch_tokens):
                    odds[batch] = self._forward([sequences[i][shared:] for i in batch], begin)
        except torch.OutOfMemoryError as error:
            raise RewardError(
                f"the ranker ran out of memory on texts of up to {max(map(len, sequences))} tokens; lower the "
                f"reward's batch_tokens (now {self.options.batch_tokens})."
            ) from error
        return odds

    def _begin(self, shared: list[int]) -> Any:
        """The key-value cache of what all sequences begin with; None where that is nothing."""
        import torch

        if not shared:
            return None
        ids = torch.tensor([shared]).to(self._model.device)
        return self._model(input_ids=ids, use_cache=True).past_key_values

    def _forward(self, sequences: list[list[int]], begin: Any) -> np.ndarray:
        """Log-odds [b] float64 of b sequences that go on behind the shared beginning.

        They are padded on the right, where a causal model's earlier positions do not see it: so it needs no
        mask, and any token will do.
        """
        import torch

        width = max(map(len, sequences))
        ids = torch.tensor([s + [0] * (width - len(s)) for s in sequences]).to(self._model.device)
        ends = torch.tensor([len(s) - 1 for s in sequences])
        if self._prompt.form != "causal":
            mask = (torch.arange(width) <= ends[:, None]).to(ids)
            if self._prompt.form == "encoder":
                return encoder_log_odds(self._model, self._prompt.tokenizer, ids, mask).double().cpu().numpy()
            return -first_logits(self._model, ids, mask).double().diff()[:, 0].cpu().numpy()
        cache = copy.deepcopy(begin)
        if cache is not None:
            cache.batch_repeat_interleave(len(sequences))
        logits = self._model(input_ids=ids, past_key_values=cache, use_cache=cache is not None).logits
        last = logits[torch.arange(len(sequences)), ends].double().cpu().numpy()
        return last[:, 0] - last[:, 1]


def _keep_only(model: Any, letters: tuple[int, int], path: str) -> None:
    """Replace the output layer by its two rows for the letters, in float32.

    The logits of a whole vocabulary would be the largest array of the forward pass, and in half precision
    too coarse to compare two of them.

    Raises:
        ModelError: the model has no output layer of the usual form.
    """
    import torch

    head = model.get_output_embeddings()
    if not isinstance(head, torch.nn.Linear):
        raise ModelError(f"Reward model '{path}' has no linear output layer, so it cannot serve as a ranker.")
    rows = list(letters)
    small = torch.nn.Linear(head.in_features, 2, bias=head.bias is not None, device=head.weight.device)
    with torch.no_grad():
        small.weight.copy_(head.weight[rows])
        if head.bias is not None:
            small.bias.copy_(head.bias[rows])
    # In type, and in place where the layers are spread over GPUs.
    small.register_forward_pre_hook(lambda module, inputs: (inputs[0].to(module.weight),))
    model.set_output_embeddings(small)
