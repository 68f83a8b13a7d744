"""`python -m tests.benchmarks NAME [options]`."""

from __future__ import annotations

import argparse
import contextlib
import importlib
import json
import os
import sys

from rayflow.errors import RayflowError
from rayflow.runtime.main_memory import request_huge_pages

NAMES = (
    "usage",
    "job",
    "rounds",
    "grpo",
    "recipe",
    "tables",
    "nights",
    "labels",
    "generate",
    "sample",
    "lora",
    "score",
    "select",
    "train",
    "fused",
    "reference",
    "quickstart",
    "select-scale",
    "pipeline",
    "scale",
    "bucket",
    "verify",
    "driver",
    "endpoint",
    "episodes",
    "judge",
    "view",
)


def main() -> None:
    """Run one benchmark and print its JSON line."""
    request_huge_pages()  # for both sides
    # Some benchmarks import the tests' conftest, which would forbid the download of their model.
    os.environ.setdefault("HF_HUB_OFFLINE", "0")
    parser = argparse.ArgumentParser(prog="python -m tests.benchmarks")
    commands = parser.add_subparsers(dest="name", required=True)
    # The imports of all benchmarks take 300 MiB, which would count towards the measured peak.
    names = [name for name in NAMES if name in sys.argv[1:2]] or NAMES
    modules = {name: importlib.import_module(f"tests.benchmarks.{name.replace('-', '_')}") for name in names}
    for name, module in modules.items():
        module.add_arguments(commands.add_parser(name, help=module.__doc__.strip().splitlines()[0]))
    arguments = parser.parse_args()
    if getattr(arguments, "device", "cuda") == "cpu":
        os.environ["CUDA_VISIBLE_DEVICES"] = ""  # for both sides; read when torch first looks for GPUs
    with contextlib.redirect_stdout(sys.stderr):  # where a library reports on itself
        try:
            found = modules[arguments.name].run(arguments)
        except RayflowError as error:
            raise SystemExit(str(error)) from error
    print(json.dumps({"benchmark": arguments.name, **found}))


if __name__ == "__main__":
    main()
