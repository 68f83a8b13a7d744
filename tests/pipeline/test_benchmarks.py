"""Benchmarks in runs and evaluations, with scripted responses."""

from __future__ import annotations

import io
import json
import os
import subprocess
import sys
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
import yaml
from rich.console import Console

from rayflow.cluster.package import pack
from rayflow.config import RunConfig
from rayflow.config.benchmarks import BenchmarkOptions
from rayflow.config.evaluate import EvaluateConfig
from rayflow.core.rows import Prompt
from rayflow.engines.fake import FakeEngine
from rayflow.errors import ArtifactError, ConfigError, DataError
from rayflow.pipeline.plan import stages_of_parts
from rayflow.pipeline.runners.local import LocalRunner
from rayflow.pipeline.stages.base import ShardWorker
from rayflow.plans.benchmarks import training_source
from rayflow.plans.evaluation import evaluation_config
from rayflow.plans.run import build_run_plan
from rayflow.sources.read import read
from rayflow.terminal.listener import printing_to
from rayflow.workflows import job
from tests.public_data import public_file
from tests.readme import block
from tests.sources.files.hub_server import hub
from tests.workflows.refresh.conftest import Nightly

BEFORE, AFTER = "1100000011", "1011111011"
"""Which of ten sums each model gets right."""


def write(path: Path, rows: list[dict]) -> str:
    path.write_text("".join(json.dumps(row) + "\n" for row in rows))
    return str(path)


def is_target(prompt: str, response: str, target: str) -> float:
    """A reward that fails where it is shown the prompt template, and on a row without an answer."""
    assert "Be brief" not in prompt and target != "unknown"
    return float(response == target)


