"""A generation's directory is named by its settings, so the same command has to find the name that it once gave."""

from __future__ import annotations

from collections.abc import Callable

from rayflow.config.generate import GenerateConfig
from rayflow.config.sample import SampleOptions
from rayflow.migrate.corrections import began_before
from rayflow.migrate.directory import Directory


def stored_generation(
    config: GenerateConfig, named: Callable[[GenerateConfig], GenerateConfig]
) -> GenerateConfig | None:
    """The generation that this command began before 0.6.0, if there is one.

    Columns were always detected then, and a run's default `max_tokens` was inherited.
    """
    source, sample = config.prompts.model_copy(update={"detect_columns": True}), config.sample
    samples = [sample]
    if "max_tokens" not in sample.model_fields_set:
        samples.append(sample.model_copy(update={"max_tokens": SampleOptions().max_tokens}))
    candidates = (named(config.model_copy(update={"prompts": source, "sample": each})) for each in samples)
    return next((each for each in candidates if began_before(Directory(each.root), "0.6.0")), None)
