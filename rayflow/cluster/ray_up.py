"""The cluster for `ray up`: machines of AWS, one node type for each group, without Kubernetes."""

from __future__ import annotations

import shlex
from typing import Any

from rayflow.cluster.customize import Manifest, patched
from rayflow.cluster.kubernetes import CACHES, USER, bucket_variables
from rayflow.cluster.platform_options import size_in_gib
from rayflow.cluster.sizing import (
    SHARED,
    ClusterOptions,
    Group,
    find_gpu,
    groups,
)
from rayflow.errors import ConfigError
from rayflow.runtime.idle_nodes import GROUP_IDLE_SECONDS, IDLE_SECONDS

DEFAULT_GPU = "H100"
_HOME = "/home/rayflow"
_HEAD_INSTANCES = {8: "m7i.4xlarge", 16: "m7i.8xlarge", 32: "m7i.16xlarge"}
"""By the CPUs for tasks, which are half of the machine's."""
_DISK_GB, _IMAGE_GB = 500, 100
_RDMA = ["--ulimit memlock=-1", "$(test -d /dev/infiniband && echo --device=/dev/infiniband)"]
"""With which NCCL reaches EFA or InfiniBand from a container; the machine's shell looks whether there is any."""


def ray_up(options: ClusterOptions) -> Manifest:
    """The cluster's configuration; its containers run the image, the token file is copied from this machine.

    Raises:
        ConfigError: no instance type is large enough for a group.
    """
    types = {"head": _node_type(options, _head_instance(options), {"CPU": options.head_cpus}, 0)}
    for group in groups(options):
        instance, resources = _instance(options, group)
        types[group.name] = _node_type(options, instance, resources, group.count, group.spot)
    start = "ulimit -n 65536; ray start"
    made = {
        "cluster_name": options.name,
        "max_workers": sum(group.count for group in groups(options)),
        "idle_timeout_minutes": IDLE_SECONDS // 60,
        "provider": {"type": "aws", "region": options.region, "cache_stopped_nodes": False},
        "auth": {"ssh_user": "ubuntu"},
        "docker": {
            "image": options.image,
            **({} if options.head_image is None else {"head_image": options.head_image}),
            "container_name": "rayflow",
            "run_options": [
                "--shm-size=16g",
                f"--volume {SHARED}:{SHARED}",
                "--env NVIDIA_VISIBLE_DEVICES=all",
                "--env RAY_AUTH_MODE=token",
                "--env RAY_USAGE_STATS_ENABLED=0",
                f"--env AWS_REGION={options.region}",
                f"--env AWS_DEFAULT_REGION={options.region}",
                f"--env HF_HOME={SHARED}/huggingface",
                *(f"--env {name}={value}" for name, value in (CACHES | bucket_variables(options)).items()),
                *(f"--env {shlex.quote(f'{name}={value}')}" for name, value in options.env.items()),
            ],
            "worker_run_options": _RDMA,
        },
        "file_mounts": {f"{_HOME}/.ray/auth_token": "~/.ray/auth_token"},
        "initialization_commands": _mount(options),
        "head_node_type": "head",
        "available_node_types": types,
        "head_start_ray_commands": [
            "ray stop",
            # On the head itself only; `ray dashboard` and `ray job submit` reach it through SSH.
            f"{start} --head --port=6379 --dashboard-host=127.0.0.1 --num-cpus={options.head_cpus} "
            "--autoscaling-config=~/ray_bootstrap_config.yaml",
        ],
        "worker_start_ray_commands": ["ray stop", f"{start} --address=$RAY_HEAD_IP:6379"],
    }
    config = patched(options, made, "RayUp")
    # A node type's own timeout would override one that a patch has set for the whole cluster.
    if config.get("idle_timeout_minutes") == IDLE_SECONDS // 60:
        for name, node_type in config["available_node_types"].items():
            if seconds := GROUP_IDLE_SECONDS.get(name):
                node_type.setdefault("idle_timeout_s", seconds)
    return config


def _profile(profile: str | None) -> dict[str, Any]:
    if profile is None:
        return {}
    return {"IamInstanceProfile": {"Arn" if profile.startswith("arn:") else "Name": profile}}


def _mount(options: ClusterOptions) -> list[str]:
    if options.runs_dir:
        return [f"sudo install -d -o {USER} -g {USER} {SHARED}"]
    return [
        "sudo apt-get install --yes nfs-common",
        f"sudo mkdir -p {SHARED}",
        f"mountpoint -q {SHARED} || sudo mount -t nfs4 -o nfsvers=4.1,hard {options.nfs} {SHARED}",
    ]


def _head_instance(options: ClusterOptions) -> str:
    for cpus, instance in _HEAD_INSTANCES.items():
        if cpus >= options.head_cpus:
            return instance
    raise ConfigError(f"head_cpus={options.head_cpus} is more than a head on AWS offers here ({cpus}).")


def _instance(options: ClusterOptions, group: Group) -> tuple[str, dict[str, int]]:
    """The smallest instance type that holds a machine of the group, and what it offers to Ray."""
    kind = options.gpu_type or DEFAULT_GPU
    for gpus, (instance, cpus) in sorted(find_gpu(kind).instances.items()):
        if gpus >= group.gpus and cpus >= group.cpus:
            return instance, {"CPU": cpus, "GPU": gpus} | dict.fromkeys(group.resources, gpus)
    raise ConfigError(
        f"No AWS instance type with {kind} has {group.gpus} GPUs and {group.cpus} CPUs (group '{group.name}'). "
        "Lower gpus_per_node or cpus_per_gpu, or choose another gpu_type."
    )


def _node_type(
    options: ClusterOptions, instance: str, resources: dict[str, int], most: int, spot: bool = False
) -> dict[str, Any]:
    models = size_in_gib(options.local_storage if most else options.head_ephemeral_storage)
    size = max(_DISK_GB, _IMAGE_GB + round(models)) if options.runs_dir else _DISK_GB
    disk = {"DeviceName": "/dev/sda1", "Ebs": {"VolumeSize": size, "VolumeType": "gp3"}}
    return {
        "min_workers": 0,
        "max_workers": most,
        "resources": resources,
        "node_config": {
            "InstanceType": instance,
            "ImageId": options.ami,
            "BlockDeviceMappings": [disk],
            **_profile(options.instance_profile),
            **({"InstanceMarketOptions": {"MarketType": "spot"}} if spot else {}),
        },
    }
