"""The cost of a run in tokens, which does not depend on the hardware."""

from __future__ import annotations

from rayflow.pipeline.stages.search import candidates_of
from rayflow.storage.artifact import Artifact
from rayflow.storage.files import read_json
from rayflow.storage.paths import Place

_MANIFESTS = ("*/manifest.json", "*-train/search/start/*/manifest.json", "*-train/search/*/*/*/manifest.json")


def computed_tokens(run: Place) -> int:
    """The tokens that a run's engines generated, its reference pass read, and all of its trainings read.

    Rewards and the forward passes on ordinary prompts are not counted, nor are stages from another run.
    """
    if not (run / "run.json").exists():
        return 0
    created, total = read_json(run / "run.json")["created"], 0
    for path in (path for pattern in _MANIFESTS for path in run.glob(pattern)):
        artifact = Artifact(path.parent)
        manifest = artifact.manifest()
        if manifest.name == "train":
            num_trainings = len({each.learning_rate for each in candidates_of(artifact)[1:]}) or 1
            total += num_trainings * manifest.extra.get("num_tokens", 0)
        elif manifest.started >= created and ("engine" in manifest.identity or manifest.name == "reference"):
            total += manifest.num_tokens
    return total
