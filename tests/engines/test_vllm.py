"""One real vLLM engine, in float32 on the tiny model, shared by the tests of this file."""

from __future__ import annotations

import asyncio
import gc
import os
import re
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from types import SimpleNamespace

import numpy as np
import psutil
import pytest

from rayflow.engines.base import Generation, SamplingOptions
from rayflow.engines.transformers import TransformersEngine
from rayflow.engines.vllm import VllmEngine, _graphs_for_whole_batches, _params
from rayflow.errors import ConfigError, DataError, EngineDeadError, ModelError, StageError
from rayflow.models.vllm.settings import (
    StartLog,
    prepare_environment,
    threads_beside_scheduler,
    use_all_cores,
)
from rayflow.models.vllm.standby import StandbyProcess
from rayflow.runtime.hardware import cores_to_share
from tests.engines.scripted_model import check_scripted_responses, write_scripted_model

ForwardLogprobs = Callable[[np.ndarray, tuple[np.ndarray, ...]], np.ndarray]
PROMPTS = [np.array([1, 40 + i, 41, 42, 2, 1, *range(60, 60 + 30)], np.int32) for i in range(6)]
SAMPLING = SamplingOptions(num_candidates=16, temperature=0.7, top_k=40, max_tokens=24)

engine_test = [pytest.mark.engine, pytest.mark.asyncio(loop_scope="module")]


@pytest.fixture(scope="module")
def engine(tiny_model: str) -> Iterator[VllmEngine]:
    pytest.importorskip("vllm")
    made = VllmEngine(VllmEngine.Config(dtype="float32", kv_cache_gib=0.25, max_num_seqs=64))
    made.setup(tiny_model)
    yield made
    made.close()


async def sample(engine: VllmEngine, prompt: int = 0, seed: int = 4096, **changes: object) -> Generation:
    return await engine.generate(PROMPTS[prompt], SAMPLING.model_copy(update=changes), seed)


