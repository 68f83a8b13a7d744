"""Names to classes: the one table of everything that a configuration can choose.

A new loss, selection, pairing, reward, engine or data layout is one file and one line here. Then regenerate the
settings reference: `rayflow settings > rayflow/docs/REFERENCE.md`. A user's own class needs no line at all: its
`kind` is "their_package.module:Class".
"""

from __future__ import annotations

import difflib
import importlib
import inspect
import os
import sys
from typing import Any

from rayflow.errors import ConfigError, RayflowError

FAMILIES: dict[str, dict[str, str]] = {
    "engine": {
        "vllm": "rayflow.engines.vllm:VllmEngine",
        "transformers": "rayflow.engines.transformers:TransformersEngine",
        "openai": "rayflow.engines.openai:OpenAiEngine",
        "fake": "rayflow.engines.fake:FakeEngine",
    },
    "reward": {
        "classifier": "rayflow.rewards.classifier.reward:ClassifierReward",
        "ranker": "rayflow.rewards.ranker:RankerReward",
        "rule": "rayflow.rewards.rule:RuleReward",
        "environment": "rayflow.rewards.environment:EnvironmentReward",
        "http": "rayflow.rewards.http:HttpReward",
        "ensemble": "rayflow.rewards.ensemble:EnsembleReward",
        "by_task": "rayflow.rewards.by_task:ByTaskReward",
        "judge": "rayflow.rewards.judge.reward:JudgeReward",
        "chain": "rayflow.rewards.chain:ChainReward",
        "math": "rayflow.rewards.verifiers.math:MathVerifier",
        "constraints": "rayflow.rewards.verifiers.constraints:ConstraintsVerifier",
        "code": "rayflow.rewards.verifiers.code:CodeVerifier",
        "chrf": "rayflow.rewards.verifiers.chrf:ChrfReward",
        "json_fields": "rayflow.rewards.verifiers.json_fields:JsonFieldsVerifier",
        "exact": "rayflow.rewards.verifiers.exact:ExactVerifier",
        "choice": "rayflow.rewards.verifiers.choice:ChoiceVerifier",
        "json_schema": "rayflow.rewards.verifiers.json_schema:JsonSchemaVerifier",
        "tool_call": "rayflow.rewards.verifiers.tool_call:ToolCallVerifier",
    },
    "selection": {
        "rejection": "rayflow.selection.rejection:RejectionSampling",
        "gumbel": "rayflow.selection.gumbel:Gumbel",
        "top_k": "rayflow.selection.top_k:TopK",
        "first_k": "rayflow.selection.first_k:FirstK",
        "threshold": "rayflow.selection.threshold:Threshold",
        "knockout": "rayflow.selection.knockout:Knockout",
        "all": "rayflow.selection.all:All",
    },
    "pairing": {
        "first_round": "rayflow.pairing.first_round:FirstRound",
        "tournament": "rayflow.pairing.tournament:Tournament",
        "gap": "rayflow.pairing.gap:Gap",
        "best_worst": "rayflow.pairing.best_worst:BestWorst",
        "min_of_m": "rayflow.pairing.min_of_m:MinOfM",
        "right_wrong": "rayflow.pairing.right_wrong:RightWrong",
        "delta": "rayflow.pairing.delta:Delta",
        "below_mean": "rayflow.pairing.below_mean:BelowMean",
        "all_pairs": "rayflow.pairing.all_pairs:AllPairs",
        "none": "rayflow.pairing.no_pairs:NoPairs",
    },
    "loss": {
        "sigmoid_norm": "rayflow.losses.sigmoid_norm:SigmoidNorm",
        "margin_dpo_nll": "rayflow.losses.margin_dpo_nll:MarginDpoNll",
        "sft_dpo": "rayflow.losses.sft_dpo:SftDpo",
        "dpo_per_token": "rayflow.losses.dpo_per_token:DpoPerToken",
        "hinge_norm": "rayflow.losses.hinge_norm:HingeNorm",
        "hinge": "rayflow.losses.hinge:Hinge",
        "slic": "rayflow.losses.slic:Slic",
        "cross_entropy": "rayflow.losses.cross_entropy:CrossEntropy",
        "rrhf": "rayflow.losses.rrhf:Rrhf",
        "lipo_lambda": "rayflow.losses.lipo_lambda:LipoLambda",
        "margin_weighted": "rayflow.losses.margin_weighted:MarginWeighted",
        "r_dpo": "rayflow.losses.r_dpo:RDpo",
        "simpo": "rayflow.losses.simpo:SimPo",
        "apo_zero": "rayflow.losses.apo_zero:ApoZero",
        "qrpo": "rayflow.losses.qrpo:Qrpo",
        "nca": "rayflow.losses.nca:Nca",
        "info_nca": "rayflow.losses.info_nca:InfoNca",
        "ipo": "rayflow.losses.ipo:Ipo",
        "chosen_likelihood": "rayflow.losses.chosen_likelihood:ChosenLikelihood",
        "weighted_sum": "rayflow.losses.weighted_sum:WeightedSum",
        "bradley_terry": "rayflow.losses.bradley_terry:BradleyTerry",
    },
    "tracker": {
        "none": "rayflow.tracking.base:Nowhere",
        "tensorboard": "rayflow.tracking.tensorboard:TensorBoard",
        "mlflow": "rayflow.tracking.mlflow:Mlflow",
        "wandb": "rayflow.tracking.wandb:Wandb",
        "trackio": "rayflow.tracking.trackio:Trackio",
    },
    "judge": {
        "engine": "rayflow.judges.engine:EngineJudge",
        "openai": "rayflow.judges.openai:OpenAiJudge",
    },
    # `auto` tries them in this order: the most particular first.
    "layout": {
        "hh": "rayflow.sources.layouts.hh:HelpfulHarmless",
        "tldr": "rayflow.sources.layouts.tldr:Tldr",
        "ultrafeedback": "rayflow.sources.layouts.ultrafeedback:UltraFeedback",
        "groups": "rayflow.sources.layouts.groups:Groups",
        "ranked": "rayflow.sources.layouts.ranked:Ranked",
        "trl": "rayflow.sources.layouts.trl:Trl",
        "prompts": "rayflow.sources.layouts.prompts:Prompts",
        "auto": "rayflow.sources.layouts.auto:Auto",
    },
}

