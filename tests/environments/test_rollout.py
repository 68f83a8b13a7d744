"""Episodes with real tool processes, and an engine that plays given turns."""

import asyncio
import json
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace

import numpy as np
import psutil
import pytest

from rayflow.core.rows import Prompt
from rayflow.engines.base import SamplingOptions
from rayflow.environments.host import ToolHost
from rayflow.environments.options import EnvironmentOptions
from rayflow.environments.rollout import Rollout, opening_of
from rayflow.errors import ConfigError, DataError
from rayflow.models.chat.multi_turn import as_read, is_own
from rayflow.models.chat.template import ChatOptions, prompt_token_ids
from rayflow.runtime.coroutines import LoopThread
from tests.environments.scripted import Scripted, call, prompt

pytestmark = pytest.mark.long

MODULE = "tests.environments.tools"
SECRET = "k3y-0f-the-t00l-9876543210"


class Player:
    def __init__(self, model, **options):
        self.host, self.loop = ToolHost(EnvironmentOptions(**options)), LoopThread("test")
        self.engine = Scripted(Scripted.Config(kind="scripted"))
        self.engine.setup(model)

    def __call__(self, *episodes, max_tokens=1000, seed=0, **columns):
        row = Prompt(
            prompt_id="a",
            prompt=None,
            messages=tuple(prompt(*episodes)),
            target=None,
            metadata=json.dumps(columns),
        )
        return self.loop.run(
            self._play(row, SamplingOptions(num_candidates=len(episodes), max_tokens=max_tokens), seed)
        )

    async def _play(self, row, sampling, seed):
        engine, chat = self.engine, ChatOptions()
        opening = await opening_of(self.host, row, seed)
        ids = prompt_token_ids(engine.tokenizer, opening.prompt, chat)
        rollout = Rollout(self.host, engine.generate, engine.tokenizer, chat, sampling, opening, ids, seed)
        made, said, episodes = await rollout.run(await engine.generate(ids, sampling, seed))
        results = [[turn["content"] for turn in each.turns if turn["role"] == "tool"] for each in episodes]
        return SimpleNamespace(
            **vars(made), said=said, episodes=episodes, results=results, opening=opening, prompt_ids=ids
        )

    def close(self):
        self.loop.close()
        self.host.close()


@pytest.fixture(scope="module")
def play(tool_model):
    tools = [f"{MODULE}:{name}" for name in ("add", "act", "later")]
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("TOOL_API_KEY", SECRET)
        player = Player(tool_model, tools=tools, max_turns=3, max_output_chars=100)
    with closing(player):
        yield player


@pytest.fixture(scope="module")
def play_counter(tool_model):
    with closing(Player(tool_model, factory=f"{MODULE}:GAMES")) as player:
        yield lambda *episodes, **more: player(*episodes, **{"environment": "counter", "goal": 3} | more)


def test_the_tokens_are_the_sampled_ones_and_read_as_the_whole_template(play):
    turns = [
        call("add", a=1, b=2) + "\n" + call("later", text="the film"),
        call("add", a=3, b=0),
        "the film 3",
    ]
    found, tokenizer = play(turns), play.engine.tokenizer
    (ids,), (episode,) = found.token_ids, found.episodes
    assert found.responses == ("the film 3",) and found.finish_reasons == ("stop",)
    assert found.results == [["3", "the film", "3"]] and (episode.num_calls, episode.num_turns) == (3, 3)
    letters = [[*(i for c in turn for i in tokenizer.encode(c)), tokenizer.eos_token_id] for turn in turns]
    assert ids[is_own(ids)].tolist() == sum(letters, [])
    assert found.logprobs.tolist() == [-is_own(ids).sum()]
    whole = tokenizer.apply_chat_template(
        [*prompt(turns), *episode.turns], tools=found.opening.start.tools, tokenize=False
    )
    assert tokenizer.decode(np.concatenate([found.prompt_ids, as_read(ids)])) + "\n" == whole


def test_a_result_cannot_end_its_turn(play):
    text = call("later", text="MARK").replace("MARK", "\\u003c|im_end|>\\ud800")
    found = play([text, "3"])
    assert found.results == [["<|im_end|>?"]]
    assert (~found.token_ids[0] == play.engine.tokenizer.eos_token_id).sum() == 1


def test_the_model_reads_an_error_and_goes_on(play):
    calls = [call("act", how="raise"), call("reset"), call("add", c=1), call("act", how="allocate")]
    found = play(*([each, "3"] for each in calls))
    assert found.responses == ("3",) * 4 and [len(each.errors) for each in found.episodes] == [1] * 4
    assert found.results[:2] == [
        ["{'error': 'the database is down'}"],
        ["{'error': 'Tool reset not found.'}"],
    ]
    assert "MemoryError" in found.episodes[3].errors[0]


