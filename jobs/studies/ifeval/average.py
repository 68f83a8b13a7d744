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
    start = base_of(str(arguments.adapter)) or parser.error(f"{arguments.adapter} is not a LoRA adapter")
    write_average(start, arguments.adapter, arguments.scale, arguments.output)