@pytest.fixture
def engines(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """The engines that were started, "base" or "trained"; they answer the benchmarks by script."""
    started: list[str] = []
    setup, generate = FakeEngine.setup, FakeEngine.generate

    def scripted_setup(self: FakeEngine, model: str) -> None:
        self.trained = model.endswith("-train/model")
        started.append("trained" if self.trained else "base")
        setup(self, model)

    async def scripted(self: FakeEngine, ids: Any, sampling: Any, seed: int) -> Any:
        made, asked = await generate(self, ids, sampling, seed), self.tokenizer.decode(ids)
        if "Be brief: Sum" in asked:
            number = int(asked.partition("Sum ")[2][0])
            text = str(number) if (AFTER if self.trained else BEFORE)[number] == "1" else "no"
        elif "lake" in asked:
            text = "a calm lake" if self.trained else "A calm lake"
        else:
            return made
        n, ending = sampling.num_candidates, "stop" if self.trained else "length"
        return replace(made, responses=(text,) * n, finish_reasons=(ending,) * n)

    monkeypatch.setattr(FakeEngine, "setup", scripted_setup)
    monkeypatch.setattr(FakeEngine, "generate", scripted)
    return started


@pytest.fixture
def sums(tmp_path: Path) -> dict:
    rows = [{"prompt": f"Sum {i} and zero.", "target": str(i) if i < 9 else "unknown"} for i in range(10)]
    return {
        "name": "sums",
        "path": write(tmp_path / "sums.jsonl", rows),
        "reward": {"kind": "rule", "function": f"{__name__}:is_target"},
        "prompt_template": "Be brief: {question}",
        "max_tokens": 8,
    }


@pytest.fixture
def ifeval(tmp_path: Path) -> dict:
    ids = ["punctuation:no_comma", "change_case:english_lowercase"]
    rows = [
        {"key": n, "prompt": f"Describe lake {n}.", "instruction_id_list": ids[:n], "kwargs": [{}] * n}
        for n in (1, 2)
    ]
    return {"name": "ifeval", "path": write(tmp_path / "ifeval.jsonl", rows), "max_tokens": 8}


@pytest.fixture
def configured(settings: dict, tiny_model: str, prompt_file: Path) -> Callable[..., RunConfig]:
    """A run whose training prompts hold one of the sums."""
    with prompt_file.open("a") as file:
        file.write(json.dumps({"prompt": "Sum 4 and zero."}) + "\n")

    def make(*benchmarks: Any, **changes: Any) -> RunConfig:
        own = {
            "model": tiny_model,
            "train": {"batch_size": 16, "precision": "float32"},
            "reference": {"precision": "float32"},
            "evaluate": {"benchmarks": list(benchmarks), "num_resamples": 200},
            "max_failed_fraction": 0.2,
        }
        return RunConfig.model_validate(settings | own | changes)

    return make


def run(config: RunConfig | EvaluateConfig, **options: Any) -> str:
    text = io.StringIO()
    start = job.run if isinstance(config, RunConfig) else job.run_other
    with printing_to(Console(file=text, width=1000)):
        start(config, **options)
    return text.getvalue()


def summary(root: Path) -> dict:
    return json.loads((root / "summary.json").read_text())


def test_a_run_reports_its_benchmarks_from_two_engine_starts(
    configured: Callable, sums: dict, ifeval: dict, engines: list[str], prompt_file: Path
) -> None:
    prompts = {"train": {"path": str(prompt_file)}, "evaluation": {"path": str(prompt_file), "limit": 2}}
    config = configured(sums, ifeval, prompts=prompts)
    printed = run(config)
    assert engines == ["base", "trained"]
    found = summary(config.root)["benchmarks"]
    own, instructions = found["sums"], found["ifeval"]
    assert (own["num_questions"], own["num_failed"], own["turned_right"], own["turned_wrong"]) == (9, 1, 5, 1)
    assert (own["baseline"]["accuracy"], own["policy"]["accuracy"]) == pytest.approx((3 / 9, 7 / 9))
    assert (own["baseline"]["truncated"], own["policy"]["truncated"]) == (1, 0)
    before = instructions["baseline"]  # truncated, and verified all the same
    assert (before["accuracy"], before["instruction_accuracy"]) == pytest.approx((1 / 2, 2 / 3))
    assert instructions["policy"]["instruction_accuracy"] == 1
    plan = build_run_plan(config)
    assert [each.reason for each in plan.artifacts["prompts"].shards.failures()] == ["in a benchmark"]
    card = (plan.artifacts["train"].folder / "model" / "README.md").read_text()
    for text in (printed, card, (config.root / "report.html").read_text()):
        assert "sums: 33.3% → 77.8% (+44.4 points" in text and "5 turned right, 1 turned wrong" in text
        assert "strict instruction-level accuracy" in text and "not the official" in text


def test_a_benchmark_added_to_a_finished_run_neither_retrains_nor_leaks_silently(
    configured: Callable, sums: dict, engines: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    run(configured())
    monkeypatch.setattr(LocalRunner, "train", lambda *_: pytest.fail("trained again"))
    with pytest.raises(ArtifactError, match="{name: sums, decontaminate: false}"):
        run(configured(sums))
    config = configured(sums | {"decontaminate": False})
    assert "its questions are in 1 training row" in run(config)
    assert summary(config.root)["missing"] == []

    evaluation = evaluation_config(config.root, [])
    assert "its questions are in 1 training row" in run(evaluation)
    assert summary(evaluation.root)["benchmarks"] == summary(config.root)["benchmarks"]
    assert "Diversity" not in (evaluation.root / "report.html").read_text()


def test_the_base_model_answers_once_in_all_rounds(
    configured: Callable, sums: dict, engines: list[str]
) -> None:
    config = configured(sums, rounds={"num": 2})
    run(config)
    assert engines == ["base", "trained", "trained"]  # the engine that evaluates round 1 samples round 2
    rounds = summary(config.root)["rounds"]
    assert [each["benchmarks"]["sums"]["baseline"]["accuracy"] for each in rounds] == [1 / 3] * 2


def test_an_interrupted_evaluation_resumes_and_gives_pass_at_k(
    settings: dict,
    sums: dict,
    ifeval: dict,
    engines: list[str],
    tiny_model: str,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    config = EvaluateConfig.model_validate(
        {key: settings[key] for key in ("name", "runs_dir", "compute")}
        | {"model": tiny_model, "policy": {"model": tiny_model + "/"}, "sample": {"engine": "fake"}}
        | {"benchmarks": [sums | {"num_samples": 4}, ifeval], "max_failed_fraction": 0.2}
    )
    real, done = ShardWorker.run, []

    async def interrupted_once(self: ShardWorker, index: int) -> None:
        if (self.stage.name, index) == ("bench-sums-sample-policy", 1) and "stopped" not in done:
            done.append("stopped")
            raise KeyboardInterrupt
        await real(self, index)
        done.append((self.stage.name, index))

    monkeypatch.setattr(ShardWorker, "run", interrupted_once)
    with pytest.raises(KeyboardInterrupt):
        run(config)
    assert "pass@4" in run(config)
    assert len(done) == len(set(done))
    assert list(summary(config.root)["benchmarks"]["sums"]["policy"]["pass_at_k"]) == ["1", "2", "4"]


def test_benchmarks_are_the_part_evaluate(configured: Callable, sums: dict, engines: list[str]) -> None:
    plan = build_run_plan(configured(sums))
    own = [name for name in plan.stages if name.startswith(("bench-", "drift-"))]
    assert stages_of_parts(plan, only="evaluate") == own
    assert not set(own) & set(stages_of_parts(plan, until="train"))
    assert "bench-sums-result" in run(plan.config, dry_run=True) and engines == []


def test_another_limit_or_order_keeps_the_training(configured: Callable, sums: dict, ifeval: dict) -> None:
    one, other = configured(sums, ifeval), configured(ifeval, sums | {"limit": 2, "max_tokens": 9})
    assert build_run_plan(one).identities["train"] == build_run_plan(other).identities["train"]


def test_only_the_task_range_is_asked_and_left_out(configured: Callable, tmp_path: Path) -> None:
    rows = [
        {"text": f"Write function {i}.", "code": "pass", "task_id": i, "test_list": [f"assert f({i})"]}
        for i in (10, 11, 12, 510, 511)
    ]
    path = write(tmp_path / "mbpp.jsonl", rows)
    config = configured({"name": "mbpp", "path": path, "limit": 2}, prompts={"train": {"path": path}})

    def tasks(rows: Any) -> list[int]:
        return [row.columns["task_id"] for row in rows if isinstance(row, Prompt)]

    assert tasks(build_run_plan(config).stages["bench-mbpp-prompts"].read()) == [11, 12]
    assert tasks(read(training_source(config), Prompt)) == [10, 511]


def test_a_submitted_job_takes_the_files_along(configured: Callable, ifeval: dict, tmp_path: Path) -> None:
    (tmp_path / "sent").mkdir()
    made = pack(configured(ifeval, "gsm8k"), tmp_path / "sent")
    sent, on_hub = made.config.evaluate.benchmarks
    assert (made.folder / "inputs" / Path(sent.path).name).read_text() == Path(ifeval["path"]).read_text()
    assert (on_hub.source.split, sent.reward.truncated) == ("test", "verify")
    assert "data openai/gsm8k from the Hub" in made.elsewhere


@pytest.mark.parametrize(
    ("benchmarks", "message"),
    [
        (["gsm9k"], "not a preset"),
        (["ifeval", "ifeval"], "listed twice"),
        ([{"name": "ifeval", "num_samples": 4, "temperature": 0}], "4 equal samples"),
        ([{"name": "ifeval", "prompt_template": "{question} \\boxed{}"}], "literal brace"),
    ],
)
def test_wrong_settings_are_refused(configured: Callable, benchmarks: list, message: str) -> None:
    with pytest.raises(ValueError, match=message):
        configured(*benchmarks)


def test_what_cannot_work_is_refused_before_sampling(
    configured: Callable, sums: dict, ifeval: dict, engines: list[str]
) -> None:
    with pytest.raises(DataError, match="can verify none of the first 8 rows.*instruction_id_list"):
        run(configured(ifeval | {"path": sums["path"]}))
    with pytest.raises(ConfigError, match="'ifeval' has max_tokens 1280"):
        run(configured({"name": "ifeval", "path": ifeval["path"]}))
    assert engines == []


def test_a_preset_reads_its_config_and_split_from_the_hub(tmp_path: Path) -> None:
    files = {
        f"{config}/{split}-0.jsonl": json.dumps(
            {"question": f"{config} {split}?", "answer": "#### 1"}
        ).encode()
        for config in ("main", "socratic")
        for split in ("train", "test")
    }
    configs = [
        {
            "config_name": name,
            "data_files": [{"split": s, "path": f"{name}/{s}-*"} for s in ("train", "test")],
        }
        for name in ("main", "socratic")
    ]
    files["README.md"] = f"---\n{yaml.safe_dump({'configs': configs})}---\n".encode()
    script = (
        "from rayflow.config.benchmarks import BenchmarkOptions; from rayflow.sources.read import read;"
        "print([row.question for row in read(BenchmarkOptions(name='gsm8k').source)])"
    )
    with hub({"openai/gsm8k": {"main": files}}) as (url, _):
        own = {"HF_ENDPOINT": url, "HF_HOME": str(tmp_path), "HF_HUB_OFFLINE": "0"}
        environment = os.environ | own | {"HF_HUB_DISABLE_TELEMETRY": "1"}
        done = subprocess.run(
            [sys.executable, "-c", script], env=environment, capture_output=True, check=True
        )
    assert done.stdout.decode().strip() == "['main test?']"


@pytest.mark.parametrize(
    ("name", "count"), [("ifeval", 541), ("gsm8k", 1319), ("math500", 500), ("humaneval", 164), ("mbpp", 500)]
)
def test_presets_ask_every_published_question(configured: Callable, name: str, count: int) -> None:
    path = public_file(name.replace("gsm8k", "gsm8k-test"))
    stage = build_run_plan(configured({"name": name, "path": str(path)})).stages[f"bench-{name}-prompts"]
    assert sum(isinstance(row, Prompt) and bool(row.messages) for row in stage.read()) == count


def test_the_guides_example_is_valid() -> None:
    listed = yaml.safe_load(block("yaml", "name: capitals"))["evaluate"]["benchmarks"]
    assert [BenchmarkOptions.model_validate(each).sampling.temperature for each in listed] == [0, 0.7, 0]


def test_a_refresh_leaves_the_questions_out_of_its_table(tmp_path: Path, sums: dict) -> None:
    nightly = Nightly(tmp_path)
    with nightly.prompts.open("a") as file:
        file.write(json.dumps({"prompt": "Sum 4 and zero."}) + "\n")
    assert nightly.run("2026-11-01", f"evaluate.benchmarks=[{json.dumps(sums)}]") == 0
    assert len(nightly.rows()) == 20 and not any("Sum" in row["prompt"] for row in nightly.rows())


def test_the_evaluations_temperature_reaches_both_models_and_nothing_else(
    configured: Callable, prompt_file: Path
) -> None:
    prompts = {part: {"path": str(prompt_file)} for part in ("train", "evaluation")}
    stages = build_run_plan(configured(prompts=prompts, evaluate={"temperature": 0})).stages
    drawn = {name: stages[name].sampling for name in ("sample", "eval-sample-sft", "eval-sample-policy")}
    assert drawn.pop("sample").temperature == 0.7
    assert {(each.temperature, each.num_candidates) for each in drawn.values()} == {(0, 1)}
