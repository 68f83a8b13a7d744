"""Manifests for Kubernetes: a Ray cluster, jobs on it, jobs at set times, and the storage and settings they need.

The kinds RayCluster, RayJob and RayCronJob are those of the KubeRay operator; `authOptions.secretName` asks
for version 1.6 of it or newer, and a RayCronJob's `timeZone` for 1.7. The operator puts the token into every Ray
container. Where its kind for repeated jobs, which is alpha, is switched off, a plain CronJob creates a RayJob and
waits for its end.
"""

from __future__ import annotations

import shlex
from datetime import timedelta
from itertools import pairwise
from typing import Any

import yaml

from rayflow.cluster.customize import (
    SMALL_STORAGE,
    Manifest,
    customized_object,
    customized_pod,
    patched,
    user_metadata,
    with_storage,
)
from rayflow.cluster.job_log import LOG_DIR, log_dir
from rayflow.cluster.job_server import NAME, ROOT
from rayflow.cluster.job_volume import config_map_content, config_map_name, job_location, with_job_volume
from rayflow.cluster.sizing import (
    RAY_VERSION,
    SHARED,
    WORKDIR,
    ClusterOptions,
    Group,
    find_gpu,
    groups,
)
from rayflow.errors import ConfigError
from rayflow.runtime.idle_nodes import GROUP_IDLE_SECONDS, IDLE_SECONDS
from rayflow.schedule.exports import catch_up_line, scheduled_day
from rayflow.schedule.ledger import Schedule
from rayflow.schedule.server import GRACE
from rayflow.storage.bucket.credentials import INSTANCE

_KEEP_SECONDS, _KEEP_QUEUED_SECONDS = 3600, 60
"""How long a cluster outlives its job. One of a fixed size keeps its GPUs for so long."""
_PRE_RUNNING_SECONDS = 2 * 3600
"""Until the job runs: time for a machine to be started and for a large image to be fetched."""
_OBJECT_STORE_BYTES = 4 * 2**30  # shard numbers flow through it, never columns
_JOB_ENV = {"RAY_JOB_STOP_WAIT_TIME_S": "60"}
"""A job that is stopped may finish the shards in flight: Ray's own 3 seconds are too few."""

_UTC = ("UTC", "Etc/UTC")
_HEAD_STORAGE = "10Gi"
"""Ray's logs, tokenizers and shards. In a search the head also averages models."""

_START_WITHIN_SECONDS = 6 * 3600
_HELD_BACK, _OVER_BUDGET, _CRASHED, _BUSY, _DEADLINE = 3, 4, 70, 75, 124
"""Exit codes of the pod where the RayJob ended badly: no second pod would change that. kubectl's own errors are 1."""
_OLDEST_MINUTES = 31 * 24 * 60
"""A name that ends in an older time was not given by a CronJob."""
_FOLDER = "/etc/rayflow-job"
_NAME, _UID, _SECONDS = "NAME-OF-THE-NIGHT", "UID-OF-THE-NIGHT", "SECONDS-OF-THE-NIGHT"
"""Stand for what is known when the RayJob is made: its name and its owner, which are those of the Kubernetes Job, so
that a pod that replaces a lost one finds it; and the time that it was planned for, which decides its day."""
_SCRIPT = f"""\
set -eu
# A CronJob names its Jobs by their planned times, in minutes since 1970; a Job made by hand is for now.
now=$(($(date +%s) / 60))
planned="${{JOB_NAME##*-}}"
case "$planned" in "" | 0* | *[!0-9]* | ?????????*) planned=0 ;; esac
if [ "$planned" -gt "$now" ] || [ "$planned" -lt $((now - {_OLDEST_MINUTES})) ]; then planned="$now"; fi
kubectl get rayjob "$JOB_NAME" > /dev/null 2>&1 ||
  sed -e "s/{_NAME}/$JOB_NAME/" -e "s/{_UID}/$JOB_UID/" -e "s/{_SECONDS}/$((planned * 60))/" \
    {_FOLDER}/rayjob.yaml | kubectl create -f -
while true; do
  state="$(kubectl get rayjob "$JOB_NAME" -o 'jsonpath={{.status.jobDeploymentStatus}} {{.status.jobStatus}}')"
  case "$state" in
    "Complete SUCCEEDED") echo "RayJob $JOB_NAME succeeded."; exit 0 ;;
    Complete* | Failed* | ValidationFailed*)
      echo "RayJob $JOB_NAME ended as: $state"
      why="$(kubectl get rayjob "$JOB_NAME" -o 'jsonpath={{.status.reason}} {{.status.message}}')"
      printf '%s\\n' "$why"
      # A RayJob has no field for the exit code. Ray's message begins with it, and goes on with the job's log.
      case "$(printf '%s\\n' "$why" | head -n 1)" in
        *"exit code {_HELD_BACK}"[,.]*) echo "Result: held back"; exit {_HELD_BACK} ;;
        *"exit code {_OVER_BUDGET}"[,.]*) echo "Result: budget used up"; exit {_OVER_BUDGET} ;;
        *"exit code {_BUSY}"[,.]*) echo "Result: busy"; exit {_BUSY} ;;
        *DeadlineExceeded*) echo "Result: deadline exceeded"; exit {_DEADLINE} ;;
        *) echo "Result: crashed"; exit {_CRASHED} ;;
      esac ;;
  esac
  sleep "${{POLL_SECONDS:-15}}"
done
"""

