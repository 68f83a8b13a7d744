"""Jobs on a real head started by `ray start --head`, from the command line, with a token and without."""

from __future__ import annotations

import json
import re
import sys
import time
import zipfile
from collections.abc import Callable, Iterator
from pathlib import Path

import numpy as np
import pyarrow.parquet as pq
import pytest
import requests
import yaml

from rayflow.config import RunConfig, load_config
from rayflow.config.refresh import RefreshConfig
from rayflow.pipeline.runners.ray.auth import is_open, warnings_for
from rayflow.plans.run import build_run_plan
from rayflow.workflows.refresh.folder import RefreshFolder
from rayflow.workflows.refresh.table.delta import PreferenceTable
from tests.cluster.head import Head, ray_head
from tests.cluster.test_image_layers import thin_venv
from tests.pipeline.conftest import prompt_file, settings  # noqa: F401
from tests.pipeline.helpers import run_data, tables

pytestmark = pytest.mark.cluster

TOKEN = "a-token-for-tests-5f0c2ad9"
PLANTED = "planted-secret-83b1e7"
REWARD = '''
import os


def kind(prompt: str, response: str) -> float:
    """Needs a secret, and says nothing of it."""
    return (len(os.environ["MY_SECRET"]) > 5) * sum(map(ord, response)) / 1000
'''


@pytest.fixture(scope="module")
def head() -> Iterator[Head]:
    with ray_head(token=None) as started:
        yield started


@pytest.fixture
def run_file(tmp_path: Path, settings: dict, tiny_model: str) -> Callable[..., Path]:  # noqa: F811
    """Writes a configuration for Ray on the fake engine."""

    def write(name: str = "small", **changes: object) -> Path:
        sample = {**settings["sample"], "engine": {"kind": "fake", "max_model_len": 256}}
        compute = {"shard_size": 2, "sample": {"num_cpus": 1}, "score": {"num_cpus": 0.25}}
        reward = {"kind": "rule", "function": "tests.pipeline.conftest:cheerful"}
        made = {
            **settings,
            "name": name,
            "model": tiny_model,
            "sample": sample,
            "compute": compute,
            "reward": reward,
        }
        path = tmp_path / f"{name}.yaml"
        path.write_text(yaml.safe_dump({**made, **changes}))
        return path

    return write


def slow(settings: dict) -> dict:  # noqa: F811
    """Sampling takes three seconds a prompt, one prompt after another; one late prompt fails."""
    engine = {"kind": "fake", "max_model_len": 256, "latency_seconds": 3.0, "fail_on": "number 6"}
    compute = {"shard_size": 1, "sample": {"num_cpus": 1, "in_flight": 1}, "score": {"num_cpus": 0.25}}
    return {
        "sample": {**settings["sample"], "engine": engine},
        "compute": compute,
        "max_failed_fraction": 0.5,
    }


def until_pairs(head: Head, path: Path, *more: object, **env: str):  # noqa: ANN201, F811
    python = ("--python", sys.executable)
    return head.rayflow("submit", path, "--until", "select", *python, *more, **env)


def wait_for(condition: Callable[[], bool], seconds: float = 120) -> None:
    deadline = time.monotonic() + seconds
    while not condition():
        assert time.monotonic() < deadline, "it did not happen in time"
        time.sleep(0.3)


def job_id(text: str) -> str:
    return re.search(r"(?:Submitted|Already running:) (\S+)", text)[1]


