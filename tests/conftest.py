"""For every test: a private cache folder, a tiny random chat model that needs no network, and the tests' order."""

from __future__ import annotations

import functools
import itertools
import math
import os
import shutil
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from hypothesis import settings

from tests.durations import Durations, Recorder
from tests.freezing import Freezing
from tests.rotation import Rotation

settings.register_profile("rayflow", deadline=None)  # a busy machine is slow, not wrong
settings.load_profile("rayflow")
os.environ.setdefault("HF_HUB_OFFLINE", "1")  # no test may reach the network
# readline exports a width to the workers of pytest-xdist. rich would fix it at import, and ignore a test's own.
os.environ.pop("COLUMNS", None)
_CACHE = Path.home() / ".cache"
# These two would follow XDG_CACHE_HOME, and are worth keeping: vLLM looks into a model's class for a quarter minute.
os.environ.setdefault("HF_HOME", str(_CACHE / "huggingface"))
os.environ.setdefault("VLLM_CACHE_ROOT", str(_CACHE / "vllm"))

_PLAIN_REWARDS = ("tests.pipeline.conftest:", "parts:kind")
_TEMPLATE = (
    "{% for message in messages %}<|im_start|>{{ message['role'] }}\n{{ message['content'] }}<|im_end|>\n"
    "{% endfor %}{% if add_generation_prompt %}<|im_start|>assistant\n{% endif %}"
)
_CORPUS = (
    "the film was a joy from start to finish",
    "a dull and lifeless story with wooden acting",
    "write a short review of the play",
    "user assistant system wonderful terrible great awful",
)


def pytest_addoption(parser: pytest.Parser) -> None:
    """See rayflow/docs/contribute.md."""
    parser.addoption("--all", action="store_true", help="run every test, whatever its markers")
    parser.addoption("--turn", type=int, help="run only this share of the selected slow and chaos tests")
    parser.addoption(
        "--deadline", type=float, default=math.inf, help="with --turn: a Unix time (see tests/rotation.py)"
    )
    parser.addoption("--store-durations", action="store_true", help="update tests/durations.json")


def pytest_configure(config: pytest.Config) -> None:
    """A private cache folder, before anything is imported that asks for it, and for every process of the tests.

    The user's would keep, for ever, the digests of models that lie in temporary folders.
    """
    folder = tempfile.mkdtemp(prefix="rayflow-cache-")
    os.environ["XDG_CACHE_HOME"] = folder
    config.add_cleanup(lambda: shutil.rmtree(folder, ignore_errors=True))
    config.pluginmanager.register(Freezing())
    durations = Path(__file__).with_name("durations.json")
    config.pluginmanager.register(Durations(durations))
    if config.getoption("--store-durations"):
        config.pluginmanager.register(Recorder(durations))
    if config.getoption("--turn") is not None:
        config.pluginmanager.register(Rotation(config.getoption("--turn"), config.getoption("--deadline")))
    if config.getoption("--all"):
        config.option.markexpr = ""


@pytest.fixture(autouse=True, scope="session")
def shared_rewards_in_process() -> Iterator[None]:
    """Hundreds of runs use the plain rewards of `_PLAIN_REWARDS`, and a fork of this process is slow.

    Every other reward function runs where it does for a user.
    """
    from rayflow.rewards import rule
    from rayflow.rewards.functions.process import open_function

    def opened(name: str, timeout_s: float | None, in_process: bool) -> Any:
        return open_function(name, timeout_s, in_process or name.startswith(_PLAIN_REWARDS))

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(rule, "open_function", opened)
        yield


@pytest.fixture(autouse=True, scope="session")
def commands_built_once() -> Iterator[None]:
    """Typer's test runner would build all commands from their signatures again for each call."""
    from typer.main import get_command

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("typer.testing._get_command", functools.cache(get_command))
        yield


@pytest.hookimpl(optionalhook=True)  # of pytest-xdist
def pytest_xdist_make_scheduler(config: pytest.Config, log: Any) -> Any:
    """A worker takes consecutive tests of one file, which share fixtures.

    `--dist loadfile` would pull a file's slow test forward to its long tests, ahead of those that always run.
    """
    from xdist.scheduler import LoadScopeScheduling

    class Files(LoadScopeScheduling):
        @functools.cached_property
        def _scopes(self) -> dict[str, str]:
            files = itertools.groupby(self.collection, lambda nodeid: nodeid.partition("::")[0])
            return {nodeid: str(place) for place, (_, nodeids) in enumerate(files) for nodeid in nodeids}

        def _split_scope(self, nodeid: str) -> str:
            return self._scopes[nodeid]

    return Files(config, log)


@pytest.fixture(scope="session")
def ray_home(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The home folder of every Ray of this session: a process reads its authentication token only once."""
    from rayflow.pipeline.runners.ray.cloud_metadata import write_bootstrap_config

    write_bootstrap_config(home := tmp_path_factory.mktemp("ray-home"))
    return home


@pytest.fixture(scope="session")
def tiny_model(tmp_path_factory: pytest.TempPathFactory) -> str:
    """Folder of a random two-layer Llama in float32 with a byte-level BPE tokenizer and a chat template.

    EOS is <|im_end|>, distinct from PAD. The head size of 32 is one that vLLM's CPU attention accepts.
    """
    folder = tmp_path_factory.mktemp("models") / "tiny"
    build_tiny_model(folder)
    return str(folder)


def build_tiny_model(folder: Path, seed: int = 0, tokenizer=None) -> None:
    """Write the model of `tiny_model` to `folder`; another `seed` gives other weights, the same tokenizer."""
    import torch
    from transformers import LlamaConfig, LlamaForCausalLM

    tokenizer = tokenizer or tiny_tokenizer()
    config = LlamaConfig(
        vocab_size=(len(tokenizer) // 64 + 1) * 64,  # a round number above the tokenizer's size
        hidden_size=64,
        intermediate_size=128,
        num_hidden_layers=2,
        num_attention_heads=2,
        num_key_value_heads=2,
        max_position_embeddings=512,
        bos_token_id=tokenizer.bos_token_id,
        eos_token_id=tokenizer.eos_token_id,
        pad_token_id=tokenizer.pad_token_id,
        initializer_range=0.1,  # peaked enough that log-probabilities differ between tokens
    )
    with torch.random.fork_rng():
        torch.manual_seed(seed)
        model = LlamaForCausalLM(config).to(torch.float32)
    model.save_pretrained(folder)
    tokenizer.save_pretrained(folder)


def tiny_tokenizer(corpus=_CORPUS, vocab_size=300):
    """Byte-level BPE over a few words, with BOS, EOS and PAD of their own and a chat template."""
    from tokenizers import Tokenizer, decoders, models, pre_tokenizers, trainers
    from transformers import PreTrainedTokenizerFast

    tokenizer = Tokenizer(models.BPE())
    tokenizer.pre_tokenizer = pre_tokenizers.ByteLevel(add_prefix_space=False)
    tokenizer.decoder = decoders.ByteLevel()
    trainer = trainers.BpeTrainer(
        vocab_size=vocab_size,
        special_tokens=["<|pad|>", "<|im_start|>", "<|im_end|>"],
        initial_alphabet=pre_tokenizers.ByteLevel.alphabet(),
        show_progress=False,
    )
    tokenizer.train_from_iterator(corpus, trainer)
    fast = PreTrainedTokenizerFast(
        tokenizer_object=tokenizer,
        bos_token="<|im_start|>",
        eos_token="<|im_end|>",
        pad_token="<|pad|>",
        model_max_length=512,
    )
    fast.chat_template = _TEMPLATE
    return fast
