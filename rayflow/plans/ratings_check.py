"""Whether a run ignores the data's ratings while it learns from the responses that they rate."""

from __future__ import annotations

from rayflow.errors import ConfigError
from rayflow.pipeline.method import Method
from rayflow.results.held_out_reading import is_of_table
from rayflow.sources.logs.ratings import reward_column
from rayflow.sources.read import has_unread_ratings
from rayflow.sources.survey import Survey


def check_ratings_are_read(method: Method, seen: Survey) -> None:
    """Only the user knows which rating is good.

    Raises:
        ConfigError: the run would imitate responses whose ratings differ.
    """
    config = method.config
    column = reward_column({name: None for name, uses in seen.columns.items() if not uses["target"]})
    if column is None or config.source == "given" or set(seen.columns[column]) == {"label"}:
        return
    if config.source == "direct":
        is_imitated = method.needs.imitates and seen.num_responses > seen.num_pairs
    else:
        checks_calls = config.reward is not None and config.reward.kind == "tool_call"
        is_imitated = bool(seen.num_targets) and (
            config.source == "targets" or method.needs.targets or checks_calls
        )
    # A night trains on the responses that its table has selected.
    if is_imitated and not is_of_table(config) and has_unread_ratings(config.prompts.train, column):
        raise ConfigError(
            f"{config.prompts.train.name}: the column '{column}' looks like a reward or a rating, and source "
            f"'{config.source}' ignores it, so the model would learn the failures too. To select by it, set source: "
            "given and select.min_reward. If every response is good, set reward_column: false next to path."
        )
