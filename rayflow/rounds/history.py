"""The record of a job of rounds: each round's settings and result, and the round that is the job's result.

runs/<name>/
  config.yaml                the job's configuration
  rounds.json                this record
  datasets/                  its copy of the prompts
  report.html, summary.json  the whole job
  round-1/, round-2/, ...    each a run of its own

`summary.json` also has all keys of the evaluated round's summary. If no round beat the starting model on the
validation prompts, the round that came closest gets the verdict, and `export`, `diagnose` and `select` read its data.
With `evaluate.baseline_model`, that model stands for the start.
"""

from __future__ import annotations

import math
import re
from dataclasses import asdict, dataclass, field
from typing import Any

from rayflow.errors import ArtifactError
from rayflow.migrate.door import ROUNDS, migrate
from rayflow.storage import overlay
from rayflow.storage.files import read_json, write_json
from rayflow.storage.paths import Place, names_in

FILE, SECONDS = "rounds.json", "seconds.json"
"""The record, and the wall time of all commands on the job or on a round."""
START = 0
"""The number that stands for the starting model."""
REWARD = ""
"""The key of the training reward, next to the names of the second opinions."""
ROUND_NAME = re.compile(r"round-(\d+)")


@dataclass(frozen=True, kw_only=True)
class Scores:
    """One model on the prompts by which rounds are compared.

    Attributes:
        rewards, errors: the mean of each reward, and its standard error. Both are empty without such prompts.
        tokens: the mean length of a response.
    """

    rewards: dict[str, float] = field(default_factory=dict)
    errors: dict[str, float] = field(default_factory=dict)
    tokens: float | None = None
    num_prompts: int = 0


@dataclass(frozen=True, kw_only=True)
class Result:
    """What a finished round did.

    Attributes:
        start: the starting model's scores, if the validation has grown. Otherwise they are the history's.
        is_best: whether its model beat the best model so far, whose mean reward on the same prompts is `best_reward`.
        beats_start: whether its verdict against the starting model is "better" on those prompts; true without any.
        harm: the damage that its model does; "" if none.
        failed: the names of the verdict's rules and limits that speak against it.
        fallen_opinion: the second opinion that has clearly fallen while the reward rose.
        untrained: why it has no model; "" if it has one.
        target_kl: None unless its learning rate was adaptive.
        sampled: the mean reward of its candidates, with its standard error. It measures the model that it began with.
        beaten: the fraction of those candidates that another candidate for the same prompt has outscored.
        drift: from before the update was multiplied by `scale`. `kept_drift` is from afterwards.
        num_rows: the prompts that it trained on.
        distinct: the mean number of different responses among a training prompt's `num_candidates`.
        is_lost: its model was deleted before a new reward judged it.
        stamp: when each of its last stages began. Another time shows that the stage was recomputed.
    """

    scores: Scores = Scores()
    start: Scores | None = None
    is_best: bool = False
    best_reward: float | None = None
    beats_start: bool = False
    harm: str = ""
    failed: list[str] = field(default_factory=list)
    fallen_opinion: str = ""
    untrained: str = ""
    learning_rate: float = 0.0
    target_kl: float | None = None
    sampled: Scores | None = None
    beaten: float | None = None
    stay_close: float = 0.0
    drift: float | None = None
    kept_drift: float | None = None
    scale: float = 1.0
    num_rows: int = 1
    distinct: float | None = None
    num_candidates: float | None = None
    seconds: float = 0.0
    measuring_seconds: float = 0.0
    gpu_hours: float = 0.0
    stamp: dict[str, float] = field(default_factory=dict)
    is_lost: bool = False

    @property
    def is_continued(self) -> bool:
        """Whether the next round may start from its model."""
        return not (self.harm or self.untrained or self.is_lost)


@dataclass(frozen=True, kw_only=True)
class Round:
    """The settings that the loop chose for a round.

    Attributes:
        start: the round whose model it continues.
        train_size, batch_size, learning_rate, target_kl, stay_close: None leaves the job's setting.
        train_range: the rows that it has in place of a draw.
        prompts, limits: fingerprints of the training dataset and of the limits. A change lets a finished job continue.
        has_former_reward: it trained under a reward that has been replaced since.
        validation: None while that is the job's first one.
        rival: the best round so far, which this round measures again because the validation has grown since.
        result: None until it is finished.
    """

    number: int
    start: int = START
    train_size: int | None = None
    batch_size: int | None = None
    train_range: tuple[int, int] | None = field(default=None, compare=False)
    learning_rate: float | None = None
    target_kl: float | None = None
    stay_close: float | None = None
    prompts: str = field(default="", compare=False)
    limits: str = field(default="", compare=False)
    has_former_reward: bool = field(default=False, compare=False)
    validation: Validation | None = field(default=None, compare=False)
    rival: int | None = field(default=None, compare=False)
    result: Result | None = field(default=None, compare=False)

    @property
    def name(self) -> str:
        """Of its directory."""
        return round_name(self.number)


@dataclass(frozen=True, kw_only=True)
class Validation:
    """The size of the validation, which is planned when the job begins and when its dataset changes.

    Attributes:
        border: the hash from which training prompts are set aside, among the first `num_rows` rows. None with
            `prompts.validation`.
        lowest: the hash from which held-out prompts validate, if there are more than `num_prompts`.
        content: the digest of the dataset after a change.
    """

    num_prompts: int
    num_samples: int
    border: float | None = None
    num_rows: int | None = None
    lowest: float | None = None
    content: str = ""


