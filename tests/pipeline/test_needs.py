"""What parts and stages declare, and what holds for plugins that declare nothing."""

from __future__ import annotations

from dataclasses import dataclass, replace

import pytest

from rayflow.core.options import KindOptions
from rayflow.engines.base import EngineNeeds, engine_needs
from rayflow.engines.fake import FakeEngine
from rayflow.errors import ConfigError
from rayflow.pairing.base import PairingNeeds, pairing_needs
from rayflow.pipeline.checks.preflight import preflight
from rayflow.pipeline.stages.base import WholeStage
from rayflow.plans.run import build_run_plan
from rayflow.rewards.base import RewardNeeds, reward_needs
from rayflow.selection.base import SelectionNeeds, selection_needs
from tests.pipeline.helpers import run_data, with_settings

HERE = "tests.pipeline.test_needs"


class Silent:
    class Config(KindOptions):
        kind: str = f"{HERE}:Silent"

    def __init__(self, options):
        pass


class Remote(FakeEngine):
    class Config(FakeEngine.Config):
        kind: str = f"{HERE}:Remote"

    local_weights = False


def test_a_plugin_that_declares_nothing_has_the_defaults():
    options = Silent.Config()
    assert reward_needs(Silent(options)) == RewardNeeds()
    assert engine_needs(options, Silent(options)) == EngineNeeds()
    assert selection_needs(options) == SelectionNeeds()
    assert pairing_needs(options) == PairingNeeds()


def test_needs_are_read_from_the_part_and_from_its_settings(config):
    needs = selection_needs(config.select)
    assert needs.needs_keys and needs.num_accepted == 4 and not needs.stops_early


def test_a_model_without_local_weights_is_a_name_in_the_fingerprint(settings):
    plan, _ = run_data(with_settings(settings, sample={"engine": f"{HERE}:Remote", "num_candidates": 8}))
    assert plan.identities["sample"]["models"] == [] and plan.identities["sample"]["model"] == "fake"
    assert plan.stages["sample"].resources().models == ()


def test_a_new_stage_is_checked_without_a_line_in_the_preflight(config):
    @dataclass(kw_only=True)
    class Refusing(WholeStage):
        def identity(self):
            return {}

        def run(self, context):
            return {}

        def check(self, context):
            if context.pending:
                raise ConfigError("not here")

    plan = build_run_plan(config)
    plan = replace(plan, steps=(*plan.steps, (Refusing(name="refusing"),)))
    preflight(plan, only=["prompts"])
    with pytest.raises(ConfigError, match="not here"):
        preflight(plan)
