"""A job of rounds, as its user sees it: why it stops, which model it means, and what continues it."""

import json
import re
from pathlib import Path

import pyarrow.parquet as pq
import pytest
import torch
from safetensors.torch import load_file
from typer.testing import CliRunner

import rayflow
from rayflow.cli.app import app
from rayflow.config import load_config
from rayflow.errors import ArtifactError, BudgetError, ConfigError, StageError
from rayflow.results.status import read_status
from rayflow.rounds import budget, weights
from rayflow.rounds.history import History, read_history
from rayflow.storage.artifact import Artifact
from rayflow.workflows import rounds
from rayflow.workflows.rounds import RoundLoop
from tests.rounds.scripted import is_kind, reward, scripted_job, write_tickets
from tests.trained import stage_model

pytestmark = pytest.mark.long
PAIRS = {"select": {"kind": "all"}, "pair": {"kind": "right_wrong"}, "reference": {"precision": "float32"}}
DRIFTING = {
    "evaluate.drift": {"max_tokens": 48},
    "train.learning_rate": 3e-3,
    "evaluate.limits.max_drift": 0.002,
}


@pytest.fixture
def job(tmp_path, tiny_model, monkeypatch):
    monkeypatch.chdir(tmp_path)
    return lambda *good: scripted_job(tmp_path, tiny_model, *good)


def with_pairs(settings):
    return settings | PAIRS | {"train": settings["train"] | {"loss": "dpo"}}


def command(*arguments, code=0):
    done = CliRunner().invoke(app, [*map(str, arguments)], env={"COLUMNS": "400"})
    assert done.exit_code == code, f"{done.output}{done.exception!r}"
    return f"{done.output}{done.exception or ''}"


def numbers(run, pattern):
    """The rounds that have such a file."""
    return sorted(
        {int(re.search(r"round-(\d+)", str(path))[1]) for path in run.folder.glob(f"round-*/{pattern}")}
    )


def finished(run):
    return {path: path.stat().st_mtime_ns for path in run.folder.glob("round-*/*/manifest.json")}


def prompts_of(run, number, stage="prompts"):
    artifact = Artifact(next(run.folder.glob(f"round-{number}/[0-9][0-9]-{stage}")))
    return [int(text.split()[1]) for text in artifact.shards.read(0)["prompt"].to_pylist()]


def config_of(run, number):
    return load_config(run.folder / f"round-{number}" / "config.yaml")


@pytest.fixture(scope="module")
def ended(tmp_path_factory, tiny_model):
    """Round 2 is slow, round 4 does harm, and round 5 is the best. The candidates' trend adds round 8."""
    settings = with_pairs(
        scripted_job(tmp_path_factory.mktemp("ended"), tiny_model, 0.2, 0.5, 0.45, 0.7, 0.1, 0.85, 0.8)
    )
    settings["train"] |= {"checkpoint_every_steps": 1, "batch_size": 3}
    return rayflow.run(settings, {"rounds.prompts_per_round": 4}, quiet=True)


def test_auto_continues_a_slow_round_discards_a_harmful_one_and_stops_by_itself(ended):
    summary = ended.summary
    assert (summary["best_round"], summary["stop"]["reason"]) == (5, "no_gain")
    assert [each["start"] for each in summary["rounds"]] == [0, 1, 2, 3, 3, 5, 6, 7]
    assert "/round-3/" in config_of(ended, 5).model and "/round-5/" in str(stage_model(ended))
    assert [config_of(ended, number).train.learning_rate for number in (1, 4, 5)] == [1e-4, 1e-4, 5e-5]
    assert summary["choice"]["verdict"] == "better" and summary["evaluation"]["num_prompts"] == 30


