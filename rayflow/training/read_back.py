"""The check that a saved model is the trained one: it is loaded from its files and compared with the trainer's.

Weights are compared exactly, by checksum. Outputs are compared on a few stored responses, within the rounding of the
dtype. The configuration and the tokenizer are compared too.

The saved model is loaded into main memory, where the trainer has loaded its own at the start. A GPU gets one layer at a
time, so the check fits beside the training.

If the model does not fit into main memory, a warning is logged and only the safetensors headers are checked.

The outputs are those of three responses, truncated to 12 tokens. For n tokens, float32 allows 0.005 sqrt(n) nats plus
0.1%, and bfloat16 0.25 sqrt(n) nats plus 3%. With a 4-bit base they are not compared, because the saved adapter is
loaded on the unquantized model.

| when it runs | after a failure |
|---|---|
| before the first step | the run stops |
| at each candidate of `train.choose` | the run stops, keeps `candidates/step-N.rejected`, and can be resumed |
| after the last step | the run keeps `model.rejected` and a checkpoint, from which running again saves |
| in `rayflow merge` | nothing is written |

The save before the first step uploads no weights, so it does not show whether a bucket has space for them.
"""

from __future__ import annotations

import json
import warnings
import zlib
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from itertools import islice
from pathlib import Path
from typing import TYPE_CHECKING, Any, Literal

import numpy as np
import torch

from rayflow.errors import ModelError
from rayflow.models.chat.multi_turn import as_read
from rayflow.models.loading import load_classifier, load_model, load_new_ranker
from rayflow.models.resolve import folder_tensors, load_tokenizer
from rayflow.runtime.hardware import free_gpu_memory
from rayflow.runtime.main_memory import allocatable_bytes, release_freed_memory
from rayflow.training.adapters import is_adapted
from rayflow.training.memory import model_size
from rayflow.training.pack import Batch, Branches, pack
from rayflow.training.saved_weights import some_tensors, weight_problems
from rayflow.training.scorers import RankerScorer, RewardScorer

if TYPE_CHECKING:
    from rayflow.storage.paths import Place

NUM_RESPONSES = 3
NUM_TOKENS = 12
"""Of a prompt and of a response in the probe, at most."""

_TOLERANCES = {"float32": (0.005, 0.001), "bfloat16": (0.25, 0.03)}
"""Absolute, in nats per square root of a response's tokens, and relative. Kernels and batch layouts differ."""
_IGNORED_SETTINGS = ("transformers_version", "architectures", "dtype")
_TEXT = "A  naïve test,\n\twith 12345 digits. It's 你好 🙂\n\n"


class SavedModelError(ModelError):
    """A saved model is not the trained one when it is loaded again."""


@dataclass(frozen=True)
class Probe:
    """The inputs on which a saved model is compared with the trainer's.

    Attributes:
        groups: a few truncated prompts with one truncated response each.
        shared: the layout in which the trainer reads them (see `pack`). The saved model always gets padded rows.
        compare_outputs: False where the trainer computes with a base model in 4 bits, which users do not load.
        keep_rejected: keep a model that fails the check, at `rejected_path`.
        progress_path: a file that grows with each phase of saving, for the stall watch.
        keep_weights: False drops the weights once they are checked, so that they are not hashed, synced or uploaded.
    """

    groups: tuple[Branches, ...]
    shared: bool = False
    compare_outputs: bool = True
    keep_rejected: bool = False
    progress_path: Place | None = None
    keep_weights: bool = True

    def batch(self) -> Batch:
        """The trainer's input."""
        return pack(self.groups, shared=self.shared)

    def report_progress(self) -> None:
        """Note that one more phase is finished."""
        if (path := self.progress_path) is not None:
            path.write_bytes((path.read_bytes() if path.exists() else b"") + b".")


def probe_groups(groups: Iterable[Branches]) -> tuple[Branches, ...]:
    """The first responses of a dataset with their prompts, truncated for a `Probe`."""
    pairs = ((prompt, response) for prompt, responses in groups for response in responses if len(response))
    # The first token stays: without BOS some models are numerically unstable.
    return tuple(
        (np.concatenate([prompt[:1], prompt[1:][1 - NUM_TOKENS :]]), [as_read(response[:NUM_TOKENS])])
        for prompt, response in islice(pairs, NUM_RESPONSES)
    )


