"""What a run and its dry run say about the input of each classifier and judge, and what may not fit into it."""

from __future__ import annotations

import sys
from collections.abc import Collection, Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Any

from rayflow.core.events import Finding, Notice
from rayflow.core.formatting import count
from rayflow.core.options import build
from rayflow.core.rows import Example, Prompt
from rayflow.endpoints.estimate import estimate_tokens
from rayflow.engines.base import engine_needs
from rayflow.errors import DataError, RewardError
from rayflow.models.chat.rendering import prompt_notes
from rayflow.models.resolve import config_path
from rayflow.pipeline.checks.data import surveyed
from rayflow.pipeline.plan import Plan
from rayflow.pipeline.stages.base import Stage
from rayflow.pipeline.stages.prompts import PromptStage
from rayflow.pipeline.stages.rubric import engines_of
from rayflow.rewards.base import reward_needs
from rayflow.rewards.by_task import ByTaskReward
from rayflow.rewards.classifier.head import label_index
from rayflow.rewards.classifier.input_encoder import PROBE, InputEncoder
from rayflow.rewards.classifier.input_format import DESCRIPTIONS, detect_format
from rayflow.rewards.classifier.reward import ClassifierReward
from rayflow.rewards.judge.reward import JudgeReward
from rayflow.sources.columns.conversations import is_templated
from rayflow.storage.files import read_json


def reward_input_findings(plan: Plan, redo: Collection[str] = ()) -> Iterator[Finding]:
    """The input format of each classifier and judge that has rows to score, and warnings about it.

    Raises:
        ConfigError, ModelError: a setting does not fit the model, or its tokenizer cannot be loaded.
    """
    if plan.config.sampling is None:
        return  # `train-reward` scores with a model that does not exist yet
    pending, max_tokens = plan.left(None, redo), plan.config.sampling.longest_response
    rewards = {repr(stage.reward_options): stage.reward_options for stage in plan.stages.values()}
    for options in filter(None, rewards.values()):
        reward = build("reward", options)
        if next(_parts(reward, ClassifierReward | JudgeReward), None) is None:
            continue
        warnings: list[str] = []
        if stages := [stage for stage in pending if stage.reward_options == options]:
            rows = _first_rows(plan, stages)
            for judge, prompts in _parts(reward, JudgeReward, rows):
                yield Notice(_judge_line(judge))
                warnings += _judge_warnings(judge, prompts, max_tokens)
            for classifier, prompts in _parts(reward, ClassifierReward, rows):
                if classifier.is_inspectable:
                    yield Notice(_format_line(classifier))
                    found = _warnings(classifier.encoder, prompts, max_tokens)
                    warnings += [f"Reward model {classifier.options.model}: {each}" for each in found]
        for warning in warnings:
            yield Notice(warning, "warning")


def _first_rows(plan: Plan, scoring: Sequence[Stage]) -> list[Prompt]:
    inputs = (plan.stages[name] for name in dict.fromkeys(name for each in scoring for name in each.inputs))
    return [row for stage in inputs if isinstance(stage, PromptStage) for row in surveyed(stage).first]


def _parts(reward: Any, kind: Any, prompts: Sequence[Prompt] = ()) -> Iterator[tuple[Any, Sequence[Prompt]]]:
    """The rewards of a class within a reward, each with those of the prompts that it scores."""
    if isinstance(reward, kind):
        yield reward, prompts
    for member in reward_needs(reward).members:
        yield from _parts(member, kind, [prompt for prompt in prompts if _is_routed(reward, member, prompt)])


def _is_routed(reward: Any, member: Any, prompt: Prompt) -> bool:
    try:
        return not isinstance(reward, ByTaskReward) or reward.reward_of(prompt) is member
    except RewardError:
        return False


def _judge_line(reward: JudgeReward) -> str:
    options, scale = reward.options, reward.scale
    labels = "Yes or No" if scale.is_yes_no else f"{scale.low} to {scale.high}"
    asked = "rates each response" if options.rubric is None else "checks each criterion of the rubric"
    method = f"the mean of {count(options.num_samples, 'sampled answer')}"
    if reward.calls.uses_probabilities:
        fallback = options.method == "auto" and not reward.judges[0].models
        method = "the expected value of its label" + (
            f", or {method} if it gives no logprobs" if fallback else ""
        )
    return f"The judge {asked} ({labels}). A score is {method}."


