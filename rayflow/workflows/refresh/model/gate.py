"""Whether a night's model may replace the one in service, by its run's stored verdict and the user's bars."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import asdict, dataclass, replace
from typing import Literal

from rayflow.config import RunConfig
from rayflow.config.refresh import PromoteOptions
from rayflow.core.formatting import percent
from rayflow.core.verdict_rules import Outcome, Rule
from rayflow.pipeline.verdict.decision import BenchmarkChange
from rayflow.pipeline.verdict.record import AgainstOriginal, StoredVerdict, read_verdict
from rayflow.plans.run import build_run_plan
from rayflow.results.advice import advice_on
from rayflow.results.verdict import verdict_of
from rayflow.storage.files import numbers, read_json, write_json
from rayflow.storage.versions import Format
from rayflow.training.search import Candidate
from rayflow.workflows.refresh.folder import RefreshFolder
from rayflow.workflows.refresh.history import ModelResult, Standing
from rayflow.workflows.refresh.model.serving import relative_path

FORMAT = Format("the verdict on a model", 1)
_ROUNDING = 1e-9


@dataclass(frozen=True)
class ModelRecord:
    """The verdict on a model, with the day of the night that reached it."""

    date: str
    result: ModelResult


def read_model(folder: RefreshFolder, version: int) -> ModelRecord | None:
    """The verdict on the model of a table version; None if there is none."""
    path = folder.models / f"{version:08d}.json"
    if not path.is_file():
        return None
    data = FORMAT.checked(read_json(path), path)
    result = ModelResult.from_dict(data["result"])
    return ModelRecord(data["date"], replace(result, path=str(folder.root / result.path)))


def read_models(folder: RefreshFolder) -> list[ModelRecord]:
    """All verdicts, oldest first."""
    return [record for version in sorted(numbers(folder.models)) if (record := read_model(folder, version))]


def store_model(folder: RefreshFolder, record: ModelRecord) -> None:
    """Write a verdict over an earlier one on the same model."""
    folder.models.mkdir(exist_ok=True)
    result = replace(record.result, path=relative_path(folder, record.result.path))
    data = {"date": record.date, "result": asdict(result), "format": FORMAT.number}
    write_json(folder.models / f"{result.version:08d}.json", data)


def judge_model(run: RunConfig, version: int, path: str, options: PromoteOptions | None) -> ModelResult:
    """The figures of a finished training run, with the gate's decision.

    Args:
        run: it has stored its verdict.
        version: of the table that it learned from.
        path: its model.
        options: the bars for a promotion. Without any, the decision only says whether the model is clearly worse.
    """
    verdict = stored_verdict(run)
    result = verdict.deciding or verdict.against_targets
    cause = advice_on(run, verdict).text if verdict.is_untrained else ""
    status: Literal["worse", "trained", "held_back", "promoted"]
    if options is None:
        is_reported = verdict.outcome == Outcome.WORSE or verdict.is_untrained
        reasons = tuple(_objections(verdict, cause).values()) if is_reported else ()
        status = "worse" if reasons else "trained"
    else:
        reasons = (
            *standing_objections(verdict, options, run.limits_key, cause),
            *failed_bars(options, verdict),
        )
        status = "held_back" if reasons else "promoted"
    return ModelResult(
        version=version,
        status=status,
        path=path,
        baseline=run.evaluate.baseline_model or run.model,
        win_rate=result.win_rate if result else None,
        low=result.low if result else None,
        high=result.high if result else None,
        reward=result.policy_reward if result else None,
        baseline_reward=result.baseline_reward if result else None,
        benchmarks=verdict.benchmarks,
        reasons=reasons,
        report=str(run.root / "report.html"),
        drift=verdict.drift.kl if verdict.drift else None,
        max_drift=run.limits.max_drift,
        standing=_standing(verdict.original.get("policy"), options),
        baseline_standing=_standing(verdict.original.get("baseline"), options),
        warnings=tuple(f"Model {version}: {each}." for each in verdict.warnings),
    )


def stored_verdict(run: RunConfig) -> StoredVerdict:
    """Of a finished training run. Only a verdict with a stamp has all the figures that the bars need."""
    verdict = read_verdict(run.root)
    if verdict is None or not verdict.stamp:
        verdict = verdict_of(build_run_plan(run))
    assert verdict is not None
    return verdict


def _standing(original: AgainstOriginal | None, options: PromoteOptions | None) -> Standing | None:
    if original is None or (result := original.opinion) is None:
        return None
    losses = []
    if options is not None:
        losses = [result.overall_loss] if options.min_win_rate else []
        # A bar that the user has set allows a smaller drop, and a larger one may still be chance.
        bar = 0.0 if options.max_benchmark_drop == "auto" else options.max_benchmark_drop
        losses += [
            f"{each.fall()}." for each in original.benchmarks if each.has_fallen and _exceeds(each, bar)
        ]
    return Standing(
        win_rate=result.win_rate,
        low=result.low,
        high=result.high,
        is_worse=bool(result.losses) or any(losses),
        clear_loss=" ".join(filter(None, losses)),
    )


def _objections(verdict: StoredVerdict, cause: str) -> dict[str, str]:
    """A sentence for each rule and limit by which the run's verdict is not "better"."""
    if verdict.is_untrained:
        return {Rule.UNTRAINED: f"No better model was found. {cause}"}
    broken = {name: f"The new model breaks {name}: {text}." for name, text in verdict.broken.items()}
    return verdict.reasons | broken


