"""Writes a LoRA adapter times a scale, which is its average with the starting model."""

import argparse
from pathlib import Path

from rayflow.models.resolve import base_of
from rayflow.training.averaging import write_average

if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("adapter", type=Path)
    parser.add_argument("scale", type=float)
    parser.add_argument("output", type=Path)
    arguments = parser.parse_args()
    if not 0 < arguments.scale < 1:
        parser.error("the scale must be between 0 and 1")
    if arguments.output.exists():
        parser.error(f"{arguments.output} exists: name a new directory")
    start = base_of(str(arguments.adapter)) if arguments.adapter.is_dir() else None
    if start is None:
        parser.error(f"{arguments.adapter} is not the directory of a LoRA adapter")
    write_average(start, arguments.adapter, arguments.scale, arguments.output)
