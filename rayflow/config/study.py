"""The configuration of `rayflow study`: many methods on the same samples, each with several seeds."""

from __future__ import annotations

import itertools
from typing import Annotated, Any, Literal

from pydantic import Field, model_validator

from rayflow.config.run import JobConfig
from rayflow.core.options import Options


class PartOptions(Options):
    """The configuration files that make up a study, relative to the study's file.

    Their `name`, `runs_dir`, `model` and `seed` come from the study. In `run` and `evaluation`, "{preferences}"
    stands for the preference file and "{proxy}" for the reward model's directory. A study that uses an existing
    reward needs neither `preferences` nor `proxy`.

    Attributes:
        preferences: a run whose pairs are the study's preference data. It stops before training.
        proxy: the `rayflow train-reward` job that trains the proxy reward model on these pairs. With the layout
            `groups`, a response is read once for all of its pairs.
        run: the `rayflow run` configuration that all methods share.
        evaluation: the `rayflow evaluate` configuration for every method. It has the reward `gold`, and also `proxy`
            if the methods train on another reward.
    """

    preferences: str | None = None
    proxy: str | None = None
    run: str
    evaluation: str


class RowOptions(Options):
    """One method, as overrides of `parts.run`.

    Attributes:
        title: the method's label in tables and plots.
        group: where the method's responses come from. It sets the color in plots.
        settings: overrides by dotted path, such as {train.loss.gamma: 0.1}. A block that has a `kind` replaces the
            entire block.
        num_seeds: run this method with only the first so many of the study's `seeds`. If unset, with all of them.
    """

    title: str
    group: Literal["direct", "sft", "rso", "other"] = "other"
    settings: dict[str, Any] = {}
    num_seeds: int | None = Field(default=None, gt=0)


class SweepOptions(Options):
    """A sweep of one setting of one method. Each value adds a method named "<row>.<sweep>=<value>".

    Attributes:
        title: the title of the sweep's plot.
        row: the name of the method, from `rows`.
        setting: the dotted path of the setting.
        own: the value that the method already has. The method's result is reused for it.
        values: the other values to run.
        source: a caption for the sweep's table, such as where a paper reports the same sweep.
    """

    title: str
    row: str
    setting: str
    own: float
    values: tuple[float, ...] = Field(min_length=1)
    source: str = ""

    def named(self, key: str) -> dict[float, str]:
        """The names of the rows by value, in order of the values; `key` is the sweep's name."""
        names = {value: f"{self.row}.{key}={value:g}" for value in self.values} | {self.own: self.row}
        return dict(sorted(names.items()))


class TableOptions(Options):
    """A table of methods, compared with a paper's results for the same methods.

    Attributes:
        title: the table's title.
        rows: the names of the methods, in order.
        source: where the paper reports its numbers.
        paper: the paper's columns by heading. Each maps method names to percentages.
    """

    title: str
    rows: tuple[str, ...] = Field(min_length=1)
    source: str = ""
    paper: dict[str, dict[str, float]] = {}


class StudyConfig(JobConfig):
    """Compares several methods on the same sampled responses, each with several seeds.

    Attributes:
        seed: the seed of the responses that all methods share, and of the evaluation.
        track: must stay `none`. To track the study's runs, use `--set run.track=KIND`.
        seeds: the seeds of the replicates. Each replicate repeats selection, pairing and training.
        parts: the configuration files that make up the study.
        proxies: more reward models by name, each as overrides of `parts.proxy`, such as {data.train.limit: 20}. A
            method refers to one as "{proxy_NAME}".
        rows: the methods to compare, by name.
        sweeps: hyperparameter sweeps, by name.
        tables: the tables of the report, by name.
        gains: maps a method to its rival. The report plots the method's gain over the rival against the quality of
            its pairs.
        notes: sentences for the discussion in the report, such as why a ranking differs from a paper's.
        keep_models: keep every trained model on disk. Otherwise a model is deleted after its evaluation.
    """

    seeds: tuple[int, ...] = Field(default=(1, 2, 3), min_length=1)
    parts: PartOptions
    proxies: dict[Annotated[str, Field(pattern=r"^[A-Za-z0-9_]+$")], dict[str, Any]] = {}
    rows: dict[str, RowOptions] = Field(min_length=1)
    sweeps: dict[str, SweepOptions] = {}
    tables: dict[str, TableOptions] = {}
    gains: dict[str, str] = {}
    notes: tuple[str, ...] = ()
    keep_models: bool = False

    @model_validator(mode="after")
    def _is_tracked_by_its_parts(self) -> StudyConfig:
        if self.track.kind != "none":
            raise ValueError(
                f"track: the runs of a study are tracked, not the study: --set run.track={self.track.kind}"
            )
        return self

    @model_validator(mode="after")
    def _proxies_have_preferences(self) -> StudyConfig:
        parts = self.parts.preferences, self.parts.proxy
        if (any(parts) or self.proxies) and not all(parts):
            raise ValueError(
                "parts: a proxy is trained on preferences, so name both `preferences` and `proxy`"
            )
        return self

    @model_validator(mode="after")
    def _names_are_known(self) -> StudyConfig:
        named = [(f"tables.{key}", name) for key, table in self.tables.items() for name in table.rows]
        named += [
            (f"tables.{key}", name)
            for key, table in self.tables.items()
            for name in itertools.chain(*table.paper.values())
        ]
        named += [(f"sweeps.{key}", sweep.row) for key, sweep in self.sweeps.items()]
        named += [("gains", name) for pair in self.gains.items() for name in pair]
        for place, name in named:
            if name not in self.rows:
                raise ValueError(f"{place} names the row '{name}'; the rows are {', '.join(self.rows)}")
        return self

    @property
    def all_rows(self) -> dict[str, RowOptions]:
        """The rows and those of the sweeps, by name, in the order in which they are run."""
        swept = {
            name: RowOptions(
                title=f"{self.rows[sweep.row].title}, {key} {value:g}",
                group=self.rows[sweep.row].group,
                settings={**self.rows[sweep.row].settings, sweep.setting: value},
                num_seeds=self.rows[sweep.row].num_seeds,
            )
            for key, sweep in self.sweeps.items()
            for value, name in sweep.named(key).items()
            if name not in self.rows
        }
        return {**self.rows, **swept}

    def seeds_of(self, row: str) -> tuple[int, ...]:
        """The seeds that a row is run with."""
        return self.seeds[: self.all_rows[row].num_seeds]

    @property
    def replicates(self) -> list[tuple[str, int]]:
        """Each row with each of its seeds, in the order in which they are run."""
        return [(name, seed) for seed in self.seeds for name in self.all_rows if seed in self.seeds_of(name)]
