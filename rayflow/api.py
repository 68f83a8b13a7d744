"""What `import rayflow` offers: start a run or open one, read its tables, select anew, try a reward.

The command line calls the same functions. Everything heavy is imported where it is used, for this module is loaded
with every other one of the package.
"""

from __future__ import annotations

import os
import tempfile
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from datetime import date as Date
from pathlib import Path
from typing import TYPE_CHECKING, Any, Literal, TypeVar, cast

from rayflow.errors import RayflowError
from rayflow.storage.paths import Place, as_place, local
from rayflow.storage.variables import typed_place

if TYPE_CHECKING:
    import numpy as np
    import pyarrow as pa
    from numpy.typing import ArrayLike

    from rayflow.config import JobConfig
    from rayflow.workflows.objects import Objects
    from rayflow.workflows.refresh.history import Entry

_Config = TypeVar("_Config", bound="JobConfig")
Overrides = Mapping[str, Any] | Sequence[str]
"""{"select.beta": 0.3}, or as the command line takes them: ["select.beta=0.3", "@other.yaml"]."""
Table = Any
"""A pandas DataFrame, a `datasets.Dataset`, an Arrow table, or a list of rows or of prompts."""


def run(
    config: str | os.PathLike[str] | Place | Mapping[str, Any],
    overrides: Overrides = (),
    *,
    force: Sequence[str] = (),
    retry_failed: bool = False,
    only: str | None = None,
    until: str | None = None,
    dry_run: bool = False,
    quiet: bool = False,
) -> Run:
    """Run the job: sample, score, select, pair, train, evaluate, report. Returns when it is done.

    Call it again to resume after an interruption: finished work is kept, and a finished run returns at once. In a
    script, call it under `if __name__ == "__main__":`, since engines may start processes that import the script.

    In a dictionary and in `overrides`, a reward can be a function, or a list of functions to add up. A dataset can be
    a DataFrame, a `datasets.Dataset` or a list of rows. For example::

        rayflow.run({"name": "short", "model": "Qwen/Qwen3-0.6B", "prompts": frame, "reward": brevity})

    Both are stored as files in `<runs_dir>/.inputs`, so the job also resumes from another process.

    Args:
        config: a YAML file, its settings as a dictionary, or a run directory (or a `Run`) to resume.
        overrides: settings to change, by their dotted paths.
        force: stages to recompute, with all downstream stages.
        retry_failed: retry only the failed rows. Later stages include the recovered rows; training then
            starts from the beginning.
        only: run one part from what is stored: "sample", "score", "select", "train" or "evaluate".
        until: run everything up to this part. Of rounds, `only` and `until` work on the next unfinished one.
        dry_run: check the settings and print the plan, start nothing. The run that is returned need not exist.
        quiet: print nothing; else progress goes to standard output, in a notebook below the cell.

    Returns:
        The run. Of a fixed number of rounds it is the best round. With `auto`, or if no round is better than the
        starting model, it is the whole job, which stands for its result.

    Raises:
        ConfigError: the configuration cannot be used; the message names every key.
        ArtifactError: the run directory was created from another configuration or by code that has been edited since
            (see the setting `on_code_change`), or another process is using it.
        RayflowError: any other reason to stop, such as rows that fail too often. Finished work is kept.
    """
    from rayflow.config import RunConfig
    from rayflow.results.result import keeps_start, result_run
    from rayflow.workflows import job

    with _working(quiet), _objects(config, overrides, quiet, dry_run, has_splits=True) as objects:
        settings = _settings(objects.replaced(config), objects.replaced(overrides), RunConfig)
        job.run(settings, force, dry_run, only, until, retry_failed)
        # Programs with a fixed number of rounds look for the stages in `Run.folder`.
        is_whole = settings.rounds.num == "auto" or keeps_start(settings.root)
        return Run(settings.root if is_whole else result_run(settings.root))


