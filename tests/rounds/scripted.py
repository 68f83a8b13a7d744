"""A job of rounds whose training is real, and whose responses are as good as a script says for each round."""

import json
import random
import re
from pathlib import Path
from pkgutil import resolve_name

import numpy as np

from rayflow.engines.base import Generation
from rayflow.engines.fake import FakeEngine
from rayflow.rewards.ranker import Pairwise, PairwiseOptions

WORDS = [a + b + c for a in "bdfgklmnprst" for b in "aeiou" for c in "bdgkmnpt"]


class Scripted(FakeEngine):
    class Config(FakeEngine.Config):
        """For the start and each round, the fraction of good and of kind responses. The last entry repeats."""

        good: tuple[float, ...] = (0.3,)
        kind_fractions: tuple[float, ...] = (0.5,)

    def setup(self, model):
        super().setup(model)
        found = re.search(r"round-(\d+)/", model)
        self._number = int(found[1]) if found else 0

    async def generate(self, prompt_token_ids, sampling, seed):
        rng, texts = random.Random(seed), []
        good, kind = (
            each[min(self._number, len(each) - 1)]
            for each in (self.options.good, self.options.kind_fractions)
        )
        for _ in range(sampling.num_candidates):
            marks = ["kind" if rng.random() < kind else "rude", "good" if rng.random() < good else "poor"]
            texts.append(" ".join(["ticket", *rng.sample(WORDS, 6), *marks]))
        ids = tuple(np.array(self.tokenizer.encode(text), np.int32) for text in texts)
        return Generation(tuple(texts), ids, np.zeros(len(texts), np.float32), ("stop",) * len(texts))


class Written(Scripted):
    """`script(number of the ticket, number of the model, rng)` gives the end of each response, or None for no text."""

    class Config(FakeEngine.Config):
        script: str

    def setup(self, model):
        FakeEngine.setup(self, model)
        found = re.findall(r"(?:round|version)-(\d+)/", model)
        self._number = int(found[-1]) if found else int("-train/" in model)

    async def generate(self, prompt_token_ids, sampling, seed):
        ticket = int(re.search(r"\d+", self.tokenizer.decode(prompt_token_ids))[0])
        rng, script = random.Random(f"{seed} {ticket}"), resolve_name(self.options.script)
        ends = [script(ticket, self._number, rng) for _ in range(sampling.num_candidates)]
        texts = tuple(" ".join(["ticket", *rng.sample(WORDS, 6), end]) if end else "" for end in ends)
        ids = tuple(np.array(self.tokenizer.encode(text or " "), np.int32) for text in texts)
        return Generation(texts, ids, np.zeros(len(texts), np.float32), ("stop",) * len(texts))


def written_job(folder, model, script):
    """`scripted_job` with the engine `Written`."""
    settings = scripted_job(folder, model)
    engine = {"kind": f"{__name__}:Written", "script": f"{script.__module__}:{script.__name__}"}
    return settings | {"sample": settings["sample"] | {"engine": engine}}


def by_chance(chance, rng):
    return "good" if rng.random() < chance else "poor"


def is_good(prompt, response):
    return float(response.endswith("good"))


def is_kind(prompt, response):
    return float(" kind " in response)


class Ranker(Pairwise):
    class Config(PairwiseOptions):
        pass

    models = ()

    def setup(self):
        pass

    def judge(self, prompt, responses, pairs):
        quality = np.array([is_good(prompt, text) for text in responses])
        return 0.5 + 0.4 * (quality[pairs[:, 0]] - quality[pairs[:, 1]])


def reward(function):
    return {"kind": "rule", "function": f"{function.__module__}:{function.__name__}", "in_process": True}


def write_tickets(path, numbers):
    Path(path).write_text("".join(json.dumps({"prompt": f"ticket {i}"}) + "\n" for i in numbers))
    return {"path": str(path)}


def scripted_job(folder, model, *good):
    """The settings of a job under `auto`."""
    parts = {"train": range(10), "validation": range(100, 130), "evaluation": range(200, 230)}
    return {
        "name": "job",
        "runs_dir": str(folder / "runs"),
        "model": model,
        "prompts": {
            part: write_tickets(folder / f"{part}.jsonl", numbers) for part, numbers in parts.items()
        },
        "sample": {
            "engine": {"kind": f"{__name__}:Scripted", "good": good},
            "num_candidates": 6,
            "max_tokens": 48,
        },
        "reward": reward(is_good),
        "select": {"kind": "top_k", "num_accepted": 1},
        "train": {"loss": "sft", "batch_size": 8, "precision": "float32", "learning_rate": 1e-4},
        "evaluate": {"num_samples": 2, "num_resamples": 200, "drift": None},
        "rounds": {"num": "auto", "patience": 2},
        "compute": {"runner": "local", "shard_size": 64},
    }