def test_prompts_are_used_again_and_held_out_ones_as_little_as_possible(ended):
    drawn = [prompts_of(ended, number) for number in range(1, 6)]
    assert [len(set(each)) for each in drawn] == [4] * 5 and not set(drawn[0]) & set(drawn[1])
    assert sorted(sum(drawn, [])) == sorted([*range(10)] * 2)
    assert numbers(ended, "*-eval-*") == [5]
    assert (
        len({path.stat().st_ino for path in ended.folder.glob("round-*/*-valid-sample-start/manifest.json")})
        == 1
    )


def test_equal_models_get_equal_scores(ended):
    sixth, seventh = (each["result"]["scores"] for each in ended.summary["rounds"][5:7])
    assert sixth == seventh


def test_only_the_models_that_are_still_needed_stay(ended):
    assert numbers(ended, "*-train/model") == [3, 5, 8] and not numbers(ended, "*-train/checkpoints")
    with pytest.raises(ArtifactError, match="was deleted, because a better round superseded it"):
        _ = rayflow.open(ended.folder / "round-2").model


def test_the_directory_resumes_and_computes_nothing(ended):
    before, said = finished(ended), command("run", ended.folder)
    assert finished(ended) == before
    assert len(re.findall(r"^round \d: reward", said, re.MULTILINE)) == 8 and "✓" not in said


def test_every_command_means_the_best_round(ended, tmp_path):
    root, best = ended.folder, f"{ended.folder}/round-5"
    assert f"Model: {root}/model\n" in command("report", root) and not Path(best, "model").exists()
    assert ended.model == rayflow.open(best).model == root / "model"
    assert (root / "model/model.safetensors").samefile(stage_model(ended) / "model.safetensors")
    assert f"<code>{root}/model</code>" in (root / "report.html").read_text()
    assert best in command("diagnose", root) and best in command("publish", root, "--dry-run")
    assert best in command("export", root, "--output", tmp_path / "pairs.jsonl")
    pairs = [json.loads(line) for line in (tmp_path / "pairs.jsonl").read_text().splitlines()]
    assert [each["pair_id"] for each in pairs] == rayflow.open(best).pairs()["pair_id"].to_pylist()
    assert rayflow.open(root).pairs() == rayflow.open(best).pairs()
    assert json.loads(command("lineage", root, pairs[0]["pair_id"], "--json"))["run"]["name"] == "round-5"
    assert "all intact" in command("verify", root)
    status = command("status", root)
    assert "finished at" in status and best in status and "no clear gain" in status
    write_tickets(tmp_path / "new.jsonl", range(300, 400))
    command("generate", root, "--data", tmp_path / "new.jsonl", "--output", tmp_path / "answers.jsonl")
    assert (tmp_path / "answers.jsonl").read_text().count(' good"') > 75
    assert rayflow.evaluate(root, quiet=True).summary["choice"]["verdict"] == "better"


def test_a_new_selection_lies_next_to_the_job_and_trains(ended):
    again = rayflow.open(ended).select(pairing="best_worst", name="again", quiet=True)
    assert again.folder == ended.folder.with_name("again")
    assert (rayflow.run(again, quiet=True).model / "model.safetensors").is_file()


def test_the_page_links_every_round_and_follows_the_responses(ended):
    page = ended.report.read_text()
    assert all(f'href="round-{number}/report.html"' in page for number in range(1, 9))
    assert all((ended.folder / f"round-{number}/report.html").is_file() for number in range(1, 9))
    assert re.findall("<h3>(.*?)</h3>", page) == ["Validation reward", "Length", "Diversity"]
    assert (
        "Round 5 is the best of 8 rounds" in page
        and "ticket 100" in page
        and 'http-equiv="refresh"' not in page
    )


def test_an_adapter_is_merged_from_the_best_round(job, tmp_path):
    run = rayflow.run(job(0.2, 0.9, 0.2), {"train.adapter": {"rank": 8}, "rounds.patience": 1}, quiet=True)
    assert "round-1" in command("merge", run.folder, tmp_path / "merged")
    assert (tmp_path / "merged/model.safetensors").is_file()


