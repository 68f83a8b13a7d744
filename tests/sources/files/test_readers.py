"""Files as people save them: tables, lines of text, packed files and every form of JSON give the same two prompts."""

from __future__ import annotations

import gzip
import io
import json
import tarfile
import zipfile
from collections.abc import Callable, Mapping
from pathlib import Path

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from rayflow.config import PromptSource
from rayflow.core.rows import Example, Failure
from rayflow.errors import DataError
from rayflow.sources.files.locate import doubts, read_rows
from rayflow.sources.read import read

CORN, TOMATOES = "Which colour has ripe corn?", "And tomatoes, peppers, or plums?"
TABLE = f'id,prompt,target\n1,{CORN},Yellow.\n2,"{TOMATOES}",Red.\n'
LINES = "".join(json.dumps({"prompt": prompt}) + "\n" for prompt in (CORN, TOMATOES))


def archive(files: Mapping[str, str | bytes]) -> bytes:
    packed = io.BytesIO()
    with zipfile.ZipFile(packed, "w") as file:
        for name, content in files.items():
            file.writestr(name, content)
    return packed.getvalue()


def tar(files: Mapping[str, bytes]) -> bytes:
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w") as file:
        for name, content in files.items():
            info = tarfile.TarInfo(name)
            info.size = len(content)
            file.addfile(info, io.BytesIO(content))
    return packed.getvalue()


def parquet() -> bytes:
    written = io.BytesIO()
    pq.write_table(pa.table({"prompt": [CORN, TOMATOES]}), written)
    return written.getvalue()


FILES: dict[str, str | bytes | Callable[[], bytes]] = {
    "comma.csv": TABLE,
    "semicolon.csv": f"prompt;score;target\n{CORN};1,5;Yellow.\n{TOMATOES};2,5;Red.\n",
    "tab.tsv": f"id\tprompt\n1\t{CORN}\n2\t{TOMATOES}\n",
    "tab.csv": f"id\tprompt\n1\t{CORN}\n2\t{TOMATOES}\n",
    "pipe.csv": f"prompt|target\n{CORN}|Yellow.\n{TOMATOES}|Red.\n",
    "named separator.csv": f"sep=;\nprompt;target\n{CORN};Yellow.\n{TOMATOES};Red.\n",
    "one column without quotes.csv": f"prompt\n{CORN}\n{TOMATOES}\n",
    "one column with quotes.csv": f'prompt\n"{CORN}"\n"{TOMATOES}"\n',
    "index of pandas.csv": f',prompt\n0,{CORN}\n1,"{TOMATOES}"\n',
    "title.csv": f"Questions,,\n,,\n{TABLE}",
    "title in a line of its own.csv": f"Questions\n\n{TABLE}",
    "empty rows.csv": f"{TABLE},,\n,,\n",
    "mark.csv": TABLE.encode("utf-8-sig"),
    "old mac.csv": TABLE.replace("\n", "\r"),
    "Unicode text of Excel.txt": f"id\tprompt\n1\t{CORN}\n2\t{TOMATOES}\n".encode("utf-16"),
    "a column saved as text.txt": f"prompt\n{CORN}\n{TOMATOES}\n",
    "a prompt a line.txt": f"{CORN}\n\n{TOMATOES}\n",
    "json under text.txt": LINES,
    "powershell.jsonl": LINES.encode("utf-16"),
    "without a mark.jsonl": LINES.encode("utf-16-le"),
    "packed without saying so.jsonl": gzip.compress(LINES.encode()),
    "zstandard.jsonl.zst": lambda: pa.Codec("zstd").compress(LINES.encode(), asbytes=True),
    "array.txt": json.dumps([{"prompt": CORN}, {"prompt": TOMATOES}]),
    "array.csv": json.dumps([{"prompt": CORN}, {"prompt": TOMATOES}], indent=1),
    "lines.csv": LINES,
    "a last comma.json": "[" + LINES.replace("\n", ",\n") + "]",
    "split by pandas.json": json.dumps(
        {"columns": ["prompt"], "index": [0, 1], "data": [[CORN], [TOMATOES]]}
    ),
    "values of pandas.json": json.dumps([["prompt", "target"], [CORN, "Yellow."], [TOMATOES, "Red."]]),
    "a table.xls": f"id\tprompt\n1\t{CORN}\n2\t{TOMATOES}\n",
    "tar.tar.gz": lambda: gzip.compress(tar({"data/a.jsonl": LINES.encode()})),
    "packed within.zip": lambda: archive({"a.jsonl.gz": gzip.compress(LINES.encode())}),
    "with a README.zip": archive(
        {"a.jsonl": LINES.encode(), "README.txt": b"x", "dataset_infos.json": b"{}"}
    ),
    "archive.zip": archive({"data/a.jsonl": LINES.encode(), "__MACOSX/data/._a.jsonl": b"no data"}),
    "archive of a table.zip": archive({"a.csv": TABLE.encode()}),
    "archive of parquet.zip": lambda: archive({"a.parquet": parquet()}),
    "parquet.data": parquet,
    "lines.data": LINES,
    "array.json": json.dumps([{"prompt": CORN}, {"prompt": TOMATOES}], indent=2),
    "texts.json": json.dumps([CORN, TOMATOES]),
    "under data.json": json.dumps(
        {"version": "1.0", "data": [{"prompt": CORN}, {"prompt": TOMATOES}]}, indent=2
    ),
    "by names.json": json.dumps({"q1": {"prompt": CORN}, "q2": {"prompt": TOMATOES}}),
    "columns.json": json.dumps({"prompt": [CORN, TOMATOES], "target": ["Yellow.", "Red."]}),
    "columns of pandas.json": json.dumps({"prompt": {"0": CORN, "1": TOMATOES}}),
}


