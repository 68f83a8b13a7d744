"""The tables of earlier releases' settings, and the rule that nothing outside `migrate` knows a release."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

import rayflow
from rayflow.config import RunConfig
from rayflow.config.load import as_given, load_options
from rayflow.core.options import STORED, Options
from rayflow.core.registry import FAMILIES
from rayflow.errors import ArtifactError
from rayflow.migrate import settings
from rayflow.migrate.settings import former_defaults, respelled
from rayflow.rewards.http import HttpReward
from rayflow.selection.base import MinRewardOptions
from rayflow.storage.versions import Format
from rayflow.training.options import ChoiceOptions, LimitOptions
from tests.stored import describe

PACKAGE = Path(rayflow.__file__).parent
OF_A_RELEASE = re.compile(
    r"(before|since|until|from|after|of|in) (rayflow |version |release )?0\.\d\.0\b"
    r"|(earlier|older|former) (rayflow|release|versions? of rayflow)"
    r"|began_before|reader_version|is_legacy|\"legacy\"",
    re.IGNORECASE,
)


def test_only_migrate_knows_earlier_releases():
    sources = (path for path in PACKAGE.rglob("*") if path.suffix in (".py", ".j2"))
    found = [
        (str(path), match[0])
        for path in sources
        if not path.is_relative_to(PACKAGE / "migrate")
        for match in OF_A_RELEASE.finditer(path.read_text(encoding="utf-8"))
    ]
    assert found == []


def subclasses(block):
    return {block}.union(*map(subclasses, block.__subclasses__()))


@pytest.mark.parametrize("table", ["ADDED", "FORMER_DEFAULTS", "_FINGERPRINTED_AS"])
def test_each_line_names_one_class_and_settings_that_it_declares(table):
    """A renamed class would otherwise change fingerprints without a word."""
    describe.kinds()  # imports every block
    blocks = [each for each in subclasses(Options) if each.__module__.startswith("rayflow.")]
    for name, entries in getattr(settings, table).items():
        (block,) = (each for each in blocks if each.__qualname__ == name)
        assert entries.keys() <= block.__annotations__.keys(), name


def test_a_stored_block_means_what_it_meant_and_keeps_its_fingerprint():
    stored = ChoiceOptions.model_validate({}, context=STORED)
    assert stored.max_trainings == 5 and "max_trainings" not in stored.identity()
    assert ChoiceOptions().identity() == stored.identity() | {"max_trainings": None}


def test_a_plugins_own_setting_is_always_fingerprinted():
    class Own(MinRewardOptions):
        min_reward: float | None = None

    assert "min_reward" in Own(kind="a").identity()
    assert "min_reward" not in MinRewardOptions(kind="a").identity()


@pytest.mark.parametrize(
    ("given", "stored", "kept"),
    [
        ({}, {"max_retries": 5}, {"max_retries": 5}),
        ({"max_retries": None}, {"max_retries": 5}, {}),
        ({}, {"max_retries": 7}, {}),  # that was nobody's default
    ],
)
def test_an_unset_setting_keeps_its_former_default(given, stored, kept):
    reward = HttpReward.Config(url="http://localhost:1", **given)
    assert former_defaults(reward, stored) == kept
    assert ("max_retries" in as_given(reward, reward.model_dump(mode="json"))) == bool(given)


def test_a_submitted_configuration_does_not_set_a_limit_that_would_then_be_enforced():
    limits = LimitOptions()
    assert LimitOptions.model_validate(as_given(limits, limits.model_dump(mode="json"))).enforce == ()


@pytest.mark.parametrize(
    ("version", "rule"), [(1, "exact"), (2, "exact"), (3, "normalized"), (5, "normalized")]
)
def test_the_file_that_began_a_job_is_read_in_todays_spelling(version, rule):
    train = {"path": "p", "layout": "rayflow.sources.hh:HelpfulHarmless", "reader_version": version}
    reward = {"kind": "rayflow.rewards.classifier:ClassifierReward", "model": "m", "input_format": "legacy"}
    data = {"name": "a", "model": "m", "prompts": {"train": train}, "reward": reward}
    config = load_options(data, [], RunConfig, "The run")
    assert (config.prompts.train.layout.kind, config.prompts.train.split_rule) == ("hh", rule)
    assert (config.reward.kind, config.reward.input_format) == ("classifier", "auto")


@pytest.mark.parametrize(("kind", "target"), FAMILIES["layout"].items())
def test_a_layout_is_found_under_the_module_that_it_had(kind, target):
    assert respelled(target.replace(".layouts.", ".")) == kind


@pytest.mark.parametrize("number", [1, 5, "x"])
def test_an_unknown_format_is_refused(number):
    with pytest.raises(
        ArtifactError, match=f"a has format {number} of a list, but this version .* reads 2 to 4"
    ):
        Format("a list", number=4, first=2).checked({"format": number}, Path("a"))
