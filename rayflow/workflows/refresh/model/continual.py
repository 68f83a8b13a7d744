"""The plan of a night's training under `refresh.continual`: its rows, its settings, and whether it searches.

The plan is a function of the table and of the earlier models' records, so a resumed night makes the same one.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from datetime import date, timedelta
from itertools import chain
from typing import Any

from rayflow.config.refresh import RefreshConfig
from rayflow.core.formatting import count
from rayflow.core.options import build
from rayflow.core.verdict_rules import NO_HARM, Rule
from rayflow.losses.base import needs
from rayflow.pipeline.stages.set_aside import num_set_aside
from rayflow.results.rated_models import raters_objection
from rayflow.rounds.configs import for_endpoints
from rayflow.storage.artifact import fingerprint
from rayflow.training.options import ChoiceOptions
from rayflow.training.search import rate_text
from rayflow.training.tuning import next_target, next_tuning
from rayflow.workflows.refresh.folder import RefreshFolder
from rayflow.workflows.refresh.history import ModelResult
from rayflow.workflows.refresh.model.gate import read_models
from rayflow.workflows.refresh.model.replay import TrainingRows, new_and_replayed
from rayflow.workflows.refresh.model.serving import Pointer, is_new_base
from rayflow.workflows.refresh.model.usable_rows import VersionIds, has_targets, ids_by_version
from rayflow.workflows.refresh.retention import NUM_CONTINUED, is_run_gone
from rayflow.workflows.refresh.table.delta import PreferenceTable

MIN_VALIDATION_PROMPTS = 16
"""On fewer, a search chooses by chance."""


@dataclass(frozen=True)
class TrainingPlan:
    """What a night trains.

    Attributes:
        config: the refresh's, with tonight's `train` block.
        settings: the fingerprint of the user's own training settings. A change ends what earlier nights have tuned.
        notes: sentences on tonight's settings.
        continued: the held-back model that it begins with, in place of the served one.
    """

    config: RefreshConfig
    rows: TrainingRows
    settings: str
    notes: tuple[str, ...] = ()
    continued: ModelResult | None = None

    @property
    def description(self) -> str:
        rows = self.rows
        replayed = f" ({rows.num_new:,} new, {rows.num_replayed:,} replayed)" if rows.num_replayed else ""
        model = self.continued
        start = f"It continues model {model.version}, which is not clearly better yet." if model else ""
        return " ".join(
            filter(None, (f"Training on {count(rows.total, 'row')}{replayed}.", start, *self.notes))
        )


def plan_training(
    config: RefreshConfig, folder: RefreshFolder, version: int, pointer: Pointer | None
) -> TrainingPlan:
    """For one table version. `pointer` is None without `refresh.promote`."""
    options, promote, first_day = config.refresh.continual, config.refresh.promote, None
    if promote is not None and pointer is not None and is_new_base(pointer, config.model):
        promote = promote.model_copy(update={"start_from": "base"})
        config = config.model_copy(update={"refresh": config.refresh.model_copy(update={"promote": promote})})
    if options is not None and options.days is not None:
        first_day = str(date.fromisoformat(folder.record(version).date) - timedelta(days=options.days - 1))
    needs_pairs = needs(build("loss", config.train.loss)).unit == "pairs"
    is_removed = folder.record(version).removed is not None  # an old day can be refreshed again
    table, ids = PreferenceTable(folder.table), dict[int, VersionIds]()
    replays = pointer is not None and config.refresh.replays
    if not is_removed:
        ids = ids_by_version(
            folder,
            version,
            needs_pairs=needs_pairs,
            first_day=first_day,
            has_warm_up=config.rounds.warm_up is not None,
            separates_initial=replays,
        )
    window = frozenset(chain(*ids.values())) if first_day and not replays else None
    rows = TrainingRows(window, tuple(sorted(ids)), sum(map(len, ids.values())))
    plan = TrainingPlan(config, rows, fingerprint({"train": config.train.identity(), "model": config.model}))
    if options is None or promote is None or pointer is None:
        return _with_due_warm_up(plan, table, version, ids)

    models = [each.result for each in read_models(folder) if each.result.version < version]
    num_held_back = sum(each.version > pointer.version for each in models)
    periods, rest = divmod(num_held_back, promote.stalled_after)
    # After 7, 14, 28, ... nights: a stall gets new attempts, and their average cost falls.
    is_stalled = rest == 0 and periods.bit_count() == 1
    if options.accumulate and promote.start_from == "service":
        plan = replace(plan, continued=model_to_continue(folder, version, pointer, models, plan.settings))
    if replays:
        rows = new_and_replayed(
            ids,
            learned_versions(pointer, models, plan.continued),
            models[-1].version if models else 0,
            backlog=max(options.backlog, promote.stalled_after) if is_stalled else options.backlog,
            replay=options.replay,
            seed=config.seed + version,
        )
    plan = _with_due_warm_up(replace(plan, rows=rows), table, version, ids)
    return _tuned(plan, models, version, is_stalled) if rows.total else plan


def _with_due_warm_up(
    plan: TrainingPlan, table: PreferenceTable, version: int, ids: dict[int, VersionIds]
) -> TrainingPlan:
    """A night without a new target has no warm-up, and so one round less."""
    config, rounds = plan.config, plan.config.rounds
    if rounds.warm_up is None:
        return plan
    if has_targets(table, version, [key for each in plan.rows.versions for key in ids[each]]):
        return plan
    num = rounds.num if rounds.num == "auto" else rounds.num - 1
    rounds = rounds.model_copy(update={"warm_up": None, "num": num, "overrides": rounds.overrides[1:]})
    budget = for_endpoints(config.budget) if num == 1 else config.budget
    config = config.model_copy(update={"rounds": rounds, "budget": budget})
    return replace(plan, config=config, notes=("No new row has a target, so there is no warm-up.",))


def model_to_continue(
    folder: RefreshFolder, version: int, pointer: Pointer, models: Sequence[ModelResult], settings: str
) -> ModelResult | None:
    """The latest held-back model that did no harm; None if training starts from the served model.

    Its win rate plays no part. Choosing by it would fit the models to the gate's prompts, night after night.
    """
    for model in reversed(models[-NUM_CONTINUED:]):
        training = model.training
        if training is None or model.version < pointer.version or training.served != pointer.version:
            return None
        is_harmless = model.win_rate is not None and training.failed and NO_HARM.issuperset(training.failed)
        if is_harmless and training.settings == settings and not raters_objection(model.path):
            line = _with_ancestors(model.version, models)
            return model if _has_valid_rows(folder, line, version) else None
    return None


def _has_valid_rows(folder: RefreshFolder, line: Sequence[int], version: int) -> bool:
    """Whether nothing that these models have learned was deleted, withdrawn, or scored by another reward since."""
    first, latest = line[-1], line[0]
    if (
        is_run_gone(folder, latest)
        or folder.record(first).recipe["reward"] != folder.record(version).recipe["reward"]
    ):
        return False
    changes = (each["by"] for later, each in folder.promoted().items() if first < later <= version)
    return {"discard", "rollback"}.isdisjoint(changes)


def _with_ancestors(version: int, models: Sequence[ModelResult]) -> list[int]:
    """A model, the held-back model that it continued, and so on."""
    continued = {each.version: each.training.continued for each in models if each.training}
    line = [version]
    while (earlier := continued.get(line[-1])) is not None:
        line.append(earlier)
    return line


def learned_versions(
    pointer: Pointer, models: Sequence[ModelResult], continued: ModelResult | None = None
) -> set[int]:
    """The table versions whose rows tonight's starting model, or a model that it continues, has trained on."""
    trainings, learned = {each.version: each.training for each in models}, set[int]()
    ends = [each.version for each in (*pointer.lineage(), continued) if each is not None]
    for version in (each for end in ends for each in _with_ancestors(end, models)):
        training = trainings.get(version)
        versions = None if training is None else training.versions
        learned.update(range(version + 1) if versions is None else versions)
    return learned