def evaluate(
    config: str | os.PathLike[str] | Place | Mapping[str, Any],
    overrides: Overrides = (),
    *,
    force: Sequence[str] = (),
    retry_failed: bool = False,
    dry_run: bool = False,
    quiet: bool = False,
) -> Run:
    """Compare a policy with a baseline, as `rayflow evaluate` does. Call it again to resume.

    Args:
        config: an evaluation's YAML file, dictionary or directory. A `Run` or its directory compares the trained
            model with the one that it started from.
        overrides, force, retry_failed, dry_run, quiet: as in `run`.

    Returns:
        The evaluation. Its `summary` has the verdict under `choice`, and the win rates under `rewards`.

    Raises:
        RayflowError: as `run`.
    """
    from rayflow.config import RunConfig, schema_of
    from rayflow.config.evaluate import EvaluateConfig
    from rayflow.config.load import as_overrides
    from rayflow.errors import ConfigError
    from rayflow.plans.evaluation import evaluation_config
    from rayflow.workflows import job

    with _working(quiet), _objects(config, overrides, quiet, dry_run) as objects:
        config, overrides = objects.replaced(config), objects.replaced(overrides)
        if isinstance(config, Mapping):
            settings = _settings(config, overrides, EvaluateConfig)
        elif not (place := typed_place(config)).is_dir() and schema_of(place) is RunConfig:
            raise ConfigError(
                f'{place} configures a run. Pass its directory, or call rayflow.run with only="evaluate".'
            )
        else:
            settings = evaluation_config(place, as_overrides(overrides))
        job.run_other(settings, force, dry_run, retry_failed)
        return Run(settings.root)


def train_reward(
    config: str | os.PathLike[str] | Place | Mapping[str, Any],
    overrides: Overrides = (),
    *,
    force: Sequence[str] = (),
    retry_failed: bool = False,
    dry_run: bool = False,
    quiet: bool = False,
) -> Run:
    """Train a reward model on preference pairs, as `rayflow train-reward` does. Call it again to resume.

    Args:
        config: a YAML file, its settings as a dictionary, or the directory of a training to resume.
        overrides, force, retry_failed, dry_run, quiet: as in `run`.

    Returns:
        The training. Its `model` is the reward model, and its `summary` has the accuracy under `evaluation`.

    Raises:
        RayflowError: as `run`.
    """
    from rayflow.config.reward import RewardConfig
    from rayflow.workflows import job

    with _working(quiet), _objects(config, overrides, quiet, dry_run, has_splits=True) as objects:
        settings = _settings(objects.replaced(config), objects.replaced(overrides), RewardConfig)
        job.run_other(settings, force, dry_run, retry_failed)
        return Run(settings.root)


def generate(
    source: str | os.PathLike[str] | Place,
    data: str | os.PathLike[str] | Table,
    output: str | os.PathLike[str] | None = None,
    overrides: Overrides = (),
    *,
    retry_failed: bool = False,
    quiet: bool = False,
) -> Place | Table:
    """Add a model's response to every row of a table. Call it again to resume.

    Args:
        source: a run directory (or a `Run`), a nightly table, or any model.
        data: the table, in any format that a run reads; or a DataFrame, a `datasets.Dataset` or a list of rows.
        output: a .csv, .jsonl, .parquet or .xlsx file. A table in memory needs none.
        overrides: settings to change, such as {"sample.max_tokens": 64}. The `reward` for `best` can be a function.
        retry_failed, quiet: as for `rayflow.run`.

    Returns:
        The file. Without `output`, a copy of `data`, of the same type, with the added columns.

    Raises:
        RayflowError: as `rayflow.run`.
    """
    from rayflow.config.load import as_overrides
    from rayflow.errors import ConfigError
    from rayflow.sources.in_memory import store_table
    from rayflow.workflows.generation.in_memory import OUTPUT, generated
    from rayflow.workflows.generation.run import run_generation
    from rayflow.workflows.generation.settings import generation_config

    name = os.fspath(source) if isinstance(source, Run) else str(source)
    is_file = isinstance(data, str | Place | os.PathLike)
    if is_file and output is None:
        raise ConfigError('Name the file to write, as in generate(source, "new.csv", "answers.csv").')
    with _working(quiet), _objects(name, overrides, quiet) as objects:
        path = data if is_file else store_table(data, objects.runs_dir(), "data")
        changes = as_overrides(objects.replaced(overrides))
        config = generation_config(name, str(path), str(output or OUTPUT), changes)
        if output is None:
            return generated(config, data, retry_failed)
        run_generation(config, retry_failed=retry_failed)
        return typed_place(config.output)


