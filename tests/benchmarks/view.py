"""`rayflow view` on a run of a million prompts: the time to its first page, deep pages, searches and peak memory.

The run is synthetic and has the stored format. To write it quickly, all shards but the last are copies of one with
other prompt ids: that column is stored uncompressed and patched as bytes. The command runs in a process of its own.
"""

from __future__ import annotations

import argparse
import hashlib
import html
import json
import os
import re
import subprocess
import sys
import tempfile
import time
from dataclasses import asdict
from pathlib import Path
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq

from rayflow.core.rows import Accepted, Candidates, PreferencePairs, Prompt, Reasons, Scores
from rayflow.core.schema import schema_of, view
from rayflow.storage.artifact import Artifact, Marker, Tally
from rayflow.storage.files import write_json
from tests.viewer.conftest import Site

STAGES = {
    "01-prompts": Prompt,
    "02-sample": Candidates,
    "03-score": view(Scores, Reasons),
    "04-select": Accepted,
    "05-pair": PreferencePairs,
}
_SHARD = "SHARD-NO"
_NEEDLE = "zebra"


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Sizes of the stored run; --directory keeps it, and takes it up again if it is there."""
    parser.add_argument("--num-prompts", type=int, default=1_000_000)
    parser.add_argument("--num-candidates", type=int, default=8)
    parser.add_argument("--shard-size", type=int, default=64)
    parser.add_argument("--directory", type=Path)
    parser.add_argument(
        "--no-full-search", action="store_true", help="leave out the search through all responses"
    )


def run(arguments: argparse.Namespace) -> dict[str, Any]:
    """Store the run if it is not there, start the command, and time requests as a browser would make them."""
    with tempfile.TemporaryDirectory() as scratch:
        sizes = arguments.num_prompts, arguments.num_candidates, arguments.shard_size
        root = (arguments.directory or Path(scratch)) / "view-{}-{}-{}".format(*sizes)
        if not (root / "run.json").exists():
            store(root, *sizes)
        begin = time.monotonic()
        command = [sys.executable, "-m", "rayflow", "view", str(root), "--port", "0"]
        process = subprocess.Popen(command, stdout=subprocess.PIPE, text=True)
        try:
            site = Site(re.search(r"http://\S+", process.stdout.readline())[0])
            fetch(site, "/")
            found = {"cold_start_seconds": round(time.monotonic() - begin, 2)}
            paths = {
                "first_page": "/",
                "last_page": f"/?n={max(1, arguments.num_prompts - 19)}",
                "one_prompt": f"/?n={arguments.num_prompts // 2}&full=1",
                "all_wrong": "/?show=all-wrong",
                "common_search": "/?q=word7",
                "failed": "/?show=failed",
            }
            found |= {f"{name}_seconds": fetch(site, path)["seconds"] for name, path in paths.items()}
            if not arguments.no_full_search:
                found["full_search"] = fetch(site, f"/?q={_NEEDLE}")
                assert found["full_search"]["num_found"] == 1
        finally:
            process.terminate()
            usage = os.wait4(process.pid, 0)[2]
    return {
        "num_prompts": arguments.num_prompts,
        "num_candidates": arguments.num_candidates,
        "shard_size": arguments.shard_size,
        **found,
        "cpu_seconds": round(usage.ru_utime + usage.ru_stime, 1),
        "peak_memory_mib": round(usage.ru_maxrss / 1024),
    }


def fetch(site: Site, path: str) -> dict[str, Any]:
    """A page, with the requests that go on with its search until it is full or the run is at its end."""
    times, num_found = [], 0
    while path and num_found < 20:
        begin = time.monotonic()
        response, page = site.request(path)
        assert response.status == 200 and "notice problem" not in page, page
        times.append(time.monotonic() - begin)
        num_found += page.count("<article")
        more = re.search(r'id="more"[^>]* data-url="([^"]*)"', page)
        path = html.unescape(more[1]) if more else ""
    return {"seconds": round(sum(times), 2), "slowest_request": round(max(times), 2), "num_found": num_found}


def store(root: Path, num_prompts: int, num_candidates: int, shard_size: int) -> None:
    """Write the stages up to the pairs. Only the last prompt has a response with the needle."""
    num_shards = -(-num_prompts // shard_size)
    usual = rows_of(shard_size, num_candidates)
    last = rows_of(num_prompts - (num_shards - 1) * shard_size, num_candidates)
    last[-1]["responses"][0] += f" {_NEEDLE}"
    for name, record in STAGES.items():
        artifact, tally = Artifact(root / name), Tally()
        artifact.begin({"rows": "Prompt", "inputs": {}}, num_shards, shard_size)
        templates = [(len(rows), parquet_of(rows, record)) for rows in (usual, last)]
        for index in range(num_shards):
            count, template = templates[index == num_shards - 1]
            content = template.replace(_SHARD.encode(), b"%08x" % index)
            digest = hashlib.sha256(content).hexdigest()
            marker = Marker(f"{index:05d}-{digest[:8]}.parquet", count, size=len(content), sha256=digest)
            (artifact.shards.folder / marker.file).write_bytes(content)
            (artifact.shards.folder / f"{index:05d}.json").write_text(json.dumps(asdict(marker)))
            tally.add(index, marker)
        artifact.commit(time.time(), 0.0, tally=tally)
    write_json(root / "run.json", {"name": root.name, "created": time.time()})


def parquet_of(rows: list[dict[str, Any]], record: type[Any]) -> bytes:
    """A shard in which the ids can be replaced: no compression and no checksums for them."""
    table = pa.Table.from_pylist(rows, schema_of(record))
    sink = pa.BufferOutputStream()
    pq.write_table(table, sink)
    schema = pq.ParquetFile(sink.getvalue()).schema
    codecs = {schema.column(i).path: "zstd" for i in range(len(schema))} | {"prompt_id": "none"}
    sink = pa.BufferOutputStream()
    pq.write_table(table, sink, compression=codecs)
    return sink.getvalue().to_pybytes()


def rows_of(count: int, num_candidates: int) -> list[dict[str, Any]]:
    """The columns of all stages: responses of 40 words, of which one in four is right."""
    rng = np.random.default_rng(0)
    rows = []
    for place in range(count):
        tokens = rng.zipf(1.5, (num_candidates + 1, 40)) % 1000
        question, *responses = (" ".join(f"word{token}" for token in each) for each in tokens)
        rewards = (rng.random(num_candidates) < 0.25).astype(float)
        best, worst = int(rewards.argmax()), int(rewards.argmin())
        pairs = [] if best == worst else [[best, worst]]
        rows.append(
            {
                "prompt_id": f"{_SHARD}{place:08x}",
                "messages": [{"role": "user", "content": question}],
                "metadata": json.dumps({"answer": str(place)}),
                "prompt_token_ids": tokens[0].tolist(),
                "responses": responses,
                "token_ids": tokens[1:].tolist(),
                "logprobs": [-40.0] * num_candidates,
                "finish_reasons": ["stop"] * num_candidates,
                "seed": place,
                "rewards": rewards.tolist(),
                "reasons": ["" if each else "another answer" for each in rewards],
                "accepted": sorted({best, worst}),
                "num_rounds": 1,
                "acceptance_rate": 1.0,
                "pairs": pairs,
                "label_source": "reward",
                "margins": [1.0] * len(pairs),
            }
        )
    return rows