_LONGEST_NAME = 38
"""A RayJob is called by it and by nine characters more, and KubeRay refuses more than 47."""
_SKIP_SECONDS = 5 * int(GRACE.total_seconds())
"""When times are skipped: a controller looks every ten seconds, and a pod's image may have to be fetched."""
_NOTES = {
    "cronjob": """\
# Schedule '{name}' of rayflow: a pod creates a RayJob on a dedicated cluster, and exits with its result. Runs never
# overlap (Forbid). A run that cannot start within {deadline} seconds is skipped. After several missed times, only
# the latest is run. Needs storage.yaml, config.yaml and network-policy.yaml, rendered for the cluster '{cluster}'.
""",
    "raycronjob": """\
# Schedule '{name}' of rayflow, on a new cluster each time. Alpha: the operator's feature gate RayCronJob is off
# by default. RayCronJob has no concurrency policy and no deadline: after a pause of the operator, it creates a job for
# every missed time. The command is idempotent, so the table stays correct. The format cronjob is recommended instead.
# A time zone other than UTC needs KubeRay 1.7 or newer.
""",
}

COMPUTE = "/etc/rayflow/compute.yaml"
"""Where the pods see the rendered settings."""
USER = 1000
"""The user of the images."""
_GRACE_SECONDS = 60

KERNELS = f"{SHARED}/vllm"
"""Where vLLM keeps the kernels that it has compiled, so that only the first pod of a model waits for them."""
CACHES = {"VLLM_CACHE_ROOT": KERNELS, "TRITON_CACHE_DIR": f"{SHARED}/triton"}
"""What says so to vLLM, and to Triton, which also compiles for training."""

_CLOUDS = (
    ("karpenter.k8s.aws/instance-gpu-name", "karpenter.sh/capacity-type", "spot"),
    ("eks.amazonaws.com/instance-gpu-name", "karpenter.sh/capacity-type", "spot"),
    ("node.kubernetes.io/instance-type", "eks.amazonaws.com/capacityType", "SPOT"),
    ("cloud.google.com/gke-accelerator", "cloud.google.com/gke-spot", "true"),
    ("nvidia.com/gpu.product", "eks.amazonaws.com/capacityType", "SPOT"),
    ("nvidia.com/gpu.product", "kubernetes.azure.com/scalesetpriority", "spot"),
)
"""Labels of a machine's GPUs, and of one that may be taken back, with its value: Karpenter's, those of EKS's two ways,
GKE's, and what NVIDIA's GPU feature discovery sets. The last comes once a machine is up; an autoscaler that has to
start the first one looks for a label that it knows before."""

_METRICS_PORTS = (8080, 44217, 44227)
"""Where KubeRay's containers show metrics: of every node, of the autoscaler, of the dashboard."""


def ray_cluster(options: ClusterOptions) -> Manifest:
    """A cluster that stays: the head is always there, GPU machines come and go with the work."""
    return ray_object(options, "RayCluster", options.name, cluster_spec(options))


def ray_job(options: ClusterOptions) -> Manifest:
    """One job on a cluster that is made for it and removed after it."""
    return ray_object(options, "RayJob", f"{options.name}-job", job_spec(options, options.command))


