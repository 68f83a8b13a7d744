"""A name in a bucket of S3, Google Cloud Storage or Azure, which reads like a `Path`.

It has those methods of `Path` that mean the same in a bucket, and none that a bucket lacks: no rename, no link, no
appending. What takes their place is in `paths`. A folder is there as long as something lies below its name, and an
object is always whole.
"""

from __future__ import annotations

import contextlib
import io
import re
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from fnmatch import fnmatchcase
from pathlib import Path, PurePosixPath
from typing import IO, Any, NamedTuple

from rayflow.errors import BucketError, ConfigError
from rayflow.redaction import hide
from rayflow.runtime.threads import ahead
from rayflow.storage.bucket.client import RefusedError, ask
from rayflow.storage.bucket.outage import ANSWERED

URL = re.compile(r"(s3|gs|az)://?(.*)", re.DOTALL)
"""With one slash too: that is what `Path` makes of it."""
WIDTH = 32
"""Small requests that are under way at a time."""
PART_BYTES = 16 << 20
LARGEST_COPY = 4 << 30
"""S3 copies 5 GB at most by itself."""

Version = dict[str, str]
"""What tells one writing of an object from the next: `e_tag`, and in Google's store `version`."""

FENCES: dict[str, Callable[[], None]] = {}
"""By a folder's URL: what this process calls before it changes anything there, and what raises if it must not."""


class Entry(NamedTuple):
    """An object, with the names of `os.stat`; `name` is its path below what was listed."""

    name: str
    st_size: int
    st_mtime: float
    e_tag: str

    @property
    def st_mtime_ns(self) -> int:
        """Stores tell seconds or milliseconds."""
        return int(self.st_mtime * 1e9)


