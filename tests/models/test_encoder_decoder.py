"""T5 and BART as policies, compared with plain transformers."""

import asyncio
import json
import string

import numpy as np
import pytest
import torch
import transformers
from tokenizers.pre_tokenizers import ByteLevel
from typer.testing import CliRunner

import rayflow
from rayflow.cli.app import app
from rayflow.core.registry import FAMILIES
from rayflow.core.rows import Prompt
from rayflow.engines.base import SamplingOptions
from rayflow.engines.transformers import TransformersEngine
from rayflow.errors import DataError
from rayflow.models.chat.decoding import ResponseDecoder
from rayflow.models.chat.template import prompt_token_ids, response_token_ids
from rayflow.models.chat.text_loss import lost_characters
from rayflow.models.resolve import context_of, load_tokenizer
from rayflow.training.memory import model_size
from rayflow.training.pack import pack
from rayflow.training.scorers import build_scorer
from tests.training.helpers import gradients, random_branches, small_job

PROMPTS = ["a b c d e f", "g", "h i j"]
LOSSES = sorted(
    {
        path: kind for kind, path in FAMILIES["loss"].items() if kind not in ("weighted_sum", "bradley_terry")
    }.values()
)


def save(family, path):
    transformers.set_seed(0)
    if family == "bart":
        tokens = ["<s>", "<pad>", "</s>", "<unk>", "<mask>", *sorted(ByteLevel.alphabet())]
        tokenizer = transformers.BartTokenizer(vocab={each: i for i, each in enumerate(tokens)}, merges=[])
        sizes = {"layers": 2, "attention_heads": 4, "ffn_dim": 32}
        stacks = {f"{stack}_{name}": n for stack in ("encoder", "decoder") for name, n in sizes.items()}
        config = transformers.BartConfig(vocab_size=len(tokens), d_model=32, init_std=0.3, **stacks)
    else:
        words = ["good", "bad", *string.ascii_lowercase]
        tokens = ["<pad>", "</s>", "<unk>", "▁", *(f"▁{word}" for word in words)]
        tokenizer = transformers.T5Tokenizer(vocab=[(each, -1.0) for each in tokens], extra_ids=0)
        sizes = {"d_model": 32, "d_ff": 48, "d_kv": 8, "num_layers": 2, "num_heads": 4}
        flan = {"feed_forward_proj": "gated-gelu", "tie_word_embeddings": False} if family == "flan" else {}
        config = transformers.T5Config(vocab_size=len(tokens), decoder_start_token_id=0, **sizes, **flan)
    model = transformers.AutoModelForSeq2SeqLM.from_config(config)
    if family == "bart":
        model.final_logits_bias.normal_()
        model.generation_config.update(forced_bos_token_id=0, forced_eos_token_id=None)
    if family == "flan":
        model.lm_head.weight = torch.nn.Parameter(0.3 * torch.randn_like(model.lm_head.weight))
        model.config.tie_word_embeddings = False
    model.save_pretrained(path)
    tokenizer.save_pretrained(path)
    return str(path)


@pytest.fixture(scope="module", params=["t5", "flan", "bart"])
def policy(request, tmp_path_factory):
    return save(request.param, tmp_path_factory.mktemp(request.param))


@pytest.fixture(scope="module")
def t5(tmp_path_factory):
    return save("t5", tmp_path_factory.mktemp("t5"))


def plain(path):
    return transformers.AutoModelForSeq2SeqLM.from_pretrained(
        path
    ), transformers.AutoTokenizer.from_pretrained(path)


def plain_logprob(model, prompt, response):
    ids, labels = (torch.tensor(each).long()[None] for each in (prompt, response))
    return -model(input_ids=ids, labels=labels).loss * len(response)


def plain_answers(path, prompts):
    model, tokenizer = plain(path)
    made = (model.generate(**tokenizer(each, return_tensors="pt"), max_new_tokens=8)[0] for each in prompts)
    return [tokenizer.decode(each, skip_special_tokens=True) for each in made]


def good_words(prompt, response):
    return response.count("good") - len(response) / 100


def job(model, path, **train):
    rows = [
        {"prompt": each, "target": "good" if each < "g" else "bad"} for each in string.ascii_lowercase[:12]
    ]
    (path / "rows.jsonl").write_text("".join(json.dumps(row) + "\n" for row in rows))
    return {
        "name": "run",
        "runs_dir": str(path),
        "model": model,
        "prompts": {"train": {"path": str(path / "rows.jsonl")}},
        "sample": {
            "num_candidates": 16,
            "max_tokens": 8,
            "engine": {"kind": "transformers", "dtype": "float32"},
        },
        "reward": {"kind": "function", "function": f"{__name__}:good_words", "in_process": True},
        "train": {"learning_rate": 1e-2, "batch_size": 4, "precision": "float32", **train},
        "reference": {"precision": "float32"},
        "compute": {"runner": "local"},
    }


