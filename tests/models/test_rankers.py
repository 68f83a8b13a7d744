"""Rankers with an encoder, and rankers with a prompt of their own. Plain transformers is the yardstick."""

import io
import json
import string

import numpy as np
import pytest
import torch
import transformers
from rich.console import Console

from rayflow.config import RunConfig
from rayflow.config.reward import RewardConfig
from rayflow.core.events import emit_all
from rayflow.core.options import build
from rayflow.core.rows import Prompt
from rayflow.errors import ConfigError, ModelError
from rayflow.models.chat.ranker_prompt import RankerPrompt
from rayflow.pipeline.checks.data import data_findings
from rayflow.pipeline.checks.models import ranker_warnings
from rayflow.pipeline.checks.preflight import preflight
from rayflow.plans.reward import build_reward_plan
from rayflow.plans.run import build_run_plan
from rayflow.rewards.models import load_config
from rayflow.rewards.ranker import RankerReward
from rayflow.terminal.listener import printing_to
from rayflow.workflows.job import run_other
from tests.pipeline.test_rated_logs import encoder
from tests.rewards.test_ranker import CHAT, ranker

PROMPT = Prompt(prompt_id="p", prompt="a", messages=(), target=None)
RESPONSES = ("good", "bad", "a b c d", "")
PAIRS = np.array([[0, 1], [2, 1], [3, 0]])
TEMPLATE = (
    "{{ bos_token }}{% for m in messages %}{{ m.role }} {{ m.content }}{% endfor %} "
    "{{ response_a }}|{{ response_b }}\n"
)


def t5(path):
    words = [
        "good",
        "bad",
        "A",
        "B",
        "A]",
        "B]",
        "[CONTEXT]",
        "[RESPONSE",
        "[BETTER]",
        *string.ascii_lowercase,
    ]
    vocab = [(each, -1.0) for each in ("<pad>", "</s>", "<unk>", "▁", *(f"▁{word}" for word in words))]
    transformers.T5Tokenizer(vocab=vocab, extra_ids=0, model_max_length=64).save_pretrained(path)
    sizes = {"d_model": 32, "d_ff": 32, "d_kv": 8, "num_layers": 2, "num_heads": 4}
    transformers.set_seed(0)
    config = transformers.T5Config(vocab_size=len(vocab), decoder_start_token_id=0, **sizes)
    transformers.T5ForConditionalGeneration(config).save_pretrained(path)
    return str(path)


def start(path, architecture):
    return t5(path / "start") if architecture == "T5" else encoder(path / "start", architecture)


def training(path, model, chosen="good", num_epochs=1):
    rows = [{"prompt": each, "chosen": chosen, "rejected": "bad"} for each in string.ascii_lowercase]
    (path / "pairs.jsonl").write_text("".join(json.dumps(row) + "\n" for row in rows))
    return RewardConfig(
        name="ranker",
        runs_dir=str(path),
        kind="ranker",
        model=model,
        data={"train": {"path": str(path / "pairs.jsonl")}, "holdout_fraction": 0.2},
        train={"learning_rate": 1e-2, "batch_size": 4, "num_epochs": num_epochs, "precision": "float32"},
        compute={"runner": "local"},
    )


@torch.no_grad()
def plain_probability(path, architecture, first, second):
    tokenizer = transformers.AutoTokenizer.from_pretrained(path)
    if architecture == "T5":
        inputs = tokenizer(
            f"[CONTEXT] a [RESPONSE A] {first} [RESPONSE B] {second} [BETTER]", return_tensors="pt"
        )
        model = transformers.AutoModelForSeq2SeqLM.from_pretrained(path)
        made = model.generate(**inputs, max_new_tokens=1, output_logits=True, return_dict_in_generate=True)
        return float(made.logits[0][0, tokenizer.convert_tokens_to_ids(["▁A", "▁B"])].softmax(0)[0])
    has_types = "Modern" not in architecture
    inputs = tokenizer("a", f"{first} [SEP] {second}", return_tensors="pt", return_token_type_ids=has_types)
    logits = transformers.AutoModelForTokenClassification.from_pretrained(path)(**inputs).logits[0, 3:, 0]
    middle = len(first.split()) + 1
    return float((logits[:middle].mean() - logits[middle:].mean()).sigmoid())


