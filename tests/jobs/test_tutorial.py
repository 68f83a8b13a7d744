"""The dry runs of jobs/README.md, with the shipped files and stand-ins of the real shapes.

`python -m tests.jobs.test_tutorial` writes their current output into the page.
"""

from __future__ import annotations

import contextlib
import re
import shlex
import tempfile
from pathlib import Path
from unittest import mock

import pytest
from typer.testing import CliRunner

from rayflow.cli.app import app
from rayflow.training.memory import model_size
from tests.jobs.stand_ins import write_all
from tests.readme import ROOT, block

PAGE = ROOT / "jobs" / "README.md"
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
    return plan[plan.index("Learning rate search:") :]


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
    (served,) = re.findall(rf"runs/{name}/(\S+)/model", PAGE.read_text())
    assert f"\n{served} " in plan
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


def test_the_index_names_every_configuration() -> None:
    for path in (ROOT / "jobs" / "configs").iterdir():
        assert f"](configs/{path.name})" in PAGE.read_text(), path.name


if __name__ == "__main__":
    from tests.conftest import build_tiny_model

    with tempfile.TemporaryDirectory() as scratch, contextlib.chdir(scratch):
        build_tiny_model(Path(scratch) / "tiny")
        write_all(Path(scratch), f"{scratch}/tiny")
        for each in NAMES:
            before, after = shown(each).split(PAGE.read_text(), maxsplit=1)
            PAGE.write_text(before + estimates_in(plan_of(each)) + after)
