"""A Delta table is read by its log, and never by a directory or a name."""

import json
import struct

import pyarrow as pa
import pytest
from deltalake import DeltaTable, write_deltalake

from rayflow.config import PromptSource
from rayflow.config.refresh import RefreshConfig
from rayflow.errors import DataError
from rayflow.sources.files.locate import read_rows
from rayflow.workflows.refresh.corrections import stamp_of
from rayflow.workflows.refresh.days import has_prompts

VECTORS, MAPPING = {"delta.enableDeletionVectors": "true"}, {"delta.columnMapping.mode": "name"}
DAY = "2026-11-20"
Z85 = "0123456789abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ.-:+=^!/*?&<>()[]{}@%$#"


def append(path, prompts, day=DAY, configuration=None):
    table = pa.table({"prompt": list(prompts), "day": pa.array([day] * len(prompts), pa.string())})
    write_deltalake(path, table, partition_by="day", mode="append", configuration=configuration)


def prompts(path, **settings):
    return "".join(row.values["prompt"] for row in read_rows(PromptSource(path=str(path), **settings)))


def delete_with_a_vector(path, rows):
    """Two rows of the first file, as Databricks deletes them. deltalake can only read that."""
    actions = map(json.loads, (path / f"_delta_log/{0:020}.json").read_text().splitlines())
    add = next(each["add"] for each in actions if "add" in each)
    bitmap = struct.pack("<IQIIIHHIHH", 1681511377, 1, 0, 12346, 1, 0, 1, 16, *rows)
    words = struct.unpack(f">{len(bitmap) // 4}I", bitmap)
    text = "".join(Z85[word // 85**place % 85] for word in words for place in range(4, -1, -1))
    vector = {"storageType": "i", "pathOrInlineDv": text, "sizeInBytes": len(bitmap), "cardinality": 2}
    lines = [{"remove": {"path": add["path"], "dataChange": True}}, {"add": add | {"deletionVector": vector}}]
    version = DeltaTable(path).version() + 1
    (path / f"_delta_log/{version:020}.json").write_text("\n".join(map(json.dumps, lines)))


@pytest.mark.parametrize("configuration", [None, VECTORS, MAPPING])
def test_rows_come_in_the_order_of_writing(configuration, tmp_path):
    append(tmp_path / "t", "zax", configuration=configuration)
    append(tmp_path / "t", "mb", None)
    assert prompts(tmp_path / "t") == "zaxmb" and prompts(tmp_path / f"t/day={DAY}") == "zax"
    assert prompts(tmp_path / "t/day=__HIVE_DEFAULT_PARTITION__") == "mb"
    assert has_prompts(PromptSource(path=str(tmp_path / f"t/day={DAY}")))
    assert not has_prompts(PromptSource(path=str(tmp_path / "t/day=2026-11-21")))


def test_rows_of_a_deletion_vector_are_gone(tmp_path):
    append(tmp_path / "t", "zaxmb", configuration=VECTORS)
    delete_with_a_vector(tmp_path / "t", (0, 2))
    assert prompts(tmp_path / "t") == "amb"


@pytest.mark.parametrize("name", ["events.parquet", "env=prod", "env=prod/events"])
def test_the_name_of_a_table_means_nothing(name, tmp_path):
    append(tmp_path / name, "ab")
    DeltaTable(tmp_path / name).delete("prompt = 'a'")
    assert prompts(tmp_path / name) == "b"


def test_a_directory_above_a_table_and_a_wrong_partition_are_refused(tmp_path):
    append(tmp_path / "t", "ab")
    with pytest.raises(DataError, match=f"contains the Delta table '{tmp_path}/t'"):
        prompts(tmp_path)
    with pytest.raises(DataError, match="Its partition columns: day"):
        prompts(tmp_path / f"t/date={DAY}")


def test_a_delete_corrects_its_day_and_a_compaction_does_not(tmp_path):
    table = tmp_path / "t"
    settings = {"name": "n", "model": "m", "source": "targets", "train": {"loss": "cross_entropy"}}
    config = RefreshConfig.model_validate(
        settings | {"prompts": {"train": {"path": f"{table}/day={{date}}"}}}
    )

    def stamp():
        found = stamp_of(config, DAY)
        return found["stat"], found["digest"]

    append(table, "abcd", configuration=VECTORS)
    append(table, "e")
    append(table, "f")
    first = stamp()
    append(table, "g", "2026-11-21")
    assert stamp() == first, "another day is not even read"
    DeltaTable(table).delete("prompt = 'e'")
    second = stamp()
    delete_with_a_vector(table, (0, 1))
    third = stamp()
    assert len({*first, *second, *third}) == 6
    DeltaTable(table).optimize.compact()
    assert stamp()[0] != third[0] and stamp()[1] == third[1]
