"""The section on the win rate: the trained policy beside its baseline, with charts and remarks."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np

from rayflow.config import RunConfig
from rayflow.core import formatting as words
from rayflow.core.rows import THINKING, Answered, Answers, Endings, Episodes
from rayflow.core.schema import flat, view
from rayflow.evaluation.win_rate import WinRate
from rayflow.models.resolve import resolve_model
from rayflow.pipeline.plan import Plan
from rayflow.pipeline.stages.base import read_table
from rayflow.report.charts import Figure
from rayflow.report.episodes import cut_at_max_tokens
from rayflow.report.histograms import Layer, Values, overlaid
from rayflow.report.overlap import Overlap
from rayflow.report.page import Card, share_card
from rayflow.results.result import history_of_round
from rayflow.storage.artifact import Artifact, each_shard

LENGTH_WARNING = 0.2
"""Relative change of the mean response length beyond which the report warns."""

CUT_WARNING = 0.05
"""Share of responses that were cut at max_tokens, beyond which the report warns; of the trained model's also by how
much it must be above the baseline's."""
FEW_PROMPTS = 30
"""Below this many prompts a percentile bootstrap interval is known to be too narrow."""


@dataclass(frozen=True, kw_only=True)
class EvaluationSection(WinRate):
    """The trained policy against the baseline on held-out prompts.

    Attributes:
        policy_rewards, baseline_rewards: [responses] rewards on the held-out prompts, trained and SFT.
        policy_lengths, baseline_lengths: [responses] lengths in tokens, without thoughts.
        policy_thoughts, baseline_thoughts: [responses] lengths of the thoughts in tokens; None where there are none.
        optimised: whether the reward that judges also selected, ordered or weighted what was trained on, or chose
            the checkpoint.
        baseline: what the policy is compared with.
        is_start: whether the job started from the baseline.
        num_seen: of these prompts, those that were trained on all the same.
        policy_cut, baseline_cut: shares of the responses that the sampler cut at max_tokens; None where it is not
            told how they ended, as of given ones.
    """

    confidence: float = 0.95
    num_resamples: int = 10_000
    policy_rewards: Values | None = None
    baseline_rewards: Values | None = None
    policy_lengths: Values | None = None
    baseline_lengths: Values | None = None
    policy_thoughts: np.ndarray | None = None
    baseline_thoughts: np.ndarray | None = None
    optimised: bool = True
    baseline: str = "SFT model"
    is_start: bool = True
    num_seen: int = 0
    policy_cut: float | None = None
    baseline_cut: float | None = None

    @property
    def baseline_label(self) -> str:
        """What the page calls the baseline. `baseline` is also a value of `summary.json`, and so cannot change."""
        return baseline_label(self.baseline, self.is_start)

    @property
    def prompts_are(self) -> str:
        """What the report calls these prompts: "held-out" is a claim."""
        return "evaluation" if self.num_seen else "held-out"

    @property
    def length_change(self) -> float:
        """Mean response length of the policy relative to the baseline, minus one (0.2 = 20% longer)."""
        return self.policy_tokens / self.baseline_tokens - 1 if self.baseline_tokens else float("nan")


def evaluation_section(plan: Plan, shared: Sequence[Overlap]) -> EvaluationSection:
    """The trained policy beside its baseline.

    Args:
        plan: the run; its verdicts are committed.
        shared: which of the prompts are not held out.
    """
    config, stage = plan.config, plan.stages["evaluate"]
    policy, baseline = zip(*answered(plan), strict=True)

    def cut(side: Sequence[str]) -> float | None:
        return cut_share([plan.artifacts[name] for name in (*side, "evaluate")])

    return EvaluationSection(
        **plan.artifacts["evaluate"].manifest().extra["win_rate"],
        policy_rewards=np.concatenate([row.rewards for row in policy]),
        baseline_rewards=np.concatenate([row.rewards for row in baseline]),
        policy_lengths=np.concatenate([row.num_tokens for row in policy]),
        baseline_lengths=np.concatenate([row.num_tokens for row in baseline]),
        policy_thoughts=thought_lengths(policy),
        baseline_thoughts=thought_lengths(baseline),
        baseline=baseline_name(config),
        is_start=is_start(config),
        optimised=plan.method.optimises_reward,
        num_seen=sum(found.num_shared for found in shared if found.is_seen),
        policy_cut=cut(stage.policy),
        baseline_cut=cut(stage.baseline),
    )


def thought_lengths(rows: Sequence[Answers]) -> np.ndarray | None:
    """Tokens of the thoughts before each response of one side; None where there are none."""
    found = np.concatenate([row.thought_tokens for row in rows])
    return found if found.any() else None