@pytest.mark.slow
def test_a_submitted_run_stores_what_a_local_run_stores(head: Head, run_file, tmp_path: Path) -> None:  # noqa: ANN001
    path = run_file()
    model = yaml.safe_load(path.read_text())["model"]
    done = until_pairs(head, path, "--follow", "--shared", model)  # the cluster is this machine
    assert done.returncode == 0, done.stdout + done.stderr
    identity = job_id(done.stdout)
    assert re.fullmatch(r"small-[0-9a-f]{12}-1", identity)
    assert f"{head.url}/#/jobs/{identity}" in done.stdout and "✓ select: pair" in done.stdout
    assert done.stdout.rstrip().endswith(f"{identity} SUCCEEDED") and "Warning" not in done.stderr
    config = RunConfig.model_validate(yaml.safe_load(path.read_text()))
    local = config.model_copy(update={"name": "local"})
    here, _ = run_data(local)
    stored = build_run_plan(config)
    for name, rows in tables(here).items():
        artifact = stored.artifacts[name]
        assert [r for i in range(artifact.num_shards) for r in artifact.shards.read(i).to_pylist()] == rows, (
            name
        )

    listed = json.loads(head.rayflow("jobs", "--json").stdout)
    assert [job["state"] for job in listed if job["id"] == identity] == ["SUCCEEDED"]
    told = json.loads(head.rayflow("status", "small", "--json").stdout)
    assert told["id"] == identity and told["exit_code"] == 0 and told["root"] == str(config.root)
    assert "✓ select: pair" in head.rayflow("logs", identity).stdout
    assert "SUCCEEDED" in head.rayflow("cancel", identity).stdout  # nothing to do

    again = until_pairs(head, path, "--wait")
    assert again.returncode == 0 and job_id(again.stdout) == identity[:-1] + "2"
    assert "stored" in head.rayflow("logs", "small").stdout


@pytest.mark.slow
def test_a_running_job_is_found_measured_cancelled_and_gone_on_with(
    head: Head,
    run_file,  # noqa: ANN001
    settings: dict,  # noqa: F811
) -> None:
    path = run_file("slow", **slow(settings))
    started = until_pairs(head, path)
    assert started.returncode == 0, started.stderr
    identity = job_id(started.stdout)
    again = until_pairs(head, path)
    assert again.returncode == 0 and "Already running" in again.stdout and job_id(again.stdout) == identity
    other = until_pairs(head, path, "--set", "seed=99")
    assert other.returncode == 1 and f"Job {identity} is running in" in other.stderr

    plan = build_run_plan(RunConfig.model_validate(yaml.safe_load(path.read_text())))
    sample = plan.artifacts["sample"]
    wait_for(lambda: value(head, "ray_rayflow_queue_shards", run="slow", stage="sample") >= 1)
    wait_for(lambda: len(sample.shards.committed()) >= 2)
    ended = head.rayflow("cancel", "slow")
    assert ended.returncode == 0 and f"{identity} STOPPED" in ended.stdout, ended.stdout + ended.stderr
    supervisor = next(head.folder.rglob(f"supervisor-{identity}.log")).read_text()
    assert "terminated gracefully" in supervisor
    kept = sample.shards.committed()
    assert 2 <= len(kept) < sample.num_shards
    before = {index: sample.shards.marker(index).file for index in kept}

    resumed = until_pairs(head, path)
    assert resumed.returncode == 0, resumed.stdout + resumed.stderr
    assert job_id(resumed.stdout) == identity[:-1] + "2"
    wait_for(lambda: value(head, "ray_rayflow_rows_total", run="slow", stage="sample") >= 2)
    wait_for(lambda: value(head, "ray_rayflow_tokens_total", run="slow", stage="sample") > 0)
    wait_for(lambda: value(head, "ray_rayflow_scores_total", run="slow", stage="score") >= 32)
    wait_for(lambda: value(head, "ray_rayflow_failures_total", run="slow", stage="sample") == 1)
    wait_for(lambda: value(head, "ray_rayflow_accepted_total", run="slow", stage="select") > 0)
    visited = value(head, "ray_rayflow_visited_total", run="slow", stage="select")
    assert value(head, "ray_rayflow_accepted_total", run="slow", stage="select") <= visited
    done = head.rayflow("logs", "slow", "-f")
    assert done.returncode == 0 and "SUCCEEDED" in done.stdout, done.stdout + done.stderr
    assert {index: sample.shards.marker(index).file for index in kept} == before
    ids = [row["prompt_id"] for i in range(sample.num_shards) for row in sample.shards.read(i).to_pylist()]
    assert len(ids) == len(set(ids)) == 9
    assert (
        0 < value(head, "ray_rayflow_rows_total", run="slow", stage="select") <= 10
    )  # a committed shard once


