"""What went in comes out, as pandas reads both files."""

import datetime
from pathlib import Path

import pandas as pd
import pyarrow as pa
import pytest
from deltalake import DeltaTable, write_deltalake
from pandas.testing import assert_frame_equal

import rayflow
from rayflow.errors import DataError
from tests.workflows.generation.test_generate import PLAIN, generated, in_a_directory  # noqa: F401

READERS = {
    "csv": pd.read_csv,
    "parquet": pd.read_parquet,
    "jsonl": lambda path: pd.read_json(path, lines=True, dtype=False),
    "xlsx": lambda path: pd.read_excel(path, engine="calamine"),
}


def through(data, suffix):
    table = READERS[suffix](rayflow.generate("fake", data, f"out.{suffix}", PLAIN, quiet=True))
    assert table["response"].fillna("").tolist() == table["note"].fillna("").tolist()
    return table.drop(columns=["response", "response_error"])


@pytest.mark.parametrize("suffix", READERS)
def test_a_csv_keeps_its_index_names_numbers_and_empty_rows(suffix):
    Path("new.csv").write_text(",note,price ,n,n\n7,a,1.50,1,1\n,,,,\n9,b,2,3,3\n")
    assert_frame_equal(through("new.csv", suffix), pd.read_csv("new.csv"))


def test_an_empty_cell_of_a_single_column_keeps_its_row():
    Path("new.csv").write_text('note\na\n""\nb\n\n')
    assert len(through("new.csv", "csv")) == 3


@pytest.mark.parametrize("form", ["parquet", "feather"])
def test_a_data_frame_keeps_its_index_and_dtypes(form):
    columns = {
        "note": ["a", "b"],
        "kind": pd.Categorical(["x", "y"]),
        "n": pd.array([2**60 + 1, None], "Int64"),
    }
    table = pd.DataFrame(columns, pd.Index([5, 3], name="ticket"))
    getattr(table, f"to_{form}")(f"new.{form}")
    assert_frame_equal(through(f"new.{form}", "parquet"), table)


def test_a_partitioned_directory_keeps_its_keys():
    table = pd.DataFrame({"note": ["a", "b"], "country": ["de", "n z"], "year": [2025, 2026]})
    table.to_parquet("new", partition_cols=["country", "year"])
    assert_frame_equal(through("new", "parquet"), table)


@pytest.mark.parametrize("suffix", ["xlsx", "parquet"])
def test_a_workbook_keeps_its_dates(suffix):
    table = pd.DataFrame({"note": ["a", "b"], "at": [datetime.datetime(2026, 1, 2, hour) for hour in (0, 9)]})
    table.to_excel("new.xlsx", index=False, engine="xlsxwriter")
    assert_frame_equal(through("new.xlsx", suffix), table)


def test_text_stays_text_in_a_workbook_and_is_never_cut():
    pd.DataFrame({"note": ["=1+1", "<r>a & b</r>", "http://a.example"], "id": 10**17 + 1}).to_parquet(
        "new.parquet"
    )
    assert through("new.parquet", "xlsx")["id"].tolist() == [10**17 + 1] * 3
    with pytest.raises(DataError, match="Row 2, column 'note' does not fit a workbook"):
        generated(["a", "x" * 40_000], "long.xlsx")
    assert not Path("long.xlsx").exists()


def test_a_delta_table_is_read_at_one_version_also_on_resume():
    write_deltalake("new", pa.table({"note": ["a", "gone"], "day": [1, 1]}), partition_by="day")
    DeltaTable("new").delete("note = 'gone'")
    assert through("new", "parquet").to_dict("list") == {"note": ["a"], "day": [1]}
    named = PLAIN | {"name": "one"}
    rayflow.generate("fake", "new", "one.csv", named, quiet=True)
    write_deltalake("new", pa.table({"note": ["b"], "day": [2]}), mode="append")
    assert pd.read_csv(rayflow.generate("fake", "new", "one.csv", named, quiet=True))["note"].tolist() == [
        "a"
    ]
    assert through("new", "csv")["note"].tolist() == ["a", "b"]
    assert through("new/day=2", "csv")["note"].tolist() == ["b"]
    first = rayflow.generate("fake", "new", "0.csv", PLAIN | {"prompts.revision": 0}, quiet=True)
    assert pd.read_csv(first)["note"].tolist() == ["a", "gone"]


@pytest.mark.parametrize("feature", [("columnMapping.mode", "name"), ("enableDeletionVectors", "true")])
def test_a_delta_table_with_the_features_of_databricks(feature):
    table = pa.table({"note": ["b", "a", "c"], "Day": [1, 1, 2], "tags": [[{"a": "x"}], [], []]})
    write_deltalake("new", table[:2], partition_by="Day", configuration={f"delta.{feature[0]}": feature[1]})
    write_deltalake("new", table[2:], mode="append")
    assert through("new", "jsonl").to_dict("list") == table.to_pydict()
    assert through("new/Day=2", "csv")["note"].tolist() == ["c"]
