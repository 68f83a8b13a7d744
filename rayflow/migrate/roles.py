"""The roles of the stages in a directory that has no `roles.json`. Only their names tell them."""

from __future__ import annotations

import re
from typing import Any

_PURPOSES = {
    "valid-.+": "validation",
    "bench-.+": "benchmark",
    "drift-.+": "drift",
    "stay-.+": "stay_close",
    "(eval|policy|baseline|original|verdict|compare|kl)-.+|evaluate|measure|side-by-side": "evaluation",
}
_PART = "(?:eval|valid|drift|stay|bench-.+)"
_TASKS = {
    f"(?:{_PART}-)?prompts": "read",
    "sample-.+": "source",
    r"sample|resample-\d+|kl-sample": "sample",
    r"score|rescore-\d+|eval-judge|side-by-side|(?:eval-|valid-|original-)?compare(?:-.+)?": "score",
    "range|beta|select|pair": "select",
    "train": "train",
    "evaluate|drift-kl|(?:valid-|original-)?verdict(?:-.+)?|valid-(?:best-)?result(?:-.+)?|bench-.+-result": "result",
    "(?P<side>policy|baseline|original)-(?:sample|responses|encode)": "sample",
    "(?P<side>policy|baseline|original)-score(?:-.+)?": "score",
    r"(?:eval|valid)-score-(?P<side>[a-z]+)(?:-.+)?": "score",
    f"{_PART}-score-(?P<side>[a-z]+)": "score",
    f"{_PART}-(?:sample|encode)-(?P<side>[a-z]+)": "sample",
    "bench-.+-result-.+-(?P<side>original)": "result",
}
"""The first pattern that matches counts."""
_SIDES = {"sft": "baseline", "target": "baseline", "start": "baseline", "trained": "policy", "best": "policy"}
_WITH_SUBJECT = re.compile(r"(?:policy-score|baseline-score|compare|verdict|sample)-(.+)|bench-(.+)-prompts")


def role_from_name(name: str) -> dict[str, Any]:
    """The fields of a role. A new stage needs no case here."""
    purpose = next((each for pattern, each in _PURPOSES.items() if re.fullmatch(pattern, name)), "training")
    named = _WITH_SUBJECT.fullmatch(name)
    subject = (named[1] or named[2]) if named else ""
    for pattern, task in _TASKS.items():
        if match := re.fullmatch(pattern, name):
            side = match.groupdict().get("side") or ("original" if name.startswith("original-") else "")
            return {"task": task, "purpose": purpose, "side": _SIDES.get(side, side), "subject": subject}
    return {"task": "prepare" if purpose == "training" else "measure", "purpose": purpose}
