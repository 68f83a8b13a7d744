"""No model outlives its stage: on one GPU, the next stage needs its memory."""

import gc
import weakref

import pytest
import torch
import transformers

import rayflow
from rayflow.core.options import KindOptions
from rayflow.pipeline.runners.local import LocalRunner
from rayflow.pipeline.runners.resident import Residents


class Forgetful:
    """A plug-in with a model and without `close`."""

    class Config(KindOptions):
        pass

    models = ()

    def __init__(self, options):
        self.options = options

    def setup(self):
        self.model = torch.nn.Linear(1, 1)

    def check_row(self, prompt):
        pass

    def score(self, prompt, responses):
        return torch.tensor([len(each) for each in responses]).double().numpy()


@pytest.fixture(scope="module")
def rewards(tiny_model, tmp_path_factory):
    folder = tmp_path_factory.mktemp("classifier")
    load = transformers.AutoModelForSequenceClassification.from_pretrained
    load(tiny_model, num_labels=1).save_pretrained(folder)
    transformers.AutoTokenizer.from_pretrained(tiny_model).save_pretrained(folder)
    classifier = {"kind": "classifier", "model": str(folder)}
    judge = {"kind": "engine", "model": tiny_model, "engine": {"kind": "transformers"}}
    return {
        "classifier": classifier,
        "ranker": {"kind": "ranker", "model": tiny_model},
        "judge": {"kind": "judge", "judge": judge, "min_label_mass": 1e-9},
        "ensemble": {"kind": "ensemble", "members": [{"name": each, "reward": classifier} for each in "ab"]},
        "chain": {
            "kind": "chain",
            "rejected_reward": -99,
            "members": [{"reward": {"kind": "exact"}}, {"reward": classifier}],
        },
        "by_task": {"kind": "by_task", "column": "answer", "tasks": {"a": classifier}},
        "plug-in": {"kind": f"{__name__}:Forgetful"},
    }


@pytest.fixture
def alive():
    """The modules with weights that were made during the test, and are still referred to."""
    made = weakref.WeakSet()
    hook = torch.nn.modules.module.register_module_parameter_registration_hook(lambda m, *_: made.add(m))

    def found():
        gc.collect()
        own = (weight for module in made for weight in module.parameters(recurse=False))
        return sum(not weight.is_meta for weight in own)

    yield found
    hook.remove()


def run(settings, tiny_model, tmp_path, reward, **more):
    for name in ("train", "evaluation"):
        rows = (f'{{"prompt": "{name} {i}", "answer": "a"}}\n' for i in range(2))
        (tmp_path / f"{name}.jsonl").write_text("".join(rows))
    own = {
        "model": tiny_model,
        "prompts": {name: {"path": str(tmp_path / f"{name}.jsonl")} for name in ("train", "evaluation")},
        "sample": {"engine": {"kind": "transformers"}, "num_candidates": 3, "max_tokens": 4},
        "reward": reward,
        "select": {"kind": "first_k", "num_accepted": 1},
        "pair": "none",
        "train": {"loss": "sft", "precision": "float32"},
        "score": "always",
        "evaluate": {"drift": None},
    }
    rayflow.run(settings | own | more)


PAIRS = {"select": "all", "pair": "best_worst", "train": {"precision": "float32"}, "evaluate": {}}


@pytest.mark.parametrize("kind", ["classifier", "ranker", "judge", "ensemble", "chain", "by_task", "plug-in"])
@pytest.mark.long
def test_every_step_ends_without_a_model(kind, rewards, alive, settings, tiny_model, tmp_path, monkeypatch):
    after, run_shards, train = {}, LocalRunner.run_shards, LocalRunner.train

    def one_by_one(self, workers, shards, check):
        for worker in workers:
            run_shards(self, [worker], shards, check)
            if worker.stage.actor:
                after[worker.stage.name] = alive()

    def training(self, *arguments):
        history = train(self, *arguments)
        after["train"] = alive()
        return history

    monkeypatch.setattr(LocalRunner, "run_shards", one_by_one)
    monkeypatch.setattr(LocalRunner, "train", training)
    run(settings, tiny_model, tmp_path, rewards[kind], **(PAIRS if kind == "classifier" else {}))
    assert {"sample", "score", "train", "eval-sample-policy"} <= after.keys()
    assert kind != "classifier" or {"reference", "drift-logprobs", "drift-kl"} <= after.keys()
    assert not any(after.values()), after


@pytest.mark.parametrize("kind", ["classifier", "plug-in"])
@pytest.mark.long
def test_resident_workers_leave_the_gpu_empty(
    kind, rewards, alive, settings, tiny_model, tmp_path, monkeypatch
):
    """Both runners keep their resident models in `Residents`."""
    before_training, free_gpu = [], Residents.free_gpu

    def counted(self, but=""):
        free_gpu(self, but)
        if not but:
            before_training.append(alive())

    monkeypatch.setattr("rayflow.pipeline.runners.resident.num_gpus", lambda: 1)
    monkeypatch.setattr(Residents, "free_gpu", counted)
    compute = {"runner": "local", "resident_workers": True}
    run(settings, tiny_model, tmp_path, rewards[kind], compute=compute, rounds={"num": 2})
    assert len(before_training) >= 2 and not any(before_training)
