"""A sequence classifier's head, as its config.json describes it: that it exists, and its labels."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from rayflow.errors import ConfigError, ModelError


def require_classifier(model: str, settings: Mapping[str, Any]) -> None:
    """Raise `ModelError` if a config.json names another architecture than a sequence classifier."""
    names = settings.get("architectures") or []
    if names and not any(name.endswith("ForSequenceClassification") for name in names):
        if "Reward" in names[0] or (settings.get("auto_map") and not names[0].endswith("ForCausalLM")):
            advice = "rayflow runs no custom code for a reward model. Serve it, and use `kind: http`."
        else:
            advice = (
                "It has no trained reward head. Give a model saved from AutoModelForSequenceClassification, "
                "train one with `rayflow train-reward`, or use `kind: ranker` for a model that picks the better "
                "of two responses."
            )
        raise ModelError(f"Reward model '{model}' is a {names[0]}, not a sequence classifier. {advice}")


def classifier_labels(settings: Mapping[str, Any]) -> dict[int, str]:
    """The names of a classifier's outputs, by index, from its config.json."""
    if labels := settings.get("id2label"):
        return {int(index): str(name) for index, name in labels.items()}
    # Without either key, transformers assumes two labels.
    return {index: f"LABEL_{index}" for index in range(settings.get("num_labels") or 2)}


def label_index(model: str, labels: Mapping[int, str], label: int | str | None) -> int:
    """The index of the logit that is the reward. A name matches in any case, where that is unambiguous.

    Raises:
        ConfigError: the model has several labels and none is chosen, or it has no such label.
    """
    if label is None:
        if len(labels) > 1:
            raise ConfigError(
                f"Reward model '{model}' has {len(labels)} labels {dict(labels)}: set the reward's 'label' to the "
                "name or the index of the logit to use as the reward."
            )
        return 0
    if isinstance(label, int):
        found = [label] if label < len(labels) else []
    else:
        found = [index for index, name in labels.items() if name == label]
        found = found or [index for index, name in labels.items() if name.casefold() == label.casefold()]
    if len(found) != 1:
        raise ConfigError(
            f"label: {label}, but the labels of reward model '{model}' are {dict(labels)}. Give one name or index."
        )
    return found[0]
