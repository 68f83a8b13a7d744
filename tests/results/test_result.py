"""A trained model must earn its place, and a job that has none says what to try. The responses are scripted."""

import json
import re
import shlex
from pathlib import Path

import pytest

import rayflow
from rayflow.errors import ArtifactError
from rayflow.pipeline.verdict.record import read_verdict
from rayflow.results import verdict as of_plan
from rayflow.rounds.history import read_history
from rayflow.workflows.refresh.model.serving import model_in_service
from tests.rounds.scripted import by_chance, reward, write_tickets, written_job
from tests.test_rounds import command, prompts_of, with_pairs
from tests.trained import stage_model

pytestmark = pytest.mark.long


@pytest.fixture
def job(tmp_path, tiny_model, monkeypatch):
    monkeypatch.chdir(tmp_path)
    return lambda script: written_job(tmp_path, tiny_model, script)


def run(settings, *arguments):
    Path("job.yaml").write_text(json.dumps(settings))
    return command("run", "job.yaml", *arguments)


def good_answers(source):
    write_tickets("new.jsonl", range(300, 400))
    said = command("generate", source, "--data", "new.jsonl", "--output", "out.jsonl")
    return Path("out.jsonl").read_text().count(' good"'), said


def falls(ticket, model, rng):
    return by_chance(0.3 if model else 0.9, rng)


def test_the_start_is_the_result_for_every_command(job, tiny_model):
    settings = job(falls)
    said = run(settings)
    assert re.search(r"round 1: reward 0\.[23]\d \(start 0\.[89]\d\).* Fell below the start\.", said)
    assert "The result is the starting model" in said and "fell below the starting model" in said
    assert "Serve it" not in said and "Apply it" not in said and "No gain" not in said
    assert not Path("runs/job/model").exists()
    summary = rayflow.open("runs/job").summary
    assert (summary["best_round"], summary["result_round"], summary["choice"]["verdict"]) == (0, 0, "worse")
    assert rayflow.open("runs/job").model == Path(tiny_model)
    assert good_answers("runs/job")[0] > 75
    for arguments in (("publish", "runs/job", "--dry-run"), ("merge", "runs/job", "merged")):
        assert "the starting model is the result" in command(*arguments, code=1)
    evaluated = rayflow.evaluate("runs/job", quiet=True).summary["rewards"]["proxy"]["win_rate"]
    assert evaluated["policy_reward"] > 0.75
    nightly = settings | {"name": "nights", "model": "runs/job", "rounds": {}, "refresh": {"promote": {}}}
    rayflow.refresh(nightly, date="2026-11-20", quiet=True)
    assert model_in_service("runs/nights") == tiny_model

    closest = f"runs/job/round-{read_history(Path('runs/job')).chosen}"
    number, said = good_answers(closest)
    assert number < 50 and "is worse than its starting model" in said
    assert "is worse than its starting model" in command("publish", closest, "--dry-run")
    assert "To serve it" not in Path(closest, "report.html").read_text()


def gains_only_on_validation(ticket, model, rng):
    if ticket >= 200:
        return "good" if ticket % 10 < (5 if model else 6) else "poor"
    return by_chance(0.9 if model else 0.3, rng)


def test_the_best_round_needs_the_verdict_too(job, tiny_model):
    fixed = job(gains_only_on_validation) | {"rounds": {"num": 2}}
    said = run(fixed)
    summary = rayflow.open("runs/job").summary
    assert (summary["best_round"], summary["result_round"]) == (1, 0)
    assert summary["choice"]["verdict"] == "no clear difference" and "Serve it" not in said
    assert "not clearly better on the evaluation prompts" in said
    missed = 100 * summary["choice"]["missed_loss"]
    assert 15 < missed < 30 and f"could have missed a loss of up to {missed:.1f} points on these 30" in said
    assert rayflow.run(fixed, quiet=True).model == Path(tiny_model)


def gains_by_chance(ticket, model, rng):
    return "good" if ticket % 10 < 5 or (model and ticket == 109) else "poor"


