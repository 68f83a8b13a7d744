"""What a shared Kubernetes cluster requires reaches every object and pod, and the schemas allow the result."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import yaml
from typer.testing import CliRunner

from rayflow.cli.app import app
from rayflow.cluster.customize import merged
from rayflow.cluster.kubernetes import ray_cron_job
from rayflow.cluster.sizing import ClusterOptions
from rayflow.config.load import load_options
from rayflow.errors import ConfigError
from tests.cluster.schemas import ROOT, check
from tests.cluster.test_manifests import night, rendered

EXAMPLES = ROOT / "cluster" / "examples"


def options(*settings: str) -> ClusterOptions:
    return load_options({"gpus_sampling": 16, "gpus_train": 8}, list(settings), ClusterOptions, "The cluster")


def render(output: Path, *arguments: object) -> Any:
    words = [
        "cluster",
        "render",
        "--gpus-sampling",
        "16",
        "--gpus-train",
        "8",
        "--output",
        output,
        *arguments,
    ]
    return CliRunner().invoke(app, list(map(str, words)), catch_exceptions=False)


@pytest.fixture(scope="module")
def objects(tmp_path_factory: pytest.TempPathFactory) -> list[dict[str, Any]]:
    """Everything that the examples' settings and patches render, with the RayJob that a night creates."""
    output = tmp_path_factory.mktemp("shared")
    settings = ("--set", f"@{EXAMPLES / 'shared-cluster.yaml'}", "--set", "model=fake")
    assert (
        render(output, *settings, "--patch", EXAMPLES / "patches.yaml", "--for", "kubernetes").exit_code == 0
    )
    files = {path.stem: list(yaml.safe_load_all(path.read_text())) for path in output.iterdir()}
    assert "raycronjob" not in files  # its RayJobs would bypass the queue
    del files["compute"]
    return [*(each for found in files.values() for each in found), night(files["cronjob"])]


def pods(data: Any) -> Iterator[dict[str, Any]]:
    if isinstance(data, dict) and "containers" in data.get("spec", {}):
        yield data
    elif isinstance(data, dict | list):
        for inner in data.values() if isinstance(data, dict) else data:
            yield from pods(inner)


def test_the_schemas_of_kubernetes_and_kuberay_allow_everything(objects: list) -> None:
    assert {"PodMonitor", "PrometheusRule", "CronJob", "RayJob"} <= {each["kind"] for each in objects}
    check([each for each in objects if not each["apiVersion"].startswith("monitoring.coreos.com/")])


def test_every_object_has_the_namespace_labels_and_annotations(objects: list) -> None:
    for each in objects:
        metadata = each["metadata"]
        assert metadata["namespace"] == "ml-team" and metadata["labels"]["cost-center"] == "4711"
        assert metadata["annotations"] == {"sidecar.istio.io/inject": "false"}
    (binding,) = [each for each in objects if each["kind"] == "RoleBinding"]
    assert binding["subjects"][0]["namespace"] == "ml-team"


def test_every_pod_can_pull_its_image_is_tolerated_and_has_a_disk_quota(objects: list) -> None:
    found = list(pods(objects))
    assert len(found) == 3 + 4 + 4 + 1
    for pod in found:
        spec, role = pod["spec"], pod["metadata"]["labels"]["rayflow-role"]
        assert pod["metadata"]["labels"]["team"] == "alignment" and pod["metadata"]["annotations"]
        assert spec["imagePullSecrets"] == [{"name": "registry-login"}]
        assert spec["priorityClassName"] == "batch-low"
        assert {"key": "dedicated", "operator": "Equal", "value": "ml", "effect": "NoSchedule"} in spec[
            "tolerations"
        ]
        (container,) = spec["containers"]
        size = {"head": "20Gi", "submitter": "1Gi"}.get(role, "200Gi")
        assert [each["ephemeral-storage"] for each in container["resources"].values()] == [size, size]
        token = {"name": "HF_TOKEN", "valueFrom": {"secretKeyRef": {"name": "huggingface", "key": "token"}}}
        assert (token in container.get("env", [])) == (role != "submitter")
        is_worker = role in ("sampler", "trainer")
        assert ("nvidia.com/gpu" in {each["key"] for each in spec["tolerations"]}) == is_worker
        assert ("runtimeClassName" in spec) == is_worker
        mounts = {each["mountPath"] for each in container.get("volumeMounts", [])}
        assert ({"/shared", "/datasets"} <= mounts) == is_worker