class TestEngine:
    pytestmark = engine_test

    @pytest.mark.long
    async def test_the_cpu_worker_is_the_one_that_warms_up_mkl(self, engine):
        assert engine._engine.vllm_config.parallel_config.worker_cls.endswith(".ReproducibleWorker")

    async def test_log_probabilities_are_untempered_sums_over_the_response(
        self, engine: VllmEngine, forward_logprobs: ForwardLogprobs
    ) -> None:
        made = await sample(engine)
        assert len(made.responses) == len(made.token_ids) == 16
        expected = forward_logprobs(PROMPTS[0], made.token_ids)
        np.testing.assert_allclose(made.logprobs, expected, atol=1e-3)
        assert made.logprobs.dtype == np.float32

    async def test_each_token_has_its_log_probability(self, engine: VllmEngine, forward_logprobs) -> None:
        made = await sample(engine, num_candidates=2)
        for ids, logprobs in zip(made.token_ids, made.token_logprobs, strict=True):
            prefixes = [ids[: end + 1] for end in range(len(ids))]
            np.testing.assert_allclose(logprobs.cumsum(), forward_logprobs(PROMPTS[0], prefixes), atol=1e-3)

    async def test_eos_is_kept_once_and_named_by_the_finish_reason(
        self, engine: VllmEngine, forward_logprobs: ForwardLogprobs
    ) -> None:
        made = await sample(engine, num_candidates=64, max_tokens=100, top_k=0, temperature=1.5)
        assert set(made.finish_reasons) == {"stop", "length"}
        for tokens, reason in zip(made.token_ids, made.finish_reasons, strict=True):
            eos = np.flatnonzero(tokens == engine.tokenizer.eos_token_id)
            assert eos.tolist() == ([len(tokens) - 1] if reason == "stop" else [])
            assert tokens.dtype == np.int32
            assert reason == "stop" or len(tokens) == 100
        expected = forward_logprobs(PROMPTS[0], made.token_ids)
        np.testing.assert_allclose(made.logprobs, expected, atol=1e-3)  # EOS is in the sum

    async def test_requests_in_flight_give_what_each_gives_alone(self, engine: VllmEngine) -> None:
        alone = [await sample(engine, i, seed=4096 * i) for i in range(6)]
        together = await asyncio.gather(*(sample(engine, i, seed=4096 * i) for i in range(6)))
        assert [g.responses for g in alone] == [g.responses for g in together]
        assert len({g.responses for g in alone}) == 6

    async def test_only_cpus_get_the_scheduler_that_shares_whole_prompts(self, engine: VllmEngine) -> None:
        scheduler = engine._engine.vllm_config.scheduler_config.get_scheduler_cls()
        assert (scheduler.__name__ == "PromptOnceScheduler") == engine._is_cpu

    async def test_another_seed_gives_other_candidates(self, engine: VllmEngine) -> None:
        first, other = await sample(engine, seed=0), await sample(engine, seed=4096)
        assert first.responses != other.responses
        assert len(set(first.responses)) > 8  # candidates of one request differ among themselves

    async def test_greedy_candidates_are_all_the_most_likely_response(self, engine: VllmEngine) -> None:
        made = await sample(engine, temperature=0.0, num_candidates=3)
        assert len(made.responses) == len(made.token_ids) == len(made.logprobs) == 3
        assert len(set(made.responses)) == 1

    async def test_it_draws_by_the_same_settings_as_transformers(
        self, engine: VllmEngine, tiny_model: str
    ) -> None:
        """Where nothing is left to chance."""
        other = TransformersEngine(TransformersEngine.Config(dtype="float32", device="cpu"))
        other.setup(tiny_model)
        greedy = [await sample(engine, i, temperature=0.0, num_candidates=1) for i in range(6)]
        # Half a character, of which a random model says many, is no text to look for.
        said = [re.search("(?<=..)[ -~]{2}", made.responses[0]) for made in greedy]
        number, stop = next((i, found[0]) for i, found in enumerate(said) if found)
        plain = greedy[number]
        for changes in (
            {"min_p": 1.0},
            {"temperature": 0.0, "repetition_penalty": 1.7},
            {"temperature": 0.0, "stop": (stop, "never said")},
        ):
            sampling = SAMPLING.model_copy(update={"num_candidates": 2, **changes})
            made, expected = [await each.generate(PROMPTS[number], sampling, 1) for each in (engine, other)]
            assert made.responses == expected.responses and made.finish_reasons == expected.finish_reasons
            assert [ids.tolist() for ids in made.token_ids] == [ids.tolist() for ids in expected.token_ids]
            np.testing.assert_allclose(made.logprobs, expected.logprobs, atol=1e-3)
            assert (made.responses == plain.responses * 2) == ("min_p" in changes)

    async def test_eos_is_suppressed_until_min_tokens(self, engine: VllmEngine) -> None:
        settings = {"num_candidates": 64, "max_tokens": 60, "top_k": 0, "temperature": 1.5}
        plain, made = await sample(engine, **settings), await sample(engine, **settings, min_tokens=50)
        assert min(map(len, plain.token_ids)) <= 50 < min(map(len, made.token_ids))

    async def test_a_refused_prompt_leaves_the_engine_alive(self, engine: VllmEngine) -> None:
        assert engine.max_model_len == 512
        with pytest.raises(DataError, match="too long"):
            await engine.generate(np.ones(500, np.int32), SAMPLING, 1)
        with pytest.raises(DataError, match="rejected"):
            await engine.generate(np.array([9_999_999], np.int32), SAMPLING, 1)  # outside the vocabulary
        assert (await sample(engine)).responses

    async def test_a_second_event_loop_is_an_error_not_a_hang(self, engine: VllmEngine) -> None:
        await sample(engine)
        with pytest.raises(StageError, match="two event loops"):
            await asyncio.to_thread(asyncio.run, sample(engine))

    async def test_the_engine_core_is_the_standby_process(self, engine: VllmEngine) -> None:
        if not threads_beside_scheduler() or len(cores_to_share()) == 1:
            pytest.skip("needs a machine of two to eight cores")
        (process,) = engine._engine.engine_core.resources.engine_manager.processes
        assert isinstance(process, StandbyProcess) and process.is_alive()

    async def test_a_dead_engine_says_so(self, engine: VllmEngine) -> None:
        """Last: it ends the shared engine."""
        assert gc.get_freeze_count() > 0
        waiting = asyncio.gather(
            *(sample(engine, i, max_tokens=400) for i in range(6)), return_exceptions=True
        )
        await asyncio.sleep(0.3)
        for child in psutil.Process().children(recursive=True):
            if child.status() == psutil.STATUS_ZOMBIE:  # of an earlier test; it has no command line
                continue
            if "EngineCore" in " ".join(child.cmdline()) or "EngineCore" in child.name():
                child.kill()
        async with asyncio.timeout(60):
            assert any(isinstance(result, EngineDeadError) for result in await waiting)
        with pytest.raises(EngineDeadError, match="died"):
            await sample(engine)


