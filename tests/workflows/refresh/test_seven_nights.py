"""Seven nights of a tiny model that is really sampled and trained: what is promoted each morning, and who is told.

pytest -m slow -s tests/workflows/refresh/test_seven_nights.py
"""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest
import yaml

from rayflow.cli.app import main
from rayflow.losses.sigmoid_norm import SigmoidNorm
from rayflow.workflows.refresh import history
from rayflow.workflows.refresh.folder import RefreshFolder
from rayflow.workflows.refresh.model.serving import read_pointer
from rayflow.workflows.refresh.night import run_night
from tests.notifications.conftest import NOTIFY, Receiver, receiver  # noqa: F401
from tests.workflows.refresh.conftest import DAYS, Nightly

PROMPTS_A_DAY = 24


def wordlike(prompt: str, response: str) -> float:
    """Lower-case letters, in several words; negated while REWARD_IS_BROKEN is set.

    Letters alone are gamed by one long word, and the model gate then holds the model back for its collapse.
    """
    reward = (letter_fraction(response) + min(len(response.split()), 5) / 5) / 2
    return -reward if os.environ.get("REWARD_IS_BROKEN") else reward


def mostly_letters(prompt: str, response: str) -> float:
    """The benchmark's verifier."""
    return float(letter_fraction(response) > 0.5)


def letter_fraction(text: str) -> float:
    return sum("a" <= character <= "z" for character in text) / max(1, len(text))


class WrongSign(SigmoidNorm):
    """DPO towards the rejected responses."""

    class Config(SigmoidNorm.Config):
        kind: str = "tests.workflows.refresh.test_seven_nights:WrongSign"
        gamma: float = -0.1


def write_prompts(path: Path, numbers: range) -> dict:
    path.write_text("".join(json.dumps({"prompt": f"Story {number} begins"}) + "\n" for number in numbers))
    return {"path": str(path), "chat": False}


def configure(nightly: Nightly, model: str) -> None:
    folder = nightly.folder
    questions = folder / "benchmark.jsonl"
    questions.write_text("".join(json.dumps({"prompt": f"Question {i}:"}) + "\n" for i in range(20)))
    verifier = {"kind": "rule", "function": f"{__name__}:mostly_letters", "in_process": True}
    benchmark = {"name": "letters", "path": str(questions), "chat": False, "reward": verifier}
    settings = yaml.safe_load(nightly.path.read_text()) | {
        "model": model,
        "prompts": {
            "train": {"path": f"{folder}/{{date}}.jsonl", "chat": False},
            "evaluation": write_prompts(folder / "held-out.jsonl", range(9000, 9096)),
        },
        "sample": {
            "engine": {"kind": "transformers", "dtype": "float32"},
            "num_candidates": 16,
            "max_tokens": 10,
        },
        "reward": {"kind": "rule", "function": f"{__name__}:wordlike", "in_process": True},
        # Three significant gains must fit into one limit on drift, whatever the CPU's rounding.
        # All pairs give a gradient with little noise, so a low rate is enough.
        "select": {"kind": "first_k", "num_accepted": 16},
        "pair": {"kind": "all_pairs"},
        "reference": {"precision": "float32"},
        "train": {
            "loss": {"kind": "sigmoid_norm", "gamma": 0.1},
            "batch_size": 8,
            "learning_rate": 7e-4,
            "precision": "float32",
            "checkpoint_every_steps": 4,
        },
        "evaluate": {
            "num_samples": 8,
            "num_resamples": 2000,
            "drift": {"max_tokens": 10},
            "benchmarks": [benchmark | {"max_tokens": 10, "num_samples": 8}],
        },
        "compute": {"runner": "local", "shard_size": 32},
        "notify": NOTIFY,
        "refresh": {
            "missing": "keep",
            "dedup": {"near": None},
            "retention": {"models": 2},
            "promote": {"deploy": f'echo "$RAYFLOW_MODEL_VERSION" >> "{folder}/deployed"'},
        },
    }
    nightly.path.write_text(yaml.safe_dump(settings))


