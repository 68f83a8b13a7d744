"""A user's own engine, which guesses small numbers, and a reward that reads a column."""

from dataclasses import replace

import numpy as np

from rayflow.engines.fake import FakeEngine


class Guesser(FakeEngine):
    class Config(FakeEngine.Config):
        kind: str = "guesser:Guesser"

    async def generate(self, prompt_token_ids, sampling, seed):
        plain = await super().generate(prompt_token_ids, sampling, seed)
        texts = tuple(f"#### {index}" for index in range(len(plain.responses)))
        encoded = self.tokenizer(list(texts), add_special_tokens=False)["input_ids"]
        return replace(
            plain,
            responses=texts,
            token_ids=tuple(np.array([*ids, self.tokenizer.eos_token_id], np.int32) for ids in encoded),
            finish_reasons=("stop",) * len(texts),
        )


def by_level(response: str, level: int) -> float:
    return level * int(response[-1]) / 100
