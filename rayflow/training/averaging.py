"""A trained model averaged with its starting weights, file by file: start + scale * (trained - start)."""

from __future__ import annotations

import shutil
import time
from collections.abc import Callable
from pathlib import Path

import torch
from safetensors import safe_open
from safetensors.torch import load_file, save_file

from rayflow.core.formatting import duration, memory
from rayflow.models.checkpoint import checkpoint_tensors
from rayflow.models.resolve import CHECKSUMS, adapter_config, base_of, fetched, read_config
from rayflow.storage.paths import Place, forget_local
from rayflow.training.backends.rounding import master_of
from rayflow.training.checkpoints import committed_folder, write_checksums

_LINE_S = 30.0


def why_not_averaged(start: str, trained: Place) -> str:
    """Why the two models' files cannot be averaged; "" if they can."""
    if base_of(str(trained)) is not None:
        is_new_dora = adapter_config(str(trained)).get("use_dora") and base_of(start) is None
        return "a new DoRA adapter has no scale" if is_new_dora else ""
    if getattr(read_config(start), "quantization_config", None):
        return "the starting model is quantized"
    before = checkpoint_tensors(fetched(start))
    for name, tensor in checkpoint_tensors(str(trained)).items():
        if name not in before or before[name].shape != tensor.shape:
            return f"the starting model stores no tensor like {name}"
    return ""


def write_average(
    start: str, trained: Place, scale: float, output: Place, log: Callable[[str], None] = lambda line: None
) -> None:
    """Write the average as a model directory. For a new LoRA adapter it is the adapter times `scale`."""
    is_new_adapter = base_of(str(trained)) is not None and base_of(start) is None
    files = [] if is_new_adapter else sorted(Path(fetched(start)).glob("*.safetensors"))
    readers = [safe_open(path, "pt") for path in files]
    sources = {name: reader for reader in readers for name in reader.keys()}  # noqa: SIM118

    def averaged(name: str, tensor: torch.Tensor) -> torch.Tensor:
        if name in sources and tensor.is_floating_point():
            # Many weights have moved by one bfloat16 step. Rounding to nearest would keep all of these, or none.
            before = sources[name].get_tensor(name).to(tensor.dtype)
            update = scale * (tensor.float() - before.float())
            # With training's own offsets, the weights that moved then would be the first to move again.
            return (master_of(before, "stochastic", salt=1) + update).to(tensor.dtype)
        return tensor * scale if ".lora_B." in name else tensor

    with committed_folder(output) as partial:
        directory = Path(fetched(str(trained)))
        shutil.copytree(
            directory, partial, ignore=shutil.ignore_patterns("*.safetensors", CHECKSUMS), dirs_exist_ok=True
        )
        paths = sorted(directory.glob("*.safetensors"))
        total, done = sum(path.stat().st_size for path in paths), 0
        begin = logged = time.monotonic()
        for path in paths:
            tensors = load_file(path)
            for name, tensor in tensors.items():
                tensors[name] = averaged(name, tensor)
                done += tensor.nbytes
                if time.monotonic() - logged > _LINE_S:
                    logged = time.monotonic()
                    rate = done / (logged - begin)
                    left = duration((total - done) / rate)
                    log(f"  averaging: {memory(done)} of {memory(total)} ({memory(rate)}/s, {left} left)")
            save_file(tensors, partial / path.name, {"format": "pt"})
            shutil.copymode(path, partial / path.name)
        write_checksums(partial)
    forget_local(trained)


def write_start(start: str, output: Place) -> None:
    """Write a copy of the starting model, with checksums and without a card, like a trained one."""
    with committed_folder(output) as partial:
        for path in Path(fetched(start)).iterdir():
            is_other_format = path.suffix in (".bin", ".pt", ".pth", ".gguf", ".onnx", ".h5", ".msgpack")
            if path.name == "additional_chat_templates":
                shutil.copytree(path, partial / path.name)
            elif path.is_file() and not is_other_format and path.name != "README.md":
                shutil.copyfile(path, partial / path.name)
        write_checksums(partial)