def test_without_an_evaluation_a_chance_gain_on_the_validation_earns_nothing(job):
    settings = job(gains_by_chance)
    del settings["prompts"]["evaluation"]
    assert "not clearly better on the validation prompts" in run(settings)
    assert [rayflow.open("runs/job").summary[key] for key in ("best_round", "result_round")] == [1, 0]


@pytest.mark.parametrize(
    ("script", "relation"), [(falls, "worse than"), (gains_only_on_validation, "not clearly better than")]
)
def test_a_run_without_rounds_that_is_not_better_is_used_only_by_its_models_directory(job, script, relation):
    settings = job(script) | {"rounds": {}}
    assert "Serve it" not in run(settings)
    model = rayflow.open("runs/job").model.relative_to(Path.cwd())
    write_tickets("new.jsonl", [1])
    for arguments in (("generate", "--data", "new.jsonl", "--output", "o.jsonl"), ("publish", "--dry-run")):
        assert f"name its directory: {model}" in command(arguments[0], "runs/job", *arguments[1:], code=1)
        assert relation in command(arguments[0], model, *arguments[1:])
    assert f"name its directory: {model}" in command("merge", "runs/job", "merged", code=1)
    assert "has no adapter to merge" in command("merge", model, "merged", code=1)
    nightly = settings | {"name": "n", "model": "runs/job", "refresh": {"promote": {}}}
    for _ in range(2):  # the first failure creates the table's directory
        with pytest.raises(ArtifactError, match=f"is {relation} its starting model"):
            rayflow.refresh(nightly, quiet=True)


def is_good_unless_empty(prompt, response):
    return float(response.split()[-1] == "good")


def fails_on_half(ticket, model, rng):
    """Round 1 answers everything, and mostly right. The start and round 2 are empty on every second prompt."""
    if ticket < 100:
        return by_chance(0.5, rng)
    if model == 1:
        return "good" if ticket % 10 < 8 else "poor"
    return None if ticket % 2 else "good" if model else "poor"


def test_a_models_own_failures_count_against_it(job):
    settings = job(fails_on_half) | {"reward": reward(is_good_unless_empty), "max_failed_fraction": 0.8}
    said = run(settings, "--set", "rounds.patience=1")
    history = read_history(Path("runs/job"))
    assert [history.scores_of(number).rewards[""] for number in (0, 1)] == [0.0, 0.8]
    assert history.results[2].harm and history.best == 1
    assert "15 prompts failed only for the baseline" in said and "Serve it" in said
    assert f"Apply it: rayflow generate {Path('runs/job').absolute()} --data" in said
    assert read_verdict(Path("runs/job/round-1")).training.num_prompts == 30


def learns_the_harder_tickets(ticket, model, rng):
    """Round 1 is already good at the harder tickets, round 3 is worse than that, and round 4 is the best."""
    if ticket < 500:
        return by_chance(1.0 if model else 0.4, rng)
    return by_chance({0: 0.1, 1: 0.6, 2: 0.6, 3: 0.45}.get(model, 0.95), rng)


@pytest.mark.parametrize("has_file", [False, True])
def test_appended_prompts_are_validated_too(job, has_file):
    settings = with_pairs(job(learns_the_harder_tickets))
    settings["prompts"]["train"] = write_tickets("train.jsonl", range(30))
    if not has_file:
        del settings["prompts"]["validation"]
    assert rayflow.run(settings, quiet=True).summary["stop"]["reason"] == "nothing_to_learn"
    write_tickets("train.jsonl", [*range(30), *range(500, 600)])
    write_tickets("validation.jsonl", [*range(100, 130), *range(700, 760)])
    result = rayflow.run(settings, {"train.batch_size": 8}, quiet=True)
    history = read_history(result.folder)
    # Round 3 beats the start on the new prompts, but round 1 does so by more.
    assert history.gain_of(3) > 0 and not history.results[3].is_best and history.rounds[2].rival == 1
    assert result.summary["result_round"] == 4 and "/round-4/" in str(stage_model(result))
    validated = set(prompts_of(result, 4, "valid-prompts"))
    assert max(validated) >= 500 and not validated & set(prompts_of(result, 4))
    starts = {path.stat().st_ino for path in result.folder.glob("round-*/*-valid-sample-start/manifest.json")}
    assert len(starts) == 2
    assert "all intact" in command("verify", result.folder)
    assert rayflow.run(settings, quiet=True).summary["result_round"] == 4


