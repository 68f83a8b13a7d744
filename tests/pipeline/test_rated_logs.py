"""Rated logs in runs, nights and reward models."""

import io
import string

import pyarrow.parquet as pq
import pytest
import transformers
from rich.console import Console

import rayflow
from rayflow.config import PromptSource
from rayflow.config.refresh import GateOptions
from rayflow.config.reward import RewardConfig
from rayflow.core.events import emit_all
from rayflow.core.rows import GivenPrompt
from rayflow.models.chat.special_tokens import token_ids
from rayflow.models.chat.template import AS_GIVEN
from rayflow.pipeline.checks.data import Looked, data_findings, surveyed
from rayflow.pipeline.stages.prompts import PromptStage
from rayflow.pipeline.stages.reward_model import PreferenceStage
from rayflow.terminal.listener import printing_to
from rayflow.workflows.job import run_other
from rayflow.workflows.refresh.folder import RefreshFolder
from rayflow.workflows.refresh.table.delta import PreferenceTable
from tests.pipeline.test_episodes import CHATML, given, with_template, write
from tests.sources.test_logs import TRACED, vote

pytestmark = pytest.mark.long


def trained(tmp_path, tiny_model, rows, **more):
    model = with_template(tiny_model, tmp_path / "model", CHATML)
    rayflow.run(given(tmp_path, model, rows, **more), until="select")
    (shard,) = tmp_path.glob("given/*-sample/shards/*.parquet")
    (row,) = pq.read_table(shard).to_pylist()
    texts = map(transformers.AutoTokenizer.from_pretrained(model).decode, row["token_ids"])
    return list(zip(texts, row["rewards"], strict=True))


def test_a_trace_is_trained_and_a_truncated_response_gets_no_end(tiny_model, tmp_path):
    rows = [vote("Lima.", 1, reasoning_content="Peru."), vote("It is", 0, finish_reason="length")]
    assert trained(tmp_path, tiny_model, rows, sample={"thoughts": "keep"}) == [
        (TRACED + "<|im_end|>", 1),
        ("It is", 0),
    ]


def test_responses_that_differ_in_a_dropped_trace_are_one(tiny_model, tmp_path):
    rows = [vote("Lima.", [5, 5], thinking="a"), vote("Lima.", 2, thinking="b"), vote("ab " * 10**6, 1)]
    assert trained(tmp_path, tiny_model, rows) == [("Lima.<|im_end|>", 4)]


def test_token_ids_are_those_of_transformers_also_after_a_truncating_call(tiny_model):
    tokenizer, text = transformers.AutoTokenizer.from_pretrained(tiny_model), " Größe 猫<|im_end|>\n"
    expected = tokenizer(text, add_special_tokens=False)["input_ids"]
    assert token_ids(tokenizer, text) == expected
    tokenizer(text, truncation=True, max_length=2)
    assert token_ids(tokenizer, text) == expected


def night(tmp_path, model, day, rows, name="{date}.jsonl", undated=None, **options):
    """The promoted table's reward of each response."""
    date = f"2026-12-0{day}"
    refresh = {"missing": "keep", "gate": dict.fromkeys(GateOptions.model_fields)}
    settings = given(tmp_path, model, [], refresh=refresh, select="all")
    settings["prompts"] = {"train": {"path": str(tmp_path / name)}}
    if undated:
        settings["prompts"]["train"] = {"mix": [settings["prompts"]["train"], undated]}
    write(tmp_path / name.format(date=date), rows)
    rayflow.refresh(settings, date=date, **options)
    folder, rewards = RefreshFolder(tmp_path / "given"), {}
    for batch in PreferenceTable(folder.table).batches(folder.latest):
        for row in batch.to_pylist():
            rewards.update(zip(row["responses"], row["rewards"], strict=True))
    return rewards


def test_votes_add_up_over_nights_and_a_day_replaces_its_own(tiny_model, tmp_path):
    wrong = [
        vote("a", 1),
        vote("a", 1),
        vote("b", 5),
        vote("c", 1, question="Gone"),
        vote("d", 1, question="Other"),
    ]
    night(tmp_path, tiny_model, 1, wrong)
    second = [vote("a", 4), vote("d", 3, question="Other")]
    assert night(tmp_path, tiny_model, 2, second) == {"a": 2, "b": 5, "c": 1, "d": 2}
    assert night(tmp_path, tiny_model, 1, [vote("a", 5)], recompute=True) == {"a": 4.5, "d": 3}
    write(tmp_path / "2026-12-02.jsonl", [*second, vote("a", 0)])  # a late vote
    assert night(tmp_path, tiny_model, 3, []) == {"a": 3, "d": 3}


