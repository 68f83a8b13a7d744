"""The estimate that keeps an engine loaded, against the measured peaks of the demo."""

import pytest

from rayflow.config import load_config, override
from rayflow.pipeline import residency, resident_memory
from rayflow.plans.run import build_run_plan
from rayflow.runtime.gpu_specs import GIB
from tests.readme import ROOT


@pytest.fixture(scope="module")
def demo():
    config = load_config(ROOT / "jobs/configs/demo-rounds.yaml")
    config = override(config, {"sample.engine.kv_cache_gib": 2})
    return config, build_run_plan(config).steps


@pytest.mark.long
@pytest.mark.parametrize(("has_bfloat16", "measured_gib"), [(True, 11.7), (False, 12.0)])
def test_the_demos_estimate_is_within_a_fifth(demo, monkeypatch, has_bfloat16, measured_gib):
    monkeypatch.setattr("rayflow.runtime.hardware.processor_has", lambda _: has_bfloat16)
    estimate = resident_memory.resident_bytes(residency._pools(demo[1]), is_local=False)
    assert estimate / GIB == pytest.approx(measured_gib, rel=0.2)


@pytest.mark.long
@pytest.mark.parametrize(("free_gib", "is_short"), [(8, True), (16, False)])
def test_the_demos_engine_stays_only_where_it_fits(demo, monkeypatch, free_gib, is_short):
    monkeypatch.setattr(residency, "allocatable_bytes", lambda: free_gib * GIB)
    monkeypatch.setattr(residency, "_is_cluster", lambda _: False)
    assert bool(residency._memory_shortage(*demo, is_local=False)) == is_short
