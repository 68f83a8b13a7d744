"""For the reward guide: an engine that knows each question's rows, and returns them more often in later rounds."""

import csv
import json
import random
import re

import numpy as np

from rayflow.engines.base import Generation
from rayflow.engines.fake import FakeEngine


class SqlEngine(FakeEngine):
    class Config(FakeEngine.Config):
        kind: str = "tests.jobs.sql_engine:SqlEngine"

    def setup(self, model):
        super().setup(model)
        self._accuracy, self._values = 0.4 if "round-1/" in model else 0.9 if "round-" in model else 0.0, {}
        for name in ("questions.csv", "test.csv"):
            with open(name, encoding="utf-8") as file:
                self._values |= {
                    row["question"]: json.loads(row["rows"])[0][0] for row in csv.DictReader(file)
                }

    async def generate(self, prompt_token_ids, sampling, seed):
        asked = re.search(r"price\): (.*?[.?])", self.tokenizer.decode(prompt_token_ids))
        rng, value = random.Random(seed), self._values[asked[1]] if asked else 0
        texts = tuple(
            f"SELECT {value if rng.random() < self._accuracy else -1} AS n{rng.randrange(10**6)}"
            for _ in range(sampling.num_candidates)
        )
        ids = tuple(
            np.array([*self.tokenizer.encode(text), self.tokenizer.eos_token_id], np.int32) for text in texts
        )
        return Generation(texts, ids, np.zeros(len(texts), np.float32), ("stop",) * len(texts))