def value(head: Head, name: str, **labels: str) -> float:
    """A metric's value at the head's Prometheus endpoint, summed over what else labels it; 0 if it is not there."""
    found = re.findall(
        rf"^{name}\{{([^}}]*)\}} (\S+)$", requests.get(head.metrics, timeout=10).text, re.MULTILINE
    )
    wanted = {f'{key}="{each}"' for key, each in labels.items()}
    return sum(float(number) for text, number in found if wanted <= set(text.split(",")))


@pytest.mark.engine
@pytest.mark.trainer
@pytest.mark.slow
def test_a_submitted_job_evaluates_its_checkpoints_under_ray_train(
    head,
    run_file,
    settings,  # noqa: F811
    tiny_model,
    tmp_path,
):
    import torch
    from transformers import AutoModelForCausalLM, AutoModelForSequenceClassification, AutoTokenizer

    tokenizer = AutoTokenizer.from_pretrained(tiny_model)
    torch.manual_seed(0)
    scorer = AutoModelForSequenceClassification.from_pretrained(tiny_model, num_labels=1)
    for part in (scorer, tokenizer):
        part.save_pretrained(tmp_path / "reward-model")
    engine = {"kind": "vllm", "dtype": "float32", "max_model_len": 256, "kv_cache_gib": 0.25}
    rows = map(json.loads, Path(settings["prompts"]["train"]["path"]).read_text().splitlines())
    held_out = tmp_path / "targets.jsonl"
    held_out.write_text("".join(json.dumps(row | {"target": "a joy"}) + "\n" for row in rows))
    path = run_file(
        "whole",
        prompts=settings["prompts"]
        | {name: {"path": str(held_out)} for name in ("validation", "evaluation")},
        sample={"engine": engine, "num_candidates": 64, "max_tokens": 12},
        reward={"kind": "classifier", "model": str(tmp_path / "reward-model"), "dtype": "float32"},
        select={"kind": "rejection", "beta": 0.2, "num_accepted": 8},
        compute={
            "shard_size": 5,
            "sample": {"num_cpus": 1},
            "score": {"num_cpus": 1},
            "train": {"num_workers": 2, "num_cpus": 0.5},
        },
        reference={"precision": "float32"},
        train={
            "learning_rate": 1e-3,
            "batch_size": 4,
            "precision": "float32",
            "choose": {"every_steps": 2, "num_samples": 2},
        },
        evaluate={"num_samples": 2, "num_resamples": 100, "drift": None},
    )
    done = head.rayflow("submit", path, "--python", sys.executable, "--follow")
    assert done.returncode == 0, done.stdout + done.stderr
    plan = build_run_plan(RunConfig.model_validate(yaml.safe_load(path.read_text())))
    root, stored, train = plan.config.root, tables(plan), plan.artifacts["train"]
    for stage in ("sample", "score", "eval-sample-policy"):
        assert list((root / "logs").glob(f"{stage}-*.log")), f"{stage} ran in no actor of Ray Data"
    assert {path.name for path in train.folder.glob("logs/worker-*.log")} == {"worker-0.log", "worker-1.log"}
    assert not list(root.glob("logs/pool-*"))
    for name in ("sample", "score", "select", "pair", "reference", "eval-sample-policy", "evaluate"):
        assert len(stored[name]) == len({row["prompt_id"] for row in stored[name]}) == 10, name
    # The engine's own untempered log-probs and the reference pass are two computations of one number.
    for sampled, selected, reference in zip(
        stored["sample"], stored["select"], stored["reference"], strict=True
    ):
        expected = np.array(sampled["logprobs"])[selected["accepted"]]
        assert reference["ref_logprobs"] == pytest.approx(expected, abs=2e-2)
    for scored, selected in zip(stored["score"], stored["select"], strict=True):
        rewards = np.array(scored["rewards"])
        assert (len(rewards), len(selected["accepted"])) == (64, 8)
        assert rewards[selected["accepted"]].mean() > rewards.mean()
    history = map(json.loads, (train.folder / "metrics.jsonl").read_text().splitlines())
    assert [line.get("eval/win_rate") is not None for line in history] == [False, True, True]
    assert (root / "report.html").stat().st_size > 10_000
    trained, start = map(AutoModelForCausalLM.from_pretrained, (train.folder / "model", tiny_model))
    assert not trained.lm_head.weight.equal(start.lm_head.weight)
    summary = json.loads((root / "summary.json").read_text())
    assert summary["missing"] == [] and summary["evaluation"]["num_prompts"] == 10


