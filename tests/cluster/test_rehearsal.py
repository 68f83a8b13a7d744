"""8b-rso.yaml on a rendered cluster: a head and two workers that share nothing but an S3 server.

Only models, data, sizes and GPUs are replaced. One worker samples, the other scores, and both train.
"""

# ruff: noqa: F811
import contextlib
import json
import shutil
import subprocess
import sys
import time
from types import SimpleNamespace

import numpy as np
import pytest
import torch
import yaml
from transformers import AutoModelForCausalLM, AutoModelForSequenceClassification, AutoTokenizer

from rayflow.models.resolve import fetched
from rayflow.plans.stored import open_plan
from rayflow.storage.paths import as_place, copy
from tests.buckets.conftest import bucket, command, no_credentials, proxy, s3_port, scheme  # noqa: F401
from tests.cluster.head import ROOT, ray_head, ray_worker
from tests.pipeline.helpers import tables

pytestmark = [pytest.mark.cluster, pytest.mark.engine, pytest.mark.trainer]


def write_prompts(path, numbers):
    rows = ({"prompt": [{"role": "user", "content": f"Tell story {i}."}]} for i in numbers)
    path.write_text("".join(json.dumps(row) + "\n" for row in rows))
    return {"path": path.name, "split": None}


@torch.no_grad()
def write_reward_model(tiny_model, folder):
    """Attention is uniform, so a score is a sum over tokens. A few steps can learn that."""
    torch.manual_seed(0)
    model = AutoModelForSequenceClassification.from_pretrained(tiny_model, num_labels=1)
    for layer in model.model.layers:
        layer.self_attn.q_proj.weight.zero_()
    model.score.weight.mul_(100)
    for part in (model, AutoTokenizer.from_pretrained(tiny_model)):
        part.save_pretrained(folder)


@torch.no_grad()
def restrict_to_ascii(folder):
    """A table stores texts. Invalid UTF-8 would come back as U+FFFD, and SFT would learn that character."""
    model, tokenizer = AutoModelForCausalLM.from_pretrained(folder), AutoTokenizer.from_pretrained(folder)
    texts = (tokenizer.decode([token]) for token in range(model.config.vocab_size))
    others = [token for token, text in enumerate(texts) if not text or not text.isascii()]
    model.model.embed_tokens.weight[:, 0] = 1  # a constant feature, since the LM head has no bias
    for layer in model.model.layers:
        layer.self_attn.o_proj.weight[0] = layer.mlp.down_proj.weight[0] = 0
    model.lm_head.weight[others, 0] = -100
    for part in (model, tokenizer):
        part.save_pretrained(folder.with_name("ascii"))
    return folder.with_name("ascii")


@pytest.fixture
def job(bucket, tiny_model, tmp_path, monkeypatch):
    """The settings of job.yaml. The rendered compute.yaml is in the working directory, and the models in the bucket."""
    monkeypatch.chdir(tmp_path)
    policy = shutil.copytree(tiny_model, tmp_path / "policy")
    template = policy / "chat_template.jinja"
    template.write_text("{% if enable_thinking %}Think.{% endif %}" + template.read_text())
    write_reward_model(tiny_model, "reward")
    for name in ("policy", "reward"):
        copy(tmp_path / name, bucket / name)
    settings = {
        "extends": str(ROOT / "jobs/configs/gpu/8b-rso.yaml"),
        "model": str(bucket / "policy"),
        "reward": {"model": str(bucket / "reward")},
        "prompts": {
            "train": write_prompts(tmp_path / "train.jsonl", range(40)),
            "evaluation": write_prompts(tmp_path / "held-out.jsonl", range(100, 108)),
        },
        "sample": {"max_tokens": 8, "engine": {"max_model_len": 256, "kv_cache_gib": 0.25}},
        "train": {
            "batch_size": 8,
            "checkpoint_every_steps": 2,
            "learning_rate": [3e-4, 6e-4],
            "choose": {"scales": [0.5], "num_samples": 64},
        },
        "evaluate": {"drift": {"max_tokens": 4}},
    }
    (tmp_path / "job.yaml").write_text(yaml.safe_dump(settings))
    size = (
        "--gpus-sampling=1",
        "--gpus-reward=1",
        "--gpus-train=2",
        "--gpus-per-node=1",
        "--set=cpus_per_gpu=2",
        "--set=shard_size=20",
    )
    command(
        "cluster", "render", *size, "--config=job.yaml", f"--set=runs_dir={bucket / 'runs'}", "--output=."
    )
    rendered = tmp_path / "compute.yaml"
    rendered.write_text(rendered.read_text().replace("num_gpus: 1", "num_gpus: 0"))
    return settings


@pytest.fixture
def cluster(job, tmp_path_factory):
    with ray_head(token=None, num_cpus=1, metrics_ms=60_000) as head, contextlib.ExitStack() as stack:

        def start(number, group):
            node = stack.enter_context(contextlib.ExitStack())
            node.enter_context(
                ray_worker(head, number, 2, {group: 1, "trainer": 1}, tmp_path_factory.getbasetemp())
            )
            return node

        yield SimpleNamespace(head=head, start=start, workers=[start(1, "sampler"), start(2, "reward")])


