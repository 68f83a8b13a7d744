"""The user's configuration and code as a ConfigMap, and the volume that shows them to a job's pods.

The ConfigMap is read-only, and its name includes a hash of its content. The job runs in /opt/rayflow-job, against
which relative paths are resolved, and every pod imports the user's modules from there. A configuration on the shared
volume runs in its own directory instead: `--set config=...` names it where the rendering machine does not mount the
volume.
"""

from __future__ import annotations

import base64
import hashlib
import re
from pathlib import PurePosixPath
from typing import Any

from rayflow.cluster.sizing import SHARED, WORKDIR, ClusterOptions

JOB_DIR = "/opt/rayflow-job"
"""Where the pods see the files, read-only."""


def job_location(options: ClusterOptions, config: str) -> tuple[str, str]:
    """The directory in which a job runs, and the path of its configuration from there."""
    if config in options.job_files.configs:
        return JOB_DIR, options.job_files.configs[config]
    path = PurePosixPath(config)
    return options.workdir or (str(path.parent) if path.is_relative_to(SHARED) else WORKDIR), config


def config_map_name(options: ClusterOptions) -> str:
    """With the hash of the content, so that applying new files never changes the code under a running job."""
    digest = hashlib.sha256()
    for name, content in sorted(options.job_files.files.items()):
        digest.update(f"{name}\0{len(content)}\0".encode() + content)
    return f"{options.name}-files-{digest.hexdigest()[:10]}"


def config_map_content(options: ClusterOptions) -> dict[str, Any]:
    """Text stays readable in a review; everything else is base64."""
    text, binary = {}, {}
    for path, key in _keys(options).items():
        content = options.job_files.files[path]
        decoded = content.decode(errors="surrogateescape")
        if decoded.replace("\n", "").replace("\t", "").isprintable():
            text[key] = decoded
        else:
            binary[key] = base64.b64encode(content).decode()
    return {"immutable": True, "data": text, **({"binaryData": binary} if binary else {})}


def with_job_volume(options: ClusterOptions, template: dict[str, Any]) -> dict[str, Any]:
    """A pod template that mounts the files."""
    executable = options.job_files.executable
    items = [
        {"key": key, "path": path, **({"mode": 0o555} if path in executable else {})}
        for path, key in _keys(options).items()
    ]
    spec = template["spec"]
    volume = {"name": "job-files", "configMap": {"name": config_map_name(options), "items": items}}
    (container,) = spec["containers"]
    mounts = [*container["volumeMounts"], {"name": "job-files", "mountPath": JOB_DIR, "readOnly": True}]
    changes = {"volumes": [*spec["volumes"], volume], "containers": [container | {"volumeMounts": mounts}]}
    return template | {"spec": spec | changes}


def _keys(options: ClusterOptions) -> dict[str, str]:
    """By path, the ConfigMap's key, which may hold no slash and only ASCII."""
    keys: dict[str, str] = {}
    for number, path in enumerate(sorted(options.job_files.files)):
        key = re.sub(r"[^-.\w]", "_", path, flags=re.ASCII)[-200:]
        keys[path] = f"{number}-{key}" if key in keys.values() or key.startswith("..") else key
    return keys
