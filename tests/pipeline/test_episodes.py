"""`source: given`, from a log to a trained model."""

import json
import shutil

import numpy as np
import pytest
import torch
import transformers
from typer.testing import CliRunner

import rayflow
from rayflow.cli.app import app
from rayflow.errors import ConfigError
from rayflow.training.metrics import read_metrics

ASK = {"role": "user", "content": "Which colour?"}
TOOLS = [
    {"type": "function", "function": {"name": "look", "parameters": {"type": "object", "properties": {}}}}
]
CALL = {
    "role": "assistant",
    "content": "",
    "tool_calls": [{"type": "function", "function": {"name": "look", "arguments": {}}}],
}
CHATML = (
    "{% for t in tools or [] %}{{ t.function.name }};{% endfor %}{% for m in messages %}<|im_start|>{{ m.role }}\n"
    "{{ m.content }}{% for c in m.tool_calls or [] %}[{{ c.function.name }}]{% endfor %}<|im_end|>\n{% endfor %}"
    "{% if add_generation_prompt %}<|im_start|>assistant\n{% endif %}"
)
# As Qwen3 does without reasoning: only the last turn has the empty trace.
REWRITING = CHATML.replace(
    "{{ m.content }}", "{% if loop.last and m.role == 'assistant' %}(){% endif %}{{ m.content }}"
).replace("assistant\n{% endif", "assistant\n(){% endif")


def episode(colour, reward):
    turns = [ASK, CALL, {"role": "tool", "content": "red"}, {"role": "assistant", "content": colour}]
    return {"messages": turns, "tools": TOOLS, "reward": reward}


def write(path, rows):
    path.write_text("".join(json.dumps(row) + "\n" for row in rows))
    return {"path": str(path)}


def with_template(tiny_model, folder, template):
    shutil.copytree(tiny_model, folder)
    (folder / "chat_template.jinja").write_text(template)
    return str(folder)


def given(tmp_path, model, rows, **more):
    return {
        "name": "given",
        "runs_dir": str(tmp_path),
        "model": model,
        "source": "given",
        "prompts": {"train": write(tmp_path / "log.jsonl", rows)},
        "train": {"loss": "sft", "precision": "float32"},
        "select": {"min_reward": 1},
        "compute": {"runner": "local"},
    } | more


def first_loss(tmp_path):
    (path,) = tmp_path.glob("given/*-train/metrics.jsonl")
    return read_metrics(path)[0]["loss"]


def plain_loss(model, pieces):
    """Summed over the pieces that are marked as the assistant's."""
    ids = torch.tensor([[token for tokens, _ in pieces for token in tokens]])
    labels = torch.tensor([[token if own else -100 for tokens, own in pieces for token in tokens]])
    loaded = transformers.AutoModelForCausalLM.from_pretrained(model, dtype=torch.float32)
    return loaded(ids, labels=labels).loss.item() * int((labels >= 0).sum())


@pytest.mark.parametrize(
    ("template", "opening"), [(CHATML, ""), (REWRITING, "()")], ids=["chatml", "rewriting"]
)
def test_an_episodes_loss_is_that_of_transformers_with_a_mask(template, opening, tiny_model, tmp_path):
    model = with_template(tiny_model, tmp_path / "model", template)
    rayflow.run(given(tmp_path, model, [episode("blue", 0), episode("red", 1)]))
    start = f"<|im_start|>assistant\n{opening}"
    texts = [
        (f"look;<|im_start|>user\nWhich colour?<|im_end|>\n{start}", False),
        ("[look]<|im_end|>", True),
        (f"\n<|im_start|>tool\nred<|im_end|>\n{start}", False),
        ("red<|im_end|>", True),
    ]
    tokenizer = transformers.AutoTokenizer.from_pretrained(model)
    pieces = [(tokenizer.encode(text, add_special_tokens=False), own) for text, own in texts]
    assert first_loss(tmp_path) == pytest.approx(plain_loss(model, pieces), rel=1e-4)


def test_logged_token_ids_are_trained_as_they_are(tiny_model, tmp_path):
    prompt = transformers.AutoTokenizer.from_pretrained(tiny_model).encode(ASK["content"])
    output = [
        {"role": "assistant", "content": "a", "prompt_token_ids": prompt, "generation_token_ids": [11, 12]},
        {"role": "user", "content": "b"},
        {
            "role": "assistant",
            "content": "c",
            "prompt_token_ids": [*prompt, 11, 12, 13],
            "generation_token_ids": [14],
        },
    ]
    foreign = [output[0] | {"prompt_token_ids": [20, 21]}]
    rows = [
        {"responses_create_params": {"input": [ASK]}, "response": {"output": o}, "reward": 1}
        for o in (output, foreign)
    ]
    rayflow.run(given(tmp_path, tiny_model, rows))
    pieces = [(prompt, False), ([11, 12], True), ([13], False), ([14], True)]
    assert first_loss(tmp_path) == pytest.approx(plain_loss(tiny_model, pieces), rel=1e-4)
    notes = " ".join(json.loads((tmp_path / "given/summary.json").read_text())["notes"])
    assert "not this policy's own samples" in notes and "Left out: 1 response" in notes