@pytest.mark.slow
def test_a_submitted_refresh_promotes_a_version(head: Head, run_file) -> None:  # noqa: ANN001
    path = run_file("nightly", refresh={})
    done = head.rayflow("submit", path, "--python", sys.executable, "--follow")
    assert done.returncode == 0, done.stdout + done.stderr
    config = load_config(path, [], RefreshConfig)
    folder = RefreshFolder(config.root)
    assert folder.latest is not None and PreferenceTable(folder.table).num_rows(folder.latest) == 10


@pytest.mark.slow
def test_a_job_that_fails_ends_the_waiting_command_with_its_code(head: Head, run_file) -> None:  # noqa: ANN001
    done = until_pairs(head, run_file("lacking"), "--cluster-env", "NO_SUCH_SECRET", "--wait")
    assert done.returncode == 1 and "FAILED" in done.stdout
    told = head.rayflow("status", "lacking").stdout
    assert "needs the environment variable NO_SUCH_SECRET" in told and "exit code 1" in told


@pytest.mark.slow
def test_without_a_token_no_secret_is_sent(head: Head, run_file) -> None:  # noqa: ANN001
    done = until_pairs(head, run_file("secret"), "--env", "MY_SECRET", MY_SECRET=PLANTED)
    assert done.returncode == 1 and "--cluster-env MY_SECRET" in done.stderr
    assert PLANTED not in done.stdout + done.stderr
    assert is_open(head.url) and warnings_for(head.url) == []  # open, but nobody else can reach it


@pytest.mark.slow
def test_an_unknown_job_is_a_sentence(head: Head) -> None:
    done = head.rayflow("status", "nothing-1")
    assert done.returncode == 1 and done.stderr.startswith("Error: No job 'nothing-1'")


@pytest.mark.slow
def test_with_a_secret_names_travel_sealed_and_are_nowhere_to_be_read(run_file, tmp_path: Path) -> None:  # noqa: ANN001
    (tmp_path / "code").mkdir()
    (tmp_path / "code" / "secret_reward.py").write_text(REWARD)
    path = run_file("sealed", reward={"kind": "rule", "function": "secret_reward:kind"})
    with ray_head(token=TOKEN) as head:
        assert not is_open(head.url)
        code = {"PYTHONPATH": f"{head.env['PYTHONPATH']}:{tmp_path / 'code'}"}
        for wrong in ("", "another-token"):
            refused = head.rayflow("jobs", RAY_AUTH_TOKEN=wrong)
            assert refused.returncode == 1 and "Set RAY_AUTH_TOKEN" in refused.stderr, refused.stderr
            assert "Traceback" not in refused.stderr
        dry = until_pairs(head, path, "--env", "MY_SECRET", "--dry-run", MY_SECRET=PLANTED, **code)
        done = until_pairs(head, path, "--env", "MY_SECRET", "--follow", MY_SECRET=PLANTED, **code)
        assert done.returncode == 0, done.stdout + done.stderr
        identity = job_id(done.stdout)
        headers = {"Authorization": f"Bearer {TOKEN}"}
        echoed = requests.get(f"{head.url}/api/jobs/{identity}", headers=headers, timeout=10).text
        assert "RAYFLOW_SEALED_ENV" in echoed
        printed = (
            dry.stdout
            + dry.stderr
            + done.stdout
            + done.stderr
            + echoed
            + head.rayflow("status", identity).stdout
        )
        assert "MY_SECRET, sealed" in dry.stdout
        assert PLANTED not in printed and TOKEN not in printed
        assert holding(head.folder / "ray", PLANTED) == holding(tmp_path / "runs", PLANTED) == []
        assert holding(tmp_path / "runs", TOKEN) == []


