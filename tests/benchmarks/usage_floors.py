"""The floors of the `usage` benchmark: what a short script does for the same result, without checks or resuming."""

from __future__ import annotations

import asyncio
import csv
import hashlib
import json
import unicodedata
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq

from rayflow.engines.base import SamplingOptions
from rayflow.engines.fake import FakeEngine
from tests.benchmarks.usage_projects import MAX_TOKENS, NUM_CANDIDATES, TEMPLATE

Row = dict[str, Any]


def rows_of(path: str) -> Iterator[Row]:
    if path.endswith(".xlsx"):
        from python_calamine import CalamineWorkbook

        names, *rows = CalamineWorkbook.from_path(path).get_sheet_by_index(0).to_python()
        yield from (dict(zip(names, row, strict=True)) for row in rows)
    elif path.endswith(".parquet"):
        yield from pq.read_table(path).to_pylist()
    else:
        with open(path, newline="") as file:
            yield from csv.DictReader(file) if path.endswith(".csv") else map(json.loads, file)


def prompts(path: str) -> list[Row]:
    """Each distinct prompt of a table as a chat, with an id and the row's columns."""
    found = {}
    for row in rows_of(path):
        text = TEMPLATE.format(**row) if "message" in row else row.get("question") or row["prompt"]
        messages = [{"role": "user", "content": text}]
        key = hashlib.sha256(json.dumps(messages).encode()).hexdigest()[:16]
        found.setdefault(key, {"id": key, "messages": messages, "columns": json.dumps(row)})
    return list(found.values())


def store(rows: Iterable[Row], path: str = "floor.parquet") -> str:
    pq.write_table(pa.Table.from_pylist(list(rows)), path, compression="zstd")
    return path


def _text(row: Row) -> str:
    return row["messages"][0]["content"]


def _runs(text: str, size: int) -> set[str]:
    words = text.lower().split()
    return {" ".join(words[i : i + size]) for i in range(len(words) - size + 1)}


def decontaminated(rows: list[Row], benchmark: str) -> list[Row]:
    known = {run for row in prompts(benchmark) for run in _runs(_text(row), 8)}
    return [row for row in rows if known.isdisjoint(_runs(_text(row), 8))]


def without_near_duplicates(rows: list[Row]) -> list[Row]:
    from datasketch import MinHash, MinHashLSH

    index, kept = MinHashLSH(threshold=0.8), []
    sketches = MinHash.generator([each.encode() for each in _runs(_text(row), 3)] for row in rows)
    for row, sketch in zip(rows, sketches, strict=True):
        if not index.query(sketch):
            index.insert(row["id"], sketch)
            kept.append(row)
    return kept


def sampled(rows: list[Row], num_candidates: int = NUM_CANDIDATES, model: str = "fake") -> list[Row]:
    """With the fake engine's responses, and their numbers of words as rewards."""
    engine = FakeEngine(FakeEngine.Config())
    engine.setup(model)
    sampling = SamplingOptions(num_candidates=num_candidates, max_tokens=MAX_TOKENS)

    async def sample() -> None:
        for row in rows:
            text = engine.tokenizer.apply_chat_template(
                row["messages"], add_generation_prompt=True, tokenize=False
            )
            ids = np.array(engine.tokenizer(text)["input_ids"], np.int32)
            made = await engine.generate(ids, sampling, 0)
            row.update(prompt_ids=ids, responses=made.responses, token_ids=list(made.token_ids))
            row.update(logprobs=made.logprobs, rewards=[len(each.split()) for each in made.responses])

    asyncio.run(sample())
    return rows


def accepted(rewards: Any, rng: np.random.Generator, wanted: int = 4, beta: float = 0.5) -> list[int]:
    """Algorithm 1 of the RSO paper."""
    left, found = dict(enumerate(rewards)), list[int]()
    while len(found) < wanted:
        best = max(left.values())
        for index, reward in list(left.items()):
            if len(found) < wanted and rng.random() < np.exp((reward - best) / beta):
                found.append(index)
                del left[index]
    return found


