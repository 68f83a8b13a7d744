"""Diagnoses a run from its stored scores, with one shard in memory at a time."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from dataclasses import dataclass, replace

import numpy as np

from rayflow.core.options import KindOptions, build
from rayflow.core.rows import Episodes, Lengths, Scores, Task, Texts
from rayflow.core.schema import view
from rayflow.core.seeds import derive, rng
from rayflow.environments.transcript import whole_texts
from rayflow.errors import ArtifactError, ConfigError, DataError
from rayflow.pairing.right_wrong import RightWrong
from rayflow.pipeline.plan import Plan
from rayflow.pipeline.stages.base import read_rows
from rayflow.pipeline.stages.beta import reward_batches, stacked, task_names, usual_size
from rayflow.results.diagnose.estimate import Diagnosis, Rule, Sample, Settings, diagnose_rewards
from rayflow.results.diagnose.pass_rates import PassRates, pass_rates
from rayflow.selection.base import selection_needs
from rayflow.selection.beta import BetaTarget
from rayflow.selection.gumbel import Gumbel
from rayflow.selection.rejection import RejectionSampling
from rayflow.storage.artifact import Artifact, as_written

TEMPERED = (RejectionSampling.Config, Gumbel.Config)
"""Settings of the rules that have a beta of the same meaning."""
BETA_WASTES_PAIRS = (
    "With binary rewards, a small beta accepts only right responses, which tie and give no pair. For a "
    "pairwise loss, use select: all with pair: right_wrong instead of the recommended beta."
)
MAX_SAMPLED = 2_000
"""Prompts drawn for what needs texts, lengths or the real rule: enough for an interval of a few percent."""


@dataclass(frozen=True)
class TaskDiagnosis:
    """What was found for one task.

    Attributes:
        name: "" under a single reward.
        rates: None where its rewards do not mean right and wrong.
        beta: None where there is no beta to choose.
        remark: why there is none where one was looked for, or why it does not suit the task.
    """

    name: str
    rates: PassRates | None
    beta: Diagnosis | None = None
    remark: str = ""


def diagnose_tasks(
    plan: Plan, betas: Sequence[float], num_accepted: int | None, kl_budget: float | None
) -> list[TaskDiagnosis]:
    """Pass rates and beta of each task; of the whole run under a single reward. Arguments as in `diagnose_run`.

    A verifier's run that selects without a beta gets none, unless an argument asks for one.

    Raises:
        ArtifactError, ConfigError, DataError: see `diagnose_run`; for a task with nothing to choose, a remark instead.
    """
    method, pair, scored = plan.method, plan.config.pair, _first_draw(plan)[-1]
    assert method is not None
    margin = (pair if isinstance(pair, RightWrong.Config) else RightWrong.Config()).min_margin
    asked = bool(betas) or num_accepted is not None or kl_budget is not None
    tasks = []
    for name in task_names(scored) if method.by_task else [""]:
        rates = pass_rates(reward_batches(scored, name or None, _size(plan, scored, name or None)), margin)
        verifier = name in method.verified_tasks
        task = TaskDiagnosis(name, rates if verifier or rates.binary else None)
        if asked or not verifier or isinstance(plan.config.select, TEMPERED):
            try:
                task = replace(task, beta=diagnose_run(plan, betas, num_accepted, kl_budget, name or None))
            except DataError as error:
                if not name and task.rates is None:
                    raise
                task = replace(task, remark=str(error))
        if task.beta and task.rates and method.unit == "pairs":
            task = replace(task, remark=BETA_WASTES_PAIRS)
        tasks.append(task)
    return tasks


def _first_draw(plan: Plan) -> list[Artifact]:
    """The samples and their scores as first drawn: prompts that were sampled again have more than the others.

    Raises:
        ArtifactError, ConfigError: see `diagnose_run`.
    """
    if not plan.config.selects:
        raise ConfigError(
            f"{plan.config.root} trains on dataset responses (source {plan.config.source}): without scored "
            "samples there is no beta to choose."
        )
    if "score" not in plan.artifacts:
        raise ConfigError(
            f"{plan.config.root} has no rewards, because none of its stages uses them: there is no beta to "
            "choose. Run it with --set score=always to score the candidates."
        )
    sampled, scored = (as_written(plan.artifacts[name]) for name in ("sample", "score"))
    sampled.manifest()
    if not scored.manifest().num_rows:
        raise ArtifactError(f"{scored.folder} has no scores: every prompt failed. See its failures.jsonl.")
    return [sampled, scored]


def diagnose_run(
    plan: Plan,
    betas: Sequence[float],
    num_accepted: int | None,
    kl_budget: float | None,
    task: str | None = None,
) -> Diagnosis:
    """Diagnose a run from its prompts, samples and scores. Loads no model.

    Args:
        plan: the run.
        betas: values to show; empty for a grid that fits the rewards.
        num_accepted: responses per prompt; None for the run's own, or an eighth of the candidates, and at least
            two of three or more for a loss over pairs.
        kl_budget: nats; None for the default.
        task: only the prompts of this task; None for all.

    Raises:
        ArtifactError: the samples or the scores are not finished, or hold no row.
        ConfigError, DataError: see `rayflow.results.diagnose.estimate.diagnose_rewards`; or the run samples nothing.
    """
    sampled, scored = _first_draw(plan)
    size = _size(plan, scored, task)
    num_prompts = sum(len(_places(scored, index, task, size)) for index in range(scored.num_shards))
    config = plan.config
    by_answer = getattr(config.select, "text_keyed", False)
    ids, sample = draw_sample(
        [sampled, scored], num_prompts, config.seed, task=task, size=size, by_answer=by_answer
    )
    num_candidates = sample.rewards.shape[1]
    # A pair needs two accepted responses, but accepting two of two leaves no beta to diagnose.
    fewest = 2 if plan.method is not None and plan.method.unit == "pairs" and num_candidates > 2 else 1
    own = selection_needs(config.select).num_accepted or max(fewest, num_candidates // 8)
    tempered = isinstance(config.select, TEMPERED)
    settings = Settings(
        num_accepted=num_accepted or own,
        betas=tuple(betas),
        own_beta=_own_beta(plan, task) if tempered else None,
        own_kind=config.select.kind if tempered else "",
        own_accepted=own if tempered else None,
        kl_budget=kl_budget,
        seed=config.seed,
    )
    rule = make_rule(plan, ids, sample.texts, settings.num_accepted)
    return diagnose_rewards(lambda: reward_batches(scored, task, size), num_prompts, sample, rule, settings)


def _size(plan: Plan, scored: Artifact, task: str | None) -> int | None:
    """The number of candidates of the prompts that are looked at, where sources may have left some prompts fewer."""
    return usual_size(scored, task) if plan.config.sample.has_other_models else None


def _own_beta(plan: Plan, task: str | None) -> float | None:
    """The beta that the run selects with; None where it has yet to be solved, or each prompt has its own."""
    beta = plan.config.select.beta_by_task.get(task, plan.config.select.beta)
    if not isinstance(beta, BetaTarget):
        return None if beta == "auto" else beta
    solved = plan.artifacts["beta"]
    if not solved.committed:
        return None
    extra = solved.manifest().extra
    return (extra if task is None else extra["tasks"][task]).get("beta")  # none for all tasks together


def draw_sample(
    sources: Sequence[Artifact],
    num_prompts: int,
    seed: int,
    limit: int = MAX_SAMPLED,
    task: str | None = None,
    size: int | None = None,
    by_answer: bool = False,
) -> tuple[list[str], Sample]:
    """At most `limit` prompts, drawn by the run's seed: their ids, and what `Sample` holds of them.

    Args:
        sources: the artifacts of the candidates and of the scores, the scores last.
        num_prompts: rows of the scores, or of the task.
        seed: the run's.
        limit: prompts drawn; all if there are no more.
        task, size: only the prompts of this task, and with this number of candidates; None for all.
        by_answer: whether episodes with the same final answer count as equal, as `select.text_keyed` has it.
    """
    chosen = np.sort(rng(seed, "diagnose").choice(num_prompts, min(limit, num_prompts), replace=False))
    ids, rewards, lengths, texts = [], [], [], []
    start = 0
    for index in range(sources[-1].num_shards):
        places = _places(sources[-1], index, task, size)
        stop = start + len(places)
        inside = places[chosen[np.searchsorted(chosen, start) : np.searchsorted(chosen, stop)] - start]
        for row in (
            read_rows(sources, index, view(Scores, Lengths, Texts, Episodes), inside) if inside.size else []
        ):
            ids.append(row.prompt_id)
            rewards.append(row.rewards)
            lengths.append(row.num_tokens)  # of what the reward has judged, not of thoughts before it
            codes: dict[str, int] = {}
            whole = row.responses if by_answer else whole_texts(row.responses, row.episodes)
            texts.append(np.array([codes.setdefault(text, len(codes)) for text in whole]))
        start = stop
    return ids, Sample(rewards=stacked(rewards), lengths=stacked(lengths), texts=stacked(texts))


def _places(scored: Artifact, index: int, task: str | None, size: int | None) -> np.ndarray:
    """Positions of a shard's rows of this task and this number of candidates; None takes any."""
    if task is None and size is None:
        return np.arange(scored.shards.marker(index).rows)
    rows = read_rows([scored], index, view(Scores, Task))
    return np.flatnonzero([task in (None, row.task) and size in (None, len(row.rewards)) for row in rows])


