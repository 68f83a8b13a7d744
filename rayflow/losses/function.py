"""A plain function as a loss. Its parameters' names say what it reads; the others are its settings.

Only the inputs that it names are computed. `sampler_logprobs` adds four bytes a token to the samples and no forward
pass; stored samples without them are sampled again. With the unit `tokens`, every token of the global batch has the
same weight.

The function receives rejected responses if it reads `rewards`, `quantiles` or `pairs`. A function over pairs skips
unpaired responses unless it reads `groups`.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable
from dataclasses import fields
from typing import TYPE_CHECKING, Any

from pydantic import ConfigDict, model_validator

from rayflow.core.options import KindOptions
from rayflow.core.registry import load_object
from rayflow.losses.base import UNITS, LossInputs, LossResult, checked_items, split_result
from rayflow.losses.groups import sum_by_group

if TYPE_CHECKING:
    from torch import Tensor

INPUTS = (*(each.name for each in fields(LossInputs)), "num_groups")
_USES = {
    "uses_reference": {"ref_logprobs"},
    "uses_rewards": {"rewards"},
    "uses_targets": {"targets"},
    "uses_quantiles": {"quantiles"},
    "uses_tokens": {"token_logprobs", "token_responses"},
    "uses_sampler": {"sampler_logprobs"},
}
_ATTRIBUTES = (
    "uses_unpaired",
    "uses_rejected",
    "imitates",
    "imitates_chosen",
    "mostly_imitates",
    "separable",
)
"""What no signature tells. A function may have these attributes, as a class does."""
_TOKENS = "tokens"


class FunctionLoss:
    """Calls the function that `kind` names."""

    class Config(KindOptions):
        """The function's further keyword arguments."""

        model_config = ConfigDict(extra="allow")

        @model_validator(mode="after")
        def _fits_function(self) -> FunctionLoss.Config:
            function = load_object(self.kind, "loss kind")
            parameters, settings = inspect.signature(function).parameters, self.model_extra or {}
            own = [name for name in parameters if name not in INPUTS]
            if unknown := [name for name in settings if name not in own]:
                known = ", ".join(own) or "none"
                raise ValueError(f"{self.kind} has no setting '{unknown[0]}'. Its settings: {known}")
            for name in own:
                if name not in settings and parameters[name].default is inspect.Parameter.empty:
                    raise ValueError(
                        f"{self.kind} has a parameter '{name}' without a value. Set it beside `kind`, or rename it "
                        f"to one of the inputs: {', '.join(INPUTS)}"
                    )
            if not {"logprobs", "token_logprobs"} & parameters.keys():
                raise ValueError(
                    f"{self.kind} has no gradient: give it a parameter logprobs or token_logprobs"
                )
            if (unit := _unit_of(function)) not in (*UNITS, _TOKENS):
                raise ValueError(f"{self.kind} has the unit {unit!r}: use {', '.join(UNITS)} or {_TOKENS}")
            return self

    def __init__(self, options: Config) -> None:
        self.name, self._settings = options.kind, options.model_extra or {}
        self._function = function = load_object(options.kind, "loss kind")
        self._reads = [name for name in inspect.signature(function).parameters if name in INPUTS]
        self._is_by_token = _unit_of(function) == _TOKENS
        self.unit = "responses" if self._is_by_token else _unit_of(function)
        declared = {name: not inputs.isdisjoint(self._reads) for name, inputs in _USES.items()}
        declared["uses_tokens"] |= self._is_by_token
        declared["uses_unpaired"] = self.unit != "pairs" or "groups" in self._reads
        if {"rewards", "quantiles", "pairs"}.intersection(
            self._reads
        ):  # it can tell bad responses from good ones
            declared["uses_rejected"] = True
        vars(self).update(
            declared, **{name: getattr(function, name) for name in _ATTRIBUTES if hasattr(function, name)}
        )

    def __call__(self, inputs: LossInputs) -> LossResult:
        """Loss of every item of `unit`, and the function's metrics."""
        result = self._function(**{name: getattr(inputs, name) for name in self._reads}, **self._settings)
        items, metrics = split_result(self.name, result)
        if self._is_by_token:
            return self._by_response(items, inputs), metrics
        return checked_items(self.name, items, self.unit, inputs.units[self.unit]), metrics

    def _by_response(self, items: Tensor, inputs: LossInputs) -> Tensor:
        """Items whose mean over the global batch's responses is the mean of the tokens' losses over its tokens."""
        assert inputs.token_responses is not None
        items = checked_items(self.name, items, _TOKENS, len(inputs.token_responses))
        batch = inputs.batch_units or inputs.units | {_TOKENS: len(items)}
        sums = sum_by_group(items, inputs.token_responses, len(inputs.logprobs))
        return sums * (batch["responses"] / max(1, batch[_TOKENS]))


def _unit_of(function: Callable[..., Any]) -> str:
    return getattr(function, "unit", "responses")
