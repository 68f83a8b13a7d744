"""A shard's prompts share forward passes, and get the scores that they would get alone."""

import asyncio
import threading

import numpy as np
import pytest

from rayflow.config import PoolOptions
from rayflow.core.rows import Failure, Responses
from rayflow.pipeline.stages.score import ScoreStage
from rayflow.rewards.classifier.reward import ClassifierReward
from rayflow.rewards.ensemble import EnsembleReward
from tests.models.test_rankers import encoder


def shard(*prompts):
    return [
        Responses(
            prompt_id=str(i),
            prompt=prompt,
            messages=(),
            target=None,
            responses=(" good", " bad" * (1 + 2 * i), " good"),
            finish_reasons=("stop", "length", "stop"),
        )
        for i, prompt in enumerate(prompts)
    ]


def scores(model, rows, compared=False, **settings):
    """The outcomes, the number of forward passes, and the threads that tokenized."""
    member = ClassifierReward.Config(
        model=model, backend="transformers", dtype="float32", label=0, **settings
    )
    words = {"kind": "function", "function": "rayflow.rewards.length:num_words", "in_process": True}
    options = EnsembleReward.Config(
        members=[{"reward": member.model_dump()}, {"reward": words, "weight": 0.001}]
    )
    stage = ScoreStage(name="score", inputs=(), reward_options=options, pool=PoolOptions(), compared=compared)
    stage.setup()
    classifier, passes, threads = stage._reward.members[0], [], set()
    classifier._scorer.model.get_input_embeddings().register_forward_hook(lambda *_: passes.append(1))
    tokenize = classifier.tokenize
    classifier.tokenize = lambda *given: threads.add(threading.current_thread()) or tokenize(*given)
    return asyncio.run(stage.process(rows)), len(passes), threads


@pytest.mark.parametrize("batch_tokens", [24, 60, 1500])
@pytest.mark.parametrize("is_encoder", [False, True])
def test_fewer_passes_give_the_same_scores_every_time(is_encoder, batch_tokens, pad_is_eos_model, tmp_path):
    model = encoder(tmp_path, "BertForSequenceClassification") if is_encoder else pad_is_eos_model
    rows, settings = shard("a", "b c", "d", "e f g", "h", "i"), {"batch_tokens": batch_tokens}
    settings["input_format"] = "pair" if is_encoder else "text"
    (together, passes, threads), (again, _, _) = (scores(model, rows, **settings) for _ in range(2))
    alone, passes_alone, _ = scores(model, rows, compared=True, **settings)
    first, second, expected = (np.stack([row.rewards for row in each]) for each in (together, again, alone))
    # The attention kernel computes in float32, and its rounding depends on the batch and the CPU: about 2e-6.
    np.testing.assert_allclose(first, expected, atol=1e-5)
    assert (first == second).all() and threading.current_thread() not in threads
    assert passes <= passes_alone and (batch_tokens < 1500 or (passes, passes_alone) == (1, 6))


def test_a_prompt_that_is_too_long_fails_alone(pad_is_eos_model):
    outcomes, passes, _ = scores(
        pad_is_eos_model, shard("a", "b c " * 99, "d"), max_length=60, input_format="text"
    )
    assert [isinstance(each, Failure) for each in outcomes] == [False, True, False] and passes == 1
    assert "max_length" in outcomes[1].detail
