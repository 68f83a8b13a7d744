"""Reward functions as people bring them: their parameters, their results, and what happens when they misbehave."""

from __future__ import annotations

import asyncio
import functools
import json
import os
import signal
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import numpy as np
import pytest

import rayflow
from rayflow.core.rows import Prompt
from rayflow.errors import ConfigError, DataError, RewardError, StageError
from rayflow.pipeline.score_row import close_rewards
from rayflow.rewards.base import reward_needs
from rayflow.rewards.functions import calls
from rayflow.rewards.rule import RuleReward, position_warnings

TURNS = [{"role": "user", "content": "Q"}]
SEEN: list[dict] = []
function = None
BONUS = 0


def row(**columns) -> Prompt:
    metadata = json.dumps(columns) if columns else ""
    return Prompt(prompt_id="p", prompt=None, messages=tuple(TURNS), target="T", metadata=metadata)


def rule(name: str, **settings) -> RuleReward:
    return RuleReward(RuleReward.Config(function=f"{__name__}:{name}", **settings))


@pytest.fixture
def with_parameters(monkeypatch):
    def make(parameters: str, **settings) -> RuleReward:
        result = "[1.0]" if "completions" in parameters or "strs" in parameters else "1.0"
        made = eval(f"lambda {parameters}: SEEN.append(dict(locals())) or {result}")
        monkeypatch.setattr(sys.modules[__name__], "function", made)
        return rule("function", in_process=True, **settings)

    return make


@pytest.fixture(autouse=True)
def closed():
    yield
    close_rewards()


@pytest.mark.parametrize(
    ("parameters", "columns", "expected"),
    [
        ("question, answer", {}, ["user: Q", "R"]),
        ("problem, solution", {}, ["user: Q", "R"]),
        ("prompt, text", {}, ["user: Q", "R"]),
        ("_, reply", {}, ["user: Q", "R"]),
        ("prompt, completion", {"completion": "T"}, ["user: Q", "R"]),
        ("response, answer", {"answer": 5}, ["R", 5]),
        ("output, answer", {"answer": 5}, ["R", 5]),
        ("question, response, answer", {"answer": 5}, ["Q", "R", 5]),
        ("response, ground_truth", {}, ["R", "T"]),
        ("prompt, response, words, other=3", {"words": ["a"]}, ["user: Q", "R", ["a"], 3]),
        ("response, **kwargs", {"a": {"b": 1}}, ["R", {"a": {"b": 1}, "target": "T"}]),
        ("*args, **kwargs", {"a": 1}, [("user: Q", "R"), {}]),
        ("data_source, solution_str, ground_truth, extra_info", {}, [None, "R", "T", {}]),
        (
            "data_source, solution_str, ground_truth, extra_info=None",
            {"data_source": "d", "reward_model": {"ground_truth": [1]}, "extra_info": {"i": 0}},
            ["d", "R", [1], {"i": 0}],
        ),
        ("data_sources, solution_strs, ground_truths, extra_infos", {}, [[None], ["R"], ["T"], [{}]]),
        (
            "completions, level, **kwargs",
            {"level": 2, "a": 1},
            [
                [[{"role": "assistant", "content": "R"}]],
                [2],
                {"a": [1], "prompts": [TURNS], "target": ["T"], "ground_truth": ["T"]},
            ],
        ),
    ],
)
def test_parameters_receive_what_their_names_say(with_parameters, parameters, columns, expected):
    reward = with_parameters(parameters)
    assert reward.score(row(**columns), ["R"]).tolist() == [1.0]
    assert list(SEEN.pop().values()) == expected
    assert position_warnings(reward, row(**columns)) == []


@pytest.mark.parametrize(
    ("parameters", "columns", "message"),
    [
        ("response, answer", {}, "'answer' is not recognized"),
        ("response, mystery", {"a": 1}, "'mystery' is not recognized.*its columns: a"),
        ("pred, gold", {}, "'gold' is not recognized"),
        ("text, label", {}, "'label' is not recognized"),
        ("text, solution", {}, "'solution' is not recognized"),
        ("completions, trainer_state", {}, "'trainer_state' is not recognized"),
        ("question, answer", {"answer": 5}, "'answer' could be the response or the row's column"),
        ("question, response", {"question": "other"}, "'question' could be the prompt or"),
    ],
)
def test_a_parameter_is_never_guessed(with_parameters, parameters, columns, message):
    with pytest.raises(RewardError, match=message):
        with_parameters(parameters).check_row(row(**columns))


