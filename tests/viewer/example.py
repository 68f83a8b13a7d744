"""A small run in the stored format, written by hand, with one prompt for each thing that the viewer shows."""

from __future__ import annotations

import json
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import pyarrow as pa

from rayflow.core.rows import (
    Accepted,
    Candidates,
    Criteria,
    Failure,
    Origins,
    PreferencePairs,
    Prompt,
    Reasons,
    Scores,
    SideBySideVerdicts,
    Thoughts,
)
from rayflow.core.schema import schema_of, view
from rayflow.storage.artifact import Artifact
from rayflow.storage.files import write_json
from rayflow.storage.paths import Place

NUM_PROMPTS, SHARD_SIZE = 45, 4
HOSTILE = '</div><script>document.title="run"</script><img src=x onerror="document.title=1">\x1b[31m'
ALL_WRONG, ALL_RIGHT, TRUNCATED, PLANTED, FAILED, CHAT, LONG, RARE = 1, 2, 5, 6, 7, 8, 9, 43
_SAMPLED = view(Candidates, Thoughts, Origins)
_SCORED = view(Scores, Reasons, Criteria)
_CHAT = [
    {"role": "system", "content": 'You can call tools.\n<tools>\n{"name": "add"}\n</tools>'},
    {"role": "user", "content": "What is 8 + 8?"},
    {
        "role": "assistant",
        "content": '<tool_call>\n{"name": "add", "arguments": {"a": 8, "b": 8}}\n</tool_call>',
    },
    {"role": "tool", "content": '{"sum": 16}'},
    {"role": "user", "content": "Say it in a sentence."},
]


def key(number: int) -> str:
    """The id of a prompt."""
    return f"{number:08x}abcdef00"


