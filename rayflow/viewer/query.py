"""Finds the prompts of a selection in a batch of shards with DuckDB. The only module that imports it."""

from __future__ import annotations

import contextlib
import glob
import json
import os
import re
import tempfile
import threading
from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from importlib.util import find_spec
from pathlib import Path
from typing import Any

import pyarrow as pa
import pyarrow.parquet as pq

from rayflow.errors import ArtifactError, MissingPackageError
from rayflow.runtime.threads import for_all
from rayflow.storage.paths import Place, width_of
from rayflow.viewer.dataset import PROMPTS, DataFile, Dataset, Position
from rayflow.viewer.filters import Selection, condition_of

MEMORY_LIMIT = "1GB"
_SHORTEST_ID = 8
"""Shorter texts would match the beginning of some prompt id by chance."""
_TEXT_LISTS = (
    *("responses", "thoughts", "episodes", "finish_reasons", "origins", "origin_models"),
    *("reasons", "rationales", "criteria", "judge_answers"),
)
_COLUMNS = {
    **dict.fromkeys(("prompt_id", "prompt", "target", "metadata", "attempt"), "VARCHAR"),
    **dict.fromkeys(_TEXT_LISTS, "VARCHAR[]"),
    "messages": "STRUCT(role VARCHAR, content VARCHAR)[]",
    "rewards": "DOUBLE[]",
    "judge_verdicts": "DOUBLE[]",
    "win_rate": "DOUBLE",
    "pairs": "INTEGER[][]",
}
"""The columns that conditions read. One that a file lacks is NULL."""

ShardFiles = Mapping[str, Sequence[DataFile]]
"""The files of one shard by role."""


def require_duckdb() -> None:
    """Raise `MissingPackageError` unless DuckDB is installed. Its import waits for the first search."""
    if find_spec("duckdb") is None:
        raise MissingPackageError.of("duckdb", "rayflow view", "view")


class Query:
    """The SQL of one selection.

    Attributes:
        roles: those whose files it reads.
    """

    def __init__(self, dataset: Dataset, selection: Selection) -> None:
        self._dataset = dataset
        self._values: dict[str, list[tuple[str, str, bool]]] = defaultdict(list, {PROMPTS: []})
        self._condition = condition_of(selection, dataset, self._value)
        self.roles = list(self._values)
        text = selection.text
        self._parameters = {
            "text": text,
            "json_text": json.dumps(text, ensure_ascii=False)[1:-1],
            "ascii_json_text": json.dumps(text)[1:-1],
            "id_prefix": text.strip().partition("/")[0]
            if len(text.partition("/")[0].strip()) >= _SHORTEST_ID
            else None,
            "source": selection.source,
            "prompt_id": selection.prompt_id,
            "right": dataset.right_reward,
            "attempt": dataset.attempt,
        }

    def _value(self, role: str, expression: str, /, any_stage: bool = False) -> str:
        if role not in self._dataset.roles:
            return "NULL"
        name = f"value_{sum(map(len, self._values.values()))}"
        self._values[role].append((name, expression, any_stage))
        return name

    def columns(self, role: str) -> list[str]:
        """The columns of a role that it reads."""
        used = re.findall(r"(?<![$\w'/])\w+", " ".join(expression for _, expression, _ in self._values[role]))
        return [name for name in _COLUMNS if name == "prompt_id" or name in used]

    def statement(
        self, paths: Mapping[str, list[str]], more: Mapping[str, Any]
    ) -> tuple[str, dict[str, Any]]:
        """The SQL for these files of each role, with its parameters. It gives (file of the prompts, row)."""
        parameters, tables = self._parameters | dict(more), []
        for place, (role, values) in enumerate(self._values.items()):
            nulls = ", ".join(f"NULL::{_COLUMNS[name]} AS {name}" for name in self.columns(role))
            rows = f"SELECT {nulls}, 0 AS file_index, 0 AS file_row_number WHERE false"
            if paths[role]:
                parameters[f"files_{place}"] = [glob.escape(path) for path in paths[role]]
                rows += (
                    " UNION ALL BY NAME SELECT *, file_index, file_row_number"
                    f" FROM read_parquet($files_{place}, union_by_name = true, hive_partitioning = false)"
                )
            if role == PROMPTS:
                selected = ["file_index", "file_row_number", *(f"{sql} AS {name}" for name, sql, _ in values)]
                tables.append(f"(SELECT prompt_id, {', '.join(selected)} FROM ({rows}))")
                continue
            selected = [
                f"bool_or({sql}) AS {name}" if any_stage else f"arg_max({sql}, file_index) AS {name}"
                for name, sql, any_stage in values
            ]
            grouped = f"SELECT prompt_id, {', '.join(selected)} FROM ({rows}) GROUP BY prompt_id"
            tables.append(f"LEFT JOIN ({grouped}) USING (prompt_id)")
        sql = f"SELECT file_index, file_row_number FROM {' '.join(tables)} WHERE {self._condition}"
        return sql, {name: parameters[name] for name in set(re.findall(r"\$(\w+)", sql))}


