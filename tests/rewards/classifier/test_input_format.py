"""A classifier gets the input that it was trained on. The expected rewards come from plain transformers."""

from __future__ import annotations

import json
import shutil
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from pydantic import ValidationError

from rayflow.core.rows import Prompt
from rayflow.errors import ConfigError, ModelError, RewardError
from rayflow.rewards.classifier.reward import ClassifierReward
from tests.rewards.classifier.test_reward import CHAT, PLAIN, logit_at_last_token, reward
from tests.rewards.conftest import TEMPLATE, save_encoder, with_template

QUESTION = "What did you think ?"
ANSWERS = ["the film was good .", "bad", "a very very very dull story"]


def in_transformers(model: str, *texts: list[str], **arguments: Any) -> np.ndarray:
    """The logits of each text or pair on its own: [n, labels]."""
    import torch
    from transformers import AutoModelForSequenceClassification, AutoTokenizer

    loaded = AutoModelForSequenceClassification.from_pretrained(model).eval()
    tokenizer = AutoTokenizer.from_pretrained(model)
    with torch.inference_mode():
        inputs = [
            tokenizer(*([text] for text in each), return_tensors="pt", **arguments)
            for each in zip(*texts, strict=True)
        ]
        return np.concatenate([loaded(**each).logits.numpy() for each in inputs])


def plain(text: str) -> Prompt:
    return Prompt(prompt_id="p", prompt=text, messages=(), target=None)


def chat(*turns: tuple[str, str]) -> Prompt:
    messages = tuple({"role": role, "content": content} for role, content in turns)
    return Prompt(prompt_id="p", prompt=None, messages=messages, target=None)


def unloaded(model: str, **options: Any) -> ClassifierReward:
    return ClassifierReward(ClassifierReward.Config(model=model, **options))


@pytest.mark.parametrize("family", ["bert", "deberta-v2", "roberta"])
def test_an_encoder_with_one_output_gets_a_pair(family: str, tmp_path: Path) -> None:
    model, answers = save_encoder(tmp_path, family), [*ANSWERS, ""]
    expected = in_transformers(model, [QUESTION] * 4, answers)[:, 0]
    assert np.abs(expected - in_transformers(model, [f"{QUESTION} {a}" for a in answers])[:, 0]).max() > 0.01
    for prompt in (PLAIN, CHAT):
        assert reward(model).score(prompt, answers) == pytest.approx(expected, abs=1e-4)


def test_token_types_reach_the_model(pair_model: str) -> None:
    without = in_transformers(pair_model, [QUESTION] * 3, ANSWERS, return_token_type_ids=False)[:, 0]
    assert np.abs(reward(pair_model).score(CHAT, ANSWERS) - without).max() > 0.01


@pytest.mark.parametrize(
    ("prompt", "first"),
    [
        (chat(("system", "so bright"), ("user", "a story")), "so bright a story"),
        (
            chat(("user", "a story"), ("assistant", "bad"), ("user", "so ?")),
            "user: a story assistant: bad user: so ?",
        ),
    ],
)
def test_every_turn_is_in_the_first_text(pair_model: str, prompt: Prompt, first: str) -> None:
    expected = in_transformers(pair_model, [first] * 3, ANSWERS)[:, 0]
    assert reward(pair_model).score(prompt, ANSWERS) == pytest.approx(expected, abs=1e-4)


def test_a_separator_in_a_response_stays_text(pair_model: str) -> None:
    (ids,) = unloaded(pair_model).encoder.encode(CHAT, [("good <eos> bad", True)]).input_ids
    assert ids.count(1) == 2


