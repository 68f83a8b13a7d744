"""Prompts that are called held out and are not: what a reader must know of them."""

from __future__ import annotations

from array import array
from collections.abc import Mapping
from dataclasses import dataclass

import numpy as np

from rayflow.core import formatting as words
from rayflow.core.rows import Prompt, Responses, Row
from rayflow.pipeline.stages.base import Stage, read_rows, read_table
from rayflow.pipeline.stages.reward_model import name_of
from rayflow.pipeline.stages.role import Role
from rayflow.storage.artifact import Artifact, each_shard

_LEARNED = "the policy was trained on them, so"
CONSEQUENCES = {
    ("evaluation", "train"): f"{_LEARNED} the win rate may not hold for unseen prompts",
    ("evaluation", "validation"): "the checkpoint was chosen on them, so the win rate is optimistic",
    ("validation", "train"): f"{_LEARNED} the checkpoint was chosen on prompts that it has seen",
}
"""Of prompts that the first part has in common with the second."""
_KIND_OF_PROMPTS = {"train": "training", "validation": "validation", "evaluation": "held-out"}

_PARTS = {
    Role("read"): "train",
    Role("read", "validation"): "validation",
    Role("read", "evaluation"): "evaluation",
}
"""The part of the block `prompts` that a stage stores."""


@dataclass(frozen=True, kw_only=True)
class Overlap:
    """Prompts that two files of a run have in common.

    Attributes:
        part, other: the two, as the block `prompts` calls them: "evaluation" or "validation", and "train" or
            "validation".
        num_shared: prompts of `part` that are among those of `other`.
        num_prompts: prompts of `part`.
    """

    part: str
    other: str
    num_shared: int
    num_prompts: int

    @property
    def is_seen(self) -> bool:
        """Whether it is of evaluation with training: what the headline claims not to be."""
        return (self.part, self.other) == ("evaluation", "train")

    @property
    def note(self) -> str:
        """What it means, and what to do."""
        return (
            f"{self.num_shared:,} of {words.count(self.num_prompts, f'{_KIND_OF_PROMPTS[self.part]} prompt')} "
            f"{'is' if self.num_shared == 1 else 'are'} among the {_KIND_OF_PROMPTS[self.other]} prompts: "
            f"{CONSEQUENCES[self.part, self.other]}. Remove them from prompts.{self.part} or from "
            f"prompts.{self.other}."
        )


def overlaps(done: Mapping[str, Artifact], stages: Mapping[str, Stage]) -> tuple[Overlap, ...]:
    """Where prompts that are held out from training, or from choosing the checkpoint, are among those all the same.

    Args:
        done: the run's finished artifacts, by name.
        stages: what wrote them.
    """
    there = {_PARTS[stages[name].role]: name for name in done if stages[name].role in _PARTS}
    if "validation" in there and stages[there["validation"]].inputs:  # set aside, and not trained on
        del there["validation"]
    if len(there) < 2:
        return ()
    names = {part: _names(done[name], stages[name].writes) for part, name in there.items()}
    return tuple(
        Overlap(part=part, other=other, num_shared=shared, num_prompts=len(names[part]))
        for part, other in CONSEQUENCES
        if part in there and other in there and (shared := int(np.isin(names[part], names[other]).sum()))
    )


def _names(prompts: Artifact, writes: type[Row]) -> np.ndarray:
    """[n] uint64, the content hash of each prompt alone: the id of a `Prompt`, but not that of an `Example`."""
    names = array("Q")  # eight bytes for a prompt, also where there are very many
    for index in each_shard([prompts]):
        if issubclass(writes, Responses):
            names.extend(int(name_of(row), 16) for row in read_rows([prompts], index, Prompt))
        else:
            ids = read_table([prompts], index, Row).column("prompt_id").to_pylist()
            names.extend(int(each, 16) for each in ids)
    return np.frombuffer(names, np.uint64) if names else np.empty(0, np.uint64)
