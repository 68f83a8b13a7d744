"""Training on several workers with DeepSpeed ZeRO.

The process group is there already (Ray Train makes it). ZeRO-1 splits the optimizer state between the
workers, ZeRO-2 the gradients too, ZeRO-3 the weights too; the losses are the same.

Checkpoints are converted to DeepSpeed's universal form, a file for every weight, which any number of workers
reads.
"""

from __future__ import annotations

import argparse
import contextlib
import hashlib
import io
import json
import logging
import os
import secrets
import shutil
import time
import warnings
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

import numpy as np
import torch

from rayflow.errors import MissingPackageError, StageError
from rayflow.runtime.hardware import computed_in, torch_dtype
from rayflow.storage.bucket.cache import copy_path, one_at_a_time
from rayflow.storage.bucket.path import Bucket
from rayflow.storage.paths import Place, delete, forget_local
from rayflow.training.adapters import is_adapted
from rayflow.training.backends.base import make_optimizer, set_learning_rate, trained_weights, write_model
from rayflow.training.backends.rounding import master_of
from rayflow.training.checkpoints import SHAPE
from rayflow.training.read_back import Expected, Probe, SavedModelError
from rayflow.training.scorers import build_scorer

if TYPE_CHECKING:
    from rayflow.training.job import TrainJob
    from rayflow.training.options import TrainOptions
    from rayflow.training.pack import Batch


_BUCKETS = {"cpu": 10_000_000, "cuda": 100_000_000}
"""Numbers that one collective carries, in float32, with several buffers for each worker. GPUs need large ones."""
_TAG = "state"

_WEIGHTS_ONLY = "TORCH_FORCE_WEIGHTS_ONLY_LOAD"

_DONE = "converted-from"
"""Written last: the fingerprint of the checkpoint that the folder was made from."""
_POLL_S = 0.5


