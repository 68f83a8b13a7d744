"""`rayflow generate`, with an engine that answers with what it was asked."""

import asyncio
import csv
import datetime
import json
import shutil
from pathlib import Path

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from typer.testing import CliRunner

import rayflow
from rayflow.cli.app import app
from rayflow.engines.base import Generation
from rayflow.engines.fake import FakeEngine
from rayflow.errors import ArtifactError, ConfigError, DataError
from rayflow.sources.layouts.prompts import Prompts

ASKED = []
ENGINE = {"kind": f"{__name__}:Echo", "max_model_len": 1024}
PLAIN = {
    "sample.engine": ENGINE,
    "compute.runner": "local",
    "prompts.prompt_template": "{note}",
    "prompts.chat": False,
}


class Echo(FakeEngine):
    async def generate(self, prompt_token_ids, sampling, seed):
        text, n = self.tokenizer.decode(prompt_token_ids), sampling.num_candidates
        if Path("interrupt").exists() and text == "c":
            while len(list(Path("runs").glob("*/*-sample/shards/*.json"))) < 2:
                await asyncio.sleep(0)
            raise KeyboardInterrupt
        ASKED.append(text)
        texts, reason = tuple(text + "!" * (i % 2) for i in range(n)), "length" if text == "long" else "stop"
        return Generation(
            texts, (prompt_token_ids,) * n, np.log([0.5 + 0.25 * (i % 2) for i in range(n)]), (reason,) * n
        )


def length(prompt, response):
    return len(response)


@pytest.fixture(autouse=True)
def in_a_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    ASKED.clear()


def generated(notes, output="out.csv", source="fake", settings=PLAIN):
    with open("new.csv", "w", newline="") as file:
        csv.writer(file).writerows([("id", "note"), *((f"{i:03d}", note) for i, note in enumerate(notes))])
    path = rayflow.generate(source, "new.csv", output, settings, quiet=True)
    if path.suffix == ".parquet":
        return pq.read_table(path).to_pylist()
    with open(path, newline="") as file:
        return list(csv.DictReader(file) if path.suffix == ".csv" else map(json.loads, file))


@pytest.mark.parametrize("output", ["out.csv", "out.jsonl", "new/out.parquet"])
def test_every_row_comes_back_in_order_and_each_prompt_is_computed_once(output):
    notes = ['b, "quoted"\nand é', "a", "", "a", "x" * 2000, "long"]
    rows = generated(notes, output)
    assert [(row["id"], row["note"] or "") for row in rows] == [
        (f"00{i}", note) for i, note in enumerate(notes)
    ]
    assert [row["response"] or "" for row in rows] == [*notes[:4], "", "long"] and len(ASKED) == 3
    reasons = [(row["response_error"] or "").partition(":")[0] for row in rows]
    assert reasons == [
        "",
        "",
        "empty prompt",
        "",
        "prompt longer than the context",
        "truncated at max_tokens",
    ]


def test_a_response_is_no_formula_in_a_spreadsheet():
    notes = ["=1+1", "@cmd", "-2+3", "-1"]
    assert [row["response"] for row in generated(notes)] == ["'=1+1", "'@cmd", "'-2+3", "-1"]
    assert [row["response"] for row in generated(notes, "out.jsonl")] == notes and len(ASKED) == 4


def test_parquet_keeps_its_types():
    table = pa.table(
        {"note": ["a"], "n": pa.array([1], pa.int8()), "day": [datetime.date(2026, 1, 1)], "tags": [["x"]]}
    )
    pq.write_table(table, "new.parquet")
    written = pq.read_table(rayflow.generate("fake", "new.parquet", "out.parquet", PLAIN, quiet=True))
    assert written.select(table.column_names).equals(table)


def test_the_same_command_resumes_and_another_table_starts_anew():
    settings = PLAIN | {"compute.shard_size": 1, "compute.sample.in_flight": 1}
    Path("interrupt").touch()
    with pytest.raises(KeyboardInterrupt):
        generated("abc", settings=settings)
    Path("interrupt").unlink()
    assert not Path("out.csv").exists()
    assert [row["response"] for row in generated("abc", settings=settings)] == ASKED == list("abc")
    assert generated("z")[0]["response"] == "z"


