"""The names that people try first mean the stored ones, wherever settings are given."""

from __future__ import annotations

import pytest
import yaml
from typer.testing import CliRunner

import rayflow
from rayflow.cli.app import app
from rayflow.config import RunConfig, load_config, override
from rayflow.errors import ConfigError
from rayflow.losses.sigmoid_norm import SigmoidNorm
from rayflow.plans.run import build_run_plan
from rayflow.study.configs import load_study
from tests.readme import ROOT

SENTIMENT = "rayflow.rewards.sentiment:compound"
MINIMAL = {"name": "a", "model": "org/model", "prompts": {"train": {"path": "p.jsonl"}}, "reward": "math"}
SAME = [
    ("train.loss=dpo", "train.loss=sigmoid_norm"),
    ("train.loss.kind=sft", "train.loss.kind=cross_entropy"),
    ("select={kind: rso, beta: 0.1}", "select={kind: rejection, beta: 0.1}"),
    ("pair=rs_dpo", "pair=gap"),
    ("reward={kind: function, function: 'm:f'}", "reward={kind: rule, function: 'm:f'}"),
    (
        "train.loss={kind: weighted_sum, parts: [{loss: dpo}]}",
        "train.loss={kind: weighted_sum, parts: [{loss: sigmoid_norm}]}",
    ),
    ("prompts.train.decontaminate=[$BENCH/b.jsonl]", "prompts.train.without=[/data/b.jsonl]"),
]


def write(path, settings):
    path.write_text(yaml.safe_dump(settings))
    return path


@pytest.mark.parametrize(("alias", "stored"), SAME)
def test_an_alias_is_stored_and_fingerprinted_as_the_name_it_stands_for(tmp_path, monkeypatch, alias, stored):
    monkeypatch.setenv("BENCH", "/data")
    file = write(tmp_path / "run.yaml", MINIMAL)
    one, other = load_config(file, [alias]), load_config(file, [stored])
    assert one.to_yaml() == other.to_yaml() and one.identity() == other.identity()


def test_naming_the_same_kind_by_its_other_name_keeps_its_settings(tmp_path):
    given = {"select": {"kind": "rso", "beta": 0.1}, "train": {"loss": {"gamma": 0.3}}}
    file = write(tmp_path / "run.yaml", MINIMAL | given)
    config = load_config(file, ["select.kind=rejection", "train.loss.kind=dpo"])
    assert (config.select.beta, config.train.loss.gamma) == (0.1, 0.3)
    assert override(config, {"select.kind": "rso"}).select.beta == 0.1


def test_an_options_object_may_have_an_alias_too():
    config = RunConfig.model_validate(MINIMAL | {"train": {"loss": SigmoidNorm.Config(kind="dpo")}})
    assert config.train.loss.kind == "sigmoid_norm"


def test_the_last_layer_wins_whichever_name_it_uses(tmp_path):
    write(tmp_path / "base.yaml", MINIMAL | {"prompts": {"train": {"path": "p", "without": ["a"]}}})
    child = {"extends": "base.yaml", "prompts": {"train": {"decontaminate": [{"path": "b"}]}}}
    file = write(tmp_path / "child.yaml", child)

    def paths(config):
        return [source.path for source in config.prompts.train.without]

    assert paths(load_config(file)) == ["b"]
    assert paths(load_config(file, ["prompts.train.without=[c]"])) == ["c"]
    assert paths(load_config(file, ["prompts.train.decontaminate.0.path=d"])) == ["d"]
    assert paths(override(load_config(file), {"prompts.train.decontaminate": ["e"]})) == ["e"]


def test_both_names_in_one_block_are_an_error_and_a_benchmark_keeps_its_switch(tmp_path):
    both = {"prompts": {"train": {"path": "p", "without": ["a"], "decontaminate": ["b"]}}}
    with pytest.raises(ConfigError, match="'decontaminate' and 'without' are two names of one setting"):
        load_config(write(tmp_path / "both.yaml", MINIMAL | both))
    benchmark = "evaluate.benchmarks=[{name: gsm8k, decontaminate: false}]"
    config = load_config(write(tmp_path / "run.yaml", MINIMAL), [benchmark])
    assert config.evaluate.benchmarks[0].decontaminate is False


def test_a_run_resumes_under_the_other_names(tmp_path, tiny_model):
    benchmark = tmp_path / "benchmark.jsonl"
    benchmark.write_text('{"prompt": "What is the capital of the country that lies north of Spain?"}\n')

    def spelled(without, rule, rejection, gap, loss):
        settings = {
            "name": "a",
            "runs_dir": str(tmp_path),
            "model": tiny_model,
            "prompts": {"train": {"path": "jobs/prompts/quickstart.jsonl", without: [str(benchmark)]}},
            "sample": {"engine": "fake", "num_candidates": 8},
            "reward": {"kind": rule, "function": SENTIMENT},
            "select": {"kind": rejection, "num_accepted": 4},
            "pair": {"kind": gap, "eta": 0.5},
            "train": {"loss": loss},
            "compute": {"runner": "local"},
        }
        return settings, write(tmp_path / f"{loss}.yaml", settings)

    aliases, alias_file = spelled("decontaminate", "function", "rso", "rs_dpo", "dpo")
    _, stored_file = spelled("without", "rule", "rejection", "gap", "sigmoid_norm")
    plans = [build_run_plan(load_config(file)) for file in (alias_file, stored_file)]
    assert plans[0].identities == plans[1].identities and "train" in plans[0].identities

    run = rayflow.run(aliases, until="score", quiet=True)
    written = {path: path.stat().st_mtime_ns for path in run.folder.rglob("*.parquet")}
    CliRunner().invoke(app, ["run", str(stored_file), "--until", "select"], catch_exceptions=False)
    assert written and written == {path: path.stat().st_mtime_ns for path in written}
    assert run.pairs().num_rows > 0
    flags = ["select", str(run.folder), "--pairing", "rs_dpo", "--beta", "0.3", "--name", "b"]
    CliRunner().invoke(app, flags, catch_exceptions=False)
    assert load_config(tmp_path / "b/config.yaml").pair == plans[0].config.pair


def test_a_study_takes_aliases_in_its_rows():
    def row(loss):
        added = f"rows.new={{title: New, settings: {{train.loss: {loss}}}}}"
        return load_study(ROOT / "jobs/configs/study/losses.yaml", [added]).row("new", 1)

    assert row("sft") == row("cross_entropy") != row("dpo")
