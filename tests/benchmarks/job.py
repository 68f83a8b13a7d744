"""The whole job, prompts in and trained model out, against the script that a careful engineer would write.

`by-hand` is that script: vLLM's `LLM.generate` with n=64, a transformers reward model in padded batches sorted by
length, the paper's loop, and TRL's DPOTrainer with a precomputed reference. `rayflow run` does the same job: same
model, prompts, reward, settings and number of optimizer steps. Each side is a command of its own, whose clock runs
from its start to its end, engine starts and imports included; they run in turn. Prompts are random words, so that
their length is what the shape says. Needs `pip install -e '.[benchmark]'`.
"""

from __future__ import annotations

import argparse
import json
import statistics
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from random import Random
from typing import Any

import numpy as np
import yaml

from rayflow.config import RunConfig
from rayflow.core.ids import prompt_id
from rayflow.core.options import build
from rayflow.core.rows import Prompt
from rayflow.core.seeds import sampling_seed
from rayflow.models.resolve import load_tokenizer, resolve_model
from rayflow.models.vllm.settings import prepare_environment, use_all_cores
from rayflow.pipeline.stages.base import read_rows
from rayflow.pipeline.stages.reference import PairedTokens
from rayflow.plans.stored import open_plan
from rayflow.runtime.hardware import keep_freed_memory, malloc_tunables
from rayflow.runtime.processes import environment
from rayflow.storage.artifact import each_shard
from rayflow.training.dataset import GroupFile
from rayflow.training.metrics import read_metrics
from tests.benchmarks import trl_side
from tests.benchmarks.fresh import in_fresh_process
from tests.benchmarks.paired import compared
from tests.benchmarks.trl_side import PAIRS_PER_PROMPT, Texts, TrlClock, words_of

BETA = 0.5


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Sizes of the job; the reward model is the policy's body with a random head."""
    parser.add_argument("--model", default="HuggingFaceTB/SmolLM2-135M-Instruct")
    parser.add_argument("--shape", type=trl_side.shape, default="350x40")
    parser.add_argument("--num-prompts", type=int, default=20)
    parser.add_argument("--num-candidates", type=int, default=64)
    parser.add_argument("--prompts-per-step", type=int, default=4)
    parser.add_argument("--padded-batch", type=int, default=16, help="texts that the script scores at once")
    parser.add_argument("--trl-batch", type=int, default=4, help="pairs that TRL trains on at once")
    parser.add_argument("--kv-cache-gib", type=float, help="of both sides; vLLM preempts if it is too small")
    parser.add_argument("--train-workers", type=int, default=1, help="of rayflow")
    parser.add_argument(
        "--runner", choices=("null", "ray", "local"), default="null", help="rayflow's compute.runner"
    )
    parser.add_argument("--repeats", type=int, default=1)
    parser.add_argument("--device", choices=("cpu", "cuda"), default="cpu")
    parser.add_argument("--side", choices=("by-hand",), help=argparse.SUPPRESS)
    parser.add_argument("--folder", type=Path, help=argparse.SUPPRESS)


def run(arguments: argparse.Namespace) -> dict[str, Any]:
    """Seconds of both sides, the ratio by hand / rayflow, and where the time of each goes."""
    if arguments.side:
        return by_hand(arguments)
    seconds: dict[str, list[float]] = {"rayflow": [], "by-hand": []}
    parts: dict[str, dict[str, float]] = {}
    with tempfile.TemporaryDirectory() as scratch:
        folder = Path(scratch)
        prepare(arguments, folder)
        for repeat in range(arguments.repeats):
            for side in tuple(seconds)[:: 1 if repeat % 2 == 0 else -1]:
                begin = time.monotonic()
                if side == "rayflow":
                    parts[side] = by_rayflow(folder, f"run-{repeat}", arguments.runner)
                else:
                    # As rayflow's workers are started.
                    with environment(malloc_tunables() if arguments.device == "cpu" else {}):
                        parts[side] = in_fresh_process("by-hand", "--folder", scratch)["parts"]
                seconds[side].append(time.monotonic() - begin)
                parts[side]["starts and saving"] = seconds[side][-1] - sum(parts[side].values())
                parts[side] = {name: round(value, 1) for name, value in parts[side].items()}
                print(f"{side}: {seconds[side][-1]:.0f} s, {parts[side]}", file=sys.stderr)
        floor = floor_in_tokens(folder / "run-0")
    return {
        "shape": arguments.shape,
        "num_prompts": arguments.num_prompts,
        "num_candidates": arguments.num_candidates,
        "seconds": {side: [round(value, 1) for value in values] for side, values in seconds.items()},
        "parts_of_the_last": parts,
        **compared(seconds["by-hand"], seconds["rayflow"]),
        **floor,
    }


