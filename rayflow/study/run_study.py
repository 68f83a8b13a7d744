"""Runs a study: preferences, proxy, shared samples and scores, then every row with every seed.

runs/<study>/preferences/, preferences.jsonl    pairs labelled by the gold reward
runs/<study>/proxy/, proxy-<name>/              the reward models that are trained on them
runs/<study>/shared/                            prompts, samples and scores of all rows
runs/<study>/rows/<row>/seed-<s>/               one run; stages that another row made are shared as files
runs/<study>/rows/<row>/seed-<s>.json           what was measured: the row is done once this exists
runs/<study>/rows/<row>/seed-<s>.seconds        until then, what all calls took for it
runs/<study>/gold/<row>/candidates/             gold rewards of a row's candidates, one for all rows that share them
runs/<study>/pairs.json                         what each row's pairs are worth by them

A method can fail because its loss does, or because of what it is given to learn from. The gold reward, which
never labelled a row's pairs, tells the second apart.
"""

from __future__ import annotations

import contextlib
import json
import time
from collections.abc import Collection, Iterable, Iterator
from dataclasses import asdict, dataclass, replace
from typing import Any

import numpy as np

from rayflow.config import JobConfig
from rayflow.config.evaluate import EvaluateConfig
from rayflow.core.events import Notice, Table, emit, emit_all, inform, warn
from rayflow.core.formatting import duration
from rayflow.core.rows import PreferencePairs, Scores
from rayflow.core.schema import view
from rayflow.errors import ArtifactError, DataError, ModelError
from rayflow.pipeline.checks.capacity import Need, needs
from rayflow.pipeline.checks.capacity_table import capacity_findings
from rayflow.pipeline.checks.cluster_gpus import ask_cluster
from rayflow.pipeline.checks.preflight import preflight
from rayflow.pipeline.execute import Pipeline, make_runner, make_way
from rayflow.pipeline.plan import Plan, stages_of_parts
from rayflow.pipeline.progress.monitor import stopwatch
from rayflow.pipeline.reuse import Shelf, same_making
from rayflow.pipeline.run_dir import open_run
from rayflow.pipeline.stages.base import read_rows
from rayflow.pipeline.user_code.changes import check_code
from rayflow.plans.evaluation import build_evaluation_plan
from rayflow.plans.reward import build_reward_plan
from rayflow.plans.run import build_run_plan
from rayflow.publish.export import write_pair_groups, write_trl
from rayflow.report.reward_report import report as write_reward_report
from rayflow.storage.artifact import Artifact, differences
from rayflow.storage.files import read_json, write_json
from rayflow.storage.paths import Place, delete
from rayflow.study.code_changes import accept_code, check_study_code, edited_rows
from rayflow.study.configs import Study, filled, known_words
from rayflow.study.results import RowResult, pairs_path, result_of, result_path