def refresh(
    config: str | os.PathLike[str] | Mapping[str, Any],
    overrides: Overrides = (),
    *,
    date: str | Date | None = None,
    retry_failed: bool = False,
    recompute: bool = False,
    dry_run: bool = False,
    quiet: bool = False,
) -> Entry:
    """Run one night, as `rayflow refresh` does. Call it again to resume; a finished day returns at once.

    Args:
        config: a YAML file, or its settings as a dictionary.
        overrides: settings to change, by their dotted paths.
        date: the day; None is today in UTC.
        retry_failed: compute the failed prompts again although the day is done.
        recompute: compute the day's rows again although it is done.
        dry_run: check the settings and print the plan, start nothing.
        quiet: print nothing.

    Returns:
        The night's entry in the table's history, with its `status` and `reasons`. A version or a model that was held
        back is a result with `exit_code` 3, not an error.

    Raises:
        BusyError: another refresh is running on the table.
        RayflowError: the night failed. The failure is in the history, and finished work is kept.
    """
    from rayflow.config.load import as_overrides, load_config, load_options, plain
    from rayflow.config.refresh import RefreshConfig
    from rayflow.workflows.refresh.night import run_night

    with _working(quiet):
        if isinstance(config, Mapping):
            settings = load_options(
                plain(config), as_overrides(overrides), RefreshConfig, "The configuration"
            )
        else:
            settings = load_config(typed_place(config), as_overrides(overrides), RefreshConfig)
        day = date.strftime("%Y-%m-%d") if isinstance(date, Date) else date
        return run_night(settings, day, dry_run=dry_run, retry_failed=retry_failed, recompute=recompute)


def open(folder: str | os.PathLike[str] | Place) -> Run:
    """A run that is stored, finished or not.

    Args:
        folder: the run directory, such as "runs/quickstart", or one round's, such as "runs/NAME/round-2".
            Rounds stand for their result. A nightly table stands for the run that trained its model in service.

    Raises:
        ArtifactError: not a run directory.
    """
    from rayflow.plans.stored import open_plan, served_run

    place = served_run(typed_place(folder))
    open_plan(place)
    return Run(place)