def test_arguments_settle_what_is_ambiguous(with_parameters):
    arguments = {"answer": "response", "gold": "column:answer", "ids": None}
    with_parameters("question, answer, gold, ids", arguments=arguments).score(row(answer=5), ["R"])
    assert list(SEEN.pop().values()) == ["user: Q", "R", 5, None]
    with pytest.raises(ConfigError, match="no parameter 'typo'"):
        with_parameters("response", arguments={"typo": "target"}).setup()


def test_parameters_that_are_filled_by_position_alone_are_named(with_parameters):
    (warning,) = position_warnings(with_parameters("a, b"), row())
    assert "'a' receives the prompt and 'b' receives the response" in warning


async def awaited(response):
    await asyncio.sleep(0)
    return {"score": len(response), "acc": True}


def own_loop(response):
    return asyncio.run(awaited(response))


def with_alarm(response):
    signal.signal(signal.SIGALRM, lambda *_: None)
    signal.alarm(5)
    return len(response)


def of_lists(completions, **kwargs):
    return [len(each[0]["content"]) or None for each in completions]


def too_few(completions):
    return [1.0]


def pops(response, words):
    return words.pop()


def misbehaves(response):
    if response == "exit":
        sys.exit(3)
    if response == "kill":
        os.kill(os.getpid(), signal.SIGKILL)
    if response == "hang":
        time.sleep(600)
    return 1.0 + BONUS


LEAKED: list[str] = []


def leaks(response):
    if len(LEAKED) == 2:
        raise MemoryError if response == "memory" else OSError("Too many open files")
    LEAKED.append(response)
    return 1.0


def with_server(response, server):
    if response == "hang" or not os.path.exists(server):
        time.sleep(600)
    return 1.0


def weighted(response, weight):
    return weight


fixed = functools.partial(weighted, weight=2)


@pytest.mark.parametrize("name", ["awaited", "own_loop", "with_alarm", "of_lists"])
def test_a_function_works_from_a_thread_with_a_running_loop_as_under_ray(name):
    async def stage():
        return rule(name).score(row(), ["a", "abc"]).tolist()

    with ThreadPoolExecutor(1) as thread:
        assert thread.submit(asyncio.run, stage()).result() == [1.0, 3.0]


@pytest.mark.parametrize("name", ["awaited", "own_loop"])
async def test_event_loops_work_in_process_too(name):
    assert rule(name, in_process=True).score(row(), ["ab"]).tolist() == [2.0]


@pytest.mark.parametrize(
    ("response", "message"), [("exit", r"called exit\(3\)"), ("kill", "signal 9"), ("hang", "timeout_s=1 ")]
)
def test_a_function_that_ends_or_hangs_costs_only_its_row(response, message):
    reward = rule("misbehaves", timeout_s=1 if response == "hang" else None)
    with pytest.raises(RewardError, match=message):
        reward.score(row(), ["fine", response])
    assert reward.score(row(), ["fine"]).tolist() == [1.0]
    reward.close()


def outcomes(reward: RuleReward, prompt: Prompt, responses: list[str]) -> str:
    """A "+" for each response that is scored, and a "-" for each that fails its row."""
    signs = ""
    for response in responses:
        try:
            reward.score(prompt, [response])
            signs += "+"
        except RewardError:
            signs += "-"
    return signs


@pytest.mark.parametrize(("resource", "expected"), [("memory", "++-++-+"), ("files", "++---++")])
def test_a_process_that_has_leaked_is_replaced(resource, expected):
    with closing(rule("leaks")) as reward:
        assert outcomes(reward, row(), [resource] * 7) == expected


def test_a_function_that_keeps_hanging_stops_the_stage_unless_the_rows_are_at_fault(tmp_path, monkeypatch):
    monkeypatch.setattr("rayflow.rewards.rule.MAX_STALLS", 2)
    monkeypatch.setattr("rayflow.rewards.functions.process.SLICE_SECONDS", 0)
    (server := tmp_path / "server").touch()
    prompt = row(server=str(server))
    with closing(rule("with_server", timeout_s=0.2)) as reward:
        assert outcomes(reward, prompt, ["fine", "hang", "hang"]) == "+--"
        server.unlink()
        with pytest.raises(StageError, match="2 prompts in a row.*timeout_s=0.2"):
            outcomes(reward, prompt, ["fine", "fine"])


