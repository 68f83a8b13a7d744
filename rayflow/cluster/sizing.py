"""From numbers of GPUs to groups of machines, and to the `compute` block whose pools fit on them.

`ClusterOptions` says what is wanted. Each group of machines offers a custom resource of its name, as many as
its GPUs, and a worker takes as many as it takes GPUs: so a pool runs in its group and nowhere else, shares of
a GPU included.
"""

from __future__ import annotations

import difflib
from dataclasses import dataclass
from typing import Annotated, Any, Literal

from pydantic import BeforeValidator, Field, model_validator

from rayflow.cluster.platform_options import PlatformOptions
from rayflow.cluster.slurm_options import SlurmOptions
from rayflow.errors import ConfigError

RAY_VERSION = "2.60.0"
"""What the images hold (cluster/constraints.txt) and the manifests say."""
WORKDIR = "/opt/rayflow"
"""The project's folder in the images."""
SHARED = "/shared"
"""Where every machine mounts the shared storage."""

_SAMPLERS_PER_SCORER = 4
"""Of a reward on CPUs: at 20 responses a second from each sampler, a scorer has 12 ms for one."""


def _label_value(value: Any) -> Any:
    """Labels are strings, and YAML reads `true` and `2` as other types."""
    return str(value).lower() if isinstance(value, bool | int) else value


