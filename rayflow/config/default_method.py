"""The selection and pairing of a run that names none. They follow from its loss and its reward.

reward      loss                select                          pair
any         pairs               rejection                       first_round
any         sft_dpo             rejection, beta auto            first_round, good ties kept
any         margin_dpo_nll      all                             best_worst of all tied, also with a verifier
any         others              rejection                       none
verifier    pairs               all                             right_wrong
verifier    imitates            top_k of 4, min_reward 1        none
none        any                 all                             as above

Blocks arrive as they were written. One that is invalid gets the first row here, and its error when its turn comes.
"""

from __future__ import annotations

from typing import Any

from pydantic import TypeAdapter

from rayflow.core.options import DEFAULT_KINDS, KindOptions, RewardOptions, build
from rayflow.core.outcomes import RIGHT_REWARD
from rayflow.core.registry import resolve
from rayflow.errors import ConfigError
from rayflow.losses.base import needs
from rayflow.rewards.base import reward_needs
from rayflow.training.options import TrainOptions

NUM_IMITATED = 4
"""Right answers per prompt that are imitated by default: with all of them, easy prompts would outweigh hard ones."""

EPISODE_TOKENS = 1024
EPISODE_SHARDS = 8
"""Shards in flight: each one waits for its slowest episode, and the others keep the engine busy meanwhile."""
_REWARD: TypeAdapter[KindOptions | None] = TypeAdapter(RewardOptions)


def with_episode_defaults(data: dict[str, Any]) -> dict[str, Any]:
    """The settings of a run with an environment: room for several turns, and the environment's own reward."""
    environment, sample, compute = data["environment"], data.get("sample") or {}, data.get("compute") or {}
    if isinstance(compute, dict) and isinstance(pool := compute.get("sample") or {}, dict):
        data = data | {"compute": compute | {"sample": {"in_flight": EPISODE_SHARDS} | pool}}
    if isinstance(environment, dict) and environment.get("factory"):
        data = {"reward": "environment"} | data
    return data | {"sample": {"max_tokens": EPISODE_TOKENS} | sample} if isinstance(sample, dict) else data


def default_method(data: dict[str, Any]) -> dict[str, Any]:
    """The blocks `select` and `pair` of a run's settings, with the defaults where they name no kind."""
    select, pair = data.get("select"), data.get("pair")
    if _kind(select) and _kind(pair):
        return {}
    loss = _loss(data.get("train"))
    wanted = None if loss is None else needs(loss)
    paired = wanted is None or wanted.unit == "pairs"
    if wanted is not None and wanted.top_margin_fraction:
        select = _with_default("selection", select, {"kind": "all"})
        pair = _with_default("pairing", pair, {"kind": "best_worst", "tied": "all"})
    elif wanted is not None and _is_verifier(data.get("reward")):
        right_only = {"min_reward": RIGHT_REWARD} if wanted.imitates or wanted.imitates_chosen else {}
        if paired:
            pair = _with_default("pairing", pair, {"kind": "right_wrong", **right_only})
        elif wanted.imitates:
            count = min(NUM_IMITATED, _num_candidates(data.get("sample")))
            select = _with_default("selection", select, {"kind": "top_k", "num_accepted": count})
        if _kind(pair) != "right_wrong" and not _kind(data.get("select")) and isinstance(select, dict | None):
            select = right_only | (select or {})
    elif wanted is not None and paired and wanted.mostly_imitates:
        select = _with_default("selection", select, {"kind": "rejection", "beta": "auto"})
        # A judge's best ratings often tie, and those responses are still worth imitating.
        pair = _with_default("pairing", pair, {"kind": "first_round", "ties": "random"})
    if _kind(pair) in ("right_wrong", "delta") or data.get("reward") is None:
        select = _with_default("selection", select, {"kind": "all"})
    return {
        "select": {"kind": DEFAULT_KINDS["selection"]} if select is None else select,
        "pair": {"kind": DEFAULT_KINDS["pairing"] if paired else "none"} if pair is None else pair,
    }


def given_method(data: dict[str, Any]) -> dict[str, Any]:
    """The same for `source: given`, where a prompt has few responses, and the rewards' scale is unknown.

    Raises:
        ValueError: the loss would imitate the failures too.
    """
    loss = _loss(data.get("train"))
    wanted = None if loss is None else needs(loss)
    if wanted is not None and wanted.imitates and data.get("select") is None:
        raise ValueError(
            "source 'given' with a loss that imitates needs select: set select.min_reward to the lowest reward of a "
            "good response, or select: all to imitate the failures too"
        )
    pair = "best_worst" if wanted is None or wanted.unit == "pairs" else "none"
    return {
        "select": _with_default("selection", data.get("select"), {"kind": "all"}),
        "pair": _with_default("pairing", data.get("pair"), {"kind": pair}),
    }


def _kind(block: Any) -> Any:
    if isinstance(block, KindOptions):
        return block.kind
    return block.get("kind") if isinstance(block, dict) else block


def _with_default(family: str, block: Any, default: dict[str, Any]) -> Any:
    """The block over the default. A block with settings of RSO's rule alone, such as `beta`, stays RSO's."""
    if block is None:
        return default
    if not isinstance(block, dict) or "kind" in block:
        return block
    own, usual = (
        resolve(family, kind).Config.model_fields for kind in (default["kind"], DEFAULT_KINDS[family])
    )
    return block if any(key in usual and key not in own for key in block) else default | block


def _loss(train: Any) -> Any:
    try:
        options = TrainOptions.model_validate(train or {}).loss
    except (ValueError, ConfigError):
        return None
    return build("loss", options)


def _is_verifier(reward: Any) -> bool:
    try:
        options = _REWARD.validate_python(reward)
        return options is not None and bool(reward_needs(build("reward", options)).verifier)
    except Exception:  # a plug-in may raise anything; planning builds the reward again and reports it
        return False


def _num_candidates(sample: Any) -> int:
    given = sample.get("num_candidates") if isinstance(sample, dict) else None
    return given if isinstance(given, int) and given > 0 else NUM_IMITATED