def improves(ticket, model, rng):
    return by_chance(min(0.95, 0.1 + 0.3 * model), rng)


def test_a_fixed_number_sets_prompts_aside_although_it_counted_on_all_of_them(job):
    settings = job(improves) | {"rounds": {"num": 5, "prompts_per_round": 4}}
    settings["prompts"]["train"] = write_tickets("train.jsonl", range(20))
    del settings["prompts"]["validation"]
    rayflow.run(settings, quiet=True)
    result = rayflow.open("runs/job")
    trained = [prompts_of(result, number) for number in range(1, 6)]
    validated = prompts_of(result, 1, "valid-prompts")
    assert sorted({*sum(trained, []), *validated}) == list(range(20)) and len(validated) == 4
    assert len(set(sum(trained[:4], []))) == 16 and not set(validated) & set(sum(trained, []))


@pytest.mark.parametrize("rounds", [{}, {"num": "auto", "patience": 1}, {"num": 2}])
def test_the_advised_command_works(job, rounds):
    settings = job(falls) | {"rounds": rounds}
    settings["train"] |= (
        {"learning_rate": "auto", "choose": {"first_rate": 4e-5}} if "patience" in rounds else {}
    )
    settings["evaluate"]["limits"] = {"max_drift": None}
    said = run(settings)
    tried = [float(each) for each in re.findall(r"rate (\de-\d+),", said)] or [1e-4]
    assert "learning_rate: auto" not in said
    command(*shlex.split(re.search(r"Try it: rayflow (.*)", said)[1]))
    first = Path("runs/job-2/round-1" if rounds else "runs/job")
    assert read_verdict(first).learning_rate == pytest.approx(min(tried) / 4, rel=0.05)


def gains_a_little(ticket, model, rng):
    return by_chance(0.5, rng) if ticket < 100 else "good" if ticket % 10 < 5 + bool(model) else "poor"


def test_more_evaluation_prompts_settle_a_small_gain_as_advised(job):
    said = run(job(gains_a_little))
    needed = int(re.search(r"takes about (\d+) evaluation prompts", said)[1])
    assert "--force-stage eval-prompts" in said and rayflow.open("runs/job").summary["result_round"] == 0
    write_tickets("evaluation.jsonl", range(200, 200 + needed))
    assert "Serve it" in command("run", "job.yaml", "--force-stage", "eval-prompts")
    assert "/round-1/" in str(stage_model(rayflow.open("runs/job")))


def repairs_one_and_ruins_twenty(ticket, model, rng):
    if ticket < 200:
        return by_chance(0.5, rng)
    return "poor" if (200 < ticket <= 220 if model else ticket == 200) else "good"


def test_the_example_of_a_worse_model_is_a_loss(job):
    settings = job(repairs_one_and_ruins_twenty) | {"rounds": {}}
    said = run(settings, "--set", "reward.verifier=true")
    assert "67% of the responses were right and are now wrong" in said and "After (0.00)" in said


def test_pages_and_commands_only_read_the_stored_verdict(job, monkeypatch):
    run(job(improves) | {"rounds": {}})
    monkeypatch.setattr(of_plan, "decide", None)
    path = Path("runs/job/verdict.json")
    changed = json.loads(path.read_text()) | {"outcome": "worse", "reasons": {"mean_loss": "It was edited."}}
    path.write_text(json.dumps(changed))
    said = command("report", "runs/job")
    assert "It was edited." in said and "Serve it" not in said
    assert "It was edited." in command("publish", "runs/job", "--dry-run", code=1)
