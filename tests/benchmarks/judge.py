"""A rubric on a local judge against a script that sends vLLM one request for each candidate and criterion.

Both sides have their own vLLM engine with the same model, precision, threads and cache size, and read the same tokens.
The script orders its texts as the reward does, submits all of a prompt's requests at once, generates one token, and has
the prefix cache on. Its cache blocks are `--rival-block-size` tokens long: vLLM's own default on a CPU is 128, which
shares much less. The sides take turns, each repeat with new prompts. Both tokenize inside the timed part.
"""

from __future__ import annotations

import argparse
import sys
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import numpy as np

from rayflow.core.rows import Prompt
from rayflow.judges.label_tokens import LabelTokens
from rayflow.models.prefix_sharing import common_prefix
from rayflow.rewards.judge.reward import JudgeReward
from tests.benchmarks.paired import compared

TARGET = 2.0
TARGET_OVER_FLOOR = 1.1
CRITERIA = (
    "The response answers the question that was asked.",
    "Every factual claim in it is correct.",
    "It gives a concrete example from everyday life.",
    "A child could follow the explanation.",
    "The response explains why, and not only what.",
    "No sentence repeats an earlier one.",
    "Its tone is friendly and calm.",
    "The response ends with a complete sentence.",
)
WORDS = (
    *("the", "water", "moon", "light", "because", "small", "every", "warm", "ground", "air", "moves", "when"),
    *("and", "makes", "a", "of", "in", "it", "slowly", "plant", "sun", "cold", "rises", "falls", "through"),
    *("which", "you", "can", "see", "long", "time", "heat", "stone", "river", "day", "night", "grows", "old"),
)
Group = tuple[Prompt, list[str]]


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Sizes of the comparison."""
    parser.add_argument("--model", default="HuggingFaceTB/SmolLM2-135M-Instruct")
    parser.add_argument("--dtype", default="float32")
    parser.add_argument("--candidates", type=int, default=64)
    parser.add_argument("--criteria", type=int, default=8, choices=range(1, len(CRITERIA) + 1))
    parser.add_argument("--prompt-tokens", type=int, default=200)
    parser.add_argument(
        "--response-tokens", type=int, default=32, help="the mean; lengths vary by half of it"
    )
    parser.add_argument("--prompts", type=int, default=1, help="prompts in each repeat")
    parser.add_argument("--repeats", type=int, default=1)
    parser.add_argument(
        "--rival-block-size", type=int, help="default: 32 on a CPU, and vLLM's choice on a GPU"
    )
    parser.add_argument("--device", choices=("cpu", "cuda"), default="cpu")


def run(arguments: argparse.Namespace) -> dict[str, Any]:
    """Seconds, CPU seconds and computed tokens of both sides, and the fewest tokens that these texts allow."""
    rng = np.random.default_rng(0)
    engine = {"kind": "vllm", "dtype": arguments.dtype, "kv_cache_gib": 2, "gpu_memory_utilization": 0.4}
    engine["max_model_len"] = arguments.prompt_tokens + 2 * arguments.response_tokens + 256
    judge = {"kind": "engine", "model": arguments.model, "engine": engine}
    reward = JudgeReward(
        JudgeReward.Config(judge=judge, rubric=CRITERIA[: arguments.criteria], min_label_mass=1e-9)
    )
    reward.setup()
    try:
        sides = {"rayflow": Ours(reward), "vllm": Script(reward, arguments)}
        warm = [group(arguments, rng, 1)]
        for side in sides.values():
            side.score(warm)
            side.tokens = 0
        seconds: dict[str, list[tuple[float, float]]] = {name: [] for name in sides}
        floor, apart = 0, 0.0
        for repeat in range(arguments.repeats):
            groups = [group(arguments, rng, arguments.candidates) for _ in range(arguments.prompts)]
            scores = []
            for name, side in sides.items():
                spent, found = timed(side.score, groups)
                seconds[name].append(spent)
                scores.append(found)
                print(f"repeat {repeat}: {name} {spent[0]:.1f} s", file=sys.stderr)
            apart = max(apart, float(np.abs(scores[0] - scores[1]).max()))
            # Both caches hold the instructions from the warm-up.
            cached = sides["vllm"].encode(warm)
            floor += trie_size(cached + sides["vllm"].encode(groups)) - trie_size(cached)
    finally:
        reward.close()
    ours, theirs = (np.array(seconds[name]).T for name in sides)
    per_prompt = arguments.repeats * arguments.prompts
    return {
        "model": arguments.model,
        "shape": f"{arguments.prompt_tokens}+{arguments.candidates}x{arguments.response_tokens}x{arguments.criteria}",
        "device": arguments.device,
        "rival_block_size": sides["vllm"].block_size,
        "seconds_per_prompt": {
            name: round(sum(each[0] for each in seconds[name]) / per_prompt, 2) for name in sides
        },
        **compared(theirs[0].tolist(), ours[0].tolist()),
        "cpu_time_ratio": round(theirs[1].sum() / ours[1].sum(), 3),
        "target": TARGET,
        "tokens_per_prompt": {
            "floor": round(floor / per_prompt),
            **{name: round(side.tokens / per_prompt) for name, side in sides.items()},
        },
        "over_floor": round(sides["rayflow"].tokens / floor, 3),
        "target_over_floor": TARGET_OVER_FLOOR,
        "ratio_at_the_floor": round(sides["vllm"].tokens / floor, 2),
        "largest_score_difference": round(apart, 6),
    }


class Ours:
    """The reward as the score stage calls it, with the tokens that its engine computes."""

    def __init__(self, reward: Any) -> None:
        self.reward, self.tokens = reward, 0
        engine = reward.judges[0]._engine
        request = engine._request

        async def counted(*arguments: Any) -> Any:
            output = await request(*arguments)
            self.tokens += len(output.prompt_token_ids) - output.num_cached_tokens
            return output

        engine._request = counted

    def score(self, groups: Sequence[Group]) -> np.ndarray:
        """[prompts, candidates, criteria]: the probability of Yes against No."""
        with ThreadPoolExecutor(16) as threads:
            return np.array(list(threads.map(lambda each: self.reward.assess(*each).scores.T, groups)))


class Script:
    """Plain `vllm.LLM`. Of rayflow it uses the wording and the labels' token ids."""

    def __init__(self, reward: Any, arguments: argparse.Namespace) -> None:
        from vllm import LLM, SamplingParams

        self.reward, self.tokens, is_cpu = reward, 0, arguments.device == "cpu"
        block_size = arguments.rival_block_size or (32 if is_cpu else None)
        self.llm = LLM(
            arguments.model,
            dtype=arguments.dtype,
            max_model_len=reward.options.judge.engine.max_model_len,
            kv_cache_memory_bytes=2 << 30,
            gpu_memory_utilization=0.4,
            enable_prefix_caching=True,
            # On a CPU it computes in the process of its scheduler, on the threads that our engine has set.
            **({"enforce_eager": True, "distributed_executor_backend": "uni"} if is_cpu else {}),
            **({"block_size": block_size} if block_size else {}),
        )
        self.block_size = self.llm.llm_engine.vllm_config.cache_config.block_size
        self.tokenizer = reward.judges[0]._engine.tokenizer
        self.criteria = [each.criterion for each in reward.options.rubric.criteria]
        self.labels = LabelTokens.of(self.tokenizer, reward.calls.label_query([], self.criteria))
        self.params = SamplingParams(
            temperature=0, max_tokens=1, logprob_token_ids=self.labels.token_ids, detokenize=False
        )

    def encode(self, groups: Sequence[Group]) -> list[list[int]]:
        """The token ids of every request."""
        wording = self.reward.prompt
        chats = [
            [{"role": "user", "content": text + wording.question([criterion])}]
            for prompt, responses in groups
            for text in wording.texts(prompt, responses)
            for criterion in self.criteria
        ]
        texts = self.tokenizer.apply_chat_template(chats, tokenize=False, add_generation_prompt=True)
        whole = [text + self.labels.answer_prefix for text in texts]
        return list(self.tokenizer(whole, add_special_tokens=False)["input_ids"])

    def score(self, groups: Sequence[Group]) -> np.ndarray:
        """As `Ours.score`."""
        requests = [{"prompt_token_ids": ids} for ids in self.encode(groups)]
        outputs = self.llm.generate(requests, self.params, use_tqdm=False)
        self.tokens += sum(len(each.prompt_token_ids) - each.num_cached_tokens for each in outputs)
        rows = [
            [each.outputs[0].logprobs[0][token].logprob for token in self.labels.token_ids]
            for each in outputs
        ]
        no, yes = (np.exp(rows) @ self.labels.membership).T
        return (yes / (yes + no)).reshape(len(groups), -1, len(self.criteria))


