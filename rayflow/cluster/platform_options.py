"""The settings that a shared Kubernetes cluster asks of its tenants. `sizing.ClusterOptions` inherits them."""

from __future__ import annotations

import re
from typing import Annotated, Any, Literal

from pydantic import AfterValidator, BeforeValidator, Field, field_validator, model_validator

from rayflow.core.options import Options
from rayflow.redaction import hide, names_a_secret

_DNS_LABEL = r"[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?"
_DNS_NAME = rf"{_DNS_LABEL}(\.{_DNS_LABEL})*"
_LABEL_VALUE = r"[A-Za-z0-9]([-A-Za-z0-9_.]{0,61}[A-Za-z0-9])?"
_SECONDS = {"s": 1, "m": 60, "h": 3600, "d": 86400}


def _text(value: Any) -> Any:
    """Kubernetes wants strings, and YAML reads `true` and `2` as other types. `1.10` must be quoted."""
    return str(value).lower() if isinstance(value, bool | int) else value


def _matching(pattern: str, expected: str) -> AfterValidator:
    def check(value: str) -> str:
        if not re.fullmatch(pattern, value, re.ASCII):
            raise ValueError(f"must be {expected}")
        return value

    return AfterValidator(check)


def listed(value: Any) -> Any:
    return [value] if isinstance(value, str | dict) else value


def seconds(value: Any) -> Any:
    if not isinstance(value, str):
        return value
    if not re.fullmatch(r"(\d+[smhd])+", value):
        raise ValueError("must be seconds, or a duration such as 90m, 6h, 1h30m or 2d")
    return sum(int(number) * _SECONDS[unit] for number, unit in re.findall(r"(\d+)(\w)", value))


Text = Annotated[str, BeforeValidator(_text)]
ObjectName = Annotated[
    Text, _matching(_DNS_NAME, "a Kubernetes name: lower-case letters, digits, '-' and '.'")
]
Namespace = Annotated[
    Text, _matching(_DNS_LABEL, "a namespace: at most 63 lower-case letters, digits and '-'")
]
LabelKey = Annotated[
    str, _matching(rf"({_DNS_NAME}/)?{_LABEL_VALUE}", "a key such as team or example.com/team")
]
LabelValue = Annotated[
    Text, _matching(f"({_LABEL_VALUE})?", "a label's value: at most 63 letters, digits, '-', '_' and '.'")
]
Variable = Annotated[str, _matching(r"[A-Za-z_]\w*", "the name of an environment variable")]
Size = Annotated[Text, _matching(r"[1-9]\d*[KMGT]i?", "a size with a unit, such as 200Gi")]


def size_in_gib(size: str) -> float:
    """Of a Kubernetes quantity such as 200Gi, 1T or a number of bytes."""
    number, unit = size.rstrip("KMGTi"), size.lstrip("0123456789")
    base = 1024 if unit.endswith("i") else 1000
    return int(number) * base ** " KMGT".index(unit[:1] or " ") / 2**30


class Toleration(Options):
    """A pod's toleration, in Kubernetes' form or written as a taint: `key=value:NoSchedule`, `key:NoSchedule`.

    Attributes:
        key: key of the taint. If unset, all taints match, and `operator` must be Exists.
        operator: Equal matches the taint's value; Exists matches any value.
        value: value of the taint, for the operator Equal.
        effect: effect of the taint. If unset, all effects match.
        tolerationSeconds: with the effect NoExecute, how long the pod stays on a tainted node.
    """

    key: LabelKey | None = None
    operator: Literal["Equal", "Exists"] | None = None
    value: LabelValue | None = None
    effect: Literal["NoSchedule", "PreferNoSchedule", "NoExecute"] | None = None
    tolerationSeconds: int | None = None

    @model_validator(mode="before")
    @classmethod
    def _from_taint(cls, given: Any) -> Any:
        if not isinstance(given, str):
            return given
        taint, _, effect = given.partition(":")
        key, equals, value = taint.partition("=")
        match = {"operator": "Equal", "value": value} if equals else {"operator": "Exists"}
        return {"key": key, **match, "effect": effect or None}

    @model_validator(mode="after")
    def _consistent(self) -> Toleration:
        if self.operator == "Exists" and self.value:
            raise ValueError("operator Exists takes no value")
        if self.key is None and self.operator != "Exists":
            raise ValueError("a toleration without a key needs operator Exists")
        if self.tolerationSeconds is not None and self.effect != "NoExecute":
            raise ValueError("tolerationSeconds needs effect NoExecute")
        return self


class PatchTarget(Options):
    """The objects that a patch applies to.

    Attributes:
        kind: kind of the Kubernetes objects; "Pod" for all pod templates; "RayUp" for ray-up.yaml.
        role: role of the pods; "worker" matches every worker group. If unset, all pods.
    """

    kind: Literal[
        "Pod", "RayCluster", "RayJob", "RayCronJob", "CronJob", "ConfigMap", "PersistentVolumeClaim", "NetworkPolicy",
        "ServiceAccount", "Role", "RoleBinding", "PodMonitor", "PrometheusRule", "RayUp",
    ]  # fmt: skip
    role: Literal["head", "worker", "gpu", "sampler", "reward", "trainer", "submitter", "creator"] | None = (
        None
    )

    @model_validator(mode="after")
    def _role_of_pod(self) -> PatchTarget:
        if self.role and self.kind != "Pod":
            raise ValueError("only the kind Pod has a role")
        return self


