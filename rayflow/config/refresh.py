"""The configuration of `rayflow refresh`: a run's, and one block that says how its pairs are kept up to date."""

from __future__ import annotations

from datetime import UTC, date, datetime
from typing import Annotated, Any, Literal

from pydantic import Field, ValidationInfo, field_validator, model_validator

from rayflow.config.default_method import with_episode_defaults
from rayflow.config.run import OnCodeChange, RunConfig
from rayflow.core.options import Options
from rayflow.errors import ConfigError
from rayflow.redaction import command_holds_secret
from rayflow.sources.dedup import DedupOptions
from rayflow.sources.options import PromptSource

INITIAL_DAY = "0001-01-01"
"""The day under which a table keeps `refresh.initial_data`."""
_OF_CANDIDATES = ("max_reward_shift", "max_reward_distance", "max_length_drift", "min_distinct", "min_paired")


class GateOptions(Options):
    """The data gate, which a new version of the nightly table must pass to be released. null disables a check.

    Shifts are measured against the last released version, for the entire table and for its new rows alone. A check
    on a sample of prompts fails only if the limit is exceeded by more than the sampling error (95% confidence). For
    right answers and pairs, only the counts and the limits that you set are checked.

    With `continual`, shifts of reward and length are only a warning if the sampling settings are unchanged and
    `max_rescore_drift` passes. For an endpoint or a log, that also takes `promote`. A limit that you have changed
    from its default is never waived in this way.

    Attributes:
        max_reward_shift: the maximum shift of the mean reward, in standard deviations of the last version's rewards.
        max_reward_distance: the maximum Kolmogorov-Smirnov distance between the two reward distributions.
        max_length_drift: the maximum relative change of the mean response length in tokens.
        min_acceptance_rate: the minimum of the selection's mean acceptance rate.
        max_acceptance_rate: the maximum of the selection's mean acceptance rate.
        max_failure_rate: the maximum fraction of the table's prompts that could not be computed.
        min_distinct: the minimum mean fraction of distinct texts among a prompt's candidates. The default does not
            apply to a verifier, to responses of six tokens or fewer, or under `continual` to a promoted model.
        min_paired: the minimum fraction of prompts with a pair that is no tie. Prompts with only ties among their
            better responses do not count, nor do those whose candidates a verifier finds all right or all wrong. A
            table without any pair fails, except with `pair: none`. Under `continual`, the default does not apply to a
            promoted model.
        max_lost: the maximum fraction of the last version's prompts that are missing from the new version.
        min_rows: the minimum number of prompts in the table.
        max_rescore_drift: the maximum mean absolute change of the rewards, in standard deviations, when the responses
            to up to 32 released prompts are scored again. It distinguishes a better model from a broken reward: a large
            rise in reward passes only if this check passes and the model or the sampling has changed. If null, every
            large rise is held back. Raise it for a judge with noisy scores.
        max_reversed: after an edit of the reward's code, the maximum fraction of those responses' preferences that it
            reverses.
    """

    max_reward_shift: float | None = Field(default=0.5, gt=0)
    max_reward_distance: float | None = Field(default=0.2, gt=0, le=1)
    max_length_drift: float | None = Field(default=0.3, gt=0)
    min_acceptance_rate: float | None = Field(default=0.01, ge=0, le=1)
    max_acceptance_rate: float | None = Field(default=None, ge=0, le=1)
    max_failure_rate: float | None = Field(default=0.05, ge=0, le=1)
    min_distinct: float | None = Field(default=0.5, ge=0, le=1)
    min_paired: float | None = Field(default=0.5, ge=0, le=1)
    max_lost: float | None = Field(default=0.5, ge=0, le=1)
    min_rows: int | None = Field(default=1, ge=0)
    max_rescore_drift: float | None = Field(default=0.5, gt=0)
    max_reversed: float | None = Field(default=0.05, ge=0, le=1)

    @model_validator(mode="after")
    def _some_rate_is_accepted(self) -> GateOptions:
        low, high = self.min_acceptance_rate, self.max_acceptance_rate
        if low is not None and high is not None and low > high:
            raise ValueError(
                f"min_acceptance_rate {low:g} is above max_acceptance_rate {high:g}: no version would pass. Lower the "
                "first or raise the second; null disables a check"
            )
        return self