def ray_cron_job(options: ClusterOptions, name: str | None = None, command: str = "refresh") -> Manifest:
    """Such a job every night, the refresh as a rule. Alpha: the operator's feature gate RayCronJob must be on."""
    if options.queue:
        raise ConfigError(
            "A RayCronJob gives its RayJobs no labels, so they would bypass the queue: use the cronjob."
        )
    spec = {
        "schedule": options.schedule,
        # KubeRay 1.6 lacks the field and uses its operator's zone, which is UTC.
        **({} if options.time_zone in _UTC else {"timeZone": options.time_zone}),
        "suspend": False,
        "jobTemplate": patched(options, {"spec": job_spec(options, command)}, "RayJob")["spec"],
    }
    return ray_object(options, "RayCronJob", name or f"{options.name}-refresh", spec)


def job_spec(options: ClusterOptions, command: str, at: str | None = None) -> dict[str, Any]:
    """A RayJob's specification that runs a command; `at` as in `job_line`."""
    config = _config_of(options, command)
    directory, _ = job_location(options, config)
    runs_dir, run_name = options.runs_dir or f"{SHARED}/runs", options.job_files.run_names.get(config)
    env = _JOB_ENV | {LOG_DIR: log_dir(runs_dir, run_name or options.name)}
    if directory != WORKDIR:
        env["PYTHONPATH"] = directory  # workers start elsewhere, and import the user's modules too
    submitter = submitter_pod(options, {"name": "ray-job-submitter"})
    return {
        "entrypoint": job_line(options, command, at),
        "runtimeEnvYAML": yaml.safe_dump({"env_vars": env}),
        # For `rayflow jobs` and `rayflow status`.
        **({"metadata": {NAME: run_name, ROOT: f"{runs_dir.rstrip('/')}/{run_name}"}} if run_name else {}),
        "submissionMode": "K8sJobMode",
        # A second cluster goes on where a lost one stopped. Not for a refresh: the operator does not look at exit
        # codes, and 3 (held back by the gate) and 75 (another one is at it) are answers that it would ask for anew.
        "backoffLimit": 0 if command == "refresh" else 2,
        # A head for which there is no machine or no image would be waited for without an end.
        "preRunningDeadlineSeconds": _PRE_RUNNING_SECONDS,
        **({"activeDeadlineSeconds": options.deadline} if options.deadline else {}),
        "shutdownAfterJobFinishes": True,
        "ttlSecondsAfterFinished": _KEEP_QUEUED_SECONDS if options.queue else _KEEP_SECONDS,
        "submitterPodTemplate": customized_pod(options, submitter, "submitter"),
        "rayClusterSpec": cluster_spec(options, has_job_files=config in options.job_files.configs),
    }


def cluster_spec(options: ClusterOptions, has_job_files: bool = False) -> dict[str, Any]:
    """The specification that a RayCluster and a RayJob share; a job's pods may also mount the user's files."""

    def finished(template: Manifest, role: str) -> Manifest:
        return customized_pod(
            options, with_job_volume(options, template) if has_job_files else template, role
        )

    spec: dict[str, Any] = {
        "rayVersion": RAY_VERSION,
        "authOptions": {"mode": "token", "secretName": options.token_secret},
        # Kueue reserves a cluster's quota at once, and refuses one that scales by itself.
        **({} if options.queue else _autoscaling(options)),
    }
    if options.redis_address is not None:
        spec["gcsFaultToleranceOptions"] = _fault_tolerance(options, options.redis_address)
    spec["headGroupSpec"] = {
        # Within the Kubernetes cluster only; no ingress. Look at it with `kubectl port-forward`.
        "serviceType": "ClusterIP",
        "enableIngress": False,
        "rayStartParams": {
            "num-cpus": str(options.head_cpus),
            "object-store-memory": str(_OBJECT_STORE_BYTES),
        },
        "template": finished(head_pod(options), "head"),
    }
    spec["workerGroupSpecs"] = [
        _workers(options, group, finished(worker_pod(options, group), group.name))
        for group in groups(options)
    ]
    spec = patched(options, {"spec": spec}, "RayCluster")["spec"]
    # A group's own timeout would override one that a patch has set for the whole cluster.
    if spec.get("autoscalerOptions", {}).get("idleTimeoutSeconds") == IDLE_SECONDS:
        for workers in spec.get("workerGroupSpecs", ()):
            if seconds := GROUP_IDLE_SECONDS.get(workers["groupName"]):
                workers.setdefault("idleTimeoutSeconds", seconds)
    return spec


