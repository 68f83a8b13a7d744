"""What pages and cards call a model, a dataset and a plugin."""

from __future__ import annotations

from pathlib import Path

from rayflow.config import PromptSource
from rayflow.core.options import KindOptions
from rayflow.rewards.judge.reward import JudgeReward


def model_name(place: str) -> str:
    """A model, or a file of responses, as a reader calls it: without its path, and one trained here by its run."""
    path = Path(place)
    is_trained = path.name == "model" and path.parent.name.endswith("-train")  # runs/NAME/07-train/model
    return path.parent.parent.name if is_trained else path.name


def data_name(source: PromptSource) -> str:
    """The data as a reader calls it: its file without the path, of a mix all of them."""
    return ", ".join(data_name(each) for each in source.mix) or Path(source.path).name


def title_of(options: KindOptions) -> str:
    """A part and its settings in a few words: "rejection (num_accepted 8, beta 0.5)".

    Numbers, but for a zero that is the default; words and switches where they are not the default's.
    """
    if isinstance(options, JudgeReward.Config):
        return options.title
    settings = []
    for name, value in options.identity().items():
        field = type(options).model_fields.get(name)  # none where a plug-in's identity says more
        is_default = field is not None and value == field.default
        number = isinstance(value, int | float) and not isinstance(value, bool)
        told = isinstance(value, int | float | str) and not (is_default and (value == 0 or not number))
        if name != "kind" and told:
            settings.append(f"{name} {value}")
    kind = options.kind.rpartition(":")[2]
    return f"{kind} ({', '.join(settings)})" if settings else kind