@dataclass(frozen=True)
class Run:
    """A run directory. Every call reads it again, and so reflects the run's current progress.

    A notebook displays its verdict and its curve.

    Attributes:
        folder: where the run is stored. A `Run` stands for this path wherever Python takes one.
    """

    folder: Place

    def __fspath__(self) -> str:
        return str(self.folder)

    def _repr_html_(self) -> str | None:
        """For a notebook: the verdict and the curve. None leaves the display to `repr`."""
        from rayflow.report.notebook import notebook_html
        from rayflow.results.result import history_of_round

        runs = [self, Run(self.folder.parent)] if history_of_round(self.folder) else [self]
        try:
            return notebook_html([each._page() for each in runs])
        except (RayflowError, OSError):  # a dry run has no directory, and a generation has no report
            return None

    def _repr_pretty_(self, printer: Any, cycle: bool) -> None:
        """For IPython in a terminal: the verdict."""
        from rayflow.report.notebook import lead_of

        printer.text(repr(self))
        with suppress(RayflowError, OSError):
            printer.text(f"\n{lead_of(self._page())}")

    @property
    def model(self) -> Path:
        """The trained model's directory, for `from_pretrained` and vLLM. For a bucket, a local copy.

        For a finished job it is `runs/NAME/model`, which has the prompt format built in. For a model that is not in
        that path, such as one that is not better, it is the train stage's directory. For a job of rounds in which no
        round is better, it is the starting model's.

        Raises:
            ArtifactError: it is not trained yet.
        """
        from rayflow.errors import ArtifactError
        from rayflow.models.resolve import fetched
        from rayflow.plans.evaluation import result_model
        from rayflow.plans.stored import open_any
        from rayflow.results.export.fixed_path import offered_model
        from rayflow.results.result import keeps_start
        from rayflow.rounds.weights import stored_model

        if keeps_start(self.folder):
            return Path(fetched(offered_model(result_model(self.folder))))
        if (trained := open_any(self.folder).artifacts.get("train")) is None:
            raise ArtifactError(f"The job in {self.folder} trains no model.")
        return local(as_place(offered_model(str(stored_model(trained)))))

    @property
    def summary(self) -> dict[str, Any]:
        """The report's numbers, as in `summary.json`.

        Among them `evaluation` (`win_rate` and its interval `low`, `high`), `selection`, `training` and `timings`
        (seconds); a section whose stage has not run is None, and named in `missing`.

        Raises:
            ArtifactError: not a run directory.
        """
        from rayflow.storage.files import read_json

        return read_json(self._page().with_name("summary.json"))

    @property
    def report(self) -> Path:
        """The report, one HTML file; regenerated if the run has changed. For a bucket, a local copy.

        Raises:
            ArtifactError: not a run directory.
        """
        return local(self._page())

    def _page(self) -> Place:
        from rayflow.report.rounds import write_rounds_report
        from rayflow.rounds.history import read_history
        from rayflow.workflows import job

        if read_history(self.folder) is not None:
            return write_rounds_report(self.folder)[0]
        page = self.folder / "report.html"
        changed = [path.stat().st_mtime for path in self.folder.glob("[0-9][0-9]-*/manifest.json")]
        changed += [path.stat().st_mtime for path in self.folder.glob(".replaced")]  # stages to be made anew
        begun = self.folder.glob("[0-9][0-9]-*/stage.json")
        is_unfinished = not all(path.with_name("manifest.json").is_file() for path in begun)
        if is_unfinished or not page.exists() or page.stat().st_mtime < max(changed, default=0):
            with _working(quiet=True):
                job.write_report(self.folder)
        return page

    def pairs(self, columns: Sequence[str] | None = None) -> pa.Table:
        """The preference pairs, one row a pair, in TRL's preference format with an explicit prompt.

        Columns: `prompt`, `chosen`, `rejected` (strings, or for chats lists of `role` and `content`), `score_chosen`
        and `score_rejected` (their rewards, if the run has any), `finish_reason_chosen` and `finish_reason_rejected`
        ("stop", or "length" for a truncated response), `pair_id`, and `prompt_id` as in `candidates`.

        With an `environment`, `chosen` and `rejected` hold all turns of an episode, and `tools` is added. Messages and
        tools then have Arrow's JSON type: `datasets` reads them as dictionaries, and pandas as strings.

        `run.pairs().to_pandas()`, `datasets.Dataset(run.pairs())` and `ray.data.from_arrow(run.pairs())` take the
        table as it is. The entire table is in memory: for more pairs than fit, see `batches`.

        For an unfinished run it holds the pairs that are stored so far, and an `UnfinishedRunWarning` says so.

        Args:
            columns: those to return, in this order; all if None.

        Raises:
            ArtifactError: no pair is stored yet.
            ConfigError: the run makes no pairs, has no such column, or mixes chat and plain prompts.
        """
        return _whole(self.batches("pairs", columns))

    def candidates(self, columns: Sequence[str] | None = None) -> pa.Table:
        """Everything that was sampled, one row a candidate, as pandas, datasets and Ray Data filter and group best.

        Columns: `prompt_id`, `candidate` (its index, from 0), `prompt` (as in `pairs`), `response`, `thoughts`
        (the reasoning trace, or "" if there is none), `finish_reason` ("stop", "length" if it was
        truncated, "thinking" if it ended inside the trace), `num_tokens` (trace included), `logprob` (sum over these
        tokens in nats, under the untempered policy; on GPUs NaN for most prompts, unless the run has
        `sample.logprobs: always`), `reward` (if the run has any) and `accepted` (whether selection took it). The last
        two are null for a prompt that scoring or selection has failed on, has skipped, or has not reached yet. With
        other models than the policy there are `origin` and `origin_model` too.

        With an `environment`, `response` holds all turns of an episode as in `pairs`, and `num_tokens` omits the tools'
        results. `answer` is the final answer or "", `ending` says why the episode ended, and `tools` is added. The
        `finish_reason` is "failed" after a malformed call, or a tool that hung or crashed.

        For an unfinished run it holds the candidates that are stored so far, and an `UnfinishedRunWarning` says so.
        `reward` and `accepted` are absent until their stage has stored a shard.

        The entire table is in memory, and a prompt's text is there once for each of its candidates: a million
        candidates of 1 kB with prompts of 1 kB are 2 GB. Select only the `columns` that you need, or see
        `batches`.

        Args:
            columns: those to return, in this order; all if None.

        Raises:
            ArtifactError: no candidate is stored yet.
            ConfigError: the run samples nothing, has no such column, or mixes chat and plain prompts.
        """
        return _whole(self.batches("candidates", columns))

    def batches(
        self, table: Literal["pairs", "candidates"], columns: Sequence[str] | None = None
    ) -> Iterator[pa.Table]:
        """The same tables in pieces, for runs that are larger than the memory.

        Args:
            table: "pairs" or "candidates".
            columns: those to return, in this order; all if None.

        Returns:
            Tables of one schema, each with the rows of one shard's prompts; one at a time is in memory.

        Raises:
            ArtifactError, ConfigError: as `pairs` and `candidates`, at once.
        """
        from rayflow.plans.stored import open_plan
        from rayflow.results.tables import read_tables
        from rayflow.results.unfinished_tables import stored_so_far

        return read_tables(stored_so_far(open_plan(self.folder), table), table, columns)

    def select(
        self,
        *,
        beta: float | None = None,
        num_accepted: int | None = None,
        pairing: str | None = None,
        overrides: Overrides = (),
        name: str | None = None,
        quiet: bool = False,
    ) -> Run:
        """Select and pair again from the stored responses and scores, in a new run next to this one.

        No model is loaded, unless a ranker labels the pairs. `rayflow.run(again)` then trains on them.

        Args:
            beta: rejection sampling's temperature, in units of the reward.
            num_accepted: responses to accept per prompt.
            pairing: pairing rule, such as "tournament".
            overrides: any other settings of selection, pairing, loss or training.
            name: the new run's name. None derives it from the settings.
            quiet: print nothing.

        Raises:
            ArtifactError: the scores are not finished, or the new run's directory holds another selection.
            ConfigError: a setting does not fit, or would change the sampling or the scores.
        """
        from rayflow.config.load import as_overrides
        from rayflow.workflows import job

        given = {"select.beta": beta, "select.num_accepted": num_accepted, "pair.kind": pairing}
        changes = as_overrides({key: value for key, value in given.items() if value is not None})
        with _working(quiet):
            return Run(job.reselect(self.folder, [*changes, *as_overrides(overrides)], name))


