"""A Python function as the reward: a format check, an exact answer, a sentiment score.

Row in: a prompt with its responses. Row out: one number per response, from a function such as

    def reward(prompt, response, target, any_column): ...
    def reward(prompts, completions, **columns): ...                            # TRL's
    def compute_score(data_source, solution_str, ground_truth, extra_info): ...  # verl's

`functions.parameters` decides what each parameter receives, and `functions.process` where the function runs.
"""

from __future__ import annotations

import time
from collections.abc import Iterator, Sequence
from contextlib import suppress
from functools import cached_property
from typing import Any

import numpy as np
from pydantic import Field, field_validator

from rayflow.core.rows import Prompt
from rayflow.errors import ConfigError, RewardError, StageError
from rayflow.models.resolve import load_tokenizer
from rayflow.rewards.base import PointwiseOptions
from rayflow.rewards.by_task import ByTaskReward
from rayflow.rewards.functions.calls import LoadedFunction
from rayflow.rewards.functions.columns import columns_read, expects_reasoning
from rayflow.rewards.functions.parameters import COLUMN, ROW_NAMES, Parameter, ParameterError, Signature
from rayflow.rewards.functions.process import FunctionProcess, FunctionTimeoutError, open_function
from rayflow.rewards.functions.sampled import episode_of, whole_message
from rayflow.storage.code_file import without_directory

_SOURCES = ("response", "question", *ROW_NAMES)
MAX_STALLS = 20
"""Prompts in a row that may fail after a long wait. Waiting for `max_failed_fraction` of all could take days."""
STALL_SECONDS = 2.0
"""A failure that takes longer is a stall too, such as the timeout of the function's own HTTP client."""