class ClusterOptions(PlatformOptions):
    """The size and platform settings of a generated cluster.

    Attributes:
        gpus: number of GPUs that all stages share. For dedicated nodes, set `gpus_sampling` and `gpus_train` instead.
        gpus_sampling: number of GPUs on dedicated sampler nodes.
        gpus_reward: number of GPUs on dedicated reward nodes. With 0, rewards run on CPUs.
        gpus_train: number of GPUs on dedicated trainer nodes, which also run the reference pass.
        gpus_per_node: maximum number of GPUs per node.
        gpu_type: GPU model, such as H100 (all names: `rayflow cluster render --help`). If unset, any GPU.
        tensor_parallel: tensor parallel size: the GPUs per sampling engine.
        gpus_per_reference: GPUs of each worker of the reference pass. If unset, as many as the model needs.
        engine: kind of the sampling engine. Memory settings for a fractional GPU are written for vLLM.
        reward: type of reward to size for. "model" scores single responses. "pairwise" loads its model a second time,
            for labels. "none" is a function or a server, and needs no GPU.
        gpus_scoring: how many of `gpus` score while the others sample; a fraction if there is one GPU. If unset,
            derived from `--config`, or else an eighth.
        shard_size: prompts per shard. If unset, derived from `--config`.
        in_flight: shards that one sampler processes concurrently. If unset, derived from `--config`.
        max_num_seqs: vLLM's limit on sequences per batch. If unset, derived from `--config`, or else vLLM's default.
        cpus_per_gpu: CPUs per GPU on GPU nodes.
        memory_per_gpu: main memory per GPU on GPU nodes, in GiB. With an L4 or A10G, the default is 40.
        head_cpus: CPUs of the head node, which also runs lightweight tasks.
        head_memory: memory of the head node, in GiB.
        name: name of the cluster, and prefix of every object's name.
        image: container image with rayflow installed (cluster/Dockerfile.gpu).
        head_image: container image of the head node. If unset, `image`.
        kubectl_image: image with a shell and kubectl, for the pod that starts the nightly refresh.
        config: path of the job's configuration, in the image or on the shared storage.
        model: model of the jobs: a Hub id, or a directory on the shared storage. If unset, each configuration's own.
        command: rayflow command that runs `config`.
        refresh_config: path of the nightly refresh's configuration.
        schedule: cron expression of the nightly refresh.
        time_zone: time zone of `schedule`. It also determines the date of each refresh.
        storage: size of the shared volume. If unset, sized for the model's checkpoints.
        storage_class: storage class of the shared volume. If unset, the cluster's default class.
        runs_dir: bucket URL to use instead of the shared volume, such as s3://bucket/runs. Each node then keeps its
            copies of models on its local disk.
        instance_credentials: whether nodes access the bucket with their own identity (an instance role, GKE workload
            identity) instead of keys in `env_secret`.
        instance_profile: for `ray up`, the name or ARN of the IAM instance profile of all nodes. The head starts the
            workers, so its role needs EC2 permissions and iam:PassRole for itself. If unset, only the head has one.
        local_storage: with `runs_dir`, the ephemeral storage that each GPU pod requests for models and checkpoints.
            If unset, sized for the model.
        pod_labels: additional labels of the cluster's pods, such as AKS's `azure.workload.identity/use`.
        service_account: service account of the cluster's pods, for example one that has access to the bucket.
        redis_address: address of a Redis server for Ray's GCS fault tolerance. If unset, that is disabled.
        token_secret: name of the Secret with Ray's authentication token, under the key `auth_token`.
        env_secret: name of an optional Secret whose keys become environment variables, such as HF_TOKEN.
        metrics_namespace: namespace of a Prometheus that may scrape the metrics ports. If unset, only the cluster's
            own pods can reach them.
        node_selector: labels that GPU nodes must have, in addition to those for `gpu_type`.
        spot: whether samplers run on spot (preemptible) nodes.
        rdma: additional resources that each trainer pod requests, so that NCCL does not fall back to TCP:
            {rdma/hca: 1} for InfiniBand, {vpc.amazonaws.com/efa: 32, hugepages-2Mi: 5120Mi} for EFA. The names come
            from the Kubernetes cluster's device plugin.
        region: for `ray up`, the AWS region.
        ami: for `ray up`, the nodes' machine image, with the NVIDIA driver and Docker.
        nfs: for `ray up`, the NFS export that is mounted as the shared storage.
        slurm: settings for slurm.sbatch, such as the partition and the time limit.
    """

    gpus: int | None = Field(default=None, gt=0)
    gpus_sampling: int | None = Field(default=None, gt=0)
    gpus_reward: int = Field(default=0, ge=0)
    gpus_train: int | None = Field(default=None, gt=0)
    gpus_per_node: int = Field(default=8, gt=0)
    gpu_type: str | None = None
    tensor_parallel: int = Field(default=1, gt=0)
    gpus_per_reference: int = Field(default=1, gt=0)
    engine: str = "vllm"
    reward: Literal["model", "pairwise", "none"] = "model"
    gpus_scoring: float | None = Field(default=None, gt=0)
    shard_size: int = Field(default=64, gt=0)
    in_flight: int = Field(default=4, gt=0)
    max_num_seqs: int | None = Field(default=None, gt=0)
    cpus_per_gpu: int = Field(default=8, gt=1)
    memory_per_gpu: int = Field(default=64, gt=0)
    head_cpus: int = Field(default=8, gt=0)
    head_memory: int = Field(default=32, gt=0)
    # A night's RayJob is called `<name>-refresh-<8 digits>`, and the operator refuses more than 47 characters.
    name: str = Field(default="rayflow", pattern=r"^[a-z]([-a-z0-9]{0,28}[a-z0-9])?$")
    image: str = "registry.example.com/rayflow:0.8.0-gpu"
    head_image: str | None = None
    kubectl_image: str = "alpine/k8s:1.34.1"
    config: str = "jobs/configs/quickstart.yaml"
    model: str | None = None
    command: Literal["run", "refresh", "evaluate", "train-reward", "generate"] = "run"
    refresh_config: str = "jobs/configs/refresh.yaml"
    schedule: str = "0 2 * * *"
    # It becomes part of a shell's line.
    time_zone: str = Field(default="Etc/UTC", pattern=r"^[A-Za-z0-9_+-]+(/[A-Za-z0-9_+-]+)*$")
    storage: str = "500Gi"
    storage_class: str | None = None
    runs_dir: str | None = Field(default=None, pattern=r"^(s3|gs|az)://\w[\w.-]*(/[^?]*)?$")
    instance_credentials: bool = False
    instance_profile: str | None = Field(default=None, pattern=r"^[\w+=,.@:/-]+$")
    local_storage: str = Field(default="100Gi", pattern=r"^[1-9]\d*([KMGT]i?)?$")
    pod_labels: dict[str, Annotated[str, BeforeValidator(_label_value)]] = {}
    service_account: str | None = None
    redis_address: str | None = None
    token_secret: str = "rayflow-auth"
    env_secret: str = "rayflow-env"
    metrics_namespace: str | None = None
    node_selector: dict[str, str] = {}
    spot: bool = False
    rdma: dict[str, Annotated[int, Field(gt=0)] | Annotated[str, Field(pattern=r"^[1-9]\d*([KMG]i)?$")]] = {}
    region: str = "us-west-2"
    ami: str = "ami-00000000000000000"
    nfs: str = "fs-00000000.efs.us-west-2.amazonaws.com:/"
    slurm: SlurmOptions = SlurmOptions()

    @model_validator(mode="after")
    def _times(self) -> ClusterOptions:
        """Refuse what Kubernetes, or the pod that asks for the day, would refuse every night."""
        from rayflow.schedule.times import Times, portable

        try:
            cron = portable(Times(self.schedule, self.time_zone).cron)
        except ConfigError as error:
            raise ValueError(str(error)) from None
        if cron != self.schedule:
            raise ValueError(f"schedule '{self.schedule}' is not portable between schedulers: write '{cron}'")
        return self

    @model_validator(mode="after")
    def _one_sizing(self) -> ClusterOptions:
        split = self.gpus_sampling is not None and self.gpus_train is not None
        some = self.gpus_sampling is not None or self.gpus_train is not None or self.gpus_reward > 0
        if self.gpus is not None and some:
            raise ValueError(
                "gpus are shared by all stages; gpus_sampling, gpus_reward and gpus_train are not: "
                "give one or the other"
            )
        if self.gpus is not None and self.spot:
            raise ValueError(
                "spot needs dedicated sampler nodes, because a preempted trainer sends all trainers back to "
                "the last checkpoint: give gpus_sampling and gpus_train instead of gpus"
            )
        if (scoring := self.gpus_scoring) and (
            scoring >= (self.gpus or 0) or (self.gpus != 1 and scoring % 1)
        ):
            raise ValueError(
                "gpus_scoring is a part of gpus: an integer below it, or a fraction of a single GPU. For "
                "dedicated reward nodes, set gpus_reward"
            )
        if self.gpus is None and not split:
            raise ValueError(
                "specify the number of GPUs: gpus, or gpus_sampling and gpus_train (and gpus_reward)"
            )
        return self


