"""The pip requirements of a submitted job, as the `pip` field of Ray's runtime environment.

Local wheels and source archives travel with the job. Ray installs the requirements on every node that the job uses.

Ray first copies its virtual environment, once for each node and set of requirements. The job runs in that copy, so
`--python` has no effect. A class in `kind: module:Class` must also be importable on the submitting machine, because
it validates its own settings. A `function` need not be.
"""

from __future__ import annotations

import hashlib
import os
import re
import shutil
from collections.abc import Iterator, Sequence
from pathlib import Path

from packaging.requirements import InvalidRequirement, Requirement

from rayflow.errors import ConfigError
from rayflow.redaction import hide

WHEELS = "rayflow-wheels"
MAX_ARCHIVE_BYTES = 200 << 20
_WORKING_DIR = "${RAY_RUNTIME_ENV_CREATE_WORKING_DIR}"
"""Ray sets it while pip runs."""
_ARCHIVES = (".whl", ".tar.gz", ".zip")
_OPTION = re.compile(r"(--[\w-]+|-\w)[\s=]*(.*)")
_AFTER_TARGET = re.compile(r"(\[[\w,. -]*\])?(\s*;.*|\s+--.*)?$")
"""Extras, an environment marker, and options such as --hash."""
_VARIABLE = re.compile(r"\$\{\w+\}")


def pack_requirements(given: Sequence[str], directory: Path) -> list[str]:
    """The lines of a requirements file for the cluster. The local files that they name are copied into `directory`.

    Args:
        given: requirements as pip takes them, paths of wheels and source archives, and paths of requirements files.
        directory: the job's.

    Raises:
        ConfigError: a requirement is malformed, holds a password, or names something that cannot be sent.
    """
    lines: list[str] = []
    for each in given:
        is_file = each.endswith((".txt", ".in")) and "://" not in each and not each.startswith("-")
        lines += _lines(f"-r {each}" if is_file else each.strip(), Path(), "--pip", directory, ())
    return list(dict.fromkeys(lines))


def _lines(line: str, base: Path, where: str, directory: Path, open_files: tuple[Path, ...]) -> Iterator[str]:
    # The job server shows the requirements to everyone who may list jobs.
    if hide(checked := re.sub(r"[^/\s]*\$\{\w+\}[^/\s]*@", "", line)) != checked:
        raise ConfigError(
            f"{where}: '{line}' holds a secret. Write ${{NAME}} in its place, and set that variable on the "
            "cluster's nodes."
        )
    option = _OPTION.fullmatch(line)
    if option is None:
        yield _requirement(line, base, where, directory)
    elif "://" in option[2] or _VARIABLE.search(option[2]):
        yield line
    elif option[1] in ("-r", "--requirement"):
        path = _existing(option[2], base, where)
        if path not in open_files:
            for number, inner in _read(path):
                yield from _lines(
                    inner, path.parent, f"{path}, line {number}", directory, (*open_files, path)
                )
    elif option[1] in ("-c", "--constraint"):
        yield f"-c {_sent(_existing(option[2], base, where), directory)}"
    elif option[1] in ("-e", "--editable", "-f", "--find-links"):
        raise _needs_wheel(line, where)
    else:
        yield line


def _requirement(line: str, base: Path, where: str, directory: Path) -> str:
    target = _AFTER_TARGET.sub("", line, count=1)
    rest = line[len(target) :]
    if local := re.fullmatch(r"(?:[\w.-]+\s*@\s*)?file://(.*)", target):
        target = local[1]
    if "://" in target:
        return line
    if target.endswith(_ARCHIVES):
        return _sent(_existing(target, base, where), directory) + rest
    if target.startswith((".", "/", "~")) or "/" in target:
        raise _needs_wheel(line, where)
    try:
        Requirement(re.split(r"\s+--", line)[0])
    except InvalidRequirement as error:
        raise ConfigError(f"{where}: '{line}' is not a requirement: {str(error).splitlines()[0]}") from None
    return line


def _needs_wheel(line: str, where: str) -> ConfigError:
    return ConfigError(
        f"{where}: '{line}' is a local directory, which pip on the cluster cannot see. Name wheels instead; "
        "`pip wheel --no-deps DIRECTORY` builds one."
    )


def _existing(text: str, base: Path, where: str) -> Path:
    """pip reads a nested file from its parent's directory, and a wheel from the working directory."""
    for start in (base, Path()):
        if (path := start / os.path.expanduser(text)).is_file():
            return path.resolve()
    raise ConfigError(f"{where}: the file '{text}' does not exist.")


def _read(path: Path) -> Iterator[tuple[int, str]]:
    """The logical lines of a requirements file, with the numbers at which they end."""
    raw = path.read_bytes()
    try:
        text = raw.decode("utf-16" if raw[:2] in (b"\xff\xfe", b"\xfe\xff") else "utf-8-sig")
    except UnicodeDecodeError:
        raise ConfigError(f"--pip: {path} is not a text file.") from None
    begun = ""
    for number, line in enumerate([*text.splitlines(), ""], 1):
        begun += re.sub(r"(^|\s)#.*", "", line).rstrip()
        if begun.endswith("\\"):
            begun = begun[:-1]
            continue
        if begun.strip():
            yield number, begun.strip()
        begun = ""


def _sent(path: Path, directory: Path) -> str:
    """Ray caches an environment by the text of its requirements, so a file's path there has the hash of its content."""
    if path.stat().st_size > MAX_ARCHIVE_BYTES:
        raise ConfigError(
            f"--pip: {path} is larger than {MAX_ARCHIVE_BYTES >> 20} MiB. Install it in the image."
        )
    with path.open("rb") as file:
        name = f"{WHEELS}/{hashlib.file_digest(file, 'sha256').hexdigest()[:16]}/{path.name}"
    (directory / name).parent.mkdir(parents=True, exist_ok=True)
    shutil.copy(path, directory / name)
    return f"{_WORKING_DIR}/{name}"
