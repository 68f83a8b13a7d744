"""The directory of a job of rounds: its history, and the plan of each round in it."""

from __future__ import annotations

import math
import sys
from collections.abc import Collection, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace

from rayflow.config import RunConfig
from rayflow.core.events import warn
from rayflow.errors import ArtifactError
from rayflow.models.resolve import fetched
from rayflow.pipeline.plan import Plan, committed_stage, stored_stages
from rayflow.pipeline.retry.patch import has_unfinished_retry
from rayflow.pipeline.retry.stages import rows_to_retry
from rayflow.pipeline.run_dir import locked, open_run, store_config
from rayflow.pipeline.stages.prompts import source_identity
from rayflow.pipeline.stored_roles import read_roles
from rayflow.plans.held_out import VALIDATION, best_round_steps
from rayflow.plans.run import build_run_plan
from rayflow.results.result import result_run
from rayflow.rounds.configs import (
    checked_rounds,
    chosen_config,
    loop_config,
    round_config,
    without_evaluation,
    without_repeated_checks,
)
from rayflow.rounds.decisions import next_round
from rayflow.rounds.history import START, History, Round, read_history, round_name
from rayflow.rounds.new_reward import has_new_reward, with_stored_training
from rayflow.rounds.prompts import (
    check_enough_prompts,
    grown_validation,
    num_usable,
    planned_validation,
)
from rayflow.rounds.renewal import has_stamp, renew, with_stored_prompts
from rayflow.rounds.size import batch_size, round_size, with_sizes
from rayflow.rounds.snapshots import Snapshots
from rayflow.rounds.weights import has_lost_model, set_aside_round
from rayflow.sources.files.locate import source_digest
from rayflow.storage.artifact import fingerprint
from rayflow.storage.files import writing
from rayflow.storage.paths import Place
from rayflow.training.memory import model_size
from rayflow.training.search import first_rate