@dataclass(frozen=True)
class Stop:
    """Why a job ended: a name for programs, and a sentence."""

    reason: str
    text: str


@dataclass(kw_only=True)
class History:
    """The content of `rounds.json`.

    Attributes:
        is_auto: the job began with `num: auto`. It evaluates only its best round, and deletes unused weights.
        is_sequence: its rounds are plain runs in a row: none is discarded or validated, and each answers the held-out
            prompts with its own seed.
        continues_harm: `rounds.on_harm: continue`, which such a job has too.
        has_warm_up: round 1 imitates the targets. Its rate and its outcome say nothing about the later rounds' method.
        validation: None if rounds are compared on the evaluation prompts, or not at all.
        start: the starting model's scores.
        max_drift: the limit of the latest round.
        stop: None until the job has ended.
        delivered: the rounds that got the verdict of the ended job. Their weights may be in use, and stay.
        is_rejudging: a new reward has not judged all finished rounds yet.
    """

    is_auto: bool = False
    is_sequence: bool = False
    continues_harm: bool = False
    has_warm_up: bool = False
    validation: Validation | None = None
    start: Scores = Scores()
    max_drift: float | None = None
    rounds: list[Round] = field(default_factory=list)
    stop: Stop | None = None
    delivered: list[int] = field(default_factory=list)
    is_rejudging: bool = False

    @property
    def results(self) -> dict[int, Result]:
        """Of the finished rounds, by number."""
        return {each.number: each.result for each in self.rounds if each.result is not None}

    @property
    def best(self) -> int:
        """The round with the best model so far, or `START`."""
        return max((number for number, result in self.results.items() if result.is_best), default=START)

    @property
    def chosen(self) -> int | None:
        """The round that gets the verdict: the best one. If none beat the starting model, the one that came closest."""
        if self.best != START:
            return self.best
        trained = {
            number: result
            for number, result in self.results.items()
            if not (result.untrained or result.is_lost)
        }

        def rank(number: int) -> tuple[bool, float, int]:
            gain = self.gain_of(number)
            mean = trained[number].scores.rewards.get(REWARD, -math.inf)
            return not trained[number].harm, mean if gain is None else gain, number

        return max(trained, key=rank, default=None)

    def is_warm_up(self, number: int) -> bool:
        """See `has_warm_up`."""
        return self.has_warm_up and number == 1

    def scores_of(self, number: int) -> Scores:
        """Of a finished round, or of `START`."""
        return self.start if number == START else self.results[number].scores

    def start_of(self, number: int) -> Scores:
        """The starting model's scores on the prompts on which a finished round was measured."""
        return self.start if number == START else self.results[number].start or self.start

    def gain_of(self, number: int, reward: str = REWARD) -> float | None:
        """A finished round's mean reward minus the starting model's; None if one of them is not measured."""
        own, start = self.scores_of(number).rewards.get(reward), self.start_of(number).rewards.get(reward)
        return None if own is None or start is None else own - start

    def put(self, round_: Round) -> None:
        """Add the next round, or replace the record of an earlier one."""
        self.rounds[round_.number - 1 : round_.number] = [round_]

    def write(self, root: Place) -> None:
        """Replace the job's record, atomically."""
        write_json(root / FILE, {"format": ROUNDS.number, **asdict(self)})


def round_name(number: int) -> str:
    """The directory of a round, counted from 1."""
    return f"round-{number}"


def round_folders(root: Place) -> list[Place]:
    """The directories of a job's rounds, in order; none for any other path."""
    matches = map(ROUND_NAME.fullmatch, names_in(root))
    return [root / round_name(number) for number in sorted(int(each[1]) for each in matches if each)]


def read_history(root: Place) -> History | None:
    """None unless `root` holds a job of rounds.

    Raises:
        ArtifactError: the record is corrupt, or a later version wrote it.
    """
    migrate(root)
    path = root / FILE
    if not overlay.is_file(path):
        return None
    data = read_json(path)
    try:
        return History(
            is_auto=data["is_auto"],
            is_sequence=data["is_sequence"],
            continues_harm=data["continues_harm"],
            has_warm_up=data["has_warm_up"],
            validation=data["validation"] and Validation(**data["validation"]),
            start=Scores(**data["start"]),
            max_drift=data["max_drift"],
            rounds=[_round(each) for each in data["rounds"]],
            stop=data["stop"] and Stop(**data["stop"]),
            delivered=data["delivered"],
            is_rejudging=data["is_rejudging"],
        )
    except (KeyError, TypeError) as error:
        raise ArtifactError(
            f"{path} is corrupt ({error!r}). Restore it, or name one round, such as {root / round_name(1)}."
        ) from error


def _round(data: dict[str, Any]) -> Round:
    span, result = data["train_range"], data["result"]
    if result is not None:
        scores = {
            key: Scores(**result[key])
            for key in ("scores", "start", "sampled")
            if result.get(key) is not None
        }
        result = Result(**result | scores)
    validation = data.get("validation") and Validation(**data["validation"])
    return Round(**data | {"train_range": span and tuple(span), "validation": validation, "result": result})
