"""A run stops before it would give the model or the reward other prompts than anyone means."""

import pytest

import rayflow
from rayflow.errors import ConfigError
from tests.pipeline.test_draw import write

CHAT = {"messages": [{"role": "user", "content": "Which team?"}]}


@pytest.fixture
def dry_run(tmp_path, tiny_model):
    def dry_run(train, reward=None):
        settings = {
            "name": "job",
            "runs_dir": str(tmp_path / "runs"),
            "model": tiny_model,
            "prompts": {"train": train},
            "sample": {"engine": {"kind": "transformers"}, "max_tokens": 8},
            "reward": reward or {"kind": "rule", "function": "rayflow.rewards.length:num_words"},
            "compute": {"runner": "local"},
        }
        rayflow.run(settings, dry_run=True, quiet=True)

    return dry_run


@pytest.mark.parametrize(
    ("rows", "said"),
    [
        ([CHAT, {"prompt": "Which city?"}], "plain text, and the others are chats"),
        ([{"question": "user\nWhich?\nassistant\n"}], "would get a second template"),
    ],
)
def test_whether_a_prompt_gets_the_chat_template_is_asked_where_it_is_unclear(dry_run, tmp_path, rows, said):
    train = {"path": write(tmp_path / "rows.jsonl", rows)}
    with pytest.raises(ConfigError, match=said):
        dry_run(train)
    dry_run(train | {"chat": True})


def source_length(response, data_source):
    return len(data_source)


def test_a_reward_that_reads_the_task_needs_a_name_for_each(dry_run, tmp_path):
    mix = [
        {"path": write(tmp_path / name / "train.jsonl", [{"question": name}])} for name in ("math", "code")
    ]
    reward = {"kind": "rule", "function": f"{__name__}:source_length"}
    with pytest.raises(ConfigError, match="2 sources of the mix have the name 'train'"):
        dry_run(mix, reward)
    dry_run([mix[0] | {"task": "math"}, mix[1]], reward)
