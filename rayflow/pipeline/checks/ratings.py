"""Whether a run ignores the data's ratings while it learns from the responses that they rate."""

from __future__ import annotations

from rayflow.config import RunConfig
from rayflow.pipeline.plan import Plan
from rayflow.sources.logs.ratings import reward_column
from rayflow.sources.survey import Survey


def ignored_ratings(plan: Plan, seen: Survey) -> list[str]:
    """A warning that names `source: given`."""
    config, method = plan.config, plan.method
    assert isinstance(config, RunConfig) and method is not None
    column = reward_column({name: None for name, uses in seen.columns.items() if not uses["target"]})
    if column is None or config.source == "given" or set(seen.columns[column]) == {"label"}:
        return []
    if config.source == "direct":
        is_imitated = method.needs.imitates and seen.num_responses > seen.num_pairs
    else:
        checks_calls = config.reward is not None and config.reward.kind == "tool_call"
        is_imitated = bool(seen.num_targets) and (
            config.source == "targets" or method.needs.targets or checks_calls
        )
    if not is_imitated:
        return []
    return [
        f"The column '{column}' looks like a reward or a rating, and source '{config.source}' ignores it: the model "
        "would learn the failures too. To select by it, set source: given."
    ]