def rejected_path(directory: Place) -> Place:
    """Where a model that was to be saved in `directory` is kept if it fails the check."""
    return directory.with_name(f"{directory.name}.rejected")


@dataclass(frozen=True)
class Expected:
    """What the trainer's model gives on a probe.

    Attributes:
        probe: the inputs.
        outputs: [responses] float32, summed log-probabilities of a policy or scores of a reward model.
        precision: in which they were computed.
        device: on which they were computed.
    """

    probe: Probe
    outputs: np.ndarray
    precision: Literal["float32", "bfloat16"]
    device: torch.device

    @classmethod
    def of(cls, probe: Probe, outputs: torch.Tensor, dtype: torch.dtype) -> Expected:
        """From the outputs of a model that computes in `dtype`."""
        precision: Literal["float32", "bfloat16"] = "bfloat16" if dtype == torch.bfloat16 else "float32"
        return cls(probe, outputs.float().cpu().numpy(), precision, outputs.device)


class ReadBack:
    """Compares a saved model with the trainer's. Create it before saving, which consumes the state dict.

    Args:
        scorer: holds the trainer's model (see `scorers`).
        state: the weights that are saved, by name; None takes them from the scorer.
        expected: the trainer's outputs.
    """

    def __init__(self, scorer: Any, state: Mapping[str, torch.Tensor] | None, expected: Expected) -> None:
        self._scorer, self._expected = scorer, expected
        model = scorer.model
        if state is None and is_adapted(model):
            state = {name: weight for name, weight in model.named_parameters() if weight.requires_grad}
        self._checksums: dict[str, tuple[torch.dtype, int]] = {}
        for name, tensor in (model.state_dict() if state is None else state).items():
            # transformers keeps some tensors of a bfloat16 model in float32, and DeepSpeed does not.
            is_half = expected.precision == "bfloat16" and tensor.is_floating_point()
            dtype = torch.bfloat16 if is_half else tensor.dtype
            self._checksums[name] = dtype, _checksum(tensor, dtype)

    def check(self, directory: Path, source: str, tokenizer: Any) -> None:
        """Load the model and the tokenizer in `directory`, and compare them.

        Args:
            directory: holds what was saved.
            source: the model that training started from.
            tokenizer: the one that was saved.

        Raises:
            SavedModelError: something differs, or cannot be loaded.
        """
        release_freed_memory()  # the loaded weights take the place of the activations
        try:
            problems = self._model_problems(directory, source) + _tokenizer_problems(directory, tokenizer)
        except ModelError as error:
            problems = [str(error).rstrip(".")]
        free_gpu_memory()
        if problems:
            raise SavedModelError(
                f"The model that was saved from '{source}' is not the trained one when it is loaded again: "
                f"{'; '.join(problems)}."
            )

    def _model_problems(self, directory: Path, source: str) -> list[str]:
        trained, expected = self._scorer.model, self._expected
        size = model_size(source)
        if size is not None and size.loaded(expected.precision) > allocatable_bytes():
            warnings.warn(
                "There is not enough RAM to load the saved model. Only its safetensors headers are checked.",
                stacklevel=2,
            )
            return weight_problems(directory)
        if isinstance(self._scorer, RewardScorer):
            loaded: Any = load_classifier(str(directory), expected.precision)[0]
        elif isinstance(self._scorer, RankerScorer):
            loaded = load_new_ranker(str(directory), expected.precision)
        else:
            loaded = load_model(str(directory), expected.precision)
        expected.probe.report_progress()
        problems = self._weight_problems(loaded.state_dict())
        if not is_adapted(trained):
            problems += self._dtype_problems(directory) + _config_problems(trained.config, loaded.config)
        expected.probe.report_progress()
        problems = problems or self._output_problems(loaded)
        loaded.to_empty(device="meta")  # frees the weights now, although the modules have reference cycles
        return problems

    def _weight_problems(self, loaded: Mapping[str, torch.Tensor]) -> list[str]:
        wrong = [
            name
            for name, (dtype, checksum) in self._checksums.items()
            if name not in loaded or _checksum(loaded[name], dtype) != checksum
        ]
        return [some_tensors(wrong, "different")] if wrong else []

    def _dtype_problems(self, directory: Path) -> list[str]:
        """Loading casts every tensor, so the stored dtypes are taken from the files' headers."""
        smallest = min(dtype.itemsize for dtype, _ in self._checksums.values())
        stored = folder_tensors(directory)
        wrong = [name for name, tensor in stored.items() if tensor.num_bytes < smallest * tensor.numbers]
        return [some_tensors(wrong, "stored in a smaller dtype")] if wrong else []

    def _output_problems(self, loaded: Any) -> list[str]:
        expected = self._expected
        if not expected.probe.compare_outputs or not np.isfinite(expected.outputs).all():
            return []  # the training loop reports values that are not finite
        batch = pack(expected.probe.groups, shared=False)
        try:
            if expected.device.type != "cpu":
                stream_layers(loaded, expected.device)
            with torch.no_grad():
                found = type(self._scorer)(loaded).eval()(batch.to(expected.device)).float().cpu().numpy()
        except (RuntimeError, ImportError) as error:  # such as a full GPU, which says nothing about the files
            warnings.warn(
                f"The saved weights and configuration are the trainer's, but its outputs were not compared: {error}",
                stacklevel=2,
            )
            return []
        is_reward = isinstance(self._scorer, RewardScorer)
        absolute, relative = _TOLERANCES[expected.precision]
        terms = np.ones(len(found)) if is_reward else batch.num_tokens.numpy()
        allowed = absolute * np.sqrt(terms) + relative * np.abs(expected.outputs)
        if np.abs(found - expected.outputs).sum() <= allowed.sum():
            return []
        ours, theirs = (", ".join(f"{value:.3f}" for value in each) for each in (expected.outputs, found))
        what = "scores" if is_reward else "log-probabilities"
        return [f"its {what} of stored responses are {theirs}, and the trainer's are {ours}"]