def test_kueue_gets_clusters_of_a_fixed_size_and_only_those(objects: list) -> None:
    """Its webhook refuses autoscaling; and a queued pod that only waits for a queued RayJob could block it."""
    for each in objects:
        labels, is_ray = each["metadata"]["labels"], each["kind"] in ("RayJob", "RayCluster")
        assert labels.get("kueue.x-k8s.io/queue-name") == ("ml-team" if is_ray else None)
        if is_ray:
            cluster = each["spec"].get("rayClusterSpec", each["spec"])
            assert labels["kueue.x-k8s.io/priority-class"] == "nightly"
            assert not {"enableInTreeAutoscaling", "autoscalerOptions"} & cluster.keys()
            assert [(group["replicas"], group["maxReplicas"]) for group in cluster["workerGroupSpecs"]] == [
                (2, 2),
                (1, 1),
            ]
        if each["kind"] == "RayJob":
            assert (
                each["spec"]["activeDeadlineSeconds"] == 6 * 3600
                and each["spec"]["ttlSecondsAfterFinished"] <= 60
            )
    with pytest.raises(ConfigError, match="bypass the queue"):
        ray_cron_job(options("queue=q"))


def test_the_pod_monitor_selects_the_ray_pods(objects: list) -> None:
    (monitor,) = [each for each in objects if each["kind"] == "PodMonitor"]
    wanted = monitor["spec"]["selector"]["matchLabels"].items() - {
        ("ray.io/is-ray-node", "yes")
    }  # KubeRay's own
    assert wanted and all(wanted <= pod["metadata"]["labels"].items() for pod in pods(objects))


def test_the_alert_rules_cover_jobs_and_nights(objects: list) -> None:
    (made,) = [each for each in objects if each["kind"] == "PrometheusRule"]
    jobs, nights = (group["rules"] for group in made["spec"]["groups"])
    assert jobs and all('namespace="ml-team"' in rule["expr"] for rule in jobs)
    assert "RayflowNightHeldBack" in {rule["alert"] for rule in nights}


def test_a_patch_for_a_kind_reaches_it_wherever_it_is_nested() -> None:
    cluster = "{target: {kind: RayCluster}, patch: {spec: {workerGroupSpecs: [{groupName: trainer, minReplicas: 1}]}}}"
    job = "{target: {kind: RayJob}, patch: {spec: {backoffLimit: 5}}}"
    up = "{target: {kind: RayUp}, patch: {idle_timeout_minutes: 30}}"
    files = rendered(options(f"patches=[{cluster}, {job}, {up}]", "ephemeral_storage=50Gi", "env.A=x y"))
    jobs = (
        files["rayjob"]["spec"],
        night(files["cronjob"])["spec"],
        files["raycronjob"]["spec"]["jobTemplate"],
    )
    assert [spec["backoffLimit"] for spec in jobs] == [5, 5, 5]
    for spec in (files["raycluster"]["spec"], *(each["rayClusterSpec"] for each in jobs)):
        assert [group["minReplicas"] for group in spec["workerGroupSpecs"]] == [0, 1]
        assert spec["autoscalerOptions"]["resources"]["limits"]["ephemeral-storage"] == "1Gi"
    assert files["ray-up"]["idle_timeout_minutes"] == 30
    assert "--env 'A=x y'" in files["ray-up"]["docker"]["run_options"]