@pytest.mark.parametrize("num", ["auto", 4])
def test_a_solved_task_ends_the_job_well(job, num):
    rayflow.run(with_pairs(job(0.3, 1.0)), {"rounds.num": num}, quiet=True)
    summary = rayflow.open("runs/job").summary
    assert (summary["best_round"], summary["stop"]["reason"], len(summary["rounds"])) == (
        1,
        "nothing_to_learn",
        2,
    )
    assert summary["choice"]["better"] and read_status("runs/job").state == "finished"


def test_a_task_without_any_signal_is_an_error(job):
    with pytest.raises(StageError, match="no preference pair"):
        rayflow.run(with_pairs(job(0.0)), quiet=True)


def test_a_second_opinion_that_falls_while_the_reward_rises_ends_the_job(job):
    changes = {"evaluate.rewards.kind": reward(is_kind), "sample.engine.kind_fractions": [0.9, 0.9, 0.2]}
    run = rayflow.run(job(0.2, 0.5, 0.9), changes, quiet=True)
    assert (run.summary["best_round"], run.summary["stop"]["reason"]) == (1, "second_opinion")
    assert "Second opinion: kind" in run.report.read_text()


def test_a_job_that_only_does_harm_says_so(job, capsys):
    settings = job(0.8, 0.1)
    del settings["prompts"]["evaluation"]
    run = rayflow.run(settings)
    said = " ".join(capsys.readouterr().out.split())
    assert "The result is the starting model. None of 5 rounds beat it" in said and "Serve it" not in said
    assert [each["start"] for each in run.summary["rounds"]] == [0] * 5
    write_tickets("new.jsonl", [1])
    assert "the starting model is the result" in command(
        "generate", run.folder, "--data", "new.jsonl", "--output", "o.jsonl"
    )


def test_a_round_beyond_the_drift_limit_is_scaled_back(job, tiny_model):
    settings, changes = job(0.2, 0.6), DRIFTING | {"rounds.patience": 1}
    run = rayflow.run(settings, changes, quiet=True)
    first, second = (each["result"] for each in run.summary["rounds"])
    assert first["drift"] > 0.002 >= first["kept_drift"] == pytest.approx(run.summary["drift"]["kl"])
    assert second["learning_rate"] < first["learning_rate"] and run.summary["stop"]["reason"] == "drift"
    assert run.summary["choice"]["better"] and run.summary["choice"]["scale"] == first["scale"] < 1
    unscaled = rayflow.run(settings, changes | {"name": "unscaled"}, until="train", quiet=True)
    start, trained, scaled = (
        load_file(Path(each) / "model.safetensors") for each in (tiny_model, unscaled.model, run.model)
    )
    for name, weight in start.items():
        torch.testing.assert_close(
            scaled[name], weight + first["scale"] * (trained[name] - weight), atol=1e-5, rtol=1e-3
        )
    more = rayflow.run(run, {"evaluate.limits.max_drift": 0.5}, quiet=True).summary
    assert len(more["rounds"]) == 3 and more["rounds"][2]["result"]["scale"] == 1


def test_a_diverged_round_is_tried_again_at_a_lower_rate(job):
    overrides = [{}, {"train.learning_rate": 1e30, "train.batch_size": 1, "train.max_grad_norm": 0}]
    run = rayflow.run(job(0.2, 0.6), {"rounds.overrides": overrides, "rounds.patience": 1}, quiet=True)
    assert read_history(run.folder).results[2].failed == ["diverged"] and run.summary["best_round"] == 1


def test_a_fixed_number_keeps_the_best_and_does_not_continue_harm(job):
    settings = job(0.3, 0.95, 0.5, 0.85)
    del settings["prompts"]["validation"]
    settings["prompts"]["train"] = write_tickets("train.jsonl", range(100))
    settings["train"]["batch_size"] = 80
    best = rayflow.run(settings, {"rounds.num": 3}, quiet=True)
    run = rayflow.open(best.folder.parent)
    assert best.folder.name == "round-1" and best.model == run.model
    assert "/round-1/" in str(stage_model(run)) and "/round-1/" in config_of(run, 3).model
    assert numbers(run, "*-evaluate") == numbers(run, "*-train/model") == [1, 2, 3]
    assert "chosen on the validation prompts" in run.summary["notes"][0]
    rayflow.run(settings, {"rounds.num": 3, "rounds.on_harm": "continue", "name": "schedule"}, quiet=True)
    schedule = rayflow.open(run.folder.with_name("schedule"))
    assert "/round-1/" in str(stage_model(schedule)) and "/round-2/" in config_of(schedule, 3).model


