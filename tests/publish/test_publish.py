"""`rayflow publish`, by the Hub's own client."""

from __future__ import annotations

import io
import json

import pyarrow.parquet as pq
import pytest
import yaml

import rayflow
from rayflow.errors import ArtifactError, ConfigError, DataError, RayflowError
from rayflow.models.resolve import damaged_files
from tests.buckets.conftest import command
from tests.publish.hub_uploads import TOKEN, Hub, Repo
from tests.test_whole import small_settings
from tests.workflows.refresh.conftest import DAYS, Nightly

PASTED = "pasted-into-a-ticket-0123"


@pytest.fixture(autouse=True)
def hub(monkeypatch, tmp_path):
    from huggingface_hub import constants

    with Hub().serving() as made:
        settings = {
            "ENDPOINT": made.url,
            "HUGGINGFACE_CO_URL_TEMPLATE": made.url + "/{repo_id}/resolve/{revision}/{filename}",
            "HF_HUB_OFFLINE": False,
            "HF_HUB_DISABLE_XET": True,
            "HF_HUB_DISABLE_TELEMETRY": True,
            "HF_HUB_CACHE": str(tmp_path / "hub"),
            "HF_TOKEN_PATH": str(tmp_path / "no-token"),
        }
        for name, value in settings.items():
            monkeypatch.setattr(constants, name, value)
        monkeypatch.setenv("HF_TOKEN", TOKEN)
        yield made


def trained(folder, model, **more):
    prompts = folder / "prompts.jsonl"
    prompts.write_text("".join(json.dumps({"prompt": f"Key {i} is {PASTED}."}) + "\n" for i in range(4)))
    settings = small_settings(folder, prompts, model)
    settings["train"] |= more
    return rayflow.run(settings, quiet=True)


@pytest.fixture(scope="module")
def run(tmp_path_factory, tiny_model):
    return trained(tmp_path_factory.mktemp("published"), tiny_model)


def card_of(repo):
    _, header, text = repo.files["README.md"].decode().split("---\n", 2)
    return yaml.safe_load(header), text


def downloaded(repo, folder):
    for name, content in repo.files.items():
        assert str(folder.parent).encode() not in content and TOKEN.encode() not in content, name
        (folder / name).write_bytes(content)
    assert not damaged_files(folder, remembered=False)
    return folder


def test_a_model_goes_up_in_one_private_commit_and_loads(hub, run, tmp_path):
    from transformers import AutoModelForCausalLM, AutoTokenizer

    with pytest.raises(RayflowError, match="name its directory"):
        command("publish", run.folder)
    (run.model / "notes.txt").write_text("not for others")
    assert f"{hub.url}/me/small" in command(
        "publish", run.model, "--license", "mit", "--base-model", "org/base"
    )
    repo = hub.repos["models/me/small"]
    header, text = card_of(repo)
    assert repo.private and repo.commits == 1 and "notes.txt" not in repo.files
    assert (header["license"], header["base_model"]) == ("mit", "org/base")
    assert 'from_pretrained("me/small")' in text and "prompts.jsonl" in text and "%" in text
    assert repo.files["model.safetensors"] == (run.model / "model.safetensors").read_bytes()
    AutoModelForCausalLM.from_pretrained(downloaded(repo, tmp_path))
    assert AutoTokenizer.from_pretrained(tmp_path).eos_token


def test_an_adapter_names_its_base_and_replaces_earlier_weights(hub, tiny_model, tmp_path):
    run = trained(tmp_path, tiny_model, adapter={"rank": 4})
    with pytest.raises(ConfigError, match="--base-model ORG/NAME"):
        command("publish", run.model)
    repo = hub.repos["models/org/mine"] = Repo(True, {"model.safetensors": b"old", "LICENSE": b"theirs"})
    command("publish", run.model, "org/mine", "--base-model", "org/base@v1", "--license", "mit")
    settings = json.loads((downloaded(repo, tmp_path) / "adapter_config.json").read_text())
    assert (settings["base_model_name_or_path"], settings["revision"]) == ("org/base", "v1")
    assert "model.safetensors" not in repo.files and {"LICENSE", "adapter_model.safetensors"} <= set(
        repo.files
    )


def pairs_in(repo):
    (content,) = (content for name, content in repo.files.items() if name.startswith("data/"))
    return pq.read_table(io.BytesIO(content))


def test_preferences_are_a_data_set(hub, run):
    command("publish", run.folder, "--preferences", "--public")
    repo = hub.repos["datasets/me/small-preferences"]
    assert not repo.private and pairs_in(repo)["pair_id"].to_pylist() == run.pairs()["pair_id"].to_pylist()
    assert (
        "synthetic" in card_of(repo)[0]["tags"] and f"| Pairs | {run.pairs().num_rows} |" in card_of(repo)[1]
    )


def test_a_version_of_a_table(hub, tmp_path):
    nightly = Nightly(tmp_path)
    for day, size in zip(DAYS, (4, 6), strict=False):
        nightly.write(range(size))
        nightly.run(day)
    for more, size in (((), 6), (("--version", 1), 4)):
        command("publish", nightly.root.table.parent, "org/table", *more)
        assert len(set(map(str, pairs_in(hub.repos["datasets/org/table"])["prompt"]))) == size


def test_a_dry_run_shows_the_card_and_needs_no_token(hub, run, monkeypatch):
    monkeypatch.delenv("HF_TOKEN")
    assert "How to load it" in command("publish", run.model, "--dry-run")
    with pytest.raises(ConfigError, match="set HF_TOKEN"):
        command("publish", run.model)
    monkeypatch.setenv("HF_TOKEN", "hf_another_dummy_token")
    with pytest.raises(RayflowError, match="rejects the token"):
        command("publish", run.model)
    assert not hub.repos


@pytest.mark.parametrize("private", [False, True])
def test_a_repository_of_the_other_visibility_is_left_alone(hub, run, private):
    hub.repos["models/me/small"] = Repo(private)
    with pytest.raises(ConfigError, match="exists and is"):
        command("publish", run.model, *["--public"] * private)
    assert hub.repos["models/me/small"] == Repo(private) and not hub.large


def test_a_secret_among_the_prompts_stops_it(hub, run, monkeypatch):
    monkeypatch.setenv("SHOP_API_KEY", PASTED)
    with pytest.raises(DataError, match="the pair .* contains the value of SHOP_API_KEY") as raised:
        command("publish", run.folder, "--preferences")
    assert not hub.repos and PASTED not in str(raised.value)


def test_a_failed_upload_or_a_commit_of_others_leaves_nothing(hub, run):
    repo = hub.repos["models/me/small"] = Repo(True)
    for meanwhile, said in (
        (lambda: ("", 400), "not published"),
        (lambda: setattr(repo, "commits", 1), "changed during the upload"),
    ):
        hub.on_upload = meanwhile
        with pytest.raises(RayflowError, match=said):
            command("publish", run.model)
    assert not repo.files


def test_damaged_weights_are_not_published(hub, tiny_model, tmp_path):
    run = trained(tmp_path, tiny_model)
    weights = run.model / "model.safetensors"
    weights.write_bytes(weights.read_bytes()[:-4] + b"flaw")
    with pytest.raises(ArtifactError, match="damaged"):
        command("publish", run.model)
    assert not hub.repos
