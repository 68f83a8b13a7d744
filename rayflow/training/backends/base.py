"""What the training loop asks of a backend, and what all backends share."""

from __future__ import annotations

import contextlib
import math
import shutil
import warnings
from collections.abc import Iterable
from contextlib import AbstractContextManager
from pathlib import Path
from typing import TYPE_CHECKING, Any, Protocol

import numpy as np
import torch

from rayflow.errors import ModelError
from rayflow.models.chat.turn_end import save_stop_tokens
from rayflow.models.resolve import CHECKSUMS, base_of, file_of
from rayflow.storage.paths import Place, as_place, copy, delete
from rayflow.training.adapters import is_adapted
from rayflow.training.checkpoints import checksummed, committed_folder, write_checksums
from rayflow.training.legacy_format import add_legacy_config_keys, use_legacy_tokenizer_keys
from rayflow.training.read_back import Expected, Probe, ReadBack, SavedModelError, rejected_path
from rayflow.training.saved_weights import complete_adapter, forget_dequantization

if TYPE_CHECKING:
    from rayflow.training.job import TrainJob
    from rayflow.training.options import TrainOptions
    from rayflow.training.pack import Batch


LARGEST_FILE = "5GB"
"""Of a model's weights."""
_UNSET_RATE = 1e-5
"""An optimizer needs a rate when it is made, and never steps at this one."""
_GENERATION = "generation_config.json"
_PROCESSORS = ("preprocessor_config.json", "processor_config.json", "video_preprocessor_config.json")


class Backend(Protocol):
    """Owner of the weights and the optimizer on one worker.

    Attributes:
        rank: this worker's number; 0 writes the metrics and the model.
        world_size: number of workers.
        config: the model's transformers configuration (after `setup`).
    """

    rank: int
    world_size: int
    config: Any

    def setup(self, job: TrainJob) -> None:
        """Load the model that the job starts from and make the optimizer."""

    def logprobs(self, batch: Batch) -> torch.Tensor:
        """One number per response [m] float32, with gradients: what the job's objective reads.

        Of a policy the summed log-probabilities in nats, of a reward model the scores.
        """

    def backward(self, loss: torch.Tensor, last: bool) -> None:
        """Accumulate gradients: their sum over micro-steps and workers, divided by nothing.

        Args:
            loss: this micro-step's share of the global loss.
            last: whether it is the last micro-step of the optimizer step.
        """

    def step(self, learning_rate: float) -> float:
        """Clip, update, forget the gradients. Returns the global gradient norm before clipping."""

    def add_up(self, values: np.ndarray) -> np.ndarray:
        """Sum of float64 values over the workers."""

    def long_wait(self) -> AbstractContextManager[None]:
        """Around work that takes some workers much longer than others: they leave the block together."""

    def save_state(self, folder: Path, step: int) -> None:
        """This worker's shard of the weights and optimizer state."""

    def load_state(self, folder: Path) -> int:
        """The inverse of `save_state`. Returns the number of optimizer steps done."""

    def save_model(self, folder: Place, source: str, probe: Probe | None = None) -> None:
        """The trained model as a model folder (see `write_model`), rank 0 writing.

        Raises:
            SavedModelError: on every worker, if the saved model fails the check on `probe`.
        """


def trained_weights(module: torch.nn.Module) -> list[torch.nn.Parameter]:
    """All weights, or those of an adapter; a tied one is listed once."""
    return [weight for weight in module.parameters() if weight.requires_grad]


def make_optimizer(options: TrainOptions, parameters: list[torch.nn.Parameter]) -> torch.optim.Optimizer:
    """The optimizer of `options.optimizer`. Its learning rate is set before every step."""
    if options.optimizer == "adamw":
        settings = {"lr": _UNSET_RATE, "weight_decay": options.weight_decay}
        # One pass over weights and moments instead of one for each operation: several times as fast, on CPU too.
        return torch.optim.AdamW(parameters, betas=(0.9, 0.95), fused=True, **settings)
    from transformers import Adafactor

    # A fixed schedule from outside, not Adafactor's own relative steps, as in the RSO paper.
    return Adafactor(
        parameters,
        lr=_UNSET_RATE,
        scale_parameter=False,
        relative_step=False,
        warmup_init=False,
        weight_decay=options.weight_decay,
    )


def learning_rate(options: TrainOptions, step: int, total: int) -> float:
    """Learning rate of optimizer step `step` (0-based) of `total`: a pure function, so a resume is exact."""
    assert isinstance(options.learning_rate, float | int), "a search gives each training one rate"
    warmup = math.ceil(options.warmup_fraction * total)
    if step < warmup:
        return options.learning_rate * (step + 1) / warmup
    progress = (step - warmup) / max(1, total - warmup)
    if options.lr_scheduler == "linear":
        return options.learning_rate * (1 - progress)
    if options.lr_scheduler == "cosine":
        return options.learning_rate * 0.5 * (1 + math.cos(math.pi * progress))
    return options.learning_rate


