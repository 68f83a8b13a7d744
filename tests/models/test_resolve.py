"""Model folders: their identity, damage and refusals; and models on the hub: which commit an id means."""

from __future__ import annotations

import json
import logging
import os
import shutil
import struct
from collections.abc import Callable
from fnmatch import fnmatch
from pathlib import Path

import huggingface_hub
import pytest
from huggingface_hub import errors
from requests import Request, Response
from safetensors.torch import load_file, save_file

from rayflow.engines.transformers import TransformersEngine
from rayflow.errors import ModelError
from rayflow.models import resolve as model_folder
from rayflow.models.loading import load_model
from rayflow.models.resolve import (
    base_of,
    chat_template,
    check_model_folder,
    damaged_files,
    fetched,
    file_of,
    is_hub_id,
    load_tokenizer,
    loadable,
    model_digest,
    resolve_model,
)
from rayflow.training.checkpoints import write_checksums

COMMIT, OTHER = "0123abcd" * 5, "4567ef01" * 5


@pytest.fixture(autouse=True)
def private_cache(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    cache = tmp_path / "cache"
    monkeypatch.setenv("XDG_CACHE_HOME", str(cache))
    monkeypatch.delenv("HF_HOME", raising=False)
    monkeypatch.delenv("HF_HUB_CACHE", raising=False)
    return cache


def safetensors(values: bytes = b"\x00" * 8) -> bytes:
    header = json.dumps({"w": {"dtype": "F32", "shape": [2], "data_offsets": [0, len(values)]}}).encode()
    return struct.pack("<Q", len(header)) + header + values


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    path = tmp_path / "model"
    path.mkdir()
    (path / "config.json").write_text("{}")
    (path / "tokenizer.json").write_text("{}")
    (path / "model.safetensors").write_bytes(safetensors())
    return path


def test_a_whole_folder_passes(folder: Path) -> None:
    check_model_folder(str(folder))


def test_a_runs_directory_names_its_model(folder: Path) -> None:
    run = folder.with_name("run")
    model = shutil.copytree(folder, run / "04-train/model")
    with pytest.raises(ModelError, match=f"name its model, {model}"):
        check_model_folder(str(run))
    check_model_folder(str(model))


def test_a_real_model_passes(tiny_model: str) -> None:
    check_model_folder(tiny_model)
    assert len(model_digest(tiny_model)) == 64


@pytest.mark.parametrize("model", ["HuggingFaceTB/SmolLM2-135M-Instruct", "gpt2"])
def test_hub_ids_pass_unseen(model: str) -> None:
    check_model_folder(model)
    assert is_hub_id(model)
    assert model_digest(model) == model


@pytest.mark.parametrize("model", ["./org/name", "~/no-such-model", "/no/such/model", "a/b/c", ""])
def test_what_looks_like_a_path_must_exist(model: str) -> None:
    with pytest.raises(ModelError, match="does not exist"):
        check_model_folder(model)


def test_a_missing_run_is_not_taken_for_a_hub_id_that_is_out_of_reach(tmp_path, monkeypatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(model_folder, "fetch_config", lambda model: None)
    check_model_folder("runs/nothing")
    (tmp_path / "runs").mkdir()
    with pytest.raises(ModelError, match="'runs' has no model 'nothing'"):
        check_model_folder("runs/nothing")


def test_a_file_is_not_a_folder(folder: Path) -> None:
    with pytest.raises(ModelError, match="is a file"):
        check_model_folder(str(folder / "config.json"))


@pytest.mark.parametrize(
    ("name", "message"),
    [
        ("config.json", "no config.json"),
        ("tokenizer.json", "no tokenizer"),
        ("model.safetensors", "no safetensors weights"),
    ],
)
def test_a_missing_file_is_named(folder: Path, name: str, message: str) -> None:
    (folder / name).unlink()
    with pytest.raises(ModelError, match=message):
        check_model_folder(str(folder))


def test_pickled_weights_are_refused_with_the_conversion(folder: Path) -> None:
    (folder / "model.safetensors").rename(folder / "pytorch_model.bin")
    with pytest.raises(ModelError, match=r"only pytorch_model.bin.*save_pretrained"):
        check_model_folder(str(folder))


@pytest.mark.parametrize("content", [b"", b"version https://git-lfs.github.com/spec/v1", safetensors()[:-1]])
def test_damaged_weights_are_found_before_any_engine_starts(folder: Path, content: bytes) -> None:
    (folder / "model.safetensors").write_bytes(content)
    with pytest.raises(ModelError, match="corrupt or truncated"):
        check_model_folder(str(folder))


def renamed_weights(model: str, folder: Path, change: Callable[[str], str]) -> Path:
    """A copy of a model whose weights have other names."""
    copy = folder / "renamed"
    shutil.copytree(model, copy)
    weights = {change(name): tensor for name, tensor in load_file(copy / "model.safetensors").items()}
    save_file(weights, copy / "model.safetensors", metadata={"format": "pt"})
    return copy


@pytest.mark.parametrize("wrapper", ["_orig_mod.", "module."])
def test_a_model_that_was_saved_while_wrapped_is_refused_before_anything_starts(
    tiny_model: str, tmp_path: Path, wrapper: str
) -> None:
    copy = renamed_weights(tiny_model, tmp_path, lambda name: f"{wrapper}{name}")
    with pytest.raises(ModelError, match=f"comes from a compiled or wrapped model: it has {wrapper}"):
        check_model_folder(str(copy))


def test_no_weight_of_a_policy_is_a_random_number(tiny_model: str, tmp_path: Path) -> None:
    copy = str(renamed_weights(tiny_model, tmp_path, lambda name: name.replace("down_proj", "lower_proj")))
    check_model_folder(copy)  # which weights a model has is known when it is loaded
    with pytest.raises(ModelError, match=r"lack \d of its weights, such as model.layers.0.mlp.down_proj"):
        load_model(copy, "float32")
    engine = TransformersEngine(TransformersEngine.Config(device="cpu"))
    with pytest.raises(ModelError, match="would be randomly initialized"):
        engine.setup(copy)


def test_a_missing_shard_is_named(folder: Path) -> None:
    index = {"weight_map": {"w": "model.safetensors", "v": "model-2.safetensors"}}
    (folder / "model.safetensors.index.json").write_text(json.dumps(index))
    with pytest.raises(ModelError, match="lacks model-2.safetensors"):
        check_model_folder(str(folder))


def test_home_and_variables_are_expanded(folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HOME", str(folder.parent))
    monkeypatch.setenv("MODELS", str(folder.parent))
    assert resolve_model("~/model") == resolve_model("$MODELS/model") == str(folder)
    check_model_folder("$MODELS/model")
    assert resolve_model("org/name") == "org/name"


def test_a_folders_path_is_absolute_wherever_a_worker_works(
    folder: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A relative one would name a model of the hub where the worker's folder is another."""
    monkeypatch.chdir(folder.parent)
    assert resolve_model("model") == resolve_model("./model") == str(folder)


def test_a_flipped_bit_is_found_where_the_file_is_read_again(folder: Path) -> None:
    write_checksums(folder)
    check_model_folder(str(folder))
    weights = folder / "model.safetensors"
    stat, content = weights.stat(), bytearray(weights.read_bytes())
    content[-1] ^= 1
    weights.write_bytes(content)
    os.utime(weights, ns=(stat.st_atime_ns, stat.st_mtime_ns))  # as a disk leaves it
    assert damaged_files(folder) == []
    assert damaged_files(folder, remembered=False) == ["model.safetensors"]


def test_digest_is_content_not_place(folder: Path) -> None:
    before = model_digest(str(folder))
    (folder / "README.md").write_text("notes do not count")
    moved = folder.rename(folder.parent / "moved")
    assert model_digest(str(moved)) == before


@pytest.mark.parametrize(
    "name", ["config.json", "model.safetensors", "tokenizer.json", "chat_template.jinja"]
)
def test_digest_notices_a_change_of(folder: Path, name: str) -> None:
    before = model_digest(str(folder))
    (folder / name).write_bytes(b"other")
    assert model_digest(str(folder)) != before


def test_digest_reads_an_unchanged_file_once(folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    before = model_digest(str(folder))
    monkeypatch.setattr(model_folder.hashlib, "file_digest", None)  # a second read would fail
    assert model_digest(str(folder)) == before


def test_a_damaged_or_unwritable_cache_costs_only_time(
    folder: Path, private_cache: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    before = model_digest(str(folder))
    cache = private_cache / "rayflow" / "digests.json"
    assert [p.name for p in cache.parent.iterdir()] == ["digests.json"]  # no temporary file is left
    cache.write_text("{cut")
    assert model_digest(str(folder)) == before
    monkeypatch.setenv("XDG_CACHE_HOME", str(folder / "config.json"))
    assert model_digest(str(folder)) == before


def test_digest_of_nothing_is_an_error(tmp_path: Path) -> None:
    with pytest.raises(ModelError, match="does not exist"):
        model_digest(str(tmp_path / "none"))


@pytest.fixture(autouse=True)
def cache(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """An empty cache of the hub's client, and nothing remembered of what was asked."""
    monkeypatch.setenv("HF_HUB_CACHE", str(tmp_path))
    monkeypatch.setattr("huggingface_hub.constants.HF_HUB_CACHE", str(tmp_path))
    model_folder.fetch_config.cache_clear()
    model_folder._adapter_beside_config.cache_clear()
    return tmp_path


def known(cache: Path, name: str, revision: str, commit: str) -> None:
    """Write down, as the hub's client does, which commit a revision is, and what the configuration was then."""
    folder = cache / f"models--{name.replace('/', '--')}"
    for path, text in (
        (folder / "refs" / revision, commit),
        (folder / "snapshots" / commit / "config.json", "{}"),
    ):
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)


def test_an_id_may_name_a_revision() -> None:
    assert is_hub_id("org/name@v1.0") and is_hub_id(f"org/name@{COMMIT}") and is_hub_id("gpt2")
    assert not is_hub_id("/models/org@name")


def test_the_identity_is_the_commit_of_the_revision(cache: Path) -> None:
    known(cache, "org/name", "main", COMMIT)
    known(cache, "org/name", "v1", OTHER)
    assert model_digest("org/name") == f"org/name@{COMMIT}"
    assert model_digest("org/name@v1") == f"org/name@{OTHER}"
    assert model_digest(f"org/name@{COMMIT}") == model_digest("org/name")
    assert model_digest("org/unreachable") == "org/unreachable"  # the tests are offline


def test_the_hub_is_asked_before_the_cache_is_believed(cache: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Workers load what the hub has, not what was there when this machine last looked."""
    asked: list[tuple[str, str, str]] = []

    def download(model: str, name: str, revision: str) -> str:
        asked.append((model, name, revision))
        return str(cache / "snapshots" / OTHER / name)

    known(cache, "org/name", "main", COMMIT)
    monkeypatch.setattr("huggingface_hub.hf_hub_download", download)
    assert [model_digest("org/name") for _ in range(2)] == [f"org/name@{OTHER}"] * 2
    assert asked == [("org/name", "config.json", "main")]


def test_loaders_get_the_folder_of_the_revision(cache: Path, tiny_model: str) -> None:
    known(cache, "org/name", "v1", COMMIT)
    folder = cache / "models--org--name" / "snapshots" / COMMIT
    shutil.copytree(tiny_model, folder, dirs_exist_ok=True)
    assert loadable("org/name@v1") == loadable(f"org/name@{COMMIT}") == str(folder)
    assert loadable("org/name") == "org/name"  # whoever takes it asks for main
    assert len(load_tokenizer("org/name@v1")) == len(load_tokenizer(tiny_model))
    with pytest.raises(ModelError, match="'org/name@v2' cannot be downloaded"):
        loadable("org/name@v2")


def test_a_revisions_weights_are_not_downloaded_for_its_tokenizer_and_configuration(
    cache: Path, tiny_model: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    def download(_: str, revision: str, ignore_patterns: list[str]) -> str:
        (cache / revision).mkdir(exist_ok=True)
        for path in Path(tiny_model).iterdir():
            if not any(fnmatch(path.name, pattern) for pattern in ignore_patterns):
                shutil.copy(path, cache / revision)
        return str(cache / revision)

    monkeypatch.setattr("huggingface_hub.snapshot_download", download)
    assert load_tokenizer("org/name@v1").chat_template
    assert model_folder.read_config("org/name@v1").model_type == "llama"
    assert not list(cache.rglob("*.safetensors"))
    assert Path(loadable("org/name@v1"), "model.safetensors").is_file()


@pytest.mark.parametrize(
    ("on_hub", "base"),
    [
        (None, "org/base"),
        ({"adapter_config.json"}, "org/base"),
        ({"adapter_config.json", "model.safetensors.index.json"}, None),
    ],
    ids=["offline", "adapter", "merged"],
)
def test_an_adapter_on_the_hub_may_have_a_config_json(
    on_hub: set[str] | None, base: str | None, cache: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    known(cache, "org/lora", "main", COMMIT)
    settings = cache / "models--org--lora" / "snapshots" / COMMIT / "adapter_config.json"
    settings.write_text(json.dumps({"base_model_name_or_path": "org/base"}))
    if on_hub is not None:
        monkeypatch.setattr("huggingface_hub.file_exists", lambda _, name, revision: name in on_hub)
    assert base_of("org/lora") == base


def test_whoever_reads_the_weights_gets_a_folder_of_any_id(cache: Path, tiny_model: str) -> None:
    known(cache, "org/name", "main", COMMIT)
    folder = cache / "models--org--name" / "snapshots" / COMMIT
    assert fetched("org/name") == str(folder) and fetched(tiny_model) == tiny_model
    assert file_of("org/name", "config.json") == folder / "config.json"
    assert (
        file_of("org/name", "processor_config.json") is file_of(tiny_model, "processor_config.json") is None
    )
    with pytest.raises(ModelError, match="'org/other' cannot be downloaded"):
        fetched("org/other")


@pytest.mark.parametrize(
    ("error", "said"),
    [
        (
            errors.RepositoryNotFoundError,
            "'org/name@v1' is not a local directory, and the Hub has no such model",
        ),
        (errors.GatedRepoError, "gated model: request access"),
        (errors.RevisionNotFoundError, "'org/name' has no revision 'v1'"),
        (errors.RemoteEntryNotFoundError, "has no config.json on the Hub"),
    ],
)
def test_what_the_hub_refuses_is_a_sentence_before_anything_starts(
    error: type[Exception], said: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(*_: object, **__: object) -> None:
        response = Response()
        response.request = Request("GET", "https://hub/").prepare()
        raise error("no", response=response)

    monkeypatch.setattr("huggingface_hub.hf_hub_download", refuse)
    with pytest.raises(ModelError, match=said):
        check_model_folder("org/name@v1")


def test_the_fake_engines_model_is_not_looked_up_on_the_hub(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("huggingface_hub.hf_hub_download", lambda *_, **__: pytest.fail("the Hub was asked"))
    model_folder.fetch_config.cache_clear()
    check_model_folder("fake")
    assert model_digest("fake") == "fake"


def test_without_a_network_the_workers_decide() -> None:
    check_model_folder("org/somewhere")
    assert model_folder.fetch_config("org/somewhere") is None


def test_a_hub_that_cannot_be_reached_is_told_once_and_not_at_each_try(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    def retrying(*_: object, **__: object) -> None:
        logging.getLogger("huggingface_hub.utils._http").warning("Retrying in 1s [Retry 1/5].")
        raise errors.LocalEntryNotFoundError("no network")

    model_folder.fetch_config.cache_clear()
    monkeypatch.setattr("huggingface_hub.hf_hub_download", retrying)
    assert model_folder.fetch_config("org/unreachable") is None and not caplog.records


def test_chat_templates_are_found_wherever_a_model_has_them(folder: Path) -> None:
    assert chat_template(str(folder)) is None  # whose tokenizer says nothing of itself
    settings = folder / "tokenizer_config.json"
    settings.write_text("{}")
    assert chat_template(str(folder)) == ""
    settings.write_text(json.dumps({"chat_template": "{{ a }}"}))
    assert chat_template(str(folder)) == "{{ a }}"
    settings.write_text(json.dumps({"chat_template": [{"name": "default", "template": "{{ b }}"}]}))
    (folder / "chat_template.jinja").write_text("{{ c }}")
    (folder / "additional_chat_templates").mkdir()
    (folder / "additional_chat_templates" / "tools.jinja").write_text("{{ d }}")
    assert sorted(chat_template(str(folder)).split("\n")) == ["{{ b }}", "{{ c }}", "{{ d }}"]


def test_a_hub_id_has_the_chat_template_of_its_files(tiny_model, monkeypatch) -> None:
    def download(name, file, revision=None):
        if not (path := Path(tiny_model, file)).exists():
            raise huggingface_hub.errors.LocalEntryNotFoundError(file)
        return path

    monkeypatch.setattr(huggingface_hub, "hf_hub_download", download)
    assert chat_template("some/model") == chat_template(tiny_model) != ""
