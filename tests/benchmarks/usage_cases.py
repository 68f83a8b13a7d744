"""The cases of the `usage` benchmark. Each prepares its files, and returns the call to time and its floor."""

from __future__ import annotations

import json
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Any

import numpy as np
import pyarrow.parquet as pq

import rayflow
from rayflow.config import PromptSource
from rayflow.pipeline.stages.prompts import PromptStage
from tests.benchmarks import usage_floors as plain
from tests.benchmarks.usage_projects import MAX_TOKENS, REWARD, TEMPLATE, Project, command

Sides = tuple[Callable[[], Any], Callable[[], Any] | None]

NOT_TIMED = {
    "quickstart": "the benchmark `quickstart` times it",
    "doctor": "it inspects the machine, and reads no data",
    "view": "the benchmark `view` times it",
    "merge": "its cost is that of the weights",
    "study": "it makes the runs that are timed here",
    "publish": "it needs the Hub",
    "serve": "its cost is that of the server",
    **dict.fromkeys(("submit", "rayflow.submit", "logs", "cancel"), "it needs a cluster"),
}


@dataclass(frozen=True)
class Case:
    """`covers` has the commands and functions that it times. `size` is the usual number of rows; 0 for no data."""

    covers: tuple[str, ...]
    size: int
    prepare: Callable[[Project], Sides]

    @property
    def is_constant(self) -> bool:
        """Whether the floor does the same work at both sizes."""
        return self.prepare in (_round, _night, _training_night)


CASES: dict[str, Case] = {}


def case(name: str, size: int, *covers: str) -> Callable[[Callable[..., Sides]], Callable[..., Sides]]:
    def add(prepare: Callable[..., Sides]) -> Callable[..., Sides]:
        CASES[name] = Case(covers or (name,), size, prepare)
        return prepare

    return add


def _init(project: Project, suffix: str, directory: str, *options: str) -> Sides:
    path = project.table(f"tickets.{suffix}")
    arguments = ("init", directory, "--data", path, "--template", TEMPLATE, *options)
    return partial(command, *arguments), partial(plain.prompts, path)


def _read(path: str, floor: Callable[[], Any] | None = None, **settings: Any) -> Sides:
    """What the first stage of every job does with a table."""
    stage = PromptStage(name="prompts", source=PromptSource(path=path, **settings), shard_size=1)
    return lambda: sum(1 for _ in stage.read()), floor or partial(plain.prompts, path)


def _read_tickets(project: Project, suffix: str) -> Sides:
    """With the settings that `init` writes."""
    settings = {"target_column": "team", "require_target": True, "detect_columns": False}
    return _read(project.table(f"tickets.{suffix}"), prompt_template=TEMPLATE, chat=True, **settings)


for _suffix in ("csv", "xlsx", "jsonl", "parquet"):
    case(f"init-{_suffix}", 10_000, "init")(lambda p, s=_suffix: _init(p, s, f"init-{s}", "--answer=team"))
    case(f"read-{_suffix}", 10_000, "run")(partial(_read_tickets, suffix=_suffix))


@case("read-questions", 10_000, "run")
def _read_questions(project: Project) -> Sides:
    return _read(project.questions())