class RetentionOptions(Options):
    """What is kept. The released version and the latest version always stay, as do plans, reports and the history.

    Attributes:
        versions: the number of latest released versions that stay readable.
        days: released versions stay readable for at least this many days.
        runs: the number of finished refreshes whose intermediate files, such as responses and scores, are kept.
        grace_hours: data files younger than this are never deleted.
        models: the number of latest promoted models to keep, or of trained models without `promote`. If unset, 5 with
            `promote` and all models without it. These models always stay: the newest, the model in service and the one
            that it replaced, the last one deployed, those that the configuration names, a kept adapter's base, and the
            held-back models that `continual.accumulate` may continue.
    """

    versions: int = Field(default=14, gt=0)
    days: float = Field(default=14, ge=0)
    runs: int = Field(default=3, ge=0)
    grace_hours: int = Field(default=24, ge=0)
    models: int | None = Field(default=None, gt=0)


_Bar = Annotated[float, Field(ge=0, lt=1)] | Literal["auto"] | None


class PromoteOptions(Options):
    """The model gate: when a newly trained model replaces the model in service, and how it is deployed.

    A number replaces the verdict's own rule, and null disables a `max_` check. Each version is trained on once,
    unless its model was held back and the training settings, the limits or the model in service have changed.

    Attributes:
        min_win_rate: the lower confidence bound of the win rate against the model in service must exceed this. Below
            0.5 the model need not be better, and with 0 the deciding reward holds nothing back.
        max_benchmark_drop: the maximum drop in accuracy on each of `evaluate.benchmarks`; 0.01 is one point. "auto"
            follows the run's verdict: no significant drop.
        max_guard_rise: the maximum rise in the fraction of held-out responses that fail a guard of the reward. "auto"
            follows the run's limit.
        max_length_change: the maximum relative change of the held-out responses' mean length.
        check_collapse: hold back a model that breaks one of the run's limits on length, faults and phrases. With
            `min_win_rate` below 0.5, false also lifts the limit on drift.
        start_from: training continues the model in "service", which is also the reference unless `reference.model` is
            set. "base" starts from `model` in every refresh, and trains on the entire table.
        resample: the fraction of the table's rows that a refresh samples again, oldest first, among the rows of earlier
            models. With 0, a newly promoted model generates responses only for new prompts. 1 is fully on-policy.
        deploy: a /bin/sh command line, or a list of a program and its arguments. It runs after every change of the
            model in service.
        deploy_timeout_seconds: the deploy command is terminated and fails after this time.
        stalled_after: the service counts as stalled when this many models in a row were held back.
        max_held_out: with `{date}` in the held-out data, the number of earlier days' held-out rows on which a model is
            evaluated, in addition to those of its own day. Half are the newest, and half are a sample of all others. A
            prompt that the table already has is never held out.
    """

    min_win_rate: float = Field(default=0.5, ge=0, lt=1)
    max_benchmark_drop: _Bar = "auto"
    max_guard_rise: _Bar = "auto"
    max_length_change: float | None = Field(default=None, gt=0)
    check_collapse: bool = True
    start_from: Literal["service", "base"] = "service"
    resample: float = Field(default=0.0, ge=0, le=1)
    deploy: str | tuple[str, ...] | None = None
    deploy_timeout_seconds: float = Field(default=1800.0, gt=0, le=10**6)
    stalled_after: int = Field(default=7, gt=0)
    max_held_out: int = Field(default=500, ge=0)

    @property
    def allows_drift(self) -> bool:
        """Both keys together ask for neither a better model nor a check for damage."""
        return self.min_win_rate < 0.5 and not self.check_collapse

    @model_validator(mode="before")
    @classmethod
    def _holds_no_secret(cls, data: Any) -> Any:
        # Checked on the block, because the error of a single field repeats its value.
        given = data.get("deploy") if isinstance(data, dict) else None
        words = map(str, given if isinstance(given, list | tuple) else [given])
        if any(map(command_holds_secret, words)):
            raise ValueError(
                "deploy contains a secret, and a configuration is stored with its table: let the command read it from "
                "an environment variable"
            )
        return data

    @field_validator("deploy", mode="before")
    @classmethod
    def _is_a_command(cls, value: Any) -> Any:
        if value is None:
            return None
        words = value if isinstance(value, list | tuple) else [value]
        if (
            not words
            or not all(type(word) in (str, int, float) for word in words)
            or not str(words[0]).strip()
        ):
            raise ValueError("must be a command line, or a list of a program and its arguments")
        return tuple(map(str, words)) if words is value else str(value)