def paired(rows: list[Row]) -> list[Row]:
    rng = np.random.default_rng(0)
    for row in rows:
        chosen = accepted(row["rewards"], rng)
        row["pairs"] = [sorted(chosen[i : i + 2], key=row["rewards"].__getitem__) for i in (0, 2)]
    return rows


def export(path: str) -> None:
    with open("floor.jsonl", "w") as file:
        for row in pq.read_table(path, columns=["messages", "responses", "pairs"]).to_pylist():
            for pair in row["pairs"]:
                rejected, chosen = ([{"role": "assistant", "content": row["responses"][i]}] for i in pair)
                file.write(
                    json.dumps({"prompt": row["messages"], "chosen": chosen, "rejected": rejected}) + "\n"
                )


def logprobs(model: str, rows: list[Row]) -> np.ndarray:
    """Of each response, in padded batches of 32."""
    import torch
    from transformers import AutoModelForCausalLM

    network, found = AutoModelForCausalLM.from_pretrained(model), []
    parts = [(row["prompt_ids"], ids) for row in rows for ids in row["token_ids"]]
    for start in range(0, len(parts), 32):
        batch = parts[start : start + 32]
        ids = torch.nn.utils.rnn.pad_sequence(
            [torch.tensor(np.concatenate(each)).long() for each in batch], True
        )
        with torch.inference_mode():
            tokens = network(ids).logits[:, :-1].log_softmax(-1).gather(-1, ids[:, 1:, None])
        found += [
            float(own[len(a) - 1 : len(a) + len(b) - 1].sum())
            for own, (a, b) in zip(tokens, batch, strict=True)
        ]
    return np.array(found).reshape(len(rows), -1)


def interval(values: Any) -> np.ndarray:
    rng = np.random.default_rng(0)
    return np.quantile([rng.choice(values, len(values)).mean() for _ in range(10_000)], [0.025, 0.975])


def agreement(path: str) -> float:
    """How often the number of words prefers the chosen response. Each distinct pair is written with its scores."""
    results = {}
    for row in rows_of(path):
        key = hashlib.sha256(
            json.dumps([row["prompt"], row["chosen"], row["rejected"]]).encode()
        ).hexdigest()[:16]
        chosen, rejected = len(row["chosen"].split()), len(row["rejected"].split())
        results[key] = row | {
            "id": key,
            "chosen_score": chosen,
            "rejected_score": rejected,
            "margin": chosen - rejected,
        }
    Path("floor.jsonl").write_text("".join(json.dumps(each) + "\n" for each in results.values()))
    return float(np.mean([each["margin"] > 0 for each in results.values()]))


def exact_match(row: Row, responses: list[str]) -> np.ndarray:
    """As the reward `exact` compares: after any reasoning trace, in Unicode's NFC, and with single spaces."""
    gold, *answers = (
        " ".join(unicodedata.normalize("NFC", text.rpartition("</think>")[2]).split())
        for text in (row["answer"], *responses)
    )
    return np.array([each == gold for each in answers], float)


def train(model: str, texts: list[str], is_reward_model: bool = False) -> None:
    """One epoch of AdamW on padded batches of 8 texts. For a reward model, chosen and rejected texts alternate."""
    import torch
    from transformers import AutoModelForCausalLM, AutoModelForSequenceClassification, AutoTokenizer

    tokenizer = AutoTokenizer.from_pretrained(model)
    kind = AutoModelForSequenceClassification if is_reward_model else AutoModelForCausalLM
    network = kind.from_pretrained(model, num_labels=1)
    optimizer = torch.optim.AdamW(network.parameters())
    for start in range(0, len(texts), 8):
        batch = tokenizer(texts[start : start + 8], padding=True, return_tensors="pt")
        if is_reward_model:
            scores = network(**batch).logits
            loss = -torch.nn.functional.logsigmoid(scores[::2] - scores[1::2]).mean()
        else:
            loss = network(**batch, labels=batch["input_ids"]).loss
        loss.backward()
        optimizer.step()
        optimizer.zero_grad()
    network.save_pretrained("floor-model")