class RuleReward:
    """Calls the user's function on a prompt's responses, in order."""

    class Config(PointwiseOptions):
        """A custom Python reward function. Reward functions written for TRL and verl work unchanged.

        Attributes:
            function: the function as "module:function", importable on every node. Editing its code makes stored
                scores stale (see `on_code_change`). For a factory such as TRL's `get_soft_overlong_punishment`, call
                it in your module and name the result. A function that you pass in Python is stored in `runs_dir`,
                and named by its file, as "path/file.py:function".
            arguments: maps parameter names to what they receive: "response", "prompt", "question", "target",
                "messages", "column:NAME", or null for Python's None.
            verifier: declares that rewards are in [0, 1] and that 1 means right. By default the run then pairs
                correct with wrong responses.
            reasoning: whether the function receives the reasoning trace before the answer. If unset, it does if it
                has the signature of TRL or verl, and its module imports TRL or looks for <think> tags. If every
                function of a reward receives the trace, responses that ended in it are scored too.
            timeout_s: time limit per call, in wall-clock seconds; null disables it. The `async` calls for one prompt
                run concurrently, and share the limit.
            in_process: call the function in the worker's own process, without a time limit, instead of in a child
                process.
            trial: test the function on a dataset row before sampling. Its response is the target, or a placeholder.
        """

        HARDWARE = frozenset({"timeout_s", "in_process", "trial"})

        kind: str = "rule"
        function: str = Field(pattern=r"^([\w.]+|.*/[A-Za-z_]\w*\.py):\w+$")
        arguments: dict[str, str | None] = {}
        verifier: bool = False
        reasoning: bool | None = None
        timeout_s: float | None = Field(default=60.0, gt=0)
        in_process: bool = False
        trial: bool = True

        @field_validator("arguments")
        @classmethod
        def _sources_are_known(cls, arguments: dict[str, str | None]) -> dict[str, str | None]:
            for name, source in arguments.items():
                if source is not None and source not in _SOURCES and not source.startswith(COLUMN):
                    raise ValueError(
                        f"'{name}' cannot receive '{source}': write {', '.join(_SOURCES)}, null, or for a column "
                        f"'{COLUMN}{source}'"
                    )
            if list(arguments.values()).count("response") > 1:
                raise ValueError("only one parameter can receive the response")
            return arguments

        def identity(self) -> dict[str, Any]:
            """Where a function's file is stored does not decide the result."""
            return super().identity() | {"function": without_directory(self.function)}

    models: tuple[str, ...] = ()

    def __init__(self, options: Config) -> None:
        self.options = options
        self.verifier = options.verifier
        self.tokenizer_model: str | None = None
        """Tokenizes the responses that come without token ids, if the function needs those."""
        self._loaded: tuple[LoadedFunction | FunctionProcess, Signature] | None = None
        self._num_stalls = 0
        self._last_scored: tuple[Prompt, Sequence[str]] | None = None

    @cached_property
    def columns(self) -> tuple[str, ...] | None:
        """The columns that the function may read; None for all. It is not imported for this."""
        return columns_read(self.options.function, self.options.arguments)

    @property
    def signature(self) -> Signature:
        """The function's parameters. The function is imported for this."""
        return self._load()[1]

    @cached_property
    def reads_reasoning(self) -> bool:
        """See the setting `reasoning`."""
        chosen = self.options.reasoning
        return (
            self.signature.is_foreign and expects_reasoning(self.options.function)
            if chosen is None
            else chosen
        )

    @property
    def may_abstain(self) -> bool:
        """As in TRL, a function of lists returns None for a row that is not its task."""
        return self.signature.is_trls

    def setup(self) -> None:
        """Import the function and look at its parameters.

        Raises:
            ConfigError: it cannot be imported, is no function, or has no parameter for the response.
        """
        self._load()

    def close(self) -> None:
        """End the function's process."""
        loaded, self._loaded = self._loaded, None
        if loaded is not None:
            loaded[0].close()

    def check_row(self, prompt: Prompt) -> None:
        """Raise `RewardError` for a row from which a parameter cannot be filled."""
        self.signature.bind(prompt)

    def score(self, prompt: Prompt, responses: Sequence[str]) -> np.ndarray:
        """Rewards of one prompt's candidates: [n] float64.

        Raises:
            RewardError: see `check_row`; or the function raised, exited, hung, or returned no number.
            StageError: it has stopped working altogether.
        """
        start = time.monotonic()
        try:
            rewards = self._rewards(prompt, responses)
        except RewardError as error:
            if isinstance(error, FunctionTimeoutError) or time.monotonic() - start > STALL_SECONDS:
                self._count_stall(error)
            raise
        self._num_stalls, self._last_scored = 0, (prompt, responses)
        return rewards

    def _count_stall(self, error: RewardError) -> None:
        self._num_stalls += 1
        if self._num_stalls < MAX_STALLS:
            return
        self._num_stalls = 0
        if self._last_scored is not None:
            with suppress(RewardError):  # if it still scores an earlier prompt, these rows are at fault
                self._rewards(*self._last_scored)
                return
        raise StageError(
            f"The reward failed on {MAX_STALLS} prompts in a row, each after a wait. The last error: {error}\n"
            "Finished shards are kept. Fix what the function waits for, or raise timeout_s, and run again to resume."
        ) from error

    def _rewards(self, prompt: Prompt, responses: Sequence[str]) -> np.ndarray:
        function, signature = self._load()
        binding = signature.bind(prompt)
        token_ids = self._token_ids(responses, binding.needs_ids)
        texts = [whole_message(each) if self.reads_reasoning else str(each) for each in responses]
        episodes = [each for each in map(episode_of, responses) if each is not None]
        start = getattr(responses[0], "start", None) if episodes else None
        values: list[float] = []
        while len(values) < len(responses):
            request = binding.request(prompt.prompt_id, texts, len(values), token_ids, episodes, start)
            values += function.rewards(request)
        rewards = np.array(values, np.float64)
        if self.verifier and len(outside := rewards[(rewards < 0) | (rewards > 1)]):
            raise RewardError(
                f"reward function '{self.options.function}' returned {outside[0]:g} on prompt {prompt.prompt_id}, "
                "but verifier: true requires rewards from 0 to 1. Rescale them, or remove the setting."
            )
        return rewards

    def _token_ids(self, responses: Sequence[str], is_needed: bool | None) -> list[list[int]] | None:
        """The sampled ids. Other responses are tokenized, with the EOS token that TRL's `completion_ids` have too."""
        if is_needed is None:
            return None
        sampled = [getattr(each, "token_ids", None) for each in responses]
        if all(each is not None for each in sampled):
            return [np.asarray(each).tolist() for each in sampled]
        if not is_needed:
            return None
        if self.tokenizer_model is None:
            raise RewardError(
                f"{self.signature.title} reads completion_ids, and these responses have no token ids. Name the "
                "policy's model, or set arguments: {completion_ids: null} if the function ignores them."
            )
        tokenizer = load_tokenizer(self.tokenizer_model)
        encoded = (
            tokenizer(whole_message(each), add_special_tokens=False)["input_ids"] for each in responses
        )
        return [[*ids, tokenizer.eos_token_id] for ids in encoded]

    def _load(self) -> tuple[LoadedFunction | FunctionProcess, Signature]:
        if self._loaded is None:
            options = self.options
            function = open_function(options.function, options.timeout_s, options.in_process)
            try:
                parameters = [Parameter(*each) for each in function.parameters()]
                self._loaded = function, Signature(options.function, parameters, options.arguments)
            except ParameterError as error:
                raise ConfigError(str(error)) from None
            finally:
                if self._loaded is None:
                    function.close()
        return self._loaded


def rules_in(reward: Any, prompt: Prompt | None = None) -> Iterator[RuleReward]:
    """The rules within a reward; with a prompt, only those that score it.

    Raises:
        RewardError: the prompt has no task.
    """
    if isinstance(reward, RuleReward):
        yield reward
    elif isinstance(reward, ByTaskReward) and prompt is not None:
        yield from rules_in(reward.reward_of(prompt), prompt)
    else:
        for member in getattr(reward, "members", ()):
            yield from rules_in(member, prompt)


def tokenize_with(reward: Any, model: str | None) -> None:
    """Name the model whose tokenizer gives `completion_ids` to responses that were not sampled."""
    for rule in rules_in(reward):
        rule.tokenizer_model = model


def position_warnings(reward: Any, prompt: Prompt) -> list[str]:
    """A sentence for each rule whose parameters' names say nothing, so that only their order decides."""
    warnings = []
    for rule in rules_in(reward, prompt):
        if roles := rule.signature.bind(prompt).by_position:
            receives = " and ".join(f"'{name}' receives the {role}" for name, role in roles.items())
            setting = ", ".join(f"{name}: {role}" for name, role in roles.items())
            warnings.append(
                f"{rule.signature.title}: matched by position only: {receives}. Confirm or correct that with "
                f"arguments: {{{setting}}}."
            )
    return warnings
