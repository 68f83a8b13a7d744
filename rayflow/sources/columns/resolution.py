"""How one dataset is read. Its first rows decide that once, and a job stores the result next to the rows.

The first 1,000 rows decide the layout, how winners are numbered, and which column of a log is the rating. The result
is `columns.json` in the stage that holds the rows, and an interrupted stage resumes with it.
"""

from __future__ import annotations

from dataclasses import dataclass, field

from pydantic import TypeAdapter, ValidationError

from rayflow.errors import ArtifactError
from rayflow.sources.columns.winners import Verdicts
from rayflow.storage.files import read_json, write_json
from rayflow.storage.paths import Place

FILE = "columns.json"


@dataclass
class Resolution:
    """What a single row leaves open about a dataset's columns.

    Attributes:
        roles: the role of each column that has one. It is a record for users: a row's names and values give the roles.
        layout: the detected layout; None if the source names one, or if the first rows fit none.
        has_prompts: whether any row has a prompt. If none has, a pair's common prefix is its prompt.
        verdicts: how the columns count that name a winner, and which labels are classes.
        reward: a log's column of ratings. It is one for all rows: a thumb up must not be compared with two stars.
        has_responses: whether a log has a column of responses.
        answer: a log's column of gold answers, which are its responses if they are rated and it has no others.
    """

    roles: dict[str, str] = field(default_factory=dict)
    layout: str | None = None
    has_prompts: bool = False
    verdicts: Verdicts = field(default_factory=Verdicts)
    reward: str | None = None
    has_responses: bool = False
    answer: str | None = None


Resolutions = dict[str, Resolution]
"""By dataset. A reader uses the entry of its dataset, or adds it."""


def load_resolutions(directory: Place) -> Resolutions:
    """Those stored in a stage's directory; empty if it has none.

    Raises:
        ArtifactError: the file is corrupt.
    """
    path = directory / FILE
    try:
        return TypeAdapter(Resolutions).validate_python(read_json(path)) if path.is_file() else {}
    except ValidationError:
        raise ArtifactError(f"{path} is corrupt. Delete it, and the columns are resolved again.") from None


def store_resolutions(directory: Place, resolutions: Resolutions) -> None:
    """Write them into a stage's directory, unless there are none."""
    if resolutions:
        write_json(directory / FILE, TypeAdapter(Resolutions).dump_python(resolutions, mode="json"))