@pytest.mark.parametrize(
    ("output", "settings", "said"),
    [
        ("new.csv", {}, "would replace the table"),
        ("out.xls", {}, "must end with one of"),
        ("out.csv", {"column": "note"}, "already has a column 'note'"),
        ("out.csv", {"sample.num_candidates": 2}, "set sample.temperature"),
        ("out.csv", {"best": True}, "needs a reward"),
    ],
)
def test_a_mistake_is_named_before_anything_is_generated(output, settings, said):
    with pytest.raises(ConfigError, match=said):
        generated("a", output, settings=PLAIN | settings)
    assert not ASKED


def training(tiny_model):
    for name, numbers in (("train", range(4)), ("evaluation", range(4, 6))):
        Path(f"{name}.csv").write_text(
            "system,note,team\n" + "".join(f"Be brief.,n{i},IT\n" for i in numbers)
        )
    source = {"prompt_template": "Which team? {note}", "target_column": "team"}
    return {
        "name": "r",
        "model": tiny_model,
        "prompts": {name: source | {"path": f"{name}.csv"} for name in ("train", "evaluation")},
        "sample": {"engine": ENGINE, "num_candidates": 2},
        "reward": {"kind": "rule", "function": f"{__name__}:length", "in_process": True},
        "select": "all",
        "train": {"loss": "sft", "precision": "float32"},
        "evaluate": {"drift": None},
        "compute": {"runner": "local"},
    }


@pytest.mark.long
def test_a_run_gives_its_template_system_message_and_reward(tiny_model, capsys):
    run = rayflow.run(training(tiny_model))
    trained_on = ASKED[0]
    assert "Apply it" not in capsys.readouterr().out  # its verdict is not "better"
    assert "Be brief." in trained_on and "Be brief." in (run.model / "README.md").read_text()
    with pytest.raises(ArtifactError, match="name its directory"):
        generated(["n0"], source=run, settings={})
    assert generated(["n0"], source=run.model, settings={})[0]["response"] == trained_on
    several = {"sample.num_candidates": 3, "sample.temperature": 1}
    (row,) = generated(["n0"], source=run.model, settings=several)
    assert [row[f"response{each}"] for each in ("", "_2", "_3")] == [trained_on, f"{trained_on}!", trained_on]
    (row,) = generated(["n0"], "out.parquet", run.model, several | {"best": True})
    assert (row["response"], row["response_reward"]) == (f"{trained_on}!", len(trained_on) + 1)


@pytest.mark.long
def test_a_nightly_table_gives_its_model_in_service(tiny_model):
    from transformers import AutoTokenizer

    promote = {"min_win_rate": 0, "deploy": 'printf %s "$RAYFLOW_MODEL" > deployed'}
    night = rayflow.refresh(training(tiny_model) | {"refresh": {"promote": promote}}, date="2026-12-01")
    deployed, pointer = Path("deployed").read_text(), json.loads(Path("runs/r/serving.json").read_text())
    assert deployed == pointer["model"] == str(rayflow.open("runs/r").model)
    assert deployed == CliRunner().invoke(app, ["table", "runs/r", "--model"]).stdout.strip()
    assert deployed.endswith("runs/r/trained/version-1/model")
    tokenizer, options = (
        AutoTokenizer.from_pretrained(deployed),
        {"tokenize": False, "add_generation_prompt": True},
    )
    for text in ("n0", "Which team? n0"):  # a client may also send the entire prompt
        assert tokenizer.apply_chat_template([{"role": "user", "content": text}], **options) == ASKED[0]
    assert generated(["n0"], source="runs/r", settings={})[0]["response"] == ASKED[0]
    (stored,) = Path("runs").glob("generate-*/config.yaml")
    assert night.model.status == "promoted" and night.model_in_service in stored.read_text()


