"""The runs of a night. Each is an ordinary run whose configuration is the refresh's, with some settings overridden."""

from __future__ import annotations

from typing import Any

from rayflow.config import RunConfig
from rayflow.config.load import derived
from rayflow.config.refresh import RefreshConfig
from rayflow.rounds.configs import for_endpoints, round_config
from rayflow.storage.paths import Place
from rayflow.training.options import ADAPTIVE, MAY_BE_WANTED
from rayflow.workflows.refresh.folder import RefreshFolder
from rayflow.workflows.refresh.todo import todo_source


def data_config(config: RefreshConfig, directory: Place, todo: Place) -> RunConfig:
    """The run that samples, scores, selects and pairs the prompts in the file `todo`."""
    settings: dict[str, Any] = {
        "prompts": {"train": todo_source(todo)},
        "sample.logprobs": "always",  # the table has a column of them
        "train.choose": None,
        "evaluate.benchmarks": [],  # their questions were left out when the prompts were chosen
        "max_failed_fraction": 1.0,  # the gate judges failures, together with the rows that were carried over
    }
    if not config.selects:
        settings["score"] = "needed"
    if config.rounds.num != 1:
        settings |= {"rounds": {}, "budget": for_endpoints(config.budget)}
    return _run_in(directory, config, settings)


def train_config(
    config: RefreshConfig, folder: RefreshFolder, version: int, selection: str = ""
) -> RunConfig:
    """The run that trains on a version: the refresh's own loss, reference and evaluation, the table's responses."""
    rows = todo_source(folder.groups(version, selection) / "data")
    settings: dict[str, Any] = {
        "prompts.train": rows | {"split_rule": config.prompts.train.split_rule},
        # The table has no log-probabilities of tokens: the texts are encoded again, and the reference reads them.
        "reference.source": "recompute",
        "compute.sources": {},
    }
    unset = ["score"]  # "always" in every refresh, but this run samples nothing to score
    # Given responses stay with their prompts: the table's texts would lose the turns and the token ids of episodes.
    if config.source == "sampled":
        settings |= {"source": "direct", "select": None, "pair": None}
        settings["prompts.train.layout"] = {"kind": "groups"}
    if config.train.is_adaptive:  # the run reads the samples as given responses, which have another default
        settings["train.learning_rate"] = ADAPTIVE
    if config.prompts.evaluation or config.train.choose or config.train.stay_close:
        # Only the policies answer here, on held-out prompts.
        engine = config.policy_engine.model_dump(mode="json")
        settings |= {"sample.model": None, "sample.sources": [], "sample.engine": engine}
    else:
        unset += ["sample", "compute.sample"]  # both, for the one may not fit the other's default
    if config.train.searches and not config.train.validates:
        settings["prompts.validation"] = None
    is_strict = config.refresh.continual is None and config.prompts.evaluation and not config.train.searches
    if is_strict and config.evaluate.limits is None:  # every fault holds a model back
        settings["evaluate.limits"] = {"enforce": [*MAY_BE_WANTED]}
    run = _run_in(folder.trained / f"version-{version}", config, settings, *unset)
    # As it is run, and stored: with the overrides of its one round.
    return round_config(run, 1, run.model)


def rounds_config(
    config: RefreshConfig, folder: RefreshFolder, version: int, selection: str = ""
) -> RunConfig:
    """The job of rounds on a version's prompts. Every round samples from its own starting model."""
    rows = todo_source(folder.groups(version, selection) / "data")
    # Under `auto`, the rounds need validation prompts also in a night whose rows all have a target.
    if config.prompts.train.partly_labelled and config.rounds.warm_up and config.rounds.num != "auto":
        rows["partly_labelled"] = True
    return _run_in(folder.trained / f"version-{version}", config, {"prompts.train": rows}, "score")


def _run_in(directory: Place, config: RefreshConfig, settings: dict[str, Any], *unset: str) -> RunConfig:
    """The night sends one notification for all of its runs."""
    place = {"name": directory.name, "runs_dir": str(directory.parent), "notify": None}
    return derived(config, RunConfig, place | settings, ("refresh", *unset), whole=True)
