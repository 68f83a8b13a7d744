"""Sampled episodes as conversations."""

from urllib.parse import quote

import pytest

from rayflow.core.rows import Candidates, Episodes, Prompt
from rayflow.core.schema import view
from rayflow.storage.files import write_json
from tests.environments.written import columns, episode
from tests.viewer.conftest import served, text_of
from tests.viewer.example import HOSTILE, key, write_stage

EPISODES = [
    [episode("nine", ValueError("no such column: age"), "[(9,)]", query='SELECT "Größe"\nFROM t')],
    [episode(None, "[]", ending="max_turns"), episode("one", "{'error': 'a row that only looks so'}")],
    [episode(None, ending="timeout")],
    [episode(HOSTILE, HOSTILE, query=HOSTILE)],
]


@pytest.fixture(scope="module")
def agent(tmp_path_factory):
    root = tmp_path_factory.mktemp("agent")
    write_json(root / "run.json", {"name": "agent", "created": 1_790_000_000})
    messages = [{"role": "user", "content": "How many?"}]
    prompts = [{"prompt_id": key(number), "messages": messages} for number in range(len(EPISODES))]
    rows = [{"prompt_id": key(number), **columns(*each)} for number, each in enumerate(EPISODES)]
    write_stage(root / "01-prompts", Prompt, prompts, identity={"rows": "Prompt"})
    write_stage(root / "02-sample", view(Candidates, Episodes), rows, identity={"environment": {}})
    with served(root) as site:
        yield site


def test_an_episode_is_a_conversation_whose_text_stays_text(agent):
    page = "".join(agent.pages("/?full=1"))
    text, call = text_of(page), 'call run_sql(query="SELECT "Größe" FROM t")'
    assert "1 tool" in text and "user How many? The table is singer." in text
    assert (
        f"1 error 3 turns 2 calls 3 tokens {call} error {{'error': 'no such column: age'}} {call} result [(9,)] "
        "assistant nine" in text
    )
    assert "reached max_turns 2 turns 1 call" in text and "result {'error': 'a row that" in text
    assert "tool timed out" in text and "error timeout: it went wrong" in text
    assert "<script>document" not in page and "<img src=x" not in page and text.count("<img src=x") == 3


@pytest.mark.parametrize(
    ("query", "found"),
    [
        ("show=tool-errors", [0, 2]),
        ("show=truncated", [1]),
        ("q=" + quote('"größe"'), [0]),
        ("q=" + quote("(9,)"), [0]),
        ("q=went+wrong", [2]),
        ("q=ending", []),
    ],
)
def test_filters_and_the_search_look_into_episodes(agent, query, found):
    assert agent.ids(f"/?{query}") == [*map(key, found)]