def test_learning_rate_auto_trains_once_unless_a_search_is_asked_for(job):
    settings = job(0.2, 0.6)
    changes = {"train.learning_rate": "auto", "rounds.patience": 1, "evaluate.limits.max_drift": None}
    run = rayflow.run(settings, changes, quiet=True)
    assert not numbers(run, "*-train/search") and config_of(run, 1).train.is_adaptive
    before = finished(run)
    assert finished(rayflow.run(run, quiet=True)) == before
    searched = rayflow.run(
        settings, changes | {"name": "s", "train.choose": {"max_trainings": 2, "scales": []}}, quiet=True
    )
    assert numbers(searched, "*-train/search") == [1, 2] and searched.summary["choice"]["better"]


def test_a_pairwise_reward_compares_rounds_too(job):
    settings = job(0.2, 0.9, 0.3) | {"reward": "tests.rounds.scripted:Ranker"}
    summary = rayflow.run(settings, {"rounds.patience": 1}, quiet=True).summary
    assert summary["best_round"] == 1 and summary["rounds"][1]["result"]["harm"]


def test_more_prompts_continue_a_finished_job_whose_validation_grows_with_them(job, capsys):
    settings = job(0.2, 0.6, 0.6, 0.9)
    settings["prompts"] = {"train": write_tickets("train.jsonl", range(60)), "evaluation_fraction": 0.3}
    changes = {"rounds.patience": 1, "rounds.prompts_per_round": 20, "evaluate.num_samples": 8}
    run = rayflow.run(settings, changes, quiet=True)
    validation, evaluation, before = (
        prompts_of(run, 1, "valid-prompts"),
        prompts_of(run, 1, "eval-prompts"),
        finished(run),
    )
    assert len(run.summary["rounds"]) == 2 and not set(validation) & set(evaluation)
    write_tickets("train.jsonl", range(120))
    rayflow.run(settings, changes)
    assert "The training prompts have changed" in capsys.readouterr().out
    assert run.summary["best_round"] == 3 and before.items() <= finished(run).items()
    assert set(prompts_of(run, 3, "valid-prompts")) > set(validation)
    assert not set(prompts_of(run, 3)) & {*prompts_of(run, 1), *prompts_of(run, 2)}
    trained = {each for number in numbers(run, "*-prompts") for each in prompts_of(run, number)}
    assert not trained & {*prompts_of(run, 3, "valid-prompts"), *prompts_of(run, 3, "eval-prompts")}
    assert 1 in numbers(run, "*-train/model")  # it was the job's result, and may be served


@pytest.mark.parametrize("change", ["reversed", "replaced", "deleted"])
def test_a_job_keeps_its_prompts_whatever_happens_to_their_files(job, monkeypatch, change):
    settings, keep = job(0.2, 0.5, 0.7, 0.9), RoundLoop._record

    def keep_and_change(*arguments):
        keep(*arguments)
        for path in Path().glob("*.jsonl"):
            lines = path.read_text().splitlines(keepends=True)
            path.write_text(
                "".join(reversed(lines)) if change == "reversed" else '{"prompt": "ticket 999"}\n'
            )
            if change == "deleted":
                path.unlink()

    monkeypatch.setattr(RoundLoop, "_record", keep_and_change)
    run = rayflow.run(settings, {"rounds.prompts_per_round": 5, "rounds.patience": 1}, quiet=True)
    assert sorted(prompts_of(run, 1) + prompts_of(run, 2)) == [*range(10)]
    assert prompts_of(run, 3, "valid-prompts") == prompts_of(run, 1, "valid-prompts")
    assert prompts_of(run, 3, "eval-prompts") == [*range(200, 230)]


