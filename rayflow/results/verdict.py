"""The verdict of a run or an evaluation. It is decided once for the job's finished stages, and stored."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import replace

from rayflow.config import RunConfig
from rayflow.config.evaluate import EvaluateConfig
from rayflow.evaluation.side_by_side import prompt_verdicts
from rayflow.evaluation.verdict import UNTRAINED, Comparison
from rayflow.pipeline.plan import Plan
from rayflow.pipeline.stages.drift import drift_of
from rayflow.pipeline.stages.evaluate import EvaluateStage
from rayflow.pipeline.stages.measure import MeasureStage, judge_verdicts, judged_rows
from rayflow.pipeline.stages.search import candidates_of
from rayflow.pipeline.stages.side_by_side import SideBySideStage
from rayflow.pipeline.verdict.comparison import comparison_of, seen_prompts
from rayflow.pipeline.verdict.decide import Evidence, decide, opinion_of
from rayflow.pipeline.verdict.decision import BenchmarkChange
from rayflow.pipeline.verdict.record import StoredVerdict, read_verdict, write_verdict
from rayflow.plans.benchmarks import SIDES, result_name
from rayflow.plans.stored import open_plan
from rayflow.results.reward_job import learned_evaluation_prompts
from rayflow.sources.holdout import units_of
from rayflow.storage.artifact import fingerprint
from rayflow.storage.paths import as_place
from rayflow.training.metrics import trained_rate
from rayflow.training.options import LimitOptions
from rayflow.training.search import winner


def verdict_of(plan: Plan) -> StoredVerdict | None:
    """The stored verdict, which is decided first if a stage or a limit has changed since.

    It is None until a run has trained or an evaluation is measured, and for the other kinds of job.
    """
    config = plan.config
    last = plan.artifacts.get("train" if isinstance(config, RunConfig) else "measure")
    if not isinstance(config, RunConfig | EvaluateConfig) or last is None or not last.committed:
        return None
    limits = config.limits or LimitOptions()
    manifests = {name: each.manifest() for name, each in plan.artifacts.items() if each.committed}
    stages = {name: (each.started, each.num_rows) for name, each in manifests.items()}
    stamp = fingerprint(
        {"stages": stages, "planned": [*plan.stages], "limits": limits.model_dump(mode="json")}
    )
    verdict = read_verdict(config.root)
    if verdict is None or verdict.stamp != stamp:
        decided = (
            _of_run(plan, config) if isinstance(config, RunConfig) else _of_evaluation(plan, config, limits)
        )
        write_verdict(config.root, verdict := replace(decided, stamp=stamp))
    return verdict


def _of_run(plan: Plan, config: RunConfig) -> StoredVerdict:
    names = [each.name for each in config.evaluate.benchmarks]
    evidence = Evidence(
        drift=drift_of(plan.artifacts),
        benchmarks=_benchmarks(plan, names),
        original_benchmarks={side: each for side in SIDES if (each := _benchmarks(plan, names, side))},
    )
    against_targets = None
    # A missing stage may be the one that finds the damage.
    if "evaluate" in plan.stages and not plan.left() and not plan.skipped:
        if config.evaluate.baseline == "sft":
            evidence = _with_comparisons(evidence, plan, config)
        else:  # against targets, a good model may lose
            against_targets = opinion_of(_comparison(plan, "evaluate"))
    verdict = decide(evidence, config.limits, config.rewards)
    if plan.is_untrained:
        verdict = replace(verdict, outcome=UNTRAINED.outcome, reasons=UNTRAINED.reasons, broken={})
    train = plan.artifacts["train"]
    candidates, extra = candidates_of(train), train.manifest().extra
    return replace(
        verdict,
        against_targets=against_targets,
        candidates=tuple(candidates),
        learning_rate=winner(candidates).learning_rate if candidates else trained_rate(config.train, extra),
        scale=(winner(candidates).scale if candidates else 1.0) * extra.get("scale", 1.0),
    )


def _with_comparisons(evidence: Evidence, plan: Plan, config: RunConfig) -> Evidence:
    chosen_on = [plan.artifacts["valid-prompts"]] if config.evaluate.validation else []
    trained = [*plan.of_all_rounds("prompts"), *chosen_on]
    seen = seen_prompts(plan.artifacts["eval-prompts"], trained, learned_evaluation_prompts(config.reward))
    sides = SIDES if config.evaluate.original_model else ()
    return replace(
        evidence,
        training=_comparison(plan, "evaluate", seen),
        second=[_comparison(plan, f"verdict-{name}", seen, name) for name in config.evaluate.rewards],
        original={side: _comparison(plan, f"original-verdict-{side}") for side in sides},
    )


def _of_evaluation(plan: Plan, config: EvaluateConfig, limits: LimitOptions) -> StoredVerdict:
    """The first reward decides, or without rewards the judge."""
    seen: set[str] = set()
    if config.policy.run is not None:
        trained = open_plan(as_place(config.policy.run).expanduser()).of_all_rounds("prompts")
        seen = seen_prompts(plan.artifacts["prompts"], [each for each in trained if each.committed])
    comparisons = [_comparison(plan, f"verdict-{name}", seen, name) for name in config.rewards]
    # The evaluation of a run lists its training reward last, as "proxy".
    has_proxy = config.policy.run is not None and [*config.rewards][-1:] == ["proxy"]
    evidence = Evidence(
        training=comparisons.pop() if has_proxy else None,
        second=comparisons,
        judged=_side_by_side(plan, config, seen),
        benchmarks=_benchmarks(plan, [each.name for each in config.benchmarks]),
        has_baseline_model=not config.baseline.target,
    )
    return decide(evidence, limits, [*config.rewards.values()])


def _comparison(plan: Plan, stage_name: str, seen: Collection[str] = (), name: str = "") -> Comparison:
    stage = plan.stages[stage_name]
    assert isinstance(stage, EvaluateStage)
    return comparison_of(stage, plan.artifacts, seen, name)


def _side_by_side(plan: Plan, config: EvaluateConfig, seen: Collection[str]) -> Comparison | None:
    measure, options = plan.stages["measure"], config.side_by_side
    assert isinstance(measure, MeasureStage)
    if options is None or measure.judged is None:
        return None
    judge = plan.stages[measure.judged]
    assert isinstance(judge, SideBySideStage)
    pairs = {pair[0].prompt_id: pair for pair in judged_rows(judge, plan.artifacts)}
    verdicts = prompt_verdicts(judge_verdicts(plan.artifacts[judge.name]), options.threshold, options.reading)

    def compared(skipped: Collection[str]) -> Comparison:
        rows = [row for row in verdicts if row.prompt_id in pairs and row.prompt_id not in skipped]
        return Comparison(
            name="side_by_side",
            rows=rows,
            pairs=[pairs[row.prompt_id] for row in rows],
            units=units_of(pairs[row.prompt_id][0] for row in rows),
            num_seen=sum(row.prompt_id in skipped for row in verdicts),
            confidence=config.interval.confidence,
            num_resamples=config.interval.num_resamples,
            seed=config.seed,
        )

    unseen = compared(seen)
    return unseen if unseen.rows else replace(unseen, on_seen=compared(()))


def _benchmarks(plan: Plan, names: Sequence[str], against_original: str = "") -> list[BenchmarkChange]:
    """The finished ones. `against_original` is the side that is compared with the original model."""
    changes = []
    for name in names:
        artifact = plan.artifacts.get(result_name(name, against_original))
        if artifact is not None and artifact.committed:
            result = artifact.manifest().extra["benchmark"]["comparison"]
            difference = result["difference"]
            change = BenchmarkChange(
                name=name,
                baseline=result["baseline"]["accuracy"],
                policy=result["policy"]["accuracy"],
                low=difference["low"],
                high=difference["high"],
                has_fallen=difference["significant"] and difference["mean"] < 0,
            )
            changes.append(change)
    return changes