def baseline_name(config: RunConfig) -> str:
    """What the report calls the baseline. The training of a refresh names the model in service as its baseline."""
    if config.evaluate.baseline != "sft":
        return "targets"
    is_of_refresh = (
        config.root.parent.name == "trained" and (config.root.parent.parent / "refresh.json").exists()
    )
    return "model in service" if is_of_refresh and config.evaluate.baseline_model else "SFT model"


def baseline_label(name: str, is_start: bool) -> str:
    """What pages call the baseline that `baseline_name` names."""
    return "starting model" if is_start and name == "SFT model" else name


def is_start(config: RunConfig) -> bool:
    """Whether the baseline is the model that the job started from. Every round is compared with its job's start."""
    if config.evaluate.baseline != "sft":
        return False
    baseline = config.evaluate.baseline_model or config.model
    return history_of_round(config.root) is not None or resolve_model(baseline) == resolve_model(config.model)


def answered(plan: Plan) -> list[tuple[Answered, Answered]]:
    """What both policies said to the prompts that have a verdict."""
    shards = range(plan.artifacts["evaluate"].num_shards)
    return [pair for i in shards for pair in plan.stages["evaluate"].answered(plan.artifacts, i)]


def cut_share(sources: Sequence[Artifact]) -> float | None:
    """The share of responses that a sampler cut, in their thoughts or later; None where it is not told how they ended.

    Args:
        sources: artifacts of the responses, and last that of the rows that count.
    """
    cut = total = 0
    for index in each_shard(sources):
        table = read_table(sources, index, view(Endings, Episodes))
        if "finish_reasons" not in table.column_names:
            return None
        ended, _ = cut_at_max_tokens(table)
        thinking, _ = flat(table.column("finish_reasons"), equal_to=THINKING)
        cut, total = cut + int(ended.sum() + thinking.sum()), total + len(ended)
    return cut / total if total else None


def evaluation_figures(section: EvaluationSection) -> list[Figure]:
    """Rewards and lengths on the held-out prompts, before and after training."""
    found = []
    which = "on prompts that training never saw"
    if section.num_seen:
        which = f"on the evaluation prompts, of which training saw {section.num_seen:,}"
    if section.baseline_rewards is not None and section.policy_rewards is not None:
        found += overlaid(
            "Rewards before and after training",
            [
                Layer("before", section.baseline_label, section.baseline_rewards),
                Layer("after", "trained model", section.policy_rewards),
            ],
            f"reward on {section.prompts_are} prompts",
            f"Fraction of responses in each reward bin, {which}. The dashed lines mark the means.",
        )
    if section.baseline_lengths is not None and section.policy_lengths is not None:
        found += overlaid(
            "Response lengths before and after training",
            [
                Layer("before", section.baseline_label, section.baseline_lengths),
                Layer("after", "trained model", section.policy_lengths),
            ],
            "tokens per response",
            "Many rewards favour longer responses, so check whether a gain in reward comes with a gain in "
            "length. A peak at the right edge means responses truncated at the token limit.",
            whole=True,
        )
    thoughts = (section.baseline_label, section.baseline_thoughts), ("trained model", section.policy_thoughts)
    return found + thought_figures(*thoughts)


def thought_figures(
    baseline: tuple[str, np.ndarray | None], policy: tuple[str, np.ndarray | None]
) -> list[Figure]:
    """How long both sides think, each by its name; nothing where neither does."""
    roles = zip(("before", "after"), (baseline, policy), strict=True)
    layers = [Layer(role, name, lengths) for role, (name, lengths) in roles if lengths is not None]
    if not layers:
        return []
    return overlaid(
        "Lengths of the reasoning traces",
        layers,
        "tokens before the answer",
        "The reasoning before the answer, which no reward sees. A response without an answer counts entirely "
        "as reasoning.",
        whole=True,
    )


def against_cuts(penalty: float | None) -> list[str]:
    """What can be set so that fewer responses are cut.

    Args:
        penalty: the reward's `missing_eos_penalty`, 0 or more; None where training reads no reward that has this
            setting.
    """
    found = ["raise sample.max_tokens"]
    if penalty is None:
        return found
    known = f"raise the reward's missing_eos_penalty (now {penalty:g})"
    return [*found, known if penalty else "give the reward a missing_eos_penalty"]