def _autoscaling(options: ClusterOptions) -> dict[str, Any]:
    resources = {"limits": {"cpu": "1", "memory": "1Gi"}, "requests": {"cpu": "500m", "memory": "1Gi"}}
    return {
        "enableInTreeAutoscaling": True,
        "autoscalerOptions": {
            "version": "v2",
            "idleTimeoutSeconds": IDLE_SECONDS,
            "resources": with_storage(resources, SMALL_STORAGE) if options.ephemeral_storage else resources,
            "securityContext": _container_security(),
        },
    }


def _workers(options: ClusterOptions, group: Group, template: Manifest) -> dict[str, Any]:
    at_first = group.count if options.queue else 0
    made: dict[str, Any] = {
        "groupName": group.name,
        "replicas": at_first,
        "minReplicas": at_first,
        "maxReplicas": group.count,
        "rayStartParams": {"object-store-memory": str(_OBJECT_STORE_BYTES)},
        "template": template,
    }
    # The autoscaler reads it as well, so it knows what a machine would offer before there is one.
    offered = {name: str(amount) for name, amount in group.resources.items()}
    return made | ({"resources": offered} if offered else {})


def _fault_tolerance(options: ClusterOptions, address: str) -> dict[str, Any]:
    password = {"name": f"{options.name}-redis", "key": "password"}
    return {"redisAddress": address, "redisPassword": {"valueFrom": {"secretKeyRef": password}}}


def ray_object(options: ClusterOptions, kind: str, name: str, spec: dict[str, Any]) -> Manifest:
    """An object of KubeRay's."""
    return kube_object(options, "ray.io/v1", kind, name, spec=spec)


def cron_job(options: ClusterOptions, name: str | None = None, command: str = "refresh") -> list[Manifest]:
    """What it takes, in the order of creation: the RayJob in a ConfigMap, the right to create it, the CronJob.

    A night never overlaps the one before it, and a night that could not start within six hours is left out. Its
    RayJob belongs to its Kubernetes Job, and goes with it.

    Args:
        options: of the cluster that each night gets for itself.
        name: of all the objects; the cluster's with "-refresh" if None.
        command: what is run every night.
    """
    name = name or f"{options.name}-refresh"
    job = ray_object(options, "RayJob", _NAME, job_spec(options, command, at=_SECONDS))
    job["metadata"]["ownerReferences"] = [
        {"apiVersion": "batch/v1", "kind": "Job", "name": _NAME, "uid": _UID, "blockOwnerDeletion": False}
    ]
    text = yaml.safe_dump(job, sort_keys=False, width=110)
    rbac = "rbac.authorization.k8s.io"
    rules = [{"apiGroups": ["ray.io"], "resources": ["rayjobs"], "verbs": ["create", "get"]}]
    account = {"kind": "ServiceAccount", "name": name} | (
        {"namespace": options.namespace} if options.namespace else {}
    )
    role = {"apiGroup": rbac, "kind": "Role", "name": name}
    return [
        kube_object(options, "v1", "ConfigMap", name, data={"rayjob.yaml": text}),
        kube_object(options, "v1", "ServiceAccount", name, automountServiceAccountToken=False),
        kube_object(options, f"{rbac}/v1", "Role", name, rules=rules),
        kube_object(options, f"{rbac}/v1", "RoleBinding", name, roleRef=role, subjects=[account]),
        kube_object(options, "batch/v1", "CronJob", name, spec=_cron_spec(options, name)),
    ]


def _cron_spec(options: ClusterOptions, name: str) -> dict[str, Any]:
    stops = {
        "containerName": "create",
        "operator": "In",
        "values": [_HELD_BACK, _OVER_BUDGET, _CRASHED, _BUSY, _DEADLINE],
    }
    job = {
        # For a pod that was lost, or an API server that did not answer: the next one goes on waiting.
        "backoffLimit": 6,
        "podFailurePolicy": {"rules": [{"action": "FailJob", "onExitCodes": stops}]},
        "ttlSecondsAfterFinished": 7 * 24 * 3600,
        "template": _pod(options, name),
    }
    return {
        "schedule": options.schedule,
        "timeZone": options.time_zone,
        "concurrencyPolicy": "Forbid",
        "startingDeadlineSeconds": _START_WITHIN_SECONDS,
        "successfulJobsHistoryLimit": 3,
        "failedJobsHistoryLimit": 3,
        "suspend": False,
        "jobTemplate": {"metadata": user_metadata(options, labels(options)), "spec": job},
    }