class StudyRun:
    """The execution of one study; running it again goes on where it stopped.

    Args:
        study: what to do.
    """

    def __init__(self, study: Study) -> None:
        self._study = study
        self._shelf = Shelf()

    def run(self) -> None:
        """Bring every row to its result.

        Raises:
            RayflowError: see the stages; what was finished stays.
        """
        config = self._study.config
        for part in self._study.parts().values():
            ask_cluster(part.compute)
        with open_run(config):
            self._deal_with_edits()
            (config.root / "config.yaml").write_text(config.to_yaml(), encoding="utf-8")
            known = self._make_proxy() if config.parts.proxy else {}
            shared = build_run_plan(self._shared(known))
            self._run(shared, shared.shared)
            self._stock()
            todo = config.replicates
            started, done = time.monotonic(), 0
            for number, (name, seed) in enumerate(todo, start=1):
                fresh = self._row(name, seed, known)
                done += fresh
                if fresh:
                    left = (time.monotonic() - started) / done * (len(todo) - number)
                    emit(Notice(f"{number} of {len(todo)} rows done, about {duration(left)} left", "heading"))
            self._judge_pairs(known)

    def _deal_with_edits(self) -> None:
        """Accept the edits of the user's code, or take back the results of the rows that they outdate."""
        study = self._study
        edited = check_study_code(study)
        if study.config.on_code_change == "ignore":
            accept_code(study, edited)
            return
        for name, seed in edited_rows(study, edited):
            result_path(study.config.root, name, seed).unlink(missing_ok=True)

    def _make_proxy(self) -> dict[str, str]:
        """The preferences and the reward model, made once; what the words in braces stand for."""
        study = self._study
        emit(Notice("\npreferences", "heading"))
        plan = build_run_plan(study.preferences())
        self._run(plan, stages_of_parts(plan, until="select"))
        # Always: written from the same pairs the file is the same, and from others it must not be the old one.
        if study.proxy().data.train.layout.kind == "groups":
            total = write_pair_groups(plan.artifacts, study.preferences_file)
        else:
            total, _ = write_trl(plan.artifacts, study.preferences_file, keeps_ties=True)
        inform(f"{total:,} pairs -> {study.preferences_file}")
        for config in study.proxies().values():
            emit(Notice(f"\n{config.name}", "heading"))
            reward = build_reward_plan(config)
            self._run(reward)
            emit(Notice(write_reward_report(reward)[1], "paragraph"))
        return known_words(study)

    def _shared(self, known: dict[str, str]) -> JobConfig:
        emit(Notice("\nsamples and scores that all rows share", "heading"))
        return filled(self._study.base(), known)

    def _stock(self) -> None:
        """Everything that is finished goes on the shelf, so that no stage is computed twice."""
        root = self._study.config.root
        for run in (root / "shared", *sorted(root.glob("rows/*/seed-*"))):
            if run.is_dir():
                self._shelf.add(run)

    def _row(self, name: str, seed: int, known: dict[str, str]) -> bool:
        """Train and measure one row; false if that was done already."""
        study = self._study
        path = result_path(study.config.root, name, seed)
        if path.exists():
            check_result(study, name, seed, known)
            return False
        plan = build_run_plan(filled(study.row(name, seed), known))
        model = plan.artifacts["train"].folder / "model"
        measured = study.evaluation(name, seed, str(model), known)
        identity = _identity(study, plan, name, seed, known)
        emit(Notice(f"\n{study.config.all_rows[name].title}, seed {seed}", "heading"))
        times = path.with_suffix(".seconds")
        with stopwatch(times) as spent:
            self._run(plan)
            evaluation = build_evaluation_plan(measured)
            self._run(evaluation)
        result = result_of(name, seed, plan, evaluation, seconds=spent())
        write_json(path, {"identity": identity, **result.to_json()})
        times.unlink(missing_ok=True)  # the result tells it
        self._tidy(plan)
        return True

    def _judge_pairs(self, known: dict[str, str]) -> None:
        """Look at every row's pairs with the gold reward, to tell what it learned from."""
        config, found = self._study.config, {}
        scored: dict[str, Plan] = {}  # by what the candidates are made from
        emit(Notice("\ngold rewards of the candidates", "heading"))
        for name in config.all_rows:
            runs = [
                build_run_plan(filled(self._study.row(name, seed), known)) for seed in config.seeds_of(name)
            ]
            # Given responses have no score stage to repeat; further draws are not among the gold run's candidates.
            if not {"score", "pair"} <= set(runs[0].stages) or runs[0].method.num_resamples:
                continue
            made_from = json.dumps(runs[0].identities["sample"], sort_keys=True)
            if made_from not in scored:
                gold = build_run_plan(filled(self._study.gold(name), known))
                self._run(gold, gold.shared)
                scored[made_from] = gold
            gold = scored[made_from]
            if not all(same_making(run.artifacts["sample"], gold.artifacts["sample"]) for run in runs):
                warn(
                    "Remove that directory to score this row's pairs with the gold reward.",
                    label=f"{name}: its candidates differ from those of {gold.config.root}, which was "
                    "computed at another time.",
                )
                continue
            quality = judge_pairs([run.artifacts["pair"] for run in runs], gold.artifacts["score"])
            if quality is not None:
                found[name] = asdict(quality)
        write_json(pairs_path(config.root), found)

    def _run(self, plan: Plan, only: Collection[str] | None = None) -> None:
        policy = {"on_code_change": self._study.config.on_code_change}
        plan = replace(plan, config=plan.config.model_copy(update=policy))
        # First, so that the shelf can fill these stages.
        if redo := check_code(plan, _lost_with_model(plan), only).redo:
            with open_run(plan.config):
                make_way(plan, redo)
        self._shelf.fill(plan)
        Pipeline(plan, make_runner(plan.config)).run(only=only)
        self._shelf.add(plan.config.root)

    def _tidy(self, plan: Plan) -> None:
        """A study trains many models and needs each only until it is measured."""
        if not self._study.config.keep_models:
            folder = plan.artifacts["train"].folder
            delete(folder / "model")
            delete(folder / "checkpoints")