class ContinualOptions(Options):
    """Training night after night, at a steady cost and within the limit on drift.

    Without `promote`, only `days` affects the training. With `start_from: base`, or while a new base model awaits
    its first promotion, only `days` bounds the cost.

    Attributes:
        rows: "new" trains on the rows that the starting model has not learned, and a replay of older rows. "all" trains
            on the entire table.
        days: train only on rows that were computed in the last so many days.
        replay: older rows for each new row. They are sampled with a weight of 1 divided by their age in versions. Rows
            of the `backlog` count as older rows, but at least a quarter of the replay always stays.
        accumulate: a held-back model that did no harm is the next night's starting model, so that small gains add up.
            The win rate does not decide which model is continued, so the models are not fitted to the gate's prompts.
        backlog: the number of nights whose rows train again because their models were not continued, or were rolled
            back. Earlier ones wait for a promotion. A stalled night that searches takes the rows of `stalled_after`
            nights.
        stay_close: the lowest weight of `train.stay_close`, where that is 0. The weight rises to at most eight times
            that when drift nears its limit. 0 disables the term. Model 0 writes new responses for the term every night,
            so that the model cannot memorize them.
        search: when `learning_rate: auto` tries several rates. "auto": in the first training, after a change of the
            training settings, and when the service has stalled. With too few rows to validate on, the night takes the
            first guess. Rows that a search sets aside train only through later replay.
    """

    rows: Literal["new", "all"] = "new"
    days: int | None = Field(default=None, gt=0, le=36_500)
    replay: float = Field(default=1.0, ge=0)
    accumulate: bool = True
    backlog: int = Field(default=2, ge=0)
    stay_close: float = Field(default=1.0, ge=0)
    search: Literal["auto", "always"] = "auto"


class FeedbackOptions(Options):
    """Ratings of the served model's responses, by which each night checks its reward.

    Attributes:
        data: the ratings, in any form that `train-reward` reads: a growing file or directory, or a path with `{date}`.
        retrain: train the reward's model again when there are new ratings, on its job's data and on all ratings. The
            new model is used if it agrees better with the held-out ratings.
        holdout_fraction: the fraction of the rated prompts that no reward trains on.
    """

    data: PromptSource
    retrain: bool = False
    holdout_fraction: float = Field(default=0.25, gt=0, lt=1)


