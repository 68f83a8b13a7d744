"""Settings mean what was typed, alike in a file, in `--set` and from Python; and a file has limits."""

from __future__ import annotations

from pathlib import Path

import pytest
import yaml

from rayflow.cluster.package import pack
from rayflow.config import RunConfig, load_config, override
from rayflow.config.interpret import interpret
from rayflow.config.load import as_overrides, load_options, overridden, plain, read_settings
from rayflow.errors import ConfigError
from rayflow.migrate.defaults import kept_settings
from rayflow.pipeline.run_dir import store_config
from rayflow.plans.evaluation import evaluation_config
from rayflow.results.stored_config import keep_defaults, stored_config
from tests.test_config import MINIMAL, file  # noqa: F401


@pytest.fixture(autouse=True)
def variables(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setenv("DISK", "/disk")
    monkeypatch.setenv("BLANK", "")
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.delenv("UNSET", raising=False)
    monkeypatch.chdir(tmp_path)


def at(config: RunConfig, key: str):
    value = config.model_dump(mode="json")
    for name in key.split("."):
        value = value[name]
    return value


def layer(tmp_path: Path, key: str, typed: str) -> str:
    *parents, last = key.split(".")
    lines = [f"{' ' * depth}{name}:" for depth, name in enumerate(parents)]
    (tmp_path / "layer.yaml").write_text("\n".join([*lines, f"{' ' * len(parents)}{last}: {typed}"]))
    return "@~/layer.yaml"


@pytest.mark.parametrize(
    ("key", "typed", "meant"),
    [
        ("runs_dir", "$DISK/runs", "/disk/runs"),
        ("runs_dir", "s3://bucket${DISK}/runs", "s3://bucket/disk/runs"),
        ("runs_dir", "${UNSET:-/tmp}/runs", "/tmp/runs"),
        ("prompts.train.path", "${DISK}/p.jsonl", "/disk/p.jsonl"),
        ("sample.stop", r"\n\nUser", ["\n\nUser"]),
        ("sample.stop", r"\\n", [r"\n"]),
        ("sample.stop", r"\newpage", [r"\newpage"]),
        ("sample.stop", "no", ["no"]),
        ("chat.system", r"Be brief.\nUse \boxed and \text.", "Be brief.\nUse \\boxed and \\text."),
        ("chat.template_kwargs.enable_thinking", "false", False),
        ("chat.template_kwargs.enable_thinking", "off", False),
        ("rounds.resample", "no", False),
        ("name", "2026-01-31", "2026-01-31"),
        ("prompts.train.revision", "1.10", "1.10"),
        ("prompts.train.revision", "123e456", "123e456"),
        ("prompts.train.config", "no", "no"),
        ("train.learning_rate", "1e-5", 1e-5),
    ],
)
def test_a_setting_means_the_same_everywhere(file: Path, tmp_path: Path, key, typed, meant) -> None:  # noqa: F811
    from_python = plain(MINIMAL)
    block = from_python
    for name in key.split(".")[:-1]:
        block = block.setdefault(name, {})
    block[key.rpartition(".")[2]] = typed
    configs = [
        load_config(file, [f"{key}={typed}"]),
        load_config(file, [layer(tmp_path, key, typed)]),
        load_config(file, [layer(tmp_path, key, f"'{typed}'")]),
        load_config(file, as_overrides({key: typed})),
        load_options(from_python, None, RunConfig, "The configuration"),
    ]
    assert [at(config, key) for config in configs] == [meant] * 5


@pytest.mark.parametrize(
    ("key", "typed", "meant"),
    [
        ("sample.max_tokens", "1e3", 1000),
        ("sample.engine.extra.epsilon", "1e-5", 1e-5),
        ("sample.engine.extra.enable_prefix_caching", '"false"', False),
        ("sample.stop", r'"\\n"', [r"\n"]),
        ("sample.stop", r"['\n', 1]", ["\n", "1"]),
        ("chat.system", "None", None),
    ],
)
def test_spelling_counts_in_a_file_and_in_set(file: Path, tmp_path: Path, key, typed, meant) -> None:  # noqa: F811
    for given in (f"{key}={typed}", layer(tmp_path, key, typed)):
        assert at(load_config(file, [given]), key) == meant


@pytest.mark.parametrize("text", ["Rules: be brief # really", "###", "Q:", "{question}", "a\nb"])
def test_set_takes_a_text_as_it_is(file: Path, text: str) -> None:  # noqa: F811
    config = load_config(file, [f"chat.system={text}", f"sample.stop={text}"])
    assert (config.chat.system, config.sample.stop) == (text, (text,))


@pytest.mark.parametrize(("name", "state"), [("UNSET", "not set"), ("BLANK", "empty")])
def test_a_variable_without_a_value_is_an_error(file: Path, name: str, state: str) -> None:  # noqa: F811
    with pytest.raises(ConfigError, match=f"runs_dir: .* {name}, which is {state}"):
        load_config(file, [f"runs_dir=${name}/runs"])


def test_other_paths_are_expanded_and_other_dollars_are_not(file: Path, tmp_path: Path) -> None:  # noqa: F811
    (tmp_path / "in$UNSET.jsonl").touch()
    (tmp_path / "child.yaml").write_text("extends: ~/run.yaml\nprompts: {train: {path: in$UNSET.jsonl}}")
    assert load_config("$HOME/child.yaml").prompts.train.path == "in$UNSET.jsonl"
    kept = {"model": "$UNSET/m", "reward": {"kind": "m:Own", "path": "$UNSET"}, "chat": {"system": "$UNSET"}}
    assert interpret(kept) == kept
    paths = {"policy": "$DISK/a", "without": ["$DISK/b"], "overrides": [{"prompts.train.path": "$DISK/c"}]}
    assert interpret(paths) == yaml.safe_load(yaml.safe_dump(paths).replace("$DISK", "/disk"))


def test_a_stored_run_keeps_what_an_earlier_version_read(file: Path, tmp_path: Path) -> None:  # noqa: F811
    typed = {
        "sample.stop": [r"\n"],
        "sample.engine.extra": {"x": "1e-5"},
        "chat.template_kwargs": {"a": "false"},
    }
    earlier = override(load_config(file), typed)
    for folder in (earlier.root, tmp_path / "$DISK" / "a"):
        folder.mkdir(parents=True)
        (folder / "config.yaml").write_text(earlier.to_yaml())
        opened = stored_config(folder, RunConfig)
        assert (opened.root, opened.sample, opened.chat) == (folder, earlier.sample, earlier.chat)
    settings = [r"sample.stop=\n", "sample.engine.extra.x=1e-5", "chat.template_kwargs.a='false'"]
    today = load_config(file, settings)
    assert today != earlier and keep_defaults(today) == earlier
    changed = load_config(file, ["sample.stop=END"])
    assert kept_settings(changed, read_settings(earlier.root / "config.yaml")).settings == {}


def test_a_path_goes_through_a_list_and_leaves_an_alias_alone() -> None:
    data = yaml.safe_load("members: [&one {weight: 1}, *one]")
    assert interpret(overridden(data, ["members.1.weight=2"])) == {"members": [{"weight": 1}, {"weight": 2}]}
    with pytest.raises(ConfigError, match="members.2.weight.*2 entries"):
        overridden(data, ["members.2.weight=2"])


def aliases(level: str) -> str:
    levels = [f"&a{i} {level.format(', '.join([f'*a{i - 1}'] * 9))}" for i in range(1, 10)]
    return f"[&a0 {{a: 1}}, {', '.join(levels)}]"


@pytest.mark.parametrize(
    ("value", "message"),
    [
        (aliases("[{}]"), "more than 50,000 keys and values"),
        (aliases("{{<<: [{}]}}"), "more than 50,000 keys and values"),
        (f"[&a {'x' * 10_000}{', *a' * 500}]", "4 MiB of text"),
        ("&a [*a]", "contains itself"),
        ("[" * 200 + "]" * 200, "more than 64 levels"),
        (f"[&a0 1, {', '.join(f'&a{i + 1} [*a{i}]' for i in range(99))}]", "more than 64 levels"),
    ],
    ids=["aliases", "merges", "text", "cycle", "depth", "depth by aliases"],
)
def test_yaml_past_a_limit_is_refused(file: Path, tmp_path: Path, value: str, message: str) -> None:  # noqa: F811
    for given in (f"seed={value}", layer(tmp_path, "seed", value)):
        with pytest.raises(ConfigError, match=message):
            load_config(file, [given])


def test_settings_from_python_that_contain_themselves_are_refused() -> None:
    settings: dict = {}
    settings["train"] = settings
    with pytest.raises(ConfigError, match="contain themselves"):
        plain(settings)


def test_a_run_that_was_stored_with_a_secret_opens_and_takes_no_other(file: Path, tmp_path: Path) -> None:  # noqa: F811
    settings = load_config(file).model_dump(mode="json")
    settings["sample"]["engine"]["extra"] = {"api_key": "dummy-key-123456"}
    (tmp_path / "old").mkdir()
    (tmp_path / "old" / "config.yaml").write_text(yaml.safe_dump(settings))
    assert override(stored_config(tmp_path / "old", RunConfig), {"seed": 1}).seed == 1
    with pytest.raises(ConfigError, match="hf_token: is a secret"):
        stored_config(tmp_path / "old", RunConfig, ["sample.engine.extra.hf_token=dummy-token-123456"])


def test_resolved_settings_are_not_interpreted_again(file: Path, tmp_path: Path) -> None:  # noqa: F811
    (tmp_path / "p.jsonl").write_text('{"prompt": "a"}\n')
    settings = [
        r"chat.system=In JSON, write a line break as \\n.",
        "sample.stop=['None']",
        "sample.engine.extra.revision='12e4567'",
        "prompts.evaluation.path=p.jsonl",
        "reward.function=rayflow.rewards.sentiment:compound",
        "runs_dir=~/runs",
    ]
    config = load_config(file, settings)
    assert config.chat.system == r"In JSON, write a line break as \n."
    config.root.mkdir(parents=True)
    store_config(config)
    (tmp_path / "sent").mkdir()
    pack(config, tmp_path / "sent")
    for again in (
        load_config(config.root / "config.yaml"),
        load_config(tmp_path / "sent" / "config.yaml"),
        evaluation_config(config.root, []),
    ):
        assert (again.chat, again.sample.stop) == (config.chat, ("None",))
        assert again.sample.engine.extra == {"revision": "12e4567"}
