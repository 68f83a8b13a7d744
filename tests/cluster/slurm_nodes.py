"""Debian's Slurm with two nodes. Each has a network namespace of its own, and the only link is between the two.

Everything runs in one PID namespace, so ending its first process ends the daemons, the jobs and Ray.
"""

import contextlib
import os
import shutil
import subprocess
import sys
import tempfile
import time
from dataclasses import dataclass
from pathlib import Path

import pytest

from rayflow.pipeline.runners.ray.cloud_metadata import write_bootstrap_config
from tests.cluster.head import NO_REPORT

ROOT = Path(__file__).parents[2]
CONFIG = """
ClusterName=test
SlurmctldHost=n1(10.77.0.1)
SlurmUser=root
AuthType=auth/none
CredType=cred/none
AuthInfo=cred_expire=5
ProctrackType=proctrack/linuxproc
TaskPlugin=task/none
MpiDefault=none
SelectType=select/cons_tres
SlurmdParameters=config_overrides
SchedulerParameters=sched_interval=2,batch_sched_delay=0
GresTypes=gpu
KillWait=10
MessageTimeout=60
MinJobAge=3600
MailProg=/bin/true
StateSaveLocation={folder}/state
SlurmdSpoolDir={folder}/spool-%n
SlurmctldPidFile={folder}/slurmctld.pid
SlurmdPidFile={folder}/slurmd-%n.pid
SlurmctldLogFile={folder}/slurmctld.log
SlurmdLogFile={folder}/slurmd-%n.log
NodeName=n1 NodeAddr=10.77.0.1 CPUs=8 RealMemory=8192 Gres=gpu:1
NodeName=n2 NodeAddr=10.77.0.2 CPUs=8 RealMemory=8192 Gres=gpu:1
PartitionName=gpu Nodes=n1,n2 Default=YES State=UP
"""
# The namespaces' names live in a private /run, and /etc/hosts is replaced in this mount namespace alone.
START = """
set -e
mount -t tmpfs none /run
printf '127.0.0.1 localhost\\n10.77.0.1 n1\\n10.77.0.2 n2\\n' > /run/hosts
mount --bind /run/hosts /etc/hosts
hostname n1
ip netns add n2
ip link add one type veth peer name two netns n2
ip address add 10.77.0.1/24 dev one
ip -n n2 address add 10.77.0.2/24 dev two
for link in lo one; do ip link set $link up; done
for link in lo two; do ip -n n2 link set $link up; done
slurmctld -D -c &
slurmd -D -N n1 &
nsenter --net=/run/netns/n2 unshare --uts sh -c 'hostname n2; exec slurmd -D -N n2' &
echo ready > "$1/ready"
wait
"""


@dataclass
class Slurm:
    process: subprocess.Popen
    folder: Path
    env: dict

    def __call__(self, *command, cwd="/"):
        """Run a client's command on the first node."""
        (first,) = Path(f"/proc/{self.process.pid}/task/{self.process.pid}/children").read_text().split()
        inside = ["nsenter", "--target", first, "--net", "--mount", "--uts", "--pid", f"--wd={cwd}"]
        done = subprocess.run(
            [*inside, *map(str, command)], env=self.env, capture_output=True, text=True, timeout=120
        )
        assert done.returncode == 0, done.stderr
        return done.stdout.strip()

    def job(self, number):
        fields = self("scontrol", "--oneliner", "show", "job", number).split()
        return dict(field.split("=", 1) for field in fields if "=" in field)


def wait_for(condition, seconds, explain):
    end = time.monotonic() + seconds
    while not condition():
        assert time.monotonic() < end, explain()
        time.sleep(1)


@contextlib.contextmanager
def two_nodes():
    path = f"{Path(sys.executable).parent}:{os.environ['PATH']}:/usr/sbin:/sbin"
    if not all(shutil.which(each, path=path) for each in ("slurmctld", "slurmd", "sbatch", "ip", "nsenter")):
        pytest.skip("needs Debian's slurmctld, slurmd, slurm-client and iproute2")
    isolated = ["unshare", "--net", "--mount", "--uts", "--pid", "--mount-proc", "--fork", "--kill-child"]
    if subprocess.run([*isolated, "true"], capture_output=True).returncode:
        pytest.skip("needs the right to create namespaces")
    folder = Path(tempfile.mkdtemp(prefix="sl-", dir="/tmp"))  # short, for the paths of Ray's sockets
    (folder / "slurm.conf").write_text(CONFIG.format(folder=folder))
    (folder / "gres.conf").write_text("Name=gpu File=/dev/null\n")
    env = {
        key: value for key, value in os.environ.items() if not key.startswith(("RAY_", "RAYFLOW_", "SLURM"))
    }
    env = {key: value for key, value in env.items() if not key.lower().endswith("_proxy")}
    env |= {"PATH": path, "HOME": str(folder), "PYTHONPATH": str(ROOT), "RAY_TMPDIR": str(folder)}
    write_bootstrap_config(folder)
    env |= {"SLURM_CONF": str(folder / "slurm.conf"), "OMP_NUM_THREADS": "1"} | NO_REPORT
    with (folder / "daemons.log").open("w") as log:
        process = subprocess.Popen(
            [*isolated, "bash", "-c", START, "-", folder], env=env, stdout=log, stderr=log
        )
    try:
        slurm, explain = Slurm(process, folder, env), (folder / "daemons.log").read_text
        wait_for((folder / "ready").exists, 60, explain)
        wait_for(lambda: slurm("sinfo", "--noheader", "--format=%t %D") == "idle 2", 120, explain)
        yield slurm
    finally:
        process.kill()
        process.wait()
        shutil.rmtree(folder, ignore_errors=True)
