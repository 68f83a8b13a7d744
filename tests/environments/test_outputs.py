"""Episodes in exports, tables, generations and submitted jobs."""

import io
import json
import shlex
import shutil
from dataclasses import replace

import pytest
from rich.console import Console

import rayflow
from rayflow.cluster.plugins import find_plugins
from rayflow.config import PromptSource, RunConfig
from rayflow.errors import ConfigError
from rayflow.models.chat.multi_turn import SeveralTurns
from rayflow.models.chat.tokenizer import read_tokenizer
from rayflow.pipeline.prompt_format import prompt_format, write_prompt_format
from rayflow.pipeline.user_code.changes import CurrentCode
from rayflow.pipeline.user_code.digests import changed_modules
from rayflow.publish.contents import Wishes, contents_of
from rayflow.publish.export import export
from rayflow.sources.base import RowError
from rayflow.sources.layouts.groups import EPISODES, Groups
from rayflow.sources.logs.reader import LogReader
from rayflow.sources.row_reader import ignore
from rayflow.terminal.listener import printing_to
from rayflow.workflows.generation.settings import generation_config
from tests.environments.scripted import call, job, prompt

COUNTER = {"factory": "tests.environments.tools:Counter", "max_turns": 2}
RIGHT, WRONG = [call("increase", by=3), "done"], [call("increase", by=1), "done"]
ENDLESS, MALFORMED = [call("increase", by=2)] * 2, ["<tool_call>"]
SCRIPTED = "sample.engine.kind=tests.environments.scripted:Scripted"


def lines(path):
    return [json.loads(each) for each in path.read_text().splitlines()]


@pytest.fixture(scope="module")
def run(tmp_path_factory, tool_model):
    """The first draw has too few candidates for the selection, so a second follows."""
    rows = [{"prompt": prompt(RIGHT, WRONG, ENDLESS, MALFORMED), "goal": 3}]
    settings = job(tmp_path_factory.mktemp("outputs"), tool_model, rows, COUNTER, chat={"system": "Count."})
    settings["select"] = {"kind": "top_k", "num_accepted": 8, "shortfall": "resample"}
    settings["pair"] = {"kind": "best_worst", "tied": "all"}
    return rayflow.run(settings, until="select")


@pytest.mark.long
def test_exports_and_tables_have_whole_episodes(run, tool_model, tmp_path):
    import datasets

    export(run.folder, "trl", tmp_path / "pairs.jsonl")
    pair = lines(tmp_path / "pairs.jsonl")[0]
    assert [turn["role"] for turn in pair["chosen"]] == ["assistant", "tool", "assistant"]
    assert pair["chosen"][0]["tool_calls"][0]["function"] == {"name": "increase", "arguments": {"by": 3}}
    assert pair["rejected"] == [{"role": "assistant", "content": "<tool_call>"}]
    assert pair["finish_reason_rejected"] == "stop"
    stored = run.folder.glob("*-sample/shards/*.parquet")
    read = datasets.Dataset.from_parquet(str(next(stored)), cache_dir=str(tmp_path))[0]["prompt_token_ids"]
    rendered = read_tokenizer(tool_model).apply_chat_template(
        pair["prompt"], tools=pair["tools"], add_generation_prompt=True, return_dict=False
    )
    assert rendered == read

    assert datasets.Dataset(run.pairs())[0].items() >= pair.items()
    (published,) = contents_of(run.folder, Wishes(preferences=True), tmp_path / "published").files.values()
    assert lines(published)[0] == pair

    rows = datasets.Dataset(run.candidates())
    assert rows["ending"] == ["answer", "answer", "max_turns", "malformed call"] * 2
    assert rows["answer"][:4] == ["done", "done", "", ""]
    first = rows[0]
    assert (first["prompt"], first["response"], first["tools"]) == (
        pair["prompt"],
        pair["chosen"],
        pair["tools"],
    )
    assert first["num_tokens"] == -first["logprob"]  # the engine gives -1 to each token that it samples
    assert run.candidates(["tools"]).num_rows == 8


@pytest.mark.long
def test_a_new_selection_tells_episodes_with_the_same_answer_apart(run):
    select = {"kind": "rejection", "num_accepted": 4, "text_keyed": True, "shortfall": "keep"}
    again = run.select(overrides={"select": select}, name="again")
    rows = again.candidates(["answer", "accepted"]).to_pylist()
    assert [row["answer"] for row in rows if row["accepted"]].count("done") == 2


@pytest.fixture
def agent(tmp_path, tool_model):
    """A model outside its run, which was trained with an environment."""
    model = shutil.copytree(tool_model, tmp_path / "model")
    rows = [{"prompt": prompt(each), "goal": 3} for each in (RIGHT, ENDLESS, MALFORMED, RIGHT, RIGHT)]
    rows[-1]["goal"] = 4
    write_prompt_format(model, prompt_format(RunConfig.model_validate(job(tmp_path, "m", rows, COUNTER)), ()))
    return str(model), str(tmp_path / "rows.jsonl"), str(tmp_path / "answers.jsonl")


def advised(agent):
    with pytest.raises(ConfigError, match="trained with tools. If you trust their code") as error:
        generation_config(*agent, [])
    return shlex.split(str(error.value).partition("--set ")[2])[0].removesuffix(".")