def saved(folder: Path, name: str, content: str | bytes | Callable[[], bytes]) -> PromptSource:
    content = content() if callable(content) else content
    path = folder / name
    path.write_bytes(content if isinstance(content, bytes) else content.encode())
    return PromptSource(path=str(path))


def prompts_of(source: PromptSource) -> list[str | None]:
    found = list(read(source))
    assert all(isinstance(row, Example) for row in found), found
    return [row.prompt for row in found]


@pytest.mark.parametrize("name", FILES)
def test_a_file_is_read_as_it_was_saved(tmp_path: Path, name: str) -> None:
    assert prompts_of(saved(tmp_path, name, FILES[name])) == [CORN, TOMATOES]


QUOTES = {
    "an inch": ('How long is 5"?', 'How long is 5"?'),
    "doubled": ('"Is it ""ripe, soft"", or not?"', 'Is it "ripe, soft", or not?'),
    "after a space": ('" ""Ripe""?"', ' "Ripe"?'),
    "over lines": ('"First\nthen ""second"", and\n\nthird"', 'First\nthen "second", and\n\nthird'),
    "longer than the sample": ('"' + "line\n" * 200 + '"', "line\n" * 200),
}
STRAY_QUOTES = {
    "part of a text": '"Corn" is what colour?',
    "never closed": '"Corn is what colour?',
    "as JSON has them": r'"Is it \"ripe, soft\", or not?"',
    "after a space": ' "Ripe, or not?"',
}


def table_with(folder: Path, cell: str, separator: str) -> PromptSource:
    rows = [("prompt", "target"), ("One?", "1"), (cell, "2"), ("Three?", "3"), ('"Four?"', "4")]
    return saved(folder, "a.csv", "".join(f"{separator.join(row)}\n" for row in rows))


@pytest.mark.parametrize("separator", [",", "\t", ";"])
@pytest.mark.parametrize(("cell", "meant"), QUOTES.values(), ids=QUOTES)
def test_quoted_cells_are_read(tmp_path: Path, cell: str, meant: str, separator: str) -> None:
    assert [(row.prompt, row.target) for row in read(table_with(tmp_path, cell, separator))] == [
        *(("One?", "1"), (meant, "2"), ("Three?", "3"), ("Four?", "4")),
    ]


@pytest.mark.parametrize("separator", [",", "\t", ";"])
@pytest.mark.parametrize("cell", STRAY_QUOTES.values(), ids=STRAY_QUOTES)
def test_a_stray_quote_swallows_no_rows_and_is_named(tmp_path: Path, cell: str, separator: str) -> None:
    with pytest.raises(DataError, match="line 3 is wrongly quoted.*double the quotes"):
        prompts_of(table_with(tmp_path, cell, separator))