def test_a_long_pair_is_truncated_only_on_request(pair_model: str) -> None:
    long, answer = plain("dull " * 30 + QUESTION), "the film was good"
    with pytest.raises(RewardError, match="exceeds the reward model's.*set the reward's truncation"):
        reward(pair_model, max_length=14).score(long, [answer])
    built = reward(pair_model, max_length=14, truncation="prompt")
    expected = in_transformers(pair_model, [f"dull dull {QUESTION}"], [answer])[:, 0]
    assert built.score(long, [answer]) == pytest.approx(expected, abs=1e-4)
    with pytest.raises(RewardError, match="leaves no tokens for its prompt"):
        built.score(long, ["bad " * 11])
    answer = "the film was good " * 5
    expected = in_transformers(pair_model, [long.text], [answer], truncation=True, max_length=14)[:, 0]
    found = reward(pair_model, max_length=14, truncation="longest_first").score(long, [answer])
    assert found == pytest.approx(expected, abs=1e-4)


def test_the_longest_input_follows_the_position_embeddings(tmp_path: Path) -> None:
    roberta = save_encoder(tmp_path / "roberta", "roberta")
    assert unloaded(roberta).encoder.max_length == 62
    deberta = save_encoder(tmp_path / "deberta", "deberta-v2")
    assert reward(deberta, max_length=200).score(PLAIN, ["bad " * 100]).shape == (1,)


def test_a_sentiment_model_gets_one_text_and_its_label_by_name(tmp_path: Path) -> None:
    model = save_encoder(tmp_path, id2label={0: "NEGATIVE", 1: "POSITIVE"})
    expected = in_transformers(model, [PLAIN.text + answer for answer in ANSWERS])[:, 1]
    for label in ("POSITIVE", "positive", 1, "1"):
        assert reward(model, label=label).score(PLAIN, ANSWERS) == pytest.approx(expected, abs=1e-4)
    alone = reward(model, label="NEGATIVE", input_format="response").score(CHAT, ANSWERS)
    assert alone == pytest.approx(in_transformers(model, ANSWERS)[:, 0], abs=1e-4)
    with pytest.raises(ConfigError, match="label: good.*NEGATIVE.*POSITIVE"):
        reward(model, label="good")
    with pytest.raises(ValidationError, match="put it in quotes"):
        unloaded(model, label=True)


@pytest.mark.parametrize(
    ("fixture", "settings", "expected"),
    [
        ("pair_model", {"id2label": {"0": "contradiction", "1": "entailment"}}, "pair"),
        ("pair_model", {"id2label": {"0": "a", "1": "b"}, "sentence_transformers": {}}, "pair"),
        ("pair_model", {"id2label": {"0": "a", "1": "b"}, "finetuning_task": "qnli"}, "pair"),
        ("pair_model", {"id2label": {"0": "neutral", "1": "toxic"}}, "text"),
        ("bert_model", {}, "text"),
        ("pad_is_eos_model", {}, "text"),
        ("chat_model", {"id2label": {"0": "helpfulness", "1": "coherence"}}, "chat"),
        ("chat_model", {"id2label": {"0": "negative", "1": "positive"}}, "text"),
        ("chat_model", {"rayflow_encoding": "policy"}, "policy"),
    ],
)
def test_the_format_follows_from_the_models_files(
    fixture: str, settings: dict[str, Any], expected: str, request: pytest.FixtureRequest, tmp_path: Path
) -> None:
    path = Path(shutil.copytree(request.getfixturevalue(fixture), tmp_path / "model")) / "config.json"
    path.write_text(json.dumps(json.loads(path.read_text()) | settings))
    assert unloaded(str(path.parent)).encoder.format == expected


@pytest.mark.parametrize(
    "prompt",
    [PLAIN, CHAT, plain(f"user : {QUESTION} <eos>assistant : ")],
    ids=["plain", "chat", "rendered"],
)
def test_a_chat_model_gets_its_template_whatever_the_prompt(chat_model: str, prompt: Prompt) -> None:
    texts = [f"user : {QUESTION} <eos>assistant : {answer} <eos>" for answer in ANSWERS]
    expected = [logit_at_last_token(chat_model, text) for text in texts]
    assert reward(chat_model).score(prompt, ANSWERS) == pytest.approx(expected, abs=1e-4)


def test_a_template_can_be_given(pad_is_eos_model: str, chat_model: str) -> None:
    found = reward(pad_is_eos_model, chat_template=TEMPLATE).score(PLAIN, ANSWERS)
    np.testing.assert_array_equal(found, reward(chat_model).score(PLAIN, ANSWERS))


