"""Preferences as a data set in the layout of the Hugging Face Hub: data/train-*.parquet, and a card that names them."""

from __future__ import annotations

import json
from collections.abc import Iterator
from itertools import chain, islice
from pathlib import Path
from typing import Any

import pyarrow as pa
import pyarrow.parquet as pq
import yaml

from rayflow.pipeline.trl_export import pair_table

ROWS_PER_FILE = 20_000
CARD = "README.md"
"""Written last."""
_SIZES = ("n<1K", "1K<n<10K", "10K<n<100K", "100K<n<1M", "1M<n<10M", "10M<n<100M", "100M<n<1B", "1B<n<10B")


def write_data_set(
    rows: Iterator[dict[str, Any]], schema: pa.Schema, folder: Path, words: str, as_json: bool = False
) -> int:
    """Write the rows, and a card with these words; returns how many rows.

    Tools need `as_json`, which holds by itself if the first row has any.
    """
    first = list(islice(rows, 1))
    rows, as_json = chain(first, rows), as_json or any("tools" in row for row in first)
    total, in_memory = (
        _write_json(rows, folder / "data") if as_json else _write(rows, schema, folder / "data")
    )
    title, tags = (
        ("Completions", ["sft"]) if "completion" in schema.names else ("Preferences", ["dpo", "preference"])
    )
    header: dict[str, Any] = {
        "configs": [{"config_name": "default", "data_files": [{"split": "train", "path": "data/train-*"}]}],
        "dataset_info": {
            "features": [{"name": field.name, **_feature(field.type)} for field in schema],
            "splits": [{"name": "train", "num_bytes": in_memory, "num_examples": total}],
            "download_size": sum(path.stat().st_size for path in (folder / "data").iterdir()),
            "dataset_size": in_memory,
        },
        "size_categories": [_SIZES[max(0, len(str(total)) - 3)]],
        "task_categories": ["text-generation"],
        "tags": [*tags, "rayflow", "synthetic"],
    }
    if as_json:
        del header["dataset_info"]["features"]
    card = f"---\n{yaml.safe_dump(header, sort_keys=False)}---\n\n# {title}\n\n{words}\n"
    (folder / CARD).write_text(card, encoding="utf-8")
    return total


def _write(rows: Iterator[dict[str, Any]], schema: pa.Schema, folder: Path) -> tuple[int, int]:
    """Files of a bounded number of rows, named when it is known how many they are; returns rows and bytes in memory.

    Raises:
        ConfigError: a prompt of another form than the first.
    """
    folder.mkdir(parents=True)
    total, size = 0, 0
    files: list[Path] = []
    while part := list(islice(rows, ROWS_PER_FILE)):
        table = pair_table(part, schema)
        files.append(folder / f"part-{len(files)}.parquet")
        pq.write_table(table, files[-1], compression="zstd")
        total, size = total + len(part), size + table.nbytes
    for number, path in enumerate(files):
        path.rename(folder / f"train-{number:05d}-of-{len(files):05d}.parquet")
    return total, size


def _write_json(rows: Iterator[dict[str, Any]], folder: Path) -> tuple[int, int]:
    folder.mkdir(parents=True)
    path, total = folder / "train-00000-of-00001.jsonl", 0
    with path.open("w", encoding="utf-8") as file:
        for row in rows:
            file.write(json.dumps(row) + "\n")
            total += 1
    return total, path.stat().st_size


def _feature(kind: pa.DataType) -> dict[str, Any]:
    """A column's type in the words of the `datasets` library."""
    if pa.types.is_list(kind):
        inner = _feature(kind.value_type)
        return {"list": inner.get("struct", inner.get("dtype", inner))}
    if pa.types.is_struct(kind):
        return {"struct": [{"name": field.name, **_feature(field.type)} for field in kind]}
    return {"dtype": {"double": "float64"}.get(str(kind), str(kind))}
