"""The outcomes and the names of the rules in `rayflow.evaluation.verdict`, which runs store and a search reads."""

from enum import StrEnum


class Outcome(StrEnum):
    """As `summary.json` has it."""

    BETTER = "better"
    UNCLEAR = "no clear difference"
    WORSE = "worse"
    UNMEASURED = "could not be measured"


class Rule(StrEnum):
    """What can speak against a model, besides the limits. Each is a key of `ModelVerdict.reasons`."""

    UNTRAINED = "untrained"
    UNCOMPARED = "not_compared"
    SEEN = "seen_prompts"
    FLAT = "equal_rewards"
    LOSS = "win_rate_loss"
    MEAN_LOSS = "mean_loss"
    OPINION_LOSS = "second_opinion_loss"
    REWARD_LOSS = "training_reward_loss"
    BENCHMARK_LOSS = "benchmark_loss"
    ORIGINAL_LOSS = "original_model_loss"
    SLICE_LOSS = "slice_loss"
    NO_GAIN = "no_gain"
    LOWER_MEAN = "lower_mean"
    FAILURES = "failures"
    CONSTANT = "constant_answer"


LOSSES = frozenset(
    {
        Rule.LOSS,
        Rule.MEAN_LOSS,
        Rule.OPINION_LOSS,
        Rule.REWARD_LOSS,
        Rule.BENCHMARK_LOSS,
        Rule.ORIGINAL_LOSS,
        Rule.SLICE_LOSS,
    }
)
"""The rules that make a model worse."""
NO_HARM = frozenset({Rule.NO_GAIN, Rule.LOWER_MEAN, Rule.CONSTANT})
"""The rules that only say that a model is not better yet."""
