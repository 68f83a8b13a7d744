"""An engine that plays the turns which its prompt lists, and a job that uses it."""

import json
import os
import re
from importlib.metadata import distribution
from pathlib import Path

import numpy as np

from rayflow.core.options import KindOptions
from rayflow.engines.base import Generation
from rayflow.models.chat.tokenizer import read_tokenizer
from rayflow.models.chat.tool_calls import ParsedTurn, ToolCall

TEMPLATES = Path(distribution("trl").locate_file("trl/chat_templates"))
OPENING = "<|im_start|>assistant\n"


def call(name, **arguments):
    return ParsedTurn("", (ToolCall(name, arguments),)).text()


def prompt(*episodes, number=0):
    """Each episode is a list of the assistant's turns, and has another first one."""
    return [{"role": "user", "content": f"{number} Play {json.dumps(episodes)}"}]


class Scripted:
    """It spells a turn letter by letter, so that tokenizing its text again would give other ids."""

    class Config(KindOptions):
        pid_file: str = ""

    max_model_len = 4096

    def __init__(self, options):
        self.options = options

    def setup(self, model):
        self.tokenizer = read_tokenizer(model)
        if (
            self.options.pid_file
        ):  # only here: a tool that read the file while it is rewritten would find it empty
            Path(self.options.pid_file).write_text(str(os.getpid()))

    async def generate(self, prompt_token_ids, sampling, seed):
        asked, *said = self.tokenizer.decode(prompt_token_ids).split(OPENING)
        texts = self.turns(asked, said, sampling.num_candidates)
        whole = [
            [*(i for c in text for i in self.tokenizer.encode(c)), self.tokenizer.eos_token_id]
            for text in texts
        ]
        ids = tuple(np.array(each[: sampling.max_tokens], np.int32) for each in whole)
        return Generation(
            responses=tuple(self.tokenizer.decode(each, skip_special_tokens=True) for each in ids),
            token_ids=ids,
            logprobs=np.array([-len(each) for each in ids], np.float32),
            finish_reasons=tuple("stop" if len(each) <= sampling.max_tokens else "length" for each in whole),
        )

    def turns(self, asked, said, count):
        listed = asked.partition(" Play ")[2]
        episodes = json.JSONDecoder().raw_decode(listed)[0] if listed else [["a"]]
        if len(said) > 1:
            episodes = [each for each in episodes if said[0].startswith(each[0] + "<|im_end|>")]
        return [episodes[i % len(episodes)][len(said) - 1] for i in range(count)]

    def close(self):
        pass


class Querying(Scripted):
    """An agent for the project of `init --tools`. Its first candidate counts rightly, and it repeats the result."""

    def turns(self, asked, said, count):
        if len(said) > 1:
            return [re.search(r"\[\((\d+),", said[0])[1]]
        found = re.search(r"How many (\w+) orders from (\w+) are (\w+)", asked)
        where = "product = '{}' AND city = '{}' AND status = '{}'".format(*found.groups()) if found else "0"
        return [
            call("run_sql", query=f"SELECT COUNT(*) + {i} FROM orders WHERE {where}") for i in range(count)
        ]


def job(directory, model, rows, environment, **settings):
    """The settings of a run on these rows."""
    (directory / "rows.jsonl").write_text("".join(json.dumps(row) + "\n" for row in rows))
    return {
        "name": "agent",
        "runs_dir": str(directory / "runs"),
        "model": model,
        "prompts": {"train": {"path": str(directory / "rows.jsonl")}},
        "sample": {"engine": {"kind": f"{__name__}:Scripted"}, "num_candidates": 4},
        "environment": environment,
        "select": "all",
        "pair": "best_worst",
        "compute": {"runner": "local", "train": {"num_workers": 1}},
    } | settings
