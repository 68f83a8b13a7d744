"""A sequence classifier in transformers. Sequences in: a prompt with each response, as token ids. Out: the head's raw
values at the last token of each. What the sequences have in common is computed once.

A decoder's own head reads the last token that is not the pad id. Many reward models pad with their EOS token,
and a text that ends in EOS would then be read one token too early; so each batch is padded with an id that
occurs in none of its texts (`free_pad_id`).
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from itertools import accumulate, pairwise
from typing import TYPE_CHECKING, Any

import numpy as np

from rayflow.errors import RewardError
from rayflow.models.prefix_attention import use_branch_attention
from rayflow.models.prefix_sharing import Memory, common_prefix, forked_row
from rayflow.rewards.models import batches

if TYPE_CHECKING:
    import torch

_Group = tuple[int, Sequence[int]]
"""The length of a common prefix, and the indices of the sequences that have it."""
_UNPADDED = frozenset({"xlnet", "fnet"})
"""Padding on the right changes their scores: XLNet is read at the last position, and FNet has no attention mask."""
_CPU_BATCH_TOKENS = 1536
"""The activations of a larger pass do not stay in a CPU's cache, and each token then takes longer."""


class TransformersScorer:
    """Reads what the sequences of a call share once, or each whole, sorted by length into padded batches.

    Args:
        model: from AutoModelForSequenceClassification, in evaluation mode.
        pad_id: the tokenizer's, where it has one.
        batch_tokens: tokens of one forward pass, padding included.
        shared: whether the model may read the common beginning once (`models.prefix_sharing.why_not_shared`).
    """

    def __init__(self, model: Any, pad_id: int | None, batch_tokens: int, shared: bool) -> None:
        _compute_head_in_float32(model)
        self.model = model
        self._pad_id = pad_id
        if model.device.type == "cpu":
            batch_tokens = min(batch_tokens, _CPU_BATCH_TOKENS)
        self._batch_tokens = 1 if model.config.model_type in _UNPADDED else batch_tokens
        self._prompt_once = PromptOnce(model, batch_tokens) if shared else None

    def logits(
        self,
        sequences: Sequence[list[int]],
        token_type_ids: Sequence[list[int]] | None = None,
        group_sizes: Sequence[int] = (),
    ) -> np.ndarray:
        """Raw values of the head, no sigmoid: [n, labels] float64. `token_type_ids` are for an encoder's pairs.

        `group_sizes` counts the sequences of each prompt, if there are several prompts.

        Raises:
            RewardError: the accelerator's memory is too small.
        """
        import torch

        try:
            with torch.inference_mode():
                if self._prompt_once is not None:
                    return _values(self.model.score(self._prompt_once.last_states(sequences, group_sizes)))
                places = list(batches([len(s) for s in sequences], self._batch_tokens))
                found = np.concatenate([self._padded(sequences, token_type_ids, batch) for batch in places])
                return found[np.argsort(np.concatenate(places))]
        except torch.OutOfMemoryError as error:
            raise RewardError(
                f"the reward model ran out of memory on {len(sequences)} texts of up to "
                f"{max(map(len, sequences))} tokens; lower the reward's batch_tokens (now {self._batch_tokens})."
            ) from error

    def close(self) -> None:
        """Nothing outlives this process."""

    def _padded(
        self, all_sequences: Sequence[list[int]], token_type_ids: Sequence[list[int]] | None, batch: list[int]
    ) -> np.ndarray:
        """The head's values of the b sequences at the indices `batch`, padded on the right: [b, labels] float64."""
        import torch

        sequences = [all_sequences[i] for i in batch]
        config = self.model.config
        preferred = (self._pad_id, config.get_text_config().pad_token_id)
        pad = free_pad_id(sequences, preferred, self.model.get_input_embeddings().num_embeddings)
        config.pad_token_id = config.get_text_config().pad_token_id = pad  # what the head looks for
        width = max(map(len, sequences))
        inputs = {
            "input_ids": [s + [pad] * (width - len(s)) for s in sequences],
            "attention_mask": [[1] * len(s) + [0] * (width - len(s)) for s in sequences],
        }
        if token_type_ids is not None:
            types = (token_type_ids[i] for i in batch)
            inputs["token_type_ids"] = [each + [0] * (width - len(each)) for each in types]
        tensors = {name: torch.tensor(rows).to(self.model.device) for name, rows in inputs.items()}
        return _values(self.model(**tensors).logits)


def _compute_head_in_float32(model: Any) -> None:
    """Let a model of half precision weigh its last states in float32, as vLLM does.

    A reward of 20 would otherwise be rounded to steps of 1/8, and many of 64 responses would have the same.
    """
    for name in ("score", "classifier"):
        if (head := getattr(model, name, None)) is not None:
            head.float().register_forward_pre_hook(lambda module, inputs: (inputs[0].float(), *inputs[1:]))


def _values(logits: torch.Tensor) -> np.ndarray:
    return logits.double().cpu().numpy()


