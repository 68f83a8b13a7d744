"""The roles of the stages in a directory that has no `roles.json`. Only their names tell them."""

from __future__ import annotations

from typing import Any

_EVALUATION_PREFIXES = ("evaluate", "eval", "policy", "baseline", "verdict", "compare", "kl", "side")
_SIDES = {"policy": "policy", "baseline": "baseline", "sft": "baseline", "target": "baseline"}


def role_from_name(name: str) -> dict[str, Any]:
    """As many fields of a role as `rayflow lineage` needs. A new stage needs no case here."""
    first, *others = name.split("-")
    if first in ("valid", "bench"):
        return {"task": "measure", "purpose": "validation" if first == "valid" else "benchmark"}
    if first == "original":
        return {"task": "measure", "purpose": "evaluation", "side": "original"}
    if first not in _EVALUATION_PREFIXES:
        return {"task": "source" if first == "sample" and others else "prepare"}
    if first in ("evaluate", "verdict"):
        return {"task": "result", "purpose": "evaluation"}
    if name == "eval-prompts":
        return {"task": "read", "purpose": "evaluation"}
    side = _SIDES.get(others[-1] if first == "eval" else first, "")
    return {"task": "score" if others[0] == "score" else "sample", "purpose": "evaluation", "side": side}