class JobDir:
    """A job of rounds under today's configuration. Nothing is written outside `opened`.

    Args:
        config: the job's.
        force: stages to recompute in every round.

    Attributes:
        common: the configuration that its rounds have in common (see `loop_config`).
        prompts, limits: today's fingerprints (see `Round`).

    Raises:
        ArtifactError: the directory holds a job that this configuration cannot continue.
    """

    def __init__(self, config: RunConfig, force: Collection[str] = ()) -> None:
        self.config, self.root, self._force = config, config.root, force
        self.history = _history_of(config)
        self.common = loop_config(config, self.history)
        self.prompts = fingerprint(source_identity(config.prompts.train))
        self.limits = fingerprint(config.limits.identity())
        self._size, self._batch_size = round_size(config), None
        if config.rounds.prompts_per_round == "auto" and self._size:
            self._batch_size = batch_size(config, num_usable(self.common, self._size))
        self._snapshots = Snapshots(self.root)
        self._has_compared_datasets = False

    def checked_plans(self) -> list[Plan]:
        """Those of `checked_rounds`, with the evaluation."""
        first = self._planned(History(is_auto=self.history.is_auto))  # as if there were no warm-up
        common = with_sizes(self.common, first.train_size, first.batch_size)
        if common.train.learning_rate == "auto" and not common.train.searches:
            train = common.train.model_copy(update={"learning_rate": first.learning_rate})
            common = common.model_copy(update={"train": train})
        configs = checked_rounds(common)
        if self.history.has_warm_up:  # it keeps the configured batch size
            configs[0] = round_config(self.common, 1, self.common.model)
        plans = [self._plan_of(*each) for each in enumerate(configs, start=1)]
        check_enough_prompts(self.config)
        return plans

    def plan(self, number: int, evaluated: bool = False) -> Plan:
        """Of a round that is in the history. Under `auto` it has the evaluation only on request."""
        round_, common = self.history.rounds[number - 1], self.common
        if round_.validation is not None:
            common = loop_config(self.config, replace(self.history, validation=round_.validation))
        config = chosen_config(common, round_, self._model_of(round_.start))
        if self.history.is_auto and not evaluated:
            config = without_evaluation(config)
        plan = self._plan_of(number, config)
        if round_.rival is not None:
            plan = replace(plan, steps=(*plan.steps, *best_round_steps(config, self._model_of(round_.rival))))
        return with_stored_training(plan) if round_.has_former_reward else plan

    def _model_of(self, number: int) -> str:
        if number == START:
            return self.config.model
        return str(stored_stages(self.root / round_name(number))["train"][-1] / "model")

    def _plan_of(self, number: int, config: RunConfig) -> Plan:
        plan, rounds = build_run_plan(config), self.config.rounds
        if number > rounds.first_alike:
            plan = without_repeated_checks(plan)
        plan = self._snapshots.applied(plan, tuple(self.root / round_name(each) for each in range(1, number)))
        return with_stored_prompts(plan, rounds.resample, self._force)

    def _planned(self, history: History) -> Round:
        """The round after the finished ones."""
        common, round_ = self.common, next_round(self.common, history)
        round_ = replace(round_, prompts=self.prompts, limits=self.limits)
        if history.is_warm_up(round_.number):
            return round_
        round_ = replace(round_, train_size=self._size, batch_size=self._batch_size)
        train, is_first = common.train, round_.number == 1 + history.has_warm_up
        if is_first and train.learning_rate == "auto" and not train.searches:
            prompts = num_usable(common, self._size or sys.maxsize)
            steps = math.ceil(prompts / (self._batch_size or train.batch_size)) * train.num_epochs
            size = model_size(common.model) or model_size(fetched(common.model))
            round_ = replace(round_, learning_rate=first_rate(train, size.parameters if size else 1e9, steps))
        return round_

    @contextmanager
    def opened(self, retry_failed: bool) -> Iterator[None]:
        """Lock the job, and reopen the finished rounds that this command has to compute again.

        Raises:
            ArtifactError: another configuration made a stored round, or another process works on the job.
        """
        with writing(self.root):
            self.root.mkdir(parents=True, exist_ok=True)
        with locked(self.root):
            stored = read_history(self.root)
            if stored is not None and stored.results:  # another process may have had the lock until now
                vars(self.history).update(vars(stored))
            self._notice_new_reward()
            checked = () if self.history.is_rejudging else self.history.results
            outdated = next((n for n in checked if self._is_outdated(n, retry_failed)), None)
            if outdated is not None:
                self._reopen(outdated)
            if self.history.results and self.history.rounds[-1].prompts not in ("", self.prompts):
                warn(
                    "The training prompts have changed. Finished rounds keep theirs, and further rounds use the new "
                    "ones. To start again: --force-stage prompts."
                )
                if self.config.prompts.validation is not None:
                    warn("Add such prompts to prompts.validation too, or no round can show a gain on them.")
            if self.history.results:
                store_config(self.config)
            yield

    def _notice_new_reward(self) -> None:
        """Keep the finished rounds as they were trained, and drop one that was begun."""
        history = self.history
        if not history.results or self._force or history.is_rejudging or not has_new_reward(self.plan(1)):
            return
        if self.config.rounds.on_reward_change == "stop":
            raise ArtifactError(
                f"{self.root} was made from another configuration: its reward has changed. To keep its rounds and "
                "continue under the new reward, add --set rounds.on_reward_change=continue. To train again from round "
                "1, use --force-stage score, or give the job a new name (--set name=...)."
            )
        for begun in history.rounds[len(history.results) :]:
            set_aside_round(self.root / begun.name)
        history.rounds = [replace(each, has_former_reward=True) for each in history.rounds if each.result]
        history.is_rejudging, history.stop = True, None
        history.write(self.root)

    def _is_outdated(self, number: int, retry_failed: bool) -> bool:
        history, run = self.history, self.root / round_name(number)
        result = history.results[number]
        # Under `auto`, the models that later rounds began with are gone. The first one shows a change for all.
        if history.is_auto and number > self.config.rounds.first_sampled:
            return not has_stamp(run, result.stamp)
        plan = self.plan(number, evaluated=True)
        self.renew(plan, self._force)
        if not has_stamp(run, result.stamp):
            return True
        if history.is_auto:
            return False
        has_work = (plan.left() and not result.untrained) or has_unfinished_retry(run)
        is_judged = history.rounds[number - 1].limits == self.limits
        return bool(has_work or not is_judged or (retry_failed and rows_to_retry(plan, retry_failed)))

    def _reopen(self, number: int) -> None:
        """Mark a round and all later ones as unfinished. Their stored stages are kept where they still apply."""
        history = self.history
        if history.is_auto:
            while (start := history.rounds[number - 1].start) and has_lost_model(
                self.root / round_name(start)
            ):
                number = start
            warn(
                f"The job is recomputed from round {number}. Later rounds are moved to {self.root / '.replaced'}."
            )
            plan = self.plan(number, evaluated=True)
            if has_lost_model(plan.config.root):
                with open_run(plan.config):
                    for name in reversed(plan.dependents(["train"])):
                        plan.artifacts[name].set_aside()
            for later in reversed(history.rounds[number:]):
                set_aside_round(self.root / later.name)
            del history.rounds[number:]
        for round_ in history.rounds[number - 1 :]:
            history.put(replace(round_, result=None))
        history.stop, history.delivered = None, [each for each in history.delivered if each < number]
        history.write(self.root)

    def begin_round(self) -> Plan:
        """Record the next round, or find the one that was begun, and make way for what it has to compute."""
        history = self.history
        history.continues_harm = history.is_sequence or self.config.rounds.on_harm == "continue"
        round_ = self._planned(history)
        if round_.number <= len(history.rounds):
            begun = history.rounds[round_.number - 1]
            if begun.batch_size and round_.batch_size:  # other pools apply from the next round on
                round_ = replace(round_, train_size=begun.train_size, batch_size=begun.batch_size)
            if begun.train_range:
                round_ = replace(round_, train_size=None, train_range=begun.train_range)
            if begun.learning_rate and self.common.train.is_adaptive:  # its samples are kept
                round_ = replace(round_, learning_rate=begun.learning_rate, target_kl=None)
            if begun == round_ or history.is_sequence:
                round_ = replace(round_, prompts=begun.prompts or round_.prompts)
            else:
                warn(f"{begun.name} starts again, because its starting model, prompts or rate have changed.")
                set_aside_round(self.root / begun.name)
        history.put(self._with_validation(round_))
        history.stop, history.max_drift = None, self.config.limits.max_drift
        history.write(self.root)
        if self.plan(round_.number).left():  # a stored round that is only judged again reads no dataset
            self._snapshots.take(self.plan(round_.number, evaluated=True))
        plan = self.plan(round_.number)
        self.renew(plan, self._force)
        store_config(self.config)  # only now: a refused configuration must not replace the stored one
        return plan

    def _with_validation(self, round_: Round) -> Round:
        """A round measures what its prompts teach only if the validation has followed the dataset."""
        history, prompts = self.history, self.config.prompts
        if history.validation is None:
            return round_
        source, validation = prompts.validation or prompts.train, None
        for earlier in reversed(history.rounds[: round_.number]):
            if (stored := committed_stage(self.root / earlier.name, VALIDATION)) and stored.identity:
                validation = earlier.validation
                is_due = earlier.number < round_.number and not self._has_compared_datasets
                self._has_compared_datasets |= is_due
                if is_due and stored.identity["content"] != source_digest(source):
                    validation = grown_validation(self.config, history.validation)
                    warn(
                        f"Rounds are now compared on {validation.num_prompts:,} prompts of the changed {source.name}."
                    )
                break
        else:
            self._has_compared_datasets = True  # the validation is yet to be read
        best = history.best
        is_outdated = best != START and history.rounds[best - 1].validation != validation
        has_rival = is_outdated and not has_lost_model(self.root / round_name(best))
        return replace(round_, validation=validation, rival=best if has_rival else None)

    def evaluated_plan(self, number: int) -> Plan:
        """Of the round that has become the result, ready for its evaluation."""
        plan, validated = self.plan(number, evaluated=True), self.plan(number)
        self.renew(
            plan, [name for name in self._force if name in plan.stages.keys() - validated.stages.keys()]
        )
        return plan

    def renew(self, plan: Plan, force: Collection[str]) -> None:
        """See `renewal.renew`."""
        shares = not self.config.rounds.resample and plan.config.name != round_name(1)
        if "score" in force and "score" not in plan.stages:  # a warm-up's validation has the same reward
            force = [
                *force,
                *(n for n, each in plan.stages.items() if each.reward_options == self.config.reward),
            ]
        renew(plan, self.plan(1) if shares else None, list(force))

    def shared(self, plan: Plan) -> Sequence[str]:
        """The stages of a round that are round 1's files."""
        return () if self.config.rounds.resample or plan.config.name == round_name(1) else plan.shared