def write_stage(
    directory: Place,
    record: type[Any],
    rows: Sequence[dict[str, Any]],
    failures: Sequence[tuple[int, Failure]] = (),
    num_stored: int | None = None,
    identity: dict[str, Any] | None = None,
    extra: dict[str, Any] | None = None,
) -> Artifact:
    """A stage with these rows, and failures by shard; unfinished if only `num_stored` shards are written."""
    artifact, num_shards = Artifact(directory), -(-NUM_PROMPTS // SHARD_SIZE)
    artifact.begin({"inputs": {}, **(identity or {})}, num_shards, SHARD_SIZE)
    for index in range(num_shards if num_stored is None else num_stored):
        own = [row for row in rows if int(row["prompt_id"][:8], 16) // SHARD_SIZE == index]
        table = pa.Table.from_pylist(own, schema_of(record))
        artifact.shards.write(index, table, failures=[each for shard, each in failures if shard == index])
    if num_stored is None:
        artifact.commit(0.0, 1.0, extra)
    return artifact


def prompt_row(number: int) -> dict[str, Any]:
    columns = {"__source__": "sums" if number % 3 else "it's maths", "answer": str(2 * number)}
    columns |= {"note": HOSTILE} if number == PLANTED else {"note": "Größe"} if number == RARE else {}
    text = HOSTILE if number == PLANTED else f"What is {number} + {number}?"
    return {
        "prompt_id": key(number),
        "prompt": None if number == CHAT else text,
        "messages": _CHAT if number == CHAT else [],
        "metadata": json.dumps(columns | {"__tool_use__": "internal"}),
    }


def sample_row(number: int, count: int = 6) -> dict[str, Any]:
    responses = [f"Candidate {i} says that the sum is {2 * number + (i + 1) % 2}." for i in range(count)]
    responses[0] = {
        PLANTED: HOSTILE,
        LONG: "Step by step.\n" * 150
        + "A needle in the middle.\n```python\nprint(9 + 9)\n```\n"
        + "And so on.\n" * 150,
        RARE: "A ZEBRA says 100%_sure (maybe).",
    }.get(number, responses[0])
    return {
        "prompt_id": key(number),
        "responses": responses,
        "thoughts": ["<think>Add them.</think>", *[""] * (count - 1)],
        "token_ids": [[1] * (i + 3) for i in range(count)],
        "logprobs": [-1.5] * count,
        "finish_reasons": ["length" if (number, i) == (TRUNCATED, 2) else "stop" for i in range(count)],
        "origins": ["teacher" if i % 2 else "policy" for i in range(count)],
        "origin_models": ["large-2" if i % 2 else "small-1" for i in range(count)],
    }


def score_row(number: int, count: int = 6) -> dict[str, Any]:
    rewards = [{ALL_WRONG: 0.0, ALL_RIGHT: 1.0}.get(number, float(i % 2)) for i in range(count)]
    return {
        "prompt_id": key(number),
        "rewards": rewards,
        "reasons": ["" if each else HOSTILE if number == PLANTED else "another answer" for each in rewards],
        "criteria": ["States the sum"],
        "criterion_tags": [["accuracy"]],
        "criterion_weights": [2.0],
        "criterion_scores": [rewards],
        "label_masses": [[0.98] * count],
        "rationales": [f"Checked against {2 * number}." if i == 1 else "" for i in range(count)],
    }


def write_run(root: Place, num_sampled: int | None = None, num_scored: int | None = None) -> Place:
    """The run; with `num_sampled` shards of samples and `num_scored` of scores, an unfinished one."""
    every = range(NUM_PROMPTS)
    scored = [number for number in every if number != FAILED]
    root.mkdir(parents=True, exist_ok=True)
    write_json(root / "run.json", {"name": root.name, "created": 1_790_000_000})
    refused = [
        (0, Failure(prompt_id="row-3", reason="invalid JSON", detail="line 3: expected a value")),
        (3, Failure(prompt_id=key(0), reason="duplicate prompt", detail="line 14")),
    ]
    sources = {"sources": {"sums.jsonl": 30, "maths.jsonl": 15}}
    write_stage(
        root / "01-prompts", Prompt, [*map(prompt_row, every)], refused, None, {"rows": "Prompt"}, sources
    )
    write_stage(root / "02-sample", _SAMPLED, [*map(sample_row, every)], num_stored=num_sampled)
    crash = Failure(prompt_id=key(FAILED), reason="reward failed", detail=f"ZeroDivisionError: {HOSTILE}")
    write_stage(
        root / "03-score", _SCORED, [*map(score_row, scored)], [(FAILED // SHARD_SIZE, crash)], num_scored
    )
    if num_sampled is None:
        write_stage(root / "04-select", Accepted, [{"prompt_id": key(i), "accepted": [3, 0]} for i in scored])
        pairs = {i: [] if i in (ALL_WRONG, ALL_RIGHT) else [[3, 0]] for i in scored}
        rows = [
            {"prompt_id": key(i), "pairs": pairs[i], "label_source": "reward", "margins": [1.0]}
            for i in scored
        ]
        write_stage(root / "05-pair", PreferencePairs, rows)
    return root


def write_evaluation(root: Path) -> Path:
    """A comparison with a judge, and a benchmark. Of every three prompts the first is better, the second worse."""
    every = range(NUM_PROMPTS)
    root.mkdir(parents=True)
    write_json(root / "run.json", {"name": root.name, "created": 1_790_000_100})
    (root / "config.yaml").write_text("policy:\n  model: trained\n")
    prompts, samples = [*map(prompt_row, every)], [sample_row(number, 2) for number in every]

    def scores(right: int) -> list[dict[str, Any]]:
        return [{"prompt_id": key(i), "rewards": [float(i % 3 == right)] * 2} for i in every]

    answers = {"judge_answers": ["A is clearer.", "No idea."], "judge_verdicts": [1.0, float("nan")]}
    judged = [{"prompt_id": key(i), "num_items": 1, "judge_swapped": [0, 1], **answers} for i in every]
    stages = {"prompts": (Prompt, prompts), "bench-gsm8k-prompts": (Prompt, prompts)}
    for side, right in (("baseline", 1), ("policy", 0)):
        stages |= dict.fromkeys((f"{side}-sample", f"bench-gsm8k-sample-{side}"), (_SAMPLED, samples))
        stages |= dict.fromkeys((f"{side}-score-gold", f"bench-gsm8k-score-{side}"), (Scores, scores(right)))
    stages["side-by-side"] = (SideBySideVerdicts, judged)
    for place, (name, (record, rows)) in enumerate(stages.items(), start=1):
        prompts_stage = "bench-gsm8k-prompts" if name.startswith("bench-") else "prompts"
        identity = {"rows": "Prompt"} if record is Prompt else {"inputs": {prompts_stage: "fingerprint"}}
        write_stage(root / f"{place:02d}-{name}", record, rows, identity=identity)
    return root
