"""Oversized data is refused by file and row, in every format. The limits are lowered, so that the files are small."""

from __future__ import annotations

import gzip
import io
import json
import lzma
import tarfile
import zipfile
from pathlib import Path

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from rayflow.config import PromptSource
from rayflow.core.rows import Prompt
from rayflow.errors import DataError
from rayflow.sources import limits
from rayflow.sources.read import read, read_row

LONG = "word " * 60_000
ROW = b'{"prompt": "a"}\n'


@pytest.fixture(autouse=True)
def lowered(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "MAX_ROW_CHARACTERS", 100_000)
    monkeypatch.setattr(limits, "MAX_TEXT_CHARACTERS", 90_000)
    monkeypatch.setattr(limits, "MAX_BLANK_LINES", 1000)
    monkeypatch.setattr(limits, "MAX_DOCUMENT_BYTES", 400_000)
    monkeypatch.setattr(limits, "FREE_UNPACKED_BYTES", 1_000_000)


def rows_of(path: Path, content: str | bytes) -> list:
    path.write_bytes(content.encode() if isinstance(content, str) else content)
    return list(read(PromptSource(path=str(path)), Prompt))


def parquet(*prompts: str) -> bytes:
    sink = io.BytesIO()
    pq.write_table(pa.table({"prompt": prompts}), sink)
    return sink.getvalue()


def zipped(name: str, content: bytes) -> bytes:
    sink = io.BytesIO()
    with zipfile.ZipFile(sink, "w", zipfile.ZIP_DEFLATED) as archive:
        archive.writestr(name, content)
    return sink.getvalue()


def tarred(name: str, content: bytes) -> bytes:
    sink, info = io.BytesIO(), tarfile.TarInfo(name)
    info.size = len(content)
    with tarfile.open(fileobj=sink, mode="w") as tar:
        tar.addfile(info, io.BytesIO(content))
    return sink.getvalue()


def zstd(content: bytes) -> bytes:
    return pa.compress(content, "zstd", asbytes=True)


def nested(depth: int) -> str:
    return '{"prompt": "a", "more": ' + "[" * depth + "]" * depth + "}"


LARGE, DEEP, PACKED, BLANK = (
    "larger than the limit for a row",
    "nested deeper",
    "bytes of it decompress",
    "is blank",
)
ZEROS = bytes(3_000_000)
STRAY_CELL = b'<row><c r="A1"><v>1</v></c></row><row><c r="XFD1048576" t="n"><v>1</v></c></row>'
REFUSED = {
    "first.jsonl": (json.dumps({"prompt": LONG}), f"row 1 is {LARGE}"),
    "third.jsonl": (f"\n{ROW.decode()}{json.dumps({'prompt': LONG})}", f"line 3 is {LARGE}"),
    "array.json": (json.dumps([{"prompt": "a"}, {"prompt": LONG}]), LARGE),
    "object.json": (json.dumps({"data": [{"prompt": "a"}] * 60_000}), "one JSON object of more than"),
    "a.txt": (f"a\n{LONG}", f"line 2 is {LARGE}"),
    "a.csv": (f"prompt,target\na,{LONG}", f"line 2 is {LARGE}"),
    "unclosed.csv": ('prompt,target\n"a,b\n' + "c,d\n" * 30_000, "line 2 .*no quote closes it within"),
    "indented.json": (json.dumps({"data": [{"prompt": "a"}] * 60_000}, indent=1), "one JSON object of more"),
    "broken.jsonl": (b'{"prompt": "a"\n' + ROW * 60_000, "line 2 is not JSON"),
    "a.parquet": (parquet("a", LONG), f"row 2 is {LARGE}"),
    "metadata.parquet": (parquet(LONG * 2), f"row 1 is {LARGE}"),
    "deep.jsonl": (nested(900), DEEP),
    "deeper.jsonl": (nested(10_000), DEEP),
    "deep.json": (f"[\n{nested(150)}]", f"row 1 is {DEEP}"),
    "before.jsonl": (b"\n" * 2000 + ROW, f"starting at line 1 it {BLANK}"),
    "between.jsonl": (ROW + b"\n" * 2000 + ROW, f"starting at line 2 it {BLANK}"),
    "spaces.json": ("[\n" + " " * 300_000 + "]", BLANK),
    "parquet.zip": (zipped("a.parquet", ZEROS), PACKED),
    "text.zip": (zipped("a.txt", ZEROS), PACKED),
    "twice.zip": (zipped("a.jsonl.gz", gzip.compress(ROW * 200_000)), PACKED),
    "a.jsonl.xz": (lzma.compress(ROW * 200_000, preset=0), PACKED),
    "a.jsonl.zst": (zstd(ROW * 200_000), PACKED),
    "a.tar.gz": (gzip.compress(tarred("a.jsonl", ZEROS)), PACKED),
    "zeros.xlsx": (zipped("xl/sharedStrings.xml", ZEROS), PACKED),
    "stray.xlsx": (zipped("xl/worksheets/sheet1.xml", STRAY_CELL), "column XFD and row 1048576"),
}


@pytest.mark.parametrize("name", REFUSED)
def test_data_past_a_limit_is_refused(tmp_path: Path, name: str) -> None:
    content, message = REFUSED[name]
    with pytest.raises(DataError, match=f"{name}.*{message}"):
        rows_of(tmp_path / name, content)


READ = {
    "blank.jsonl": b"\n" * 900 + ROW,
    "blank.csv": "\n" * 900 + "prompt,id\na,1\n",
    "deep.jsonl": nested(limits.MAX_ROW_DEPTH - 1),
    "cell.csv": f"prompt,more\na,{'[' * 900}{']' * 900}\n",
    "larger-than-a-row.json": json.dumps({"data": [{"prompt": "a"}] * 3, "notes": [LONG[:50_000]] * 5}),
    "a.parquet.gz": gzip.compress(parquet("a")),
    "a.zip": zipped("a.parquet", parquet("a")),
    "a.tar.zst": zstd(tarred("a.jsonl.zst", zstd(ROW))),
}


@pytest.mark.parametrize("name", READ)
def test_data_within_the_limits_is_read(tmp_path: Path, name: str) -> None:
    assert rows_of(tmp_path / name, READ[name])[0].prompt == "a"


def test_a_long_first_line_is_one_row_and_a_text_past_the_limit_fails_alone(tmp_path: Path) -> None:
    first, second, third = rows_of(tmp_path / "a.txt", f"{'a' * 80_000}\n{'b' * 95_000}\nc\n")
    assert (len(first.prompt), second.reason, third.prompt) == (80_000, "text too long", "c")


def test_a_row_from_python_has_the_same_limits() -> None:
    row: dict = {"prompt": "a"}
    row["more"] = row
    with pytest.raises(DataError, match=DEEP):
        read_row(row)