def test_rounds_and_their_validation_come_from_all_sources_of_a_sorted_mix(job):
    settings = job(0.2, 0.5)
    settings["prompts"] = {
        "train": [write_tickets(f"{start}.jsonl", range(start, start + 300)) for start in (0, 1000)],
        "validation": write_tickets("validation.jsonl", range(2000, 2400)),
    }
    run = rayflow.run(settings, {"rounds.prompts_per_round": 40, "rounds.num": 2}, quiet=True)
    run = rayflow.open(run.folder.parent) if run.folder.name.startswith("round") else run
    for number in (1, 2):
        num_first = sum(each < 1000 for each in prompts_of(run, number))
        stage = Artifact(run.folder / f"round-{number}" / "01-prompts")
        assert 10 <= num_first <= 30
        assert stage.manifest().extra["sources"] == {"0.jsonl": num_first, "1000.jsonl": 40 - num_first}
    assert 48 <= sum(each < 2200 for each in prompts_of(run, 1, "valid-prompts")) <= 80


def test_more_rounds_and_prompts_continue_a_fixed_number(job):
    settings = job(0.2, 0.4, 0.6, 0.8)
    best = rayflow.run(settings, {"rounds.num": 2, "rounds.prompts_per_round": 5}, quiet=True)
    run = rayflow.open(best.folder.parent)
    before = finished(run)
    write_tickets("train.jsonl", range(15))
    rayflow.run(run, {"rounds.num": 3}, quiet=True)
    assert before.items() <= finished(run).items() and sorted(prompts_of(run, 3)) == [10, 11, 12, 13, 14]
    assert run.summary["best_round"] == 3


@pytest.mark.parametrize("unit", ["hours", "gpu_hours"])
def test_the_budget_ends_the_job_and_more_of_it_continues(job, monkeypatch, capsys, unit):
    """Every round takes an hour on one GPU."""

    class Clock:
        def __init__(self, path):
            self.pattern = (
                "*-train/manifest.json" if "round-" in str(path) else "round-*/*-train/manifest.json"
            )
            self.folder = path.parent

        def __enter__(self):
            return lambda: 3600.0 * len(list(self.folder.glob(self.pattern)))

        def __exit__(self, *_):
            pass

    monkeypatch.setattr(rounds, "stopwatch", Clock)
    monkeypatch.setattr(budget, "gpu_hours", lambda plan: float(plan.artifacts["train"].committed))
    run = rayflow.run(job(0.1, 0.3, 0.5, 0.7, 0.9), {f"budget.{unit}": 2.5})
    assert (len(run.summary["rounds"]), run.summary["stop"]["reason"]) == (2, "budget")
    assert "About 1 h 0 min left." in capsys.readouterr().out and run.summary["choice"]["better"]
    assert rayflow.run(run, {f"budget.{unit}": 3.5}, quiet=True).summary["best_round"] == 3


def test_a_budget_that_ends_in_round_1_is_an_error_and_keeps_the_work(job):
    with pytest.raises(BudgetError, match="round-1 was stopped before its training"):
        rayflow.run(job(0.2, 0.6), {"budget.hours": 1e-9}, quiet=True)
    assert rayflow.run("runs/job", {"budget.hours": 1}, quiet=True).summary["stop"]["reason"] == "no_gain"


def test_parts_of_the_next_round_run_one_by_one(job):
    settings = job(0.2, 0.6)
    run = rayflow.run(settings, until="score", quiet=True)
    assert numbers(run, "*-score") == [1] and not numbers(run, "*-select") and run.candidates().num_rows == 60
    for part in ("select", "train", "evaluate"):
        rayflow.run(run, only=part, quiet=True)
    assert list(read_history(run.folder).results) == [1] and read_status(run.folder).state == "stopped"
    rayflow.run(run, until="sample", quiet=True)
    assert numbers(run, "*-sample") == [1, 2] and numbers(run, "*-train") == [1]
    assert rayflow.run(run, until="evaluate", quiet=True).summary["choice"]["better"]


