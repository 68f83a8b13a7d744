"""What a job will ask of endpoints and judges, before it starts: requests, tokens and money, against its budget."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Any

import numpy as np

from rayflow.config import JobConfig
from rayflow.core.events import Finding, Notice, Table
from rayflow.core.formatting import NONE, duration
from rayflow.core.options import build
from rayflow.core.rows import Example, Prompt
from rayflow.endpoints.estimate import Calls, estimate_tokens, summed
from rayflow.endpoints.ledger import total
from rayflow.endpoints.meter import amount, exceeded, in_units
from rayflow.endpoints.options import check_prices, endpoints_in
from rayflow.endpoints.usage import Usage, money
from rayflow.errors import DataError, RewardError
from rayflow.pipeline.accounts import spent_so_far
from rayflow.pipeline.checks.data import surveyed
from rayflow.pipeline.checks.row_counts import num_unstored, rows_after_set_aside
from rayflow.pipeline.plan import Plan
from rayflow.pipeline.stages.base import Stage, read_rows
from rayflow.pipeline.stages.prompts import PromptStage
from rayflow.pipeline.stages.side_by_side import SideBySideStage
from rayflow.rewards.calls import has_judge, reward_calls

SAMPLED_PROMPTS = 64
"""The first prompts of a source stand for all of them."""
_UNKNOWN_PROMPTS = 1000
"""The estimate is given for so many where a source's size is not known without reading it."""
_UNKNOWN_TOKENS = 256


@dataclass(frozen=True)
class StageCalls:
    """What is left of one stage's requests to one model.

    Attributes:
        is_counted: whether the number of prompts is known; else the figures are for `_UNKNOWN_PROMPTS`.
    """

    stage: str
    calls: Calls
    is_counted: bool = True


def planned_calls(
    plan: Plan, only: Collection[str] | None = None, redo: Collection[str] = ()
) -> list[StageCalls]:
    """The requests of the stages that are left, without their committed shards."""
    if plan.config.sampling is None:  # such a job scores only with the model that it has yet to train
        return []
    found: list[StageCalls] = []
    with_rubrics: set[str] = set()
    for stage in plan.left(only, redo):
        reward = build("reward", stage.reward_options) if stage.reward_options else None
        reward = reward if reward is not None and has_judge(reward) else None
        asks = reward is not None or isinstance(stage, SideBySideStage) or any(endpoints_in(vars(stage)))
        source = _source_of(plan, stage)
        if not asks or source is None:
            continue
        prompts, size = _prompts(plan, source, source.name in redo)
        size = size and rows_after_set_aside(plan, stage, size)
        writes_rubrics = reward is not None and source.name not in with_rubrics
        with_rubrics |= {source.name} if writes_rubrics else set()
        calls = (
            each for prompt in prompts for each in _of_prompt(plan, stage, reward, prompt, writes_rubrics)
        )
        left = 1.0 if stage.name in redo else _pending_share(plan, stage)
        for each in summed(calls):
            scaled = each.times(left * (size or _UNKNOWN_PROMPTS) / len(prompts))
            found += [StageCalls(stage.name, scaled, size is not None)] if scaled.requests else []
    return found


def _source_of(plan: Plan, stage: Stage) -> PromptStage | None:
    while stage.inputs:
        stage = plan.stages[stage.inputs[0]]
    return stage if isinstance(stage, PromptStage) else None


def _prompts(plan: Plan, source: PromptStage, is_redone: bool) -> tuple[Sequence[Prompt], int | None]:
    """The first prompts, and how many there are."""
    stored = plan.artifacts[source.name]
    if stored.committed and not is_redone:
        rows: list[Prompt] = []
        for index in range(stored.num_shards or 0):
            rows += read_rows([stored], index, source.writes)
            if len(rows) >= SAMPLED_PROMPTS:
                break
        return rows[:SAMPLED_PROMPTS], stored.manifest().num_rows
    try:
        seen = surveyed(source)
    except DataError:  # a study has still to write it
        return (), None
    return seen.first[:SAMPLED_PROMPTS], num_unstored(source, seen)


def _pending_share(plan: Plan, stage: Stage) -> float:
    artifact = plan.artifacts[stage.name]
    if artifact.identity is None or not artifact.num_shards:
        return 1.0
    return len(artifact.pending_shards()) / artifact.num_shards


def _of_prompt(
    plan: Plan, stage: Stage, reward: Any, prompt: Prompt, writes_rubrics: bool
) -> Iterator[Calls]:
    """Nothing for a row that will fail before it is sent."""
    try:
        yield from stage.planned_calls(prompt)
        sides = _responses(plan, stage, prompt)
        if isinstance(stage, SideBySideStage):
            yield stage.judge_calls(prompt, sides)
        elif reward is not None and (num := sum(num for num, _ in sides)):
            yield from reward_calls(reward, prompt, num, max(tokens for _, tokens in sides), writes_rubrics)
    except (RewardError, DataError):
        return


