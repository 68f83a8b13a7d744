"""Wrong defaults: stored work stays, and new rows get today's behaviour.

The stored releases have none of these cases. So today's code makes each job, and the test dates it back.
"""

from __future__ import annotations

import json
import re
from pathlib import Path

import pytest
import xlsxwriter
import yaml

import rayflow
from rayflow.config import RunConfig, load_config
from rayflow.errors import ArtifactError, ConfigError
from rayflow.migrate.door import migrate
from rayflow.plans.run import build_run_plan
from rayflow.results.stored_config import stored_config
from rayflow.sources.holdout import in_range
from rayflow.storage.artifact import fingerprint
from tests.stored.test_since_b396a0cf import rows

pytestmark = pytest.mark.long

PROSE = {"min_words": 10, "max_repetition": 0.3, "max_copied": 0.5, "min_topic_words": 1}
NO_GATE = dict.fromkeys(
    (
        "min_acceptance_rate",
        "max_reward_shift",
        "max_reward_distance",
        "min_distinct",
        "min_paired",
        "max_length_drift",
    )
)
DAYS = ("2026-11-20", "2026-11-21", "2026-11-22")


@pytest.fixture
def job(tmp_path, monkeypatch, tiny_model):
    """Every response is the right answer, and is too short for the guards of prose."""
    monkeypatch.chdir(tmp_path)
    for day in DAYS:
        questions = ({"question": f"What is {day} number {i}?", "answer": "7"} for i in range(12))
        Path(f"{day}.jsonl").write_text("".join(json.dumps(row) + "\n" for row in questions))
    return {
        "name": "job",
        "model": tiny_model,
        "prompts": {"train": {"path": f"{DAYS[0]}.jsonl"}},
        "sample": {"engine": {"kind": "fake", "words": ["7"]}, "num_candidates": 2, "max_tokens": 1},
        "reward": {"kind": "exact", "truncated": "verify", "guards": {}},
        "select": "all",
        "pair": {"kind": "first_round", "ties": "random"},
        "train": {"precision": "float32"},
        "compute": {"runner": "local"},
    }


def nightly(job, **source):
    return job | {
        "prompts": {"train": {"path": "{date}.jsonl", **source}},
        "refresh": {"missing": "keep", "gate": NO_GATE},
    }


def with_guards(job, guards):
    return job | {"reward": job["reward"] | {"guards": guards}}


def date_back(version, reader_version):
    for path in Path("runs").rglob("run.json"):
        path.write_text(json.dumps({"name": path.parent.name, "created": 1.0, "version": version}))
    for path in Path("runs").glob("*/refresh.json"):
        path.write_text(json.dumps(json.loads(path.read_text()) | {"format": 1}))
    for path in Path("runs").rglob("config.yaml"):
        settings = yaml.safe_load(
            re.sub(r"split_rule: \w+", f"reader_version: {reader_version}", path.read_text())
        )
        if version == "0.3.0":
            del settings["evaluate"]["drift"]
        path.write_text(yaml.safe_dump(settings))


def shards():
    return {path: path.read_bytes() for path in Path("runs").rglob("*.parquet")}


def test_a_run_keeps_its_scores_and_loses_the_guards_of_prose(job):
    old = rayflow.run(with_guards(job, PROSE), until="select", quiet=True).candidates()["reward"].to_pylist()
    date_back("0.3.0", 2)
    before = shards()
    rayflow.run(job, until="select", quiet=True)
    assert shards() == before and max(old) < 1
    again = rayflow.run(job, until="select", force=["score"], quiet=True)
    assert set(again.candidates()["reward"].to_pylist()) == {1}


def test_thresholds_that_a_user_has_set_stay(job):
    rayflow.run(with_guards(job, PROSE), until="select", quiet=True)
    date_back("0.4.0", 2)
    assert stored_config(Path("runs/job"), RunConfig).reward.guards.min_words == 10


def test_a_comparison_is_not_finished_under_another_reward(job):
    job["prompts"]["evaluation"] = {"path": f"{DAYS[1]}.jsonl"}
    job["evaluate"] = {"drift": None, "num_resamples": 100}
    rayflow.run(with_guards(job, PROSE), quiet=True)
    for stage in ("eval-score-policy", "evaluate"):
        next(Path("runs/job").glob(f"*-{stage}")).rename(stage)
    date_back("0.3.0", 2)
    with pytest.raises(
        ArtifactError, match="min_words: stored 10, now None(.|\n)*--force-stage eval-score-sft"
    ):
        rayflow.run(job, quiet=True)


def test_a_table_keeps_its_rows_and_scores_new_ones_without_those_guards(job):
    rayflow.refresh(nightly(with_guards(job, PROSE)), date=DAYS[0], quiet=True)
    date_back("0.3.0", 2)
    old = rows("job")
    for day in DAYS[1:]:
        assert rayflow.refresh(nightly(job), date=day, quiet=True).table.computed == 12
    new = [row for row in rows("job") if row not in old]
    assert len(new) == 24 and {reward for row in new for reward in row["rewards"]} == {1}
    assert max(reward for row in old for reward in row["rewards"]) < 1


def test_a_table_keeps_its_rule_for_splitting_night_after_night(job):
    rayflow.refresh(nightly(job, hash_range=[0, 0.5], split_rule="exact"), date=DAYS[0], quiet=True)
    date_back("0.4.0", 2)
    for day in DAYS[1:]:
        rayflow.refresh(nightly(job, hash_range=[0, 0.5]), date=day, quiet=True)
    questions = [f"What is {day} number {i}?" for day in DAYS for i in range(12)]
    exact, normalized = (
        {each for each in questions if in_range((0, 0.5), key(each))} for key in (str, str.lower)
    )
    assert {row["messages"][0]["content"] for row in rows("job")} == exact != normalized


