"""Runs that cannot make a pair: refused before sampling where it is known, stopped behind the pairs where it shows."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Any

import pytest
from typer.main import get_command

from rayflow.cli.app import app
from rayflow.errors import ArtifactError, ConfigError, StageError
from rayflow.pipeline.checks.settings import check_method
from rayflow.pipeline.method import Method
from rayflow.publish.export import write_trl
from rayflow.workflows import job
from tests.pipeline.helpers import run_data, with_settings

EVEN = {"kind": "rule", "function": "tests.pipeline.conftest:even"}


def has_many_words(prompt: str, response: str) -> float:
    return float(len(response.split()) > 10)


@pytest.mark.parametrize(
    ("select", "num_candidates", "said"),
    [
        ({"num_accepted": 1}, 16, "with select.num_accepted=1 no prompt"),
        ({"num_accepted": 1}, 1, "with sample.num_candidates=1 no prompt"),
        ({"kind": "all"}, 1, "with sample.num_candidates=1 no prompt"),
        (
            {"kind": "knockout"},
            16,
            "with select.num_accepted=1 .select.kind 'knockout' accepts one. no prompt",
        ),
        ({"num_accepted": 2}, 2, None),
        ({"kind": "all"}, 2, None),
        ({"num_accepted": 2, "shortfall": "resample"}, 1, None),
    ],
)
def test_a_single_response_makes_no_pair(
    settings: dict, select: dict[str, Any], num_candidates: int, said: str | None
) -> None:
    changes = {"select": select, "sample": {**settings["sample"], "num_candidates": num_candidates}}
    config = with_settings(settings, **changes)
    unpaired = with_settings(settings, **changes, train={"loss": "cross_entropy"})
    check_method(unpaired, Method(unpaired))
    if said is None:
        check_method(config, Method(config))
        return
    with pytest.raises(ConfigError, match=f"Loss 'sigmoid_norm' trains on pairs, and {said}"):
        check_method(config, Method(config))


def test_a_run_whose_responses_are_all_tied_stops_behind_its_pairs(settings: dict, tiny_model: str) -> None:
    config = with_settings(settings, reward=EVEN, model=tiny_model)
    for _ in range(2):  # going on with it says the same
        with pytest.raises(StageError, match="no preference pair to train on: .* Nothing after .*05-pair"):
            job.run(config)
    assert (config.root / "05-pair" / "manifest.json").exists()
    assert not (config.root / "06-reference").exists()
    job.run(config, until="select")  # for who wants to look at what there is


def error_of(settings: dict, **changes: Any) -> str:
    """Of the stages up to the pairs; "" if there are pairs."""
    plan, _ = run_data(with_settings(settings, **changes), force=("sample",))
    try:
        plan.stages["pair"].check_all(plan.artifacts["pair"])
    except StageError as error:
        return str(error).partition(" Nothing after ")[0]
    return ""


def settings_in(message: str) -> set[str]:
    return set(re.findall(r"\b(?:sample|select|pair)[.:_] ?\w+", message.partition("too few.")[2]))


@pytest.mark.long
def test_the_error_names_truncation_and_the_common_reward_and_its_advice_works(settings: dict) -> None:
    def error(max_tokens: int) -> str:
        reward = {"kind": "rule", "function": f"{__name__}:has_many_words"}
        sample = settings["sample"] | {"max_tokens": max_tokens}
        return error_of(settings, sample=sample, reward=reward, select="all", pair="best_worst")

    message = error(1)
    assert "Every response has the reward 0. 100% of the responses were truncated." in message
    assert settings_in(message) == {"sample.max_tokens", "sample.stop"}
    assert error(200) == ""


@pytest.mark.long
def test_tied_rewards_get_no_advice_on_selection_or_pairing(settings: dict) -> None:
    message = error_of(settings, reward=EVEN, sample=settings["sample"] | {"max_tokens": 200})
    assert "Every response has the reward" in message and "try-reward" in message
    assert settings_in(message) == {"sample.num_candidates", "sample.temperature"}


@pytest.mark.long
def test_where_rewards_differ_the_error_names_the_setting_that_dropped_the_pairs(settings: dict) -> None:
    settings = settings | {"select": "all", "sample": settings["sample"] | {"max_tokens": 200}}
    message = error_of(settings, pair={"kind": "gap", "tau": 1000})
    assert "the pairing 'gap' kept no pair: lower pair.eta." in message
    assert error_of(settings, pair={"kind": "gap", "tau": 1000, "eta": 0.5}) == ""


@pytest.mark.parametrize("suffix", ["jsonl", "parquet"])
def test_no_pairs_are_not_exported(settings: dict, tmp_path: Path, suffix: str) -> None:
    pair = {"kind": "first_round"}
    config = with_settings(settings, reward=EVEN, pair=pair, train={"loss": "cross_entropy"})
    plan, _ = run_data(config)  # whose loss learns from no pairs
    path = tmp_path / f"pairs.{suffix}"
    with pytest.raises(
        ArtifactError, match="There is no pair to write: for every prompt of .*05-pair, the accepted"
    ) as told:
        write_trl(plan.artifacts, path)
    assert not path.exists()
    assert set(re.findall("`rayflow ([a-z-]+)", str(told.value))) == {"report", "select"}
    assert set(re.findall("rayflow ([a-z-]+)", str(told.value))) <= set(get_command(app).commands)