@pytest.mark.slow
@pytest.mark.cluster
def test_a_saved_configuration_is_submitted_to_a_cluster(tiny_model, tmp_path):
    import sys

    from tests.cluster.head import ray_head

    Path("new.csv").write_text("question\n" + "".join(f"Why {i % 7}?\n" for i in range(20)))
    options = [
        "--data=new.csv",
        "--output=out.jsonl",
        f"--set=runs_dir={tmp_path}",
        "--set=sample.engine=fake",
    ]
    CliRunner().invoke(
        app,
        ["generate", tiny_model, *options, "--set=sample.max_tokens=64", "--save-config=job.yaml"],
        catch_exceptions=False,
    )
    with ray_head(token=None) as head:
        submit = ("submit", "job.yaml", "--python", sys.executable, "--follow")
        assert "output 'out.jsonl' is relative" in head.rayflow(*submit).stderr
        done = head.rayflow(*submit, f"--set=output={tmp_path}/out.jsonl")
    assert "20 of 20 rows got a response" in done.stdout, done.stdout + done.stderr
    responses = [json.loads(line)["response"] for line in Path("out.jsonl").read_text().splitlines()]
    assert responses[:7] == responses[7:14] and len(set(responses)) == 7


def test_a_repeated_row_is_not_called_dropped():
    Path("new.csv").write_text("note\na\na\n")
    settings = [f"--set={key}={json.dumps(value)}" for key, value in PLAIN.items()]
    done = CliRunner().invoke(app, ["generate", "fake", "--data=new.csv", "--output=out.csv", *settings])
    assert "1 repeated or failed" in done.output and "2 of 2 rows got a response" in done.output


def test_the_confidence_is_each_responses_probability():
    several = PLAIN | {"confidence": True, "sample.num_candidates": 2, "sample.temperature": 1}
    first, failed = generated(["a", ""], "out.parquet", settings=several)
    assert (first["response_confidence"], first["response_2_confidence"], failed["response_confidence"]) == (
        0.5,
        0.75,
        None,
    )


def test_no_response_at_all_is_a_failure():
    with pytest.raises(DataError, match="None of the 2 rows got a response"):
        generated(["x" * 2000] * 2)


def test_report_leaves_the_output_alone():
    generated("a")
    Path("out.csv").write_text("edited")
    with pytest.raises(ArtifactError, match="has no report"):
        CliRunner().invoke(app, ["report", str(next(Path("runs").iterdir()))], catch_exceptions=False)
    assert Path("out.csv").read_text() == "edited"


@pytest.mark.long
def test_a_copied_model_is_asked_as_it_was_trained_and_knows_its_labels(tiny_model):
    settings = training(tiny_model) | {"source": "targets", "select": None}
    Path("train.csv").write_text(
        "system,note,team\n" + "".join(f"Be brief.,t{i},{'AB'[i % 2]}\n" for i in range(8))
    )
    run = rayflow.run(settings, quiet=True)
    asked, own = ASKED[0], {"sample.engine": ENGINE, "compute.runner": "local"}
    shutil.copytree(run.model, "copy")
    Path("new.csv").write_text("note,System,image,Tools\nn4,SAP,a.jpg,hammer\n")
    row = json.loads(rayflow.generate("./copy", "new.csv", "out.jsonl", own, quiet=True).read_text())
    assert (row["response"], row["response_error"]) == (asked, "not a known label: response")

    earlier = shutil.copytree(run.model, run.folder / "99-train" / "model")
    rayflow.generate(earlier, "new.csv", "out.jsonl", {"name": "named"}, quiet=True)
    assert f"model: {earlier}" in Path("runs/named/config.yaml").read_text()

    Path("copy/prompt_format.json").write_text(
        '{"format": 1, "prompts": {"layout": {"kind": "theirs:Layout"}}}'
    )
    with pytest.raises(ConfigError, match="If you trust its code"):
        rayflow.generate("./copy", "new.csv", "out.jsonl", own)


class Routed(Prompts):
    class Config(Prompts.Config):
        kind: str = f"{__name__}:Routed"

    def example(self, row):
        return super().example({"prompt": f"Route this: {row['note']}"})


@pytest.mark.long
def test_a_run_gives_its_custom_layout(tiny_model):
    prompts = {"train": {"path": "train.csv", "layout": f"{__name__}:Routed"}}
    run = rayflow.run(training(tiny_model) | {"prompts": prompts}, quiet=True)
    assert generated("a", source=run, settings={})[0]["response"] == "Route this: a"