@pytest.mark.engine
@pytest.mark.long
async def test_a_small_cache_sets_the_length_and_responses_are_decoded_as_written(tmp_path: Path) -> None:
    pytest.importorskip("vllm")
    engine = VllmEngine(VllmEngine.Config(dtype="float32", kv_cache_gib=0.0002, extra={"max_model_len": -1}))
    try:
        engine.setup(write_scripted_model(tmp_path))
        assert 32 <= engine.max_model_len < 512
        await check_scripted_responses(engine)
    finally:
        engine.close()


@pytest.mark.engine
@pytest.mark.chaos
def test_the_engine_ends_with_a_process_that_is_killed(tiny_model: str) -> None:
    pytest.importorskip("vllm")
    code = (
        "import sys, time; from rayflow.engines.vllm import VllmEngine\n"
        "if __name__ == '__main__':\n"
        "    made = VllmEngine(VllmEngine.Config(dtype='float32', kv_cache_gib=0.25, max_num_seqs=8))\n"
        f"    made.setup({tiny_model!r}); print('up', flush=True); time.sleep(600)"
    )
    started = subprocess.Popen([sys.executable, "-c", code], stdout=subprocess.PIPE, text=True)
    try:
        assert started.stdout is not None
        assert any(line.strip() == "up" for line in started.stdout)
        engines = [
            p for p in psutil.Process(started.pid).children(recursive=True) if "VLLM" in " ".join(p.cmdline())
        ]
        assert engines
    finally:
        started.kill()
        started.wait()
    _, alive = psutil.wait_procs(engines, timeout=20)
    for process in alive:
        process.kill()
    assert not alive


def test_the_module_is_light() -> None:
    code = "import sys, rayflow.engines.vllm, rayflow.engines.transformers, rayflow.engines.fake; " + (
        "print({'torch', 'vllm', 'transformers', 'ray'} & set(sys.modules))"
    )
    found = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)
    assert found.stdout.strip() == "set()"


def test_an_unusable_folder_is_named_before_vllm_is_imported(tmp_path: Path) -> None:
    with pytest.raises(ModelError, match="no config.json"):
        VllmEngine(VllmEngine.Config()).setup(str(tmp_path))


