"""A night's first step with `refresh.feedback`: compare the reward with new ratings, and retrain it on all of them.

For a function or a judge, the earlier agreement is that of its first night with ratings. The table's evaluation
prompts are held out of retraining too. A retrained model replaces only the model: guards and the other parts of the
reward stay. The data gate does not compare the raw scores of the two models.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from datetime import date, timedelta
from functools import cached_property
from itertools import chain
from typing import Any

import numpy as np

from rayflow.config import PromptSource
from rayflow.config.refresh import FeedbackOptions, RefreshConfig, source_of_day
from rayflow.config.reward import RewardConfig
from rayflow.core.events import inform, only_listening
from rayflow.core.options import KindOptions
from rayflow.core.rows import Example, Failure, Prompt
from rayflow.core.stats import sign_flip_p
from rayflow.errors import DataError
from rayflow.evaluation.agreement import agreement_of, fall_of, prompt_shares
from rayflow.evaluation.measures import Interval
from rayflow.models.resolve import CHECKSUMS, model_digest
from rayflow.pipeline.execute import Pipeline, make_runner
from rayflow.pipeline.plan import Plan
from rayflow.pipeline.stages.prompts import source_identity
from rayflow.pipeline.stages.reward_model import JudgedRow, JudgeStage, PreferenceStage, judged_rows, pairs_of
from rayflow.plans.reward import build_reward_plan
from rayflow.results.reward_job import held_out_accuracy, reward_jobs, stored_rows
from rayflow.results.stored_config import stored_config
from rayflow.sources.dedup import normalized
from rayflow.sources.files.hub import is_on_hub
from rayflow.sources.holdout import position_of
from rayflow.sources.preferences import is_evaluation_prompt, read_preferences
from rayflow.sources.read import DROPPED, Look, datasets_of, ignore, read
from rayflow.storage.artifact import fingerprint
from rayflow.storage.paths import Place, copy, delete, names_in
from rayflow.workflows.refresh.days import config_of_day, has_prompts, has_rows
from rayflow.workflows.refresh.folder import RefreshFolder
from rayflow.workflows.refresh.reward import serving
from rayflow.workflows.refresh.reward.serving import RewardCheck
from rayflow.workflows.refresh.table.deleted import DeletedRows
from rayflow.workflows.refresh.table.held_out import day_file, stored_days
from rayflow.workflows.refresh.todo import read_back

_SIGNIFICANCE = 0.1
"""One-sided. A retrained reward has more data and is rarely worse, so a stricter test would only keep stale ones."""
_WORK = "work-"
_NUM_KEPT = 5


@dataclass(kw_only=True)
class _SomeRows(PreferenceStage):
    """The rows for which `keeps` holds. The name of the job's directory stands for that choice."""

    keeps: Callable[[Prompt], bool] = lambda row: True

    def read(self, look: Look = ignore, taken: Counter[str] | None = None) -> Iterator[Prompt | Failure]:
        """Unusable ratings are left out: the night has reported them."""
        return (row for row in super().read(look, taken) if isinstance(row, Prompt) and self.keeps(row))