def rejection_sample(
    rewards: ArrayLike, num_accepted: int = 8, beta: float = 0.5, seed: int = 0
) -> np.ndarray | list[np.ndarray]:
    """Statistical rejection sampling (RSO, arXiv:2309.06657, Algorithm 1) on plain arrays.

    Accepts candidates so that their distribution approaches that of the policy that is optimal for the rewards.

    Args:
        rewards: [n], one for each candidate of a prompt, or [p, n] for p prompts.
        num_accepted: how many to accept per prompt; with fewer candidates, all are.
        beta: temperature, in units of the reward: 0 takes the highest rewards, a large one nearly ignores them.
        seed: the same seed accepts the same candidates; each row has its own random stream.

    Returns:
        [k] int32, indices of the accepted candidates in the order of acceptance; for [p, n] a list of p such arrays.

    Raises:
        ConfigError: `num_accepted` or `beta` is out of range.
        DataError: the rewards have another shape, or one of them is not finite.
    """
    import numpy as np

    from rayflow.config.load import load_options, plain
    from rayflow.core.seeds import derive
    from rayflow.errors import DataError
    from rayflow.selection.rejection import RejectionSampling

    settings = plain({"num_accepted": num_accepted, "beta": beta})
    options = load_options(settings, None, RejectionSampling.Config, "rejection_sample")
    try:
        values = np.asarray(rewards, np.float64)
        if values.ndim not in (1, 2) or not values.shape[-1]:
            raise ValueError(f"rewards must be [n] or [p, n] with n > 0, not of shape {list(values.shape)}.")
        rows = np.atleast_2d(values)
        seeds = np.array([derive(seed, "select", row) for row in range(len(rows))], np.uint64)
        accepted = RejectionSampling(options).select(rows, seeds).per_prompt()
    except (TypeError, ValueError) as error:
        raise DataError(str(error)) from None
    return accepted if values.ndim == 2 else accepted[0]


