"""The reward and the data that the command's arguments name."""

from __future__ import annotations

import json
from collections.abc import Sequence
from dataclasses import dataclass

from rayflow.config import PromptSource, RunConfig
from rayflow.config.evaluate import EvaluateConfig
from rayflow.config.load import load_options, schema_of
from rayflow.core.options import KindOptions, MemberOptions, Options
from rayflow.core.registry import load_object
from rayflow.errors import ConfigError
from rayflow.results.run_models import with_run_models
from rayflow.results.stored_config import config_of
from rayflow.storage.paths import as_place


@dataclass(frozen=True)
class Subject:
    """What is tried. `num_candidates` is the size of a prompt's group in the run."""

    reward: KindOptions
    source: PromptSource
    num_candidates: int = 64
    model: str | None = None


class _FileSettings(Options):
    reward: MemberOptions
    data: PromptSource


def load_subject(path: str, reward: str | None, overrides: Sequence[str]) -> Subject:
    """From a data file and `reward`, or from a run's configuration, whose reward `reward` replaces.

    Raises:
        ConfigError: no reward is named, or a setting does not fit.
    """
    place = as_place(path)
    settings = [*([f"reward={reward_block(reward)}"] if reward else []), *overrides]
    stored = place / "config.yaml"
    if place.suffix not in (".yaml", ".yml") and not (place.is_dir() and stored.exists()):
        if not any(each.startswith(("reward", "@")) for each in settings):
            raise ConfigError(f"{path} is read as data: name the reward too, such as --reward math.")
        given = with_run_models(
            load_options({"data": {"path": path}}, settings, _FileSettings, "The settings")
        )
        return Subject(given.reward, given.data)
    config = with_run_models(config_of(place, settings, schema_of(stored if place.is_dir() else place)))
    if isinstance(config, EvaluateConfig) and config.rewards and config.prompts is not None:
        return Subject(next(iter(config.rewards.values())), config.prompts)
    if not isinstance(config, RunConfig) or config.reward is None:
        raise ConfigError(
            f"{path} names no reward to try. Give a run's configuration, or a data file and --reward."
        )
    return Subject(config.reward, config.prompts.train, config.sample.num_candidates, config.model)


def reward_block(reward: str) -> str:
    """The option as a block in YAML. "module:name" is a function, unless it names a reward class."""
    if reward.lstrip().startswith("{"):
        return reward
    is_function = ":" in reward and not (
        reward.partition(":")[2][:1].isupper() and isinstance(load_object(reward, "reward"), type)
    )
    return json.dumps({"kind": "rule", "function": reward} if is_function else {"kind": reward})