def _pod(options: ClusterOptions, name: str) -> Manifest:
    """The pod that creates the RayJob and waits; it is no part of any cluster."""

    def label(name: str) -> dict[str, Any]:
        return {"fieldRef": {"fieldPath": f"metadata.labels['batch.kubernetes.io/{name}']"}}

    container = {
        "name": "create",
        "command": ["/bin/sh", "-c", _SCRIPT],
        "env": [
            {"name": "JOB_NAME", "valueFrom": label("job-name")},
            {"name": "JOB_UID", "valueFrom": label("controller-uid")},
            {"name": "HOME", "value": "/tmp"},  # where kubectl keeps what it has asked
        ],
        "terminationMessagePolicy": "FallbackToLogsOnError",  # the result is then in the pod's status
        "volumeMounts": [{"name": "job", "mountPath": _FOLDER, "readOnly": True}],
    }
    pod = submitter_pod(options, container)
    pod["spec"] |= {"serviceAccountName": name, "automountServiceAccountToken": True}
    pod["spec"]["volumes"] = [{"name": "job", "configMap": {"name": name}}]
    pod["spec"]["containers"][0]["image"] = options.kubectl_image
    return customized_pod(options, pod, "creator")


def scheduled_manifest(schedule: Schedule, format: str, options: ClusterOptions) -> dict[str, str]:
    """The manifest.

    Raises:
        ConfigError: the name is too long for the objects made from it, or no name for them.
    """
    if len(schedule.name) > _LONGEST_NAME:
        raise ConfigError(
            f"'{schedule.name}' is too long a name for Kubernetes: at most {_LONGEST_NAME} characters."
        )
    if not schedule.name[0].isalpha():
        raise ConfigError(f"'{schedule.name}' is not a valid RayJob name: it must begin with a letter.")
    if format == "cronjob":
        made = cron_job(options, schedule.name, schedule.command)
        made[-1]["spec"]["startingDeadlineSeconds"] = _deadline(schedule)
    else:
        made = [ray_cron_job(options, schedule.name, schedule.command)]
    made[-1]["spec"]["suspend"] = schedule.paused
    note = _NOTES[format].format(name=schedule.name, cluster=options.name, deadline=_deadline(schedule))
    return {f"{format}.yaml": note + yaml.safe_dump_all(made, sort_keys=False, width=110)}


def _deadline(schedule: Schedule) -> int:
    """Until the next time: by then that one is run in its place. In seconds."""
    if schedule.missed == "skip":
        return _SKIP_SECONDS
    times = [schedule.cursor]
    for _ in range(8):
        times.append(schedule.times.after(times[-1]))
    longest = max(later - earlier for earlier, later in pairwise(times[1:]))
    return int(max(longest, timedelta(seconds=_SKIP_SECONDS)).total_seconds())


def labels(options: ClusterOptions, role: str | None = None) -> dict[str, str]:
    """Labels of everything that belongs to a cluster, and of one role in it."""
    # Keys of our own: the operator sets the well-known ones on pods, and selects by them.
    return {"rayflow-cluster": options.name} | ({"rayflow-role": role} if role else {})


def names(options: ClusterOptions) -> dict[str, str]:
    """Names of the objects that the pods refer to."""
    return {"volume": f"{options.name}-shared", "compute": f"{options.name}-compute"}


def job_line(options: ClusterOptions, command: str | None = None, at: str | None = None) -> str:
    """What a job runs on the cluster, as a line of shell in the project's folder, where paths in configurations start.

    A refresh is for the day of its schedule's latest time: up to `at`, a word for seconds since 1970, or up to now.
    """
    command = command or options.command
    directory, config = job_location(options, _config_of(options, command))
    model = [] if options.model is None else ["--set", f"model={options.model}"]
    program, settings = ["env", "-C", directory, "rayflow"], ["--set", f"@{COMPUTE}", *model]
    if command == "refresh" and options.catch_up:
        return f"{catch_up_line(config, options.schedule, options.time_zone, program, at)} {shlex.join(settings)}"
    line = shlex.join([*program, command, config, *settings])
    day = scheduled_day(options.schedule, options.time_zone, at=at)
    return f"{line} --date {day}" if command == "refresh" else line