class FeedbackStep:
    """See the module. `config` has the reward as the user wrote it, and `{date}` in its paths."""

    def __init__(self, config: RefreshConfig, folder: RefreshFolder, day: str) -> None:
        assert config.refresh.feedback is not None
        self._config, self._folder, self._day = config, folder, day
        self._options: FeedbackOptions = config.refresh.feedback
        self._job = serving.retrained_job(config)[1] if self._options.retrain else None
        self.warnings: list[str] = []

    @cached_property
    def _source(self) -> PromptSource | None:
        """All ratings so far. Nobody rates every day, so a day may have no file."""
        data, today = self._options.data, date.fromisoformat(self._day)
        days = [*self._folder.finished_days(), self._day]
        first = date.fromisoformat(min(days)) - timedelta(days=self._config.refresh.catch_up_days)
        parts = {
            # All days of a dataset are one task, so they share a rating scale.
            (number, part.path): part.model_copy(update={"weight": None, "task": f"feedback-{number}"})
            for offset in range((today - first).days + 1)
            for number, part in enumerate(
                datasets_of(source_of_day(data, str(first + timedelta(days=offset))))
            )
        }
        found = tuple(filter(has_rows, parts.values()))
        if not found:
            self.warnings.append(f"refresh.feedback.data has no ratings yet: {data.name}")
        return PromptSource(mix=found) if found else None

    @cached_property
    def _ratings(self) -> dict[str, bool]:
        """By id, whether a rating is held out. Those that the configured reward was trained on say nothing of it."""
        rows, failures = {}, list[Failure]()
        learned = {
            row.prompt_id for job in reward_jobs(self._config.reward).values() for row in stored_rows(job)
        }
        for row in read_preferences(self._source, takes_single=self._takes_single) if self._source else ():
            if isinstance(row, Failure):
                failures += [row] if row.reason not in DROPPED else []
            elif (
                isinstance(row, Example)
                and row.pairs
                and row not in self._deleted
                and row.prompt_id not in learned
            ):
                rows[row.prompt_id] = self._is_held_out(row)
        if failures:
            self.warnings.append(
                f"Unusable rows in refresh.feedback.data: {len(failures):,}. {failures[0].detail}"
            )
        return rows

    @cached_property
    def _new(self) -> set[str]:
        return self._ratings.keys() - serving.checked_ids(self._folder)

    @cached_property
    def _deleted(self) -> DeletedRows:
        return DeletedRows(self._folder.deleted_keys())

    @cached_property
    def _evaluation_prompts(self) -> set[str]:
        prompts = config_of_day(self._config, self._day).prompts
        sources = [each for each in (prompts.validation, prompts.evaluation) if each and has_prompts(each)]
        rows = (row for source in sources for row in read(source, Prompt) if isinstance(row, Prompt))
        pooled = (row for day in stored_days(self._folder) for row in read_back(day_file(self._folder, day)))
        of_job = stored_rows(self._job, "eval-prompts") if self._job else ()
        return {normalized(row.question) for row in chain(rows, pooled, of_job)}

    @cached_property
    def _takes_single(self) -> bool:
        return self._job is None or stored_config(self._job, RewardConfig).kind == "classifier"

    def _is_held_out(self, row: Prompt) -> bool:
        text = normalized(row.question)
        is_evaluated = is_evaluation_prompt(row) or text in self._evaluation_prompts
        return is_evaluated or position_of(f"feedback {text}") < self._options.holdout_fraction

    @property
    def has_work(self) -> bool:
        """Whether there are ratings that no night has seen."""
        return bool(self._new)

    def run(self) -> RewardCheck:
        """Make the check, and store it. A retrained reward that agrees better is in service afterwards."""
        folder, base = self._folder, serving.base_of(self._config.reward)
        checks, served = serving.read_checks(folder), serving.in_service(folder, base)
        held_out = {name for name, is_held_out in self._ratings.items() if is_held_out}
        reward = serving.with_served_reward(self._config, folder).reward
        assert reward is not None and self._source is not None
        inputs = {"data": source_identity(self._source), "ratings": self._ratings, "new": sorted(self._new)}
        work = folder.rewards / f"{_WORK}{fingerprint(inputs | {'base': base, 'served': served})}"
        self._clean(keep=work)

        retrains = self._job is not None and held_out and not self._new <= held_out
        rows = self._judged(work / "served", reward, self._new | held_out if retrains else self._new)
        agreement = agreement_of(_shares([row for row in rows if row.prompt_id in self._new]))
        check = RewardCheck(
            number=len(checks) + 1,
            date=self._day,
            base=base,
            served=served,
            agreement=agreement,
            fall=fall_of(agreement, self._earlier(checks, served, base)) if agreement else "",
        )
        if retrains:
            check = self._with_retrained(check, work, [row for row in rows if row.prompt_id in held_out])
        serving.store_check(folder, check, self._new)
        self._clean()
        return check

    def _earlier(self, checks: Sequence[RewardCheck], served: int, base: str) -> Interval | None:
        """The agreement with which a reward came into service, or else its first one."""
        if served:
            return checks[served - 1].retrained
        own = (each.agreement for each in checks if each.base == base and not each.served)
        return held_out_accuracy(self._config.reward) or next(filter(None, own), None)

    def _with_retrained(self, check: RewardCheck, work: Place, old: list[JudgedRow]) -> RewardCheck:
        model = self._trained(work / "training")
        new = self._judged(
            work / "retrained", serving.with_model(self._config, model), {r.prompt_id for r in old}
        )
        common = {row.prompt_id for row in new}
        before, after = _shares([row for row in old if row.prompt_id in common]), _shares(new)
        check = replace(check, held_out=agreement_of(before), retrained=agreement_of(after))
        if after.sum() <= before.sum() or sign_flip_p(after - before) > _SIGNIFICANCE:
            return check
        target = serving.model_of(self._folder, check.number)
        delete(target)
        copy(model, target, last=(CHECKSUMS,))
        return replace(check, digest=model_digest(str(target)))

    def _trained(self, directory: Place) -> Place:
        """From the job's base model, on its data and on the ratings: the reward forgets nothing that it was taught."""
        assert self._job is not None and self._source is not None
        job = stored_config(self._job, RewardConfig)
        local = (part for part in datasets_of(job.data.train) if not is_on_hub(part.path))
        if missing := [part.path for part in local if not has_rows(part)]:
            raise DataError(
                f"The reward is retrained on the data of {self._job} too, and {missing[0]} is gone."
            )
        source = PromptSource(mix=(job.data.train, *self._source.mix))
        config = self._in(
            directory, job.model_copy(update={"data": job.data.model_copy(update={"train": source})})
        )
        plan = build_reward_plan(config)
        own = {row.prompt_id for row in stored_rows(self._job)}

        def trains(row: Prompt) -> bool:
            if row.prompt_id in own:
                return row not in self._deleted and normalized(row.question) not in self._evaluation_prompts
            return row not in self._deleted and not self._is_held_out(row)

        rows = self._rows("prompts", source, trains)
        plan = replace(plan, steps=((rows,), (plan.stages["encode"],), (plan.stages["train"],)))
        inform("Retraining the reward.")
        Pipeline(plan, make_runner(config)).run(quiet=True)
        return plan.artifacts["train"].folder / "model"

    def _judged(self, directory: Place, reward: KindOptions, ids: set[str]) -> list[JudgedRow]:
        assert self._source is not None
        settings = {"kind": "classifier", "model": self._config.model, "data": {"train": self._source}}
        config = self._in(directory, RewardConfig.model_validate({"name": "ratings", **settings}))
        rows = self._rows("eval-prompts", self._source, lambda row: row.prompt_id in ids)
        judge = JudgeStage(
            name="eval-judge",
            inputs=(rows.name,),
            model=config.model,
            reward_options=reward,
            pool=config.compute.score,
        )
        plan = Plan(config, ((rows,), (judge,)))
        with only_listening():
            Pipeline(plan, make_runner(config)).run()
        return list(judged_rows(list(plan.artifacts.values())))

    def _rows(self, name: str, source: PromptSource, keeps: Callable[[Prompt], bool]) -> _SomeRows:
        size, chat = self._config.compute.shard_size, self._config.chat
        return _SomeRows(
            name=name, source=source, shard_size=size, chat=chat, takes_single=self._takes_single, keeps=keeps
        )

    def _in(self, directory: Place, config: RewardConfig) -> RewardConfig:
        """On the night's machines."""
        compute = type(config.compute).model_validate(self._config.compute.model_dump(exclude_unset=True))
        placed: dict[str, Any] = {"name": directory.name, "runs_dir": str(directory.parent), "notify": None}
        return config.model_copy(update=placed | {"compute": compute})

    def _clean(self, keep: Place | None = None) -> None:
        """Working files hold the ratings' texts, which a later deletion would not find there."""
        rewards = self._folder.rewards
        rewards.mkdir(exist_ok=True)
        for name in names_in(rewards):
            if name.startswith(_WORK) and rewards / name != keep:
                delete(rewards / name)
        serving.clean_rewards(self._folder, self._config.refresh.retention.models or _NUM_KEPT)


def _shares(rows: Sequence[JudgedRow]) -> np.ndarray:
    pairs = pairs_of(sorted(rows, key=lambda row: row.prompt_id))
    return prompt_shares(pairs.margins, pairs.prompts)