@pytest.mark.long
@pytest.mark.parametrize(
    "architecture", ["BertForMaskedLM", "ModernBertForMaskedLM", "RobertaForSequenceClassification", "T5"]
)
def test_a_ranker_learns_both_orders_and_loads_in_transformers(architecture, tmp_path):
    config = training(tmp_path, start(tmp_path, architecture), num_epochs=40 if architecture == "T5" else 5)
    run_other(config)
    (path,) = tmp_path.glob("ranker/*-train/model")
    reward = ranker(str(path))
    found = reward.judge_orders(PROMPT, RESPONSES, PAIRS)
    expected = [plain_probability(path, architecture, RESPONSES[i], RESPONSES[j]) for i, j in PAIRS]
    assert found[0].min() > 0.7
    assert found[:, 0] == pytest.approx(expected, abs=1e-4)
    assert ranker_warnings(reward) == []


@pytest.mark.parametrize(
    ("architecture", "token", "count"), [("BertForMaskedLM", "[SEP]", 3), ("T5", "</s>", 1)]
)
def test_a_special_token_in_a_response_stays_text(architecture, token, count, tmp_path):
    prompt = RankerPrompt(*load_config(start(tmp_path, architecture), "ranker"))
    ids = prompt.token_ids(PROMPT, f"good {token} bad", token)
    assert prompt.tokenizer.convert_ids_to_tokens(ids).count(token) == count


@pytest.mark.parametrize(
    ("chosen", "told"),
    [("good", "[CLS] a [SEP] good [SEP] bad [SEP]"), ("good " * 60, "cannot read 20 of the first 20")],
    ids=["fits", "long"],
)
def test_the_dry_run_reads_both_responses(chosen, told, tmp_path):
    config, said = training(tmp_path, start(tmp_path, "BertForMaskedLM"), chosen), io.StringIO()
    with printing_to(Console(file=said)):
        emit_all(data_findings(preflight(build_reward_plan(config))))
    assert told in said.getvalue()


def test_an_untrained_encoder_is_refused(tmp_path):
    with pytest.raises(ModelError, match="not trained as a ranker"):
        ranker(start(tmp_path, "BertForTokenClassification"))


def test_a_template_is_the_whole_input(tiny_model):
    tokenizer = transformers.AutoTokenizer.from_pretrained(tiny_model)
    text = f"{tokenizer.bos_token}user write a short review a joy|{{{{ prompt }}}}\n"
    ids = tokenizer(text, add_special_tokens=False, return_tensors="pt")["input_ids"]
    logits = transformers.AutoModelForCausalLM.from_pretrained(tiny_model)(ids).logits[0, -1].detach()
    expected = logits[tokenizer.convert_tokens_to_ids(["1", "2"])].softmax(0)[0]
    reward = ranker(tiny_model, template=TEMPLATE, letters=["1", "2"])
    assert reward.judge_orders(CHAT, ["a joy", "{{ prompt }}"], PAIRS[:1])[0, 0] == pytest.approx(
        float(expected)
    )
    assert ranker_warnings(reward) == []


@pytest.mark.parametrize(
    ("template", "told"),
    [
        ("{response_a} {response_b}", "must contain"),
        ("{{ context }}", "'context' is undefined"),
        ("{{", "Jinja"),
    ],
)
def test_a_wrong_template_is_refused(template, told):
    with pytest.raises(ValueError, match=told):
        RankerReward.Config(model="org/ranker", template=template)


def test_letters_of_several_tokens_are_refused_before_loading(tiny_model):
    with pytest.raises(ConfigError, match="two different single tokens"):
        build("reward", RankerReward.Config(model=tiny_model, letters=["Response A", "Response B"])).check({})


def test_a_run_warns_once_of_a_ranker_from_elsewhere(tiny_model, tmp_path):
    config = RunConfig(
        name="run",
        runs_dir=str(tmp_path),
        model=tiny_model,
        prompts={"train": {"path": "jobs/prompts/sentiment-train.jsonl"}, "evaluation_fraction": 0.2},
        sample={"max_tokens": 8, "engine": "transformers"},
        reward={"kind": "ensemble", "members": [{"reward": {"kind": "ranker", "model": tiny_model}}]},
        compute={"runner": "local"},
    )
    warnings = [each for looked in preflight(build_run_plan(config)) for each in looked.warnings()]
    assert sum("template and letters" in each for each in warnings) == 1
