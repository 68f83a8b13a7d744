import pytest

from rayflow.cluster.sizing import ClusterOptions, compute_settings
from rayflow.config import RunConfig
from rayflow.pipeline.placement import place
from rayflow.plans.run import build_run_plan
from tests.pipeline.test_search import settings_of


@pytest.mark.parametrize(
    ("cluster", "engines", "scorers"),
    [
        ({"gpus_reward": 4, "gpus_train": 8}, {"trainer": 6}, {"trainer": 2}),
        ({"gpus_reward": 4, "gpus_train": 8, "tensor_parallel": 4}, {"trainer": 1}, {"trainer": 2}),
        ({"gpus_reward": 1, "gpus_train": 64}, {"trainer": 16}, {"trainer": 1}),
        ({"gpus_train": 8}, {"trainer": 8}, {"head": 4}),
        ({"gpus_reward": 4, "gpus_train": 1}, {"sampler": 16}, {"reward": 4}),
        ({"gpus_reward": 4, "gpus_train": 8, "tensor_parallel": 8}, {"sampler": 2}, {"reward": 4}),
    ],
)
def test_trained_models_are_measured_on_the_trainers_nodes_if_they_fit(
    cluster, engines, scorers, tmp_path, tiny_model
):
    compute = compute_settings(ClusterOptions(gpus_sampling=16, **cluster))["compute"]
    settings = settings_of(tmp_path, tiny_model, learning_rate="auto") | {"compute": compute}
    placed = place(build_run_plan(RunConfig.model_validate(settings)))
    for part in ("valid", "eval"):
        assert (placed[f"{part}-sample-policy"], placed[f"{part}-score-policy"]) == (engines, scorers)
        assert placed[f"{part}-sample-sft"] == placed["sample"]
    assert placed["drift-kl"] == dict.fromkeys(engines, 1)
