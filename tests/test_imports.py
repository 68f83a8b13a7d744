"""The shape of the package, read from its imports: who may know whom, and what stays light."""

from __future__ import annotations

import ast
import re
import subprocess
import sys
from collections.abc import Iterator
from functools import cache
from graphlib import CycleError, TopologicalSorter
from itertools import takewhile
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[1] / "rayflow"
PLUG_INS = {"engines", "rewards", "selection", "pairing", "losses", "judges", "sources", "tracking"}
# The rooms from the lowest to the highest: each imports from those below it only.
LAYERS: tuple[set[str], ...] = (
    {"redaction", "installation"},
    {"errors"},
    {"migrate.settings"},
    {"core"},
    {"runtime"},
    {"storage"},
    {"notifications"},
    {"models"},
    {"demo_model", "demo_orders", "demo_tickets"},
    {"endpoints"},
    {"engines"},
    {"environments"},
    {"judges"},
    {"rewards"},
    PLUG_INS - {"engines", "judges", "rewards"},
    {"training"},
    {"evaluation"},
    {"config"},
    {"migrate"},
    {"schedule"},
    {"pipeline"},
    {"plans", "rounds", "results"},
    {"quickstart", "starts"},
    {"report"},
    {"workflows"},
    {"human", "publish"},
    {"terminal"},
    {"api"},
    {"viewer"},
    {"study"},
    {"cluster"},
    {"submission"},
    {"cli"},
)
# A heavy framework is imported in one place, so that everything else works without it.
ONLY_IN = {
    "ray": ["pipeline/runners/ray", "cluster/job_server.py", "cluster/submit.py"],
    "vllm": [
        "engines/vllm.py",
        "rewards/classifier/vllm_scorer.py",
        "models/vllm/compile_cache.py",
        "models/vllm/cpu_lora.py",
        "models/vllm/cpu_worker.py",
        "models/vllm/executor.py",
        "models/vllm/reload.py",
        "models/vllm/scheduler.py",
        "models/vllm/standby.py",
    ],
    "deepspeed": ["training/backends/deepspeed.py"],
    "mlflow": ["tracking/mlflow.py"],
    "wandb": ["tracking/wandb.py"],
    "trackio": ["tracking/trackio.py"],
    "tensorboardX": ["tracking/tensorboard.py"],
    "deltalake": ["workflows/refresh/table/delta.py", "sources/files/delta.py"],
    "obstore": [
        "storage/bucket/client.py",
        "storage/bucket/credentials.py",
        "storage/bucket/google_federation.py",
    ],
    "duckdb": ["viewer/query.py"],
    "datasketch": ["sources/dedup.py"],
}
# The rooms that talk to the user. All others emit events (`core.events`) or return findings.
MAY_PRINT = {
    "cli",
    "api",
    "terminal",
    "viewer",
    "cluster",
    "submission",
    "schedule",
    "notifications",
    "demo_orders",
    "demo_tickets",
}
# The only way from a worker to the terminal, which has no listeners there; and a program that answers on its output.
STANDARD_STREAMS = ["runtime/sandbox/probe.py", "runtime/stderr.py", "runtime/waiting.py"]
# Manifests are text: they know what a cluster is made from, not what runs on it.
MANIFESTS = (
    "cluster/sizing.py",
    "cluster/kubernetes.py",
    "cluster/ray_up.py",
    "cluster/slurm.py",
    "cluster/render.py",
)
LOADED_LATE = (
    *(
        f"rayflow.pipeline.runners.ray.{name}"
        for name in (
            "runner",
            "stream",
            "train",
            "checkpoints",
            "nodes",
            "restarts",
            "monitor",
            "heartbeat",
            "lost_nodes",
            "persistent_pools",
            "pool_worker",
            "loopback",
            "torch_backend",
        )
    ),
    "rayflow.models.attention.",
    "rayflow.models.fused_operations",
    "rayflow.models.packed_weights",
    "rayflow.models.vllm.compile_cache",
    "rayflow.models.vllm.cpu_lora",
    "rayflow.models.vllm.cpu_worker",
    "rayflow.models.vllm.executor",
    "rayflow.models.vllm.scheduler",
)
HEAVY = ("ray", "torch", "vllm", "deepspeed", "transformers", "deltalake", "datasketch", "duckdb")


