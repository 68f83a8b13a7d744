"""The name rayflow on PyPI is another project's, so nothing installs by it."""

import json
import re
import subprocess
from types import SimpleNamespace

import pytest

from rayflow.installation import install_command
from tests.readme import ROOT

GIT = {"vcs": "git", "commit_id": "abc"}


@pytest.mark.parametrize(
    ("record", "command"),
    [
        (
            {"url": "https://example.org/r.git", "vcs_info": GIT},
            "'rayflow[x] @ git+https://example.org/r.git@abc'",
        ),
        ({"url": "file:///r", "vcs_info": GIT}, "'rayflow[x] @ git+file://localhost/r@abc'"),
        ({"url": "https://example.org/r.whl"}, "'rayflow[x] @ https://example.org/r.whl'"),
        ({"url": "file:///tmp", "dir_info": {"editable": True}}, "-e '/tmp[x]'"),
        ({"url": "file:///deleted/r.whl"}, "'.[x]' in a clone of rayflow's repository"),
        (None, "'.[x]' in a clone of rayflow's repository"),
    ],
)
def test_the_command_names_the_source_of_this_copy(record, command, monkeypatch):
    found = [SimpleNamespace(read_text=lambda name: record and json.dumps(record))]
    monkeypatch.setattr("importlib.metadata.distributions", lambda name: found)
    assert install_command("x") == f"pip install {command}"


def test_no_page_or_message_installs_by_the_bare_name():
    bare = re.compile(r"""pip install (-\w+ )*\\?["']?rayflow(\[[^]]*\])?+(?! @)(?![\w/-])""")
    assert bare.search("pip install 'rayflow[cpu]'") and not bare.search('pip install "rayflow[cpu] @ git+x"')
    files = subprocess.check_output(
        ["git", "ls-files", "rayflow", "jobs", "cluster", "README.md"], cwd=ROOT, text=True
    )
    assert [
        name for name in files.splitlines() if bare.search((ROOT / name).read_text(errors="replace"))
    ] == []
