"""The steps of a run, a reward model's training, an evaluation, a generation or a study."""

from __future__ import annotations

from rayflow.migrate.corrections import (
    Block,
    began_before,
    correct_config,
    correct_study_results,
    corrected,
    each_block,
    restamp,
)
from rayflow.migrate.directory import Directory
from rayflow.migrate.settings import respelled


def correct_settings(run: Directory) -> None:
    """Format 3 has no wrong default and no version of the reader. Finished stages stay finished."""
    _restart_unfinished_reading(run)
    correct_config(run)
    config, is_of_table = (
        run.settings(),
        run.root.parent.name == "trained" or run.root.parent.parent.name == "attempts",
    )
    if began_before(run, "0.7.0"):
        config = each_block(config, _without_default_dtype)
    has_final_prompts = is_of_table and "train" in config.get("prompts", {})
    if has_final_prompts:
        config["prompts"]["train"]["chat"] = False
    run.write_settings(config)

    train = config.get("train") or {}
    kept_poor_ties = began_before(run, "0.6.0")
    had_whole_targets = began_before(run, "0.5.0") and (train.get("adapter") or {}).get("base") == "4bit"
    compared = {
        name
        for path in run.glob("*/manifest.json")
        for name in run.json(path).get("identity", {}).get("inputs", ())
    }

    def correct(stage: str, identity: Block) -> Block:
        # The other side of this comparison would get today's reward. So the run stops, and asks to score both again.
        is_half_compared = "-score" in stage and stage not in compared
        identity = respelled(identity) if is_half_compared else corrected(identity, run)
        if stage == "prompts" and has_final_prompts:
            return identity | {"config": identity["config"] | {"chat": False}}
        if stage == "pair" and kept_poor_ties and _drops_poor_ties(identity, train):
            return identity | {"poor_ties": "dropped"}
        if stage == "stay-logprobs" and had_whole_targets:
            return identity | {"precision": "4bit"}
        return identity

    restamp(run, correct)
    correct_study_results(run)
    _count_trained_prompts(run)


def _count_trained_prompts(run: Directory) -> None:
    """Before a training could skip prompts, it counted only those that it was given."""
    for path in run.glob("*-train/manifest.json"):
        manifest = run.json(path)
        if "num_groups" in (extra := manifest.get("extra", {})):
            run.write_json(path, manifest | {"extra": {"num_trained": extra["num_groups"]} | extra})


def _restart_unfinished_reading(run: Directory) -> None:
    """Today's reader may read a file differently, and nothing has been computed from these shards yet."""
    for stage in (path.removesuffix("/stage.json") for path in run.glob("*prompts/stage.json")):
        if run.text(f"{stage}/manifest.json") is None:
            for marker in run.glob(f"{stage}/shards/*.json"):
                run.delete(marker)


def _without_default_dtype(block: Block) -> Block:
    """An engine's default was stored like a setting, and a generation would inherit it. The fingerprint is the same."""
    is_default = block.get("kind") in ("vllm", "transformers") and block.get("dtype") == "bfloat16"
    return block | {"dtype": None} if is_default else block


def _drops_poor_ties(pairing: Block, train: Block) -> bool:
    """Whether today's plan does so in a `pair` stage with this identity."""
    if pairing["pair"].get("ties") != "random" or "score" not in pairing["inputs"] or "labels" in pairing:
        return False
    from pydantic import TypeAdapter, ValidationError

    from rayflow.core.options import STORED, LossOptions, build
    from rayflow.losses.base import needs

    try:
        loss = TypeAdapter(LossOptions).validate_python(train.get("loss"), context=STORED)
    except ValidationError:  # the user's own loss, which this command cannot import
        return False
    return needs(build("loss", loss)).imitates_chosen
