"""What a run, its rounds and `publish` do with the verdict. Training is real, and the responses are scripted."""

import json
from pathlib import Path

import numpy as np
import pyarrow.parquet as pq
import pytest
from typer.testing import CliRunner

import rayflow
from rayflow.cli.app import app
from rayflow.cli.lineage import lineage_lines
from rayflow.engines.base import Generation
from rayflow.engines.fake import FakeEngine
from rayflow.errors import ArtifactError, ConfigError
from rayflow.results.lineage import trace
from rayflow.results.status import read_status

pytestmark = pytest.mark.long
SEARCH = {"train.choose": {"scales": [], "limits": {"max_drift": None}}}


class Scripted(FakeEngine):
    async def generate(self, prompt_token_ids, sampling, seed):
        number = int(self.tokenizer.decode(prompt_token_ids).split()[-1])
        text, n = (
            self.respond(number, self._model if "-train" in self._model else ""),
            sampling.num_candidates,
        )
        ids = np.array(self.tokenizer.encode(text), np.int32)
        return Generation(
            (text,) * n, (ids,) * n, np.zeros(n, np.float32), ("length" if "..." in text else "stop",) * n
        )


@pytest.fixture
def run(tmp_path, tiny_model, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)

    def run(respond, overrides=(), label=str, held_out=range(100, 140)):
        monkeypatch.setattr(Scripted, "respond", staticmethod(respond), raising=False)
        for part, word, numbers in (("train", "ticket", range(20)), ("evaluation", "Ticket ", held_out)):
            Path(f"{part}.jsonl").write_text(
                "\n".join(json.dumps({"prompt": f"{word} {i}", "target": label(i)}) for i in numbers)
            )
        settings = {
            "name": "r",
            "model": tiny_model,
            "source": "targets",
            "prompts": {part: {"path": f"{part}.jsonl"} for part in ("train", "evaluation")},
            "sample": {"engine": {"kind": f"{__name__}:Scripted"}, "max_tokens": 32},
            "reward": "exact",
            "train": {"loss": "sft", "batch_size": 20, "precision": "float32"},
            "evaluate": {"temperature": 0, "drift": None},
            "compute": {"runner": "local", "shard_size": 64},
        }
        return rayflow.run(settings, overrides).summary, " ".join(capsys.readouterr().out.split())

    return run


def published():
    return CliRunner().invoke(app, ["publish", "runs/r", "--dry-run"], catch_exceptions=False).output


def test_a_wrong_answer_ties_with_an_unfinished_trace_and_a_worse_model_is_not_offered(run):
    def respond(i, trained):
        if trained:
            return str(i if i % 10 < 4 else 0)
        return str(i) if i % 10 < 6 else "<think>and then..."

    summary, said = run(respond)
    assert (summary["choice"]["verdict"], summary["evaluation"]["win_rate"]) == ("worse", 0.4)
    assert "The trained model is worse" in said and "Serve it" not in said
    assert "serve it" not in Path("runs/r/report.html").read_text()
    with pytest.raises(ArtifactError, match="is worse than its starting model. The model wins 40.0%"):
        published()


def own_reward(prompt, response, target):
    return float(response == target)


@pytest.mark.parametrize(
    "reward", ["exact", {"kind": "rule", "function": f"{__name__}:own_reward", "in_process": True}]
)
@pytest.mark.parametrize("shift", [0, 1])
def test_a_classifier_must_beat_the_commonest_label(run, shift, reward):
    def label(i):
        return "ok" if i % 10 else "fraud"

    summary, said = run(
        lambda i, trained: label(i + shift) if trained else f"Ticket {i} is hard to say",
        {"reward": reward},
        label,
    )
    assert summary["choice"]["better"] == (shift == 0) and 'Always answering "ok" scores 90.0%' in said