def command(*arguments):
    return CliRunner().invoke(app, list(map(str, arguments)), catch_exceptions=False).output


def test_pairs_of_episodes_are_trained_selected_again_traced_and_exported(tiny_model, tmp_path):
    model = with_template(tiny_model, tmp_path / "model", CHATML)
    rows = [episode("blue", 0), {"question": "Alone?", "response": "yes", "reward": 1}, episode("red", 1)]
    settings = given(
        tmp_path, model, rows, train={"precision": "float32"}, reference={"precision": "float32"}
    )
    run = rayflow.run({key: value for key, value in settings.items() if key != "select"})
    assert first_loss(tmp_path) == pytest.approx(np.log(2), abs=1e-4)
    command("export", run.folder)
    (pair,) = map(json.loads, (tmp_path / "given/preferences.jsonl").read_text().splitlines())
    assert [turn["content"] for turn in pair["chosen"]] == ["", "red", "red"] and pair["tools"] == TOOLS
    assert pair["chosen"][0]["tool_calls"][0]["function"]["name"] == "look" and pair["prompt"] == [ASK]
    assert "assistant: blue" in command("lineage", run.folder, pair["pair_id"])
    again = ("--set=select={kind: top_k, num_accepted: 1}", "--set=pair=none", "--set=train.loss=sft")
    assert "stored" in command("select", run.folder, "--name=best", *again)
    assert json.loads((tmp_path / "best/summary.json").read_text())["selection"]["num_accepted"] == 2


def test_given_responses_are_diagnosed_and_not_credited_to_the_policy(tiny_model, tmp_path):
    rows = [
        {"question": q, "response": text, "reward": text == "yes"} for q in "abcd" for text in ("yes", "no")
    ]
    settings = {
        key: value
        for key, value in given(tmp_path, tiny_model, rows).items()
        if key not in ("select", "train")
    }
    run = rayflow.run(settings, until="select")
    assert "Diagnosis: " in command("diagnose", run.folder)
    card = command("publish", run.folder, "me/pairs", "--preferences", "--dry-run")
    assert "| Responses by | the source dataset |" in card and "temperature" not in card


def test_a_reward_scores_what_the_data_has_not_rated(tiny_model, tmp_path):
    rows = [{"question": "1 + 1?", "response": text, "answer": "2"} for text in "123"]
    run = rayflow.run(given(tmp_path, tiny_model, rows, reward={"kind": "exact"}), until="select")
    table = run.candidates().to_pydict()
    assert table["reward"] == [0, 1, 0] and table["accepted"] == [False, True, False]


@pytest.mark.parametrize(
    ("changes", "said"),
    [
        ({"select": None}, "set select.min_reward"),
        ({}, "Name its column with reward_column.*stars"),
        ({"reference": {"source": "sampler"}}, "no log-probabilities"),
    ],
)
def test_what_cannot_be_known_is_asked_for(changes, said, tiny_model, tmp_path):
    with pytest.raises(ConfigError, match=said):
        rayflow.run(
            given(tmp_path, tiny_model, [{"question": "q", "response": "a", "stars": 1}], **changes),
            dry_run=True,
        )


def test_other_sources_refuse_a_reward_that_they_would_ignore(tiny_model, tmp_path):
    rows = [{"messages": [ASK, {"role": "assistant", "content": "red"}], "reward": 0}]
    with pytest.raises(ConfigError, match="set source: given"):
        rayflow.run(given(tmp_path, tiny_model, rows, source="targets", select=None), dry_run=True)


def test_nights_add_each_days_episodes_and_train_on_their_turns(tiny_model, tmp_path):
    from deltalake import DeltaTable

    model = with_template(tiny_model, tmp_path / "model", CHATML)
    settings = given(tmp_path, model, [], refresh={"missing": "keep", "train": True})
    settings["prompts"] = {"train": {"path": str(tmp_path / "{date}.jsonl")}}
    write(tmp_path / "2026-12-01.jsonl", [episode("blue", 0), episode("red", 1)])
    write(tmp_path / "2026-12-02.jsonl", [episode("Red", 1), episode("red", 1)])
    for day in ("2026-12-01", "2026-12-02"):
        assert rayflow.refresh(settings, date=day).status == "promoted"
    (row,) = DeltaTable(str(tmp_path / "given/table")).to_pyarrow_table().to_pylist()
    assert row["rewards"] == [0, 1, 1] and row["accepted"] == [1, 2] and row["policy"].startswith("given-")
    (tmp_path / "alone").mkdir()
    rayflow.run(given(tmp_path / "alone", model, [episode("red", 1)]))
    (trained,) = tmp_path.glob("given/trained/version-1/*-train/metrics.jsonl")
    assert read_metrics(trained)[0]["loss"] == pytest.approx(first_loss(tmp_path / "alone"))
