"""Wherever a model is named, a run's directory and its `model` directory stand for the trained model."""

import json
import shutil
from copy import deepcopy
from pathlib import Path

import pytest
import yaml

import rayflow
from rayflow.config import RunConfig
from rayflow.config.evaluate import EvaluateConfig
from rayflow.config.generate import GenerateConfig
from rayflow.config.load import load_options
from rayflow.config.refresh import RefreshConfig
from rayflow.config.reward import RewardConfig
from rayflow.config.walk import MODEL_KEYS, walk
from rayflow.core.options import KindOptions
from rayflow.errors import ArtifactError
from rayflow.results.run_models import with_run_models
from rayflow.rounds.configs import round_config
from rayflow.workflows.check_judge.settings import load_settings
from rayflow.workflows.refresh.model.start import with_trained_model
from rayflow.workflows.try_reward.subject import load_subject
from tests.pipeline.test_train_reward import reward_settings, write_preferences
from tests.readme import ROOT
from tests.results.test_export import settings_of
from tests.study.test_study import small
from tests.test_rounds import command
from tests.trained import stage_model

pytestmark = pytest.mark.long
PROMPTS = {"path": "prompts.jsonl"}
URL = "http://127.0.0.1:1/v1"
RUN = {"name": "n", "model": "fake", "prompts": {"train": PROMPTS}, "reward": "exact"}
JOBS = {
    RunConfig: RUN,
    RefreshConfig: RUN,
    RewardConfig: {"name": "n", "model": "fake", "kind": "classifier", "data": {"train": PROMPTS}},
    EvaluateConfig: {
        "name": "n",
        "model": "fake",
        "policy": "fake",
        "prompts": PROMPTS,
        "rewards": {"a": "exact"},
    },
    GenerateConfig: {"name": "n", "model": "fake", "prompts": PROMPTS, "output": "out.csv"},
}


@pytest.fixture(scope="module")
def trained(tmp_path_factory, tiny_model):
    settings = settings_of(tmp_path_factory.mktemp("named"), tiny_model)
    return rayflow.run(settings, quiet=True)


@pytest.fixture(autouse=True)
def in_a_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("prompts.jsonl").write_text('{"question": "Which?", "answer": "good"}\n')
    Path("jobs").symlink_to(ROOT / "jobs")


def loaded(overrides, schema=RunConfig):
    return with_run_models(load_options(deepcopy(JOBS[schema]), overrides, schema, "The job"))


def setting(text, schema=RunConfig):
    return lambda name: loaded([text.replace("NAME", name)], schema)


def of_round(text):
    def second(name):
        config = loaded([f"rounds={{num: 2, overrides: [{{}}, {{{text.replace('NAME', name)}}}]}}"])
        return round_config(config, 2, "fake")

    return second


def study(name, text):
    return small("fake", Path("runs"), "sweeps={}", "tables={}", text.replace("NAME", name))


def night(name):
    return with_trained_model(
        load_options(deepcopy(RUN), [f"model={name}"], RefreshConfig, "The night"), print
    )


PLACES = {
    **{
        f"model of {each.__name__}": setting("model=NAME", each) for each in JOBS if each is not RefreshConfig
    },
    "model of a refresh": night,
    **{
        text.partition("=")[0]: setting(text)
        for text in (
            "sample.model=NAME",
            "sample.weaker_model=NAME",
            "sample.sources=[{model: NAME, name: teacher}]",
            "reference.model=NAME",
            "evaluate.baseline_model=NAME",
            "evaluate.original_model=NAME",
            "evaluate.drift.model=NAME",
            "evaluate.rewards.check={kind: ranker, model: NAME}",
        )
    },
    "a classifier": setting("reward={kind: classifier, model: NAME}"),
    "a member": setting("reward={kind: ensemble, members: [{reward: {kind: classifier, model: NAME}}]}"),
    "a judge": setting("reward={kind: judge, instructions: Polite., judge: {kind: engine, model: NAME}}"),
    "a server's tokenizer": setting(f"reward={{kind: http, url: '{URL}', protocol: tei, tokenizer: NAME}}"),
    "policy": setting("policy={model: NAME}", EvaluateConfig),
    "baseline": setting("baseline={model: NAME}", EvaluateConfig),
    "a round's dotted key": of_round("sample.model: NAME"),
    "a round's block": of_round("reward: {kind: classifier, model: NAME}"),
    "a study": lambda name: study(name, "model=NAME").base(),
    "a study's row": lambda name: study(name, "rows={a: {title: A, settings: {reward.model: NAME}}}").row(
        "a", 1
    ),
    "a study's proxy": lambda name: study(name, "proxies={b: {model: NAME}}").proxies()["{proxy_b}"],
    "try-reward": lambda name: (
        load_subject("prompts.jsonl", f"{{kind: classifier, model: {name}}}", []).reward
    ),
    "check-judge": lambda name: load_settings("prompts.jsonl", judge=f"{{kind: engine, model: {name}}}"),
}


