"""Defaults that were wrong. A stored job loses them, and its finished stages get today's fingerprints."""

from __future__ import annotations

import re
from collections.abc import Callable
from functools import cache
from typing import Any

from rayflow.migrate.directory import Directory
from rayflow.migrate.settings import respelled

Block = dict[str, Any]

_PROSE_GUARDS = {"min_words": 10, "max_repetition": 0.3, "max_copied": 0.5, "min_topic_words": 1}
_CONCLUSIVE = ("math", "exact", "choice", "code", "json_schema", "tool_call")


def began_before(run: Directory, release: str) -> bool:
    """Whether an earlier release started a run."""

    def numbers(version: str) -> list[int]:
        return [int(each) for each in re.findall(r"\d+", version)]

    return numbers(run.json("run.json").get("version", release)) < numbers(release)


def each_block(value: Any, change: Callable[[Block], Block]) -> Any:
    """JSON values with `change` applied to every mapping in them."""
    if isinstance(value, list):
        return [each_block(each, change) for each in value]
    if isinstance(value, dict):
        return change({key: each_block(each, change) for key, each in value.items()})
    return value


def corrected(value: Any, directory: Directory) -> Any:
    """Stored settings, or a stage's identity, with today's spellings and rewards."""

    def correct(block: Block) -> Block:
        if block.get("kind") == "classifier" and "dtype" in block:
            return block | {"input_format": block.get("input_format", "auto")}
        if block.get("kind") in _CONCLUSIVE and block.get("guards") and _had_prose_guards(directory):
            guards = block["guards"]
            wrong = [name for name, default in _PROSE_GUARDS.items() if guards.get(name) == default]
            off = [name for name in wrong if not (name == "min_topic_words" and guards.get("topic_column"))]
            return block | {"guards": guards | dict.fromkeys(off)}
        return block

    return each_block(respelled(value), correct)


def _had_prose_guards(directory: Directory) -> bool:
    """Before 0.4.0, verifiers had the default guards of prose. A later job has such a threshold only on request."""
    job = Directory(directory.job)
    if attempts := job.glob(
        "attempts/*/config.yaml"
    ):  # a table records no version, but 0.4.0 added this setting
        return "drift" not in job.settings(attempts[0]).get("evaluate", {})
    return began_before(job, "0.4.0") or began_before(job.inner("round-1"), "0.4.0")


def correct_config(directory: Directory, name: str = "config.yaml") -> None:
    """Bring a stored configuration up to date. Sources of the first reader recorded no version of it."""

    def with_reader(block: Block) -> Block:
        is_source = {"path", "layout"} <= block.keys() and "split_rule" not in block
        return block | {"reader_version": block.get("reader_version", 1)} if is_source else block

    config = corrected(each_block(directory.settings(name), with_reader), directory)
    directory.write_settings(_with_unset_runner(config), name)


def _with_unset_runner(config: Block) -> Block:
    """The default was stored as "ray". A small job then had resident workers, which one process has replaced."""
    if config.get("compute", {}).get("runner") != "ray":
        return config
    return config | {"compute": config["compute"] | {"runner": None}}


def restamp(run: Directory, correct: Callable[[str, Block], Block]) -> None:
    """Correct the identities of a run's stages, and the fingerprints by which later stages name them.

    Args:
        run: its stages stay finished.
        correct: takes a stage's name and its stored identity, and returns the identity that today's plan gives it.
    """
    from rayflow.storage.artifact import fingerprint

    def stages(pattern: str) -> dict[str, Block]:
        paths = (path for path in run.glob(f"{pattern}/stage.json") if not path.startswith("."))
        identities = {path.removesuffix("/stage.json"): run.json(path).get("identity") for path in paths}
        return {folder: identity for folder, identity in identities.items() if identity}

    def name_of(folder: str) -> str:
        return folder.rpartition("/")[2].partition("-")[2]

    stored = stages("*")
    if all(correct(name_of(folder), identity) == identity for folder, identity in stored.items()):
        return
    for depth in range(2, 6):  # the stages of a search, of a retry, and of the comparison of rounds
        stored |= stages("/".join("*" * depth))
    folders = {fingerprint(identity): folder for folder, identity in stored.items()}

    def renamed(value: Any) -> Any:
        return (
            fingerprint(new_identity(folders[value]))
            if isinstance(value, str) and value in folders
            else value
        )

    @cache
    def new_identity(folder: str) -> Block:
        identity = correct(name_of(folder), stored[folder])
        return dict(each_block(identity, lambda block: {key: renamed(each) for key, each in block.items()}))

    for folder in stored:
        identity = new_identity(folder)
        run.write_json(f"{folder}/stage.json", run.json(f"{folder}/stage.json") | {"identity": identity})
        if manifest := run.json(f"{folder}/manifest.json"):
            manifest |= {"identity": identity, "fingerprint": fingerprint(identity)}
            run.write_json(f"{folder}/manifest.json", manifest)


def correct_study_results(study: Directory) -> None:
    """A row's result repeats the identities of its runs, which have been restamped before."""
    if not (results := study.glob("rows/*/seed-*.json")):
        return
    stored, manifests = (
        Directory(study.job),
        (path for path in study.changes if path.endswith("/manifest.json")),
    )
    renamed = {stored.json(path)["fingerprint"]: study.json(path)["fingerprint"] for path in manifests}
    for path in results:
        if before := study.json(path).get("identity"):
            identity = corrected(before, study)
            inputs = identity["train"]["inputs"]
            inputs |= {name: renamed[each] for name, each in inputs.items() if each in renamed}
            if identity != before:
                study.write_json(path, study.json(path) | {"identity": identity})