def test_a_rejected_system_message_joins_the_question(chat_model: str, tmp_path: Path) -> None:
    rejects = "{% if messages[0].role == 'system' %}{{ raise_exception('No system') }}{% endif %}"
    model = with_template(chat_model, tmp_path / "model", rejects + TEMPLATE)
    expected = logit_at_last_token(model, "user : so bright a story <eos>assistant : bad <eos>")
    found = reward(model).score(chat(("system", "so bright"), ("user", "a story")), ["bad"])
    assert found == pytest.approx([expected], abs=1e-4)


def test_last_non_padding_is_what_transformers_reads(chat_model: str) -> None:
    texts = [f"user : {QUESTION} <eos>assistant : {answer} <eos>" for answer in ANSWERS]
    expected = in_transformers(chat_model, texts, return_token_type_ids=False)[:, 0]
    found = reward(chat_model, pooling="last_non_padding").score(CHAT, ANSWERS)
    assert found == pytest.approx(expected, abs=1e-4)
    assert np.abs(reward(chat_model).score(CHAT, ANSWERS) - expected).max() > 0.05


@pytest.mark.parametrize(
    ("fixture", "options", "message"),
    [
        ("pair_model", {"input_format": "chat"}, "has no chat template"),
        ("pair_model", {"input_format": "pair", "chat_template": TEMPLATE}, "chat_template is for"),
        ("pair_model", {"pooling": "last_non_padding"}, "pooling is for decoders"),
        ("chat_model", {"truncation": "prompt"}, "truncation is for a pair"),
    ],
)
def test_a_setting_that_does_not_fit_is_refused_without_weights(
    fixture: str, options: dict[str, Any], message: str, request: pytest.FixtureRequest
) -> None:
    with pytest.raises(ConfigError, match=message):
        unloaded(request.getfixturevalue(fixture), **options).check_row(PLAIN)


def test_a_model_with_its_own_code_is_sent_to_a_server() -> None:
    with pytest.raises(ModelError, match="Serve it, and use `kind: http`"):
        unloaded("m").check({"architectures": ["Qwen2ForRewardModel"]})


@pytest.mark.parametrize("base", ["tiny_model", "pair_model"])
def test_an_adapter_scores_as_in_peft(base: str, request: pytest.FixtureRequest, tmp_path: Path) -> None:
    import peft
    import torch
    from transformers import AutoModelForSequenceClassification, AutoTokenizer

    path = request.getfixturevalue(base)
    targets = ["q_proj", "v_proj"] if base == "tiny_model" else ["query", "value"]
    with torch.random.fork_rng():
        torch.manual_seed(0)
        model = AutoModelForSequenceClassification.from_pretrained(path, num_labels=1, dtype=torch.float32)
        settings = peft.LoraConfig(task_type="SEQ_CLS", target_modules=targets, init_lora_weights=False)
        model = peft.get_peft_model(model, settings).eval()
        for name, weight in model.named_parameters():
            if "modules_to_save" in name:
                weight.data.normal_()
    model.save_pretrained(tmp_path)
    tokenizer = AutoTokenizer.from_pretrained(path)
    expected = []
    for answer in ANSWERS:
        if base == "tiny_model":
            turns = [*CHAT.messages, {"role": "assistant", "content": answer}]
            inputs = tokenizer.apply_chat_template(turns, return_tensors="pt", return_dict=True)
        else:
            inputs = tokenizer(QUESTION, answer, return_tensors="pt")
        with torch.inference_mode():
            expected.append(model(**inputs).logits.item())
    assert reward(str(tmp_path), backend="auto").score(
        PLAIN if base == "pair_model" else CHAT, ANSWERS
    ) == pytest.approx(expected, abs=1e-3)
    with pytest.raises(ConfigError, match="it is an adapter. Set backend to transformers"):
        unloaded(str(tmp_path), backend="vllm").check_row(CHAT)
