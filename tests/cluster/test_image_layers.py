"""The images' install steps, each run on exactly the files that the layers before it have copied.

uv builds and installs what is local. The dependencies are this environment's, so no index is asked.
"""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sysconfig
import tomllib
import venv
from pathlib import Path

import pytest
from packaging.requirements import Requirement

from tests.cluster.schemas import ROOT
from tests.cluster.test_images import read_instructions

OFFLINE = {
    "PIP_NO_DEPS": "1",
    "PIP_NO_INDEX": "1",
    "PIP_NO_BUILD_ISOLATION": "0",  # pip reads it as the value of build isolation
    "UV_NO_BUILD_ISOLATION": "1",
    "PIP_DISABLE_PIP_VERSION_CHECK": "1",
    "PIP_NO_CACHE_DIR": "1",
}


def thin_venv(directory: Path) -> Path:
    """An environment that sees this one's packages, but not the checkout; returns its interpreter."""
    venv.create(directory, symlinks=True)
    (packages,) = directory.glob("lib/*/site-packages")
    (packages / "packages.pth").write_text(sysconfig.get_path("purelib") + "\n")
    return directory / "bin" / "python"


def build(dockerfile: Path, context: Path, workdir: Path, image: Path) -> dict[str, str]:
    """Replay the COPY lines and the installing RUN lines; `image` stands for /opt/rayflow. Returns the environment."""
    env = {name: value for name, value in os.environ.items() if name != "PYTHONPATH"} | OFFLINE
    env["PATH"] = f"{image}/.venv/bin:{env['PATH']}"
    for word, rest in read_instructions(dockerfile):
        if word == "COPY" and "--from" not in rest:
            *sources, target = [part for part in rest.split() if not part.startswith("--")]
            for source in map(context.joinpath, sources):
                (workdir / target).mkdir(parents=True, exist_ok=True)
                if source.is_dir():
                    ignored = shutil.ignore_patterns("__pycache__")
                    shutil.copytree(source, workdir / target, ignore=ignored, dirs_exist_ok=True)
                else:
                    shutil.copy(source, workdir / target)
        elif word == "RUN" and re.search("install.sh|pip install", rest):
            step = rest.partition(" && ")[0].replace(
                "/opt/rayflow", str(image)
            )  # what follows downloads kernels
            done = subprocess.run(["bash", "-c", step], cwd=workdir, env=env, capture_output=True, text=True)
            assert done.returncode == 0, done.stderr
        elif word == "ENV" and rest.startswith("PYTHONPATH="):
            env["PYTHONPATH"] = rest.partition("=")[2].replace("/opt/project", str(workdir))
    return env


@pytest.mark.parametrize("flavour", ["gpu", pytest.param("cpu", marks=pytest.mark.slow)])
def test_each_layer_has_what_its_step_needs_and_the_result_runs(flavour: str, tmp_path: Path) -> None:
    image, project, recipe = tmp_path / "rayflow", tmp_path / "project", ROOT / "cluster/examples/image"
    thin_venv(image / ".venv")
    build(ROOT / f"cluster/Dockerfile.{flavour}", ROOT, image, image)
    env = build(recipe / "Dockerfile", recipe, project, image)
    code = (
        "import rayflow\nprint(rayflow.__file__)\nfrom rayflow.config import load_config\n"
        "from rayflow.sources.files.locate import data_files\nconfig = load_config('mine.yaml')\n"
        "print(*data_files(config.prompts.train))\nfrom my_reward import score\nprint(score('', 'A good day, good!'))"
    )
    done = subprocess.run(
        [image / ".venv/bin/python", "-c", code], cwd=project, env=env, capture_output=True, text=True
    )
    assert done.returncode == 0, done.stderr
    package, prompts, reward = done.stdout.split()
    assert (
        package == str(image / "rayflow/__init__.py") and prompts.startswith(str(image)) and reward == "0.5"
    )
    assert (image / ".venv/bin/rayflow").exists()


def packages_of(extras: str) -> set[str]:
    declared = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["optional-dependencies"]
    found = set()
    for each in (Requirement(line) for extra in extras.split(",") for line in declared[extra]):
        found |= packages_of(",".join(each.extras)) if each.name == "rayflow" else {each.name}
    return found


@pytest.mark.parametrize("flavour", ["cpu", "gpu"])
def test_images_get_every_feature_and_no_test_package(flavour: str, tmp_path: Path) -> None:
    def installed(*options: str) -> set[str]:
        python = tmp_path / "bin" / "python"
        python.parent.mkdir(exist_ok=True)
        python.write_text(f'#!/bin/sh\necho "$*" >> {tmp_path}/arguments\n')
        python.chmod(0o755)
        command = ["bash", ROOT / "cluster/install.sh", flavour, tmp_path, *options]
        subprocess.run(command, check=True, capture_output=True)
        return packages_of(re.findall(r"--editable \.\[(.*)\]", (tmp_path / "arguments").read_text())[-1])

    assert f"install.sh {flavour} --no-tests" in (ROOT / f"cluster/Dockerfile.{flavour}").read_text()
    for_tests = {"pytest", "moto", "mypy", "ruff", "hypothesis", "playwright", "sphinx", "trl"}
    in_image = installed("--no-tests")
    assert not in_image & for_tests and {"ray", "deltalake", "obstore", "duckdb", "tensorboardX"} <= in_image
    assert for_tests | in_image <= installed()  # what tests/run.sh calls
    installed("--no-tests"), installed()
    assert (tmp_path / "arguments").read_text().count("--editable") == 2, "the two commands can take turns"