@pytest.mark.long
def test_the_8b_job_searches_on_two_nodes_and_survives_the_loss_of_one(
    cluster, bucket, proxy, tiny_model, tmp_path
):
    head, root, lost = cluster.head, bucket / "runs/8b-rso", []

    def preempt_before_the_first_model_is_saved(method, path):
        if method == "PUT" and "/3e-04/model/" in path and not lost:
            cluster.workers[1].close()
            lost.append(time.monotonic())
        # The surviving worker must not finish the upload by itself.
        return 403 if len(lost) == 1 and method == "PUT" and "/3e-04/model/" in path else None

    proxy.fault = preempt_before_the_first_model_is_saved
    submit = [
        "submit",
        "job.yaml",
        "--set",
        "@compute.yaml",
        "--python",
        sys.executable,
        "--address",
        head.url,
    ]
    with open("output", "w") as output:
        line = [sys.executable, "-m", "rayflow", *submit, "--follow"]
        client = subprocess.Popen(line, env=head.env, stdout=output, stderr=output)
    try:
        deadline = time.monotonic() + 2400
        while not lost and client.poll() is None and time.monotonic() < deadline:
            time.sleep(1)
        cluster.start(3, "reward")  # as an autoscaler would, with an empty disk
        proxy.fault = lambda method, path: None
        assert client.wait(deadline - time.monotonic()) == 0 and lost
    finally:
        client.kill()
        print((tmp_path / "output").read_text())

    plan = open_plan(root)
    stored, train = tables(plan), plan.artifacts["train"].folder
    assert "Executor: Ray Data and Ray Train." in (root / "report.html").read_text()
    for name in ("sample", "score", "select", "pair", "reference"):
        assert len(stored[name]) == len({row["prompt_id"] for row in stored[name]}) == 40, name
    gains = []
    for scored, selected in zip(stored["score"], stored["select"], strict=True):
        rewards = np.array(scored["rewards"])
        assert (len(rewards), len(selected["accepted"])) == (64, 8)
        gains.append(rewards[selected["accepted"]].mean() - rewards.mean())
    assert np.mean(np.array(gains) > 0) > 0.9
    for rate, starts in (("3e-04", 2), ("6e-04", 1)):
        training = train / "search" / rate
        assert (training / "logs/starts.txt").read_text().count("start") == starts
        assert len({path.read_text() for path in training.glob("logs/hosts/*")}) == 2
        history = map(json.loads, (training / "metrics.jsonl").read_text().splitlines())
        assert [line["step"] for line in history] == [1, 2, 3, 4]
    summary = json.loads((root / "summary.json").read_text())
    assert summary["missing"] == [] and summary["evaluation"]["num_prompts"] == 8
    assert "zero_stage" in summary["training"]["settings"]
    assert any(each["scale"] == 0.5 and each["drift"] for each in summary["choice"]["candidates"])
    trained, start = map(AutoModelForCausalLM.from_pretrained, (fetched(str(train / "model")), tiny_model))
    assert not trained.lm_head.weight.equal(start.lm_head.weight.to(trained.dtype))
    assert trained(torch.tensor([[1, 2, 3]])).logits.isfinite().all()


@pytest.mark.slow
def test_two_scheduled_nights_on_that_cluster(cluster, job, bucket, tmp_path):
    """The second night samples from the first one's model, which is in the bucket alone."""
    copy(restrict_to_ascii(tmp_path / "policy"), bucket / "ascii")
    job["model"] = str(bucket / "ascii")
    days = ("2026-11-20", "2026-11-21")
    for number, day in enumerate(days):
        write_prompts(tmp_path / f"{day}.jsonl", range(40 * number, 40 * number + 40))
    job["prompts"]["train"]["path"] = "{date}.jsonl"
    write_prompts(tmp_path / "held-out.jsonl", range(100, 124))
    job["evaluate"]["num_samples"] = 32
    job["train"] |= {"learning_rate": [3e-4], "choose": {"scales": [], "num_samples": 64}}
    job["refresh"] = {"missing": "keep", "promote": {"deploy": 'echo "deployed $RAYFLOW_MODEL"'}}
    (tmp_path / "job.yaml").write_text(yaml.safe_dump(job))

    def rayflow(*arguments):
        line = [sys.executable, "-m", "rayflow", *map(str, arguments)]
        done = subprocess.run(line, env=cluster.head.env, capture_output=True, text=True, timeout=2400)
        print(done.stdout, done.stderr)
        return done

    options = f"--submit-options=--set @compute.yaml --python {sys.executable}"
    add = (
        "add",
        "nightly",
        "job.yaml",
        "--cron=0 2 * * *",
        "--command=submit",
        f"--address={cluster.head.url}",
    )
    assert rayflow("schedule", *add, options).returncode == 0
    codes = [rayflow("schedule", "run-now", "nightly", "--date", day).returncode for day in days]
    table = json.loads(rayflow("table", bucket / "runs/8b-rso", "--json").stdout)
    first, second = sorted(table["history"], key=lambda night: night["date"])
    assert codes == [first["exit_code"], second["exit_code"]] and codes[1] in (0, 3)
    assert [night["table"]["rows"] for night in (first, second)] == [40, 80]
    assert (first["model"]["status"], first["deploy"]) == ("promoted", "deployed")
    assert second["model"]["baseline"] == first["model"]["path"]
    for night in (first, second):
        assert "Executor: Ray Data and Ray Train." in as_place(night["model"]["report"]).read_text()
    AutoModelForCausalLM.from_pretrained(fetched(second["model_in_service"]))
