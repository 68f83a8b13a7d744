"""`verdict.json`: the decision on a run's or an evaluation's model. Pages, commands and the nightly gate read it."""

from __future__ import annotations

from dataclasses import asdict, dataclass, field

from rayflow.core.verdict_rules import Rule
from rayflow.evaluation.drift import Drift
from rayflow.evaluation.win_rate import WinRate
from rayflow.pipeline.verdict.decision import FILE, FORMAT, BenchmarkChange, Decision
from rayflow.storage.files import write_json
from rayflow.storage.paths import Place
from rayflow.training.search import Candidate, winner


@dataclass(frozen=True, kw_only=True)
class Opinion(WinRate):
    """One reward's result on the unseen prompts, or on all where there are none.

    Attributes:
        name: of a second opinion, or of an evaluation's reward; "" for a run's training reward.
        is_binary, direction, has_mean_gain, missed_loss, more_prompts: see `Comparison`.
        num_seen: the prompts that do not count, because the model was trained on them.
        losses: a sentence for each significant loss, by its `Rule`.
    """

    name: str = ""
    is_binary: bool = False
    direction: int = 0
    has_mean_gain: bool = False
    missed_loss: float = 0.0
    more_prompts: str = ""
    num_seen: int = 0
    losses: dict[str, str] = field(default_factory=dict)

    @property
    def overall_loss(self) -> str:
        """The sentence on a loss over all prompts, and not only on one label or task; "" without any."""
        return self.losses.get(Rule.LOSS) or self.losses.get(Rule.MEAN_LOSS, "")


@dataclass(frozen=True)
class AgainstOriginal:
    """A model against `evaluate.original_model`, which is the baseline here. `opinion` is None without prompts."""

    opinion: Opinion | None
    benchmarks: tuple[BenchmarkChange, ...] = ()


@dataclass(frozen=True, kw_only=True)
class StoredVerdict(Decision):
    """The decision on one model, with the figures behind it.

    Attributes:
        faults: see `LimitResult`.
        limit_warnings, label_warnings: faults that hold no model back.
        training: under the training reward; None without a finished comparison with a model.
        second: the other rewards.
        decided_by: the name of the deciding one (see `deciding_comparisons`).
        against_targets: the training reward's result under `evaluate.baseline: target`, which decides nothing.
        evidence: sentences on what the win rate does not show.
        max_drift: the limit that held the model; None without one, or if drift was not measured.
        guard_rates: by guard of the training reward, the fractions of the baseline's and the policy's responses that
            fail it.
        original: of the "baseline" and the "policy".
        candidates: of a search, the starting model first.
        learning_rate, scale: of a run's model; None and 0 where a search kept its starting model.
        stamp: the fingerprint of the stages and limits from which it was decided; "" if they are not known.
    """

    faults: dict[str, list[str]] = field(default_factory=dict)
    limit_warnings: tuple[str, ...] = ()
    label_warnings: tuple[str, ...] = ()
    training: Opinion | None = None
    second: tuple[Opinion, ...] = ()
    decided_by: str | None = None
    against_targets: Opinion | None = None
    evidence: tuple[str, ...] = ()
    drift: Drift | None = None
    max_drift: float | None = None
    benchmarks: tuple[BenchmarkChange, ...] = ()
    guard_rates: dict[str, tuple[float, float]] = field(default_factory=dict)
    original: dict[str, AgainstOriginal] = field(default_factory=dict)
    candidates: tuple[Candidate, ...] = ()
    learning_rate: float | None = None
    scale: float = 1.0
    stamp: str = ""

    @property
    def deciding(self) -> Opinion | None:
        """See `decided_by`."""
        return next((each for each in self.second if each.name == self.decided_by), self.training)

    @property
    def chosen(self) -> Candidate | None:
        """The winner of the search."""
        return winner(self.candidates) if self.candidates else None

    @property
    def warnings(self) -> list[str]:
        """Of both kinds."""
        return [*self.limit_warnings, *self.label_warnings]


def read_verdict(run: Place) -> StoredVerdict | None:
    """See `Decision.read`."""
    return StoredVerdict.read(run)


def write_verdict(run: Place, verdict: StoredVerdict) -> None:
    """Atomically."""
    write_json(run / FILE, {"format": FORMAT.number, **asdict(verdict)})