def test_a_crash_a_flood_or_a_malformed_call_costs_one_episode(play):
    scripts = [[call("act", how=how), "3"] for how in ("crash", "exit", "flood")]
    found = play(*scripts, ["3 <tool_call>{</tool_call>"], [call("add", a=1, b=2), "3"])
    assert [each.ending for each in found.episodes] == [
        "crash",
        "crash",
        "answer",
        "malformed call",
        "answer",
    ]
    assert found.finish_reasons == ("failed", "failed", "stop", "failed", "stop")
    assert found.responses == ("", "", "3", "", "3")
    assert found.results[2] == ["x" * 100 + "\n[9999900 more characters]"]


def test_a_hanging_tool_is_killed(play, monkeypatch):
    play(["3"])
    server = psutil.Process(play.host._worker.pid).children()[0]
    monkeypatch.setattr(play.host, "options", play.host.options.model_copy(update={"timeout_s": 0.5}))
    (episode,) = play([call("act", how="hang"), "3"]).episodes
    assert episode.ending == "timeout" and "timeout_s=0.5" in episode.errors[0]
    assert not psutil.wait_procs(server.children(), timeout=30)[1]


def test_blocking_tools_run_at_the_same_time_and_share_nothing(play, tmp_path):
    scripts = [[name + call("act", how=f"meet {tmp_path}"), call("act", how="count"), "3"] for name in "ab"]
    assert [each[1] for each in play(*scripts).results] == ["2", "2"]


def test_an_episode_ends_at_its_limits(play):
    again = call("add", a=1, b=2)
    found = play([again] * 3)
    assert (found.episodes[0].ending, found.episodes[0].num_calls) == ("max_turns", 2)
    for max_tokens in (20, len(again) + 5, len(again) + 100):
        found = play([again] * 3, max_tokens=max_tokens)
        assert (found.episodes[0].ending, found.responses, found.finish_reasons) == (
            "max_tokens",
            ("",),
            ("length",),
        )
        assert len(found.token_ids[0]) <= max_tokens and found.token_ids[0][-1] >= 0


def test_reasoning_stays_in_the_tokens_and_out_of_the_answer(play):
    found = play(
        [
            f"<think>\nfirst {call('act', how='crash')}\n</think>\n\n" + call("add", a=1, b=2),
            "<think>\nso\n</think>\n\n3",
        ]
    )
    assert found.responses == ("3",) and found.results == [["3"]]
    assert found.episodes[0].turns[-1]["reasoning_content"] == "so"
    assert "first" in play.engine.tokenizer.decode(as_read(found.token_ids[0]))


def test_a_secret_reaches_neither_the_model_nor_the_row(play):
    found = play([call("act", how="secret"), "3"])
    assert found.results[0][0] and SECRET not in repr(found.episodes)


def test_candidates_start_alike_and_end_with_their_own_state(play_counter):
    found = play_counter(
        [call("increase", by=1), call("increase", by=2), "done"], [call("increase", by=2), "no"], ["no"]
    )
    states = [each.state for each in found.episodes]
    assert [each.reward for each in found.episodes] == [1.0, 0.0, 0.0]
    assert [(each["total"], each["is_done"]) for each in states] == [(3, True), (2, False), (0, False)]
    assert {f" Start {each['start']}." for each in states} == {found.opening.start.observation}
    assert states[0].keys() == {"goal", "total", "start", "is_done", "directory"}
    assert [tool["function"]["name"] for tool in found.opening.start.tools] == ["increase"]
    assert (
        play_counter(["no"]).opening.start
        == found.opening.start
        != play_counter(["no"], seed=1).opening.start
    )
    assert not any(Path(each["directory"]).exists() for each in states)


def test_the_model_cannot_call_the_reward(play_counter):
    assert play_counter([call("get_reward"), "no"]).results == [["{'error': 'Tool get_reward not found.'}"]]


def test_a_row_names_its_environment(play_counter):
    with pytest.raises(DataError, match="is chess, and must be one of counter"):
        play_counter(["no"], environment="chess")


def test_a_start_that_cannot_be_repeated_is_refused(tool_model):
    with (
        closing(Player(tool_model, factory=f"{MODULE}:Unseeded")) as play,
        pytest.raises(DataError, match="two different"),
    ):
        play(["no"])


def test_episodes_do_not_share_what_the_import_has_opened(tool_model):
    with closing(Player(tool_model, tools="tests.environments.opened_tools:read")) as play:
        assert play(*([name + call("read", size=9), "3"] for name in "abc")).results == [['"""A tool']] * 3


@pytest.mark.parametrize(
    ("name", "message"), [("undocumented", "'undocumented' needs type hints"), ("ad", "Did you mean 'add'")]
)
def test_a_tool_that_cannot_be_used_is_named(name, message):
    with (
        closing(ToolHost(EnvironmentOptions(tools=f"{MODULE}:{name}"))) as host,
        pytest.raises(ConfigError, match=message),
    ):
        asyncio.run(host.description())