@dataclass(frozen=True)
class Group:
    """Machines that are alike.

    Attributes:
        name: of the group, and of the custom resource that its machines offer; a shared group offers none.
        count: how many, at most.
        gpus, cpus, memory: of each machine; memory in GiB.
        pinned: whether it offers that resource.
        spot: whether the cloud may take its machines back.
    """

    name: str
    count: int
    gpus: int
    cpus: int
    memory: int
    pinned: bool = True
    spot: bool = False

    @property
    def trains(self) -> bool:
        """Whether workers on several of its machines compute every step together."""
        return self.name in ("gpu", "trainer")

    @property
    def resources(self) -> dict[str, int]:
        """The custom resources of each machine."""
        return {self.name: self.gpus} if self.pinned else {}


def groups(options: ClusterOptions) -> tuple[Group, ...]:
    """The GPU machines: one shared group, or those of samplers, rewards and trainers.

    Raises:
        ConfigError: the GPUs cannot be split over machines that are alike, or an engine does not fit on one.
    """
    if options.gpus is not None:
        found = (_group(options, "gpu", options.gpus, pinned=False),)
    else:
        wanted = {
            "sampler": options.gpus_sampling,
            "reward": options.gpus_reward,
            "trainer": options.gpus_train,
        }
        found = tuple(_group(options, name, gpus) for name, gpus in wanted.items() if gpus)
    if found[0].gpus % options.tensor_parallel:
        raise ConfigError(
            f"An engine over {options.tensor_parallel} GPUs (tensor_parallel) must fit on one node, and the "
            f"sampler nodes have {found[0].gpus}: the GPUs per node must be a multiple of tensor_parallel."
        )
    return found