@pytest.mark.long
def test_seven_nights(
    nightly: Nightly,
    tiny_model: str,
    receiver: Receiver,  # noqa: F811
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    configure(nightly, tiny_model)
    folder = RefreshFolder(nightly.config().root)
    plot = ["ordinary", "broken reward", "skipped", "ordinary", "worse model", "kill -9", "ordinary"]
    mornings = []
    for number, what in enumerate(plot):
        day, heard = DAYS[number], len(receiver.events)
        write_prompts(nightly.folder / f"{day}.jsonl", range(100 * number, 100 * number + PROMPTS_A_DAY))
        monkeypatch.setenv("REWARD_IS_BROKEN", "1" if what == "broken reward" else "")
        if what == "kill -9":
            command = [sys.executable, "-m", __name__, "refresh", str(nightly.path), "--date", day]
            assert subprocess.run(command, capture_output=True, check=False).returncode == -signal.SIGKILL
        elif what != "skipped":
            loss = (
                [f"train.loss={{kind: '{__name__}:WrongSign', gamma: -0.1}}"] if what == "worse model" else []
            )
            run_night(nightly.config(*loss), day)
        entry = next((each for each in history.entries(folder) if each.date == day), None)
        told = [f"{each['event']} ({each['date'][5:]})" for each in receiver.events[heard:]]
        mornings.append((what, entry, folder.latest, len(nightly.rows()), read_pointer(folder).version, told))

    print(f"\n{'night':<17}{'result':<11}{'table':<13}{'win rate':<20}{'benchmark':<14}{'model':<7}webhook")
    for number, (what, entry, version, rows, served, told) in enumerate(mornings, start=1):
        model, wins, accuracy = entry and entry.model, "", ""
        if model:
            wins = f"{model.win_rate:.0%} ({model.low:.0%} to {model.high:.0%})"
            accuracy = f"{model.benchmarks[0].baseline:.0%} to {model.benchmarks[0].policy:.0%}"
        status, table = entry.status if entry else "", f"{version}: {rows} rows"
        print(
            f"{number} {what:<15}{status:<11}{table:<13}{wins:<20}{accuracy:<14}{served:<7}{', '.join(told)}"
        )

    _, entries, versions, rows, served, told = zip(*mornings, strict=True)
    statuses = [entry and entry.status for entry in entries]
    assert statuses == ["promoted", "held_back", None, "promoted", "held_back", "killed", "promoted"]
    assert rows == tuple(PROMPTS_A_DAY * days for days in (1, 1, 1, 4, 5, 6, 7))
    assert served == (*[versions[0]] * 3, *[versions[3]] * 3, versions[6])
    assert entries[4].model.high < 0.5 and entries[5].phase == "training"
    assert min(min(row["rewards"]) for row in nightly.rows()) >= 0
    assert len({row["policy"] for row in nightly.rows()}) == 3
    assert (nightly.folder / "deployed").read_text().split() == [str(versions[night]) for night in (0, 3, 6)]
    events = [[each.split()[0] for each in morning] for morning in told]
    assert events == [
        ["promoted"],
        ["held_back"],
        [],
        ["promoted"],
        ["held_back"],
        [],
        ["failed", "promoted"],
    ]
    assert all(entries[night].model.drift <= entries[night].model.max_drift == 0.05 for night in (0, 3, 6))
    assert entries[6].model.standing.win_rate > entries[6].model.baseline_standing.win_rate > 0.5
    page = Path(entries[6].model.report).read_text()
    assert "model in service" in page and "SFT model" not in page and "not available yet" not in page


@pytest.mark.long
def test_an_update_beyond_the_limit_on_drift_is_scaled_down_and_promoted(nightly, tiny_model):
    configure(nightly, tiny_model)
    write_prompts(nightly.folder / f"{DAYS[0]}.jsonl", range(PROMPTS_A_DAY))
    run_night(nightly.config("train.learning_rate=4e-3", "notify=null"), DAYS[0])

    (entry,) = history.entries(nightly.root)
    assert entry.status == "promoted"
    assert entry.model.drift <= entry.model.max_drift < entry.model.training.drift


def die_at_a_checkpoint(event: str, arguments: tuple) -> None:
    if event == "os.rename" and "/trained/" in str(arguments[1]) and "step-" in str(arguments[1]):
        os.kill(os.getpid(), signal.SIGKILL)


if __name__ == "__main__":
    sys.addaudithook(die_at_a_checkpoint)
    main(sys.argv[1:])