def test_a_changed_setting_is_refused_and_forcing_it_starts_again(job):
    run = rayflow.run(job(0.2, 0.5, 0.8), {"rounds.patience": 1}, quiet=True)
    before = finished(run)
    with pytest.raises(ArtifactError, match=r"(?s)round-1/.*train was made from another.*learning_rate"):
        rayflow.run(run, {"train.learning_rate": 2e-4}, quiet=True)
    assert finished(run) == before and load_config(run.folder / "config.yaml").train.learning_rate == 1e-4
    rayflow.run(run, force=["eval-sample-policy"], quiet=True)
    assert {path.parent.name[3:] for path, _ in finished(run).items() - before.items()} == {
        *("eval-sample-policy", "eval-score-policy", "evaluate")
    }
    rayflow.run(run, {"train.learning_rate": 2e-4}, force=["train"], quiet=True)
    assert [each["result"]["learning_rate"] for each in run.summary["rounds"]] == [2e-4] * 3
    assert len(list(run.folder.glob(".replaced/round-*"))) == 2 and run.summary["best_round"] == 2


def test_a_repaired_round_is_trained_again_from_a_model_that_is_still_there(job):
    run = rayflow.run(job(0.1, 0.3, 0.5, 0.7, 0.9), {"rounds.patience": 1}, quiet=True)
    expected = (run.model / "model.safetensors").read_bytes()
    next(run.folder.glob("round-3/*-sample/shards/*.parquet")).write_bytes(b"damaged")
    assert "✗ round-3" in command("verify", run.folder, code=1)
    command("verify", run.folder, "--repair")
    assert (rayflow.run(run, quiet=True).model / "model.safetensors").read_bytes() == expected
    command("verify", run.folder)


def test_a_directory_keeps_its_kind_of_job_and_the_advice_works(job):
    settings = job(0.2, 0.6)
    for name, num, other, said in (("plain", 1, 2, "without rounds"), ("fixed", 2, "auto", "fixed number")):
        model = stage_model(rayflow.run(settings, {"name": name, "rounds.num": num}, quiet=True))
        with pytest.raises(ArtifactError, match=f"{said}.*--set name=NEW.*--set model={model}$"):
            rayflow.run(settings, {"name": name, "rounds.num": other}, quiet=True)
    assert rayflow.run(settings, {"name": "NEW", "model": str(model)}, quiet=True).summary["stop"]
    with pytest.raises(ArtifactError, match="holds a job of rounds"):
        rayflow.run(settings, {"name": "fixed", "rounds.num": 1}, quiet=True)


@pytest.mark.parametrize(
    ("changes", "said"),
    [
        ({"rounds.num": "many"}, "whole number greater than 0, or auto"),
        ({"rounds.num": 1, "budget.hours": 2}, "bound a job of rounds"),
        ({"rounds.on_harm": "continue"}, "remove on_harm"),
        ({"prompts.validation": None, "prompts.train.limit": 1}, "can be set aside"),
        (
            {"prompts.validation.path": "e.jsonl", "prompts.evaluation.path": "e.jsonl"},
            "cannot give its verdict",
        ),
    ],
)
def test_a_job_that_cannot_work_is_refused_at_once(job, changes, said):
    with pytest.raises(ConfigError, match=said):
        rayflow.run(job(0.2), changes, quiet=True)
    assert not Path("runs").exists()