def test_an_array_keeps_what_pythons_json_writes(tmp_path: Path) -> None:
    rows = [{"prompt": f"{i} \ud83d " + "x" * 999, "score": float("nan"), "id": 10**30} for i in range(200)]
    source = saved(tmp_path, "a.json", json.dumps(rows))
    assert json.dumps([row.values for row in read_rows(source)]) == json.dumps(rows)


@pytest.mark.parametrize(("space", "answer"), [("", " Yellow."), (" ", "Yellow.")])
def test_a_space_is_part_of_a_text_unless_every_separator_has_one(
    tmp_path: Path, space: str, answer: str
) -> None:
    (row,) = read(saved(tmp_path, "a.csv", f"prompt,{space}target\n{CORN}, Yellow.\n"))
    assert row.target == answer


def test_a_file_of_questions_with_their_answers_is_a_chat(tmp_path: Path) -> None:
    (row,) = read(saved(tmp_path, "a.json", json.dumps([[CORN, "Yellow."]])))
    assert (row.messages[0]["content"], row.target) == (CORN, "Yellow.")


OTHER_ALPHABETS = {
    "cp1252": "Wie heißt die Zeit nach dem Frühling? Schreib es bitte in einem Satz.",
    "cp1250": "Zażółć gęślą jaźń, czyli co robi żaba w źdźble trawy, kiedy pada deszcz?",
    "cp1251": "Какого цвета спелая кукуруза? Напиши коротко и ясно, одним словом.",
    "cp932": "熟したトウモロコシは何色ですか。短く答えてください。",
}


@pytest.mark.parametrize("page", OTHER_ALPHABETS)
def test_an_old_code_page_is_guessed_and_said_or_named(tmp_path: Path, page: str) -> None:
    text = OTHER_ALPHABETS[page]
    source = saved(tmp_path, "old.txt", f"{text}\n".encode(page))
    assert prompts_of(source) == [text]
    (told,) = doubts(source)
    assert "is not UTF-8, and is read as" in told and "set encoding next to path" in told
    named = source.model_copy(update={"encoding": page})
    assert prompts_of(named) == [text] and doubts(named) == []


def test_a_file_with_several_lists_is_asked_for_one(tmp_path: Path) -> None:
    source = saved(
        tmp_path, "a.json", json.dumps({"train": [{"prompt": CORN}], "test": [{"prompt": TOMATOES}]})
    )
    with pytest.raises(DataError, match="set 'split' to one of train, test"):
        prompts_of(source)
    assert prompts_of(source.model_copy(update={"split": "test"})) == [TOMATOES]


REFUSED = {
    "a pointer": (
        "a.jsonl",
        "version https://git-lfs.github.com/spec/v1\noid sha256:1\n",
        "run `git lfs pull`",
    ),
    "a web page": ("a.xls", "<html><table><tr><td>prompt</td></tr></table></html>", "save it as .xlsx"),
    "one name twice": (
        "a.csv",
        f"prompt,target,target\n{CORN},Yellow.,Blue.\n",
        "2 columns are named 'target'",
    ),
    "too many cells": ("a.csv", f"prompt,target\n{CORN},Yellow, I say\nb,c\nd,e\n", "line 2 has 3 cells"),
    "a stray quote in the only row": ("a.csv", 'prompt,target,id\na,"b,"c\n', "the header has 3 names"),
    "no line breaks": ("a.jsonl", LINES.replace("\n", ""), "line 1 .* Write one row a line"),
    "commas between lines": ("a.jsonl", LINES.replace("\n", ",\n"), "line 1 .* without commas"),
    "indented rows": ("a.json", LINES.replace("{", "{\n"), "line 3 .* Write one row a line"),
    "a truncated array": ("a.json", '[{"prompt": "a"}', "the closing bracket is missing"),
}


@pytest.mark.parametrize(("name", "content", "said"), REFUSED.values(), ids=REFUSED)
def test_what_is_no_data_is_said(tmp_path: Path, name: str, content: str, said: str) -> None:
    with pytest.raises(DataError, match=said):
        prompts_of(saved(tmp_path, name, content))