class DeepSpeedBackend:
    """See `base.Backend`; one instance per worker, made after torch.distributed is initialised."""

    def __init__(self) -> None:
        self.rank = torch.distributed.get_rank()
        self.world_size = torch.distributed.get_world_size()

    def setup(self, job: TrainJob) -> None:
        """Load the model and hand it with a client optimizer to DeepSpeed.

        A client optimizer, because those that DeepSpeed names in its configuration are compiled with a C++
        toolchain for minutes at the first use.
        """
        deepspeed = import_deepspeed()
        self.precision = self._precision(job.precision)
        options = job.options.model_copy(update={"precision": self.precision})
        scorer = build_scorer(replace(job, options=options))
        if options.optimizer == "adafactor" and self.rank == 0:
            warnings.warn(
                "Adafactor on ZeRO's flattened partitions is not the paper's Adafactor.", stacklevel=2
            )
        self.config = scorer.model.config
        self.stage = options.zero_stage
        self._optimizer_name, self._is_adapted = options.optimizer, is_adapted(scorer.model)
        self._converted, self._meeting = job.converted_dir, job.meeting_dir
        config = engine_config(options)
        if self.stage == 3:
            split_weights(scorer, config)
        self.engine, self.optimizer, _, _ = deepspeed.initialize(
            model=scorer,
            optimizer=make_optimizer(options, trained_weights(scorer)),
            config=config,
            dist_init_required=False,
        )
        if options.rounding == "stochastic":
            self._offset_masters()

    def _precision(self, asked: str) -> str:
        """What all workers compute in, since they add up their gradients: float32 as soon as one of them must."""
        device = "cuda" if torch.cuda.is_available() else "cpu"
        half = asked != "float32" and computed_in(torch_dtype(asked), device) != torch.float32
        everywhere = torch.tensor(int(half), device=device)
        torch.distributed.all_reduce(everywhere, op=torch.distributed.ReduceOp.MIN)
        return asked if everywhere else "float32"

    def logprobs(self, batch: Batch) -> torch.Tensor:
        """See `backend.Backend.logprobs`."""
        return self.engine(batch.to(self.engine.device))

    def backward(self, loss: torch.Tensor, last: bool) -> None:
        """Accumulate; reduce between the workers at the end of the optimizer step.

        The number of micro-steps differs between optimizer steps, so the boundary is set by hand. DeepSpeed
        averages over the workers, and the loss is already a share of the global one: multiply it back.
        """
        self.engine.set_gradient_accumulation_boundary(last)
        self.engine.backward(loss * self.world_size, scale_wrt_gas=False)
        if not last:
            self.engine.step()  # no update: moves DeepSpeed's own bookkeeping to the next micro-step

    def step(self, learning_rate: float) -> float:
        """Clip and update."""
        set_learning_rate(self.optimizer, learning_rate)
        self.engine.set_gradient_accumulation_boundary(True)
        self.engine.step()
        return float(self.engine.get_global_grad_norm())

    def add_up(self, values: np.ndarray) -> np.ndarray:
        """All-reduced sum over the workers."""
        tensor = torch.from_numpy(values.copy()).to(self.engine.device)
        torch.distributed.all_reduce(tensor)
        return tensor.cpu().numpy()

    def save_state(self, folder: Path, step: int) -> None:
        """This worker's files of DeepSpeed's sharded checkpoint, and on rank 0 what they are split by."""
        self.engine.save_checkpoint(
            str(folder),
            tag=_TAG,
            client_state={"rayflow_step": step},
            save_latest=False,
            exclude_frozen_parameters=self._is_adapted,
        )
        if self.rank == 0:
            (folder / SHAPE).write_text(json.dumps(self._shape()))

    def load_state(self, folder: Path) -> int:
        """Restore what any number of workers saved.

        Other than it was saved, it is first made into a universal checkpoint, a file for every weight. The batches
        do not depend on the workers, so training goes on with the step and the groups that come next.

        Raises:
            StageError: DeepSpeed cannot convert it: another ZeRO stage with 3 on one side, Adafactor, or workers whose
                processors compute in another type.
        """
        saved = json.loads((folder / SHAPE).read_text())
        if saved == self._shape():
            if self.rank == 0:
                delete(self._converted)  # left by a try with other workers
            return self._load(folder)
        self._check_convertible(saved)
        with self._universal(folder) as converted:
            done = self._load(converted)
        own_steps(self.optimizer)
        return done

    def _load(self, folder: Path) -> int:
        with tensors_only():
            _, client = self.engine.load_checkpoint(
                str(folder), tag=_TAG, load_module_strict=not self._is_adapted
            )
        return int(client["rayflow_step"])

    def _shape(self) -> dict[str, Any]:
        return {"num_workers": self.world_size, "zero_stage": self.stage, "precision": self.precision}

    def _check_convertible(self, saved: dict[str, Any]) -> None:
        reason = None
        if saved["precision"] != self.precision:
            reason = "These workers' CPUs compute in another dtype: resume on workers like the earlier ones"
        elif saved["zero_stage"] != self.stage and 3 in (saved["zero_stage"], self.stage):
            reason = "A checkpoint cannot be converted between ZeRO-3 and ZeRO-1 or 2: keep the zero_stage"
        elif self._optimizer_name == "adafactor":
            reason = (
                "Adafactor's state cannot be repartitioned: keep the number of workers and the zero_stage"
            )
        if reason is not None:
            raise StageError(
                f"The checkpoint was saved with {saved}, and this run has {self._shape()}. {reason}, or restart "
                "training from scratch with --force-stage train."
            )

    @contextlib.contextmanager
    def _universal(self, folder: Path) -> Iterator[Path]:
        """The checkpoint in DeepSpeed's universal form, for as long as all workers read it."""
        if isinstance(self._converted, Bucket):  # each machine converts its own copy
            converted = copy_path(self._converted)
            with self.long_wait(), one_at_a_time(self._converted):
                convert(folder, _TAG, converted)
        elif self.rank == 0:
            convert(folder, _TAG, converted := self._converted)
        else:
            wait_for(folder, converted := self._converted)
        # DeepSpeed reads this setting when it loads. It is not part of `engine_config`, because a checkpoint of
        # the same shape is read as it is.
        self.engine._config.load_universal_checkpoint = True
        try:
            yield converted
        finally:
            self.engine._config.load_universal_checkpoint = False
        torch.distributed.barrier()
        forget_local(self._converted)
        if self.rank == 0:
            delete(self._converted)

    def save_model(self, folder: Place, source: str, probe: Probe | None = None) -> None:
        """Gather the weights where they are split, and write the model folder on rank 0."""
        scorer = self.engine.module
        expected = None if probe is None else self._expected(probe)
        state = self._gathered(scorer.model)
        failure: list[str | None] = [None]
        with self.long_wait():
            if self.rank == 0:
                try:
                    write_model(scorer, state, folder, source, expected)
                except SavedModelError as error:
                    failure = [str(error)]
        torch.distributed.broadcast_object_list(
            failure, src=0
        )  # all workers save the checkpoint that follows
        if failure[0] is not None:
            raise SavedModelError(failure[0])

    def _expected(self, probe: Probe) -> Expected:
        """Every worker runs the probe, since ZeRO-3 gathers each layer from all of them."""
        with torch.no_grad():
            outputs = self.engine(probe.batch().to(self.engine.device))
        if self.stage == 3:
            self.engine.empty_partition_cache()  # weights that were prefetched for a backward pass
        return Expected.of(probe, outputs, torch_dtype(self.precision))

    def _offset_masters(self) -> None:
        """Start the master weights as `rounding.master_of` does, whatever the number of workers."""
        utils = import_deepspeed().utils
        for parameter in trained_weights(self.engine.module):
            if parameter.dtype != torch.bfloat16:
                continue
            whole = utils.safe_get_full_fp32_param(parameter).bfloat16() if self.stage == 3 else parameter
            master = master_of(whole, "stochastic").flatten()
            if self.stage == 3:  # DeepSpeed's setter of a full weight overlooks the last partition's padding
                padding = parameter.ds_tensor.numel() * self.world_size - len(master)
                partitions = torch.nn.functional.pad(master, (0, padding)).view(self.world_size, -1)
                utils.safe_set_local_fp32_param(parameter, partitions[self.rank])
            else:
                utils.safe_set_full_fp32_param(parameter, master)

    @contextlib.contextmanager
    def long_wait(self) -> Iterator[None]:
        """See `backend.Backend.long_wait`: by files, since a collective gives up after half an hour."""
        own = float(secrets.randbelow(2**50)) if self.rank == 0 else 0.0
        folder = (
            self._meeting / f"{self.add_up(np.array([own]))[0]:.0f}"
        )  # the first worker's number, for all
        yield
        folder.mkdir(parents=True, exist_ok=True)
        (folder / str(self.rank)).write_bytes(b"")
        while sum(1 for _ in folder.iterdir()) < self.world_size:
            time.sleep(_POLL_S)
        torch.distributed.barrier()
        if self.rank == 0:
            delete(self._meeting)

    def _gathered(self, model: torch.nn.Module) -> dict[str, torch.Tensor]:
        """Whole weights on rank 0, of an adapter only these; an empty dictionary on the other ranks.

        Copies, also where none is split: DeepSpeed keeps all weights in one piece of memory, which would be written as
        one file, however large.
        """
        deepspeed = import_deepspeed()
        state = {}
        for name, parameter in model.named_parameters():
            if self._is_adapted and not parameter.requires_grad:
                continue
            with deepspeed.zero.GatheredParameters([parameter]):
                if self.rank == 0:
                    state[name] = parameter.detach().to("cpu", copy=True)
        if self.rank == 0 and not self._is_adapted:
            stored = model.state_dict().keys()
            state |= {name: buffer.cpu() for name, buffer in model.named_buffers() if name in stored}
        return state


