"""Finds, by their roles, the stages in which a job compares two models under its first reward."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field

from rayflow.pipeline.stages.role import Purpose, Role


@dataclass
class ComparedStages:
    """Names of stages. A stage that the job lacks is None, or is absent from its mapping.

    Attributes:
        responses, scores: by side, "baseline" or "policy". A pairwise reward has no scores.
        verdicts: the stages that compare both sides: that of a pairwise reward, and then the result.
    """

    prompts: str | None = None
    responses: dict[str, str] = field(default_factory=dict)
    scores: dict[str, str] = field(default_factory=dict)
    verdicts: list[str] = field(default_factory=list)


def compared_stages(roles: Mapping[str, Role], purpose: Purpose) -> ComparedStages:
    """`roles` are in the plan's order, where further rewards and further models follow the first result."""
    stages = ComparedStages()
    for name, role in roles.items():
        if role.purpose != purpose:
            continue
        if role.task == "read":
            stages.prompts = name
        elif role.task == "sample" and role.side:
            # A round validates its own baseline after that of its search, and the round's counts.
            stages.responses[role.side] = name
            stages.scores.pop(role.side, None)
        elif role.task == "score" and role.side:
            stages.scores.setdefault(role.side, name)
        elif role.task in ("score", "result"):
            stages.verdicts.append(name)
        if role.task == "result":
            break
    return stages