class RefreshOptions(Options):
    """How the nightly table is maintained.

    A refresh computes new prompts, and rows whose target, sampling, reward or selection has changed. Only a change
    of the model's content or of the sampling generates new responses. A row is also recomputed when a dataset column
    that the reward reads has changed; a function with `**kwargs` reads all columns. The questions of
    `evaluate.benchmarks` are dropped from the table, and with `promote` so are the prompts of `prompts.evaluation`.

    Attributes:
        missing: what happens to rows whose prompt is no longer in the dataset. "drop" makes the table mirror the
            dataset, which must not be empty. "keep" suits a dataset of new prompts only, where `{date}` in
            `prompts.train.path` names each date's file.
        dedup: deduplication of prompts, which does not apply to right answers and pairs. A new prompt never replaces
            the stored prompt that it resembles.
        lease_seconds: the history lists a refresh on another node as killed after this long without a heartbeat.
        train: train `model` on each newly released version, in `trained/version-N/`, without deploying it. A model
            whose verdict is `worse` gets a warning and the event `held_back`, and the exit code is still 0.
        promote: put the trained policy in service if it is better, and sample from it from then on. It implies
            `train`.
        catch_up_days: with `missing: keep` and `{date}`, how many days back a refresh reads the files of skipped dates,
            though not before the table's first refresh. It warns of days without data, of corrupt files, and of older
            gaps.
        continual: the rows and the settings of each night's training. null trains on the entire table, with the `train`
            block as it is written.
        initial_data: the path of the data that `model` was trained on. It is read like a daily file. Its rows are
            replayed, and its held-out rows count in every comparison.
        feedback: people's ratings, which check the reward and may retrain it.
    """

    missing: Literal["drop", "keep"] = "drop"
    dedup: DedupOptions = DedupOptions()
    gate: GateOptions = GateOptions()
    retention: RetentionOptions = RetentionOptions()
    lease_seconds: float = Field(default=300.0, gt=0)
    train: bool = False
    promote: PromoteOptions | None = None
    catch_up_days: int = Field(default=30, ge=0, le=3660)
    continual: ContinualOptions | None = ContinualOptions()
    initial_data: str | None = None
    feedback: FeedbackOptions | None = None

    @field_validator("promote", "continual", mode="before")
    @classmethod
    def _of_flag(cls, value: Any) -> Any:
        return ({} if value else None) if isinstance(value, bool) else value

    @property
    def replays(self) -> bool:
        """Whether a night continues the model in service on new rows and a replay, and not on all rows."""
        continual, promote = self.continual, self.promote
        return bool(continual and continual.rows == "new" and promote and promote.start_from == "service")

    @property
    def trains(self) -> bool:
        """Whether a night trains a model."""
        return self.train or self.promote is not None