def standing_objections(
    verdict: StoredVerdict, options: PromoteOptions, limits_key: str, cause: str = ""
) -> Iterator[str]:
    """Those that no setting of `refresh.promote` lifts, each with the setting that would."""
    tolerant = options.min_win_rate < 0.5, "set refresh.promote.min_win_rate below 0.5"
    unchecked = options.min_win_rate == 0, "set refresh.promote.min_win_rate to 0"
    overrides: dict[str, tuple[bool, str]] = {
        **dict.fromkeys((Rule.NO_GAIN, Rule.LOSS, Rule.LOWER_MEAN, Rule.FLAT), tolerant),
        **dict.fromkeys((Rule.MEAN_LOSS, Rule.REWARD_LOSS, Rule.SLICE_LOSS, Rule.ORIGINAL_LOSS), unchecked),
        **dict.fromkeys((Rule.FAILURES, Rule.CONSTANT, Rule.SEEN), unchecked),
        Rule.OPINION_LOSS: (False, "remove that reward from evaluate.rewards"),
        Rule.BENCHMARK_LOSS: (options.max_benchmark_drop != "auto", "set refresh.promote.max_benchmark_drop"),
    }
    for name in verdict.broken:
        faults = " and ".join(verdict.faults.get(name, ()))
        advice = (f"add {faults} to {limits_key}.allow, or " if faults else "") + f"relax {limits_key}.{name}"
        overrides[name] = _is_lifted(name, options), advice
    for name, text in _objections(verdict, cause).items():
        is_lifted, setting = overrides.get(name, (False, ""))
        if not is_lifted:
            yield f"{text} To allow that, {setting}." if setting else text


def _is_lifted(limit: str, options: PromoteOptions) -> bool:
    lifted = {"max_drift": options.allows_drift, "max_guard_rise": options.max_guard_rise != "auto"}
    return lifted.get(limit, not options.check_collapse)


def failed_checks(
    verdict: StoredVerdict, judged: StoredVerdict | Candidate, options: PromoteOptions
) -> list[str]:
    """The names of what a held-back model has failed. `judged` is the run's verdict, or one of its candidates."""
    names = [*judged.reasons, *(name for name in judged.broken if not _is_lifted(name, options))]
    if any(failed_bars(options.model_copy(update={"min_win_rate": 0}), verdict)):
        names.append("promote")
    return names or [Rule.NO_GAIN]  # only `min_win_rate` is left


def failed_bars(options: PromoteOptions, verdict: StoredVerdict) -> Iterator[str]:
    """A sentence for each number in `refresh.promote` that is missed."""
    if (result := verdict.deciding or verdict.against_targets) is None:
        return
    if options.min_win_rate not in (0, 0.5) and not result.low > options.min_win_rate:
        interval = f"{percent(result.confidence, 0)} interval {percent(result.low)} to {percent(result.high)}"
        wins = f"The new model wins {percent(result.win_rate)} ({interval}) against the model in service"
        yield f"{wins}; the interval's lower bound must be above {percent(options.min_win_rate)}."
    if isinstance(limit := options.max_benchmark_drop, float):
        original = verdict.original.get("policy", AgainstOriginal(None))
        falls = {each.name: each.fall("model 0's ") for each in original.benchmarks if _exceeds(each, limit)}
        falls |= {each.name: each.fall() for each in verdict.benchmarks if _exceeds(each, limit)}
        yield from (f"{fall}; it may fall by {100 * limit:.1f} points at most." for fall in falls.values())
    change = result.policy_tokens / result.baseline_tokens - 1 if result.baseline_tokens else 0.0
    if (limit := options.max_length_change) is not None and abs(change) > limit:
        way = "longer" if change > 0 else "shorter"
        yield f"The responses became {percent(abs(change))} {way}; at most {percent(limit)} is allowed."
    for name, (before, after) in verdict.guard_rates.items():
        if isinstance(limit := options.max_guard_rise, float) and after - before > limit + _ROUNDING:
            yield (
                f"{percent(after)} of the new model's responses fail '{name}', and {percent(before)} of those of the "
                f"model in service; that may rise by {100 * limit:.1f} points at most."
            )


def _exceeds(change: BenchmarkChange, limit: float | None) -> bool:
    return limit is not None and change.baseline - change.policy > limit + _ROUNDING
