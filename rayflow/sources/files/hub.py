"""Data sets of the Hugging Face Hub by their ids: which files are meant, and the commit that names them for ever.

What a data set's card says of its configurations and splits counts, and else the names of its files and folders. Of one
that only a script can build, the hub's own copy in Parquet is taken.

`datasets` cannot resolve the files instead: offline, it finds only what it has itself converted to Arrow.

A dataset is downloaded once, and its commit is part of the run's fingerprint. Offline, the cached copy is used.
"""

from __future__ import annotations

import contextlib
import glob
import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import cache
from pathlib import Path, PurePath
from typing import TYPE_CHECKING, Any

import yaml

from rayflow.errors import DataError, MissingPackageError
from rayflow.sources.files.directories import data_among, is_data
from rayflow.sources.files.patterns import matching_files
from rayflow.sources.files.splits import HUB_SPLITS, hub_split
from rayflow.sources.files.suffixes import FORMS, PACKED, form_of
from rayflow.storage.bounded_yaml import BoundedLoader
from rayflow.storage.bundled import provided

if TYPE_CHECKING:
    from rayflow.sources.options import PromptSource

_ID = re.compile(r"[\w.-]+/[\w.-]+")
_NO_ID = (*FORMS, *PACKED, ".yaml", ".yml")
"""A missing path that ends so is a file's, mistyped or looked for from elsewhere."""
_CARD, _CONVERTED = "README.md", "refs/convert/parquet"
_HEADER = re.compile(r"\s*---[ \t]*\n(.*?)\n---[ \t]*(\n|\Z)", re.DOTALL)


_WITHOUT_CARD = "Set another revision, or download the files and give their path."


class _CardLoader(BoundedLoader):
    """Cards of multilingual datasets list thousands of configurations."""

    max_nodes = 2_000_000
    max_characters = 32 << 20


def is_on_hub(path: str) -> bool:
    """Whether a path is a data set's id, "org/name": nothing of that name lies here."""
    return _ID.fullmatch(path) is not None and not path.endswith(_NO_ID) and not provided(Path(path)).exists()


@dataclass(frozen=True)
class HubData:
    """Files of a data set at one commit.

    Attributes:
        name: the data set's id.
        revision: as it was asked for.
        commit: what that means now, 40 hexadecimal digits.
        files: their paths in it.
    """

    name: str
    revision: str
    commit: str
    files: tuple[str, ...]

    @property
    def digest(self) -> str:
        """What stands for the content in a fingerprint."""
        return f"{self.name}@{self.commit}"

    def fetch(self) -> list[Path]:
        """The files on this machine, downloaded where they are not here yet.

        Raises:
            DataError: that is not possible.
        """
        folder = _folder(self.name, self.revision, self.commit, self.files)
        return [folder / file for file in self.files]


def hub_data(source: PromptSource) -> HubData:
    """What a source means whose path is an id.

    Raises:
        DataError: there is no such data set, revision, configuration or split, or several and none is named; or the hub
            cannot be reached.
    """
    return _data(source.path, source.revision, source.config, source.split)


@cache
def _data(name: str, given: str | None, config: str | None, split: str | None) -> HubData:
    revision = given or "main"
    commit, files = _listed(name, revision)
    configs = _configs(_card(name, revision, commit, files))
    if not configs and given is None and not any(form_of(file) for file in files):
        revision = _CONVERTED
        commit, files = _listed(name, revision)
    patterns = _patterns(name, configs, config, split)
    if patterns is None:
        found = _by_names(name, files, config, split)
    else:
        found = sorted({file for each in patterns for file in matching_files(files, each) if form_of(file)})
        if not found:
            raise DataError(f"'{name}' on the Hub lacks the files {', '.join(patterns)} that its card lists.")
    return HubData(name, revision, commit, tuple(found))


def _by_names(name: str, files: Sequence[str], config: str | None, split: str | None) -> list[str]:
    """The files of a configuration and a split, where no card says which these are."""
    paths = [PurePath(file) for file in files]
    folders = sorted({path.parts[0] for path in paths if len(path.parts) > 2})
    if config is not None:
        paths = [path for path in paths if config in path.parts[:-1]]
    elif len(folders) > 1:
        raise DataError(
            f"'{name}' on the Hub has several configurations: set 'config' to one of {', '.join(folders)}."
        )
    where = f"{name} on the Hub"
    data = list(filter(is_data, paths))
    if split and (own := hub_split(data, split)):
        return list(map(str, data_among(own, where, None, is_of_one=True)))
    if split in HUB_SPLITS:  # train/test.jsonl is no test split
        taken = {path for other in HUB_SPLITS for path in hub_split(data, other)}
        paths = [path for path in paths if path not in taken]
    return list(map(str, data_among(paths, where, split)))


def _patterns(
    name: str, configs: Mapping[str, Mapping[str, Any]], config: str | None, split: str | None
) -> list[str] | None:
    """Which files a card names for a configuration and a split; None where it names none."""
    if not configs:
        return None
    default = next((each for each, settings in configs.items() if settings.get("default")), None)
    chosen = config or default or ("default" if "default" in configs else None)
    chosen = chosen or (next(iter(configs)) if len(configs) == 1 else "")
    if chosen not in configs:
        raise DataError(
            f"'{name}' on the Hub has several configurations: set 'config' to one of {', '.join(configs)}."
        )
    try:
        splits = _splits(configs[chosen])
    except (KeyError, TypeError, AttributeError):
        raise DataError(
            f"The card of '{name}' on the Hub has malformed data_files for '{chosen}'. {_WITHOUT_CARD}"
        ) from None
    if not splits:
        return None
    if split is None and len(splits) > 1:
        raise DataError(f"'{name}' on the Hub has several splits: set 'split' to one of {', '.join(splits)}.")
    if split is not None and split not in splits:
        raise DataError(f"'{name}' on the Hub has no split '{split}': set it to one of {', '.join(splits)}.")
    return splits[split or next(iter(splits))]