def stream_layers(model: Any, device: torch.device) -> None:
    """Let a model in main memory compute on `device`, which holds only the weights of the running layer."""
    from accelerate import cpu_offload
    from accelerate.hooks import remove_hook_from_module

    cpu_offload(model, device, preload_module_classes=list(model._no_split_modules or ()))
    embeddings = (
        model.get_input_embeddings()
    )  # they stay there: Gemma 4 reads them outside their forward pass
    remove_hook_from_module(embeddings, recurse=True).to(device)


def _checksum(tensor: torch.Tensor, dtype: torch.dtype) -> int:
    values = tensor.detach().to("cpu", dtype).contiguous()
    return zlib.crc32(values.reshape(-1).view(torch.uint8).numpy().data)


def _config_problems(trained: Any, loaded: Any) -> list[str]:
    ours, theirs = (_settings(json.loads(each.to_json_string(use_diff=False))) for each in (trained, loaded))
    return [
        f"its configuration has {name}={theirs.get(name)!r}, not {value!r}"
        for name, value in ours.items()
        if theirs.get(name) != value
    ]


def _settings(config: Mapping[str, Any], prefix: str = "") -> dict[str, Any]:
    """The settings that describe the model, with dotted names for nested ones."""
    found: dict[str, Any] = {}
    for name, value in config.items():
        if not name.startswith("_") and name not in _IGNORED_SETTINGS:
            found |= (
                _settings(value, f"{prefix}{name}.") if isinstance(value, dict) else {prefix + name: value}
            )
    return found


def _tokenizer_problems(directory: Path, tokenizer: Any) -> list[str]:
    ours, theirs = _behavior(tokenizer), _behavior(load_tokenizer(str(directory)))
    return [f"its tokenizer differs in the {name}" for name, value in ours.items() if theirs[name] != value]


def _behavior(tokenizer: Any) -> dict[str, Any]:
    ids = tokenizer.encode(f"{_TEXT}{tokenizer.eos_token or ''}{_TEXT}")
    return {
        "vocabulary": tokenizer.get_vocab(),
        "special tokens": (tokenizer.bos_token_id, tokenizer.eos_token_id, tokenizer.pad_token_id),
        "chat template": _templates(tokenizer),
        "encoding of a text": ids,
        "decoding of a text": tokenizer.decode(ids, skip_special_tokens=True),
    }


def _templates(tokenizer: Any) -> dict[str, str]:
    """The chat templates by name, in the form in which they come back from .jinja files.

    A lone default template loses its name there, and line endings become line feeds, as Jinja reads them anyway.
    """
    stored = tokenizer.chat_template or {}
    named = stored if isinstance(stored, dict) else {"default": stored}
    return {name: text.replace("\r\n", "\n").replace("\r", "\n") for name, text in named.items()}
