"""The table of the kinds of job, and which of them a command opens."""

from __future__ import annotations

from pathlib import Path

import pytest

from rayflow.config.job_kinds import JOB_KINDS, JobKind
from rayflow.core.registry import load_object
from rayflow.errors import ArtifactError
from rayflow.plans.stored import open_any, open_plan


@pytest.mark.parametrize("kind", JOB_KINDS, ids=lambda kind: kind.script)
def test_the_table_names_what_there_is(kind: JobKind) -> None:
    assert kind.block is None or kind.block in kind.schema.model_fields
    for name in filter(None, (kind.plan_name, kind.report_name)):
        assert callable(load_object(name, "part"))


@pytest.mark.parametrize(
    ("block", "read_by"), [("rows", "a study, .* study report"), ("refresh", "a refresh, .* table")]
)
def test_a_job_of_many_plans_names_the_commands_that_read_it(
    tmp_path: Path, block: str, read_by: str
) -> None:
    (tmp_path / "config.yaml").write_text(f"{block}: {{}}")
    for opened in (open_any, open_plan):
        with pytest.raises(ArtifactError, match=read_by):
            opened(tmp_path)
