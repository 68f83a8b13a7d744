"""Files that a job needs besides its code and prompts: those of `--include`, and those that its code or settings name.

Each file keeps its path relative to the working directory, or to the module that reads it. On the cluster both are
the job's directory.

A file from elsewhere keeps only its file name. Hidden files in an included directory are skipped. In a package, only
the modules that the configuration names are searched for literal paths, although the entire package is sent. A
computed file name is not found. A directory, a file that looks like a secret, and a path outside the project get a
warning instead of being sent.
"""

from __future__ import annotations

import glob
import os
import re
import shlex
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from rayflow.cluster.path_expressions import named_paths
from rayflow.cluster.plugins import Plugins, text_settings
from rayflow.errors import ConfigError, DataError
from rayflow.redaction import names_a_secret

MAX_INCLUDED_BYTES = 200 << 20
MAX_FOUND_BYTES = 50 << 20
"""A larger file is sent only when the user asks for it."""
_SYSTEM = ("/bin", "/dev", "/etc", "/lib", "/proc", "/sbin", "/sys", "/usr")
_SECRET_FILE = re.compile(
    r"secrets|passwords|service.account|^(api.?)?keys?\.|\.(pem|key|p12|env)$", re.IGNORECASE
)
_NOT_FILES = frozenset({"name", "runs_dir", "path", "model", "baseline_model", "original_model"})
"""Settings that are no file, or whose files are sent or reported in another way."""
_COMMANDS = frozenset({"args", "deploy"})


@dataclass
class ExtraFiles:
    """What was found.

    Attributes:
        files: local files by their relative paths on the cluster.
        warnings: about files that the job may need and will not have.
    """

    files: dict[str, Path] = field(default_factory=dict)
    warnings: list[str] = field(default_factory=list)


def find_extra_files(
    settings: dict[str, Any],
    plugins: Plugins,
    include: Sequence[str],
    shared: Sequence[str],
    reserved: Sequence[str],
) -> ExtraFiles:
    """Collect them.

    Args:
        settings: the resolved configuration, as JSON values.
        plugins: the user's modules.
        include: files, directories and glob patterns.
        shared: directories that the cluster sees under the same path.
        reserved: names that the job's directory already has.

    Raises:
        ConfigError: an included path does not exist, or would take another file's place.
        DataError: the included files are too large.
    """
    search = _Search(plugins, [Path(each).expanduser().absolute() for each in (*shared, *_SYSTEM)], reserved)
    for pattern in include:
        search.include(pattern)
    for key, text in text_settings(settings):
        for word in [] if key in _NOT_FILES else _words(key, text):
            search.named(Path(word), Path.cwd(), f"The setting {key}")
    for module, root in plugins.entry_files():
        search.module(module, root)
    return ExtraFiles(search.found.files, list(dict.fromkeys(search.found.warnings)))


def _words(key: str, text: str) -> list[str]:
    words = [text]
    if key in _COMMANDS:
        with suppress(ValueError):
            words += shlex.split(text)
    return [
        word for word in words if word.isprintable() and word.strip("./") and ("/" in word or "." in word)
    ]


@dataclass
class _Search:
    plugins: Plugins
    shared: list[Path]
    reserved: Sequence[str]
    found: ExtraFiles = field(default_factory=ExtraFiles)
    size: int = 0

    def include(self, pattern: str) -> None:
        given = os.path.expanduser(pattern)
        paths = [given] if os.path.exists(given) else sorted(glob.glob(given, recursive=True))
        if not paths:
            raise ConfigError(f"--include {pattern}: no such file or directory.")
        roots = [Path.cwd(), *(source.parent for source in self.plugins.sources.values())]
        for path in (Path(os.path.abspath(each)) for each in paths):
            bases = dict.fromkeys(root for root in roots if path.is_relative_to(root)) or [path.parent]
            for file in _files_in(path):
                self.size += file.stat().st_size
                if self.size > MAX_INCLUDED_BYTES:
                    raise DataError(
                        f"--include {pattern}: the included files are larger than {MAX_INCLUDED_BYTES >> 20} "
                        "MiB. Put large files on storage that the cluster's nodes can read."
                    )
                for name in (file.relative_to(base).as_posix() for base in bases):
                    if self._is_taken(name, file):
                        raise ConfigError(
                            f"--include {pattern}: the job's directory has another '{name}' already. Rename "
                            f"{file}, or do not include it."
                        )
                    self.found.files[name] = file

    def module(self, module: Path, root: Path) -> None:
        directories = []
        for each in named_paths(module):
            if each.is_literal and not each.path.suffix:
                continue
            for base in [root] if each.path.is_absolute() else dict.fromkeys((root, Path.cwd())):
                path = Path(os.path.normpath(base / each.path))
                if not each.is_literal and os.path.isdir(path) and base in path.parents:
                    directories.append(path)
                elif each.path.is_relative_to(root) and not each.is_literal:
                    self.named(each.path.relative_to(root), root, module.name)
                else:
                    self.named(each.path, base, module.name)
        sent = [*self.found.files.values(), *self.plugins.sources.values()]
        for path in directories:
            if not any(path.is_relative_to(each) or each.is_relative_to(path) for each in sent):
                self._warn(module.name, path, f"If the job reads this directory: --include {path}")

    def named(self, written: Path, base: Path, who: str) -> None:
        """Add a file that code or a setting names, or say why it stays behind."""
        path = Path(os.path.normpath(base / os.path.expanduser(written)))
        if not os.path.isfile(path) or any(map(path.is_relative_to, self.plugins.sources.values())):
            return
        is_absolute = written.is_absolute() or written.parts[0] == "~"
        if is_absolute or not path.is_relative_to(base):
            if not is_absolute or not any(map(path.is_relative_to, self.shared)):
                self._warn(who, path, f"Every node must have it, or refer to it by a path inside {base}.")
            return
        name = path.relative_to(base).as_posix()
        if self.found.files.get(name) == path:
            return
        if self._is_taken(name, path):
            self._warn(who, path, f"The job's directory has another '{name}': rename the file.")
        elif _may_be_secret(name):
            self._warn(who, path, f"It may hold a secret. Use an environment variable, or --include {path}")
        elif path.stat().st_size > MAX_FOUND_BYTES:
            self._warn(
                who, path, f"It is larger than {MAX_FOUND_BYTES >> 20} MiB. To send it: --include {path}"
            )
        else:
            self.found.files[name] = path

    def _is_taken(self, name: str, file: Path) -> bool:
        top = name.partition("/")[0]
        is_other_module = any(
            source.name == top and source.parent / name != file for source in self.plugins.sources.values()
        )
        return top in self.reserved or is_other_module or self.found.files.get(name, file) != file

    def _warn(self, who: str, path: Path, advice: str) -> None:
        self.found.warnings.append(f"{who} names {path}, which is not sent. {advice}")


def _may_be_secret(name: str) -> bool:
    path = Path(name)
    is_hidden = any(part.startswith(".") for part in path.parts)
    return is_hidden or names_a_secret(path.stem) or _SECRET_FILE.search(path.name) is not None


def _files_in(path: Path) -> Iterator[Path]:
    """A file itself, or those of a directory that are not hidden; Ray would heed a .gitignore among them."""
    if not path.is_dir():
        yield path
        return
    for directory, inner, names in os.walk(path, followlinks=True):
        inner[:] = sorted(name for name in inner if name[0] != "." and name not in ("__pycache__", "venv"))
        files = (Path(directory, name) for name in sorted(names) if name[0] != ".")
        yield from filter(Path.is_file, files)
