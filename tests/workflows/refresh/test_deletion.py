"""`rayflow table --delete`."""

import json
from pathlib import Path

import pyarrow.parquet as pq
import pytest

import rayflow
from rayflow.errors import ConfigError
from rayflow.publish.contents import Wishes, contents_of
from rayflow.storage.files import read_json, write_json
from rayflow.workflows.refresh import history
from rayflow.workflows.refresh.deletion import RowFilter
from rayflow.workflows.refresh.operations import delete_rows, rollback_table
from rayflow.workflows.refresh.quotes import ERASED_TEXT
from tests.starts.test_nights import DAYS, TABLES, project, small, write  # noqa: F401
from tests.starts.test_table import command
from tests.workflows.refresh.test_corrections import names
from tests.workflows.refresh.test_recovery import Daily

pytestmark = pytest.mark.long
QUOTING = "reward.function=tests.workflows.refresh.engines:quoting"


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

    served = Path(command("table", str(root), "--model").strip())
    assert served.parts[-2:] == ("version-1", "model") and (served / "model.safetensors").is_file()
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


def test_errors_lose_their_quotes_of_any_part_of_a_row(tmp_path):
    daily = Daily(tmp_path)
    daily.night(0, [*range(40), "Jane Roe #Elm Street"], QUOTING)
    with pytest.raises(ConfigError, match="Oak Lane"):
        daily.night(1, [f"Jane Roe {i} #Oak Lane" for i in range(30)], QUOTING)
    root = daily.root.root
    (root / ".report.html.0123abcd").write_text("Elm Street")
    (next(daily.root.table.glob("date=*/policy=*")) / "part-killed.parquet").write_text("PAR1 Elm Street")
    assert "Elm Street" in (root / "version-details.json").read_text()
    assert "Oak Lane" in history.entries(daily.root)[-1].reasons[0]
    delete_rows(root, RowFilter("Jane Roe"), True)
    assert not files_with(root, "Elm Street") and not files_with(root, "Oak Lane")
    assert ERASED_TEXT in (root / "report.html").read_text() and len(daily.rows()) == 40


def test_a_quote_is_erased_after_retention_has_removed_its_row(tmp_path):
    daily, settings = Daily(tmp_path), (QUOTING, "refresh.retention.runs=1", "refresh.missing=drop")
    daily.night(0, range(40), *settings)
    daily.night(1, [*range(44), "#Müller & O'Hara"], *settings)
    daily.night(2, range(48), *settings)
    root, latest = daily.root.root, daily.root.latest
    assert {path.name for path in files_with(root, "Müller")} == {"report.html", "summary.json"}
    with pytest.raises(ConfigError, match="Found quotes of the text. Nothing was deleted"):
        delete_rows(root, RowFilter("Müller & O'Hara"), False)
    delete_rows(root, RowFilter("Müller & O'Hara"), True)
    assert not files_with(root, "Müller") and daily.root.latest == latest
    assert [path.parent.name for path in root.glob("attempts/*/report.html")] == ["2026-11-01-1"]


def test_a_training_loses_its_labels_and_evaluation_prompts_for_good(tiny_model, tmp_path):
    daily, test = Daily(tmp_path), tmp_path / "test.jsonl"
    rows = [{"prompt": f"Where is parcel {i}?", "customer": 1, "city": "Springfield"} for i in range(8)]
    rows.append({"prompt": "Where is Elm Street?", "customer": 4711, "city": "Ogdenville"})
    test.write_text("".join(json.dumps(row) + "\n" for row in rows))
    settings = (
        *("refresh.train=true", f"model={tiny_model}", f"prompts.evaluation.path={test}"),
        *("sample.num_candidates=8", "evaluate={num_samples: 1, drift: null}", "reference.precision=float32"),
        "train={batch_size: 4, precision: float32, learning_rate: 1.0e-3, num_epochs: 1}",
    )
    daily.night(0, "abcd", *settings)
    root, run = daily.root.root, daily.root.trained / "version-1"
    warnings = ["The label 'Ogdenville' is never given.", "The responses are long."]
    verdict = read_json(run / "verdict.json")
    write_json(run / "verdict.json", verdict | {"label_warnings": warnings})
    (card,) = run.glob("*-train/model/README.md")
    card.write_text(card.read_text() + "\n".join(warnings))
    assert files_with(run, "Elm Street")
    delete_rows(root, RowFilter("4711", "customer"), True)
    assert read_json(run / "verdict.json") == verdict | {"label_warnings": [ERASED_TEXT, warnings[1]]}
    assert card.read_text().endswith(warnings[1])
    daily.night(1, "ef", *settings)
    assert read_json(daily.root.trained / "version-3/summary.json")["evaluation"]["num_prompts"] == 8
    assert not files_with(root, "Elm Street") and not files_with(root, "Ogdenville")
