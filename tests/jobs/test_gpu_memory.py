"""Each shipped GPU configuration on one simulated device: no stage may start without room.

Tiny models do the work, and each counts with the size of the real one. All stages share one process, which is the
hardest case: a worker of Ray Data or Ray Train returns its memory by ending.
"""

import json
import weakref

import pytest
import torch
import transformers

import rayflow
from rayflow.config import load_config
from rayflow.engines.fake import FakeEngine
from rayflow.models import loading
from rayflow.models.resolve import base_of
from rayflow.training import loop
from tests.readme import ROOT

GIB = {
    "Qwen/Qwen3-8B": 15.3,
    "Skywork/Skywork-Reward-V2-Qwen3-4B": 7.5,
    "HuggingFaceTB/SmolLM2-135M-Instruct": 0.25,
    "cross-encoder/ms-marco-MiniLM-L6-v2": 0.09,
}
MACHINES = {"8b-lora": (22, 20), "8b-node": (79, 47), "8b-rso": (79, 47), "smoke": (22, 4)}
MACHINES["smoke-rounds"] = MACHINES["smoke-sleep"] = MACHINES["smoke"]
"""GiB of one GPU, and of a training on it by the plan."""


class Device:
    """PyTorch keeps what a dropped model had until `empty_cache`. vLLM is another process, and cannot use that."""

    def __init__(self, total, utilization):
        self.total, self.per_engine = total, utilization * total
        self.models, self.reserved, self.engines, self.starts = weakref.WeakKeyDictionary(), 0.0, set(), 0

    def load(self, model, gib):
        self.models[model] = gib
        self.reserved = max(self.reserved, sum(self.models.values()))
        assert self.reserved + len(self.engines) * self.per_engine <= self.total, "CUDA out of memory"

    def empty_cache(self):
        self.reserved = sum(self.models.values())

    def start(self, engine):
        self.engines.add(engine)
        self.starts += 1
        needed = self.reserved + len(self.engines) * self.per_engine
        assert needed <= self.total, f"an engine starts beside {self.reserved} GiB of PyTorch's"


class Engine(FakeEngine):
    """Takes memory as vLLM does. With an adapter it cannot sleep."""

    device = None

    def stay_resident(self):
        pass

    def setup(self, model):
        self.device.start(self)
        self.has_adapter = base_of(model) is not None
        super().setup(model)

    async def load_model(self, model):
        if base_of(model) is not None and not self.has_adapter:
            return False
        self.device.start(self)
        return True

    async def sleep(self):
        if not self.has_adapter:
            self.close()
        return not self.has_adapter

    def close(self):
        self.device.engines.discard(self)


def simulate(name, config, monkeypatch):
    total, training = MACHINES[name]
    device, load, train = (
        Device(total, config.sample.engine.gpu_memory_utilization),
        loading.from_safetensors,
        loop.train,
    )
    in_training = []

    def counted_load(*arguments, **named):
        model, info = load(*arguments, **named)
        gib = GIB[config.reward.model if hasattr(model, "score") else config.model]
        # The plan's figure for a training includes reading the saved model back.
        device.load(model.get_input_embeddings(), next(in_training[0], 0) if in_training else gib)
        return model, info

    def counted_training(*arguments):
        in_training.append(iter([training]))
        try:
            return train(*arguments)
        finally:
            in_training.clear()

    monkeypatch.setattr(loading, "from_safetensors", counted_load)
    monkeypatch.setattr(loop, "train", counted_training)
    monkeypatch.setattr(Engine, "device", device)
    monkeypatch.setattr(torch.cuda, "is_initialized", lambda: True)
    monkeypatch.setattr(torch.cuda, "empty_cache", device.empty_cache)
    monkeypatch.setattr("rayflow.pipeline.runners.resident.num_gpus", lambda: 1)
    return device


@pytest.mark.long
@pytest.mark.parametrize("resident", [True, False])
@pytest.mark.parametrize("path", sorted((ROOT / "jobs/configs/gpu").iterdir()), ids=lambda path: path.stem)
def test_every_stage_starts_with_room(path, resident, tiny_model, tmp_path, monkeypatch):
    for name in ("reward", "second"):
        scorer = transformers.AutoModelForSequenceClassification.from_pretrained(tiny_model, num_labels=1)
        if name == "second":  # all models tie, so a trained one is kept and evaluated
            scorer.score.weight.data.zero_()
        for part in (scorer, transformers.AutoTokenizer.from_pretrained(tiny_model)):
            part.save_pretrained(tmp_path / name)
    settings = {
        "runs_dir": str(tmp_path),
        "model": tiny_model,
        "chat.template_kwargs": {},
        "reward.model": str(tmp_path / "reward"),
        "evaluate.rewards": {"second": {"kind": "classifier", "model": str(tmp_path / "second")}},
        "evaluate.drift.max_tokens": 2,
        "sample.engine": {"kind": f"{__name__}:Engine"},
        "sample.max_tokens": 16,
        # An engine starts after a drift pass, for the first model's average, and after a training that diverges.
        "train.learning_rate": [1e-3, 1e30],
        "train.choose.scales": [1e-4],
        "train.choose.limits.max_drift": 1e-6,
        "train.batch_size": 1,
        "reference.precision": "bfloat16",
        "compute.runner": "local",
        "compute.resident_workers": resident,
    }
    settings |= {f"compute.{pool}.num_gpus": 0 for pool in ("sample", "score", "reference", "train")}
    for part, numbers in (("train", range(6)), ("evaluation", range(10, 12))):
        rows = (json.dumps({"messages": [{"role": "user", "content": f"story {i}"}]}) for i in numbers)
        (tmp_path / f"{part}.jsonl").write_text("\n".join(rows))
        settings[f"prompts.{part}"] = {"path": str(tmp_path / f"{part}.jsonl"), "split": None}
    config = load_config(path)
    if config.train.adapter:
        settings["train.adapter.base"] = "whole"
    device = simulate(path.stem, config, monkeypatch)
    summary = json.loads((rayflow.run(path, settings).folder / "summary.json").read_text())
    candidates = summary["choice"]["candidates"]
    assert candidates[2]["scale"] < 1 and "diverged" in candidates[3]["broken"] and summary["evaluation"]
    assert device.starts >= 3 and (device.reserved, device.engines) == (0, set())
