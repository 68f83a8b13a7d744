"""Prints the demo's validation prompts; or, given files of `rayflow generate`, a line of counts for each."""

from __future__ import annotations

import json
import re
import sys
from pathlib import Path

from jobs.prompts.make_facts import rows


def counts(path: Path) -> str:
    """A region is a capitalized word after a comma that the prompt lacks."""
    lines, complete, regions = path.read_bytes().splitlines(), 0, 0
    for row in map(json.loads, lines):
        prompt, response = row["messages"][0]["content"], row["response"]
        complete += all(each.lower() in response.lower() for each in row["kwargs"][0]["keywords"])
        regions += not set(re.findall(r", ([A-Z]\w+)", response)) <= set(re.findall(r"\w+", prompt))
    return f"{path.stem}: of {len(lines)} responses, {complete} have all facts, and {regions} add a region"


if __name__ == "__main__":
    paths = list(map(Path, sys.argv[1:]))
    print(*map(counts, paths) if paths else map(json.dumps, rows(192, 8, 1)[96:]), sep="\n")