def floor_in_tokens(root: Path) -> dict[str, Any]:
    """The tokens that each part must compute for the responses of a finished run, and those that the script does.

    The floor is each prompt once and each distinct response once. The script shares a prompt only in vLLM, and its
    padding is not counted. A trained token counts three times: one forward pass, and a backward pass of twice its cost.
    """
    plan = open_plan(root)
    sources = [plan.artifacts[name] for name in ("sample", "select", "pair")]
    floor, by_hand, lengths = Counter[str](), Counter[str](), []
    for row in (row for index in each_shard(sources) for row in read_rows(sources, index, PairedTokens)):
        prompt, paired = len(row.prompt_token_ids), [row.token_ids[i] for pair in row.pairs for i in pair]
        lengths += map(len, row.token_ids)
        for tokens in (floor, by_hand):
            tokens["sample"] += prompt + sum(map(len, row.token_ids))
        for part, responses, cost in (
            ("score", row.token_ids, 1),
            ("reference", paired, 1),
            ("train", paired, 3),
        ):
            distinct = {tuple(ids) for ids in responses}
            floor[part] += cost * (prompt * bool(distinct) + sum(map(len, distinct)))
            by_hand[part] += cost * sum(prompt + len(ids) for ids in responses)
    return {
        "mean_response_tokens": round(float(np.mean(lengths)), 1),
        "tokens": {"floor": dict(floor), "by-hand": dict(by_hand)},
        "ratio_at_the_floor": round(by_hand.total() / floor.total(), 2),
    }


def prepare(arguments: argparse.Namespace, folder: Path) -> None:
    """The prompts, the reward model and the configuration of both sides."""
    from tests.benchmarks.pipeline import save_classifier

    save_classifier(arguments.model, str(folder / "reward"))
    length, max_tokens = trl_side.lengths(arguments.shape)
    words, rng = words_of(load_tokenizer(arguments.model)), np.random.default_rng(0)
    prompts = ["".join(rng.choice(words, length)) for _ in range(arguments.num_prompts)]
    (folder / "prompts.jsonl").write_text("".join(json.dumps({"prompt": text}) + "\n" for text in prompts))
    compute: dict[str, Any] = {"shard_size": 4, "train": {"num_workers": arguments.train_workers}}
    if arguments.device == "cuda":
        half = {"num_gpus": 0.5}  # the two actors of one stream
        compute |= {"sample": half | {"in_flight": 8}, "score": half, "reference": {"num_gpus": 1}}
        compute["train"]["num_gpus"] = 1
    config = {
        "name": "job",
        "runs_dir": str(folder),
        "seed": 5,
        "model": resolve_model(arguments.model),
        "prompts": {"train": {"path": str(folder / "prompts.jsonl"), "chat": False}},
        "sample": {
            "engine": {
                "kind": "vllm",
                "max_model_len": max(512, length + max_tokens + 32),
                "kv_cache_gib": arguments.kv_cache_gib,
                **({"gpu_memory_utilization": 0.5} if arguments.device == "cuda" else {}),
            },
            "num_candidates": arguments.num_candidates,
            "max_tokens": max_tokens,
        },
        "reward": {"kind": "classifier", "model": str(folder / "reward"), "input_format": "text"},
        "select": {"kind": "rejection", "beta": BETA, "num_accepted": 2 * PAIRS_PER_PROMPT},
        "pair": {"kind": "first_round"},
        "train": {
            "loss": {"kind": "sigmoid_norm", "gamma": 0.05},
            "batch_size": arguments.prompts_per_step,
            "learning_rate": 1e-5,
            "lr_scheduler": "constant",
        },
        "compute": compute,
    }
    (folder / "job.yaml").write_text(yaml.safe_dump(config))


def by_rayflow(folder: Path, name: str, runner: str) -> dict[str, float]:
    """`rayflow run`, and the seconds in which its stages computed. Scoring counts from the end of sampling on."""
    command = [str(Path(sys.executable).with_name("rayflow")), "run", str(folder / "job.yaml")]
    command += ["--set", f"compute.runner={runner}"]
    command += ["--set", "compute.resident_workers=false"] if runner == "ray" else []
    root = folder / name
    if code := subprocess.call([*command, "--set", f"name={name}"], stdout=sys.stderr):
        raise SystemExit(f"rayflow failed with exit code {code}")
    sample, score, select, pair, reference = (
        [json.loads(path.read_text()) for path in root.glob(f"*-{stage}/shards/*.json")]
        for stage in ("sample", "score", "select", "pair", "reference")
    )
    sampled = max(marker["finished"] for marker in sample)
    return {
        "sample": sampled - min(marker["finished"] - marker["seconds"] for marker in sample),
        "score": max(marker["finished"] for marker in score) - sampled,
        "select and pair": sum(marker["seconds"] for marker in select + pair),
        "reference": sum(marker["seconds"] for marker in reference),
        "train": _training_seconds(root),
    }


