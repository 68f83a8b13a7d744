"""A patch of a private function applies, is undone, and says when it no longer fits."""

import json

import pytest

from rayflow.cluster.job_server import RAY_VERSIONS, check_ray_version
from rayflow.errors import JobError
from rayflow.runtime.patches import patched
from tests.readme import ROOT


def test_a_patch_lasts_for_its_block():
    with patched("json:JSONEncoder.encode", lambda encode: lambda *each: encode(*each) * 2, ""):
        assert json.dumps(1) == "11"
    assert json.dumps(1) == "1"


@pytest.mark.parametrize(
    "target", ["json:JSONEncoder.gone", "json:Gone.encode", "json.gone:JSONEncoder.encode"]
)
def test_a_patch_that_no_longer_fits_warns_with_the_version_and_the_consequence(target, capsys):
    with patched(target, lambda function: function, "Nodes may stay idle."):
        pass
    assert f"json {json.__version__} has no" in (warning := capsys.readouterr().err)
    assert "Nodes may stay idle." in warning


def check_ray_patches():
    """Also called with the newest Ray, by `test_newest_vllm`."""
    import io
    from contextlib import redirect_stdout
    from unittest import mock

    from ray.data._internal import cluster_autoscaler

    from rayflow.config import PoolOptions
    from rayflow.pipeline.runners.ray.autoscaling import without_resource_requests
    from rayflow.pipeline.runners.ray.cloud_metadata import without_metadata_queries

    kind, autoscaler = cluster_autoscaler.RateBasedClusterAutoscaler, mock.Mock()
    with (
        redirect_stdout(io.StringIO()) as warnings,
        without_metadata_queries(),
        without_resource_requests([PoolOptions(resources={"sampler": 1})]),
    ):
        kind._send_resource_request(autoscaler, [{"GPU": 1}])
    assert not warnings.getvalue()
    assert autoscaler._autoscaling_coordinator.request_resources.call_args.kwargs["resources"] == []
    versions = cluster_autoscaler.ClusterAutoscalerVersion
    assert cluster_autoscaler.DEFAULT_CLUSTER_AUTOSCALER_VERSION == versions.RATE_BASED
    senders = [
        name
        for name, method in vars(kind).items()
        if "request_resources" in getattr(getattr(method, "__code__", None), "co_names", ())
    ]
    assert senders == ["_send_resource_request"]


def test_the_patches_of_ray_fit_the_installed_version():
    check_ray_patches()


def test_a_cluster_whose_ray_does_not_fit_is_refused():
    assert f'>=2.{RAY_VERSIONS[0][1]},<2.{RAY_VERSIONS[-1][1] + 1}"' in (ROOT / "pyproject.toml").read_text()
    for version in ("2.60.0", "2.61.1", "3.0.0.dev0", ""):
        check_ray_version(version, "http://head:8265")
    for version in ("2.55.1", "2.62.0"):
        with pytest.raises(JobError, match=rf"runs Ray {version}, and rayflow needs 2\.60 to 2\.61"):
            check_ray_version(version, "http://head:8265")