def free_pad_id(sequences: list[list[int]], preferred: Sequence[int | None], vocab_size: int) -> int:
    """A pad id that occurs in none of `sequences`: the first preferred one that is free, else the lowest.

    Raises:
        RewardError: the batch uses the whole vocabulary.
    """
    used = set().union(*sequences)
    for pad in (*preferred, *range(vocab_size)):
        if pad is not None and 0 <= pad < vocab_size and pad not in used:
            return pad
    raise RewardError(
        "one batch uses every token of the vocabulary, none is left for padding; lower batch_tokens."
    )


class PromptOnce:
    """A model of a shared family (`models.prefix_sharing.why_not_shared`) that reads a prompt once for its responses.

    The beginning is what the token ids have in common, so the ids are those of each whole text, wherever the
    tokenizer puts the border between prompt and response.

    Args:
        model: a transformers model with such a base; the base serves forked rows alone from now on.
        batch_tokens: tokens of one forward pass. Where a group has more, its responses are split and the
            prompt's keys and values are kept.
    """

    def __init__(self, model: Any, batch_tokens: int) -> None:
        use_branch_attention(model)
        self._base = model.base_model
        self._batch_tokens = batch_tokens

    def last_states(self, sequences: Sequence[list[int]], group_sizes: Sequence[int] = ()) -> torch.Tensor:
        """Hidden states at the last token: [n, h], of n sequences of one token or more. Small groups share a row."""
        import torch

        borders = pairwise(accumulate(group_sizes or [len(sequences)], initial=0))
        groups = [(common_prefix(sequences[a:b]), range(a, b)) for a, b in borders]
        sizes = [shared + sum(len(sequences[i]) - shared for i in own) for shared, own in groups]
        states, order = [], list[int]()
        with torch.inference_mode():
            for members in row_batches(sizes, 0, self._batch_tokens):
                rows: list[list[_Group]] = [[groups[i] for i in members]]
                if len(members) == 1:
                    shared, own = groups[members[0]]
                    parts = row_batches([len(sequences[i]) - shared for i in own], shared, self._batch_tokens)
                    rows = [[(shared, [own[i] for i in part])] for part in parts]
                memory: Memory | None = {} if len(rows) > 1 else None
                states += [self._row(sequences, row, memory) for row in rows]
                order += [i for row in rows for _, indices in row for i in indices]
            return torch.cat(states)[torch.tensor(order, device=states[0].device).argsort()]

    def _row(
        self, sequences: Sequence[list[int]], groups: list[_Group], memory: Memory | None
    ) -> torch.Tensor:
        """Hidden states [m, h] of the m sequences of these groups, in one row."""
        import torch

        device, tokens = self._base.device, list[int]()
        lengths = [(shared, [len(sequences[i]) - shared for i in own]) for shared, own in groups]
        row = forked_row(lengths, device, memory)
        for shared, own in groups:
            tokens += [] if memory else sequences[own[0]][:shared]
            tokens += [token for i in own for token in sequences[i][shared:]]
        ids = torch.tensor([tokens], device=device)
        with _last_mlp_only_at(self._base, row.ends):
            found = self._base(input_ids=ids, position_ids=row.position_ids, use_cache=False, branches=row)
        hidden = found.last_hidden_state[0]  # on another device, where the layers are spread
        return hidden[row.ends.to(hidden.device)]


@contextmanager
def _last_mlp_only_at(base: Any, places: torch.Tensor) -> Iterator[None]:
    """Around a forward pass of which only the hidden states at `places` are read. The others are then wrong.

    No attention follows the last layer's MLP, so no token depends on its output for another. Only a dense MLP is cut.
    """
    mlp = getattr(base.layers[-1], "mlp", None)
    if mlp is None or not hasattr(mlp, "down_proj"):
        yield
        return
    shapes = []

    def select(module: Any, inputs: tuple[torch.Tensor]) -> torch.Tensor:
        (states,) = inputs
        shapes.append(states.shape)
        return states.index_select(1, places.to(states.device))

    def scatter(module: Any, inputs: Any, output: torch.Tensor) -> torch.Tensor:
        return output.new_zeros(shapes.pop()).index_copy_(1, places.to(output.device), output)

    with mlp.register_forward_pre_hook(select), mlp.register_forward_hook(scatter):
        yield


def row_batches(lengths: Sequence[int], prompt: int, batch_tokens: int) -> Iterator[list[int]]:
    """Indices of branches, longest first, so that a lack of memory shows in the first row.

    Args:
        lengths: [n] tokens of each branch.
        prompt: tokens of the prompt, which the first row holds besides its branches.
        batch_tokens: limit of a row; a single longer branch is a row of its own.
    """
    row: list[int] = []
    size = prompt
    for i in sorted(range(len(lengths)), key=lambda i: -lengths[i]):
        if row and size + lengths[i] > batch_tokens:
            yield row
            row, size = [], 0
        row.append(i)
        size += lengths[i]
    yield row