@pytest.mark.parametrize("place", PLACES)
def test_a_runs_directory_names_its_model(trained, place):
    assert trained.model == trained.folder / "model"
    for name in (trained.folder, trained.model):
        models = {value for keys, value in walk(PLACES[place](str(name))) if keys[-1] in MODEL_KEYS and value}
        assert str(stage_model(trained)) in models and str(name) not in models


def test_a_name_on_a_server_and_a_plugins_setting_stay(trained):
    name = str(trained.folder)
    judge = (
        f"reward: {{kind: judge, instructions: Polite., judge: {{kind: openai, url: '{URL}', model: NAME}}}}"
    )
    assert setting(judge.replace(": ", "=", 1))(name).reward.judge.model == name
    assert of_round(judge)(name).reward.judge.model == name
    assert of_round(f"reward: {{kind: '{__name__}:Plugin', model: NAME}}")(name).reward.model == name


def test_a_source_is_called_by_its_run(trained):
    (source,) = loaded([f"sample.sources=[{{model: {trained.folder}}}]"]).sample.resolved_sources
    assert (source.name, source.model) == ("job", str(stage_model(trained)))


class Plugin:
    class Config(KindOptions):
        model: str


def test_select_takes_a_run(trained):
    settings = RUN | {
        "sample": {"engine": "fake", "num_candidates": 2},
        "select": {"kind": "top_k", "num_accepted": 1},
        "train": {"loss": "sft"},
    }
    sampled = rayflow.run(settings | {"compute": {"runner": "local"}}, until="score", quiet=True)
    again = sampled.select(overrides={"evaluate.drift.model": trained}, name="again", quiet=True)
    stored = yaml.safe_load((again.folder / "config.yaml").read_text())
    assert stored["evaluate"]["drift"]["model"] == str(stage_model(trained))


def num_ids(prompts, completions, completion_ids):
    return [float(len(each)) for each in completion_ids]


def test_score_takes_the_runs_of_a_reward_model_and_of_a_policy(trained, tiny_model, tmp_path):
    pairs = write_preferences(tmp_path / "pairs.jsonl", num_prompts=20)
    settings = reward_settings(tmp_path, pairs, tiny_model, "classifier")
    reward = rayflow.train_reward(settings, {"train.num_epochs": 1}, quiet=True)
    row, responses = {"prompt": "Hi"}, ["a", "b c"]
    by_run, by_model = (
        rayflow.score({"kind": "classifier", "model": each}, row, responses).tolist()
        for each in (reward, reward.model)
    )
    assert by_run == by_model and by_run[0] != by_run[1]
    lengths = [rayflow.score(num_ids, row, responses, model=each).tolist() for each in (trained, tiny_model)]
    assert lengths[0] == lengths[1]


def rendered(model, *options):
    reward = {"kind": "classifier", "model": str(model)}
    Path("job.yaml").write_text(json.dumps(RUN | {"model": str(model), "reward": reward}))
    command(
        "cluster",
        "render",
        "--gpus",
        1,
        "--gpu-type",
        "L4",
        "--config",
        "job.yaml",
        *options,
    )
    return yaml.safe_load(Path("cluster-manifests/compute.yaml").read_text())


def test_a_cluster_is_sized_by_a_runs_model_and_before_that_run_has_finished(trained, tiny_model):
    unfinished = shutil.copytree(
        trained.folder, "./runs/unfinished", ignore=shutil.ignore_patterns("*-train")
    )
    with pytest.raises(ArtifactError, match="has not trained one"):
        loaded([f"model={unfinished}"])
    sized = rendered(tiny_model)
    assert rendered(trained.folder) == sized != rendered(unfinished)
    assert rendered(tiny_model, "--set", f"model={trained.folder}") == sized