class Patch(Options):
    """A change to the rendered manifests.

    Mappings are merged, and `null` deletes a key. Containers, variables, volumes and worker groups are merged by
    name, and mounts by path. The name `"*"` stands for all entries, and `$patch: delete` removes an entry. Other
    lists are replaced. Pods are patched first, then the objects around them. A patch of a RayCluster's `spec` also
    changes the cluster of every RayJob. Field names are not checked: use `kubectl apply --dry-run=server`.

    Attributes:
        target: the objects to change.
        patch: fields to merge into them.
    """

    target: PatchTarget
    patch: dict[str, Any]


class JobFiles(Options):
    """What `rayflow cluster render` has read from the user's configurations.

    Attributes:
        files: the content of the files that travel in a ConfigMap, by their relative paths in the pods.
        executable: which of them are programs.
        configs: the configurations among them, by the paths that the user gave.
        run_names: the runs' names, by the same paths.
    """

    files: dict[str, bytes] = {}
    executable: tuple[str, ...] = ()
    configs: dict[str, str] = {}
    run_names: dict[str, str] = {}


class PlatformOptions(Options):
    """Settings for a shared Kubernetes cluster: namespace, queue, and what its admission rules require.

    Attributes:
        namespace: namespace of every object. If unset, kubectl's current namespace.
        image_pull_secrets: Secrets with the registry's credentials, for every pod.
        queue: name of a Kueue LocalQueue. Kueue admits an entire Ray cluster, so worker groups get a fixed size.
            The cluster is deleted a minute after its job, and no RayCronJob is written.
        queue_priority_class: name of a Kueue WorkloadPriorityClass, which orders the queue.
        priority_class: PriorityClass of every pod.
        labels: labels of every object and every pod.
        annotations: annotations of every object and every pod.
        tolerations: tolerations of every pod, in addition to those for GPUs and spot nodes.
        deadline: time limit of a job, in seconds or as a duration such as 6h. If unset, no limit.
        ephemeral_storage: ephemeral storage request and limit of each worker pod. If set, the other containers get
            a request and limit too.
        head_ephemeral_storage: ephemeral storage of the head pod: a request with `runs_dir`, and also a limit with
            `ephemeral_storage`.
        env: environment variables of the Ray pods. Secrets are rejected: use `secret_env`.
        secret_env: environment variables from Secrets, as {HF_TOKEN: SECRET/KEY}. KEY defaults to the variable's name.
        workdir: working directory of a job in the pods. If unset, the configuration's directory if that is on the
            shared storage, and otherwise the image's.
        patches: changes to manifest fields that have no setting. They are applied last, in order.
        catch_up: whether a nightly Job first backfills every missed day, oldest first.
        job_files: the job's configuration and code. Set by the command, not by the user.
    """

    namespace: Namespace | None = None
    image_pull_secrets: Annotated[tuple[ObjectName, ...], BeforeValidator(listed)] = ()
    queue: Annotated[ObjectName, Field(max_length=63)] | None = None
    queue_priority_class: Annotated[ObjectName, Field(max_length=63)] | None = None
    priority_class: ObjectName | None = None
    labels: dict[LabelKey, LabelValue] = {}
    annotations: dict[LabelKey, Text] = {}
    tolerations: Annotated[tuple[Toleration, ...], BeforeValidator(listed)] = ()
    deadline: Annotated[int, Field(ge=60, lt=2**31), BeforeValidator(seconds)] | None = None
    ephemeral_storage: Size | None = None
    head_ephemeral_storage: Size = "20Gi"
    env: dict[Variable, Text] = {}
    secret_env: dict[
        Variable, Annotated[str, _matching(rf"{_DNS_NAME}(/[-.\w]+)?", "SECRET or SECRET/KEY")]
    ] = {}
    workdir: Annotated[str, _matching(r"/.*", "an absolute path")] | None = None
    patches: Annotated[tuple[Patch, ...], BeforeValidator(listed)] = ()
    catch_up: bool = False
    job_files: JobFiles = Field(default=JobFiles(), exclude=True, repr=False)

    @field_validator("env")
    @classmethod
    def _no_secret(cls, env: dict[str, str]) -> dict[str, str]:
        for name, value in env.items():
            if (
                names_a_secret(name)
                or re.search("webhook|hooks\\.", name + value, re.IGNORECASE)
                or hide(value) != value
            ):
                raise ValueError(
                    f"{name} looks like a secret, and would be written into the manifests. Put it into a Secret, and "
                    f"set secret_env.{name}=SECRET/KEY"
                )
        return env

    @model_validator(mode="after")
    def _no_conflict(self) -> PlatformOptions:
        if self.queue_priority_class and not self.queue:
            raise ValueError(
                "queue_priority_class orders a Kueue queue: set queue too, or use priority_class"
            )
        for key in self.labels:
            if key in ("rayflow-cluster", "rayflow-role"):
                raise ValueError(f"the label {key} is rayflow's own: the network policy selects pods by it")
            if key in ("kueue.x-k8s.io/queue-name", "kueue.x-k8s.io/priority-class"):
                raise ValueError(f"Kueue needs more than the label {key}: set queue and queue_priority_class")
        if both := sorted(self.env.keys() & self.secret_env.keys()):
            raise ValueError(f"{both[0]} is in both env and secret_env")
        return self