_FUNCTION_LOSS = "rayflow.losses.function:FunctionLoss"

KIND_ALIASES: dict[str, dict[str, str]] = {
    "loss": {"dpo": "sigmoid_norm", "sft": "cross_entropy"},
    "selection": {"rso": "rejection"},
    "pairing": {"rs_dpo": "gap"},
    "reward": {"function": "rule"},
}
"""Other accepted names of kinds. Only the name in `FAMILIES` is stored and fingerprinted."""

ALSO_CALLED = {
    "loss": {
        "sigmoid": "sigmoid_norm",
        "cdpo": "sigmoid_norm",
        "robust": "sigmoid_norm",
        "odpo": "margin_weighted",
        "rpo": "weighted_sum",
    },
    "selection": {"best_of_n": "top_k", "raft": "top_k", "rest": "threshold"},
}
"""What people may look for under another name than ours, for the error message."""


def stored_kind(family: str, kind: Any) -> Any:
    """The name under which a kind is stored: an alias is resolved, and anything else is returned unchanged."""
    return KIND_ALIASES.get(family, {}).get(kind, kind) if isinstance(kind, str) else kind


def shown_kind(kind: str) -> str:
    """What output and the manual call a kind. Only the reward `function` is stored under another name."""
    return "function" if kind == "rule" else kind


def resolve(family: str, kind: str) -> type[Any]:
    """The class that `kind` names in `family`.

    Args:
        family: a key of FAMILIES.
        kind: a name from its table, or "module:Class" for a plug-in.

    Raises:
        ConfigError: unknown name (the nearest one is offered), or a plug-in that cannot be used.
    """
    table = FAMILIES[family]
    known = ", ".join(sorted(map(shown_kind, table)))
    if not isinstance(kind, str):
        raise ConfigError(f"{family} kind must be a name, not {kind!r}. Known: {known}.")
    target = table.get(stored_kind(family, kind), kind)
    if ":" not in target:
        aliases = KIND_ALIASES.get(family, {})
        meant = (ALSO_CALLED.get(family, {}) | aliases).get(kind.lower().replace("-", "_"))
        near = [meant] if meant else difflib.get_close_matches(kind, [*table, *aliases], n=1)
        hint = f" Did you mean '{shown_kind(near[0])}'?" if near else ""
        raise ConfigError(
            f"Unknown {family} kind '{kind}'.{hint} Known: {known}; or 'your_module:YourClass' for a plugin."
        )
    chosen = load_object(target, f"{family} kind")
    if family == "loss" and inspect.isroutine(chosen):
        return load_object(_FUNCTION_LOSS, "loss kind")
    if not hasattr(getattr(chosen, "Config", None), "model_validate"):
        raise ConfigError(
            f"{family} kind '{target}' has no nested class Config(KindOptions), with KindOptions from "
            f"rayflow.core.options, so it is not a {family}."
        )
    return chosen


def is_plug_in(part: object) -> bool:
    """Whether a part's class is someone's own, which does not know our exceptions."""
    module = type(part).__module__
    return not module.startswith("rayflow.") or f"{module}:{type(part).__name__}" == _FUNCTION_LOSS


def look_in_current_folder() -> None:
    """Find modules of the user there too, such as a reward or a loss; last, so that they stand in for nothing else."""
    if (folder := os.getcwd()) not in sys.path:
        sys.path.append(folder)


def load_object(target: str, what: str) -> Any:
    """Import "module:name".

    Args:
        target: the import path, module and attribute separated by a colon.
        what: what the user was naming, for the error message.

    Raises:
        ConfigError: not of that form, the module cannot be imported or fails meanwhile, or has no such name.
        RayflowError: the module's own, unchanged.
    """
    module_name, _, name = target.partition(":")
    if not module_name or not name:
        raise ConfigError(f"{what} '{target}' must have the form 'module:name'.")
    try:
        module = importlib.import_module(module_name)
    except ImportError as error:
        raise ConfigError(
            f"{what} '{target}': cannot import '{module_name}' ({error}). "
            "Is its directory on PYTHONPATH, or its package installed?"
        ) from error
    except RayflowError:  # already says what to do, such as a package to install
        raise
    except Exception as error:  # the user's module may fail in any way while it is imported
        raise ConfigError(
            f"{what} '{target}': '{module_name}' fails on import with {type(error).__name__}: {error}"
        ) from error
    try:
        return getattr(module, name)
    except AttributeError:
        near = difflib.get_close_matches(name, dir(module), n=1)
        hint = f" Did you mean '{near[0]}'?" if near else ""
        raise ConfigError(f"{what} '{target}': module '{module_name}' has no '{name}'.{hint}") from None