def evaluation_notes(section: EvaluationSection, penalty: float | None) -> list[str]:
    """Of the comparison with the baseline; `penalty` as in `against_cuts`."""
    found = []
    if section.optimised:
        found.append(
            "The reward that judges this evaluation also selected, ordered or weighted the training data, or chose the "
            "checkpoint, so the win rate is optimistic: it shows that training optimised the reward, not that people "
            "prefer the result. Confirm it with another judge or with human ratings."
        )
    if abs(section.length_change) > LENGTH_WARNING:
        found.append(
            f"The trained model's responses are {words.percent(abs(section.length_change), 0)} "
            f"{'longer' if section.length_change > 0 else 'shorter'} than the baseline's "
            f"({words.fixed(section.policy_tokens, 1)} against {words.fixed(section.baseline_tokens, 1)} tokens)."
            " Part of the change in reward may be due to length alone."
        )
    if section.policy_cut is not None and stops_less(section.policy_cut, section.baseline_cut):
        shares = section.policy_cut, section.baseline_label, section.baseline_cut
        todo = ", or ".join(against_cuts(penalty))
        sense = "" if penalty is None else ", so that training prefers responses that end"
        found.append(f"{unstopped_note('the trained model', *shares)} {todo.capitalize()}{sense}.")
    found.append(
        f"The interval is a {words.percent(section.confidence, 0)} percentile bootstrap over "
        f"{words.count(section.num_prompts, 'prompt')} ({section.num_resamples:,} resamples), widened to hold on few "
        "prompts. It covers the choice of held-out prompts, not another training run. Ties count half"
        + (f" ({words.percent(section.tie_rate)} of comparisons were ties)." if section.tie_rate else ".")
    )
    return found + few_notes(section.num_prompts)


def few_notes(num_prompts: int) -> list[str]:
    """Of intervals over so many prompts, if that is too few."""
    if num_prompts >= FEW_PROMPTS:
        return []
    prompts = words.count(num_prompts, "prompt")
    return [
        f"With {prompts} most intervals are too narrow; use at least {FEW_PROMPTS} prompts, better several hundred."
    ]


def stops_less(policy_cut: float | None, baseline_cut: float | None) -> bool:
    """Whether the policy is cut at max_tokens often, and clearly more often than the baseline; shares, None unknown."""
    policy = policy_cut or 0.0
    return policy > CUT_WARNING and policy - (baseline_cut or 0.0) > CUT_WARNING


def unstopped_note(policy: str, policy_cut: float, baseline: str, baseline_cut: float | None) -> str:
    """Of a policy that `stops_less`; both by name, with their shares. What to do about it is the caller's to say."""
    told = (
        "" if baseline_cut is None else f", against {words.percent(baseline_cut)} of {words.the(baseline)}'s"
    )
    return (
        f"{words.percent(policy_cut)} of {policy}'s responses were truncated at sample.max_tokens{told}: it "
        "emits EOS less often, and its rewards score unfinished texts. The win rate does not cover how those "
        "responses would continue."
    )


def evaluation_summary(section: EvaluationSection, reward: str) -> dict[str, Any]:
    names = (
        "win_rate low high tie_rate excludes_half confidence num_resamples num_prompts policy_reward "
        "baseline_reward policy_tokens baseline_tokens length_change policy_cut baseline_cut baseline"
    )
    thoughts = {"policy": section.policy_thoughts, "baseline": section.baseline_thoughts}
    return {
        **{name: getattr(section, name) for name in names.split()},
        **{f"{side}_thought_tokens": mean_thoughts(found) for side, found in thoughts.items()},
        "reward": reward,
    }


def mean_thoughts(lengths: np.ndarray | None) -> float | None:
    """Mean number of tokens before an answer; None of a side that does not think."""
    return None if lengths is None else float(lengths.mean())


def evaluation_lead(section: EvaluationSection) -> str:
    """The result in two sentences."""
    percent = words.percent
    interval = f"{percent(section.confidence, 0)} interval {percent(section.low)} to {percent(section.high)}"
    seen = f" ({section.num_seen:,} of them trained on)" if section.num_seen else ""
    return (
        f"On {words.count(section.num_prompts, f'{section.prompts_are} prompt')}{seen} the trained model wins "
        f"{percent(section.win_rate)} ({interval}) of comparisons with {baseline_phrase(section)}. "
        + conclusion(section.win_rate, section.excludes_half, "reward")
    )


def conclusion(win_rate: float, is_settled: bool, judge: str) -> str:
    """Which side is better, where the interval around a win rate leaves out 50%; `judge` is what says so."""
    if not is_settled:
        return "That does not settle which of the two is better."
    side, verdict = ("above", "better") if win_rate > 0.5 else ("below", "worse")
    return f"The entire interval is {side} 50%: by this {judge} it is {verdict}."


def baseline_phrase(section: EvaluationSection) -> str:
    """The baseline within a sentence."""
    if section.baseline != "SFT model":
        return words.the(section.baseline)
    if section.is_start:
        return "the starting model"
    return "the SFT model (which is not the one that training started from)"


def win_rate_card(section: EvaluationSection | None) -> Card:
    if section is None:
        return Card("Win rate")
    return share_card("Win rate", (section.low, section.win_rate, section.high), section.confidence)