@pytest.mark.parametrize("is_mix", [False, True])
def test_a_table_keeps_its_guessed_pairs_night_after_night(job, is_mix):
    for day in DAYS:
        pairs = ({"question": f"What is {day} number {i}?", "good": "7", "bad": "8"} for i in range(12))
        Path(f"{day}.jsonl").write_text("".join(json.dumps(row) + "\n" for row in pairs))

    def table(**source):
        train = {"path": "{date}.jsonl", **source}
        prompts = {"train": [train] if is_mix else train, "evaluation_fraction": 0.2}
        settings = {key: job[key] for key in ("name", "model", "sample", "reward", "train", "compute")}
        return nightly(settings) | {"source": "direct", "prompts": prompts}

    with pytest.raises(ConfigError, match="seems to have preference pairs"):
        rayflow.refresh(table(), date=DAYS[0], quiet=True)
    rayflow.refresh(table(guess_pairs=True), date=DAYS[0], quiet=True)
    for path in Path("runs").rglob("config.yaml"):
        path.write_text(re.sub(r"(?m)^ *guess_pairs: \w+\n", "", path.read_text()))
    for day in DAYS[1:]:
        rayflow.refresh(table(), date=day, quiet=True)
    assert {row["messages"][0]["content"].split()[2] for row in rows("job")} == set(DAYS)
    assert all(row["responses"] == ["7", "8"] for row in rows("job"))


def test_a_table_reads_a_new_workbook_as_excel_shows_it(job):
    for day, product in zip(DAYS, ("Camera", "Printer"), strict=False):
        with xlsxwriter.Workbook(f"{day}.xlsx") as book:
            sheet = book.add_worksheet()
            sheet.write_row(0, 0, ["Product", "Subject", "answer"])
            sheet.merge_range(1, 0, 3, 0, product)
            sheet.write_column(1, 1, ["It is broken", "Where is my invoice", "No power at all"])
            sheet.write_column(1, 2, ["7"] * 3)
    table = nightly(job, path="{date}.xlsx", prompt_template="{Product}: {Subject}", chat=True)
    rayflow.refresh(table, date=DAYS[0], quiet=True)
    date_back("0.6.0", 4)
    rayflow.refresh(table, date=DAYS[1], quiet=True)
    assert sum("Printer" in str(row["messages"]) for row in rows("job")) == 3


@pytest.mark.parametrize(
    ("version", "train", "stage", "before"),
    [
        ("0.5.0", {"loss": "sft_dpo"}, "pair", {"poor_ties": None}),
        ("0.4.0", {"adapter": {"base": "4bit"}, "stay_close": 1}, "stay-logprobs", {"precision": "bfloat16"}),
        ("0.3.0", {}, "prompts", {}),
    ],
)
def test_stages_that_todays_plan_makes_differently_stay_valid(job, version, train, stage, before):
    source = {"path": f"{DAYS[0]}.jsonl", "layout": "rayflow.sources.prompts:Prompts"}
    reference = {"reference": {"precision": "4bit"}} if "adapter" in train else {}
    Path("job.yaml").write_text(
        yaml.safe_dump(job | {"train": train, "prompts": {"train": source}} | reference)
    )
    plan, stored = build_run_plan(load_config("job.yaml")), {}
    for name, today in plan.identities.items():
        text = json.dumps(today).replace('"kind": "prompts"', f'"kind": "{source["layout"]}"')
        identity = json.loads(text) | {
            "inputs": {each: fingerprint(stored[each]) for each in today["inputs"]}
        }
        changed = before if name == stage else {}
        stored[name] = {
            key: each for key, each in (identity | changed).items() if changed.get(key, 0) is not None
        }
        plan.artifacts[name].begin(stored[name], num_shards=0)
        plan.artifacts[name].commit(0, 0)
    Path("runs/job/config.yaml").write_text(plan.config.to_yaml())
    Path("runs/job/run.json").touch()
    date_back(version, 2)
    assert plan.artifacts[stage].changes(plan.identities[stage])
    migrate(Path("runs/job"))
    assert {name: each.manifest().identity for name, each in plan.artifacts.items()} == plan.identities


def test_prompts_that_were_half_read_are_read_again(job):
    rayflow.run(job | {"compute": {"runner": "local", "shard_size": 4}}, until="sample", quiet=True)
    Path("runs/job/01-prompts/manifest.json").unlink()
    date_back("0.6.0", 4)
    migrate(Path("runs/job"))
    assert not list(Path("runs/job/01-prompts/shards").glob("*.json"))
    assert len(list(Path("runs/job/02-sample/shards").glob("*.json"))) == 3


@pytest.mark.parametrize(("version", "dtype"), [("0.6.0", None), ("0.7.0", "bfloat16")])
def test_an_engines_former_default_dtype_is_not_taken_for_a_setting(job, version, dtype):
    config = RunConfig.model_validate(job | {"sample": {"engine": {"kind": "vllm", "dtype": "bfloat16"}}})
    config.root.mkdir(parents=True)
    (config.root / "config.yaml").write_text(config.to_yaml())
    (config.root / "run.json").touch()
    date_back(version, 4)
    engine = stored_config(config.root, RunConfig).sample.engine
    assert engine.dtype == dtype and engine.identity() == config.sample.engine.identity()


def test_the_stored_default_runner_is_no_request_for_ray(job):
    rayflow.run(job, until="sample", quiet=True)
    stored = Path("runs/job/config.yaml")
    stored.write_text(stored.read_text().replace("runner: local", "runner: ray"))
    date_back("0.8.0", 5)
    migrate(Path("runs/job"))
    assert not stored_config(Path("runs/job"), RunConfig).compute.has_runner
