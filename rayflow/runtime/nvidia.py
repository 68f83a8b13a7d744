"""NVIDIA's driver on this machine, and what keeps torch and vLLM from its GPUs."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import sysconfig
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from rayflow.core.formatting import count
from rayflow.installation import install_command
from rayflow.runtime.native_libs import is_installed

LIBRARIES = Path("/usr/local/nvidia/lib64")
"""Where GKE mounts the driver's libraries; it leaves it to the image to look there."""
TOOLKIT = Path("/usr/local/cuda")

_LEAST_DRIVER = {11: 450, 12: 525, 13: 580}
"""By CUDA's major version, the oldest driver that it runs on."""
_ANSWERS_WITHIN_S = 30

Trouble = tuple[str, str]
"""What is wrong, and what mends it."""


@dataclass(frozen=True)
class Driver:
    """The driver that is loaded.

    Attributes:
        version: such as 580.95.05.
        gpus: name and memory of each GPU that it shows.
    """

    version: str
    gpus: tuple[str, ...]


def find_driver() -> Driver | None:
    """What `nvidia-smi` says; None where there is none, or it finds no GPU."""
    command = shutil.which("nvidia-smi") or shutil.which("nvidia-smi", path=str(LIBRARIES.parent / "bin"))
    if command is None:
        return None
    asked = [command, "--query-gpu=driver_version,name,memory.total", "--format=csv,noheader"]
    try:
        done = subprocess.run(asked, capture_output=True, text=True, timeout=_ANSWERS_WITHIN_S)
    except (OSError, subprocess.TimeoutExpired):
        return None
    found = [line.split(", ", 1) for line in done.stdout.splitlines() if line.count(", ") >= 2]
    if done.returncode or not found:
        return None
    return Driver(found[0][0], tuple(gpu for _, gpu in found))


def why_unusable(driver: Driver) -> Trouble | None:
    """What keeps torch from the GPUs that the driver shows; None: nothing does."""
    import torch

    if torch.cuda.is_available():
        return None
    shown = f"The driver reports {count(len(driver.gpus), 'GPU')}"
    if torch.version.cuda is None:
        return (
            f"{shown}, but torch {torch.__version__} is a CPU-only build.",
            f"bash cluster/install.sh gpu .venv-gpu, or in a separate environment: {install_command('gpu')}",
        )
    least = _LEAST_DRIVER.get(int(torch.version.cuda.split(".")[0]), 0)
    if int(driver.version.split(".")[0]) < least:
        return (
            f"NVIDIA's driver is {driver.version}, but torch is built for CUDA {torch.version.cuda}, which needs "
            f"{least} or newer.",
            f"Install driver {least} or newer on the host; a Python package cannot replace it.",
        )
    if LIBRARIES.is_dir() and str(LIBRARIES) not in os.environ.get("LD_LIBRARY_PATH", "").split(":"):
        return f"{shown}, but torch cannot find its libraries.", f"export LD_LIBRARY_PATH={LIBRARIES}"
    return (
        f"{shown}, but torch {torch.__version__} cannot use them.",
        "Check CUDA_VISIBLE_DEVICES. In a container, check `docker run --gpus all`. Otherwise reboot: the driver "
        "may have been upgraded while it was loaded.",
    )


def why_none() -> str:
    """Why torch sees no GPU on this machine, with what mends it; "" where there is none."""
    driver = find_driver()
    trouble = why_unusable(driver) if driver else None
    return f"{trouble[0]} Fix: {trouble[1]}" if trouble else ""


def lacking_to_compile() -> Iterator[Trouble]:
    """What kernels are compiled with on a machine with GPUs, as far as it is missing."""
    if not Path(sysconfig.get_path("include"), "Python.h").is_file():
        yield (
            "Python.h was not found. Triton needs it to compile kernels.",
            f"Debian and Ubuntu: apt-get install python{sys.version_info.major}.{sys.version_info.minor}-dev",
        )
    if find_nvcc() is None and not is_installed("flashinfer-jit-cache"):
        yield (
            "Neither a CUDA toolkit (nvcc) nor FlashInfer's precompiled kernels were found, so vLLM runs without "
            "FlashInfer.",
            "python -m flashinfer download-kernels",
        )
    elif find_ninja() is None:
        yield "ninja was not found. vLLM needs it to build kernels.", "pip install ninja"


def find_ninja() -> str | None:
    """What FlashInfer and torch build kernels with: on the path, or installed beside this interpreter."""
    return shutil.which("ninja") or shutil.which("ninja", path=str(Path(sys.executable).parent))


def find_nvcc() -> str | None:
    """CUDA's compiler, where FlashInfer looks for it."""
    homes = (os.environ.get("CUDA_HOME"), os.environ.get("CUDA_PATH"), str(TOOLKIT))
    places = [str(Path(home, "bin")) for home in homes if home]
    return shutil.which("nvcc") or shutil.which("nvcc", path=os.pathsep.join(places))
