"""Installed packages that break what they meet, and that nothing here needs: kept from every process of a run.

vLLM's CPU build asks for torchvision, torchaudio and torchcodec by name only, so the extra `cpu` takes
PyPI's, which are built for CUDA. transformers and vLLM import them where they find them, and die beside a CPU torch:
"operator torchvision::nms does not exist". Where Python does not find them, both do without.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Mapping
from importlib import metadata
from pathlib import Path

VISION = ("torchvision", "torchaudio", "torchcodec")
STAND_IN = "unused"
"""Local version of the empty packages that `cluster/install.sh` puts in their place."""
_NAMES = "RAYFLOW_HIDDEN_PACKAGES"
_FOLDER = Path(__file__).with_name("hide_at_start")


def broken_beside(torch: str, versions: Mapping[str, str]) -> list[str]:
    """Which of `VISION` cannot be imported beside this version of torch, by the builds that the versions name."""
    if not torch.endswith("+cpu"):
        return []
    return [n for n in VISION if n in versions and not versions[n].endswith(("+cpu", f"+{STAND_IN}"))]


def broken_packages() -> list[str]:
    """Those of `VISION` that are installed here, and cannot be imported."""
    return broken_beside(_version("torch"), {name: v for name in VISION if (v := _version(name))})


def hide_broken_packages() -> None:
    """Hide them from this process, which has not imported any, and from those that it starts from now on.

    Processes that others start, such as Ray's on another machine, call this themselves.
    """
    names = broken_packages()
    if not names:
        return
    for name in names:
        sys.modules.setdefault(name, None)  # type: ignore[arg-type]
    os.environ[_NAMES] = " ".join(names)
    paths = os.environ.get("PYTHONPATH", "").split(os.pathsep)
    if str(_FOLDER) not in paths:
        os.environ["PYTHONPATH"] = os.pathsep.join([str(_FOLDER), *filter(None, paths)])


def _version(package: str) -> str:
    """An installed package's version; "" where it is not installed."""
    try:
        return metadata.version(package)
    except metadata.PackageNotFoundError:
        return ""
