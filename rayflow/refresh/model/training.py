"""The training of a night: a run of its own over the groups of one version of the table, resumable as any run."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from rich.console import Console

from rayflow import job
from rayflow.config import RunConfig
from rayflow.config.load import as_settings
from rayflow.config.refresh import RefreshConfig
from rayflow.core.rows import Prompt
from rayflow.core.schema import schema_of
from rayflow.models.chat.episode import episodes_of, with_episodes
from rayflow.pipeline.plans.run import build_run_plan
from rayflow.pipeline.rounds import round_config, starting_at
from rayflow.pipeline.user_code.changes import CurrentCode
from rayflow.refresh.folder import RefreshFolder
from rayflow.refresh.retention import remove_groups, training_run
from rayflow.refresh.table.delta import PreferenceTable
from rayflow.refresh.table.export import export
from rayflow.refresh.table.recipe import TODO_LAYOUT, internal_chat
from rayflow.refresh.todo import line
from rayflow.report.data_set import CARD
from rayflow.storage.files import read_json
from rayflow.storage.paths import Place, delete_remains, new_folder


class Training:
    """The run that trains on a version.

    Args:
        config: the refresh's.
        folder: the table's.
        version: which.
        in_service: the model to compare with, and to start from unless `start_from` is "base"; None without
            `refresh.promote`.
    """

    def __init__(
        self, config: RefreshConfig, folder: RefreshFolder, version: int, in_service: str | None = None
    ) -> None:
        self._folder, self._version, self._redoes = folder, version, in_service is not None
        if in_service is not None and config.refresh.promote is not None:
            start = in_service if config.refresh.promote.start_from == "service" else config.model
            evaluate = config.evaluate.against(in_service, config.model)
            config = config.model_copy(update={"model": start, "evaluate": evaluate})
        if config.train.learning_rate == "auto":
            config = starting_at(config, _last_winner(folder, version))
        self.config = train_config(config, folder, version)
        # By the plan: another one, say without `train.choose`, may have numbered its training otherwise.
        self._artifacts = build_run_plan(self.config).artifacts

    @property
    def model(self) -> Place:
        """Where the trained model is, or will be."""
        return self._artifacts["train"].folder / "model"

    @property
    def is_done(self) -> bool:
        """Whether this very training has been run to its end. The copy that it reads is there only until then."""
        code = CurrentCode(self.config.on_code_change)
        if self._folder.groups(self._version).exists() or not self._artifacts["train"].committed:
            return False
        return _ended(self.config) and not any(map(code.changes_in, self._artifacts.values()))

    def run(self, console: Console, retry_failed: bool = False) -> None:
        """Train, or resume.

        With `refresh.promote` stages of other settings, or of another model in service, are computed again. Without it
        the run refuses them, as any run does.

        Raises:
            BusyError: another process is training on this version.
        """
        (_write_given if self.config.source == "given" else _write)(self._folder, self._version)
        plan = build_run_plan(self.config)
        stored = (name for name, artifact in plan.artifacts.items() if self._redoes and artifact.exists)
        outdated = [name for name in stored if plan.artifacts[name].changes(plan.identities[name])]
        job.run(self.config, console, force=outdated, retry_failed=retry_failed)
        remove_groups(self._folder, self._version)


def _last_winner(folder: RefreshFolder, version: int) -> float | None:
    """The learning rate of the latest earlier night that has kept a trained model."""
    summaries = (training_run(folder, earlier) / "summary.json" for earlier in range(version - 1, -1, -1))
    choices = (read_json(path).get("choice") or {} for path in summaries if path.exists())
    return next(filter(None, (choice.get("learning_rate") for choice in choices)), None)


def train_config(config: RefreshConfig, folder: RefreshFolder, version: int) -> RunConfig:
    """The run that trains on a version: the refresh's own loss, reference and evaluation, the table's responses."""
    # "score: always" is any refresh's, whatever its file says; a run on given responses samples nothing to score.
    data = as_settings(config)
    del data["refresh"], data["score"]
    groups = folder.groups(version)
    is_given = (
        config.source == "given"
    )  # the table's texts would lose the turns and the token ids of episodes
    data |= {} if is_given else {"source": "direct", "select": None, "pair": None}
    data |= {"name": f"version-{version}", "runs_dir": str(folder.trained), "notify": None}
    data["prompts"]["train"] = {
        "path": str(groups / "data"),
        "layout": {"kind": TODO_LAYOUT if is_given else "groups"},
        "reader_version": max(2, config.prompts.train.reader_version),  # a table keeps its validation prompts
    }
    data["prompts"]["train"]["chat"] = internal_chat(training_run(folder, version))
    # What the sampler said of its tokens is not in the table: texts are encoded anew, and the reference reads them.
    data["reference"]["source"] = "recompute"
    _leave_out_sampling(data, config)
    run = RunConfig.model_validate(data)
    # As it is run, and stored: with the overrides of its one round.
    return round_config(run, 1, run.model)


def _leave_out_sampling(data: dict[str, Any], config: RefreshConfig) -> None:
    """What has drawn the table's responses draws none here; how the policies answer held-out prompts stays."""
    data["compute"]["sources"] = {}
    if data["prompts"]["evaluation"] is None and config.train.choose is None and not config.train.stay_close:
        del data["sample"], data["compute"]["sample"]  # both, for the one may not fit the other's default
    else:
        data["sample"] |= {
            "model": None,
            "sources": [],
            "engine": config.policy_engine.model_dump(mode="json"),
        }


def _write(folder: RefreshFolder, version: int) -> None:
    """The copy that the training reads, if it is not there yet."""
    groups = folder.groups(version)
    if not (groups / CARD).exists():
        delete_remains(groups)
        try:
            export(PreferenceTable(folder.table), folder.record(version), groups, "groups")
        except OSError:
            if not groups.exists():  # another call was faster, with the same rows
                raise


def _write_given(folder: RefreshFolder, version: int) -> None:
    """The same of given responses: each prompt with its episodes, which get the table's rewards."""
    if ((groups := folder.groups(version)) / CARD).exists():
        return
    delete_remains(groups)
    columns = [*schema_of(Prompt).names, "responses", "thoughts", "rewards"]
    with new_folder(groups, last=(CARD,)) as pending:
        (pending / "data").mkdir(parents=True)
        with open(pending / "data" / "train.jsonl", "w", encoding="utf-8") as file:
            for batch in PreferenceTable(folder.table).batches(version, columns):
                file.writelines(line(_with_rewards(row)) for row in batch.to_pylist())
        (pending / CARD).write_text(f"The prompts and responses of version {version}.\n")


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
    if episodes[0].reward is None and all(each.text.strip() in rewards for each in episodes):
        episodes = [replace(each, reward=rewards[each.text.strip()]) for each in episodes]
    metadata = with_episodes(row["metadata"], episodes)
    return Prompt(**row | {"messages": tuple(row["messages"] or ()), "metadata": metadata})


def _ended(run: RunConfig) -> bool:
    """Whether this very configuration has been run to its end; another one is the run's own to refuse or to go on."""
    stored = run.root / "config.yaml"
    ended = (run.root / "summary.json").exists() and stored.exists()
    return ended and stored.read_text(encoding="utf-8") == run.to_yaml()
