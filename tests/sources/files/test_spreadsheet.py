"""A workbook's cells are what Excel shows, in prompts and answers, and in a generation's output."""

import datetime
import json
import zipfile

import pytest
import xlsxwriter

from rayflow.config import PromptSource
from rayflow.core.rows import Example, Failure, Prompt
from rayflow.errors import DataError
from rayflow.sources.files.locate import read_rows
from rayflow.sources.files.number_formats import formatted
from rayflow.sources.read import read
from rayflow.workflows.generation.workbook import write_workbook


@pytest.mark.parametrize(
    ("number", "number_format", "text"),
    [
        (123, "00000", "00123"),
        (5551234, "000\\-0000", "555-1234"),
        (0.15, "0%", "15%"),
        (0.07125, "0.00%", "7.13%"),
        (2.5, "0", "3"),
        (0.5, "#.0#", ".5"),
        (-1234567.891, "#,##0.00", "-1,234,567.89"),
        (-0.001, "0.0", "0.0"),
        (1200, '"$"#,##0.00', "$1,200.00"),
        (-12, '"$"#,##0_);[Red]\\("$"#,##0\\)', "($12)"),
        (9.9, "#,##0.00\\ [$€-407]", "9.90 €"),
        (3, '0.0 "kg; net"', "3.0 kg; net"),
        (1e21, "0.00", "1000000000000000000000.00"),
        (1.5, "0.00E+00", "1.5"),
        (1.5, "# ?/?", "1.5"),
        (1500.5, "#,##0,", "1500.5"),
    ],
)
def test_number_formats(number, number_format, text):
    assert str(formatted(number, number_format)) == text


@pytest.fixture
def workbook(tmp_path):
    with xlsxwriter.Workbook(path := tmp_path / "tickets.xlsx") as book:
        sheet, codes = book.add_worksheet(), book.add_worksheet()
        codes.write_column(0, 0, ["old", "codes"])
        codes.hide()
        sheet.merge_range("B2:F2", "Tickets of March")
        sheet.write_row("B3", ["Product", "Zip", "Rate", "Sum", "Team"])
        sheet.merge_range("B4:B5", "Printer")
        sheet.write_column("C4", [123, 45678], book.add_format({"num_format": "00000"}))
        sheet.write_column("D4", [0.15, 1], book.add_format({"num_format": 9}))
        sheet.write_formula("E4", "=0.1+0.2", None, 0.1 + 0.2)
        sheet.write_formula("E5", "=1/0", None, "#DIV/0!")
        sheet.write("F4", 7, book.add_format({"num_format": "000"}))
        sheet.write_formula("F5", "=NA()", None, "#N/A")
    return str(path)


def test_prompts_have_what_the_cells_show(workbook):
    source = PromptSource(path=workbook, prompt_template="{Product} {Zip} {Rate} {Sum}")
    rows = list(read(source, Prompt))
    assert [row.question for row in rows] == ["Printer 00123 15% 0.3", "Printer 45678 100% #DIV/0!"]
    assert json.loads(rows[0].metadata)["Rate"] == 0.15, "a reward can compute with it"


def test_an_error_is_no_answer(workbook):
    right, failed = read(PromptSource(path=workbook, prompt_template="{Zip}", target_column="Team"), Example)
    assert right.target == "007"
    assert isinstance(failed, Failure) and "#N/A" in failed.detail


def test_an_output_shows_the_same(workbook, tmp_path):
    def shown(path):
        return [{k: str(v) for k, v in row.values.items()} for row in read_rows(PromptSource(path=str(path)))]

    more = {"Took": datetime.timedelta(hours=26), "Born": datetime.date(1850, 3, 1)}
    rows = [row.values.as_written() | more for row in read_rows(PromptSource(path=workbook))]
    write_workbook(list(rows[0]), rows, tmp_path / "out.xlsx")
    added = {"Took": "1 day, 2:00:00", "Born": "1850-03-01"}
    assert shown(tmp_path / "out.xlsx") == [row | added for row in shown(workbook)]


def test_a_repeated_header_is_refused_with_its_name(tmp_path):
    with xlsxwriter.Workbook(path := tmp_path / "a.xlsx") as book:
        sheet = book.add_worksheet()
        sheet.write_row(0, 0, ["question", "Comment", "Comment"])
        sheet.write_row(1, 0, ["it jams", "urgent", "called back"])
    with pytest.raises(DataError, match="2 columns are named 'Comment'.*rename one"):
        list(read_rows(PromptSource(path=str(path))))


def test_a_formula_without_a_stored_result_is_refused(workbook, tmp_path):
    """openpyxl writes such formulas."""
    with zipfile.ZipFile(workbook) as old, zipfile.ZipFile(path := tmp_path / "b.xlsx", "w") as new:
        for name in old.namelist():
            new.writestr(name, old.read(name).replace(b"<v>0.30000000000000004</v>", b"<v />"))
    with pytest.raises(DataError, match="no result for the formula in cell E4"):
        list(read_rows(PromptSource(path=str(path))))