def _judge_warnings(reward: JudgeReward, prompts: Sequence[Prompt], max_tokens: int) -> list[str]:
    """Of prompts that may not fit into a local judge's context. An estimate: tokens are counted from characters."""
    engine = next((each for each in engines_of([reward]) if each.key == "reward.judge.engine"), None)
    if engine is None or not engine.models:
        return []
    path = config_path(engine.models[0])
    settings = {} if path is None else read_json(path)
    limit = engine_needs(engine.options).max_model_len or settings.get("max_position_embeddings")
    lengths = []
    for prompt in prompts:
        given = prompt.responses if isinstance(prompt, Example) else ()
        longest = max(map(estimate_tokens, given), default=max_tokens)
        with suppress(RewardError):
            calls = [each for each in reward.expected_calls(prompt, 1, longest) if not each.once_per_prompt]
            lengths += [
                (each.input_tokens + each.output_tokens / each.answers_per_request) / each.requests
                for each in calls
            ]
    if not limit or not (num_long := sum(length > limit for length in lengths)):
        return []
    return [
        f"The judge {engine.models[0]} has a context of {limit:,} tokens, which about {num_long} of the first "
        f"{count(len(lengths), 'prompt')} may exceed with the longest response and the judge's answer (up to "
        f"{max(lengths):,.0f}). Such a prompt fails. Raise {engine.key}.max_model_len, or lower "
        "sample.max_tokens."
    ]


def _format_line(reward: ClassifierReward) -> str:
    options, encoder = reward.options, reward.encoder
    detected = detect_format(encoder.config, encoder.tokenizer)
    name = encoder.format
    line = f"Reward model {options.model} gets {DESCRIPTIONS[name]} (input_format: {name})"
    if options.input_format == "auto" and options.chat_template is None:
        line += f", because {detected.reason}"
        if detected.alternatives:
            line += (
                f". Its model card may call for {' or '.join(detected.alternatives)}: then set input_format"
            )
    labels = encoder.config.id2label
    if len(labels) > 1:
        index = label_index(options.model, labels, options.label)
        line += f". The reward is the logit of label {index}, {labels[index]}"
    return f"{line}."


def _warnings(encoder: InputEncoder, prompts: Sequence[Prompt], max_tokens: int) -> list[str]:
    """Of the rows that can be encoded; `check_rewards` reports the others."""
    encoded: list[tuple[Prompt, list[int]]] = []
    whole = replace(encoder, max_length=sys.maxsize, truncation=None, pooling="last_token")
    for prompt in prompts:
        with suppress(DataError, RewardError):
            encoded.append((prompt, whole.encode(prompt, [(PROBE, True)]).input_ids[0]))
    if not encoded:
        return []
    sampled = [len(ids) for prompt, ids in encoded if not isinstance(prompt, Example)]
    return [
        *_template_warnings(encoder, [prompt for prompt, _ in encoded]),
        *_padding_warnings(encoder, encoded[0][1]),
        *_length_warnings(encoder, sampled, max_tokens),
    ]


def _template_warnings(encoder: InputEncoder, prompts: Sequence[Prompt]) -> Iterator[str]:
    if encoder.format not in ("chat", "pair"):
        return
    is_chat = encoder.format == "chat"
    rendered = [each for each in prompts if each.prompt is not None and is_templated(each.prompt)]
    if any(not (is_chat and encoder.is_rendered(each)) for each in rendered):
        yield (
            "Some prompts are written in another model's chat template, whose markup it will read as part of the "
            "question. Give the prompts as messages."
        )
    chats = [each.messages for each in prompts if is_chat and each.messages]
    yield from dict.fromkeys(note for turns in chats for note in prompt_notes(encoder.tokenizer, turns, {}))


def _padding_warnings(encoder: InputEncoder, ids: list[int]) -> Iterator[str]:
    if ids[-1] != encoder.pad_token_id:
        return
    token = encoder.tokenizer.convert_ids_to_tokens(ids[-1])
    if encoder.pooling == "last_token":
        yield (
            f"Its input ends with {token}, which is also its padding token. It is read at that token (pooling: "
            "last_token). transformers' head reads the token before it: if the model was trained with that head, as "
            "in TRL, set the reward's pooling to last_non_padding."
        )
    else:
        yield f"It is read before the final {token}, its padding token (pooling: last_non_padding)."


def _length_warnings(encoder: InputEncoder, lengths: Sequence[int], max_tokens: int) -> Iterator[str]:
    # An estimate: `max_tokens` counts the policy's tokens.
    num_long = sum(length + max_tokens > encoder.max_length for length in lengths)
    if not num_long:
        return
    outcome = {
        "prompt": "The start of the prompt is then truncated (truncation: prompt).",
        "longest_first": "The longer text, often the response, is then truncated (truncation: longest_first).",
        None: "Such a prompt fails. Lower sample.max_tokens"
        + (", or set the reward's truncation." if encoder.format == "pair" else "."),
    }[encoder.truncation]
    yield (
        f"It has a context of {encoder.max_length:,} tokens, which {num_long} of the first "
        f"{count(len(lengths), 'prompt')} would exceed with a response of sample.max_tokens={max_tokens}. "
        f"{outcome}"
    )