def split_weights(module: torch.nn.Module, config: dict[str, Any]) -> None:
    """Leave each worker its part of every weight, on its device, as ZeRO-3 does.

    DeepSpeed would first move the whole module to the device, where a large one has no room. Here only one weight
    after the other is there as a whole. The main memory of a machine still holds a copy for each of its workers while
    they load it.
    """
    deepspeed = import_deepspeed()
    deepspeed.init_distributed(torch.distributed.get_backend(), dist_init_required=False)
    device = deepspeed.zero.Init(module=module, config_dict_or_path=config).local_device
    for buffer in module.buffers():  # DeepSpeed leaves them where they are once the weights are split
        buffer.data = buffer.data.to(device)


def engine_config(options: TrainOptions) -> dict[str, Any]:
    """DeepSpeed's configuration for our settings.

    Gradients that a model computes in bfloat16 are added up in float32, over the micro-steps and between the workers:
    many small ones would be rounded away one by one, and how many depends on the micro-batches. DeepSpeed's own choice
    is the model's type for both.
    """
    device = "cuda" if torch.cuda.is_available() else "cpu"
    zero: dict[str, Any] = {
        "stage": options.zero_stage,
        "reduce_bucket_size": _BUCKETS[device],
        "allgather_bucket_size": _BUCKETS[device],
        # ZeRO-2 reduces every pass's gradients, by default on the computing stream. ZeRO-1 reduces once a step. CPUs
        # have nothing to overlap with, and keep the same order of additions without it.
        "overlap_comm": device == "cuda" and options.zero_stage > 1,
    }
    return {
        "train_micro_batch_size_per_gpu": 1,  # bookkeeping only: our micro-batches are cut by tokens
        "gradient_accumulation_steps": 1,
        "gradient_clipping": options.max_grad_norm,
        "zero_optimization": zero,
        "zero_allow_untested_optimizer": True,
        "bf16": {
            "enabled": options.precision == "bfloat16",
            "immediate_grad_update": True,  # under ZeRO-1: no bfloat16 gradient outlives its addition
        },
        "data_types": {"grad_accum_dtype": "fp32"},
        "communication_data_type": "fp32",
        "steps_per_print": 2**31,
    }