def test_prompt_and_response_have_the_tokens_of_transformers(policy):
    tokenizer, expected = load_tokenizer(policy), plain(policy)[1]("a b", text_target="good c")
    prompt = Prompt(prompt_id="p", prompt="a b", messages=(), target=None)
    ids, labels = prompt_token_ids(tokenizer, prompt), response_token_ids(tokenizer, prompt, "good c")
    assert (ids.tolist(), labels.tolist()) == (expected["input_ids"], expected["labels"])
    assert ResponseDecoder(tokenizer).texts(ids, [labels]) == ["good c"]
    assert response_token_ids(tokenizer, prompt, "good c", ended=False).tolist() == expected["labels"][:-1]
    assert tokenizer.eos_token_id not in response_token_ids(tokenizer, prompt, "a </s> b")[:-1]


@pytest.mark.parametrize("checkpointing", [False, True])
def test_values_and_gradients_are_those_of_transformers_with_each_prompt_encoded_once(
    policy, checkpointing, tmp_path
):
    scorer = build_scorer(small_job(policy, tmp_path, tmp_path, gradient_checkpointing=checkpointing))
    groups, model, encoded = random_branches(3, vocabulary=30), plain(policy)[0], []
    scorer.model.get_encoder().register_forward_hook(lambda _, __, output: encoded.append(len(output[0])))
    ours = scorer(pack(groups, shared=False))
    theirs = torch.stack([plain_logprob(model, prompt, each) for prompt, group in groups for each in group])
    assert encoded == [3]
    torch.testing.assert_close(ours, theirs, atol=1e-4, rtol=1e-5)
    torch.testing.assert_close(gradients(scorer.model, ours), gradients(model, theirs), atol=1e-3, rtol=1e-3)


@pytest.mark.parametrize("settings", [{"temperature": 1}, {"temperature": 0, "repetition_penalty": 2.0}])
@torch.no_grad()
def test_the_engine_samples_as_transformers_does(policy, settings):
    engine, (model, tokenizer) = TransformersEngine(TransformersEngine.Config(dtype="float32")), plain(policy)
    engine.setup(policy)
    prompts = [np.array(each) for each in tokenizer(PROMPTS)["input_ids"]]
    sampling = SamplingOptions(num_candidates=6, max_tokens=12, **settings)

    async def together():
        return await asyncio.gather(*(engine.generate(each, sampling, 1) for each in prompts))

    for prompt, made in zip(prompts, asyncio.run(together()), strict=True):
        expected = [float(plain_logprob(model, prompt, each)) for each in made.token_ids]
        assert made.logprobs == pytest.approx(expected, abs=1e-3)
        if not sampling.temperature:
            greedy = model.generate(torch.tensor(prompt)[None], max_new_tokens=12, repetition_penalty=2.0)
            assert made.token_ids[0].tolist() == greedy[0, 1:].tolist()
    engine.close()


def test_memory_estimates_count_both_stacks(policy):
    size = model_size(policy)
    assert (size.layers, size.hidden, size.activations.attention_layers) == (4, 32, 4)


@pytest.mark.long
def test_sft_is_saved_for_transformers_and_generate_gives_its_answers(policy, tmp_path):
    config = job(policy, tmp_path, loss="sft", num_epochs=30, batch_size=12) | {"source": "targets"}
    run = rayflow.run(
        {key: config[key] for key in config.keys() - {"sample", "reward", "reference"}}, quiet=True
    )
    output = rayflow.generate(
        str(run.model), str(tmp_path / "rows.jsonl"), str(tmp_path / "out.jsonl"), quiet=True
    )
    rows = list(map(json.loads, output.read_text().splitlines()))
    answers = plain_answers(run.model, [row["prompt"] for row in rows])
    assert answers == [row["response"] for row in rows] == [row["target"] for row in rows]


@pytest.mark.slow
@pytest.mark.parametrize("loss", LOSSES)
def test_every_loss_makes_the_better_responses_likelier(loss, t5, tmp_path):
    run = rayflow.run(
        job(t5, tmp_path, loss=loss, num_epochs=3) | {"select": {"kind": "top_k", "num_accepted": 4}},
        quiet=True,
    )
    (before, tokenizer), (after, _) = plain(t5), plain(run.model)
    rows = run.candidates(["prompt", "response", "reward"]).to_pylist()[::4]
    texts = [tokenizer([row["prompt"], row["response"]])["input_ids"] for row in rows]
    gains = [(plain_logprob(after, *each) - plain_logprob(before, *each)).item() for each in texts]
    assert np.corrcoef(gains, [row["reward"] for row in rows])[0, 1] > 0