def _config_of(options: ClusterOptions, command: str) -> str:
    return options.refresh_config if command == "refresh" else options.config


def head_pod(options: ClusterOptions) -> Manifest:
    """The head: the driver of every job, and the light tasks. It holds no GPU."""
    container = _container(options, "ray-head", options.head_image or options.image)
    container["ports"] = [
        {"name": "gcs-server", "containerPort": 6379},
        {"name": "dashboard", "containerPort": 8265},
        {"name": "client", "containerPort": 10001},
    ]
    # As many CPUs again as Ray may give to tasks: the driver, the job server and the scheduler need their own.
    size = {"cpu": str(2 * options.head_cpus), "memory": f"{options.head_memory}Gi"}
    is_sized = "head_ephemeral_storage" in options.model_fields_set
    disk = _ephemeral(options, options.head_ephemeral_storage if is_sized else _HEAD_STORAGE)
    container["resources"] = {"limits": size, "requests": size | disk}
    return _template(options, "head", container)


def worker_pod(options: ClusterOptions, group: Group) -> Manifest:
    """A worker: one machine of a group."""
    container = _container(options, "ray-worker", options.image)
    size = {"cpu": str(group.cpus), "memory": f"{group.memory}Gi", "nvidia.com/gpu": str(group.gpus)}
    if group.trains:
        size |= {name: str(amount) for name, amount in options.rdma.items()}
    container["resources"] = {"limits": size, "requests": size | _ephemeral(options, options.local_storage)}
    container["env"] += [{"name": name, "value": folder} for name, folder in CACHES.items()]
    template = _template(options, group.name, container)
    # The autoscaler counts on a pod that ends staying ended; without one, the operator replaces it.
    template["spec"] |= {"restartPolicy": "Never", "automountServiceAccountToken": False}
    tainted = ["nvidia.com/gpu", *((label for _, label, _ in _CLOUDS) if group.spot else ())]
    template["spec"]["tolerations"] = [
        {"key": key, "operator": "Exists", "effect": "NoSchedule"} for key in tainted
    ]
    if options.node_selector:
        template["spec"]["nodeSelector"] = dict(options.node_selector)
    if terms := _terms(options, group):
        template["spec"]["affinity"] = {
            "nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": terms}}
        }
    return template


def _ephemeral(options: ClusterOptions, size: str) -> dict[str, str]:
    """With a bucket the shared directory is an emptyDir. A request only: a pod is evicted when it exceeds a limit."""
    return {"ephemeral-storage": size} if options.runs_dir else {}


def _terms(options: ClusterOptions, group: Group) -> list[Manifest]:
    """What a machine's labels must say, in the words of any one cloud; nothing where any machine will do."""
    terms: list[Manifest] = []
    for kind, priority, spot in _CLOUDS:
        wanted = {} if options.gpu_type is None else {kind: find_gpu(options.gpu_type).labelled(kind)}
        if group.spot:
            wanted[priority] = [spot]
        term = {
            "matchExpressions": [
                {"key": key, "operator": "In", "values": values} for key, values in wanted.items()
            ]
        }
        if wanted and all(wanted.values()) and term not in terms:
            terms.append(term)
    return terms


def submitter_pod(options: ClusterOptions, container: Manifest) -> Manifest:
    """A pod that submits a job and waits for it; `container` says what it runs."""
    common = {
        "image": options.head_image or options.image,
        "securityContext": _container_security(),
        "resources": {
            "limits": {"cpu": "1", "memory": "2Gi"},
            "requests": {"cpu": "200m", "memory": "512Mi"},
        },
    }
    spec = {
        "restartPolicy": "Never",
        "automountServiceAccountToken": False,
        "securityContext": _pod_security(),
        "containers": [container | common],
    }
    return {"metadata": {"labels": labels(options, "submitter")}, "spec": spec}


def _container(options: ClusterOptions, name: str, image: str) -> Manifest:
    return {
        "name": name,
        "image": image,
        "env": [
            {"name": "HF_HOME", "value": f"{SHARED}/huggingface"},
            {"name": "RAY_USAGE_STATS_ENABLED", "value": "0"},
            *({"name": name, "value": value} for name, value in bucket_variables(options).items()),
        ],
        "envFrom": [{"secretRef": {"name": options.env_secret, "optional": True}}],
        "securityContext": _container_security(),
        "volumeMounts": [
            {"name": "shared", "mountPath": SHARED},
            {"name": "compute", "mountPath": COMPUTE.rpartition("/")[0], "readOnly": True},
            {"name": "shm", "mountPath": "/dev/shm"},
        ],
    }