@case("read-decontaminated", 1_000, "run")
def _decontaminate(project: Project) -> Sides:
    path, benchmark = project.questions(), project.questions("benchmark.jsonl", project.size // 2)
    floor = lambda: plain.decontaminated(plain.prompts(path), benchmark)  # noqa: E731
    return _read(path, floor, without=[{"path": benchmark}])


@case("read-near-duplicates", 400, "run")
def _deduplicate(project: Project) -> Sides:
    instruction = " ".join(row["message"] for row in project.rows("instruction", 2))
    path = project.questions("instructed.jsonl", before=f"{instruction} ")
    return _read(path, lambda: plain.without_near_duplicates(plain.prompts(path)), near_duplicates={})


@case("data", 10_000)
def _data(project: Project) -> Sides:
    path = project.questions()
    return partial(command, "data", path), partial(plain.prompts, path)


def _dry_run(project: Project, directory: str, *options: str) -> Sides:
    init, floor = _init(project, "csv", directory, *options)
    init()
    settings: tuple[str, ...] = (
        f"model={project.model}",
        f"prompts.train.path={project.table('tickets.csv')}",
    )
    settings += () if "--answer=team" in options else (f"reward.function={REWARD['function']}",)
    return partial(
        command, "run", f"{directory}/run.yaml", "--dry-run", *(f"--set={s}" for s in settings)
    ), floor


case("dry-run-sft", 10_000, "run")(lambda project: _dry_run(project, "sft", "--answer=team"))
case("dry-run-rounds", 10_000, "run")(lambda project: _dry_run(project, "rounds", "--reward=function"))


def _plain_run(path: str) -> str:
    return plain.store(plain.paired(plain.sampled(plain.prompts(path))))


@case("run-until-select", 300, "run", "rayflow.run")
def _run(project: Project) -> Sides:
    config = project.file(project.settings("until-select"))
    return partial(command, "run", config, "--until=select"), partial(_plain_run, project.questions())


@case("run-sft", 100, "run", "rayflow.run")
def _train(project: Project) -> Sides:
    path, model = project.questions(), project.model
    train = {"loss": "sft", "batch_size": 8}
    settings = {"name": "sft", "model": model, "prompts": {"train": {"path": path}}, "train": train}

    def floor() -> None:
        plain.train(model, [f"{row['question']}\n{row['answer']}" for row in plain.rows_of(path)])

    return partial(rayflow.run, settings | {"source": "targets", "compute": {"runner": "local"}}), floor


@case("round", 10_000, "run", "rayflow.run")
def _round(project: Project) -> Sides:
    """A command that adds a third round of 16 prompts to a job. The floor does not read the table."""
    size, model = min(16, project.size // 8), project.model
    prompts = {
        "train": {"path": project.questions()},
        "validation": {"path": project.questions("valid.jsonl", 16)},
    }
    changes = {"prompts": prompts, "rounds": {"prompts_per_round": size}, "evaluate": {"drift": None}}
    settings = project.settings("rounds", model=model, **changes)
    rayflow.run(settings, {"rounds.num": 2}, quiet=True)
    path = project.questions("round.jsonl", size)

    def floor() -> None:
        rows = plain.paired(plain.sampled(plain.prompts(path)))
        plain.train(
            model, [row["messages"][0]["content"] + each for row in rows for each in row["responses"][:4]]
        )

    return partial(rayflow.run, settings, {"rounds.num": 3}), floor


@case("train-reward", 100, "train-reward", "rayflow.train_reward")
def _train_reward(project: Project) -> Sides:
    path, model = project.pairs(), project.model
    settings = {"kind": "classifier", "name": "reward", "model": model, "data": {"train": {"path": path}}}
    settings["compute"] = {"runner": "local"}

    def floor() -> None:
        texts = [
            f"{row['prompt']} {row[side]}" for row in plain.rows_of(path) for side in ("chosen", "rejected")
        ]
        plain.train(model, texts, is_reward_model=True)

    return partial(command, "train-reward", project.file(settings)), floor


@case("evaluate", 300, "evaluate", "rayflow.evaluate")
def _evaluate(project: Project) -> Sides:
    path = project.questions()
    settings = {
        "policy": {"model": project.model},
        "name": "evaluation",
        "model": project.model,
        "prompts": {"path": path},
        "sample": {"engine": "fake", "max_tokens": MAX_TOKENS},
        "rewards": {"words": REWARD},
        "compute": {"runner": "local"},
    }

    def floor() -> None:
        """The win rate and the KL with their intervals, but no diversity, length control or report."""
        rows, others, for_kl = (plain.sampled(plain.prompts(path), n, project.model) for n in (4, 4, 2))
        wins = [np.greater(a["rewards"], b["rewards"]).mean() for a, b in zip(rows, others, strict=True)]
        policy, baseline = (plain.logprobs(project.model, for_kl) for _ in range(2))
        plain.interval(np.array(wins))
        plain.interval((policy - baseline).mean(axis=1))
        plain.store(rows + others + for_kl)

    return partial(command, "evaluate", project.file(settings)), floor


@case("generate", 1_000, "generate", "rayflow.generate")
def _generate(project: Project) -> Sides:
    path = project.table("tickets.csv")
    settings = {"prompts.prompt_template": TEMPLATE, "sample.engine": "fake", "sample.max_tokens": MAX_TOKENS}
    ours = partial(rayflow.generate, "fake", path, "answers.csv", settings | {"compute.runner": "local"})
    return ours, lambda: plain.store(plain.sampled(plain.prompts(path), 1))


def _stored(name: str, ours: Callable[[str], Any], floor: Callable[[str], Any], *covers: str) -> None:
    """A case that gets a run's directory. Its floor gets the same rows in one Parquet file."""

    def prepare(project: Project) -> Sides:
        return partial(ours, project.sampled_run()), partial(floor, _plain_run(project.questions()))

    case(name, 300, *covers)(prepare)


def _select(path: str) -> None:
    plain.store(plain.paired(pq.read_table(path, columns=["id", "rewards"]).to_pylist()), "selected.parquet")


def _diagnose(path: str) -> None:
    rows = pq.read_table(path, columns=["rewards"]).to_pylist()
    for _ in range(8):  # values of beta
        plain.paired(rows)


def _all_rows(path: str) -> Any:
    return pq.read_table(path).to_pylist()


def _lineage(run: str) -> None:
    (last,) = pq.read_table(max(rayflow.open(run).folder.glob("*-prompts/shards/*.parquet"))).to_pylist()[-1:]
    command("lineage", run, last["prompt_id"])


_stored("select", lambda run: command("select", run, "--beta=0.1"), _select, "select", "Run.select")
_stored("export", lambda run: command("export", run, "--output=pairs-out.jsonl"), plain.export)
_stored("diagnose", partial(command, "diagnose"), _diagnose)
_stored("report", partial(command, "report"), _all_rows, "report", "Run.report", "Run.summary")
_stored("status", partial(command, "status"), _all_rows)
_stored("jobs", lambda run: command("jobs", "--runs-dir=runs"), _all_rows)
_stored("verify", partial(command, "verify"), _all_rows)
_stored("lineage", _lineage, _all_rows)
_stored(
    "pairs", lambda run: rayflow.open(run).pairs(), plain.export, "rayflow.open", "Run.pairs", "Run.batches"
)
_stored("candidates", lambda run: rayflow.open(run).candidates(), _all_rows, "Run.candidates")
_stored(
    "human", lambda run: command("human", "export", run, "--prompts=training", "--output=tasks"), _all_rows
)


@case("night", 500, "refresh", "rayflow.refresh")
def _night(project: Project) -> Sides:
    """A night of 50 new rows without training. The size is that of the table, which the floor does not read."""
    config = project.file(project.night("night"))
    floor = partial(_plain_run, project.questions("night-2026-01-02.jsonl"))
    return partial(command, "refresh", config, "--date=2026-01-02"), floor


@case("night-sft", 2_000, "refresh", "rayflow.refresh")
def _training_night(project: Project) -> Sides:
    """A night that imitates 50 new rows and a replay, and judges the model on the held-out tenth of all days."""
    for day in ("01", "02"):
        path = project.questions(f"sft-2026-01-{day}.jsonl", 50)
    daily = {"train": {"path": path.replace("2026-01-02", "{date}")}, "evaluation_fraction": 0.1}
    refresh = {"missing": "keep", "initial_data": project.questions(), "promote": {"max_held_out": 100}}
    settings = {"name": "night-sft", "model": project.model, "prompts": daily, "source": "targets"}
    settings |= {"sample": {"engine": "fake", "max_tokens": 8}, "reward": "exact", "refresh": refresh}
    settings |= {"train": {"loss": "sft", "batch_size": 8}, "compute": {"runner": "local"}}
    rayflow.refresh(settings, date="2026-01-01", quiet=True)
    texts = [f"{row['question']}\n{row['answer']}" for row in plain.rows_of(path)]
    ours = partial(rayflow.refresh, settings, date="2026-01-02", quiet=True)
    return ours, partial(plain.train, project.model, texts)


@case("table-export", 500, "table")
def _table(project: Project) -> Sides:
    project.night("night")
    floor = partial(plain.export, _plain_run(project.questions()))
    return partial(command, "table", "runs/night", "--export=table-export"), floor


@case("try-reward", 1_000)
def _try_reward(project: Project) -> Sides:
    path = project.questions()
    return partial(command, "try-reward", path, "--reward=exact"), partial(plain.prompts, path)


@case("check-judge", 300)
def _check_judge(project: Project) -> Sides:
    path = project.pairs()
    ours = partial(command, "check-judge", path, f"--reward={json.dumps(REWARD)}", f"--limit={project.size}")
    return ours, partial(plain.agreement, path)


@case("score", 1_000, "rayflow.score")
def _score(project: Project) -> Sides:
    """One call for each row."""
    rows = list(plain.rows_of(project.questions()))
    responses = [row["answer"] for row in rows[:8]]
    return (
        lambda: [rayflow.score("exact", row, responses) for row in rows],
        lambda: [plain.exact_match(row, responses) for row in rows],
    )


@case("rejection-sample", 1_000, "rayflow.rejection_sample")
def _rejection_sample(project: Project) -> Sides:
    rng = np.random.default_rng(0)
    rewards = rng.normal(size=(project.size, 64))
    return partial(rayflow.rejection_sample, rewards), lambda: [
        plain.accepted(row, rng, 8) for row in rewards
    ]


def _without_data(name: str, *arguments: str) -> None:
    def prepare(project: Project) -> Sides:
        project.file(project.settings("plain"))
        return partial(command, name, *arguments), None

    case(name, 0)(prepare)


_without_data("settings")
_without_data("show", "plain.yaml")
_without_data("cluster", "render", "--gpus=8", "--image=rayflow")
_without_data("schedule", "list", "--state=schedules")
_without_data("notify", "log", "plain.yaml")
