"""A program of a user's, written against the manual of 11a1fc11: a part of every kind, by the promised names.

It stays as it is: what has to be changed here, users would have to change in theirs.
"""

from __future__ import annotations

from pathlib import Path
from typing import Any

import numpy as np

from rayflow.core.draws import bits, gumbel, uniform
from rayflow.core.ids import prompt_id
from rayflow.core.options import KindOptions, Options
from rayflow.core.rows import Candidates, Example, Prompt, Responses
from rayflow.core.seeds import SEED_SPACING
from rayflow.engines.base import Engine, Generation, SamplingOptions
from rayflow.errors import (
    ConfigError,
    DataError,
    EngineDeadError,
    MissingPackageError,
    ModelError,
    RewardError,
    StageError,
)
from rayflow.judges.base import Judge, JudgeSampling
from rayflow.losses.base import Loss, LossInputs
from rayflow.pairing.base import Pairing, Prefer
from rayflow.rewards.base import (
    ByOrder,
    ComponentReward,
    ComponentRewards,
    PairwiseReward,
    PointwiseOptions,
    Reward,
)
from rayflow.rewards.sentiment import compound
from rayflow.selection.base import CountOptions, PerRow, Selections, Selector
from rayflow.sources.base import Layout, RowError
from rayflow.tracking.base import TrackedRun, Tracker

HERE = "tests.stored.plug_ins"
PROMISED = (
    Engine,
    Judge,
    Layout,
    Loss,
    Pairing,
    PairwiseReward,
    Reward,
    ComponentReward,
    Selector,
    Tracker,
    Options,
)
ALSO = (
    Candidates,
    Responses,
    compound,
    bits,
    uniform,
    StageError,
    ConfigError,
    ModelError,
    EngineDeadError,
    DataError,
)
WORDS = (" joy", " film", " great", " dull", " play", " story")


class Questions:
    class Config(KindOptions):
        kind: str = f"{HERE}:Questions"

    wants = "question"

    def __init__(self, options: Config) -> None:
        self.options = options

    @staticmethod
    def fits(row: dict[str, Any]) -> bool:
        return "question" in row

    def example(self, row: dict[str, Any]) -> Example:
        if "question" not in row:
            raise RowError("no question", str(row))
        text = row["question"]
        name = prompt_id(text, ())
        return Example(
            prompt_id=name, prompt=text, messages=(), target="", responses=(), pairs=(), rewards=np.empty(0)
        )


class Words:
    class Config(KindOptions):
        HARDWARE = frozenset({"pace"})

        kind: str = f"{HERE}:Words"
        pace: float = 1.0

    max_model_len = 256

    def __init__(self, options: Config) -> None:
        self.options = options

    def setup(self, model: str) -> None:
        try:
            from transformers import AutoTokenizer
        except ImportError:
            raise MissingPackageError("transformers") from None
        self.tokenizer = AutoTokenizer.from_pretrained(model)

    async def generate(
        self, prompt_token_ids: np.ndarray, sampling: SamplingOptions, seed: int
    ) -> Generation:
        assert sampling.num_candidates <= SEED_SPACING
        rows = [np.random.default_rng(seed + i).choice(WORDS, 3) for i in range(sampling.num_candidates)]
        texts = tuple("".join(row) for row in rows)
        ids = [[*self.tokenizer(text)["input_ids"], self.tokenizer.eos_token_id] for text in texts]
        logprobs = np.full(len(texts), -3 * np.log(len(WORDS)), np.float32)
        return Generation(
            texts, tuple(np.array(each, np.int32) for each in ids), logprobs, ("stop",) * len(texts)
        )

    def close(self) -> None:
        pass


class Kind:
    class Config(PointwiseOptions):
        kind: str = f"{HERE}:Kind"
        word: str = "joy"

    models = ()
    components = ("kind", "short")

    def __init__(self, options: Config) -> None:
        self.options = options

    def setup(self) -> None:
        pass

    def score(self, prompt: Prompt, responses: Any) -> np.ndarray:
        return self.score_components(prompt, responses).rewards

    def score_components(self, prompt: Prompt, responses: Any) -> ComponentRewards:
        if not prompt.text:
            raise RewardError("nothing was asked")
        kind = np.array([text.count(self.options.word) for text in responses], np.float64)
        short = np.array([-len(text) / 100 for text in responses])
        return ComponentRewards(kind + short, (kind, short), np.var([kind, short], axis=0))


