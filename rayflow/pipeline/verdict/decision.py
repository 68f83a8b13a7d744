"""The parts of `verdict.json` that `status`, the viewer and a table's history read. It imports little."""

from __future__ import annotations

from dataclasses import dataclass, field
from functools import cache
from typing import Any, Self

from pydantic import TypeAdapter, ValidationError

from rayflow.core.formatting import percent
from rayflow.core.verdict_rules import Outcome, Rule
from rayflow.errors import ArtifactError
from rayflow.migrate.door import migrate
from rayflow.storage import overlay
from rayflow.storage.files import read_json
from rayflow.storage.paths import Place
from rayflow.storage.versions import Format

FILE = "verdict.json"
FORMAT = Format("a verdict", 1)


@dataclass(frozen=True, kw_only=True)
class BenchmarkChange:
    """The accuracy of two models, and the interval of their difference. All are fractions."""

    name: str
    baseline: float
    policy: float
    low: float
    high: float
    has_fallen: bool = False

    def fall(self, whose: str = "") -> str:
        """As a clause. `whose` stands before the baseline's accuracy."""
        return f"Benchmark {self.name} fell from {whose}{percent(self.baseline)} to {percent(self.policy)}"


@dataclass(frozen=True, kw_only=True)
class Decision:
    """Whether a model is better.

    Attributes:
        outcome, reasons, broken: see `ModelVerdict`.
    """

    outcome: Outcome
    reasons: dict[str, str]
    broken: dict[str, str] = field(default_factory=dict)

    @classmethod
    def read(cls, run: Place) -> Self | None:
        """None until a run has trained, or an evaluation is measured.

        Raises:
            ArtifactError: the file is corrupt, or a later version wrote it.
        """
        migrate(run)
        if not overlay.is_file(path := run / FILE):
            return None
        try:
            data = FORMAT.checked(read_json(path), path)
            return _adapter(cls).validate_python(data)  # type: ignore[arg-type]
        except ValidationError as error:
            raise ArtifactError(f"{path} is corrupt. Delete it, and run `rayflow report {run}`.") from error

    @property
    def better(self) -> bool | None:
        """None without a comparison of two models."""
        return None if Rule.UNCOMPARED in self.reasons else self.outcome == Outcome.BETTER

    @property
    def is_untrained(self) -> bool:
        """See `Plan.is_untrained`."""
        return Rule.UNTRAINED in self.reasons

    @property
    def objections(self) -> str:
        """All that speaks against the model, in sentences."""
        broken = (f"It breaks {name}: {text}." for name, text in self.broken.items())
        return " ".join([*self.reasons.values(), *broken])


@cache
def _adapter(record: type[Decision]) -> TypeAdapter[Any]:
    return TypeAdapter(record)