def score(
    reward: Mapping[str, Any] | str | Callable[..., Any] | Sequence[Any],
    row: Mapping[str, Any] | Table,
    responses: Sequence[str] | Sequence[Sequence[str]],
    *,
    model: str | os.PathLike[str] | None = None,
) -> np.ndarray:
    """Score responses to one row of data, or to each row of a table, as a run would.

    For example::

        rayflow.score({"kind": "math"}, {"question": "What is 2 + 3?", "answer": "5"}, ["#### 5", "#### 6"])
        frame["reward"] = rayflow.score(brevity, frame, frame["response"])

    The reward stays set up for later calls, and is closed when Python exits.

    Args:
        reward: the block `reward` of a configuration, the name of a kind, a function, or a list of functions to add
            up. A function is called in this process, without a time limit, unless its block sets `timeout_s`.
        row: a row as in a data file; or p rows as a DataFrame, a `datasets.Dataset` or a list.
        responses: n texts; for p rows, one text for each row, or n texts for each. None of them counts as truncated.
            A reasoning trace is separated from the answer.
        model: the policy, whose tokenizer gives `completion_ids` to a function that reads them.

    Returns:
        float64 in the shape of `responses`: [n], [p] or [p, n]. NaN where there is no reward, such as for a row
        without a gold answer or a response on which a function fails; a warning gives the reason.

    Raises:
        ConfigError: the reward cannot be used.
        DataError: the row cannot be read, or a response is not a string.
        RewardError: a parameter of a reward function cannot be filled from the row.
    """
    import numpy as np

    from rayflow.config.load import plain
    from rayflow.pipeline.score_row import reward_options, score_row
    from rayflow.results.run_models import block_with_run_models, model_named
    from rayflow.sources.in_memory import as_row, rows_with_responses
    from rayflow.workflows.objects import in_this_process

    given = plain(in_this_process(reward))
    block = block_with_run_models(given, lambda: reward_options(given))
    policy = None if model is None else model_named(plain(model))
    if (single := as_row(row)) is not None:
        return score_row(block, single, cast("Sequence[str]", responses), policy)
    pairs, shape = rows_with_responses(row, responses)
    rewards = np.empty(shape)
    for index, (each, texts) in enumerate(pairs):
        rewards[index : index + 1] = score_row(block, each, texts, policy)
    return rewards


@contextmanager
def _objects(
    config: Any, overrides: Overrides, quiet: bool, dry_run: bool = False, has_splits: bool = False
) -> Iterator[Objects]:
    """What stores the functions and tables of a job. Those of a dry run are deleted after it."""
    from rayflow.workflows.objects import Objects, runs_dir_of

    with ExitStack() as stack:

        def runs_dir() -> Place:
            if dry_run:
                return Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="rayflow-dry-run-")))
            return runs_dir_of(config, overrides)

        yield Objects(runs_dir, has_splits, quiet and not dry_run)


def _settings(
    config: str | os.PathLike[str] | Place | Mapping[str, Any], overrides: Overrides, schema: type[_Config]
) -> _Config:
    from rayflow.config.load import as_overrides, load_options, plain
    from rayflow.results.stored_config import config_of

    if isinstance(config, Mapping):
        return load_options(plain(config), as_overrides(overrides), schema, "The configuration")
    return config_of(typed_place(config), as_overrides(overrides), schema)


@contextmanager
def _working(quiet: bool) -> Iterator[None]:
    """What work needs in a script and a notebook alike, and a terminal that prints the job's events."""
    from rich.console import Console

    from rayflow.core.registry import look_in_current_folder
    from rayflow.redaction import redacted_output
    from rayflow.runtime.hidden_packages import hide_broken_packages
    from rayflow.runtime.main_memory import request_huge_pages
    from rayflow.runtime.threads import event_loop_hidden
    from rayflow.terminal.listener import printing_to

    hide_broken_packages()
    request_huge_pages()
    look_in_current_folder()
    # Plain lines are what every notebook shows and stores. Rich's bars need widgets there, or a cursor that moves,
    # which a notebook's output only claims to have.
    terminal = False if Console().is_jupyter else None
    output = Console(highlight=False, quiet=quiet, force_jupyter=False, force_terminal=terminal)
    with event_loop_hidden(), redacted_output(), printing_to(output):
        yield


def _whole(tables: Iterator[pa.Table]) -> pa.Table:
    import pyarrow as pa

    return pa.concat_tables(tables)