class Compares:
    class Config(KindOptions):
        kind: str = f"{HERE}:Compares"

    models = ()
    pairwise = True
    orders = True

    def __init__(self, options: Config) -> None:
        self.options = options

    def setup(self) -> None:
        pass

    def compare_orders(self, prompt: Prompt, responses: Any, pairs: np.ndarray) -> ByOrder:
        lengths = np.array([len(text) for text in responses])
        values = 1 / (1 + np.exp((lengths[pairs[:, 0]] - lengths[pairs[:, 1]]) / 5))
        return ByOrder(values, np.stack([values, values], axis=1))

    def score_orders(self, prompt: Prompt, responses: Any) -> ByOrder:
        return ByOrder(np.array([-len(text) / 5 for text in responses]), np.full((1, 2), 0.5))

    def compare(self, prompt: Prompt, responses: Any, pairs: np.ndarray) -> np.ndarray:
        return self.compare_orders(prompt, responses, pairs).values

    def score(self, prompt: Prompt, responses: Any) -> np.ndarray:
        return self.score_orders(prompt, responses).values


class Noisy:
    class Config(CountOptions):
        kind: str = f"{HERE}:Noisy"

    def __init__(self, options: Config) -> None:
        self.num_accepted = options.num_accepted

    def select(self, rewards: np.ndarray, seeds: np.ndarray) -> Selections:
        prompts, n = rewards.shape
        best = np.argsort(-(rewards + gumbel(seeds, n)), axis=1)[:, : self.num_accepted]
        counts = np.full(prompts, best.shape[1])
        return Selections(
            best.astype(np.int32).reshape(-1), counts, np.ones(prompts, int), np.full(prompts, n)
        )


class Best(PerRow):
    class Config(KindOptions):
        kind: str = f"{HERE}:Best"

    def select_one(self, rewards: np.ndarray, rng: np.random.Generator) -> Any:
        return np.argsort(-rewards)[:4]


class Neighbours:
    class Config(KindOptions):
        kind: str = f"{HERE}:Neighbours"

    def __init__(self, options: Config) -> None:
        self.options = options

    def pair(
        self, accepted: np.ndarray, rewards: np.ndarray, rng: np.random.Generator, prefer: Prefer
    ) -> np.ndarray:
        pairs = accepted[: len(accepted) // 2 * 2].reshape(-1, 2)
        return np.where((prefer(pairs) < 0.5)[:, None], pairs[:, ::-1], pairs)


class Squared:
    class Config(KindOptions):
        kind: str = f"{HERE}:Squared"
        gamma: float = 0.1

    unit = "pairs"
    uses_reference = True
    uses_rewards = False
    uses_targets = False
    uses_unpaired = False

    def __init__(self, options: Config) -> None:
        self.gamma = options.gamma

    def __call__(self, inputs: LossInputs) -> Any:
        chosen, rejected = inputs.pairs.unbind(dim=1)
        ratio = inputs.logprobs - inputs.ref_logprobs
        return (self.gamma * (ratio[chosen] - ratio[rejected]) - 1) ** 2


class Says:
    class Config(KindOptions):
        kind: str = f"{HERE}:Says"
        answer: str = "A"

    models = ()

    def __init__(self, options: Config) -> None:
        self.options = options

    def setup(self) -> None:
        pass

    async def answers(self, text: str, num: int, sampling: JudgeSampling, seed: int) -> tuple[str, ...]:
        assert sampling.temperature > 0 and text
        return (f"Verdict: {self.options.answer}",) * num

    def close(self) -> None:
        pass


class Diary:
    class Config(KindOptions):
        kind: str = f"{HERE}:Diary"

    def __init__(self, options: Config) -> None:
        self.options = options

    def check(self) -> None:
        pass

    def start(self, run: TrackedRun, known: str | None) -> str:
        self.path = Path(run.folder, "diary.txt")
        self.path.write_text(f"{run.name} {run.settings['seed']}\n")
        return run.name

    def log(self, step: int, metrics: Any) -> None:
        with self.path.open("a") as file:
            file.write(f"{step} {metrics['loss']}\n")

    def finish(self, summary: Any, files: Any) -> None:
        with self.path.open("a") as file:
            file.write(f"{len(summary)} numbers, {len(files)} files\n")
