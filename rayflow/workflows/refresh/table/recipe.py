"""What a row of the table was made from, and the run that makes new ones.

A row is up to date when its prompt's content, the columns that the reward reads and the four parts of its recipe are
those of today; each part is the fingerprint of a stage's own identity (settings and models' content), so that hardware
never counts and a changed weight always does.
"""

from __future__ import annotations

import json
import re
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass, fields, replace
from pathlib import Path
from typing import Any

from rayflow.config import PromptSource
from rayflow.config.refresh import RefreshConfig
from rayflow.core.options import build
from rayflow.core.rows import TYPED_COLUMN, Prompt
from rayflow.errors import ArtifactError, ConfigError
from rayflow.models.chat.episode import episodes_of
from rayflow.models.resolve import model_digest
from rayflow.pipeline.checks.data import Looked
from rayflow.pipeline.checks.preflight import preflight
from rayflow.pipeline.plan import Plan, own_identity
from rayflow.pipeline.stages.base import Stage
from rayflow.pipeline.stages.sample import SampleStage
from rayflow.plans.run import build_run_plan
from rayflow.rewards.base import RewardNeeds, reward_needs
from rayflow.storage.artifact import fingerprint
from rayflow.storage.paths import Place
from rayflow.workflows.refresh.runs import data_config
from rayflow.workflows.refresh.table.examples import stored_example

STAGES = ("prompts", "sample", "score", "select", "pair")
_GIVEN = {"model": "given", "content": "given"}
"""The policy of responses that were made elsewhere, whichever model is in service."""


@dataclass(frozen=True)
class Recipe:
    """What all rows that are computed today have in common.

    Attributes:
        policy: name and content of the model that samples, such as "SmolLM2-1a2b3c4d5e6f"; the name is for people.
        sampling: engine, settings and seed.
        reward: the reward's settings and models.
        selection: selection and pairing.
    """

    policy: str
    sampling: str
    reward: str
    selection: str

    def changed_part(self, other: Recipe) -> str | None:
        """The first part in which another recipe differs; None if it is the same."""
        mine, others = self.identity(), other.identity()
        return next((name for name in mine if mine[name] != others[name]), None)

    def identity(self) -> dict[str, str]:
        """By part what decides the rows: of the policy its content alone, whatever its folder is called."""
        return self.to_dict() | {"policy": self.policy.rpartition("-")[2]}

    def to_dict(self) -> dict[str, str]:
        """As JSON."""
        return asdict(self)


PARTS = tuple(each.name for each in fields(Recipe))


def settings_of(config: RefreshConfig) -> dict[str, dict[str, Any]]:
    """What each part of the recipe is made of, by its name in `Recipe`; the prompts' file is no part of it.

    Raises:
        ConfigError: a row would depend on the other rows of its day.
    """
    plan = whole_plan(config)
    if "range" in plan.stages:
        raise ConfigError(
            "select.low and select.high: give them as numbers. A refresh computes only some prompts each day, "
            "and a range measured on one day's rewards would scale the same reward differently each day."
        )

    if "beta" in plan.stages:
        raise ConfigError(
            "select.beta: give it as a number, or as auto. A refresh computes some "
            "prompts each day, and a beta solved from one day's scores would select differently from one day "
            "to the next."
        )

    if len(config.sample.resolved_sources) > 1:
        raise ConfigError("sample.sources: keep one entry. A refresh samples from a single model.")

    if "sample-stronger" in plan.stages:
        raise ConfigError("sample.weaker_model: remove it. A refresh samples from a single policy.")

    def part(*names: str) -> dict[str, Any]:
        found = {}
        for name in names:
            found[name] = own_identity(plan.stages[name])
            # Rows with such ties stay valid: training skips the ties when it reads the table.
            found[name].pop("poor_ties", None)
        return found

    if not config.selects:
        encoding = {"sample": plan.stages["encode"].identity()}
        return {
            "policy": _GIVEN,
            "sampling": encoding,
            "reward": {},
            "selection": {"source": config.source},
        }
    sample = plan.stages["sample"]
    # An endpoint's model has no weights here.
    content = model_digest(sample.model) if sample.models else sample.engine_options.identity()
    return {
        "policy": {"model": sample.model, "content": content} if isinstance(sample, SampleStage) else _GIVEN,
        "sampling": {"sample": sample.identity()},
        "reward": part("score"),
        "selection": part("select", "pair"),
    }


