"""Round 1 imitates the answers, and the later rounds learn from the reward."""

import json
from pathlib import Path

import pytest

import rayflow
from rayflow.config import RunConfig
from rayflow.config.load import load_options
from rayflow.errors import ArtifactError, ConfigError
from rayflow.pipeline.plan import committed_stage
from rayflow.results.run_models import model_named
from rayflow.results.stored_config import stored_config
from rayflow.rounds.history import read_history
from tests.rounds.scripted import is_good, reward, scripted_job


def job(folder, model, *good):
    """Of 40 prompts, the first 12 have a target. The others lack the key."""
    settings = scripted_job(folder, model, *good)
    rows = ({"prompt": f"ticket {i}", **({"target": "good"} if i < 12 else {})} for i in range(40))
    Path(settings["prompts"]["train"]["path"]).write_text("".join(json.dumps(row) + "\n" for row in rows))
    warm_up = {"num_epochs": 2, "learning_rate": 3e-3}
    return settings | {"rounds": {"num": "auto", "patience": 1, "prompts_per_round": 8, "warm_up": warm_up}}


def numbers(run):
    prompts = committed_stage(run, "prompts").shards.read(0)["prompt"].to_pylist()
    return {int(text.split()[1]) for text in prompts}


def is_very_good(prompt, response):
    return 2 * is_good(prompt, response)


@pytest.fixture(scope="module")
def ended(tmp_path_factory, tiny_model):
    settings = job(tmp_path_factory.mktemp("ended"), tiny_model, 0.1, 0.5, 0.9)
    begun = rayflow.run(settings, until="score", quiet=True)
    assert list(read_history(begun.folder).results) == [1] and committed_stage(
        begun.folder / "round-2", "score"
    )
    return settings, rayflow.run(settings, quiet=True)


@pytest.mark.long
def test_the_rounds_continue_the_warm_up_with_their_own_method_and_rate(ended):
    root = ended[1].folder
    first, second = (stored_config(root / f"round-{number}", RunConfig) for number in (1, 2))
    assert (first.source, first.train.learning_rate, first.train.num_epochs) == ("targets", 3e-3, 2)
    assert (second.source, second.train.learning_rate, second.train.num_epochs) == ("sampled", 1e-4, 1)
    assert Path(second.model) == rayflow.open(root / "round-1").model
    assert numbers(first.root) == set(range(12))
    assert len(numbers(second.root)) == 8 and max(numbers(second.root)) >= 12
    assert (ended[1].summary["result_round"], ended[1].summary["choice"]["verdict"]) == (2, "better")


@pytest.mark.long
def test_one_page_shows_both(ended):
    page = (ended[1].folder / "report.html").read_text()
    assert "imitated 12 answers and took the reward from" in page and "</a> (warm-up)" in page
    assert "SFT, then RAFT" in page


@pytest.mark.long
@pytest.mark.parametrize(
    "change", [{"sample.num_candidates": 5}, {"rounds.warm_up.num_epochs": 1}, {"rounds.warm_up": None}]
)
def test_a_finished_job_notices_other_settings_of_either_part(ended, change):
    with pytest.raises(ArtifactError, match="another configuration|began with rounds.warm_up"):
        rayflow.run(ended[0], change, quiet=True)


@pytest.mark.long
def test_the_directory_of_rounds_names_their_result(ended):
    assert model_named(str(ended[1].folder)) == str(
        committed_stage(ended[1].folder / "round-2", "train").folder / "model"
    )


@pytest.mark.long
def test_a_harmful_warm_up_is_discarded_and_survives_a_new_reward(tmp_path, tiny_model):
    settings = job(tmp_path, tiny_model, 0.5, 0.0, 0.95)
    settings["rounds"]["num"] = 2
    root = rayflow.run(settings, quiet=True).folder.parent
    assert [each.start for each in read_history(root).rounds] == [0, 0]
    assert stored_config(root / "round-2", RunConfig).train.learning_rate == 1e-4
    assert "later rounds began without it" in (root / "report.html").read_text()

    trained, before = committed_stage(root / "round-1", "train").manifest(), read_history(root).start
    rayflow.run(settings | {"reward": reward(is_very_good)}, force=["score"], quiet=True)
    assert read_history(root).start.rewards[""] == 2 * before.rewards[""]
    assert committed_stage(root / "round-1", "train").manifest() == trained


@pytest.mark.parametrize(
    ("change", "said"),
    [
        ("rounds.num=1", "no round follows it"),
        ("rounds.reference=original", "remove resample and reference"),
        ("source=given", "remove it, or source: given"),
    ],
)
def test_a_warm_up_needs_rounds_that_sample_from_it(tmp_path, change, said):
    with pytest.raises(ConfigError, match=said):
        load_options(job(tmp_path, "fake", 0.5), [change], RunConfig, "The job")
