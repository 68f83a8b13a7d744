"""TRL's GRPOTrainer with the same gradients from a fraction of the tokens, so that it can be tuned on a CPU.

TRL computes a prompt once for each response, and also the responses whose advantage is 0. Here its loss only gives
each token's weight, and one pass for each prompt applies the weights. Some steps run TRL's own passes, for their time.
"""

from __future__ import annotations

import time
from collections import defaultdict
from dataclasses import replace
from typing import Any

import numpy as np
import torch
from trl import GRPOTrainer

from rayflow.models.prefix_attention import leave_branch_attention
from rayflow.training.pack import pack
from rayflow.training.scorers import response_logprobs


class ShortcutTrainer(GRPOTrainer):
    """For on-policy steps without a KL term, in which a token's weight does not depend on its log-probability.

    Args:
        timed_every: one step in so many is TRL's own; none if this is None.
    """

    def __init__(self, timed_every: int | None, **arguments: Any) -> None:
        super().__init__(**arguments)
        self._timed_every = timed_every
        assert self.beta == 0 and self.num_iterations == 1 and self.loss_type in ("grpo", "dapo", "dr_grpo")
        self._pending: list[tuple[torch.Tensor, torch.Tensor, torch.Tensor]] = []
        self._timed_seconds = self._timed_tokens = self._skipped_tokens = self._own_seconds = 0.0

    @property
    def is_timed(self) -> bool:
        """Whether this step is TRL's own. The first steps are not, since they are slower than the others."""
        return (
            bool(self._timed_every) and self.state.global_step % self._timed_every == self._timed_every // 2
        )

    @property
    def saved_seconds(self) -> float:
        """How much longer the steps so far would have taken, at the timed steps' seconds for each token."""
        if not self._timed_tokens:
            return 0.0
        return self._skipped_tokens * self._timed_seconds / self._timed_tokens - self._own_seconds

    def _get_per_token_logps_and_entropies(
        self, model: Any, input_ids: torch.Tensor, mask: torch.Tensor, width: int, **more: Any
    ) -> Any:
        if self.is_timed:
            self._timed_tokens += input_ids.numel()
            self._pass_began = time.process_time()
            return super()._get_per_token_logps_and_entropies(model, input_ids, mask, width, **more)
        self._skipped_tokens += input_ids.numel()
        logprobs = torch.zeros(len(input_ids), width, requires_grad=True)
        self._pending.append((input_ids, mask.bool(), logprobs))
        return logprobs, logprobs.detach(), None

    def training_step(self, model: Any, inputs: Any, num_items_in_batch: Any) -> torch.Tensor:
        loss = super().training_step(model, inputs, num_items_in_batch)
        if self.is_timed:
            self._timed_seconds += time.process_time() - self._pass_began
        elif self.accelerator.sync_gradients:
            begin = time.process_time()
            self._backward()
            self._own_seconds += time.process_time() - begin
        return loss

    def _backward(self) -> None:
        """Equal responses are computed once, with the sum of their weights."""
        weights: dict[tuple, dict[tuple, Any]] = defaultdict(lambda: defaultdict(float))
        for input_ids, masks, logprobs in self._pending:
            for ids, mask, slopes in zip(input_ids, masks, logprobs.grad, strict=True):
                own = slice(-len(slopes), None)
                prompt, response = ids[: own.start][mask[: own.start]], ids[own][mask[own]]
                if slopes.any():
                    weights[tuple(prompt.tolist())][tuple(response.tolist())] += slopes[mask[own]]
        self._pending.clear()
        for prompt, responses in weights.items():
            batch = pack([(np.array(prompt), [np.array(each) for each in responses])], shared=True)
            tokens = response_logprobs(self.model, replace(batch, by_token=True))
            tokens.backward(torch.cat([*responses.values()]))
        leave_branch_attention(self.model)
        # Adam's momentum moves the weights under a gradient of 0, and skips a weight that has no gradient.
        for weight in self.model.parameters():
            weight.grad = torch.zeros_like(weight) if weight.grad is None else weight.grad