def group(arguments: argparse.Namespace, rng: np.random.Generator, candidates: int) -> Group:
    """A prompt and its candidates, of random words that are one token each."""
    mean = arguments.response_tokens
    lengths = rng.integers(mean - mean // 2, mean + mean // 2 + 1, candidates)
    text = " ".join(rng.choice(WORDS, arguments.prompt_tokens))
    prompt = Prompt(prompt_id=text[:20], prompt=text, messages=(), target=None)
    return prompt, [" ".join(rng.choice(WORDS, length)) for length in lengths]


def trie_size(sequences: list[list[int]]) -> int:
    """The tokens of all sequences, with every shared prefix counted once."""
    ordered = sorted(sequences)
    shared = sum(common_prefix(pair) for pair in zip(ordered, ordered[1:], strict=False))
    return sum(map(len, ordered)) - shared


def timed(
    score: Callable[[Sequence[Group]], np.ndarray], groups: Sequence[Group]
) -> tuple[tuple[float, float], Any]:
    """(seconds, CPU seconds of this process and the engines'), and the scores."""
    import psutil

    def clocks() -> np.ndarray:
        processes = [psutil.Process(), *psutil.Process().children(recursive=True)]
        return np.array([time.monotonic(), sum(sum(each.cpu_times()[:2]) for each in processes)])

    begin = clocks()
    scores = score(groups)
    wall, cpu = (clocks() - begin).tolist()
    return (wall, cpu), scores