def imports(tree: ast.AST) -> Iterator[str]:
    """Full names of all modules imported anywhere in the tree, functions and TYPE_CHECKING blocks included."""
    for node in ast.walk(tree):
        if isinstance(node, ast.Import):
            yield from (alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            assert node.level == 0, "imports are absolute"
            yield node.module
            yield from (f"{node.module}.{alias.name}" for alias in node.names)
        elif isinstance(node, ast.Call) and ast.unparse(node.func).endswith("import_module"):
            yield from (a.value for a in node.args if isinstance(a, ast.Constant))


@cache
def imports_of(path: str) -> set[str]:
    return set(imports(ast.parse((ROOT / path).read_text(encoding="utf-8"), path)))


SOURCES = [path.relative_to(ROOT).as_posix() for path in sorted(ROOT.rglob("*.py"))]
MODULES = {
    "rayflow." + path.removesuffix(".py").removesuffix("/__init__").replace("/", "."): path
    for path in SOURCES
}


def room(name: str) -> str:
    """The room of a source file: the folder or the file right in the package.

    One file of `migrate` is a room of its own: every block of settings reads its tables.
    """
    parts = name.removesuffix(".py").split("/")
    return "migrate.settings" if parts[:2] == ["migrate", "settings"] else parts[0]


def known(path: str) -> set[str]:
    """What a file imports of the package: at its top, inside functions, or for typing."""
    names = imports_of(path)
    return {name for name in names if name.startswith("rayflow.") and name != "rayflow.__version__"}


def test_there_is_something_to_look_at():
    assert len(SOURCES) > 30
    assert "rayflow.core.options" in known("selection/base.py")


def test_every_room_has_its_place():
    """A new folder or file right in the package needs a line in LAYERS."""
    rooms = {room(path) for path in SOURCES} - {"__init__", "__main__"}
    assert rooms == set().union(*LAYERS)


@pytest.mark.parametrize("number", range(len(LAYERS)), ids=lambda number: "-".join(sorted(LAYERS[number])))
def test_a_room_imports_only_from_below(number):
    above = set().union(*LAYERS[number + 1 :])
    wrong = [
        (path, name)
        for path in SOURCES
        if room(path) in LAYERS[number]
        for name in known(path)
        if room(name.removeprefix("rayflow.").replace(".", "/")) in above
    ]
    assert wrong == []


@pytest.mark.parametrize("family", sorted(PLUG_INS))
def test_a_family_imports_only_the_interface_of_a_lower_family(family):
    lower = set().union(*takewhile(lambda layer: family not in layer, LAYERS))
    interfaces = tuple(f"rayflow.{other}.base" for other in lower & PLUG_INS)
    wrong = [
        (path, name)
        for path in SOURCES
        if room(path) == family
        for name in known(path)
        if name.split(".")[1] in PLUG_INS - {family}
        # `from rayflow.losses import base` names the package first, which alone is no dependence
        and name.count(".") > 1
        and not name.startswith(interfaces)
    ]
    assert wrong == []


def test_no_modules_import_each_other_in_a_circle():
    needs = {name: known(path) & MODULES.keys() - {name} for name, path in MODULES.items()}
    try:
        TopologicalSorter(needs).prepare()
    except CycleError as error:
        pytest.fail(" -> ".join(error.args[1]))


def test_logic_emits_events_and_does_not_print() -> None:
    logic = [path for path in SOURCES if room(path) not in MAY_PRINT]
    assert "pipeline/execute.py" in logic
    # `rich.markup` only escapes text.
    with_console = {
        path
        for path in logic
        if any(name.startswith("rich.") and not name.startswith("rich.markup") for name in imports_of(path))
    }
    assert with_console == set()
    assert [path for path in logic if calls_print(path)] == STANDARD_STREAMS


def calls_print(path: str) -> bool:
    nodes = ast.walk(ast.parse((ROOT / path).read_text(encoding="utf-8")))
    return any(isinstance(node, ast.Name) and node.id == "print" for node in nodes)


def test_the_pipeline_asks_for_no_kind_of_job() -> None:
    asks = re.compile(
        r"isinstance\([^)]*\b(Run|Reward|Evaluate|Generate|Refresh|Study)Config\b|job_kinds import .*kind_of"
    )
    texts = {path: (ROOT / path).read_text(encoding="utf-8") for path in SOURCES}
    assert {room(path) for path, text in texts.items() if asks.search(text)} & {"pipeline", "workflows"} == {
        "workflows"
    }


def test_core_stays_small():
    assert len(modules("core")) <= 15


@pytest.mark.parametrize("package", ONLY_IN)
def test_a_heavy_framework_is_imported_in_its_one_place(package):
    users = [path for path in SOURCES if any(n.split(".")[0] == package for n in imports_of(path))]
    assert users, "nothing imports it: its line in ONLY_IN is of no use, or misspelt"
    assert [path for path in users if not any(path.startswith(place) for place in ONLY_IN[package])] == []


@pytest.mark.parametrize("path", MANIFESTS)
def test_manifests_know_no_configuration(path):
    assert {name.split(".")[1] for name in known(path)} <= {
        "cluster",
        "schedule",
        "core",
        "runtime",
        "storage",
        "errors",
    }


def modules(*rooms: str) -> list[str]:
    return [name for name, path in MODULES.items() if room(path) in rooms]


@pytest.mark.parametrize(
    "rooms",
    [
        ("errors", "core", "runtime", "storage", "models", "config"),
        ("selection", "pairing", "rewards", "sources", "judges", "endpoints", "notifications"),
        ("schedule",),
        ("cluster",),
        ("pipeline", "plans", "rounds", "results", "report", "api"),
        ("workflows", "human", "publish", "viewer", "study", "submission", "cli"),
    ],
    ids="-".join,
)
def test_what_answers_on_the_command_line_loads_nothing_heavy(rooms):
    """In a fresh interpreter: this one has long since loaded torch."""
    assert all(modules(each) for each in rooms)
    light = [name for name in modules(*rooms) if not name.startswith(LOADED_LATE)]
    code = (
        f"import importlib, sys\nfor name in {light!r}: importlib.import_module(name)\n"
        f"print(','.join(name for name in {HEAVY!r} if name in sys.modules))"
    )
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    assert done.stdout.strip() == ""


def test_no_report_decides_and_no_decision_reads_a_report() -> None:
    deciding = {"rayflow.evaluation.verdict.model_verdict", "rayflow.evaluation.limits.check_limits"}
    assert {path.split("/")[0] for path in SOURCES if imports_of(path) & deciding} == {"pipeline", "rounds"}
    readers = (
        "pipeline/verdict/",
        "results/result.py",
        "results/verdict.py",
        "rounds/decisions.py",
        "workflows/refresh/model/gate.py",
    )
    assert all((ROOT / each).exists() for each in readers)
    for path in (path for path in SOURCES if path.startswith(readers)):
        assert "summary.json" not in (ROOT / path).read_text(encoding="utf-8"), path
        assert not any(name.startswith("rayflow.report") for name in imports_of(path)), path
