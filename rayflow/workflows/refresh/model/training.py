"""The training of a night: a run of its own over the groups of one version of the table, resumable as any run."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from functools import cached_property
from typing import Any

import numpy as np

from rayflow.config import RunConfig
from rayflow.config.refresh import PromoteOptions, RefreshConfig
from rayflow.core.events import inform
from rayflow.core.rows import Prompt
from rayflow.core.schema import schema_of
from rayflow.models.chat.episode import episodes_of, with_episodes
from rayflow.models.resolve import resolve_model
from rayflow.pairing.labels import without_poor_ties
from rayflow.pipeline.checks.accepted import accepted_warning
from rayflow.pipeline.method import Method
from rayflow.pipeline.plan import Plan
from rayflow.pipeline.prompt_format import prompt_format, write_prompt_format
from rayflow.pipeline.reuse import Shelf
from rayflow.pipeline.stages.drift import START_STAGES
from rayflow.pipeline.stages.role import Role
from rayflow.pipeline.token_count import computed_tokens
from rayflow.pipeline.user_code.changes import CurrentCode
from rayflow.pipeline.verdict.record import read_verdict
from rayflow.plans.run import build_run_plan
from rayflow.report.data_set import CARD
from rayflow.results.result import result_run
from rayflow.results.stored_config import stored_config
from rayflow.rounds.configs import starting_at
from rayflow.rounds.history import read_history, round_folders
from rayflow.storage.artifact import Artifact, fingerprint
from rayflow.storage.files import numbers
from rayflow.storage.paths import Place, delete, delete_remains, new_folder
from rayflow.workflows import job
from rayflow.workflows.refresh.folder import RefreshFolder
from rayflow.workflows.refresh.history import ModelResult, Standing, TrainingResult
from rayflow.workflows.refresh.model.continual import plan_training
from rayflow.workflows.refresh.model.gate import failed_checks, judge_model, stored_verdict
from rayflow.workflows.refresh.model.serving import INITIAL, Pointer
from rayflow.workflows.refresh.retention import is_run_gone, remove_groups, training_run
from rayflow.workflows.refresh.runs import rounds_config, train_config
from rayflow.workflows.refresh.table.answers import stored_answer_counts
from rayflow.workflows.refresh.table.changes import Attempt
from rayflow.workflows.refresh.table.delta import PreferenceTable
from rayflow.workflows.refresh.table.export import export, table_rows
from rayflow.workflows.refresh.todo import line

_OF_UNCHANGED_MODEL = (
    Role("read", "benchmark"),
    Role("sample", "benchmark", "baseline"),
    Role("sample", "benchmark", "original"),
)


class Training:
    """The run that trains on a version.

    Args:
        config: the refresh's.
        folder: the table's.
        version: which.
        pointer: names the model to compare with, and to start from unless `start_from` is "base"; None without
            `refresh.promote`.
    """

    def __init__(
        self, config: RefreshConfig, folder: RefreshFolder, version: int, pointer: Pointer | None = None
    ) -> None:
        self._folder, self._version, self._pointer = folder, version, pointer
        self.plan = plan_training(config, folder, version, pointer)
        config, ids = self.plan.config, self.plan.rows.ids
        is_continual = config.refresh.continual is not None
        if pointer is not None and config.refresh.promote is not None:
            start = pointer.model if config.refresh.promote.start_from == "service" else config.model
            start = self.plan.continued.path if self.plan.continued else start
            evaluate = config.evaluate.against(pointer.model, config.model)
            if pointer.version != INITIAL:
                evaluate = evaluate.model_copy(update={"original_model": config.model})
            config = config.model_copy(update={"model": start, "evaluate": evaluate})
        if config.train.learning_rate == "auto" and not (is_continual and pointer):
            config = starting_at(config, _last_winner(folder, version))
        selection = "" if ids is None else fingerprint({"ids": sorted(ids)})[:8]
        self._groups = folder.groups(version, selection)
        self._has_rounds = config.has_rounds
        self.config = (rounds_config if self._has_rounds else train_config)(
            config, folder, version, selection
        )

    @property
    def _result_config(self) -> RunConfig:
        """Of the run that has the model and the verdict. A job of rounds must have finished one."""
        return stored_config(result_run(self.config.root), RunConfig) if self._has_rounds else self.config

    @cached_property
    def _artifacts(self) -> dict[str, Artifact]:
        """By the plan: another one, say without `train.choose`, may have numbered its training otherwise."""
        return build_run_plan(self._result_config).artifacts

    @property
    def model(self) -> Place:
        """Where the trained model is, or will be."""
        return self._artifacts["train"].folder / "model"

    @property
    def is_done(self) -> bool:
        """Whether this very training has been run to its end. The copy that it reads is there only until then."""
        code = CurrentCode(self.config.on_code_change)
        if self._groups.exists() or not _ended(self.config) or not self._artifacts["train"].committed:
            return False
        return not any(map(code.changes_in, self._artifacts.values()))

    def run(self, retry_failed: bool = False) -> None:
        """Train, or resume.

        With `refresh.promote` stages of other settings, or of another model in service, are computed again. Without it
        the run refuses them, as any run does.

        Raises:
            BusyError: another process is training on this version.
        """
        inform(self.plan.description)
        if not (self._groups / CARD).exists():
            delete_remains(self._groups)
            is_exported = self.plan.config.source == "sampled" and not self._has_rounds
            (self._write if is_exported else self._write_prompts)()
        is_gated = self._pointer is not None
        if is_gated and _is_other_job(self.config):
            delete(self.config.root, first=("summary.json",))
        outdated = self._outdated_stages() if is_gated and not self._has_rounds else []
        job.run(self.config, force=outdated, retry_failed=retry_failed, is_gated=is_gated)
        vars(self).pop("_artifacts", None)  # another round may be the best now
        learned = PreferenceTable(self._folder.table).prompts(self._version)
        counts = stored_answer_counts(self.plan.config, self._folder, self._version)
        write_prompt_format(self.model, prompt_format(self.plan.config, learned, counts))
        remove_groups(self._folder, self._version)

    def _outdated_stages(self) -> list[str]:
        """Those of other settings. Without any, the run takes what it can from earlier nights."""
        plan = build_run_plan(self.config)
        if not (outdated := [*plan.outdated()]):
            self._reuse_responses(plan)
        return outdated

    def warning(self) -> str:
        """See `accepted_warning`. The run cannot check that: it gets only the accepted responses."""
        return accepted_warning(self.plan.config, self._rows()) if self.plan.config.selects else ""

    def _reuse_responses(self, plan: Plan) -> None:
        """Take what unchanged models have computed for earlier nights. Scores are not taken: a server may change."""
        shelf = Shelf()
        for version in sorted(numbers(self._folder.models), reverse=True)[:2]:
            if version < self._version and not is_run_gone(self._folder, version):
                shelf.add(training_run(self._folder, version))
        benchmarks = [name for name, stage in plan.stages.items() if stage.role in _OF_UNCHANGED_MODEL]
        shelf.fill(plan, (*START_STAGES, "eval-prompts", "eval-sample-sft", "original-sample", *benchmarks))

    def result(self, options: PromoteOptions | None) -> ModelResult:
        """The verdict on the finished run (see `judge_model`), with the record of its training."""
        run = self._result_config
        result = judge_model(run, self._version, str(self.model), options)
        result = replace(result, report=str(self.config.root / "report.html"))
        is_first = self._pointer is not None and self._pointer.version == INITIAL
        if is_first and result.win_rate is not None and result.low is not None and result.high is not None:
            result = replace(
                result, standing=Standing(win_rate=result.win_rate, low=result.low, high=result.high)
            )
        verdict, rows = stored_verdict(run), self.plan.rows
        trained = {
            each.learning_rate: each for each in verdict.candidates if each.learning_rate and each.scale == 1
        }
        rate = verdict.learning_rate or min(trained)
        judged = verdict if verdict.learning_rate else trained[rate]
        drift = trained[rate].drift if trained else result.drift
        if run.source == "targets" and (history := read_history(self.config.root)):
            # The next night's rounds may begin at this rate, and a warm-up's would be far too high for them.
            sampled = history.results.get(2)
            rate = (sampled and sampled.learning_rate) or rate
        sampling = Attempt(self._folder.attempts / self._folder.record(self._version).attempt).run
        training = TrainingResult(
            num_rows=rows.total,
            num_replayed=rows.num_replayed,
            versions=None if rows.ids is None else list(rows.versions),
            tokens=sum(map(computed_tokens, (sampling, self.config.root, *round_folders(self.config.root)))),
            settings=self.plan.settings,
            learning_rate=rate,
            target_kl=run.train.target_kl if run.train.is_adaptive else None,
            stay_close=run.train.stay_close,
            drift=drift,
            failed=failed_checks(verdict, judged, options) if options and result.reasons else [],
            base=resolve_model(self.plan.config.model),
            served=self._pointer.version if self._pointer else None,
            change=self._pointer.change if self._pointer else None,
            continued=self.plan.continued.version if self.plan.continued else None,
        )
        return replace(result, training=training)

    def _rows(self) -> Iterator[dict[str, Any]]:
        method = Method(self.plan.config)
        for row in table_rows(PreferenceTable(self._folder.table), self._version, self.plan.rows.ids):
            # The row may have been paired for another loss.
            if method.imitates_best and not method.pairing_asks and row["pairs"]:
                row["pairs"] = without_poor_ties(np.array(row["pairs"]), np.array(row["rewards"])).tolist()
            yield row

    def _write(self) -> None:
        """The copy that the training reads."""
        table, record = PreferenceTable(self._folder.table), self._folder.record(self._version)
        try:
            export(table, record, self._groups, "groups", self._rows(), self.plan.rows.ids)
        except OSError:
            if not self._groups.exists():  # another call was faster, with the same rows
                raise

    def _write_prompts(self) -> None:
        """The same for rounds and for given responses: each prompt, with any episodes and their rewards."""
        columns = [*schema_of(Prompt).names, "responses", "thoughts", "rewards"]
        with new_folder(self._groups, last=(CARD,)) as pending:
            (pending / "data").mkdir(parents=True)
            with open(pending / "data" / "train.jsonl", "w", encoding="utf-8") as file:
                file.writelines(
                    line(_with_rewards({name: row[name] for name in columns})) for row in self._rows()
                )
            (pending / CARD).write_text(f"The prompts and responses of version {self._version}.\n")


def _last_winner(folder: RefreshFolder, version: int) -> float | None:
    """The learning rate of the latest earlier night that has kept a trained model."""
    runs = (result_run(training_run(folder, earlier)) for earlier in range(version - 1, -1, -1))
    verdicts = filter(None, map(read_verdict, runs))
    return next(filter(None, (verdict.learning_rate for verdict in verdicts)), None)


def _is_other_job(run: RunConfig) -> bool:
    """Whether the directory holds a training that `run` cannot resume. Rounds cannot be recomputed stage by stage."""
    had_rounds = read_history(run.root) is not None
    if not (run.root / "config.yaml").exists() or (run.rounds.num == 1 and not had_rounds):
        return False
    adjustable: dict[str, Any] = dict.fromkeys(("compute", "budget", "track", "runs_dir"), True)
    adjustable["evaluate"] = {"original_model"}  # it only adds stages to the evaluation
    stored = stored_config(run.root, RunConfig)
    return stored.model_dump(exclude=adjustable) != run.model_dump(exclude=adjustable)


def _with_rewards(row: dict[str, Any]) -> Prompt:
    """A response is found by its text, since the table lacks those that could not be tokenized.

    The training run scores a prompt again if one of its responses is not found.
    """
    thoughts = row.pop("thoughts") or [""] * len(row["responses"])
    texts = (
        (thought + answer).strip() for thought, answer in zip(thoughts, row.pop("responses"), strict=True)
    )
    rewards = dict(zip(texts, row.pop("rewards"), strict=True))
    episodes = episodes_of(row["metadata"])
    if episodes and episodes[0].reward is None and all(each.text.strip() in rewards for each in episodes):
        episodes = [replace(each, reward=rewards[each.text.strip()]) for each in episodes]
    metadata = with_episodes(row["metadata"], episodes)
    return Prompt(**row | {"messages": tuple(row["messages"] or ()), "metadata": metadata})


def _ended(run: RunConfig) -> bool:
    """Whether this very configuration has been run to its end; another one is the run's own to refuse or to go on."""
    stored = run.root / "config.yaml"
    ended = (run.root / "summary.json").exists() and stored.exists()
    return ended and stored.read_text(encoding="utf-8") == run.to_yaml()