def test_only_failures_after_a_wait_stop_the_stage(monkeypatch):
    reward = rule("misbehaves", in_process=True)
    assert outcomes(reward, row(), ["exit"] * 25) == "-" * 25
    monkeypatch.setattr("rayflow.rewards.rule.STALL_SECONDS", -1)
    assert outcomes(reward, row(), ["exit"] * 19) == "-" * 19
    with pytest.raises(StageError, match="20 prompts in a row"):
        reward.score(row(), ["exit"])


def test_a_slow_group_is_scored_in_several_messages(monkeypatch):
    monkeypatch.setattr(calls, "SLICE_SECONDS", -1)
    assert rule("awaited").score(row(), ["a", "abc", "ab"]).tolist() == [1.0, 3.0, 2.0]
    with pytest.raises(RewardError, match="response 2 of"):
        rule("misbehaves").score(row(), ["a", "b", "exit"])


def test_results_are_checked():
    assert np.isnan(rule("of_lists").score(row(), ["a", ""])).tolist() == [False, True]
    with pytest.raises(RewardError, match="1 rewards for 2 completions"):
        rule("too_few").score(row(), ["a", "b"])
    verifier = rule("awaited", verifier=True)
    assert reward_needs(verifier).verifier and verifier.score(row(), ["a", ""]).tolist() == [1.0, 0.0]
    with pytest.raises(RewardError, match="returned 2 .*from 0 to 1"):
        verifier.score(row(), ["ab"])


def test_a_column_is_copied_for_each_call_and_does_not_replace_a_partials_keyword():
    assert rule("pops").score(row(words=[1, 2]), ["a", "b"]).tolist() == [2.0, 2.0]
    assert rule("fixed").score(row(weight=5), ["a"]).tolist() == [2.0]


def test_a_module_is_imported_only_in_the_child_which_has_the_environment(tmp_path, monkeypatch):
    (tmp_path / "only_in_child.py").write_text(
        "import os\n"
        "def f(response, tests): return int(os.environ['REWARD_BASE']) + os.path.exists('only_in_child.py')\n"
        "def g(response, **kwargs): ...\n"
    )
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("REWARD_BASE", "10")
    reward = RuleReward(RuleReward.Config(function="only_in_child:f"))
    assert reward_needs(reward).columns == ("tests",)
    assert reward_needs(RuleReward(RuleReward.Config(function="only_in_child:g"))).columns is None
    assert reward.score(row(tests=[]), ["a"]).tolist() == [11.0]
    reward.close()
    assert "only_in_child" not in sys.modules


def test_only_settings_that_change_rewards_are_in_the_fingerprint():
    options = RuleReward.Config(function="m:f", timeout_s=5, in_process=True, trial=False)
    assert options.identity() == {"kind": "rule", "function": "m:f"}
    assert "arguments" in RuleReward.Config(function="m:f", arguments={"a": "target"}).identity()


def own_pid(response):
    return os.getpid()


def block(name: str) -> dict:
    return {"kind": "rule", "function": f"{__name__}:{name}"}


def test_score_reads_a_row_as_a_file_has_it_and_keeps_the_reward():
    assert rayflow.score(block("weighted"), {"question": "Q", "weight": 7}, ["a", "b"]).tolist() == [7.0, 7.0]
    pids = {rayflow.score(block("own_pid"), {"prompt": f"Q{i}"}, ["a"])[0] for i in range(3)}
    assert len(pids) == 1 and os.getpid() not in pids


def test_score_gives_nan_for_the_response_that_fails():
    with pytest.warns(UserWarning, match="called exit"):
        rewards = rayflow.score(block("misbehaves"), {"prompt": "Q"}, ["a", "exit", "b"])
    np.testing.assert_array_equal(rewards, [1.0, np.nan, 1.0])


def test_score_sees_a_global_that_was_set_again(monkeypatch):
    assert rayflow.score(block("misbehaves"), {"prompt": "Q"}, ["a"]).tolist() == [1.0]
    monkeypatch.setattr(sys.modules[__name__], "BONUS", 5)
    assert rayflow.score(block("misbehaves"), {"prompt": "Q"}, ["a"]).tolist() == [6.0]


def test_score_names_mistakes():
    with pytest.raises(RewardError, match="'weight' is not recognized"):
        rayflow.score(block("weighted"), {"prompt": "Q"}, ["a"])
    with pytest.raises(DataError, match="list of strings"):
        rayflow.score(block("own_pid"), {"prompt": "Q"}, "a")
    with pytest.raises(ConfigError, match="Did you mean 'function'"):
        rayflow.score({"kind": "functon"}, {"prompt": "Q"}, ["a"])