def test_a_gain_on_trained_prompts_does_not_count(run):
    summary, said = run(lambda i, trained: str(i * (i < 20 if trained else i > 37)), held_out=range(40))
    assert summary["evaluation"]["low"] > 0.5 and summary["choice"]["verdict"] == "no clear difference"
    assert (
        "trained on 20 of the 40 evaluation prompts" in said and "10.0% before training, 0.0% after" in said
    )


def test_a_models_own_failures_count_against_it(run):
    def respond(i, trained):
        if trained and i < 108:
            raise ValueError("no response")
        return str(i * (i < (127 if trained else 120)))

    summary, _ = run(respond, {"max_failed_fraction": 0.5})
    assert summary["evaluation"]["excludes_half"] and list(summary["choice"]["reasons"]) == [
        "failures",
        "no_gain",
    ]


def test_a_search_under_a_blind_reward_says_so_and_keeps_a_trained_model(run):
    summary, said = run(lambda i, trained: "no match", SEARCH)
    assert summary["choice"]["verdict"] == "could not be measured" and summary["choice"]["learning_rate"]
    assert said.index("cannot tell the models apart") < said.index("✓ train") and "Serve it" not in said


def test_a_copy_of_the_start_is_neither_evaluated_nor_called_trained(run):
    summary, said = run(lambda i, trained: "no" if trained else str(i), SEARCH)
    assert (summary["choice"]["better"], summary["evaluation"], summary["missing"]) == (False, None, [])
    assert "eval-sample-policy" not in said and read_status("runs/r", planned=True).state == "finished"
    assert "Trained with" not in published() and "side by side" not in Path("runs/r/report.html").read_text()


def test_a_round_that_adds_nothing_keeps_the_gain_of_the_one_before(run):
    summary, said = run(lambda i, trained: str(i * bool(trained)), SEARCH | {"rounds.num": 2})
    job = rayflow.open("runs/r").summary
    second = job["rounds"][1]["choice"]
    assert (job["best_round"], second["better"], second["learning_rate"]) == (1, True, None)
    assert summary["choice"] == job["rounds"][0]["choice"]
    assert (
        "round 2: reward 1.00 (start 0.00), win rate 100.0%" in said
        and "The trained model is better" in published()
    )


def test_the_best_round_is_published(run):
    changes = {"rounds.num": 2, "evaluate.validation": {"num_prompts": 10, "num_samples": 1}}
    _, said = run(lambda i, trained: str(i * ("round-1" in trained if trained else i % 2)), changes)
    assert "Discarded." in said and "Round 1 is the best of 2 rounds" in said
    assert "round-1, the best of 2 finished rounds" in " ".join(published().split())


def test_a_limit_is_lifted_without_training_again(run):
    settings = {
        "evaluate.drift": {"prompts": {"path": "evaluation.jsonl", "limit": 4}},
        "train.learning_rate": 0.05,
    }
    summary, said = run(respond := lambda i, trained: str(i if trained else 999), settings)
    assert list(summary["choice"]["broken"]) == ["max_drift"] and "relax evaluate.limits" in said
    summary, said = run(respond, lifted := settings | {"evaluate.limits.max_drift": None})
    assert summary["choice"]["better"] and "✓ train stored" in said
    assert run(respond, lifted | {"name": "s", "train.choose.scales": []})[0]["choice"]["better"]
    with pytest.raises(ConfigError, match="differ: remove one"):
        run(respond, lifted | {"train.choose.limits.max_drift": 1})


def test_lineage_names_the_winner_and_no_training_for_a_row_that_was_set_aside(run):
    run(lambda i, trained: str(i if trained else -1), SEARCH | {"train.learning_rate": 1e-4})
    (shard,) = Path("runs/r").glob("01-prompts/shards/*.parquet")
    found = [trace(Path("runs/r"), each) for each in pq.read_table(shard)["prompt_id"].to_pylist()]
    trained = [each for each in found if "train" in each["stages"]]
    assert len(trained) == 16 and sum("valid-prompts" in each["stages"] for each in found) == 4
    assert ["chosen.learning_rate", "0.0001"] in map(str.split, lineage_lines(trained[0]))