def set_learning_rate(optimizer: Any, value: float) -> None:
    """Set the rate of all parameter groups."""
    for group in optimizer.param_groups:
        group["lr"] = value


def write_model(
    scorer: Any,
    state: dict[str, torch.Tensor] | None,
    folder: Place,
    source: str,
    expected: Expected | None = None,
) -> None:
    """A model folder that transformers and vLLM load, complete or not there at all.

    safetensors weights, configuration, generation settings of a policy, the tokenizer, what prepares images for a model
    that sees, and SHA-256 of every file. Of a model with an adapter only that, as PEFT lays it out, and the tokenizer.

    Args:
        scorer: holds the transformers model, and knows which tokenizer belongs to it (see `scorers`).
        state: the model's weights by name, or None to take them from the scorer. It is emptied.
        folder: replaced when the new one is complete.
        source: the model that training started from.
        expected: the trainer's outputs. If given, the model is read back and compared before it appears in `folder`.

    Raises:
        ModelError: transformers refuses to write it.
        SavedModelError: what is read back is not the trained model.
    """
    folder, tokenizer = as_place(folder), scorer.tokenizer(source)
    _drop_generation_settings(scorer.model)
    read_back = None if expected is None else ReadBack(scorer, state, expected)
    with committed_folder(folder) as partial:
        _write_files(scorer.model, state, tokenizer, partial, source)
        if state is not None:
            state.clear()  # makes room for the model that is read back
        is_trial = expected is not None and not expected.probe.keep_weights
        with contextlib.nullcontext() if is_trial else checksummed(partial):
            if read_back is not None and expected is not None:
                _check_files(read_back, expected.probe, partial, folder, source, tokenizer)
        if is_trial:
            for weights in partial.glob("*.safetensors"):
                weights.unlink()
            write_checksums(partial)
        # safetensors ignores the umask and lets only the owner read, which locks out a server's account.
        for weights in partial.glob("*.safetensors"):
            with contextlib.suppress(OSError):  # some mounts have no permissions
                shutil.copymode(partial / CHECKSUMS, weights)


def _check_files(
    read_back: ReadBack, probe: Probe, partial: Path, folder: Place, source: str, tokenizer: Any
) -> None:
    """Read back the files in `partial`, which are to become `folder`."""
    probe.report_progress()
    if probe.keep_rejected:
        delete(rejected_path(folder))
    try:
        read_back.check(partial, source, tokenizer)
    except SavedModelError as error:
        if not probe.keep_rejected:
            raise
        copy(partial, rejected_path(folder))
        raise SavedModelError(f"{error} Its files are kept in {rejected_path(folder)}.") from error
    probe.report_progress()


def _write_files(
    model: Any, state: dict[str, torch.Tensor] | None, tokenizer: Any, directory: Path, source: str
) -> None:
    forget_dequantization(model)
    try:
        with warnings.catch_warnings():
            # PEFT looks for a base model that lies in a bucket, to see whether the vocabulary grew. It never does.
            warnings.filterwarnings("ignore", "Could not find a config file in")
            model.save_pretrained(directory, state_dict=state, max_shard_size=LARGEST_FILE)
    except ValueError as error:
        raise ModelError(f"Model '{source}' can be trained, but not saved: {error}") from error
    tokenizer.save_pretrained(directory)
    use_legacy_tokenizer_keys(directory, tokenizer)
    if is_adapted(model):
        (directory / _GENERATION).unlink()
        complete_adapter(model, directory, source)
    else:
        add_legacy_config_keys(directory, model.config)
        _copy_beside(source, directory, _PROCESSORS)
        if model.can_generate():
            _copy_beside(source, directory, (_GENERATION,))
            save_stop_tokens(directory, tokenizer)


def _copy_beside(source: str, folder: Path, names: Iterable[str]) -> None:
    """Copy those of some files that a model has; of an adapter, also those that only its base model has."""
    base = base_of(source)
    for name in names:
        if (path := file_of(source, name) or (file_of(base, name) if base else None)) is not None:
            shutil.copyfile(path, folder / name)


def _drop_generation_settings(model: Any) -> None:
    """Leave a model the ids of its special tokens alone.

    transformers reads settings that contradict each other, or that stand in config.json, and refuses to write them.
    Those of the source are copied as they are.
    """
    from transformers import GenerationConfig

    for name in model.config._get_generation_parameters():
        vars(model.config).pop(name, None)
    if (own := getattr(model, "generation_config", None)) is not None:
        names = (
            "bos_token_id",
            "eos_token_id",
            "pad_token_id",
            "decoder_start_token_id",
            "forced_bos_token_id",
        )
        model.generation_config = GenerationConfig(**{name: getattr(own, name) for name in names})