@dataclass(frozen=True, order=True)
class Bucket:
    """An object, or all that lies below a name. A value: nothing is open, and it holds no credentials.

    Attributes:
        top: "s3://name".
        key: the path in it; "" for the whole bucket.
    """

    top: str
    key: str = ""

    @classmethod
    def of(cls, url: str) -> Bucket:
        """What a URL names.

        Raises:
            ConfigError: it is no bucket's, or holds more than names.
        """
        found = URL.fullmatch(url)
        name, *parts = found[2].rstrip("/").split("/") if found else [""]
        if not found or not re.fullmatch(r"\w[\w.-]*", name) or "?" in url or {"", ".", ".."} & set(parts):
            raise ConfigError(
                f"'{hide(url)}' is not a directory or a valid bucket URL. Write s3://BUCKET/PATH, "
                "gs://BUCKET/PATH or az://CONTAINER/PATH, without credentials, '?', '..' or '//' in the path."
            )
        return cls(f"{found[1]}://{name}", "/".join(parts))

    def __str__(self) -> str:
        return f"{self.top}/{self.key}" if self.key else self.top

    def __reduce__(self) -> tuple[Any, ...]:
        """A worker that starts during an outage waits for a store that has answered its driver."""
        return _received, (self.top, self.key, self.top in ANSWERED)

    def __truediv__(self, below: str | PurePosixPath) -> Bucket:
        return self._at(PurePosixPath(self.key, below))

    def _at(self, path: PurePosixPath) -> Bucket:
        return Bucket(self.top, "/".join(path.parts))

    @property
    def scheme(self) -> str:
        return self.top.partition(":")[0]

    @property
    def name(self) -> str:
        return str(self).rpartition("/")[2]

    @property
    def suffix(self) -> str:
        return PurePosixPath(self.key).suffix

    @property
    def parent(self) -> Bucket:
        return Bucket(self.top, self.key.rpartition("/")[0])

    def with_name(self, name: str) -> Bucket:
        return self.parent / name

    def with_suffix(self, suffix: str) -> Bucket:
        return self._at(PurePosixPath(self.key).with_suffix(suffix))

    def absolute(self) -> Bucket:
        return self

    resolve = expanduser = absolute

    def mkdir(self, parents: bool = False, exist_ok: bool = False) -> None:
        """Nothing: a folder comes with its first object."""

    def stat(self) -> Entry:
        return _entry(self.name, self._ask(lambda store: store.head(self.key)))

    def is_file(self) -> bool:
        try:
            return bool(self.key and self.stat())
        except FileNotFoundError:
            return False

    def is_dir(self) -> bool:
        return bool(self._ask(lambda store: next(iter(store.list(self.key, chunk_size=1)), None)))

    def exists(self) -> bool:
        """Where it is absent, that takes a listing, which costs as much as twelve calls of `is_file`."""
        return self.is_file() or self.is_dir()

    def entries(self) -> list[Entry]:
        """All objects below this name, sorted."""
        start = len(self.key) + bool(self.key)
        listed = self._ask(lambda store: store.list(self.key, chunk_size=1000).collect())
        found = sorted(_entry(each["path"][start:], each) for each in listed)
        # Consoles and some tools store an empty object for each folder.
        folders = {"", *(entry.name.rpartition("/")[0] for entry in found)}
        return [entry for entry in found if entry.name not in folders]

    def iterdir(self) -> Iterator[Bucket]:
        listed = self._ask(lambda store: store.list_with_delimiter(self.key))
        keys = {*listed["common_prefixes"], *(each["path"] for each in listed["objects"])} - {self.key}
        return (Bucket(self.top, key) for key in sorted(keys))

    def glob(self, pattern: str) -> Iterator[Bucket]:
        """Level by level, so that no shards are listed on the way. A last part without a wildcard names a file."""
        first, _, rest = pattern.partition("/")
        if set(first) & set("*?["):
            found = [each for each in self.iterdir() if fnmatchcase(each.name, first)]
        else:
            found = [self / first] if rest or (self / first).is_file() else []
        if not rest:
            return iter(found)
        return iter([each for below in ahead(lambda at: at.glob(rest), found, WIDTH) for each in below])

    def read_bytes(self) -> bytes:
        return self.read_version()[0]

    def read_text(self, encoding: str = "utf-8") -> str:
        return self.read_bytes().decode(encoding)

    def read_version(self) -> tuple[bytes, Version]:
        """The content, and what `swap` takes to replace just this."""

        def request(store: Any) -> tuple[bytes, Version]:
            answer = store.get(self.key)
            version = _version(answer.meta)
            return bytes(answer.bytes()), version

        return self._ask(request)

    def read_part(self, entry: Entry, start: int, size: int) -> bytes:
        """Up to `size` bytes of the version that `entry` tells of.

        Raises:
            BucketError: it was replaced since.
        """
        end = min(entry.st_size, start + size)
        if start >= end:
            return b""
        options = {"range": (start, end), "if_match": f'"{entry.e_tag}"'}
        try:
            return self._ask(lambda store: bytes(store.get(self.key, options=options).bytes()))
        except RefusedError:
            raise BucketError(f"{self} was replaced while it was read. Run again.") from None

    def parts(self, entry: Entry) -> Iterator[bytes]:
        """The whole of that version, piece by piece."""
        starts = range(0, entry.st_size, PART_BYTES)
        return ahead(lambda start: self.read_part(entry, start, PART_BYTES), starts, 8)

    def open(self, mode: str = "r", encoding: str = "utf-8") -> IO[Any]:
        """For reading alone; only what is read is fetched."""
        assert mode in ("r", "rb"), "see `files.replacing`"
        file = io.BufferedReader(_Reader(self), 1 << 20)
        return file if mode == "rb" else io.TextIOWrapper(file, encoding)

    def write_bytes(self, data: bytes) -> None:
        self._change(lambda store: store.put(self.key, data, chunk_size=PART_BYTES))

    def write_text(self, text: str, encoding: str = "utf-8") -> None:
        self.write_bytes(text.encode(encoding))

    def upload(self, file: Path) -> None:
        """Write a file of this machine, of any size."""
        size = _part_size(file.stat().st_size)
        self._change(lambda store: store.put(self.key, file, chunk_size=size, max_concurrency=8))

    def copy_of(self, source: Bucket, entry: Entry) -> None:
        """Write another object, which `entry` tells of; the store does it by itself where it can."""
        if source.top == self.top and entry.st_size <= LARGEST_COPY:
            self._change(lambda store: store.copy(source.key, self.key))
            return
        options = {"chunk_size": _part_size(entry.st_size), "max_concurrency": 8}
        if entry.st_size <= PART_BYTES:
            self.write_bytes(source.read_bytes())
        else:
            self._change(lambda store: store.put(self.key, source.parts(entry), **options))

    def swap(self, data: bytes, before: Version | None) -> Version | None:
        """Write only over the version `before`, or, if None, only where nothing is: of several writers one succeeds.

        A refusal proves nothing. Where the answer to a write was lost, the next try is refused for that very write;
        and S3 may refuse both of two writers. What is stored decides, so `data` must be this writer's alone.

        Returns:
            The new version; None where another writer was first.
        """
        import tenacity  # every command imports this module

        retrying = tenacity.Retrying(
            retry=tenacity.retry_if_exception_type(RefusedError),
            wait=tenacity.wait_exponential(0.05),
            stop=tenacity.stop_after_attempt(8),
        )
        try:
            return retrying(self._swap_once, data, before)
        except tenacity.RetryError:
            raise BucketError(
                f"{self} cannot be written: the store rejects conditional writes even when their condition is met."
            ) from None

    def _swap_once(self, data: bytes, before: Version | None) -> Version | None:
        """Raises `RefusedError` where the write was refused although nobody has changed the object."""
        with contextlib.suppress(RefusedError, FileNotFoundError):
            return _version(self._ask(lambda store: store.put(self.key, data, mode=before or "create")))
        try:
            stored, version = self.read_version()
        except FileNotFoundError:
            stored, version = None, None
        if stored == data:
            return version
        if version == before:
            raise RefusedError(str(self))
        return None

    def unlink(self, missing_ok: bool = True) -> None:
        """That nothing is there is never an error: S3 does not tell it."""
        with contextlib.suppress(FileNotFoundError):
            self._change(lambda store: store.delete(self.key))

    def check_fences(self) -> None:
        """Raise if this process has lost the right to write here (see `FENCES`)."""
        for folder, check in list(FENCES.items()):
            if str(self).startswith(f"{folder}/"):
                check()

    def _change(self, request: Callable[[Any], object]) -> None:
        def fenced(store: Any) -> None:
            self.check_fences()  # before each attempt: another process may take over during an outage
            request(store)

        self._ask(fenced)

    def _ask(self, request: Callable[[Any], Any]) -> Any:
        return ask(str(self), request)