def _training_seconds(root: Path) -> float:
    """Of all optimizer steps. As in the script's, the first one includes its allocations."""
    (directory,) = root.glob("*-train")
    groups = GroupFile(directory / "groups.arrow")
    tokens = sum(len(ids) for index in range(len(groups)) for ids in groups[index].response_token_ids)
    speeds = [step["tokens_per_second"] for step in read_metrics(directory / "metrics.jsonl")]
    return tokens / statistics.harmonic_mean(speeds)


@contextmanager
def _timed(parts: dict[str, float], name: str) -> Iterator[None]:
    begin = time.monotonic()
    yield
    parts[name] = time.monotonic() - begin


def by_hand(arguments: argparse.Namespace) -> dict[str, Any]:
    """The script, and the seconds in which its parts computed."""
    from tests.benchmarks.score import Padded

    keep_freed_memory()  # as rayflow's workers do
    folder, parts = arguments.folder, {}
    config = RunConfig.model_validate(yaml.safe_load((folder / "job.yaml").read_text()))
    texts = [json.loads(line)["prompt"] for line in (folder / "prompts.jsonl").read_text().splitlines()]
    answers = _generated(config, texts, parts)
    padded = Padded(str(folder / "reward"), arguments.device)
    with _timed(parts, "score"):
        rewards = [
            padded.score(
                Prompt(prompt_id="", prompt=text, messages=(), target=None), made, arguments.padded_batch
            )
            for text, made in zip(texts, answers, strict=True)
        ]
    del padded
    with _timed(parts, "select and pair"):
        pairs = [pair for row in zip(texts, answers, rewards, strict=True) for pair in _pairs(*row)]
    clock = TrlClock(arguments.model, Texts(pairs), arguments.device, arguments.prompts_per_step)
    trainer, _ = clock.trainer(
        arguments.trl_batch, -(-len(texts) // arguments.prompts_per_step), folder / "trl"
    )
    parts["reference"] = clock.reference_seconds
    with _timed(parts, "train"):
        trainer.train()
    trainer.save_model(str(folder / "trained"))
    return {"parts": parts}


def _generated(config: RunConfig, prompts: list[str], parts: dict[str, float]) -> list[list[str]]:
    """n answers to each prompt by one call of vLLM, with the engine settings and seeds that rayflow uses."""
    prepare_environment()
    use_all_cores()  # vLLM would leave one of a laptop's two idle
    import torch
    from vllm import LLM, SamplingParams
    from vllm.platforms import current_platform

    threads = torch.get_num_threads()
    engine, sampling = build("engine", config.sample.engine), config.sample.drawing()
    llm = LLM(
        **engine._arguments(config.model, is_cpu=current_platform.is_cpu()),
        disable_log_stats=True,
        seed=config.seed,
    )
    params = [
        SamplingParams(
            seed=sampling_seed(config.seed, "sample", prompt_id(text, ())),
            n=sampling.num_candidates,
            temperature=sampling.temperature,
            top_k=sampling.top_k,
            top_p=sampling.top_p,
            max_tokens=sampling.max_tokens,
        )
        for text in prompts
    ]
    with _timed(parts, "sample"):
        outputs = llm.generate(prompts, params, use_tqdm=False)
    llm.llm_engine.engine_core.shutdown()
    torch.set_num_threads(threads)  # whatever vLLM has left
    return [[choice.text for choice in output.outputs] for output in outputs]


def _pairs(prompt: str, answers: list[str], rewards: np.ndarray) -> list[dict[str, str]]:
    """Algorithm 1 as the paper prints it, then neighbours of the accepted, the better one chosen."""
    from tests.selection.plain import plain_selection

    accepted = plain_selection(
        rewards.tolist(), Random(prompt), beta=BETA, num_accepted=2 * PAIRS_PER_PROMPT
    ).accepted
    found = []
    for pair in zip(accepted[::2], accepted[1::2], strict=False):
        chosen, rejected = sorted(pair, key=lambda i: -rewards[i])
        found.append({"prompt": prompt, "chosen": answers[chosen], "rejected": answers[rejected]})
    return found