def make_rule(plan: Plan, prompt_ids: Sequence[str], texts: np.ndarray, num_accepted: int) -> Rule:
    """The run's rule with the select stage's own seeds: at the run's beta it accepts what the run did.

    Rejection sampling in the run's variant, or Gumbel sampling; for a run that selects without a beta, rejection
    sampling.

    Args:
        plan: the run.
        prompt_ids: m prompts.
        texts: [m, n] int in [0, n), equal within a prompt where two responses have the same text.
        num_accepted: responses per prompt.
    """
    own = plan.config.select
    options = own if isinstance(own, TEMPERED) else RejectionSampling.Config()
    keys = (texts,) if selection_needs(options).needs_keys else ()
    seeds = np.array([derive(plan.config.seed, "select", prompt_id) for prompt_id in prompt_ids], np.uint64)

    def rule(rewards: np.ndarray, beta: float) -> tuple[list[np.ndarray], np.ndarray]:
        # Infinity is no setting of a rule; at the largest float, too, rewards make no difference. At 0 both rules
        # take the highest rewards, but only rejection sampling has it as a setting.
        at = {"beta": min(beta, sys.float_info.max), "num_accepted": num_accepted}
        selector = build("selection", (options if beta else _at_zero(options)).model_copy(update=at))
        found = selector.select(rewards, seeds, *keys)
        return found.per_prompt(), found.num_rounds

    return rule


def _at_zero(options: KindOptions) -> KindOptions:
    return options if isinstance(options, RejectionSampling.Config) else RejectionSampling.Config()