def _received(top: str, key: str, has_answered: bool) -> Bucket:
    if has_answered:
        ANSWERED.add(top)
    return Bucket(top, key)


def _entry(name: str, told: dict[str, Any]) -> Entry:
    return Entry(name, told["size"], told["last_modified"].timestamp(), (told["e_tag"] or "").strip('"'))


def _version(told: dict[str, Any], keys: Sequence[str] = ("e_tag", "version")) -> Version:
    return {key: told[key] for key in keys if told.get(key)}


def _part_size(size: int) -> int:
    return max(PART_BYTES, size // 9000)  # an upload has 10,000 parts at most


class _Reader(io.RawIOBase):
    def __init__(self, source: Bucket) -> None:
        self._source, self._entry, self._at = source, source.stat(), 0

    def readable(self) -> bool:
        return True

    def seekable(self) -> bool:
        return True

    def seek(self, offset: int, whence: int = io.SEEK_SET) -> int:
        self._at = offset + (0, self._at, self._entry.st_size)[whence]
        return self._at

    def readinto(self, buffer: Any) -> int:
        data = self._take(len(buffer))
        buffer[: len(data)] = data
        return len(data)

    def readall(self) -> bytes:
        return self._take(self._entry.st_size)

    def _take(self, size: int) -> bytes:
        data = self._source.read_part(self._entry, self._at, size)
        self._at += len(data)
        return data