def test_extra_arguments_win(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("VLLM_CPU_OMP_THREADS_BIND", "nobind")
    options = VllmEngine.Config(max_num_seqs=7, extra={"max_num_seqs": 9, "seed": 5})
    arguments = VllmEngine(options)._arguments("model", is_cpu=True)
    assert arguments["max_num_seqs"] == 9
    assert arguments["seed"] == 5
    assert arguments["enable_chunked_prefill"] is False


def test_settings_for_another_machine_are_the_same_engine_to_a_fingerprint() -> None:
    small, large = (
        VllmEngine.Config(kv_cache_gib=1, max_num_seqs=8),
        VllmEngine.Config(tensor_parallel_size=4),
    )
    assert small.identity() == large.identity()
    assert small.identity() != VllmEngine.Config(dtype="float32").identity()


def test_the_sampler_that_must_be_compiled_is_switched_off_and_a_person_s_choice_stands(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    environment = {"VLLM_NO_USAGE_STATS": "0"}
    monkeypatch.setattr("os.environ", environment)
    prepare_environment()
    assert environment["VLLM_USE_FLASHINFER_SAMPLER"] == "0"
    assert environment["VLLM_NO_USAGE_STATS"] == "0"


@pytest.mark.parametrize(
    ("installed", "printed_to", "level"),
    [("vllm-cpu", "file", "ERROR"), ("vllm", "file", "INFO"), ("vllm", "pipe", "WARNING")],
)
def test_on_gpus_vllm_says_what_slows_it_down(
    tmp_path: Path, installed: str, printed_to: str, level: str
) -> None:
    code = (
        "import os, sys; from rayflow.models.vllm import settings\n"
        f"settings.is_installed = lambda name: name == {installed!r}\n"
        "settings.prepare_environment(); print(os.environ['VLLM_LOGGING_LEVEL'])"
    )
    environment = {name: value for name, value in os.environ.items() if name != "VLLM_LOGGING_LEVEL"}
    command = [sys.executable, "-c", code]
    if printed_to == "file":
        with open(tmp_path / "log", "w") as log:
            subprocess.run(command, env=environment, stdout=log, check=True)
        said = (tmp_path / "log").read_text()
    else:
        said = subprocess.run(command, env=environment, capture_output=True, text=True, check=True).stdout
    assert said.strip() == level


class ActorOfFourCpus:
    """What Ray says inside of an actor."""

    is_initialized = staticmethod(lambda: True)
    WORKER_MODE = 1

    @staticmethod
    def get_runtime_context() -> SimpleNamespace:
        return SimpleNamespace(
            worker=SimpleNamespace(mode=1), get_assigned_resources=lambda: {"CPU": 4.5, "GPU": 1.0}
        )


@pytest.mark.parametrize(
    ("installed", "threads", "left"), [("vllm", "4", None), ("vllm", "8", "8"), ("vllm-cpu", "4", "4")]
)
def test_on_gpus_vllm_chooses_its_threads_unless_a_person_has(
    monkeypatch: pytest.MonkeyPatch, installed: str, threads: str, left: str | None
) -> None:
    environment = {"OMP_NUM_THREADS": threads}
    monkeypatch.setattr("os.environ", environment)
    monkeypatch.setattr("rayflow.models.vllm.settings.is_installed", lambda name: name == installed)
    monkeypatch.setitem(sys.modules, "ray", ActorOfFourCpus)
    prepare_environment()
    assert environment.get("OMP_NUM_THREADS") == left


LOG = """\
INFO 12-19 05:00:00 [core.py:10] Initializing an engine
(EngineCore pid=7) ERROR 12-19 05:00:09 [core.py:1510] EngineCore failed to start.
(EngineCore pid=7) ERROR 12-19 05:00:09 [core.py:1510] Traceback (most recent call last):
(EngineCore pid=7) ERROR 12-19 05:00:09 [core.py:1510]   File "core.py", line 1, in run
(EngineCore pid=7) ERROR 12-19 05:00:09 [core.py:1510]     raise ValueError("No room")
(EngineCore pid=7) ERROR 12-19 05:00:09 [core.py:1510] ValueError: {reason}
Traceback (most recent call last):
RuntimeError: Engine core initialization failed. See root cause above.
"""


def test_why_vllm_did_not_start_is_read_in_its_log(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    log = tmp_path / "sample-7.log"
    log.write_text("Traceback (most recent call last):\nOSError: of an engine before\n")
    monkeypatch.setattr("rayflow.models.vllm.settings._log_of_this_process", lambda: log)
    for reason, hint in (("Could not find nvcc", False), ("No available memory for the cache blocks.", True)):
        started = StartLog()
        with open(log, "a") as file:
            file.write(LOG.format(reason=reason))
        said = str(started.explain("org/model", RuntimeError("See root cause above."), "kv_cache_gib"))
        assert said.startswith(
            f"vLLM did not start for 'org/model': {reason}".replace(": ", ": ValueError: ", 1)
        )
        assert ("Its memory use is set by kv_cache_gib." in said) == hint


def test_why_vllm_did_not_start_is_on_the_screen_where_it_has_printed_there(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("rayflow.models.vllm.settings._log_of_this_process", lambda: None)
    said = str(StartLog().explain("m", RuntimeError("Engine core initialization failed."), "kv_cache_gib"))
    assert "Engine core initialization failed. The lines above" in said


def test_the_last_layer_is_as_exact_as_a_trainers_only_where_that_is_wanted() -> None:
    exact = VllmEngine(VllmEngine.Config(head_dtype="float32"))
    assert exact._arguments("model", is_cpu=False)["hf_overrides"] == {"head_dtype": "float32"}
    assert "hf_overrides" not in exact._arguments("model", is_cpu=True)
    assert "hf_overrides" not in VllmEngine(VllmEngine.Config())._arguments("model", is_cpu=False)


def test_graphs_are_captured_up_to_the_batch_that_is_run() -> None:
    def config(largest: int, batch: int) -> SimpleNamespace:
        return SimpleNamespace(
            compilation_config=SimpleNamespace(max_cudagraph_capture_size=largest),
            scheduler_config=SimpleNamespace(max_num_seqs=batch),
        )

    assert _graphs_for_whole_batches(config(512, 1024), {}) == {"max_cudagraph_capture_size": 1024}
    assert _graphs_for_whole_batches(config(512, 256), {}) == {}
    assert _graphs_for_whole_batches(config(0, 1024), {}) == {}  # none at all: enforce_eager
    for said in ("max_cudagraph_capture_size", "compilation_config"):
        assert _graphs_for_whole_batches(config(512, 1024), {said: 8}) == {}


def test_log_probabilities_that_nobody_reads_are_not_asked_for() -> None:
    pytest.importorskip("vllm")
    assert _params(SAMPLING, 1, logprobs=True).logprobs == 0
    assert _params(SAMPLING, 1, logprobs=False).logprobs is None


def test_gpus_keep_vllms_own_choices() -> None:
    arguments = VllmEngine(VllmEngine.Config())._arguments("model", is_cpu=False)
    assert "enable_chunked_prefill" not in arguments
    assert "block_size" not in arguments
    assert arguments["enforce_eager"] is False
    assert arguments["max_num_seqs"] is None
    assert arguments["max_model_len"] == -1  # as long as fits into the cache


@pytest.fixture
def gpu_build(monkeypatch: pytest.MonkeyPatch) -> None:
    """What vLLM says of itself where it is built for GPUs."""
    platforms = pytest.importorskip("vllm.platforms")
    monkeypatch.setattr(type(platforms.current_platform), "is_cpu", lambda self: False)


def test_a_gpu_batches_as_vllms_own_class_does(
    gpu_build: None, tiny_model: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    from vllm.engine.arg_utils import AsyncEngineArgs
    from vllm.usage.usage_lib import UsageContext

    usages, texts_only = [], []

    def refuse(self: object, usage: object = None) -> None:
        usages.append(usage)
        texts_only.append(self.language_model_only)
        raise ValueError("far enough")

    monkeypatch.setattr(AsyncEngineArgs, "create_engine_config", refuse)
    with pytest.raises(ModelError, match="far enough"):
        VllmEngine(VllmEngine.Config()).setup(tiny_model)
    assert usages == [UsageContext.LLM_CLASS]
    with pytest.raises(ModelError, match="far enough"):
        VllmEngine(VllmEngine.Config(extra={"language_model_only": False})).setup(tiny_model)
    assert texts_only == [True, False]  # no room for images, unless somebody asks for it


def test_gpus_that_are_hidden_are_named_before_vllm_looks_for_them(
    gpu_build: None, tiny_model: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("CUDA_VISIBLE_DEVICES", "")
    with pytest.raises(ConfigError, match="this worker has none. Set num_gpus: 4"):
        VllmEngine(VllmEngine.Config(tensor_parallel_size=4)).setup(tiny_model)


@pytest.mark.parametrize(
    ("omp", "cores", "binding", "threads"),
    [
        (
            "1",
            {0, 1},
            "0,1",
            2,
        ),  # Ray's default: the actor asked for one CPU and computes on the machine's two
        (None, {2, 3, 5}, "2,3,5", 3),
        ("4", {0, 1, 2, 3}, "nobind", 4),  # an actor with num_cpus=4
        ("1", set(range(64)), None, None),  # vLLM's own choice
    ],
)
def test_threads_of_the_cpu_engine(
    monkeypatch: pytest.MonkeyPatch,
    omp: str | None,
    cores: set[int],
    binding: str | None,
    threads: int | None,
) -> None:
    environment = {} if omp is None else {"OMP_NUM_THREADS": omp}
    monkeypatch.setattr("os.environ", environment)
    monkeypatch.setattr("os.sched_getaffinity", lambda pid: cores)
    assert threads_beside_scheduler() == threads
    use_all_cores()
    assert environment.get("VLLM_CPU_OMP_THREADS_BIND") == binding


def test_the_users_thread_binding_stands(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("VLLM_CPU_OMP_THREADS_BIND", "auto")
    monkeypatch.setenv("OMP_NUM_THREADS", "4")
    use_all_cores()
    assert os.environ["VLLM_CPU_OMP_THREADS_BIND"] == "auto"
    assert threads_beside_scheduler() is None
