"""Which model a directory means. A trained model must earn that place; otherwise the starting model keeps it."""

from __future__ import annotations

from typing import TYPE_CHECKING

from rayflow.core.formatting import count
from rayflow.core.verdict_rules import Outcome, Rule
from rayflow.errors import ArtifactError
from rayflow.models.resolve import resolve_model
from rayflow.pipeline.verdict.decision import Decision
from rayflow.results.export.origin import trained_original
from rayflow.results.rated_models import raters_objection
from rayflow.rounds.history import ROUND_NAME, START, History, Result, read_history, round_name
from rayflow.storage.paths import Place

if TYPE_CHECKING:
    from rayflow.config import RunConfig


def history_of_round(run: Place) -> History | None:
    """Of the job that a run is a round of; None for any other run."""
    return read_history(run.parent) if ROUND_NAME.fullmatch(run.name) else None


def run_of_model(place: Place) -> Place | None:
    """The run that has trained the model in this directory; None for any other directory."""
    run = (trained_original(place) or place).parent.parent
    return run if place.name == "model" and (run / "run.json").is_file() else None


def harm_of(run: Place) -> str:
    """How a run's model is known to do harm: by its verdict, by the comparison of its rounds, or by raters."""
    verdict, result = Decision.read(run), _result_of(run)
    sentences = [
        verdict.objections if verdict and verdict.outcome == Outcome.WORSE else "",
        result.harm if result else "",
        *(raters_objection(str(model)) for model in run.glob("*-train/model")),
    ]
    return " ".join(filter(None, sentences))


def has_earned_place(run: Place) -> bool:
    """Whether a run's model may be offered: it does no harm, and is better wherever that was measured."""
    verdict, result = Decision.read(run), _result_of(run)
    if harm_of(run):
        return False
    if verdict is not None and verdict.outcome != Outcome.UNMEASURED:
        return verdict.outcome == Outcome.BETTER
    if ROUND_NAME.fullmatch(run.name) and read_history(run.parent):
        return result is not None and result.beats_start
    return verdict is None or (verdict.better is None and not verdict.broken)


def result_round(root: Place, history: History) -> int:
    """The round whose model is a job's result, or `START`. An earlier result stays until another round earns it."""
    numbers = filter(None, (history.chosen, *reversed(history.delivered)))
    return next((number for number in numbers if has_earned_place(root / round_name(number))), START)


def result_run(folder: Place) -> Place:
    """The run that stands for a job of rounds: its result, or else the round that came closest.

    Until a round is finished it is the first one. Any other directory stays as it is.
    """
    history = read_history(folder)
    if history is None:
        return folder
    return folder / round_name(result_round(folder, history) or history.chosen or 1)


def keeps_start(folder: Place) -> bool:
    """Whether a directory holds finished rounds, and their starting model is the result."""
    history = read_history(folder)
    return history is not None and history.chosen is not None and result_round(folder, history) == START


def starting_model(config: RunConfig) -> str:
    """The model that a round had to beat."""
    return resolve_model(config.evaluate.baseline_model or config.model)


def refuse_unearned(folder: Place) -> None:
    """For a command that hands a trained model on. A model is taken anyway if its round or its own directory is named.

    Raises:
        ArtifactError: the job's result is its starting model, or the model of a run without rounds is not better.
    """
    if keeps_start(folder):
        raise ArtifactError(result_note(folder))
    refuse_unearned_run(folder)


def refuse_unearned_run(folder: Place) -> None:
    """The same for a command that can use the starting model of a job of rounds."""
    if (history := read_history(folder)) is not None and history.chosen is None:
        raise ArtifactError(f"No round of {folder} has finished, so it has no result yet. Run the job again.")
    verdict = Decision.read(folder)
    is_start = verdict is not None and Rule.UNTRAINED in verdict.reasons  # its model is a copy of the start
    is_single_run = history is None and history_of_round(folder) is None
    models = sorted(folder.glob("*-train/model")) if is_single_run and not is_start else []
    if models and (objection := objection_to(folder)):
        raise ArtifactError(f"{objection} To use it anyway, name its directory: {models[-1]}")


def objection_to(run: Place) -> str:
    """Sentences on why a run's model has not earned its place; "" if it has."""
    if has_earned_place(run):
        return ""
    verdict, harm = Decision.read(run), harm_of(run)
    reasons = harm or (verdict.objections if verdict else "")
    relation = "worse than" if harm else "not clearly better than"
    return f"The model of {run} is {relation} its starting model. {reasons}".strip()


def result_note(folder: Place) -> str:
    """A sentence on the model that a command uses for a job of rounds; "" for any other directory."""
    history = read_history(folder)
    if history is None or history.chosen is None:
        return ""
    if (number := result_round(folder, history)) == START:
        return (
            f"No round of {folder} is clearly better than the starting model, so the starting model is the result. "
            f"To use round {history.chosen} anyway, name {folder / round_name(history.chosen)}."
        )
    rank = "best" if history.scores_of(number).rewards else "last"
    return (
        f"Using {folder / round_name(number)}, the {rank} of {count(len(history.results), 'finished round')}."
    )


def source_note(folder: Place) -> str:
    """The same for a command that reads a round's samples or pairs, and not its model."""
    return f"Using the data of {result_run(folder)}." if keeps_start(folder) else result_note(folder)


def _result_of(run: Place) -> Result | None:
    number, history = ROUND_NAME.fullmatch(run.name), history_of_round(run)
    return history.results.get(int(number[1])) if number and history else None