@pytest.mark.parametrize(("minutes", "expected"), [(None, [60, 60, 300]), (30, [1800] * 3)])
def test_only_trainers_idle_for_long_unless_a_patch_sets_the_timeout(minutes, expected):
    patches = (
        "patches=[{target: {kind: RayCluster}, patch: {spec: {autoscalerOptions: {idleTimeoutSeconds: 1800}}}},"
        "{target: {kind: RayUp}, patch: {idle_timeout_minutes: 30}}]"
    )
    files = rendered(options("gpus_reward=4", *([patches] if minutes else [])))
    spec, up = files["rayjob"]["spec"]["rayClusterSpec"], files["ray-up"]
    default = spec["autoscalerOptions"]["idleTimeoutSeconds"]
    assert [group.get("idleTimeoutSeconds", default) for group in spec["workerGroupSpecs"]] == expected
    _, *node_types = up["available_node_types"].values()
    assert [each.get("idle_timeout_s", 60 * up["idle_timeout_minutes"]) for each in node_types] == expected


def test_patches_merge_by_name_delete_and_replace() -> None:
    base = {"a": 1, "b": {"c": 2}, "env": [{"name": "X", "value": "1"}, {"name": "Y"}], "tolerations": [1]}
    env = [{"name": "X", "value": "2"}, {"name": "Y", "$patch": "delete"}, {"name": "Z"}]
    assert merged(base, {"a": None, "b": {"d": 3}, "env": env, "tolerations": [2]}) == {
        "b": {"c": 2, "d": 3},
        "env": [{"name": "X", "value": "2"}, {"name": "Z"}],
        "tolerations": [2],
    }
    assert base["env"][0]["value"] == "1"


@pytest.mark.parametrize(
    ("text", "said"),
    [
        (
            "target: {kind: Pod}\npatch: {spec: {containers: [{name: ray-wroker, tty: true}]}}",
            "no container 'ray-wroker'",
        ),
        (
            "target: {kind: RayCluster}\npatch: {spec: {workerGroupSpecs: [{groupName: x}]}}",
            "sampler, trainer",
        ),
        ("target: {kind: Pod}\npatch: {spec: {volumes: [{emptyDir: {}}]}}", "needs 'name'"),
        ("target: {kind: Rayjob}\npatch: {}", "target.kind"),
        ("spec: {suspend: true}", "A patch has the form"),
        ("a: [", "not valid YAML"),
    ],
)
def test_a_patch_that_would_do_nothing_is_refused(text: str, said: str, tmp_path: Path) -> None:
    (tmp_path / "patch.yaml").write_text(text)
    with pytest.raises(ConfigError, match=said):
        render(tmp_path / "out", "--patch", tmp_path / "patch.yaml", "--set", "model=fake")
    assert not (tmp_path / "out").exists()


@pytest.mark.parametrize(
    ("setting", "said"),
    [
        ("namespace=ML_Team", "must be a namespace"),
        ("labels.owner=a@example.com", "a label's value"),
        ("labels.rayflow-cluster=x", "rayflow's own"),
        ("labels={kueue.x-k8s.io/queue-name: q}", "set queue"),
        ("queue_priority_class=high", "set queue too"),
        ("tolerations=gpu:NoShedule", "NoSchedule"),
        ("deadline=six hours", "such as 90m"),
        ("deadline=6", "60"),
        ("ephemeral_storage=200", "with a unit"),
        ("env.HF_TOKEN=planted-1234567", "secret_env.HF_TOKEN"),
        ("env.HOOK=https://hooks.slack.com/services/planted-1234567", "secret_env.HOOK"),
        ("secret_env.HF_TOKEN=hf_Planted", "SECRET/KEY"),
    ],
)
def test_what_the_api_server_would_refuse_is_refused_here(setting: str, said: str) -> None:
    with pytest.raises(ConfigError, match=said) as caught:
        options(setting)
    assert "planted-1234567" not in str(caught.value)


def test_one_platform_is_not_held_up_by_another(tmp_path: Path) -> None:
    too_large_for_aws = ("--set", "cpus_per_gpu=100", "--set", "model=fake")
    with pytest.raises(ConfigError, match="No AWS instance type"):
        render(tmp_path, *too_large_for_aws)
    assert render(tmp_path, *too_large_for_aws, "--for", "slurm").exit_code == 0
    assert [path.name for path in tmp_path.iterdir()] == ["slurm.sbatch"]
