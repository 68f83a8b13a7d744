"""The dry runs of rayflow/docs/train-on-gpus.md, with the shipped files and stand-ins of the real shapes.

`python -m tests.jobs.test_tutorial` writes their current output into the page.
"""

from __future__ import annotations

import contextlib
import json
import re
import shlex
import tempfile
from pathlib import Path
from unittest import mock

import pytest
import yaml
from typer.main import get_command
from typer.testing import CliRunner

from rayflow.cli.app import app
from rayflow.errors import ConfigError
from rayflow.training.memory import model_size
from tests.jobs.stand_ins import QWEN3_8B, write_all, write_model
from tests.readme import ROOT, block

PAGE = ROOT / "rayflow/docs/train-on-gpus.md"
NAMES = ("8b-node", "8b-lora")
RUNS = re.findall(r"^rayflow run (jobs/configs/gpu/.*)$", PAGE.read_text().replace("\\\n", ""), re.MULTILINE)


def nodes_of(name: str) -> str:
    """The `compute.nodes` that the page plans a configuration for."""
    (line,) = [line for line in RUNS if name in line and "compute.nodes" in line]
    return shlex.split(line)[-1]


def dry_run(*arguments: str) -> str:
    # A local model's fingerprint is a hash of its files, here 24 GB of zeros. A Hub model's is its commit.
    with mock.patch("rayflow.models.resolve._digests_in", lambda folder: {folder.name: ""}):
        result = CliRunner().invoke(
            app, ["run", *arguments, "--dry-run"], catch_exceptions=False, env={"COLUMNS": "120"}
        )
    assert result.exit_code == 0, result.output
    assert not re.search("would exceed|out of memory", result.output), result.output
    return result.output


def plan_of(name: str) -> str:
    """The output from the table of stages on, without the warning that depends on this machine's disk."""
    output = dry_run(f"jobs/configs/gpu/{name}.yaml", "--set", nodes_of(name))
    lines = output[re.search(r"^stage ", output, re.MULTILINE).start() :].splitlines()
    return "".join(f"{line.rstrip()}\n" for line in lines if "keep_checkpoints" not in line)


def estimates_in(plan: str) -> str:
    """Without the stages that take less than a GPU hour."""
    return re.sub(
        r"(?m)^.* under 1 +under 1\n", "", plan[re.search("^estimate ", plan, re.MULTILINE).start() :]
    )


def shown(name: str) -> re.Pattern[str]:
    return re.compile(rf"(?<=<!-- {name} -->\n```text\n).*?(?=```)", re.DOTALL)


@pytest.fixture(scope="module")
def stand_ins(tmp_path_factory: pytest.TempPathFactory, tiny_model: str) -> Path:
    directory = tmp_path_factory.mktemp("hub")
    write_all(directory, tiny_model)
    return directory


