"""The judge and the labelled pairs that the command's arguments name."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from pydantic import Field, model_validator

from rayflow.config import PromptSource, RunConfig
from rayflow.config.evaluate import EvaluateConfig, SideBySideOptions
from rayflow.config.load import as_settings, load_options, schema_of
from rayflow.core.options import Options, RewardOptions
from rayflow.endpoints.options import Budget
from rayflow.errors import ConfigError
from rayflow.results.run_models import with_run_models
from rayflow.results.stored_config import config_of
from rayflow.storage.paths import Place
from rayflow.workflows.try_reward.subject import reward_block


class CheckSettings(Options):
    """Settings of `rayflow check-judge`, which `--set` can change.

    Attributes:
        data: the labelled pairs, in any dataset layout.
        reward: the reward to check. Set either this or `side_by_side`.
        side_by_side: the pairwise judge to check, configured as in an evaluation.
        budget: the spending limits of this check.
        seed: the seed of the pairwise judge's samples and of the bootstrap intervals.
    """

    data: PromptSource
    reward: RewardOptions = None
    side_by_side: SideBySideOptions | None = None
    budget: Budget | None = None
    seed: int = Field(default=0, ge=0)

    @model_validator(mode="after")
    def _names_one_judge(self) -> CheckSettings:
        if (self.reward is None) == (self.side_by_side is None):
            raise ValueError("name one thing to check: --judge, --reward or --config")
        return self


def load_settings(
    pairs: str,
    *,
    judge: str | None = None,
    reward: str | None = None,
    config: Place | None = None,
    pairwise: bool = False,
    overrides: Sequence[str] = (),
) -> CheckSettings:
    """From the command's arguments.

    Args:
        pairs: the data's path.
        judge: a judge's block in YAML.
        reward: a kind, a function or a block; with `config`, the name of one of an evaluation's rewards.
        config: a run's or an evaluation's YAML file or directory.
        pairwise: the judge sees both responses, as in an evaluation's `side_by_side`.
        overrides: "a.b=value" settings.

    Raises:
        ConfigError: they name no judge or several, or a setting does not fit.
    """
    if judge and (reward or config):
        raise ConfigError("--judge cannot be combined with --reward or --config.")
    if pairwise and reward:
        raise ConfigError(
            "--pairwise requires --judge or an evaluation's --config. A pairwise reward needs no flag."
        )
    given: dict[str, Any] = {"data": {"path": pairs}}
    first: list[str] = []
    if config is not None:
        given |= _of_job(config, reward, pairwise)
    elif judge:
        first = (
            [f"side_by_side.judge={judge}"] if pairwise else ["reward.kind=judge", f"reward.judge={judge}"]
        )
    elif reward:
        first = [f"reward={reward_block(reward)}"]
    return with_run_models(load_options(given, [*first, *overrides], CheckSettings, "The settings"))


def _of_job(place: Place, name: str | None, pairwise: bool) -> dict[str, Any]:
    config = config_of(place, [], schema_of(place / "config.yaml" if place.is_dir() else place))
    if isinstance(config, RunConfig) and config.reward is not None:
        if name or pairwise:
            raise ConfigError(f"{place} is a run, which has one reward: remove --reward and --pairwise.")
        return {"reward": as_settings(config.reward)}
    if not isinstance(config, EvaluateConfig) or not (config.rewards or config.side_by_side):
        raise ConfigError(f"{place} names no reward and no judge.")
    if config.side_by_side is not None and (pairwise or not (name or config.rewards)):
        return {"side_by_side": as_settings(config.side_by_side)}
    if name is None and len(config.rewards) == 1 and config.side_by_side is None and not pairwise:
        name = next(iter(config.rewards))
    if name not in config.rewards:
        choices = [f"--reward {each}" for each in config.rewards] + ["--pairwise"] * bool(config.side_by_side)
        raise ConfigError(f"Choose what to check in {place}: {', '.join(choices)}.")
    return {"reward": as_settings(config.rewards[name])}
