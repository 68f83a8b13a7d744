"""An engine whose models get better with every night, whatever their weights."""

import random
import re

import numpy as np

from rayflow.engines.base import Generation
from rayflow.engines.fake import FakeEngine

WORDS = [a + b + c for a in "bdfgklmnprst" for b in "aeiou" for c in "bdgkmnpt"]


class ImprovingEngine(FakeEngine):
    class Config(FakeEngine.Config):
        kind: str = "tests.starts.scripted:ImprovingEngine"
        right: str = ""
        """A right response. TAG stands for the prompt's tag, and PROSE for some random words."""

    def setup(self, model):
        super().setup(model)
        self._accuracy = 0.97 if "version-" in model else 0.3

    async def generate(self, prompt_token_ids, sampling, seed):
        rng, tags = random.Random(seed), re.findall(r"tag (\w+)", self.tokenizer.decode(prompt_token_ids))
        texts = []
        for _ in range(sampling.num_candidates):
            text = self.options.right if tags and rng.random() < self._accuracy else "tag PROSE"
            texts.append(
                text.replace("TAG", "".join(tags[:1])).replace("PROSE", " ".join(rng.sample(WORDS, 12)))
            )
        ids = ([*self.tokenizer.encode(text), self.tokenizer.eos_token_id] for text in texts)
        token_ids = tuple(np.array(each, np.int32) for each in ids)
        return Generation(tuple(texts), token_ids, np.zeros(len(texts), np.float32), ("stop",) * len(texts))