@pytest.fixture(autouse=True)
def among_the_stand_ins(stand_ins: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(stand_ins)
    model_size.cache_clear()  # other tests ask for the same names where they are no directories


@pytest.mark.parametrize("name", NAMES)
def test_the_page_shows_the_plan_that_the_dry_run_prints(name: str) -> None:
    plan = plan_of(name)
    assert f"rayflow serve runs/{name}/model" in PAGE.read_text()
    assert shown(name).search(PAGE.read_text())[0] == estimates_in(plan), (
        "run python -m tests.jobs.test_tutorial"
    )


@pytest.mark.parametrize("line", [line for line in RUNS if "--set name=" in line])
def test_the_variants_pass_a_dry_run(line: str) -> None:
    arguments = shlex.split(line)
    assert "-train " in dry_run(*arguments, "--set", nodes_of(Path(arguments[0]).stem))


def test_the_trial_writes_a_checkpoint() -> None:
    (line,) = [line for line in RUNS if "name=trial" in line]
    output = dry_run(*shlex.split(line), "--set", nodes_of("8b-node"))
    assert float(re.search(r"^train .* GiB +([\d.]+) GiB", output, re.MULTILINE)[1]) > 115


def test_two_nodes_take_zero_1_with_checkpointing_where_it_fits() -> None:
    nodes = "compute.nodes=[{name: node, count: 2, num_cpus: 64, num_gpus: 8, gpu: H100}]"
    settings = (
        nodes,
        "compute.train.num_workers=16",
        "sample.max_tokens=4096",
        "sample.engine.max_model_len=8192",
    )
    output = dry_run("jobs/configs/gpu/8b-node.yaml", *(f"--set={each}" for each in settings))
    assert "zero_stage=1, gradient_checkpointing=true" in output


def test_own_data_replaces_the_dataset_and_the_reward_model(stand_ins: Path) -> None:
    pytest.importorskip("math_verify")
    for name, numbers in (("problems", range(64)), ("held-out", range(64, 80))):
        rows = (f'{{"question": "What is {n} + 3?", "answer": "{n + 3}"}}\n' for n in numbers)
        (stand_ins / f"{name}.jsonl").write_text("".join(rows))
    text = block("yaml", "# math.yaml, in the repository's root")
    (stand_ins / "math.yaml").write_text(text.replace("extends: ", f"extends: {ROOT}/"))
    output = dry_run("math.yaml", "--set", nodes_of("8b-node"))
    assert "problems.jsonl" in output and "Skywork" not in output and "ultrafeedback" not in output


NODE = "jobs/configs/gpu/8b-rso.yaml"
DEDICATED = ("--gpus-sampling=16", "--gpus-reward=4", "--gpus-train=8", "--gpu-type=H100")


def render(folder: Path, *arguments: str, config: Path = ROOT / NODE) -> str:
    command = [
        "cluster",
        "render",
        f"--config={config}",
        f"--output={folder}",
        "--set=workdir=/opt/job",
        *arguments,
    ]
    result = CliRunner().invoke(app, command, catch_exceptions=False)
    assert result.exit_code == 0, result.output
    return result.output


@pytest.mark.long
def test_a_search_on_dedicated_nodes_is_planned_without_a_warning(tmp_path: Path) -> None:
    render(tmp_path, *DEDICATED)
    for settings in (
        [],
        ["--set=compute.evaluate_on_trainers=false"],
        ["--set=compute.resident_workers=true"],
    ):
        output = dry_run(NODE, f"--set=@{tmp_path}/compute.yaml", *settings)
        assert "Executor: Ray Data and Ray Train." in output and "Set " not in output


@pytest.mark.long
def test_a_worker_needs_disk_for_a_searchs_models_in_a_bucket(tmp_path: Path) -> None:
    in_bucket = (*DEDICATED, "--set=runs_dir=s3://bucket/runs")
    assert "evicts" not in render(tmp_path, *in_bucket)
    assert "ephemeral_storage is 100Gi" in render(tmp_path, *in_bucket, "--set=ephemeral_storage=100Gi")


@pytest.mark.long
def test_a_rendered_cluster_fits_a_70b_models_forward_passes(tmp_path: Path, tiny_model: str) -> None:
    widths = {
        "hidden_size": 8192,
        "intermediate_size": 28_672,
        "num_hidden_layers": 80,
        "num_attention_heads": 64,
    }
    write_model(tmp_path / "70b", "Qwen3ForCausalLM", QWEN3_8B | widths, tiny_model)

    def planned(tensor_parallel: int) -> str:
        sample = {"engine": {"tensor_parallel_size": tensor_parallel}}
        job, compute = tmp_path / "job.yaml", {"sample": {"num_gpus": tensor_parallel}}
        job.write_text(
            yaml.safe_dump(
                {
                    "extends": str(ROOT / NODE),
                    "model": str(tmp_path / "70b"),
                    "sample": sample,
                    "compute": compute,
                }
            )
        )
        render(tmp_path, *DEDICATED, "--gpus-train=32", "--set=memory_per_gpu=256", config=job)
        return dry_run(str(job), f"--set=@{tmp_path}/compute.yaml")

    assert re.search(r"^reference +24 H100", planned(4), re.MULTILINE)
    with pytest.raises(ConfigError, match=r"'drift-logprobs' cannot fit.*raise compute\.sample\.num_gpus"):
        planned(2)


@pytest.mark.long
def test_the_dry_run_warns_of_a_reward_model_on_cpus() -> None:
    output = dry_run(NODE, "--set", nodes_of("8b-node"), "--set=compute.score.num_gpus=0")
    assert "request none and run on the CPU: score, valid-score-sft" in output


@pytest.mark.long
def test_given_responses_are_planned_with_their_own_lengths(tmp_path: Path) -> None:
    rows = (
        {"prompt": f"Task {i // 2}", "response": f"{i} " + "the " * 29_000, "reward": i % 2} for i in range(4)
    )
    (tmp_path / "log.jsonl").write_text("\n".join(map(json.dumps, rows)))
    job = {
        "name": "logs",
        "model": "Qwen/Qwen3-8B",
        "source": "given",
        "prompts": {"train": {"path": str(tmp_path / "log.jsonl")}},
        "reference": {"precision": "4bit"},
        "train": {"adapter": {"base": "4bit"}},
        "compute": {"runner": "local", "train": {"num_gpus": 1}, "reference": {"num_gpus": 1}},
    }
    (tmp_path / "job.yaml").write_text(yaml.safe_dump(job))
    with pytest.raises(AssertionError, match="train may run out of memory"):
        dry_run(str(tmp_path / "job.yaml"), "--set", nodes_of("8b-lora"))


def test_the_index_names_every_configuration() -> None:
    index = PAGE.with_name("configure-a-project.md").read_text()
    for path in (ROOT / "jobs" / "configs").iterdir():
        assert f"](../../jobs/configs/{path.name})" in index, path.name


def test_the_list_of_commands_is_complete() -> None:
    table = PAGE.with_name("configure-a-project.md").read_text().partition("| command |")[2]
    rows = table.partition("\n\n")[0].splitlines()[2:]
    listed = {name for row in rows for name in re.findall("`(.+?)`", row.split("|")[1])}
    assert listed == {name for name, command in get_command(app).commands.items() if not command.hidden}


if __name__ == "__main__":
    from tests.conftest import build_tiny_model

    with tempfile.TemporaryDirectory() as scratch, contextlib.chdir(scratch):
        build_tiny_model(Path(scratch) / "tiny")
        write_all(Path(scratch), f"{scratch}/tiny")
        for each in NAMES:
            before, after = shown(each).split(PAGE.read_text(), maxsplit=1)
            PAGE.write_text(before + estimates_in(plan_of(each)) + after)