def recipe_of(settings: dict[str, dict[str, Any]], names: Mapping[str, str]) -> Recipe:
    """The recipe of a night's settings (see `settings_of`), in a table whose `fingerprints` are `names`."""
    prints = {part: fingerprint(made_of) for part, made_of in settings.items() if part != "policy"}
    prints = {part: names.get(each, each) for part, each in prints.items()}
    return Recipe(policy=_policy_name(**settings["policy"]), **prints)


def _policy_name(model: str, content: Any) -> str:
    """Readable, and fit for the name of a folder: partitions are folders."""
    name = re.sub(r"[^A-Za-z0-9._-]", "-", Path(model).name) or "model"
    return f"{name}-{policy_identity(content)}"


def policy_identity(digest: Any) -> str:
    """The part of `Recipe.policy` that a model's content decides, from its `model_digest`."""
    return fingerprint({"model": digest})[:12]


def content_of(prompt: Prompt) -> str:
    """Hash of everything that a row has from its prompt: a reward may read the target."""
    episodes = (
        {"episodes": [each.to_dict() for each in found]} if (found := episodes_of(prompt.metadata)) else {}
    )
    example = {"example": stored} if (stored := stored_example(prompt)) else {}
    return fingerprint({"prompt": prompt.prompt_id, "target": prompt.target, **episodes, **example})


def needs_of_reward(config: RefreshConfig) -> RewardNeeds:
    """What the refresh's reward declares. An environment's `reset` may read any column, and so may change a reward."""
    needs = reward_needs(None if config.reward is None else build("reward", config.reward))
    has_reset = config.source == "sampled" and config.environment and config.environment.factory
    return replace(needs, columns=None) if has_reset else needs


def columns_digest(metadata: str, names: Sequence[str] | None) -> str:
    """Hash of those columns of a row's metadata that the reward reads (None: all); "" where it has none of them."""
    if not metadata or (names is not None and not names):
        return ""
    read = {name: value for name, value in json.loads(metadata).items() if names is None or name in names}
    read.pop(TYPED_COLUMN, None)  # it repeats other columns, and depends on the file's other rows
    read = _without_nulls(read)
    return fingerprint(read) if read else ""


def _without_nulls(value: Any) -> Any:
    """Parquet pads every object with the keys of all other rows, so a null key is no change."""
    if isinstance(value, dict):
        return {key: _without_nulls(each) for key, each in value.items() if each is not None}
    return [_without_nulls(each) for each in value] if isinstance(value, list) else value


def data_plan(config: RefreshConfig, folder: Place, todo: Place) -> Plan:
    """The stages up to the pairs, as a run of their own over the prompts that must be computed.

    Args:
        config: what was asked for.
        folder: where the run goes.
        todo: the prompts, as `todo` writes them.
    """
    plan = build_run_plan(data_config(config, folder, todo))
    return replace(plan, steps=_data_steps(plan))


def _data_steps(plan: Plan) -> tuple[tuple[Stage, ...], ...]:
    if "encode" in plan.stages:
        return (plan.stages["prompts"],), (plan.stages["encode"],)
    last = next(i for i, step in enumerate(plan.steps) if step[-1].name == STAGES[-1])
    return plan.steps[: last + 1]


def data_stages(plan: Plan) -> list[str]:
    """The stages whose rows the table gets; those that follow train and evaluate."""
    return [stage.name for step in _data_steps(plan) for stage in step]


def whole_plan(config: RefreshConfig) -> Plan:
    """All that a refresh does: it trains only if that is asked for."""
    plan = build_run_plan(config)
    return plan if config.refresh.trains else replace(plan, steps=_data_steps(plan))


def checked_plan(config: RefreshConfig, source: PromptSource | None) -> tuple[Plan, list[Looked]]:
    """The whole plan after its preflight on one day's data, and what that data holds.

    Without data there is no preflight here: a run that has anything to compute makes its own.

    Raises:
        RayflowError: see `preflight`.
    """
    if source is None:
        return whole_plan(config), []
    plan = whole_plan(
        config.model_copy(update={"prompts": config.prompts.model_copy(update={"train": source})})
    )
    return plan, [each for each in preflight(plan) if each.source.name == source.name]


def check_rows(num_rows: int, num_todo: int) -> None:
    """Refuse to go on with other prompts than were chosen.

    Raises:
        ArtifactError: the run read another number of prompts than were written for it.
    """
    if num_rows != num_todo:
        raise ArtifactError(f"{num_todo} prompts were chosen to be computed, but the run has {num_rows}.")
