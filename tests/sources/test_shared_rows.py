"""Checks share one parse of a table."""

from itertools import islice

import pytest

from rayflow.core.rows import Prompt
from rayflow.errors import DataError
from rayflow.sources.files import locate, shared_rows
from rayflow.sources.files.locate import read_rows
from rayflow.sources.files.shared_rows import sharing_rows
from rayflow.sources.options import PromptSource
from rayflow.sources.read import read
from rayflow.sources.row_reader import RowReader
from rayflow.sources.survey import survey


@pytest.fixture
def parses(monkeypatch):
    found, values_of = [], locate.values_of
    monkeypatch.setattr(locate, "values_of", lambda *given: found.append(given) or values_of(*given))
    return found


def table(tmp_path, num_rows=50, end=""):
    (tmp_path / "rows.csv").write_text("prompt,id\n" + "".join(f"Hi,{i}\n" for i in range(num_rows)) + end)
    return PromptSource(path=str(tmp_path / "rows.csv"))


@pytest.mark.parametrize(("room", "num_parses"), [(10**6, 1), (9000, 2)])
def test_readers_get_all_rows_wherever_others_have_stopped(tmp_path, parses, monkeypatch, room, num_parses):
    source = table(tmp_path)
    expected = list(read_rows(source))
    parses.clear()
    monkeypatch.setattr(shared_rows, "MAX_BYTES", room)
    with sharing_rows():
        paused = read_rows(source)
        first = list(islice(paused, 3))
        with sharing_rows():
            assert list(read_rows(source)) == expected
        assert first + list(paused) == expected
    assert len(parses) == num_parses


def test_a_changed_file_is_read_again(tmp_path):
    with sharing_rows():
        assert [len(list(read_rows(table(tmp_path, size)))) for size in (3, 5)] == [3, 5]


def test_every_reader_gets_the_error_of_a_row(tmp_path):
    source = table(tmp_path, end="Hi,1,2\n")
    with sharing_rows():
        for _ in range(2):
            with pytest.raises(DataError, match="line 52 has 3 cells"):
                list(read_rows(source))


def test_the_splits_of_a_table_share_their_records(tmp_path, monkeypatch):
    path = tmp_path / "rows.csv"
    path.write_text("question,note\n" + "".join(f"What comes after {i // 2}?,n{i % 3}\n" for i in range(60)))
    splits = [PromptSource(path=str(path), hash_range=each) for each in ((0, 0.7), (0.7, 1))]

    def surveys():
        found = [survey(lambda look, each=each: read(each, Prompt, look)) for each in splits]
        return [(each.kept, each.columns, each.dropped, each.examples) for each in found]

    expected, readers, rows = surveys(), [], RowReader.rows
    monkeypatch.setattr(RowReader, "rows", lambda *given: readers.append(given) or rows(*given))
    with sharing_rows():
        assert surveys() == expected
    assert len(readers) == 1
