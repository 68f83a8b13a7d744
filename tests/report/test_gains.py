"""A run with a verifier, from its rows to its report: right responses, tasks, reasons, the example, collapse."""

from __future__ import annotations

import json
from dataclasses import replace

import pytest
from typer.testing import CliRunner

import rayflow
from rayflow.cli.app import app
from rayflow.engines.fake import FakeEngine

WRONG = "The lake lies still, and herons wait by its shore all day."
RIGHT = "The lake lies still while herons wait by its shore all day."


class Scripted(FakeEngine):
    """Every fourth response is right before training; afterwards every response is `trained`."""

    class Config(FakeEngine.Config):
        kind: str = "tests.report.test_gains:Scripted"
        trained: str = RIGHT

    async def generate(self, prompt_token_ids, sampling, seed):
        made = await super().generate(prompt_token_ids, sampling, seed)
        texts = [RIGHT if i % 4 == 0 else WRONG for i in range(sampling.num_candidates)]
        if "-train" in self._model:
            texts = [self.options.trained] * len(texts)
        return replace(made, responses=tuple(texts), finish_reasons=("stop",) * len(texts))


@pytest.fixture
def run(tmp_path, tiny_model):
    def run(reward, trained=RIGHT, **more):
        for part in ("train", "eval"):
            rows = (
                {
                    "prompt": f"{part} lake {i}",
                    "task": "ab"[i % 2],
                    **({"target": "Returns"} if more.get("source") == "targets" else {}),
                    "instruction_id_list": ["punctuation:no_comma"],
                }
                for i in range(4)
            )
            (tmp_path / f"{part}.jsonl").write_text("".join(json.dumps(row) + "\n" for row in rows))
        settings = {
            "name": "verified",
            "runs_dir": str(tmp_path),
            "model": tiny_model,
            "prompts": {
                "train": {"path": str(tmp_path / "train.jsonl")},
                "evaluation": {"path": str(tmp_path / "eval.jsonl")},
            },
            "sample": {
                "engine": Scripted.Config(trained=trained).model_dump(),
                "num_candidates": 4,
                "max_tokens": 6,
            },
            "reward": reward,
            "evaluate": {"num_samples": 4, "num_resamples": 100},
            "compute": {"runner": "local"},
        }
        done = rayflow.run(settings | more, quiet=True)
        return done, " ".join(CliRunner().invoke(app, ["report", str(done.folder)]).output.split())

    return run


def test_right_responses_are_counted_by_task_and_one_is_shown(run):
    verifier = {"kind": "constraints", "guards": {}}
    done, printed = run({"kind": "by_task", "column": "task", "tasks": {"a": verifier, "b": verifier}})
    assert printed.count("Right responses: 25.0% before training, 100.0% after") == 1
    assert "75% of the responses were wrong and are now right and on topic; 0% turned wrong" in printed
    assert f"Before (0.00) {WRONG} After (1.00) {RIGHT}" in printed
    gains = done.summary["gains"]
    assert [(task["task"], task["num_prompts"], task["gain"]) for task in gains["tasks"]] == [
        ("a", 2, 0.75),
        ("b", 2, 0.75),
    ]
    assert gains["reasons"]["before"] == {"": 4, "not met: punctuation:no_comma": 12}
    assert "not met: punctuation:no_comma" in done.report.read_text()


def test_collapse_stands_before_the_win(run):
    done, printed = run({"kind": "constraints"}, trained="sausages pancakes bacon")
    assert printed.startswith(
        "No better model was found. The model breaks min_length_ratio and max_fault_rise: "
    )
    assert "responses shrank from 12 to 3 words; 100% of responses are off topic" in printed
    assert done.summary["evaluation"]["win_rate"] > 0.8 and "now right and on topic" not in printed


def test_a_right_label_needs_no_word_of_its_prompt(run):
    _, printed = run("exact", trained="Returns", source="targets", train={"loss": "sft"})
    assert "100% of the responses were wrong and are now right" in printed


def all_but_one(prompt, response):
    return float(response == WRONG or "lake 0" not in prompt)


def test_no_gain_near_the_ceiling_is_not_blamed_on_the_reward(run):
    reward = {"kind": "function", "function": f"{__name__}:all_but_one", "in_process": True}
    _, printed = run(reward, source="targets", train={"loss": "sft"})
    assert "The starting model already gets 94% right" in printed and "try-reward" not in printed