def test_the_dry_run_has_the_whole_job(job, capsys):
    node = {"name": "node", "num_cpus": 16, "num_gpus": 1, "gpu": "L4"}
    settings = job() | {
        "sample": {"engine": {"kind": "vllm"}, "num_candidates": 500_000, "max_tokens": 400},
        "compute": {"sample": {"num_gpus": 1}, "train": {"num_workers": 1, "num_gpus": 1}, "nodes": [node]},
    }

    def planned(**changes):
        rayflow.run(settings | changes, dry_run=True)
        said = capsys.readouterr().out
        found = re.search(r"whole job \((\d+) rounds\): ([\d.,]+) GPU hours", said)
        return int(found[1]), float(found[2]), re.search(r"up to (.*?) of weights", said)[1]

    short, long = planned(rounds={"num": 3}), planned(rounds={"num": 30})
    assert long[1] == pytest.approx(10 * short[1], rel=0.05) and long[2] != short[2]
    small, large = planned(budget={"gpu_hours": 100}), planned(budget={"gpu_hours": 400})
    assert 70 < small[1] <= 100 and 370 < large[1] <= 400 and small[2] == large[2]
    assert not Path("runs").exists()


class Killed(BaseException):
    """Passes every handler, as a kill would."""


def test_a_job_that_is_killed_at_any_step_ends_with_the_same_model_and_reason(job, monkeypatch):
    """One job is killed before each of its commits, moves and deletions in turn."""
    settings, changes = job(0.2, 0.5, 0.8), DRIFTING | {"rounds.patience": 1}
    whole = rayflow.run(settings, changes | {"name": "whole"}, quiet=True)
    seen, usable = set(), 0

    def killing(owner, name, key):
        real = getattr(owner, name)

        def call(*arguments, **named):
            if (step := (name, str(key(*arguments)))) not in seen and "round-3" not in step[1]:
                seen.add(step)
                raise Killed
            return real(*arguments, **named)

        monkeypatch.setattr(owner, name, call)

    killing(
        Artifact,
        "commit",
        lambda artifact, *_: (artifact.folder, len(list(artifact.folder.parent.glob(".replaced/*")))),
    )
    killing(History, "write", lambda history, _: (len(history.rounds), len(history.results), history.stop))
    for name in ("write_json", "delete", "move"):
        killing(weights, name, lambda path, *_: path)
    run, kills = None, 0
    while run is None:
        try:
            run = rayflow.run(settings, changes, quiet=True)
        except Killed:
            kills += 1
            if read_history(Path("runs/job")) and read_history(Path("runs/job")).results:
                usable += (rayflow.open("runs/job").model / "prompt_format.json").is_file()
    assert kills == len(seen) > 40 and usable > 20
    assert (run.summary["stop"], run.summary["best_round"]) == (whole.summary["stop"], 2)
    assert (run.model / "model.safetensors").read_bytes() == (whole.model / "model.safetensors").read_bytes()


def test_a_cancelled_job_names_its_best_model_and_its_page_was_live(job, monkeypatch, capsys):
    real, pages = rounds.measure, []

    def cancelled(plan, *arguments):
        if plan.config.name == "round-2":
            pages.append(Path("runs/job/report.html").read_text())
            assert read_status("runs/job").state == "running"
            raise KeyboardInterrupt
        return real(plan, *arguments)

    monkeypatch.setattr(rounds, "measure", cancelled)
    with pytest.raises(KeyboardInterrupt):
        rayflow.run(job(0.2, 0.9))
    assert "its result is usable" in capsys.readouterr().out and "/round-1/" in str(
        rayflow.open("runs/job").model
    )
    assert "Round 2 is running" in pages[0] and 'http-equiv="refresh"' in pages[0]
    assert "The job is not finished" in Path("runs/job/report.html").read_text()


def test_each_round_stays_close_on_other_ordinary_prompts(job):
    settings = job(4, 8)
    run = rayflow.run(settings, {"train.stay_close": 1, "evaluate.drift": {"max_tokens": 4}}, quiet=True)
    first, second = (
        pq.read_table(next(run.folder.glob(f"round-{number}/*-train/ordinary.parquet")))[
            "prompt_id"
        ].to_pylist()
        for number in (1, 2)
    )
    assert first[:8] != second[:8] and sorted(first) == sorted(second)