def _splits(settings: Mapping[str, Any]) -> dict[str, list[str]]:
    """Patterns by split, in any of the forms that a card may have."""
    folder = f"{settings['data_dir'].strip('/')}/" if settings.get("data_dir") else ""
    given = settings.get("data_files") or ([f"{folder}**"] if folder else [])
    if isinstance(given, list) and all(isinstance(each, dict) for each in given):
        given = {each["split"]: each["path"] for each in given}
    by_split = given if isinstance(given, dict) else {"train": given}
    listed = {
        str(split): [paths] if isinstance(paths, str) else list(paths) for split, paths in by_split.items()
    }
    return {
        split: [path if path.startswith(folder) else folder + path for path in paths]
        for split, paths in listed.items()
        if paths
    }


def _configs(card: Mapping[str, Any]) -> dict[str, Mapping[str, Any]]:
    """What a card says of each configuration, by its name."""
    found = card.get("configs")
    listed: Iterable[Any] = found if isinstance(found, list) else ()
    return {
        str(each["config_name"]): each for each in listed if isinstance(each, dict) and "config_name" in each
    }


def _card(name: str, revision: str, commit: str, files: Sequence[str]) -> Mapping[str, Any]:
    """What stands above the text of a data set's card.

    Raises:
        DataError: it is not YAML, and seems to say which files belong to which split.
    """
    if _CARD not in files:
        return {}
    text = (_folder(name, revision, commit, (_CARD,)) / _CARD).read_text("utf-8-sig", errors="replace")
    if (header := _HEADER.match(text)) is None:
        return {}
    try:
        found = yaml.load(header[1], _CardLoader)  # noqa: S506, it is a safe loader
    except (yaml.YAMLError, ValueError) as error:
        if re.search(r"^configs\s*:", header[1], re.MULTILINE) is None:
            return {}
        raise DataError(
            f"The card of '{name}' on the Hub lists its splits in a YAML header that cannot be parsed "
            f"({' '.join(str(error).split())}). {_WITHOUT_CARD}"
        ) from None
    return found if isinstance(found, dict) else {}


def _unreachable() -> tuple[type[Exception], ...]:
    """What the Hub's client raises without a network. The errors of its HTTP library are no `OSError`."""
    from huggingface_hub.errors import HfHubHTTPError

    return (OSError, ValueError, *HfHubHTTPError.__bases__)


@cache
def _listed(name: str, revision: str) -> tuple[str, list[str]]:
    """The commit that a revision means now, and its files; where the hub cannot be reached, what is here of it."""
    try:
        from huggingface_hub import HfApi, errors, snapshot_download
    except ImportError:
        raise MissingPackageError.of(
            "huggingface_hub", f"Downloading the dataset '{name}'", "train"
        ) from None
    try:
        found = HfApi().dataset_info(name, revision=revision)
        return str(found.sha), [file.rfilename for file in found.siblings or ()]
    except errors.GatedRepoError:
        raise DataError(
            f"'{name}' is a gated dataset: request access on the Hub, and set HF_TOKEN."
        ) from None
    except errors.RepositoryNotFoundError:
        raise DataError(
            f"'{name}' is not a local file or directory, and the Hub has no such dataset, or it is private. "
            "Correct the path, or set HF_TOKEN."
        ) from None
    except errors.RevisionNotFoundError:
        raise DataError(f"'{name}' has no revision '{revision}' on the Hub.") from None
    except _unreachable() as error:  # no network, or none is wanted
        try:
            here: dict[str, Any] = {"repo_type": "dataset", "revision": revision, "local_files_only": True}
            # Without patterns a folder would be refused that has only some of the files.
            folder = Path(snapshot_download(name, allow_patterns=[], **here))
        except _unreachable():
            raise DataError(
                f"'{name}' is not a local file or directory, and looking it up on the Hub failed: {error}"
            ) from None
        return folder.name, [
            file.relative_to(folder).as_posix() for file in folder.rglob("*") if file.is_file()
        ]


@cache
def _folder(name: str, revision: str, commit: str, files: tuple[str, ...]) -> Path:
    """The folder of a commit, with these files in it; only what is missing is downloaded."""
    from huggingface_hub import snapshot_download

    def fetched(revision: str, **options: Any) -> Path:
        return Path(
            snapshot_download(
                name,
                repo_type="dataset",
                revision=revision,
                allow_patterns=list(map(glob.escape, files)),
                **options,
            )
        )

    with contextlib.suppress(OSError, ValueError):
        here = fetched(commit, local_files_only=True)
        if all((here / file).exists() for file in files):
            return here
    try:
        # By the name that was asked for, which is then known without a network too; unless it has moved on.
        named = fetched(revision)
        return named if named.name == commit else fetched(commit)
    except _unreachable() as error:
        raise DataError(f"'{name}' cannot be downloaded from the Hub: {error}") from error