@pytest.mark.slow
@pytest.mark.trainer
@pytest.mark.parametrize("zero_stage", [2, 3])
def test_ray_data_and_two_deepspeed_workers_train_what_one_process_trains(zero_stage, t5, tmp_path):
    config = job(t5, tmp_path, loss="sft_dpo", zero_stage=zero_stage)
    config["prompts"]["evaluation_fraction"] = 0.3
    pools = {"sample": {"num_cpus": 0.5}, "train": {"num_workers": 2, "num_cpus": 0.5}}
    local = rayflow.run(config, quiet=True)
    on_ray = rayflow.run(
        config | {"name": "ray", "compute": {"resident_workers": False, **pools}}, quiet=True
    )
    start, one, two = (
        plain_logprob(plain(each)[0], [6, 1], [4, 1]).item() for each in (t5, local.model, on_ray.model)
    )
    assert abs(one - two) < 0.01 * abs(one - start)
    assert on_ray.summary["evaluation"]["win_rate"] == local.summary["evaluation"]["win_rate"]


@pytest.mark.parametrize(
    ("setting", "advice"),
    [
        ("sample.engine={kind: vllm}", "sample.engine={kind: transformers}"),
        ("train.adapter={rank: 4}", "train.adapter: null"),
        ("sample.structured_outputs={choice: [good, bad]}", "encoder-decoder: remove the setting"),
        ("prompts.train.chat=true", "chat: false"),
    ],
)
def test_the_dry_run_refuses_what_cannot_work(setting, advice, t5, tmp_path):
    (tmp_path / "run.yaml").write_text(json.dumps(job(t5, tmp_path)))
    done = CliRunner().invoke(app, ["run", str(tmp_path / "run.yaml"), "--dry-run", "--set", setting])
    assert done.exit_code and advice in " ".join(f"{done.output} {done.exception}".split())


def test_one_long_document_fails_only_its_row(t5, tmp_path):
    data = tmp_path / "rows.jsonl"
    data.write_text("".join(json.dumps({"prompt": "a " * size}) + "\n" for size in (20, 40_000, 30)))
    settings = {"runs_dir": str(tmp_path), "compute.runner": "local", "sample.max_tokens": 4}
    output = rayflow.generate(t5, str(data), str(tmp_path / "out.jsonl"), settings, quiet=True)
    first, long, last = map(json.loads, output.read_text().splitlines())
    assert None not in (first["response"], last["response"]) and "context of 4096" in long["response_error"]


def test_the_context_is_found_under_each_architectures_name():
    stacks = transformers.BertConfig(max_position_embeddings=64), transformers.GPT2Config()
    configs = (
        transformers.LEDConfig(),
        transformers.EncoderDecoderConfig.from_encoder_decoder_configs(*stacks),
        transformers.MptConfig(),
        transformers.XLNetConfig(),
    )
    assert [context_of(each) for each in configs] == [16384, 64, 2048, 4096]


async def test_led_refuses_what_exceeds_the_positions_of_either_stack(t5, tmp_path):
    names = ("layers", "attention_heads", "ffn_dim")
    config = transformers.LEDConfig(
        **{f"{side}_{name}": 2 for side in ("encoder", "decoder") for name in names},
        vocab_size=len(tokenizer := load_tokenizer(t5)),
        d_model=16,
        attention_window=4,
        max_encoder_position_embeddings=32,
        max_decoder_position_embeddings=8,
    )
    transformers.LEDForConditionalGeneration(config).save_pretrained(tmp_path)
    tokenizer.save_pretrained(tmp_path)
    engine = TransformersEngine(TransformersEngine.Config())
    engine.setup(str(tmp_path))

    def ask(size, max_tokens):
        sampling = SamplingOptions(num_candidates=1, max_tokens=max_tokens)
        return engine.generate(np.full(size, 4, np.int32), sampling, 0)

    with pytest.raises(DataError, match="32"):
        await ask(40, 4)
    with pytest.raises(DataError, match="decoder has 8 positions"):
        await ask(4, 9)
    assert len((await ask(24, 8)).responses) == 1
    engine.close()


def test_a_long_prompt_has_a_batch_of_its_own_and_its_lack_of_memory_is_a_data_error(t5, monkeypatch):
    engine = TransformersEngine(TransformersEngine.Config(max_model_len=6000))
    engine.setup(t5)
    generate, sizes = engine._generate, []

    def within_memory(batch):
        sizes.append(len(batch))
        if len(batch[0].prompt) > 10:
            raise RuntimeError("DefaultCPUAllocator: can't allocate memory")
        return generate(batch)

    async def ask():
        sampling = SamplingOptions(num_candidates=1, max_tokens=2)
        prompts = (np.full(size, 4, np.int32) for size in (3, 5000, 4))
        return await asyncio.gather(
            *(engine.generate(p, sampling, 0) for p in prompts), return_exceptions=True
        )

    monkeypatch.setattr(engine, "_generate", within_memory)
    first, long, last = asyncio.run(ask())
    engine.close()
    assert sizes == [2, 1] and first.responses and last.responses
    assert isinstance(long, DataError) and "5,000 tokens does not fit" in str(long)


def test_a_less_than_sign_is_not_mistaken_for_that_of_the_unknown_token(t5):
    tokenizer = load_tokenizer(t5)
    assert lost_characters(tokenizer, "a <", tokenizer.encode("a <")) == {"<": 1}