def _history_of(config: RunConfig) -> History:
    root, is_auto = config.root, config.rounds.num == "auto"
    history, has_warm_up = read_history(root), config.rounds.warm_up is not None
    if history is None and (root / "run.json").exists():
        raise ArtifactError(f"{root} holds a run without rounds. Start the rounds {_from_model_of(root)}")
    if history is None or _has_computed_nothing(root, history):
        has_validation = config.reward and (is_auto or config.prompts.validation or config.prompts.evaluation)
        validation = planned_validation(config) if has_validation else None
        return History(is_auto=is_auto, has_warm_up=has_warm_up, validation=validation)
    if has_warm_up != history.has_warm_up:
        raise ArtifactError(
            f"{root} began {'with' if history.has_warm_up else 'without'} rounds.warm_up, and cannot change that. "
            "Restore the setting, or give the job a new name: --set name=NEW."
        )
    if is_auto and not history.is_auto:
        raise ArtifactError(
            f"{root} began with a fixed number of rounds, which are measured differently. Raise that number, or start "
            f"rounds.num: auto {_from_model_of(result_run(root))}"
        )
    return history


def _has_computed_nothing(root: Place, history: History) -> bool:
    """Such a job may have failed on its data, so its validation is planned again."""
    first = root / round_name(1)
    roles = read_roles(first, stored_stages(first))
    return (
        not history.is_sequence
        and len(history.rounds) <= 1
        and all(role.task == "read" for role in roles.values())
    )


def _from_model_of(run: Place) -> str:
    trained = [each / "model" for each in stored_stages(run).get("train", []) if (each / "model").is_dir()]
    start = f" To continue from its model, add --set model={trained[-1]}" if trained else ""
    return f"under a new name: --set name=NEW.{start}"
