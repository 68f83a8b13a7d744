"""What a dry run says about a classifier's input, and runs that were scored before there was `input_format`."""

from __future__ import annotations

import io
import json
from pathlib import Path
from typing import Any

import pytest
from rich.console import Console

from rayflow.config import RunConfig
from rayflow.errors import DataError
from rayflow.terminal.listener import printing_to
from rayflow.workflows import job
from tests.rewards.conftest import (  # noqa: F401
    TEMPLATE,
    chat_model,
    pad_is_eos_model,
    pair_model,
    with_template,
)

# ruff: noqa: F811

SYSTEM = {"role": "system", "content": "so bright"}
USER = {"role": "user", "content": "a story"}


def output(settings: dict, reward: dict[str, Any], dry_run: bool = True) -> str:
    printed = io.StringIO()
    config = RunConfig.model_validate({**settings, "reward": reward})
    with printing_to(Console(file=printed, width=300)):
        job.run(config, dry_run=dry_run, until="score")
    return printed.getvalue()


def classifier(model: str, **options: Any) -> dict[str, Any]:
    return {"kind": "classifier", "model": model, "backend": "transformers", **options}


@pytest.fixture
def settings(settings: dict, tiny_model: str) -> dict:
    return {**settings, "model": tiny_model}


def test_the_format_is_named_with_its_reason(settings: dict, pair_model: str) -> None:
    printed = output(settings, {"kind": "ensemble", "members": [{"reward": classifier(pair_model)}]})
    assert "a pair of texts (input_format: pair), because it is an encoder with one output" in printed
    assert "would exceed" not in printed and "padding token" not in printed
    printed = output(settings, classifier(pair_model, input_format="response"))
    assert "the response alone (input_format: response)." in printed


def test_responses_that_may_not_fit_are_announced(settings: dict, pair_model: str) -> None:
    settings["sample"]["max_tokens"] = 62
    printed = output(settings, classifier(pair_model))
    assert "It has a context of 64 tokens" in printed and "or set the reward's truncation" in printed


def test_prompts_that_do_not_fit_are_refused(settings: dict, pair_model: str, prompt_file: Path) -> None:
    prompt_file.write_text(json.dumps({"prompt": "dull " * 70}) + "\n")
    with pytest.raises(DataError, match="cannot score 1 of 1 row.*exceeds the reward model's"):
        output(settings, classifier(pair_model))
    printed = output(settings, classifier(pair_model, truncation="prompt"))
    assert "The start of the prompt is then truncated" in printed


def test_prompts_that_are_all_too_long_stop_the_run(
    settings: dict, pair_model: str, prompt_file: Path
) -> None:
    prompt_file.write_text("".join(json.dumps({"prompt": "dull " * n}) + "\n" for n in (70, 71, 72)))
    with pytest.raises(DataError, match="cannot score 3 of 3 rows"):
        output(settings, classifier(pair_model))


def test_a_padding_token_at_the_end_is_pointed_out(settings: dict, chat_model: str) -> None:
    assert "set the reward's pooling to last_non_padding" in output(settings, classifier(chat_model))
    assert "read before the final <eos>" in output(
        settings, classifier(chat_model, pooling="last_non_padding")
    )


def test_the_template_is_tried_on_the_prompts(
    settings: dict, chat_model: str, prompt_file: Path, tmp_path: Path
) -> None:
    prompt_file.write_text(json.dumps({"messages": [SYSTEM, USER]}) + "\n")
    rejects = "{% if messages[0].role == 'system' %}{{ raise_exception('No system') }}{% endif %}"
    model = with_template(chat_model, tmp_path / "no-system", rejects + TEMPLATE)
    assert "passed in a 'user' message instead" in output(settings, classifier(model))
    model = with_template(chat_model, tmp_path / "broken", "{{ raise_exception('Never') }}")
    with pytest.raises(DataError, match="reward model .*rejects these messages: Never"):
        output(settings, classifier(model))