def test_a_model_never_chooses_its_tools(agent):
    assert generation_config(*agent, [advised(agent)]).environment.factory == COUNTER["factory"]
    assert generation_config(*agent, ["environment=null"]).environment is None
    own = generation_config(*agent, ["environment.tools=[mine:add]"]).environment
    assert (own.tools, own.factory, own.max_turns) == (("mine:add",), None, 2)
    with pytest.raises(ConfigError, match="name tools"):
        generation_config(*agent, ["environment.max_turns=3"])


def test_a_generations_own_file_without_the_tools_gets_a_warning(agent, tmp_path):
    model, data, output = agent
    settings = {"name": "own", "model": model, "prompts": {"path": data}, "output": output}
    for more, is_warned in (({}, True), ({"environment": None}, False)):
        (tmp_path / "own.yaml").write_text(json.dumps(settings | more))
        with printing_to(Console(file=(said := io.StringIO()), width=500)):
            generation_config(str(tmp_path / "own.yaml"), None, None, [])
        assert ("trained with tools" in said.getvalue()) == is_warned


@pytest.mark.long
def test_a_generation_writes_final_answers_or_why_there_is_none(agent, tmp_path):
    overrides = [advised(agent), SCRIPTED, "compute.runner=local", f"runs_dir={tmp_path}"]
    rows = lines(rayflow.generate(*agent, overrides))
    assert [row["response"] for row in rows] == ["done", None, None, "done", None]
    assert [(row["response_error"] or "").partition(":")[0] for row in rows] == [
        *("", "no final answer (max_turns)", "no final answer (malformed call)"),
        *("", "duplicate prompt with other columns"),
    ]


TOOLS = '''
def helper():
    """Helps."""

def tool():
    """A tool."""
    return helper()

class Game:
    def reset(self):
        """Begins."""

    def move(self):
        """A move."""
'''


@pytest.mark.parametrize(
    ("edited", "stale"),
    [("A tool", ["own:tool.__doc__"]), ("A move", ["own:Game.__doc__"]), ("Helps", []), ("Begins", [])],
)
def test_the_docstring_of_a_tool_counts_as_its_code(tmp_path, monkeypatch, edited, stale):
    settings = {"sample": {"environment": {"tools": ["own:tool"], "factory": "own:Game"}}}
    (tmp_path / "own.py").write_text(TOOLS)
    monkeypatch.syspath_prepend(tmp_path)
    stored = CurrentCode("stop").of(settings)
    (tmp_path / "own.py").write_text(TOOLS.replace(edited, "Edited"))
    assert list(changed_modules(stored, CurrentCode("stop").of(list(stored)))) == stale


@pytest.mark.parametrize("environment", [{"tools": ["own:tool"]}, {"factory": "own:Game"}])
def test_a_submitted_job_takes_its_tools_along(tmp_path, monkeypatch, environment):
    with pytest.raises(ConfigError, match="module 'own' is not found here"):
        find_plugins({"environment": environment})
    (tmp_path / "own.py").write_text(TOOLS)
    monkeypatch.syspath_prepend(tmp_path)
    assert find_plugins({"environment": environment}).sources == {"own": tmp_path / "own.py"}


ASKED, SAID = [{"role": "user", "content": "Hi"}], [{"role": "assistant", "content": "Yes"}]


def test_sampled_tokens_hold_only_for_the_template_that_wrote_their_prompt(tool_model):
    tokenizer, turns = read_tokenizer(tool_model), SeveralTurns([], ASKED, [SAID, SAID])
    prompt_ids, (written, _) = turns.token_ids(tokenizer)
    turns = replace(
        turns, prompt_ids=prompt_ids.tolist(), sampled_ids=[[5, ~6], [7]], truncated=[False, True]
    )
    assert [each.tolist() for each in turns.token_ids(tokenizer)[1]] == [[5, ~6], [7]]
    for other in (replace(turns, prompt_ids=[1]), replace(turns, sampled_ids=[[10**12], [7]])):
        assert [each.tolist() for each in other.token_ids(tokenizer)[1]] == [[*written], [*written[:-1]]]


def test_exported_episodes_are_not_read_as_a_log_of_texts(tmp_path):
    row = {"prompt": ASKED, "responses": ["assistant: Yes"], "scores": [1], EPISODES: "{}"}
    (tmp_path / "groups.jsonl").write_text(json.dumps(row))
    ((_, failure),) = LogReader(PromptSource(path=str(tmp_path / "groups.jsonl")), ignore)
    assert "source: direct" in failure.detail


@pytest.mark.parametrize(
    "change",
    [{"answers": [SAID, SAID]}, {"answers": [[{}]]}, {"context": []}, {"sampled_ids": [[]]}, {"tools": 1}],
)
def test_a_group_with_unusable_episodes_is_refused(change):
    layout, row = Groups(Groups.Config()), {"prompt": ASKED, "responses": ["Yes"], "pairs": []}
    whole = {"tools": [], "context": ASKED, "answers": [SAID]}
    assert json.loads(layout.example(row | {EPISODES: json.dumps(whole)}).several_turns) == whole
    with pytest.raises(RowError, match="must hold 1 episodes"):
        layout.example(row | {EPISODES: json.dumps(whole | change)})