WITH_FILES = """
import json
from pathlib import Path

HERE = Path(__file__).parent


def score(prompt: str, response: str) -> float:
    from only_in_wheel import BASE

    found, included = HERE / "found.json", HERE / "more" / f"{'included'}.json"
    return BASE + json.loads(found.read_text()) + json.loads(included.read_text())
"""


def write_wheel(path: Path) -> None:
    info = "only_in_wheel-1.dist-info"
    with zipfile.ZipFile(path, "w") as wheel:
        wheel.writestr("only_in_wheel.py", "BASE = 100\n")
        wheel.writestr(f"{info}/METADATA", "Metadata-Version: 2.1\nName: only_in_wheel\nVersion: 1\n")
        wheel.writestr(f"{info}/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n")
        wheel.writestr(f"{info}/RECORD", "")


@pytest.mark.slow
def test_files_and_a_wheel_reach_the_workers_and_edited_code_is_refused(
    settings: dict,  # noqa: F811
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    project = tmp_path / "project"
    (project / "more").mkdir(parents=True)
    monkeypatch.chdir(project)
    sample = {**settings["sample"], "engine": "fake"}
    compute = {"shard_size": 5, "sample": {"num_cpus": 1}, "score": {"num_cpus": 0.25}}
    reward = {"kind": "rule", "function": "with_files:score"}
    made = settings | {"model": "fake", "sample": sample, "compute": compute, "reward": reward}
    texts = {
        "with_files.py": WITH_FILES,
        "found.json": "20",
        "more/included.json": "3",
        "run.yaml": yaml.safe_dump(made),
    }
    for name, text in (
        texts | {"requirements.txt": "--no-index\n./only_in_wheel-1-py3-none-any.whl\n"}
    ).items():
        Path(name).write_text(text)
    write_wheel(project / "only_in_wheel-1-py3-none-any.whl")
    words = (
        "submit",
        "run.yaml",
        "--until",
        "score",
        "--include",
        "more",
        "--pip",
        "requirements.txt",
        "--json",
    )
    # Ray copies the environment that it runs in before it calls pip, so it gets a small one.
    with ray_head(token=None, python=str(thin_venv(tmp_path / "venv"))) as head:
        done = head.rayflow(*words, "--follow")
        assert done.returncode == 0 and json.loads(done.stdout)["state"] == "SUCCEEDED", done.stderr
        assert "packaging.py" not in done.stderr and "dashboard_sdk.py" not in done.stderr
        Path("with_files.py").write_text(WITH_FILES.replace("BASE +", "-BASE +"))
        edited = head.rayflow(*words, "--follow")
        assert edited.returncode == 1 and "on_code_change" in edited.stderr, edited.stderr
    root = Path(json.loads(done.stdout)["root"])
    scores = [
        row["rewards"]
        for path in root.glob("*-score/**/*.parquet")
        for row in pq.read_table(path).to_pylist()
    ]
    assert len(scores) == 10 and {value for row in scores for value in row} == {123}
    first, second = (path.read_text() for path in sorted((root.parent / ".logs" / root.name).iterdir()))
    assert first.endswith("Exit code 0.\n") and "on_code_change" in second


def holding(folder: Path, text: str) -> list[Path]:
    """Files that hold a text."""
    return [
        p for p in folder.rglob("*") if p.is_file() and not p.is_symlink() and text.encode() in p.read_bytes()
    ]