class QueryEngine:
    """One database for all requests, so that its memory limit holds for the process.

    It loads no extension and can read only below `root` and in its own temporary directory.
    """

    def __init__(self, root: Place) -> None:
        self._root = root
        self._connection: Any = None
        self._scratch: tempfile.TemporaryDirectory[str] | None = None
        self._turn = threading.Lock()

    def close(self) -> None:
        """Delete the temporary directory."""
        if self._scratch is not None:
            self._scratch.cleanup()

    def find(self, query: Query, shards: Mapping[int, ShardFiles], more: Mapping[str, Any]) -> list[Position]:
        """The matching prompts of these shards, each of which has a file of prompts, in no order.

        Raises:
            ArtifactError: a file is missing or damaged.
        """
        import duckdb

        if not shards:
            return []
        files = {role: [file for each in shards.values() for file in each[role]] for role in query.roles}
        try:
            with self._turn, self._local(query, files) as paths:
                found = self._connect().execute(*query.statement(paths, more)).fetchall()
        except (duckdb.Error, OSError, pa.ArrowException) as error:
            where = ", ".join(map(str, shards))
            raise ArtifactError(f"Shard {where} cannot be searched: {str(error).splitlines()[0]}") from error
        numbers = list(shards)
        return [Position(numbers[file], row) for file, row in found]

    def _connect(self) -> Any:
        import duckdb

        if self._connection is None:
            settings: dict[str, Any] = {
                "autoinstall_known_extensions": False,
                "autoload_known_extensions": False,
                "enable_external_file_cache": False,
                "memory_limit": MEMORY_LIMIT,
                "temp_directory": "",
                "threads": min(4, os.cpu_count() or 1),
            }
            connection = duckdb.connect(config=settings)
            allowed = str(self._root) if isinstance(self._root, Path) else self._scratch_directory()
            connection.execute("SET allowed_directories = ?", [[f"{allowed}/", f"{glob.escape(allowed)}/"]])
            connection.execute("SET enable_external_access = false; SET lock_configuration = true")
            self._connection = connection
        return self._connection

    def _scratch_directory(self) -> str:
        self._scratch = self._scratch or tempfile.TemporaryDirectory(prefix="rayflow-view-")
        return self._scratch.name

    @contextlib.contextmanager
    def _local(self, query: Query, files: Mapping[str, list[DataFile]]) -> Iterator[dict[str, list[str]]]:
        """Paths for DuckDB. Its bucket extensions would need a download and credentials of their own."""
        if isinstance(self._root, Path):
            yield {role: [str(file.place) for file in found] for role, found in files.items()}
            return
        columns: dict[DataFile, set[str]] = defaultdict(set)
        for role, found in files.items():
            for file in found:
                columns[file].update(query.columns(role))
        with tempfile.TemporaryDirectory(dir=self._scratch_directory()) as directory:
            paths = {file: f"{directory}/{place}.parquet" for place, file in enumerate(columns)}
            for_all(lambda file: _copy(file, columns[file], paths[file]), columns, width_of(self._root))
            yield {role: [paths[file] for file in found] for role, found in files.items()}


def _copy(source: DataFile, columns: Collection[str], path: str) -> None:
    with source.open() as file:
        schema = pa.schema([field for field in file.schema_arrow if field.name in columns])
        with pq.ParquetWriter(path, schema, compression="lz4") as writer:
            for index in range(file.num_row_groups):
                writer.write_table(file.read_row_group(index, schema.names, use_threads=False))
