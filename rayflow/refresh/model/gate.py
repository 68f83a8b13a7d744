"""Whether a night's model may replace the one in service, by its training run's evaluation; and the stored verdicts."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import asdict, dataclass, replace
from typing import Any

from rayflow.config import RunConfig
from rayflow.config.refresh import PromoteOptions
from rayflow.core.formatting import count, percent
from rayflow.core.options import build
from rayflow.evaluation.collapse import MAX_PROMPTS
from rayflow.evaluation.limits import guard_rates, reward_parts
from rayflow.pipeline.plans.run import build_run_plan
from rayflow.refresh.folder import RefreshFolder
from rayflow.refresh.history import BenchmarkChange, ModelResult
from rayflow.refresh.model.serving import relative_path
from rayflow.report.win_rate import answered
from rayflow.rewards.base import reward_needs
from rayflow.storage.files import numbers, read_json, write_json
from rayflow.storage.versions import Format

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
    data = FORMAT.upgraded(read_json(path), path)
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
    """The figures of a finished training run, with the verdict.

    Args:
        run: it has written its `summary.json`.
        version: of the table that it learned from.
        path: its model.
        options: the bars for a promotion. Without any, the verdict only says whether the model is clearly worse.
    """
    summary = read_json(run.root / "summary.json")
    opinions = summary.get("second_opinions") or {}
    # The first second opinion takes the training reward's place in every check of the win rate.
    evaluation = (summary.get("evaluation") or {}) | next(iter(opinions.values()), {})
    benchmarks = {name: each for name, each in (summary.get("benchmarks") or {}).items() if each}
    if options is None:
        reasons = tuple(_clear_losses(evaluation, benchmarks))
    elif missing := tuple(_missing_results(run, evaluation, benchmarks)):
        reasons = missing
    else:
        reasons = (
            *failed_checks(options, evaluation, benchmarks, summary.get("collapse")),
            *_risen_guards(run, options.max_guard_rise),
        )
    reasons += tuple(_choice_faults(run, summary.get("choice") or {}, opinions))
    return ModelResult(
        version=version,
        status=("worse" if reasons else "trained")
        if options is None
        else "held_back"
        if reasons
        else "promoted",
        path=path,
        baseline=run.evaluate.baseline_model or run.model,
        win_rate=evaluation.get("win_rate"),
        low=evaluation.get("low"),
        high=evaluation.get("high"),
        reward=evaluation.get("policy_reward"),
        baseline_reward=evaluation.get("baseline_reward"),
        benchmarks=tuple(_change(name, each) for name, each in benchmarks.items()),
        reasons=reasons,
        report=str(run.root / "report.html"),
    )


def _choice_faults(run: RunConfig, choice: dict[str, Any], opinions: dict[str, Any]) -> Iterator[str]:
    """What the further second opinions and the limits of a search say against the model."""
    for name, each in list(opinions.items())[1:]:
        if each["excludes_half"] and each["win_rate"] < 0.5:
            yield f"By the second opinion '{name}' the new model wins only {_win_rate(each)}."
    if run.train.searches and choice and choice["learning_rate"] is None:
        yield f"No better model was found. {choice['cause']}"
    elif run.train.searches:
        yield from (
            f"The new model breaks {name}: {text}." for name, text in choice.get("broken", {}).items()
        )


def _missing_results(
    run: RunConfig, evaluation: dict[str, Any], benchmarks: dict[str, dict[str, Any]]
) -> Iterator[str]:
    """A bar that was not measured is not cleared. A summary has null for NaN, and for an unfinished stage."""
    if evaluation.get("low") is None:
        yield "The new model has no win rate against the model in service."
    for benchmark in run.evaluate.benchmarks:
        if benchmark.name not in benchmarks:
            yield f"Benchmark {benchmark.name} has no result for the new model."


def failed_checks(
    options: PromoteOptions,
    evaluation: dict[str, Any],
    benchmarks: dict[str, dict[str, Any]],
    collapse: dict[str, Any] | None,
) -> Iterator[str]:
    """A sentence for every bar that is not cleared. The arguments are these sections of a run's `summary.json`."""
    wins = f"The new model wins {_win_rate(evaluation)} against the model in service"
    if not evaluation["low"] > options.min_win_rate:
        yield f"{wins}; the interval's lower bound must be above {percent(options.min_win_rate)}."
    elif evaluation["low"] > 0.5 and options.min_win_rate >= 0.5 and not evaluation["excludes_half"]:
        yield (
            f"{wins}, but too few of the {count(evaluation['num_prompts'], 'held-out prompt')} distinguish the "
            "two models for that interval to be reliable. Give prompts.evaluation more prompts."
        )
    limit = options.max_benchmark_drop
    for name, result in benchmarks.items():
        if limit is not None and -result["difference"]["mean"] > limit + _ROUNDING:
            yield f"{_fall(name, result)}; it may fall by {100 * limit:.1f} points at most."
    change, limit = evaluation["length_change"], options.max_length_change
    if limit is not None and change is not None and abs(change) > limit:
        way = "longer" if change > 0 else "shorter"
        yield f"The responses became {percent(abs(change))} {way}; at most {percent(limit)} is allowed."
    if options.check_collapse and collapse and collapse["signs"]:
        yield f"The new model shows signs of collapse: {'; '.join(collapse['signs'])}."


def _clear_losses(evaluation: dict[str, Any], benchmarks: dict[str, dict[str, Any]]) -> Iterator[str]:
    # A good model may still lose against the prompts' targets.
    is_model = evaluation and evaluation["baseline"] != "targets"
    if is_model and evaluation["excludes_half"] and evaluation["win_rate"] < 0.5:
        yield f"The new model wins only {_win_rate(evaluation)} against its baseline."
    for name, result in benchmarks.items():
        if result["difference"]["significant"] and result["difference"]["mean"] < 0:
            yield f"{_fall(name, result)}."


def _risen_guards(run: RunConfig, limit: float | None) -> Iterator[str]:
    """Counted from the responses: a stored reason names a guard only where the verifier had no complaint."""
    parts = reward_parts(build("reward", run.reward)) if limit is not None and run.reward else ()
    guarded = [needs for needs in map(reward_needs, parts) if needs.guards is not None]
    if limit is None or not guarded:
        return
    pairs = answered(build_run_plan(run))
    pairs = pairs[:: -(-len(pairs) // MAX_PROMPTS)]
    after, before = (guard_rates(guarded, side) for side in zip(*pairs, strict=True))
    for name, rate in sorted(after.items()):
        if rate - before.get(name, 0.0) > limit + _ROUNDING:
            yield (
                f"{percent(rate)} of the new model's responses fail '{name}', and {percent(before.get(name, 0.0))} of "
                f"those of the model in service; that may rise by {100 * limit:.1f} points at most."
            )


def _win_rate(evaluation: dict[str, Any]) -> str:
    interval = f"{percent(evaluation['low'])} to {percent(evaluation['high'])}"
    return f"{percent(evaluation['win_rate'])} ({percent(evaluation['confidence'], 0)} interval {interval})"


def _fall(name: str, result: dict[str, Any]) -> str:
    before, after = (percent(result[side]["accuracy"]) for side in ("baseline", "policy"))
    return f"Benchmark {name} fell from {before} to {after}"


def _change(name: str, result: dict[str, Any]) -> BenchmarkChange:
    return BenchmarkChange(
        name=name,
        baseline=result["baseline"]["accuracy"],
        policy=result["policy"]["accuracy"],
        low=result["difference"]["low"],
        high=result["difference"]["high"],
    )