def _lost_with_model(plan: Plan) -> list[str]:
    """The stages to redo for a row that is measured again after `_tidy` has deleted its model.

    They are the training and, if that gives other weights, what the evaluation did with the earlier ones.
    """
    if not isinstance(plan.config, EvaluateConfig):
        trained = plan.artifacts["train"]
        return ["train"] if trained.committed and not (trained.folder / "model").exists() else []
    return [
        name
        for name, stage in plan.stages.items()
        if plan.config.policy.model in stage.models
        and (stored := plan.artifacts[name].identity) is not None
        and stored["models"] != plan.identities[name]["models"]
    ]


def _identity(study: Study, plan: Plan, name: str, seed: int, known: dict[str, str]) -> dict[str, Any]:
    return {"train": plan.identities["train"], "evaluation": study.measuring(name, seed, known)}


def check_result(study: Study, name: str, seed: int, known: dict[str, str]) -> None:
    """Refuse the stored measurement of a row and seed that another configuration made.

    Args:
        study: the study as it is now.
        name, seed: the row's.
        known: what the words in braces stand for.

    Raises:
        ArtifactError: names every field that differs.
    """
    plan = build_run_plan(filled(study.row(name, seed), known))
    _check(result_path(study.config.root, name, seed), _identity(study, plan, name, seed, known))


def check_results(study: Study) -> None:
    """Refuse stored measurements that another configuration made, as far as that can be told.

    It cannot where the study's files or models are not on this machine, or its proxy is not made.

    Raises:
        ArtifactError: see `check_result`.
    """
    if not study.proxies_are_made:
        return
    known = known_words(study)
    for name in study.config.all_rows:
        for seed in study.config.seeds_of(name):
            if result_path(study.config.root, name, seed).exists():
                with contextlib.suppress(ModelError, DataError):
                    check_result(study, name, seed, known)


def _check(path: Place, identity: dict[str, Any]) -> None:
    stored = read_json(path)["identity"]
    if stored != identity:
        changes = "\n".join(f"  {line}" for line in differences(stored, identity))
        raise ArtifactError(
            f"{path} was evaluated with another configuration:\n{changes}\nGive the study a new name (--set "
            f"name=...), or delete {path} and {path.with_suffix('')}* to recompute the row."
        )


def stored_results(study: Study) -> Iterator[RowResult]:
    """The results that are there, row by row."""
    for name in study.config.all_rows:
        for seed in study.config.seeds_of(name):
            path = result_path(study.config.root, name, seed)
            if path.exists():
                yield RowResult.from_json(read_json(path))


@dataclass(frozen=True, kw_only=True)
class PairQuality:
    """All pairs of one row, of all its seeds.

    Attributes:
        count: pairs, the mean over seeds.
        agreement: share of the pairs whose chosen response has the higher gold reward, among those whose gold
            rewards differ; None if none do.
        difference: by how much the chosen response's gold reward is higher, the mean over pairs.
        rejected: mean gold reward of the rejected responses.
    """

    count: float
    agreement: float | None
    difference: float
    rejected: float