@contextlib.contextmanager
def tensors_only() -> Iterator[None]:
    """While the block runs, no pickle brings code: torch.load reads tensors, plain values and DeepSpeed's records.

    DeepSpeed asks torch.load for whole pickles; this variable of PyTorch overrules it.
    """
    import_deepspeed()
    from deepspeed.runtime.fp16.loss_scaler import LossScaler
    from deepspeed.runtime.zero.config import ZeroStageEnum
    from deepspeed.utils.tensor_fragment import fragment_address

    before = os.environ.get(_WEIGHTS_ONLY)
    os.environ[_WEIGHTS_ONLY] = "1"
    try:
        with torch.serialization.safe_globals([LossScaler, ZeroStageEnum, fragment_address]):
            yield
    finally:
        if before is None:
            del os.environ[_WEIGHTS_ONLY]
        else:
            os.environ[_WEIGHTS_ONLY] = before


def import_deepspeed() -> Any:
    if not torch.cuda.is_available():
        os.environ.setdefault("DS_ACCELERATOR", "cpu")
    try:
        import deepspeed
    except ImportError as error:
        raise MissingPackageError.of("deepspeed", "Training on several workers", "train") from error
    # On processors DeepSpeed compiles this for a minute at its first use. Only its inference calls it.
    deepspeed.ops.__compatible_ops__["deepspeed_shm_comm"] = False
    return deepspeed


@contextlib.contextmanager
def logs_to(path: Path) -> Iterator[None]:
    """Send this process's library logs to a file instead of the terminal."""
    import_deepspeed()
    path.parent.mkdir(parents=True, exist_ok=True)
    handler = logging.FileHandler(path)
    handler.setFormatter(logging.Formatter("%(asctime)s %(name)s %(levelname)s %(message)s"))
    logging.captureWarnings(True)
    names = ("DeepSpeed", "rayflow", "py.warnings", "transformers")
    loggers = [logging.getLogger(name) for name in names]
    before = [(log.handlers, log.propagate) for log in loggers]
    for log in loggers:
        log.handlers, log.propagate = [handler], False
    try:
        yield
    finally:
        for log, (handlers, propagate) in zip(loggers, before, strict=True):
            log.handlers, log.propagate = handlers, propagate
        handler.close()


def convert(folder: Path, tag: str, target: Path) -> None:
    """Make `target` the universal form of the checkpoint in `folder`, unless an earlier try has.

    One process does it: a pool would fork this one, which holds threads and perhaps a GPU.

    Args:
        folder: of a checkpoint that DeepSpeed's engines saved.
        tag: DeepSpeed's name of it, of the universal one too.
        target: a folder that all machines see.
    """
    from deepspeed.checkpoint import ds_to_universal

    source = _fingerprint(folder)
    if _is_made_from(source, target):
        return
    shutil.rmtree(target, ignore_errors=True)
    arguments = argparse.Namespace(
        input_folder=str(folder / tag),
        output_folder=str(target / tag),
        num_extract_workers=1,
        num_merge_workers=1,
        keep_temp_folder=False,
        strict=True,
        inject_missing_state=True,  # for tensor parallelism, of which there is none here
    )
    noise = io.StringIO()
    with contextlib.redirect_stdout(noise), contextlib.redirect_stderr(noise), tensors_only():
        ds_to_universal.main(arguments)
    partial = target / f"{_DONE}.partial"
    partial.write_text(source)
    os.replace(partial, target / _DONE)


def wait_for(folder: Path, target: Path) -> None:
    """Return when `convert` has finished in another process, however long it takes.

    Not with a collective: that of a large model takes longer than a collective may.
    """
    source = _fingerprint(folder)
    while not _is_made_from(source, target):
        time.sleep(_POLL_S)


def own_steps(optimizer: Any) -> None:
    """Give every parameter a count of steps of its own, on its device.

    DeepSpeed's universal load leaves it on the CPU, and under ZeRO-3 one tensor to all parts. The fused AdamW adds to
    each in place where the parameter is: an illegal access on a GPU, and several steps counted for one.
    """
    for parameter, state in optimizer.state.items():
        if "step" in state:
            state["step"] = torch.tensor(float(state["step"]), dtype=torch.float32, device=parameter.device)


def _is_made_from(source: str, target: Path) -> bool:
    try:
        return (target / _DONE).read_text() == source
    except OSError:
        return False


def _fingerprint(folder: Path) -> str:
    """Of the names and sizes of a checkpoint's files, and of its lists of checksums."""
    digest = hashlib.sha256()
    for path in sorted(path for path in folder.rglob("*") if path.is_file()):
        digest.update(f"{path.relative_to(folder).as_posix()} {path.stat().st_size}\n".encode())
        if path.parent == folder and path.suffix == ".json":
            digest.update(path.read_bytes())
    return digest.hexdigest()
