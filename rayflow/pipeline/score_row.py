"""Scoring outside a run, for `rayflow.score`: one row at a time, with rewards that stay set up between calls."""

from __future__ import annotations

import atexit
import json
import operator
import os
import re
import sys
import threading
import warnings
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np

from rayflow.config.load import load_options, plain
from rayflow.core.options import KindOptions, MemberOptions, Options, build
from rayflow.core.registry import is_plug_in, look_in_current_folder
from rayflow.core.rows import Prompt
from rayflow.errors import DataError, RayflowError, RewardError
from rayflow.models.chat.reasoning import KNOWN, answer_in
from rayflow.pipeline.stages.rubric import missing_answer
from rayflow.redaction import redacted_output
from rayflow.rewards.base import Scoring, close_reward, reward_needs, scored
from rayflow.rewards.functions.process import globals_used
from rayflow.rewards.functions.sampled import sampled_texts
from rayflow.rewards.judge.reward import recorded_assessments
from rayflow.rewards.rule import position_warnings, rules_in, tokenize_with
from rayflow.runtime.hidden_packages import hide_broken_packages
from rayflow.runtime.threads import event_loop_hidden
from rayflow.sources.read import read_row

MAX_KEPT = 8
"""Rewards that stay set up; the least recently used one is closed first."""
_MARKER = re.compile("|".join(re.escape(marker) for each in KNOWN for marker in (each.opened, each.closed)))


class _Block(Options):
    reward: MemberOptions


def reward_options(block: Mapping[str, Any] | str) -> KindOptions:
    """A reward's block, or the name of a kind, checked.

    Raises:
        ConfigError: names every key that does not fit.
    """
    return load_options({"reward": plain(block)}, None, _Block, "The reward").reward


def checked_scoring(
    reward: Any,
    prompt: Prompt,
    responses: Sequence[str],
    cut: np.ndarray | None = None,
    unfinished: np.ndarray | None = None,
) -> Scoring:
    """`scored`, with one reward a response, and with every error that would fail the row as a `RewardError`."""
    try:
        scoring = scored(reward, prompt, responses, cut, unfinished)
    except DataError as error:
        raise RewardError(str(error)) from error
    except Exception as error:
        if isinstance(error, RayflowError) or not is_plug_in(reward):
            raise
        raise RewardError(f"{type(error).__name__}: {error}") from error
    if scoring.rewards.shape != (len(responses),):
        raise RewardError(f"the reward gave the shape {scoring.rewards.shape} for {len(responses)} responses")
    return scoring


@dataclass
class _Kept:
    """A reward that is set up, with what its functions' processes have inherited."""

    reward: Any
    functions: list[str]
    objects: list[object]
    surroundings: object

    @classmethod
    def of(cls, block: Mapping[str, Any] | str) -> _Kept:
        hide_broken_packages()
        look_in_current_folder()
        reward = build("reward", reward_options(block))
        reward.setup()
        functions = [rule.options.function for rule in rules_in(reward)]
        return cls(reward, functions, _objects(functions), _surroundings() if functions else None)

    def is_current(self) -> bool:
        if not self.functions:
            return True
        objects = _objects(self.functions)
        is_same = len(objects) == len(self.objects) and all(map(operator.is_, objects, self.objects))
        return is_same and self.surroundings == _surroundings()


def _objects(functions: Sequence[str]) -> list[object]:
    return [each for name in functions for each in globals_used(name)]


def _surroundings() -> object:
    return os.getcwd(), list(sys.path), dict(os.environb)


_kept: dict[str, _Kept] = {}
_lock = threading.RLock()


def score_row(
    block: Mapping[str, Any] | str, row: Mapping[str, Any], responses: Sequence[str], model: str | None = None
) -> np.ndarray:
    """See `rayflow.score`."""
    if isinstance(responses, str):
        raise DataError("responses must be a list of strings: write [response] for one.")
    texts = list(responses)
    for index, text in enumerate(texts):
        if not isinstance(text, str):
            raise DataError(f"Response {index} is {type(text).__name__}, and must be a string.")
    prompt = read_row(row)
    with _lock, event_loop_hidden(), redacted_output():
        reward = _set_up(block)
        tokenize_with(reward, model)
        if not texts:
            return np.empty(0)
        try:
            rules = list(rules_in(reward, prompt))
        except RewardError:
            rules = []  # scoring gives the reason
        for rule in rules:  # a parameter that is not understood is the caller's mistake, so it raises
            for sentence in position_warnings(rule, prompt):
                warnings.warn(sentence, stacklevel=3)
        with recorded_assessments() as assessments:
            rewards, errors = _rewards(reward, prompt, texts)
    if (missing := missing_answer(prompt.prompt_id, assessments)) is not None:
        warnings.warn(f"No reward, so NaN: the {missing.reason} {missing.detail}", stacklevel=3)
    elif errors:
        warnings.warn(f"No reward, so NaN: {errors[0]}", stacklevel=3)
    return np.where(np.isfinite(rewards), rewards, np.nan)


def _rewards(reward: Any, prompt: Prompt, texts: list[str]) -> tuple[np.ndarray, list[RewardError]]:
    """A failure costs only its own response, unless the rewards of a group depend on each other."""
    try:
        answers = texts
        if _MARKER.search("\n".join([prompt.prompt or "", *texts])):
            answers = [answer_in(text, KNOWN, prompt.prompt or _opening_of(text)) for text in texts]
        thoughts = [text[: len(text) - len(answer)] for text, answer in zip(texts, answers, strict=True)]
        unfinished = np.array(
            [bool(trace) and not answer for trace, answer in zip(thoughts, answers, strict=True)]
        )
        if unfinished.all() and reward_needs(reward).verifier and not any(rules_in(reward)):
            unfinished[:] = False  # a verifier gives 0 to an empty answer
        given = sampled_texts(answers, thoughts) if any(rules_in(reward)) else answers
        return checked_scoring(reward, prompt, given, None, unfinished).rewards, []
    except RewardError as error:
        if len(texts) == 1 or reward_needs(reward).relative or not any(rules_in(reward)):
            return np.full(len(texts), np.nan), [error]
        singly = [_rewards(reward, prompt, [text]) for text in texts]
        rewards = np.concatenate([values for values, _ in singly])
        return rewards, [error] if np.isnan(rewards).any() else []


def _opening_of(response: str) -> str:
    """The marker that a chat template must have written, for a response that closes a trace and opens none."""
    return next(
        (each.opened for each in KNOWN if each.closed in response and each.opened not in response), ""
    )


def _set_up(block: Mapping[str, Any] | str) -> Any:
    key = json.dumps(plain(block), default=repr)
    kept = _kept.pop(key, None)
    if kept is not None and not kept.is_current():
        close_reward(kept.reward)
        kept = None
    if len(_kept) >= MAX_KEPT:
        close_reward(_kept.pop(next(iter(_kept))).reward)
    _kept[key] = kept or _Kept.of(block)
    return _kept[key].reward


@atexit.register
def close_rewards() -> None:
    """Close the rewards that were kept."""
    while _kept:
        close_reward(_kept.popitem()[1].reward)
