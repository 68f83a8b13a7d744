"""Rendered manifests against a real kube-apiserver on loopback, with KubeRay's definitions. No operator runs."""

import os
import shutil
import subprocess
import time
from contextlib import ExitStack

import pytest
import yaml
from typer.testing import CliRunner

from rayflow.cli.app import app
from tests.cluster.head import _free_ports
from tests.cluster.schemas import ROOT, schema_folder
from tests.public_data import missing

pytestmark = pytest.mark.long


@pytest.fixture(scope="module")
def kubectl(tmp_path_factory):
    programs = {
        name: shutil.which(name, path=os.environ.get("RAYFLOW_KUBERNETES_BIN", ""))
        for name in ("etcd", "kube-apiserver", "kubectl")
    }
    if not all(programs.values()):
        missing("RAYFLOW_KUBERNETES_BIN names no directory with etcd, kube-apiserver and kubectl")
    definitions, home = schema_folder(), tmp_path_factory.mktemp("kubernetes")
    client, peer, port = _free_ports(3)
    store = f"http://127.0.0.1:{client}"
    (home / "tokens").write_text("admin,admin,1,system:masters\n")
    subprocess.run(["openssl", "genrsa", "-out", home / "key"], check=True, capture_output=True)
    servers = {
        "etcd": {
            "listen-client-urls": store,
            "advertise-client-urls": store,
            "listen-peer-urls": f"http://127.0.0.1:{peer}",
            "unsafe-no-fsync": "true",
        },
        "kube-apiserver": {
            "etcd-servers": store,
            "bind-address": "127.0.0.1",
            "advertise-address": "127.0.0.1",
            "secure-port": port,
            "cert-dir": ".",
            "token-auth-file": "tokens",
            "authorization-mode": "RBAC",
            "endpoint-reconciler-type": "none",
            "service-account-issuer": "https://127.0.0.1",
            "service-account-key-file": "key",
            "service-account-signing-key-file": "key",
        },
    }
    own = {"cwd": home, "env": {"HOME": str(home)}}

    def call(*arguments, token="admin", text=None, check=True):
        server = [
            f"--server=https://127.0.0.1:{port}",
            "--certificate-authority=apiserver.crt",
            f"--token={token}",
        ]
        done = subprocess.run(
            [programs["kubectl"], *server, *arguments], input=text, text=True, capture_output=True, **own
        )
        assert not (check and done.returncode), done.stderr
        return done

    with ExitStack() as stack:
        log = stack.enter_context((home / "log").open("w"))
        for name, flags in servers.items():
            command = [programs[name], *(f"--{key}={value}" for key, value in flags.items())]
            stack.callback(stack.enter_context(subprocess.Popen(command, stdout=log, stderr=log, **own)).kill)
        deadline = time.monotonic() + 180
        while call("get", "--raw=/readyz", check=False).returncode:
            assert time.monotonic() < deadline, (home / "log").read_text()[-2000:]
            time.sleep(1)
        call("create", "-f", definitions)
        while call("wait", "--for=condition=Established", "crd", "--all", check=False).returncode:
            assert time.monotonic() < deadline  # it fails at once on a definition without a status
        yield call


VARIANTS = {
    "l4": ["--gpus=8", "--gpu-type=L4", "--refresh-config=night.yaml"],
    "bucket": ["--gpus-sampling=16", "--gpus-train=8", "--set=spot=true", "--set=runs_dir=s3://bucket/runs"],
}


@pytest.mark.parametrize("namespace", ["shipped", *VARIANTS])
def test_every_manifest_is_accepted_and_the_nightly_account_can_start_its_job(
    namespace, kubectl, tmp_path, monkeypatch
):
    directory = ROOT / "cluster/manifests"
    if namespace in VARIANTS:
        monkeypatch.chdir(tmp_path)
        (tmp_path / "night.yaml").write_text("extends: jobs/configs/refresh.yaml\nmodel: /shared/model\n")
        done = CliRunner().invoke(app, ["cluster", "render", "--for=kubernetes", *VARIANTS[namespace]])
        assert done.exit_code == 0, done.output
        directory = tmp_path / "cluster-manifests"
    documents = (each for path in directory.glob("*.yaml") for each in yaml.safe_load_all(path.read_text()))
    objects = [each for each in documents if "apiVersion" in each]
    assert {"RayCluster", "RayJob", "RayCronJob", "CronJob", "NetworkPolicy"} <= {
        each["kind"] for each in objects
    }
    inside = f"--namespace={namespace}"
    strictly = [inside, "--validate=strict", "--filename=-"]
    kubectl("create", "namespace", namespace)
    kubectl("apply", *strictly, text=yaml.safe_dump_all(objects))

    # Kubernetes checks a pod's own rules only when the operator creates the pod.
    (cluster,) = (each["spec"] for each in objects if each["kind"] == "RayCluster")
    for i, group in enumerate([cluster["headGroupSpec"], *cluster["workerGroupSpecs"]]):
        pod = {
            "apiVersion": "v1",
            "kind": "PodTemplate",
            "metadata": {"name": f"pod-{i}"},
            "template": group["template"],
        }
        kubectl("create", *strictly, text=yaml.safe_dump(pod))

    (cron,) = (
        each["spec"]["jobTemplate"]["spec"]["template"]["spec"]
        for each in objects
        if each["kind"] == "CronJob"
    )
    (night,) = (each["data"]["rayjob.yaml"] for each in objects if "rayjob.yaml" in each.get("data", {}))
    token = kubectl("create", "token", cron["serviceAccountName"], inside).stdout
    for word, value in {"NAME": "night-1", "UID": "uid-1", "SECONDS": "1795140000"}.items():
        night = night.replace(f"{word}-OF-THE-NIGHT", value)
    name = kubectl("create", *strictly, "--output=name", token=token, text=night).stdout.strip()
    assert "1795140000" in kubectl("get", name, inside, "--output=yaml", token=token).stdout
    assert "Forbidden" in kubectl("get", "secrets", inside, token=token, check=False).stderr
    misspelt = night.replace("entrypoint:", "entrypont:")
    assert "unknown field" in kubectl("create", *strictly, text=misspelt, check=False).stderr