def judge_pairs(pairs: Iterable[Artifact], gold: Artifact) -> PairQuality | None:
    """The pairs of every seed of a row by the gold reward; None without any.

    Args:
        pairs: the pair stage of each seed.
        gold: the score stage by the gold reward, of the candidates that all of them point at.
    """
    runs = [list(_rewards(each, gold)) for each in pairs]
    found = [rewards for run in runs for rewards in run]
    if not found:
        return None
    chosen, rejected = np.concatenate(found).T
    unequal = chosen != rejected
    return PairQuality(
        count=sum(len(rewards) for rewards in found) / len(runs),
        agreement=float((chosen > rejected)[unequal].mean()) if unequal.any() else None,
        difference=float((chosen - rejected).mean()),
        rejected=float(rejected.mean()),
    )


def _rewards(pairs: Artifact, gold: Artifact) -> Iterable[np.ndarray]:
    """[p, 2] gold rewards (chosen, rejected) of each prompt's pairs."""
    for index in range(pairs.num_shards):
        for row in read_rows([gold, pairs], index, view(PreferencePairs, Scores)):
            if row.pairs:
                yield row.rewards[np.stack(row.pairs)]


def dry_run(study: Study) -> None:
    """Check a study, and print its rows with their seeds and whether each is measured. Starts nothing.

    Args:
        study: whose configurations are checked already (see `load_study`).

    Raises:
        RayflowError: see `preflight`; also for a row that was measured with another configuration.
    """
    config, made = study.config, study.proxies_are_made
    first = build_run_plan(study.preferences() if config.parts.proxy else study.base())
    preflight(first, only=stages_of_parts(first, until="select"))
    check_results(study)
    edited = check_study_code(study)
    outdated = edited_rows(study, edited) if config.on_code_change == "recompute" else []
    rows = []
    measured = 0
    for name, row in config.all_rows.items():
        done = [
            result_path(config.root, name, seed).exists() and (name, seed) not in outdated
            for seed in config.seeds_of(name)
        ]
        measured += sum(done)
        rows.append((name, row.title, *("done" if there else "to do" for there in done)))
    inform(f" {config.root}", label=config.name)
    if config.parts.proxy:
        inform(f"preferences  {_state(study.preferences_file.exists())}")
        inform(f"proxy        {_state(made)}\n")
    emit(Table(("row", "title", *(f"seed {seed}" for seed in config.seeds)), rows))
    inform(f"\n{measured} of {len(config.replicates)} rows done.")
    emit_all(capacity_findings(first, _needs(study, first, made)))
    if not made:
        told = "Stages that read the preferences or the proxy can be fully checked only once those exist."
        inform(told)


def _needs(study: Study, preferences: Plan, made: bool) -> list[Need]:
    """What the study still takes: a line for each stage, with that of all rows and seeds together.

    Args:
        study: the study.
        preferences: the plan of its preferences.
        made: whether these and the proxy are there, without which the rows cannot be looked at.
    """
    config = study.config
    if not made:
        before = needs(preferences, only=stages_of_parts(preferences, until="select"))
        found = [("preferences", need) for need in before]
        found += [
            (each.name, need) for each in study.proxies().values() for need in needs(build_reward_plan(each))
        ]
        return [replace(need, stage=f"{part}: {need.stage}") for part, need in found]
    known = known_words(study)
    shared = build_run_plan(filled(study.base(), known))
    total = {f"shared: {need.stage}": need for need in needs(shared, only=shared.shared)}
    for name in config.all_rows:
        for seed in config.seeds_of(name):
            if result_path(config.root, name, seed).exists():
                continue
            plan = build_run_plan(filled(study.row(name, seed), known))
            measured = build_evaluation_plan(study.evaluation(name, seed, config.model, known))
            own = needs(plan, only=plan.stages.keys() - set(plan.shared))
            for need in (*own, *needs(measured)):
                stage = f"rows: {need.stage}"
                total[stage] = _together(total[stage], need) if stage in total else need
    return [replace(need, stage=stage) for stage, need in total.items()]


def _together(one: Need, other: Need) -> Need:
    """Of a stage in two rows, which run one after the other."""
    larger = max(one, other, key=lambda need: need.likely)
    hours = None if one.hours is None or other.hours is None else one.hours + other.hours
    return replace(larger, gpus=max(one.gpus, other.gpus), disk=max(one.disk, other.disk), hours=hours)


def _state(done: bool) -> str:
    return "done" if done else "to do"