ADVICE = {
    "no header": (
        "a.csv",
        f"{CORN},Yellow.\nWhat is a plum?,A fruit.\n",
        "the first line of a table must name its columns",
    ),
    "one conversation": ("a.json", json.dumps([{"role": "user", "content": CORN}]), "each row is one turn"),
}


@pytest.mark.parametrize(("name", "content", "said"), ADVICE.values(), ids=ADVICE)
def test_rows_that_mean_something_else_are_told_what_to_do(
    tmp_path: Path, name: str, content: str, said: str
) -> None:
    (row,) = read(saved(tmp_path, name, content))
    assert isinstance(row, Failure) and said in row.detail


def test_a_spreadsheet_is_read_by_its_sheet(tmp_path: Path) -> None:
    pytest.importorskip("python_calamine")
    cells = [["id", "prompt"], [1, CORN], [2, TOMATOES]]
    source = saved(tmp_path, "a.xlsx", workbook({"Questions": cells, "Notes": []}))
    assert prompts_of(source) == [CORN, TOMATOES]
    source = saved(tmp_path, "b.xlsx", workbook({"Questions": cells, "Old": cells[:2]}))
    with pytest.raises(DataError, match="has the sheets Questions, Old: set 'split'"):
        prompts_of(source)
    assert prompts_of(source.model_copy(update={"split": "Old"})) == [CORN]
    source = saved(tmp_path, "c.xlsx", workbook({"Questions": cells, "Notes": [["These are questions"]]}))
    assert prompts_of(source) == [CORN, TOMATOES]


def test_a_spreadsheet_that_is_none_is_said_to_be_none(tmp_path: Path) -> None:
    pytest.importorskip("python_calamine")
    with pytest.raises(DataError, match="cannot be read as a spreadsheet"):
        prompts_of(saved(tmp_path, "a.xlsx", archive({"[Content_Types].xml": b""})))


def workbook(sheets: dict[str, list[list[object]]]) -> bytes:
    """The least that a spreadsheet's reader needs, with the texts in the cells themselves."""
    main = "http://schemas.openxmlformats.org/spreadsheetml/2006/main"
    relations = "http://schemas.openxmlformats.org/officeDocument/2006/relationships"
    packaged = "http://schemas.openxmlformats.org/package/2006"
    numbered = list(enumerate(sheets.items(), start=1))
    names = "".join(f'<sheet name="{name}" sheetId="{i}" r:id="r{i}"/>' for i, (name, _) in numbered)
    links = "".join(
        f'<Relationship Id="r{i}" Type="{relations}/worksheet" Target="worksheets/{i}.xml"/>'
        for i, _ in numbered
    )
    files = {
        "[Content_Types].xml": f'<Types xmlns="{packaged}/content-types">'
        '<Default Extension="xml" ContentType="application/xml"/></Types>',
        "_rels/.rels": f'<Relationships xmlns="{packaged}/relationships"><Relationship Id="r" '
        f'Type="{relations}/officeDocument" Target="xl/workbook.xml"/></Relationships>',
        "xl/workbook.xml": f'<workbook xmlns="{main}" xmlns:r="{relations}"><sheets>{names}</sheets></workbook>',
        "xl/_rels/workbook.xml.rels": f'<Relationships xmlns="{packaged}/relationships">{links}</Relationships>',
    }
    for i, (_, rows) in numbered:
        written = "".join(
            f'<row r="{r}">{"".join(map(cell, range(9), row, [r] * 9))}</row>'
            for r, row in enumerate(rows, 1)
        )
        files[f"xl/worksheets/{i}.xml"] = (
            f'<worksheet xmlns="{main}"><sheetData>{written}</sheetData></worksheet>'
        )
    return archive({name: f'<?xml version="1.0" encoding="UTF-8"?>{xml}' for name, xml in files.items()})


def cell(column: int, value: object, row: int) -> str:
    place = f'r="{chr(65 + column)}{row}"'
    return (
        f"<c {place}><v>{value}</v></c>"
        if isinstance(value, int)
        else f'<c {place} t="inlineStr"><is><t>{value}</t></is></c>'
    )
