"""One commit to a repository of the Hub, which is private unless the user says otherwise, and holds no secret."""

from __future__ import annotations

from collections.abc import Iterator
from fnmatch import fnmatchcase
from typing import Any

import pyarrow.parquet as pq

from rayflow import __version__
from rayflow.core.events import inform, warn
from rayflow.core.formatting import count, memory
from rayflow.errors import ConfigError, DataError, MissingPackageError, RayflowError
from rayflow.publish.contents import Contents, Wishes, contents_of
from rayflow.redaction import hide, secrets_of_environment
from rayflow.report.data_set import CARD
from rayflow.storage.paths import Place, scratch

_REPLACED = {
    "model": (
        "model*.safetensors*",
        "adapter_*",
        "config.json",
        "generation_config.json",
        "chat_template.*",
        "Modelfile",
    ),
    "dataset": ("data/train-*",),
}
"""Files of an earlier publication that loaders would read beside the new ones."""


def publish(
    folder: Place, repo: str | None, wishes: Wishes, public: bool = False, dry_run: bool = False
) -> None:
    """Publish what a job has made; the arguments are those of `rayflow publish`.

    Raises:
        RayflowError: nothing was committed; it says why.
    """
    try:
        from huggingface_hub import HfApi, get_token
    except ImportError:
        raise MissingPackageError.of("huggingface_hub", "To publish", "train") from None
    token = get_token() or ""
    if not token and not dry_run:
        raise ConfigError(
            "There is no Hub token: set HF_TOKEN to a token with write access, or run `hf auth login`."
        )
    with scratch() as own:
        contents = contents_of(folder, wishes, own)
        repo = repo or contents.name
        _refuse_secrets(contents, ({"the Hub's token": token} if token else {}) | secrets_of_environment())
        size = memory(sum(path.stat().st_size for path in contents.files.values()))
        told = f"{count(len(contents.files), 'file')} ({size}) and a card"
        inform(f"{told} -> {'public' if public else 'private'} {contents.kind} {repo}")
        for warning in contents.warnings:
            warn(warning, "Warning:")
        if not contents.header.get("license"):
            warn("give one with --license.", "The card names no licence:")
        if dry_run:
            inform("\n".join([*contents.files, "", contents.card(repo)]))
            return
        try:
            url = _commit(HfApi(token=token), contents, repo, public)
        except RayflowError:
            raise
        except Exception as error:  # those of the Hub's client, and of whichever HTTP library it has
            raise RayflowError(f"{repo} was not published: {hide(_cause(error), token)}") from None
    inform(url, "Published:")


def _commit(api: Any, contents: Contents, repo: str, public: bool) -> str:
    from huggingface_hub import CommitOperationAdd, CommitOperationDelete

    kind = {"repo_type": contents.kind}
    url = api.create_repo(repo, private=not public, exist_ok=True, **kind)
    repo = url.repo_id
    before = api.repo_info(repo, **kind)
    if not before.private and not public:
        raise ConfigError(f"{repo} exists and is public. Pass --public, or name another repository.")
    if before.private and public:  # its history would be shown too
        raise ConfigError(f"{repo} exists and is private. Make it public on the Hub, or omit --public.")
    others = {file.rfilename for file in before.siblings or ()} - contents.files.keys()
    stale = [
        name for name in sorted(others) if any(fnmatchcase(name, each) for each in _REPLACED[contents.kind])
    ]
    changes = [
        *(CommitOperationDelete(name) for name in stale),
        *(CommitOperationAdd(name, path) for name, path in contents.files.items()),
        CommitOperationAdd(CARD, contents.card(repo).encode()),
    ]
    message = f"Publish {contents.name} with rayflow {__version__}"
    api.create_commit(repo, changes, commit_message=message, parent_commit=before.sha, **kind)
    return str(url)


def _cause(error: Exception) -> str:
    status = getattr(getattr(error, "response", None), "status_code", None)
    if status in (401, 403):
        return "the Hub rejects the token. It must be valid and have write access to that account or organization."
    if status == 412:
        return "the repository changed during the upload. Review the change, and publish again."
    return " ".join(str(error).split()) or type(error).__name__


def _refuse_secrets(contents: Contents, secrets: dict[str, str]) -> None:
    """Prompts come from logs and tickets, into which people paste keys."""
    for where, text in _texts(contents):
        if name := next((name for name, secret in secrets.items() if secret in text), None):
            raise DataError(
                f"Nothing was published: {where} contains the value of {name}. Remove it at its source."
            )


def _texts(contents: Contents) -> Iterator[tuple[str, str]]:
    yield "the card", contents.card("")
    for name, path in contents.files.items():
        if path.suffix == ".parquet":
            with pq.ParquetFile(path) as file:
                for batch in file.iter_batches(batch_size=1024):
                    yield from ((f"the pair {row['pair_id']}", str(row)) for row in batch.to_pylist())
        elif path.suffix != ".safetensors":
            yield name, path.read_text(encoding="utf-8", errors="replace")
