"""The card beside a trained model: what the hub reads, and what a reader who has nothing but the folder must know."""

from __future__ import annotations

from pathlib import Path

import pytest
import yaml

from rayflow.config import PromptSource, RunConfig
from rayflow.engines.vllm import VllmEngine
from rayflow.models.resolve import damaged_files, model_digest
from rayflow.publish.serve import server_command
from rayflow.report import model_card
from rayflow.report.model_card import FILE
from rayflow.report.names import data_name
from rayflow.report.run_report import report
from rayflow.storage.files import read_json, write_json
from rayflow.training.checkpoints import write_checksums
from tests.test_whole import finished_run, prompt_file, small_settings  # noqa: F401


@pytest.fixture
def settings(tmp_path: Path, prompt_file: Path, tiny_model: str) -> dict:  # noqa: F811
    return small_settings(tmp_path, prompt_file, tiny_model)


def parts(folder: Path) -> tuple[dict, str]:
    """The header of a card, and its text."""
    _, header, text = (folder / FILE).read_text(encoding="utf-8").split("---\n", 2)
    return yaml.safe_load(header), text


def test_a_trained_model_says_where_it_comes_from_and_how_it_does(settings: dict, tmp_path: Path) -> None:
    config = RunConfig.model_validate(settings)
    plan = finished_run(config)
    folder = plan.artifacts["train"].folder / "model"
    header, text = parts(folder)
    assert header == {
        "library_name": "transformers",
        "pipeline_tag": "text-generation",
        "tags": ["rayflow", config.train.loss.kind],
    }
    rate = read_json(config.root / "summary.json")["evaluation"]["win_rate"]
    assert f"The trained model wins {100 * rate:.1f}%" in text
    assert f"| Base model | {Path(config.model).name} |" in text and f"| Seed | {config.seed} |" in text
    assert Path(config.prompts.train.path).name in text and str(tmp_path) not in text
    told = yaml.safe_load(text.partition("```yaml\n")[2].partition("```")[0])
    assert told["select"]["beta"] == 0.2 and told["train"]["loss"]["kind"] == config.train.loss.kind
    assert damaged_files(folder) == []  # it is no part of what is checked, nor of what the model is
    before = model_digest(str(folder))
    (folder / FILE).unlink()
    assert model_digest(str(folder)) == before
    report(plan)
    assert parts(folder) == (header, text)


def test_the_hubs_models_are_linked_and_adapters_called_what_they_are(
    settings: dict, monkeypatch: pytest.MonkeyPatch
) -> None:
    config = RunConfig.model_validate({**settings, "name": "adapted"})
    plan = finished_run(config)
    folder = plan.artifacts["train"].folder / "model"
    monkeypatch.setattr("rayflow.report.model_card.is_hub_id", lambda model: True)
    object.__setattr__(plan.config, "model", "org/base@main")
    report(plan)
    assert parts(folder)[0]["base_model"] == "org/base"
    # In a later round the run's own model is the last one's adapter.
    object.__setattr__(plan.config, "model", "/runs/rounds/round-1/07-train/model")
    (folder / "adapter_config.json").write_text(
        '{"base_model_name_or_path": "org/below", "revision": "main"}'
    )
    report(plan)
    header, text = parts(folder)
    assert (header["library_name"], header["base_model"]) == ("peft", "org/below")
    assert "| Base model | below@main |" in text


def test_without_a_model_there_is_no_card(settings: dict) -> None:
    plan = finished_run(RunConfig.model_validate(settings))
    folder = plan.artifacts["train"].folder / "model"
    folder.rename(folder.with_name("moved"))
    report(plan)
    assert not folder.exists()


def test_data_is_named_without_its_path_also_where_several_files_are_mixed() -> None:
    mix = [{"path": "/home/ann/letters.jsonl"}, {"path": "/data/reviews.csv"}]
    assert data_name(PromptSource.model_validate(mix)) == "letters.jsonl, reviews.csv"
    assert data_name(PromptSource(path="/data/reviews.csv")) == "reviews.csv"


def test_the_model_is_named_and_carries_its_template_and_its_prompts(tmp_path: Path, tiny_model: str) -> None:
    (prompts := tmp_path / "tickets.csv").write_text("Note\n" + "".join(f"broken {i}\n" for i in range(4)))
    settings = small_settings(tmp_path, prompts, tiny_model) | {"chat": {"system": "Use ``` never."}}
    settings["prompts"] = {"train": {"path": str(prompts), "prompt_template": "Which team? {Note}"}}
    plan = finished_run(RunConfig.model_validate(settings))
    folder = plan.artifacts["train"].folder / "model"
    text = parts(folder)[1]
    assert "````text\nUse ``` never.\n````" in text and "```text\nWhich team? {Note}\n```" in text
    assert (
        read_json(folder / "tokenizer_config.json")["chat_template"]
        == (folder / "chat_template.jinja").read_text()
    )
    assert f"rayflow serve {plan.config.root}/model<" in (plan.config.root / "report.html").read_text()


def test_the_serving_command_uses_the_gpus_of_the_engine(tiny_model):
    assert model_card.serve_command(Path(tiny_model)) == f"rayflow serve {tiny_model}"
    split = model_card.serve_command(Path(tiny_model), VllmEngine.Config(tensor_parallel_size=4))
    assert split == f"rayflow serve {tiny_model} --tensor-parallel-size 4"


def test_a_model_that_was_trained_in_float32_is_served_in_float32(settings, tmp_path):
    settings["train"]["precision"] = "float32"
    del settings["prompts"]["evaluation"]  # a model that is not better gets no command
    plan = finished_run(RunConfig.model_validate(settings))
    folder = plan.artifacts["train"].folder / "model"
    assert "--dtype float32" in " ".join(server_command(str(plan.config.root / "model"), tmp_path))
    assert "--dtype float32" in parts(folder)[1]
    write_json(folder / "config.json", read_json(folder / "config.json") | {"dtype": "bfloat16"})
    write_checksums(folder)
    assert "--dtype" not in server_command(str(folder), tmp_path / "scratch")
