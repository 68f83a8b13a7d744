"""Where a run's model is stored, for tests of the train stage and of the choice among rounds."""

from pathlib import Path

from rayflow import Run
from rayflow.results.export.origin import trained_original


def stage_model(run: Run) -> Path:
    """The train stage's directory, also if `run.model` is its export."""
    return trained_original(run.model) or run.model