class RefreshConfig(RunConfig):
    """A scheduled run whose rows go into a versioned nightly table. It usually `extends` a run's configuration.

    Attributes:
        model: the first model in service: a Hub id, a model's directory, or the directory of a finished run.
            `{runs_dir}` in it stands for that setting.
        score: candidates are always scored, because the table stores their rewards.
        on_code_change: what happens to stored results when a reward, loss or other plugin has been edited. A refresh
            runs unattended, so it recomputes them by default.
    """

    refresh: RefreshOptions = RefreshOptions()
    score: Literal["always"] = "always"
    on_code_change: OnCodeChange = "recompute"

    @property
    def gate(self) -> GateOptions:
        """What a version has to keep."""
        gate = self.refresh.gate
        if not self.selects:  # nothing samples or scores, so only the user's own limits apply
            unchecked = [
                name for name in _OF_CANDIDATES if getattr(gate, name) == getattr(GateOptions(), name)
            ]
            return gate.model_copy(update=dict.fromkeys([*unchecked, "max_rescore_drift", "max_reversed"]))
        pairless = self.pair is not None and self.pair.kind == "none"
        return gate.model_copy(update={"min_paired": None} if pairless else {})

    @property
    def has_rounds(self) -> bool:
        """Whether a night's training is a job of rounds."""
        return self.refresh.trains and self.rounds.num != 1

    @property
    def has_teacher(self) -> bool:
        """Whether another model than the policy writes the responses."""
        return self.sample.model is not None or any(each.model_name for each in self.sample.resolved_sources)

    @property
    def pools_held_out(self) -> bool:
        """Whether each day adds held-out rows. A day's snapshot of all data has the earlier ones already."""
        source = self.prompts.evaluation
        if self.refresh.promote is None or source is None or "{date}" not in source.name:
            return False
        return self.refresh.missing == "keep" or source.name != self.prompts.train.name

    @field_validator("model")
    @classmethod
    def _with_runs_dir(cls, model: str, info: ValidationInfo) -> str:
        return model.replace("{runs_dir}", info.data.get("runs_dir", ""))

    @model_validator(mode="before")
    @classmethod
    def _can_compare(cls, data: Any) -> Any:
        """Before a run's own check, which would advise to remove the held-out prompts."""
        block = data.get("refresh") if isinstance(data, dict) else None
        if (
            isinstance(block, dict)
            and block.get("promote") not in (None, False)
            and (with_episode_defaults(data) if data.get("environment") else data).get("reward") is None
        ):
            raise ValueError(
                "refresh.promote compares new responses of two models, which the dataset's ratings and pairs cannot "
                "score: set reward (a function, a judge, or a model from `rayflow train-reward`), and hold prompts "
                "out with prompts.evaluation_fraction. To train without a comparison, set refresh.train in its place"
            )
        return data

    @model_validator(mode="after")
    def _samples_once(self) -> RefreshConfig:
        if self.has_rounds and self.source != "sampled":
            raise ValueError(
                "the rounds of a night sample their responses: set rounds.num: 1, or source: sampled"
            )
        if self.loss_reads_sampler:
            raise ValueError(
                "train.loss reads the sampler's log-probability of each token, which a table does not store: use "
                "another loss"
            )
        return self

    @model_validator(mode="after")
    def _has_a_reward_to_check(self) -> RefreshConfig:
        if self.refresh.feedback is not None and self.reward is None:
            raise ValueError(
                "refresh.feedback compares a reward with people's ratings: set reward, or remove it"
            )
        return self

    @model_validator(mode="after")
    def _can_promote(self) -> RefreshConfig:
        if self.refresh.promote is None:
            return self
        if self.prompts.evaluation is None:
            raise ValueError(
                "refresh.promote compares the new model with the one in service on held-out prompts: set "
                "prompts.evaluation"
            )
        if self.has_teacher and (self.has_rounds or self.refresh.promote.resample):
            raise ValueError(
                "a teacher answers each prompt once: set rounds.num: 1, and remove refresh.promote.resample"
            )
        if self.sample.resolved_sources and not self.has_teacher:
            raise ValueError("refresh.promote samples from the model in service: remove sample.sources")
        if self.evaluate.baseline != "sft":
            raise ValueError("refresh.promote compares with the model in service: remove evaluate.baseline")
        if self.evaluate.baseline_model is not None:
            raise ValueError(
                "refresh.promote compares with the model in service: remove evaluate.baseline_model, and set model to "
                "the one that is in service at first"
            )
        if self.reference.model is not None and self.reference.source == "sampler":
            raise ValueError(
                "with refresh.promote the sampling model changes, and reference.model does not: set "
                "reference.source: recompute"
            )
        return self


def checked_date(day: str | None) -> str:
    """A date in ISO form; today's in UTC if none is given.

    Raises:
        ConfigError: not a date.
    """
    try:
        return (datetime.now(UTC).date() if day is None else date.fromisoformat(day)).isoformat()
    except ValueError:
        raise ConfigError(f"--date '{day}' must be a date such as 2026-11-20.") from None


def for_date(config: RefreshConfig, day: str) -> RefreshConfig:
    """The configuration with `{date}` in the prompts' paths replaced by the day."""
    sources = {
        name: source_of_day(each, day) for name, each in config.prompts if isinstance(each, PromptSource)
    }
    if day == INITIAL_DAY and config.refresh.initial_data is not None:
        daily, initial = sources["train"].path, {"path": config.refresh.initial_data}
        sources |= {
            name: each.model_copy(update=initial) for name, each in sources.items() if each.path == daily
        }
    return config.model_copy(update={"prompts": config.prompts.model_copy(update=sources)})


def source_of_day(source: PromptSource, day: str) -> PromptSource:
    """The source with `{date}` in its paths replaced by the day."""
    mix = tuple(source_of_day(each, day) for each in source.mix)
    return source.model_copy(update={"path": source.path.replace("{date}", day), "mix": mix})