def _responses(plan: Plan, stage: Stage, prompt: Prompt) -> list[tuple[int, int]]:
    """For each input of a stage that holds responses: how many there are to this prompt, and their tokens at most."""
    inputs = [plan.stages[name] for name in stage.inputs if not isinstance(plan.stages[name], PromptStage)]
    used = [each.resources() for each in inputs]
    sides = [(each.num_stored, each.max_tokens) for each in used if each is not None and each.num_stored]
    if sides and not isinstance(stage, SideBySideStage):
        return sides[-1:] if stage.amends else sides
    if isinstance(prompt, Example) and prompt.responses:
        is_scored = prompt.rewards.size > 0 and bool(np.isfinite(prompt.rewards).all())
        tokens = sum(map(estimate_tokens, prompt.responses)) // len(prompt.responses)
        return [(0 if is_scored else len(prompt.responses), tokens)]
    given = (
        1,
        estimate_tokens(prompt.target) if prompt.target else _UNKNOWN_TOKENS,
    )  # a target, or a file's answer
    return sides + [given] * (max(1, len(inputs)) - len(sides))


def planned_call_findings(
    plan: Plan, only: Collection[str] | None = None, redo: Collection[str] = ()
) -> Iterator[Finding]:
    """The estimate and how it compares with the budget; nothing for a job without endpoints and judges.

    Raises:
        ConfigError: the budget is money, and an endpoint has no price.
    """
    config = plan.config
    check_prices(config, config.budget)
    if config.budget is not None and not any(endpoints_in(config)):
        yield Notice(
            "budget counts requests to `kind: openai` endpoints, and this job names none.", "warning"
        )
    found = planned_calls(plan, only, redo)
    if not found:
        return
    yield from call_findings(found)
    if not all(each.is_counted for each in found):
        yield Notice(f"* For each {_UNKNOWN_PROMPTS:,} prompts: the source is too large to count here.")
    if plan.method and plan.method.config.train.choose and any(endpoints_in(plan.checks.rewards[0])):
        yield Notice(
            "train.choose adds the reward's requests for the validation prompts at each checkpoint or candidate.",
        )
    if config.budget is not None:
        yield from _budget_findings(config, [each.calls for each in found if each.calls.endpoint])


def call_findings(found: Sequence[StageCalls]) -> Iterator[Finding]:
    """The estimate as a table, with what it assumes."""
    rows = []
    for each in found:
        name = each.stage + ("" if each.is_counted else " *")
        rows.append((name, each.calls.source, *_cells(each.calls.usage, each.calls.endpoint is None)))
    remote = [each.calls for each in found if each.calls.endpoint is not None]
    if len(remote) > 1:
        rows.append(("endpoints", "total", *_cells(sum((each.usage for each in remote), Usage()))))
    numeric = ("requests", "prompt tokens", "output tokens", "cost")
    yield Notice("Requests to endpoints and judges", "heading")
    yield Table(("stage", "source", *numeric), rows, numeric)
    yield Notice(
        "Estimates: a token is assumed to be 4 bytes, and every generated text max_tokens long.",
    )
    if any(each.answers_per_request > 1 for each in remote):
        singly = sum((each.one_at_a_time().usage for each in remote), Usage())
        yield Notice(f"If the servers return one response per request (no n): {singly.sentence()}.")
    if any(each.cost is None for each in remote):
        yield Notice("For the cost, give each endpoint price: {input: .., output: ..}, per million tokens.")
    if minutes := _least_minutes(remote):
        yield Notice(f"At the rate limits this takes {duration(60 * minutes)}.")


def _cells(usage: Usage, is_local: bool = False) -> list[str]:
    cost = NONE if usage.unpriced_requests else money(usage.cost)
    numbers = (usage.requests, usage.prompt_tokens, usage.completion_tokens)
    return [*(f"{value:,.0f}" for value in numbers), "local" if is_local else cost]


def _least_minutes(remote: Sequence[Calls]) -> float:
    """Of the slowest quota; stages of one stream overlap."""
    minutes: dict[str, list[float]] = {}
    for calls in remote:
        assert calls.endpoint is not None
        limits = (calls.endpoint.requests_per_minute, calls.endpoint.tokens_per_minute)
        own = minutes.setdefault(calls.endpoint.quota, [0.0, 0.0])
        for place, (value, limit) in enumerate(
            zip((calls.requests, calls.usage.tokens), limits, strict=True)
        ):
            own[place] += value / limit if limit else 0.0
    return max(map(max, minutes.values()), default=0.0)


def _budget_findings(config: JobConfig, remote: Sequence[Calls]) -> Iterator[Finding]:
    assert config.budget is not None
    spent = total(spent_so_far(config.root))
    expected = sum((each.usage for each in remote), spent)
    used = in_units(spent)
    for unit, limit in config.budget:
        if limit is not None:
            yield Notice(
                f"budget.{unit} is {amount(unit, limit)}, of which {amount(unit, used[unit])} is spent.",
            )
    if unit := exceeded(config.budget, replace(expected, requests=round(expected.requests))):
        yield Notice(
            f"The estimate is above budget.{unit}. If the budget is used up, the job stops with exit code 4 and "
            "resumes with a higher one.",
            "warning",
        )


def spending_summary(config: JobConfig) -> str:
    """One line with all that the job has spent so far; "" if it has spent nothing."""
    spent = total(spent_so_far(config.root))
    return f"Spent on endpoints: {spent.sentence()}." if spent.requests else ""