def test_an_undated_log_beside_daily_ones_counts_once(tiny_model, tmp_path):
    archive = write(tmp_path / "archive.jsonl", [vote("a", 1), vote("b", 1)])
    assert night(tmp_path, tiny_model, 1, [vote("a", 5)], undated=archive) == {"a": 3, "b": 1}
    write(tmp_path / "2026-12-02.jsonl", [vote("a", 5)])  # a skipped day
    assert night(tmp_path, tiny_model, 3, [vote("a", 5)], undated=archive) == {"a": 4, "b": 1}


def test_a_growing_file_counts_each_vote_once(tiny_model, tmp_path):
    night(tmp_path, tiny_model, 1, [vote("a", 1), vote("b", 1)], "all.jsonl")
    assert night(tmp_path, tiny_model, 2, [vote("a", 1), vote("a", 5)], "all.jsonl") == {"a": 3, "b": 1}


@pytest.mark.parametrize(("num_unusable", "num_seen"), [(0, 10), (15, 25)])
def test_a_log_is_checked_by_its_first_rows_unless_none_is_usable(
    num_unusable, num_seen, tmp_path, monkeypatch
):
    monkeypatch.setattr("rayflow.pipeline.checks.data.LOG_ROWS", 10)
    rows = [vote(None if i < num_unusable else "a", 1, question=f"q{i}") for i in range(40)]
    source = PromptSource(**write(tmp_path / "log.jsonl", rows))
    seen = surveyed(PromptStage(name="prompts", source=source, shard_size=1, writes=GivenPrompt))
    assert (seen.num_usable, seen.is_whole) == (num_seen, bool(num_unusable))


def encoder(path, architecture):
    tokens = ["[PAD]", "[CLS]", "[SEP]", "[UNK]", "[MASK]", "good", "bad", *string.ascii_lowercase]
    transformers.BertTokenizer(vocab={token: i for i, token in enumerate(tokens)}).save_pretrained(path)
    sizes = {"hidden_size": 16, "intermediate_size": 16, "num_hidden_layers": 1, "num_attention_heads": 2}
    ids = {"pad_token_id": 0, "bos_token_id": 1, "cls_token_id": 1, "eos_token_id": 2, "sep_token_id": 2}
    model = getattr(transformers, architecture)
    transformers.set_seed(0)
    model(
        model.config_class(vocab_size=len(tokens), max_position_embeddings=64, **sizes, **ids)
    ).save_pretrained(path)
    return str(path)


@pytest.mark.parametrize("architecture", ["ModernBertForMaskedLM", "AlbertForPreTraining"])
def test_an_encoder_learns_a_reward_from_votes(architecture, tmp_path):
    votes = [("good", 4), ("good", 1), ("good", 5), ("bad", 2)]
    rows = [vote(*each, question=letter) for each in votes for letter in string.ascii_lowercase]
    settings = {
        "name": "reward",
        "runs_dir": str(tmp_path),
        "kind": "classifier",
        "model": encoder(tmp_path / "encoder", architecture),
        "data": {"train": write(tmp_path / "log.jsonl", rows), "holdout_fraction": 0.2},
        "train": {"learning_rate": 1e-2, "batch_size": 1, "precision": "float32"},
        "compute": {"runner": "local"},
    }
    run_other(RewardConfig.model_validate(settings))
    (path,) = tmp_path.glob("reward/*-train/model")
    tokenizer = transformers.AutoTokenizer.from_pretrained(path)
    inputs = tokenizer(
        ["a", "a"], ["good", "bad"], return_tensors="pt", return_token_type_ids="Albert" in architecture
    )
    good, bad = transformers.AutoModelForSequenceClassification.from_pretrained(path)(**inputs).logits
    assert good > bad + 0.1


def test_the_dry_run_reads_as_an_encoder_does(tmp_path):
    rows = [{"prompt": "A", "chosen": "Good " * length, "rejected": "Bad"} for length in (1, 70)]
    source = PromptSource(**write(tmp_path / "pairs.jsonl", rows))
    seen, said = surveyed(PreferenceStage(name="prompts", source=source, shard_size=1)), io.StringIO()
    with printing_to(Console(file=said)):
        emit_all(
            data_findings([Looked(source, seen, encoder(tmp_path / "bert", "BertForMaskedLM"), AS_GIVEN)])
        )
    assert "[CLS] a [SEP] good [SEP]" in said.getvalue()
    assert (
        "cannot read 1 of the first 2 usable rows: a prompt with its response has more than 64"
        in said.getvalue()
    )
