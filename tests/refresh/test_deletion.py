"""`rayflow table --delete`."""

import json
from pathlib import Path

import pyarrow.parquet as pq
import pytest

import rayflow
from rayflow.errors import ConfigError
from rayflow.refresh.deletion import RowFilter
from rayflow.refresh.operations import delete_rows, rollback_table
from rayflow.tools.publish.contents import Wishes, contents_of
from tests.refresh.test_corrections import names
from tests.refresh.test_recovery import Daily
from tests.starts.test_nights import DAYS, TABLES, project, small, write  # noqa: F401
from tests.starts.test_table import command

pytestmark = pytest.mark.long


def files_with(root, text):
    def content(path):
        is_parquet = path.suffix == ".parquet"
        return str(pq.ParquetFile(path).read().to_pylist()).encode() if is_parquet else path.read_bytes()

    return [path for path in Path(root).rglob("*") if path.is_file() and text.encode() in content(path)]


@pytest.mark.usefixtures("project")
def test_a_customer_is_erased_everywhere_and_the_service_goes_on(tiny_model, tmp_path, request):
    write("table.jsonl", "answers", 100)
    command("init", "--data", "table.jsonl", *TABLES["answers"])
    settings, root = small("answers", tiny_model, request) | {"model": tiny_model}, Path("runs/mine-nightly")
    rows = [{"question": f"Elm Street {i} tag 1", "Team": "1", "Customer": 42} for i in range(20)]
    for day in DAYS:
        write(f"days/{day}.jsonl", "answers", 12)
        with open(f"days/{day}.jsonl", "a") as file:
            file.writelines(json.dumps(row) + "\n" for row in rows)
    assert rayflow.refresh("night.yaml", settings, date=DAYS[0], quiet=True).model_version_in_service == 1
    places = {path.relative_to(root).parts[0] for path in files_with(root, "Elm Street")}
    assert places >= {"table", "held-out", "attempts", "trained"}

    arguments = ("table", str(root), "--delete", "42", "--column", "customer")
    with pytest.raises(ConfigError, match="Found 20 prompts. Nothing was deleted"):
        command(*arguments)
    assert "or may have: 1. Their weights are unchanged. Model 1 is in service" in command(
        *arguments, "--yes"
    )
    assert not files_with(root, "Elm Street") and not list(root.rglob("groups.arrow"))

    assert "after a deletion" in command("table", str(root))
    assert "model.safetensors" in contents_of(root, Wishes(model=True), tmp_path).files
    assert rayflow.generate(root, "table.jsonl", "out.csv", quiet=True).exists()
    assert rayflow.refresh("night.yaml", settings, date=DAYS[1], quiet=True).model.win_rate is not None
    assert not files_with(root, "Elm Street")


def test_a_row_of_an_old_version_is_erased_and_other_versions_stay(tmp_path):
    daily = Daily(tmp_path)
    daily.night(0, "abcdef")
    daily.night(1, ["g", "Müller"])
    daily.night(1, "g")
    assert daily.night(2, "h", "refresh.gate.min_rows=99").status == "held_back"
    entry = delete_rows(daily.root.root, RowFilter("MÜLLER"), True)
    assert "read or restored: 2." in entry.reasons[1] and not files_with(daily.root.root, "Müller")
    daily.night(3, "i")
    assert names(daily) == set("abcdefghi")
    rollback_table(daily.root.root, 1)
    assert names(daily) == set("abcdef")
    with pytest.raises(ConfigError, match="No row"):
        delete_rows(daily.root.root, RowFilter("Müller"), True)


def test_a_table_without_a_promoted_version(tmp_path):
    daily = Daily(tmp_path)
    daily.night(0, [*"abc", "Müller"], "refresh.gate.min_rows=99")
    delete_rows(daily.root.root, RowFilter("Müller"), True)
    assert daily.root.latest is None and daily.night(1, "d").status == "promoted"
    assert names(daily) == set("abcd") and not files_with(daily.root.root, "Müller")
