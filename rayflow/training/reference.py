"""Log-probabilities under the frozen reference (SFT) policy, each prompt computed once for its responses."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import numpy as np

from rayflow.core.rows import StartResponse
from rayflow.errors import StageError
from rayflow.models.fused_layers import fuse_layers
from rayflow.runtime.main_memory import rare_garbage_collection
from rayflow.training.pack import Branches, Layout, first_equal, lengths_of, pack


class ReferenceScorer:
    """Scores responses under a frozen model. Built anywhere (cheap); the model loads in `setup`.

    Args:
        model: local folder or hub id; safetensors only.
        precision: "bfloat16" or "float32". Use the training precision, so that the policy starts at the
            reference.
        micro_batch_tokens: padded tokens of one forward pass; longer groups are split by response.
        share_prompt: as in `TrainOptions`.
    """

    def __init__(
        self,
        model: str,
        precision: str | None = None,
        micro_batch_tokens: int = 4096,
        share_prompt: str | bool = "auto",
    ) -> None:
        self.model_name = model
        self.precision = precision
        self.micro_batch_tokens = micro_batch_tokens
        self.share_prompt = share_prompt

    @rare_garbage_collection()
    def setup(self) -> None:
        """Load the model, to the GPU where there is one, or spread over several where one has no room.

        Raises:
            ModelError: the model cannot be loaded.
        """
        from rayflow.models.loading import load_model

        model = load_model(self.model_name, self.precision)
        fuse_layers(model)
        self.hold(model)

    def hold(self, model: Any) -> None:
        """Take a transformers model that is loaded already, in place of `setup`."""
        from rayflow.models.device_map import place
        from rayflow.training.scorers import ResponseScorer

        self.config = model.config
        self._scorer = ResponseScorer(model).eval().requires_grad_(False)
        self.device = place(model)

    def score(self, groups: Sequence[Branches]) -> list[np.ndarray]:
        """Reference log-probabilities of every group's responses, in the given order.

        Args:
            groups: (prompt_token_ids [P] int32, k >= 0 arrays response_token_ids [R_i] int32) for each prompt.

        Returns:
            One array [k] float32 per group: summed nats, EOS included where it is among the tokens.

        Raises:
            DataError: a group is longer than the model's context.
            StageError: a log-probability is not finite.
        """
        # Equal responses are scored once.
        copies = [np.unique(first_equal(responses), return_inverse=True) for _, responses in groups]
        groups = [(p, [rs[i] for i in kept]) for (p, rs), (kept, _) in zip(groups, copies, strict=True)]
        results = [np.zeros(len(responses), np.float32) for _, responses in groups]
        asked = [index for index, (_, responses) in enumerate(groups) if responses]  # a tie leaves no pair
        layout = Layout.choose(self.config, lengths_of([groups[i] for i in asked]), self.share_prompt)
        for batch in layout.micro_batches(range(len(asked)), self.micro_batch_tokens):
            found = self._forward(batch.branches(lambda i: groups[asked[i]]), layout.shared)
            for index, values in zip(batch.groups, found, strict=True):
                results[asked[index]][slice(None) if batch.part is None else list(batch.part)] = values
        return [values[places] for values, (_, places) in zip(results, copies, strict=True)]

    def top_logprobs(self, group: Branches) -> tuple[np.ndarray, np.ndarray]:
        """`kl.top_logprobs` before each response token: ids [n, k] int32 and log-probabilities [n, k + 1] float32."""
        from rayflow.training.kl import top_logprobs

        token_ids, logprobs = top_logprobs(self._scorer.logits(pack([group], shared=False).to(self.device)))
        return token_ids.int().cpu().numpy(), logprobs.cpu().numpy()

    def summed_kl(self, row: StartResponse) -> float:
        """KL(start || this model) in nats, summed over the tokens of the starting model's response."""
        from rayflow.training.kl import kl_batch

        return float(self._scorer(kl_batch(row).to(self.device)))

    def _forward(self, groups: list[Branches], shared: bool) -> list[np.ndarray]:
        import torch

        with torch.inference_mode():
            values = self._scorer(pack(groups, shared=shared).to(self.device)).float().cpu().numpy()
        if not np.isfinite(values).all():
            raise StageError(
                f"The reference model '{self.model_name}' gave a log-probability that is not finite. "
                "Check that its weights are not corrupt, or set reference.precision: float32."
            )
        return np.split(values, np.cumsum([len(responses) for _, responses in groups])[:-1])
