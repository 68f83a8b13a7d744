"""The tokens between two sampled turns, against each published template that has tool calls in a known format."""

import re

import pytest

from rayflow.errors import DataError
from rayflow.models.chat.template import ChatOptions, templated
from rayflow.models.chat.tool_calls import ParsedTurn, ToolCall
from rayflow.models.chat.tool_results import ToolResults
from rayflow.models.chat.tool_use import call_format_of
from tests.environments.scripted import TEMPLATES
from tests.models.chat.tokenizers import byte_level

STOPS = {
    "qwen2_5": "<|im_end|>",
    "qwen3": "<|im_end|>",
    "qwen3_5_think": "<|im_end|>",
    "qwen3_coder": "<|im_end|>",
    "nemotron_3_nano": "<|im_end|>",
    "lfm2_2_5_v2": "<|im_end|>",
    "olmo3_instruct": "<|im_end|>",
    "llama3_1": "<|eot_id|>",
    "llama3_2": "<|eot_id|>",
    "glm4moe": "<|observation|>",
    "glm4_7": "<|observation|>",
    "mistral_medium_3_5": "</s>",
    "gemma4": "<|tool_response>",
}
"""The token with which each model ends a turn that calls a tool."""
PARAMETERS = {
    "type": "object",
    "properties": {"query": {"type": "string", "description": "Words."}},
    "required": ["query"],
}
TOOLS = [
    {"type": "function", "function": {"name": "search", "description": "Searches.", "parameters": PARAMETERS}}
]


def tokenizer_of(name):
    template = (TEMPLATES / f"{name}.jinja").read_text(encoding="utf-8")
    tokenizer = byte_level(specials=(STOPS[name], *sorted(set(re.findall(r"<\|\w+\|>|<turn\|>", template)))))
    tokenizer.chat_template = template
    tokenizer.eos_token = {"glm": "<|user|>", "gem": "<turn|>"}.get(name[:3], STOPS[name])
    return tokenizer


@pytest.mark.parametrize("name", STOPS)
def test_the_results_are_what_the_whole_template_writes_after_the_stop_token(name):
    tokenizer, chat = tokenizer_of(name), ChatOptions(system="Be brief.")
    assert call_format_of(tokenizer)
    turns = [{"role": "user", "content": "Who wrote it?"}]
    for number, query in enumerate(["first words", "second words"], start=1):
        results = ToolResults(tokenizer, chat, TOOLS, ["search"], number, tokenizer.encode(STOPS[name])[0])
        turns += [ParsedTurn("", (ToolCall("search", {"query": query}),)).message(number)]
        turns += results.messages(['A "line"\nand another.'])
        whole = templated(tokenizer, turns, chat, TOOLS, add_generation_prompt=True)
        expected = whole.partition(query)[2].partition(STOPS[name])[2]
        assert "another" in expected
        assert tokenizer.decode(results.token_ids(['A "line"\nand another.'])) == expected


def test_a_turn_may_end_with_another_stop_token_than_the_templates():
    tokenizer = tokenizer_of("qwen2_5")
    results = ToolResults(tokenizer, ChatOptions(), TOOLS, ["search"], 1, tokenizer.pad_token_id or 5)
    assert tokenizer.decode(results.token_ids(["found"])).startswith(
        "\n<|im_start|>user\n<tool_response>\nfound"
    )


def test_calls_that_the_template_cannot_write_are_refused():
    with pytest.raises(DataError):
        ToolResults(tokenizer_of("llama3_1"), ChatOptions(), TOOLS, ["search"] * 2, 1, 0)