def bucket_variables(options: ClusterOptions) -> dict[str, str]:
    """What machines need in their environment to use buckets, but for keys."""
    copies = {"XDG_CACHE_HOME": f"{SHARED}/cache"} if options.runs_dir else {}
    return copies | ({INSTANCE: "1"} if options.instance_credentials else {})


def _template(options: ClusterOptions, role: str, container: Manifest) -> Manifest:
    claim = {"persistentVolumeClaim": {"claimName": names(options)["volume"]}}
    spec = {
        **({"serviceAccountName": options.service_account} if options.service_account else {}),
        "terminationGracePeriodSeconds": _GRACE_SECONDS,
        "securityContext": _pod_security(),
        "containers": [container],
        "volumes": [
            {"name": "shared", **({"emptyDir": {}} if options.runs_dir else claim)},
            {"name": "compute", "configMap": {"name": names(options)["compute"]}},
            # Memory that processes share: NCCL, vLLM's workers, Ray's objects. Kubernetes gives 64 MiB.
            {"name": "shm", "emptyDir": {"medium": "Memory", "sizeLimit": "16Gi"}},
        ],
    }
    return {"metadata": {"labels": options.pod_labels | labels(options, role)}, "spec": spec}


def _pod_security() -> Manifest:
    return {
        "runAsNonRoot": True,
        "runAsUser": USER,
        "runAsGroup": USER,
        "fsGroup": USER,
        # A large shared volume is not walked through at every start.
        "fsGroupChangePolicy": "OnRootMismatch",
        "seccompProfile": {"type": "RuntimeDefault"},
    }


def _container_security() -> Manifest:
    return {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}}


def volume_claim(options: ClusterOptions) -> Manifest:
    """The storage that every machine sees: runs, checkpoints, model weights."""
    spec: dict[str, Any] = {
        "accessModes": ["ReadWriteMany"],
        "resources": {"requests": {"storage": options.storage}},
    }
    if options.storage_class is not None:
        spec["storageClassName"] = options.storage_class
    return kube_object(options, "v1", "PersistentVolumeClaim", names(options)["volume"], spec=spec)


def config_map(options: ClusterOptions, compute: str) -> Manifest:
    """The rendered settings of a run, as the pods read them."""
    return kube_object(options, "v1", "ConfigMap", names(options)["compute"], data={"compute.yaml": compute})


def job_files(options: ClusterOptions) -> Manifest:
    """The user's configuration and code, as the pods read them."""
    return kube_object(options, "v1", "ConfigMap", config_map_name(options), **config_map_content(options))


def network_policy(options: ClusterOptions) -> Manifest:
    """Only the cluster's own pods and the KubeRay operator reach its ports, and Prometheus those with metrics where
    its namespace is named; the way out stays open.
    """
    operator = {
        "namespaceSelector": {},
        "podSelector": {"matchLabels": {"app.kubernetes.io/component": "kuberay-operator"}},
    }
    spec: dict[str, Any] = {
        "podSelector": {"matchLabels": labels(options)},
        "policyTypes": ["Ingress"],
        "ingress": [
            {"from": [{"podSelector": {"matchLabels": labels(options)}}]},
            {"from": [operator], "ports": [{"protocol": "TCP", "port": 8265}]},
        ],
    }
    if options.metrics_namespace is not None:
        match = {"matchLabels": {"kubernetes.io/metadata.name": options.metrics_namespace}}
        ports = [{"protocol": "TCP", "port": port} for port in _METRICS_PORTS]
        spec["ingress"].append({"from": [{"namespaceSelector": match}], "ports": ports})
    return kube_object(options, "networking.k8s.io/v1", "NetworkPolicy", options.name, spec=spec)


def kube_object(options: ClusterOptions, version: str, kind: str, name: str, **content: Any) -> Manifest:
    """A finished object: with its name, labels and content, and the user's settings and patches."""
    metadata = {"name": name, "labels": labels(options)}
    return customized_object(options, {"apiVersion": version, "kind": kind, "metadata": metadata, **content})