def _group(options: ClusterOptions, name: str, gpus: int, pinned: bool = True) -> Group:
    """The fewest machines with these GPUs, as many on each."""
    count = -(-gpus // options.gpus_per_node)
    each = gpus // count
    if each * count != gpus:
        lower, upper = each * count, (each + 1) * count
        raise ConfigError(
            f"{gpus} GPUs of group '{name}' cannot be split evenly over {count} nodes with at most "
            f"{options.gpus_per_node} each. Use {lower} or {upper}, or change gpus_per_node."
        )
    return Group(
        name,
        count,
        each,
        each * options.cpus_per_gpu,
        each * _memory_per_gpu(options),
        pinned,
        spot=options.spot and name == "sampler",
    )


def _memory_per_gpu(options: ClusterOptions) -> int:
    if "memory_per_gpu" in options.model_fields_set or options.gpu_type not in GPUS:
        return options.memory_per_gpu
    return GPUS[options.gpu_type].memory


def compute_settings(options: ClusterOptions) -> dict[str, Any]:
    """The settings of a run on this cluster: `compute`, where runs are stored, and the engine's share of a GPU.

    Raises:
        ConfigError: see `groups`; or one GPU, or an engine over several, cannot be shared as asked.
    """
    machines = groups(options)
    engine, pools = _shared(options) if options.gpus is not None else _split(options)
    if options.tensor_parallel > 1:
        engine["tensor_parallel_size"] = options.tensor_parallel
    if options.max_num_seqs:
        engine["max_num_seqs"] = options.max_num_seqs
    nodes: list[dict[str, Any]] = [{"name": "head", "count": 1, "num_cpus": options.head_cpus}]
    for group in machines:
        node = {"name": group.name, "count": group.count, "num_cpus": group.cpus, "num_gpus": group.gpus}
        node |= {"gpu": options.gpu_type} if options.gpu_type else {}
        node |= {"memory_gib": group.memory}
        nodes.append(node | ({"resources": group.resources} if group.resources else {}))
    return {
        "runs_dir": options.runs_dir or f"{SHARED}/runs",
        # A reward model's training does not sample, and knows no such block.
        **({"sample": {"engine": engine}} if engine and _has_vllm(options) else {}),
        "compute": {
            "runner": "ray",
            "address": "auto",
            "shard_size": options.shard_size,
            **pools,
            "nodes": nodes,
        },
    }


def _has_vllm(options: ClusterOptions) -> bool:
    return options.command != "train-reward" and options.engine == "vllm"


def _split(options: ClusterOptions) -> tuple[dict[str, Any], dict[str, Any]]:
    """Engine settings and pools where every kind of work has machines of its own."""
    spread = options.tensor_parallel
    sampling, train = options.gpus_sampling or 0, options.gpus_train or 0
    trainers = _pool(options, train, 1, "trainer")
    return {}, {
        "sample": _pool(options, sampling // spread, spread, "sampler") | {"in_flight": options.in_flight},
        **_reward_pools(options, options.gpus_reward, "reward"),
        "reference": _reference_pool(options, "trainer"),
        "train": trainers,
        "evaluate_on_trainers": groups(options)[-1].gpus % spread == 0,
    }


def _reference_pool(options: ClusterOptions, group: str | None = None) -> dict[str, Any]:
    nodes = groups(options)[-1]
    gpus = min(options.gpus_per_reference, nodes.gpus)
    return _pool(options, nodes.count * (nodes.gpus // gpus), gpus, group)


def _shared(options: ClusterOptions) -> tuple[dict[str, Any], dict[str, Any]]:
    """The same where the stages take turns: sampling and scoring are one stream, and divide the GPUs."""
    total, spread = options.gpus or 0, options.tensor_parallel
    after = {"reference": _reference_pool(options), "train": _pool(options, total, 1)}
    if options.reward == "none":
        sample = _pool(options, total // spread, spread) | {"in_flight": options.in_flight}
        return {}, {"sample": sample, **_reward_pools(options, 0), **after}
    if spread > 1:
        raise ConfigError(
            "A tensor-parallel engine cannot share nodes with reward models: give gpus_sampling, gpus_reward "
            "and gpus_train instead of gpus."
        )
    if total == 1:
        scoring = options.gpus_scoring or 0.5
        share, rest = scoring / 2 if options.reward == "pairwise" else scoring, round(1 - scoring, 4)
        sample = _pool(options, 1, rest) | {"in_flight": options.in_flight}
        rewards = {name: _pool(options, 1, share) for name in ("score", "label")}
        return {"gpu_memory_utilization": min(rest, 0.9)}, {"sample": sample, **rewards, **after}
    # A pairwise reward reads every candidate beside another one, and costs about twice a pointwise one.
    scorers = int(options.gpus_scoring or max(1, total // (4 if options.reward == "pairwise" else 8)))
    sample = _pool(options, total - scorers, 1) | {"in_flight": options.in_flight}
    return {}, {"sample": sample, **_reward_pools(options, scorers), **after}


def _reward_pools(options: ClusterOptions, gpus: int, group: str | None = None) -> dict[str, Any]:
    """The pools of a reward; a pairwise one is held twice, to score and, far less work, to label."""
    if not gpus:
        scorers = max(4, (options.gpus or options.gpus_sampling or 0) // _SAMPLERS_PER_SCORER)
        return {
            "score": {"num_workers": scorers, "num_cpus": 1.0},
            "label": {"num_workers": 1, "num_cpus": 1.0},
        }
    if options.reward != "pairwise":
        # A label pool is used by pairwise rewards only. With one after all, the placement says that it is too much.
        return {"score": _pool(options, gpus, 1, group), "label": _pool(options, 1, 1, group)}
    if gpus == 1:
        return {name: _pool(options, 1, 0.5, group) for name in ("score", "label")}
    labels = max(1, gpus // 8)
    return {
        "score": _pool(options, gpus - labels, 1, group),
        # Half of a GPU each: a selection that asks the ranker holds the label pool once more.
        "label": _pool(options, labels, 0.5, group),
    }


def _pool(options: ClusterOptions, workers: int, gpus: float, group: str | None = None) -> dict[str, Any]:
    """A pool; half of a machine's CPUs stay free for tasks and for Ray itself."""
    pool: dict[str, Any] = {
        "num_workers": workers,
        "num_cpus": gpus * options.cpus_per_gpu / 2,
        "num_gpus": gpus,
    }
    return pool | ({"resources": {group: gpus}} if group else {})


@dataclass(frozen=True)
class GpuMachines:
    """Where machines with one kind of GPU are found.

    Attributes:
        products: values of the label `nvidia.com/gpu.product`, which NVIDIA's GPU feature discovery sets.
        instances: AWS instance types by their number of GPUs, each with its vCPUs.
        gke: values of GKE's label, `cloud.google.com/gke-accelerator`.
        aws: value of Karpenter's label, `karpenter.k8s.aws/instance-gpu-name`; None where it stands for others, too.
        memory: GiB of main memory per GPU that a pod can request on these machines.
    """

    products: tuple[str, ...]
    instances: dict[int, tuple[str, int]]
    gke: tuple[str, ...] = ()
    aws: str | None = None
    memory: int = 64

    def labelled(self, label: str) -> list[str]:
        """The values under which a label knows these GPUs; none where that cloud has no such machines."""
        if label == "nvidia.com/gpu.product":
            return list(self.products)
        if label == "cloud.google.com/gke-accelerator":
            return list(self.gke)
        if label == "node.kubernetes.io/instance-type":
            return [instance for instance, _ in self.instances.values()]
        return [self.aws] if self.aws else []


_A100_80GB = ("NVIDIA-A100-SXM4-80GB", "NVIDIA-A100-80GB-PCIe")
GPUS = {
    "B200": GpuMachines(("NVIDIA-B200",), {8: ("p6-b200.48xlarge", 192)}, ("nvidia-b200",), "b200"),
    "H200": GpuMachines(
        ("NVIDIA-H200", "NVIDIA-H200-NVL"), {8: ("p5en.48xlarge", 192)}, ("nvidia-h200-141gb",), "h200"
    ),
    "H100": GpuMachines(
        ("NVIDIA-H100-80GB-HBM3", "NVIDIA-H100-PCIe", "NVIDIA-H100-NVL"),
        {1: ("p5.4xlarge", 16), 8: ("p5.48xlarge", 192)},
        ("nvidia-h100-80gb", "nvidia-h100-mega-80gb"),
        "h100",
    ),
    "A100-80GB": GpuMachines(_A100_80GB, {8: ("p4de.24xlarge", 96)}, ("nvidia-a100-80gb",)),
    "A100": GpuMachines(
        ("NVIDIA-A100-SXM4-40GB", *_A100_80GB),
        {8: ("p4d.24xlarge", 96)},
        ("nvidia-tesla-a100", "nvidia-a100-80gb"),
        "a100",
    ),
    "L40S": GpuMachines(
        ("NVIDIA-L40S",),
        {1: ("g6e.4xlarge", 16), 4: ("g6e.12xlarge", 48), 8: ("g6e.48xlarge", 192)},
        aws="l40s",
    ),
    "A10G": GpuMachines(
        ("NVIDIA-A10G",),
        {1: ("g5.4xlarge", 16), 4: ("g5.12xlarge", 48), 8: ("g5.48xlarge", 192)},
        aws="a10g",
        memory=40,
    ),
    "L4": GpuMachines(
        ("NVIDIA-L4",),
        {1: ("g6.4xlarge", 16), 4: ("g6.12xlarge", 48), 8: ("g6.48xlarge", 192)},
        ("nvidia-l4",),
        "l4",
        memory=40,
    ),
}
"""By the names of `runtime.gpu_specs`."""


def find_gpu(name: str) -> GpuMachines:
    """The machines with GPUs of this name.

    Raises:
        ConfigError: unknown; the nearest one is offered.
    """
    if name not in GPUS:
        near = difflib.get_close_matches(name.upper(), GPUS, n=1)
        hint = f" Did you mean '{near[0]}'?" if near else ""
        raise ConfigError(
            f"Unknown gpu_type '{name}'.{hint} Known: {', '.join(GPUS)}. For another GPU, omit gpu_type and "
            "select its nodes with node_selector."
        )
    return GPUS[name]
