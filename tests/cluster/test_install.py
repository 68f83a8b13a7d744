"""The pins of both builds, and uv under pip's settings, against indexes in temporary directories."""

import os
import runpy
import subprocess
import sys
import tomllib
import zipfile
from importlib import metadata

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from rayflow.runtime.hidden_packages import VISION
from tests.readme import ROOT

RUN_UV = ROOT / "cluster/run_uv.py"
PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]


def pins(name):
    """By package. A line that is no exact pin, such as an index or a URL, is an error."""
    lines = (ROOT / "cluster" / name).read_text().splitlines()
    found = {}
    for requirement in (Requirement(line) for line in lines if not line.startswith("#")):
        (pin,) = requirement.specifier
        assert pin.operator in ("==", "===")
        found[canonicalize_name(requirement.name)] = pin
    return found


def declared(*extras):
    yield from map(Requirement, PROJECT["dependencies"])
    for extra in extras:
        for each in map(Requirement, PROJECT["optional-dependencies"][extra]):
            yield from declared(*each.extras) if each.name == "rayflow" else [each]


@pytest.mark.parametrize("build", ["cpu", "gpu"])
def test_the_pins_follow_the_project_and_its_constraints(build):
    locked = pins(f"locks/{build}.txt")
    for each in declared(build, "demo", "test"):
        assert locked[canonicalize_name(each.name)].version in each.specifier, "run bash cluster/lock.sh"
    for name, pin in pins("constraints.txt").items():
        assert name not in locked or locked[name].version in pin, "run bash cluster/lock.sh"


def test_each_build_has_its_own_pytorch():
    cpu, gpu = pins("locks/cpu.txt"), pins("locks/gpu.txt")
    assert cpu["torch"].version not in gpu["torch"] and gpu["torch"].version not in cpu["torch"]
    assert not [name for name in cpu if name.startswith("nvidia")]
    assert {"nvidia-nccl-cu13", *VISION} <= gpu.keys()


def test_every_dependency_of_a_dependency_is_pinned():
    locked, waiting, seen = pins("locks/cpu.txt"), list(declared("cpu", "demo", "test")), set()
    while waiting:
        requirement = waiting.pop()
        name = canonicalize_name(requirement.name)
        for extra in ("", *requirement.extras):
            if (name, extra) not in seen and name not in VISION:
                seen.add((name, extra))
                assert metadata.version(name) in locked[name], name
                needs = map(Requirement, metadata.requires(name) or ())
                waiting += [
                    each for each in needs if not each.marker or each.marker.evaluate({"extra": extra})
                ]


@pytest.fixture
def pip_conf(tmp_path, monkeypatch):
    """pip's configuration file, which takes back any source that this machine's own files name."""
    for name in [name for name in os.environ if name.startswith(("PIP_", "UV_"))]:
        monkeypatch.delenv(name)
    monkeypatch.setenv("PIP_CONFIG_FILE", str(tmp_path / "pip.conf"))

    def write(**settings):
        settings = dict.fromkeys(("index_url", "extra_index_url", "find_links"), "") | settings
        lines = (f"{name} = {value}\n" for name, value in settings.items())
        (tmp_path / "pip.conf").write_text("[global]\nquiet = 1\n[install]\n" + "".join(lines))

    return write


def index_with(directory, version):
    """A simple index with one version of the package `probe`."""
    path = directory / "probe" / f"probe-{version}-py3-none-any.whl"
    path.parent.mkdir(parents=True)
    with zipfile.ZipFile(path, "w") as wheel:
        text = f"Metadata-Version: 2.1\nName: probe\nVersion: {version}\n"
        wheel.writestr(f"probe-{version}.dist-info/METADATA", text)
    path.with_name("index.html").write_text(f'<a href="{path.name}">{path.name}</a>')
    return directory.as_uri()


def test_uv_finds_what_pip_would(pip_conf, tmp_path, monkeypatch):
    def resolved(requirement):
        command = [sys.executable, RUN_UV, "pip", "compile", "-", "--no-header", "--offline", "--no-config"]
        command += ["--python", sys.executable]
        return subprocess.check_output(command, input=requirement, text=True).strip()

    first, second, _ = (index_with(tmp_path / name, name) for name in "123")
    pip_conf(index_url=first, extra_index_url=second)
    assert (resolved("probe"), resolved("probe==1")) == ("probe==2", "probe==1")
    monkeypatch.setenv("PIP_FIND_LINKS", f"{tmp_path}/1/probe {tmp_path}/missing {tmp_path}/3/probe")
    assert resolved("probe") == "probe==3"


@pytest.mark.parametrize(
    ("settings", "extra_index"),
    [({}, "https://download.pytorch.org/whl/cpu"), ({"index_url": "https://me:secret@example.org"}, None)],
)
def test_pytorchs_index_is_only_a_default_and_no_url_is_an_argument(
    settings, extra_index, pip_conf, monkeypatch
):
    calls = []
    pip_conf(**settings)
    monkeypatch.setattr(os, "execve", lambda program, *rest: calls.append(rest))
    runpy.run_path(str(RUN_UV))["main"](["pip", "install", "--cpu-torch"])
    ((arguments, environment),) = calls
    assert arguments == ["uv", "pip", "install"]
    assert environment.get("UV_EXTRA_INDEX_URL") == extra_index
    assert environment.get("UV_INDEX_URL") == settings.get("index_url")
