import inspect
import pickle
import sys
import types
from pathlib import Path

import pytest
import torch

import rayflow
from rayflow.core.options import build
from rayflow.errors import StageError
from rayflow.losses.base import LossInputs, loss_items, needs
from rayflow.training.options import TrainOptions
from tests.losses.functions import clipped, dpo, kind, nll

INPUTS = LossInputs(
    logprobs=torch.tensor([-1.0, -2.0, -4.0]),
    ref_logprobs=torch.tensor([-2.0, -1.0, -1.0]),
    num_tokens=torch.tensor([1, 2, 3]),
    rewards=torch.tensor([1.0, 0.0, 0.5]),
    groups=torch.tensor([0, 0, 0]),
    pairs=torch.tensor([[0, 1], [2, 1]]),
    targets=torch.tensor([-1]),
)


def loss_of(settings):
    return build("loss", pickle.loads(pickle.dumps(TrainOptions(loss=settings).loss)))


@pytest.fixture
def mine(monkeypatch):
    monkeypatch.setitem(sys.modules, "my_losses", module := types.ModuleType("my_losses"))
    return module


def test_a_function_gives_the_numbers_of_the_built_in_loss():
    own, built_in = (loss_of({"kind": name, "gamma": 0.3}) for name in (kind(dpo), "dpo"))
    torch.testing.assert_close(loss_items(own, INPUTS), loss_items(built_in, INPUTS))
    assert needs(own) == needs(built_in)
    assert needs(loss_of(kind(nll))).imitates


def test_its_parameters_decide_what_is_computed():
    found = needs(loss_of(kind(clipped)))
    assert (found.unit, found.tokens, found.sampler, found.rewards) == ("responses", True, True, True)
    assert not (found.reference or found.imitates or found.separable)


def test_its_settings_are_part_of_the_fingerprint():
    first, second = (TrainOptions(loss={"kind": kind(clipped), "epsilon": each}) for each in (0.1, 0.3))
    assert first.identity() != second.identity()


@pytest.mark.parametrize(
    ("function", "settings", "message"),
    [
        (lambda logprobs, beta=1: 0, {"betta": 2}, "has no setting 'betta'. Its settings: beta"),
        (lambda logprobs, advantages: 0, {}, "parameter 'advantages' without a value.*token_logprobs"),
        (lambda rewards: 0, {}, "has no gradient"),
    ],
)
def test_a_wrong_signature_is_refused_with_the_settings(mine, function, settings, message):
    mine.loss = function
    with pytest.raises(ValueError, match=message):
        loss_of({"kind": "my_losses:loss", **settings})


@pytest.mark.parametrize(
    ("function", "message"),
    [
        (lambda logprobs: logprobs.mean(), "each of the 3 responses.*Do not sum or average"),
        (lambda logprobs, pairs: logprobs[pairs[:, 0]], "set its attribute `unit`"),
        (lambda logprobs: None, "must return a tensor, or a tensor and a dict"),
    ],
)
def test_a_wrong_result_names_the_function(mine, function, message):
    mine.loss = function
    with pytest.raises(StageError, match=f"my_losses:loss.*{message}|my_losses:loss {message}"):
        loss_items(loss_of("my_losses:loss"), INPUTS)


def test_the_manual_shows_the_tested_function():
    assert (
        inspect.getsource(clipped) in (Path(rayflow.__file__).parent / "docs/extend-in-python.md").read_text()
    )