def _tuned(plan: TrainingPlan, models: Sequence[ModelResult], version: int, is_stalled: bool) -> TrainingPlan:
    config, train = plan.config, plan.config.train
    options, promote = config.refresh.continual, config.refresh.promote
    assert options is not None and promote is not None
    last = models[-1].training if models else None
    last = last if last is not None and last.settings == plan.settings else None
    if (
        last is not None and promote.start_from == "base"
    ):  # a loss to the served model is no sign of a high rate
        last = replace(last, failed=[Rule.NO_GAIN if name in set(Rule) else name for name in last.failed])
    max_drift = config.limits.max_drift if config.measures_drift and not promote.allows_drift else None
    min_weight = train.stay_close or (options.stay_close if max_drift else 0.0)
    tuning = next_tuning(last, plan.rows.total, min_weight, max_drift)
    update: dict[str, Any] = {}
    notes = [*plan.notes, tuning.reason]
    if train.learning_rate == "auto" and train.choose is not None:
        can_validate = config.prompts.validation or num_set_aside(plan.rows.total) >= MIN_VALIDATION_PROMPTS
        rate = None if is_stalled else tuning.learning_rate
        choose: dict[str, Any] = {"first_rate": rate or train.choose.first_rate}
        if not config.has_rounds and (options.search == "always" or (rate is None and can_validate)):
            notes.append("A search chooses the learning rate.")
        else:
            choose |= {"max_trainings": 1, "validate_models": train.validates_checkpoints}
            notes += [f"The learning rate is {rate_text(rate)}."] if rate else []
        update["choose"] = train.choose.model_copy(update=choose)
    elif train.choose is None and max_drift:
        update["choose"] = ChoiceOptions(baseline="sft", limits=config.limits, validate_models=False)
    if train.is_adaptive:
        update["target_kl"] = next_target(last, tuning.rate_factor, train.target_kl, train.target_kl)
    if tuning.stay_close:
        update |= {"stay_close": tuning.stay_close, "stay_close_seed": version}
        notes.append(f"The weight of stay_close is {tuning.stay_close:g}.")
    config = config.model_copy(update={"train": train.model_copy(update=update)})
    return replace(plan, config=config, notes=tuple(notes))
