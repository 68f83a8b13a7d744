"""The CPU time and memory of `rayflow generate` on many short rows, with the fake engine and the local runner."""

from __future__ import annotations

import argparse
import os
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--rows", type=int, default=1_000_000)
    parser.add_argument(
        "--checkout", type=Path, default=Path(__file__).parents[2], help="the rayflow to measure"
    )


def run(arguments: argparse.Namespace) -> dict[str, Any]:
    settings = (
        "sample.engine=fake",
        "sample.max_tokens=16",
        "compute.runner=local",
        "prompts.prompt_template=Which team? {Subject}",
    )
    command = [sys.executable, "-m", "rayflow", "generate", "fake", "--data=new.csv", "--output=answers.csv"]
    with tempfile.TemporaryDirectory() as directory:
        with open(Path(directory, "new.csv"), "w") as file:
            file.write("id,Subject,Customer\n")
            file.writelines(
                f"{i},My card number {i} has not arrived yet,{i % 977}\n" for i in range(arguments.rows)
            )
        process = subprocess.Popen(
            [*command, *(f"--set={each}" for each in settings)],
            cwd=directory,
            env=os.environ | {"PYTHONPATH": str(arguments.checkout.absolute())},
            stdout=sys.stderr,
        )
        _, status, usage = os.wait4(process.pid, 0)
        with open(Path(directory, "answers.csv")) as file:
            assert status == 0 and sum(1 for _ in file) == arguments.rows + 1
    milliseconds = 1000 * (usage.ru_utime + usage.ru_stime) / arguments.rows
    return {
        "rows": arguments.rows,
        "cpu_ms_per_row": round(milliseconds, 3),
        "peak_mib": usage.ru_maxrss >> 10,
    }
