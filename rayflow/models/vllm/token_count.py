"""Counts vLLM's tokens as they are generated (see `runtime.activity`).

Requests ask for their final output only, because streaming costs an object for every token. The engine's output
processor sees every step all the same.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Any

from rayflow.runtime.activity import COUNTERS, count_tokens


def count_generated_tokens(processor: Any) -> None:
    """Make an `AsyncLLM`'s `output_processor` count the outputs that pass through it.

    These are vLLM's internals. Where a version lacks them, progress shows finished prompts only.
    """
    if not all(hasattr(processor, name) for name in ("add_request", "process_outputs", "request_states")):
        return
    add, process = processor.add_request, processor.process_outputs
    lengths: dict[str, int] = {}
    stages: dict[str, str | None] = {}

    def add_with_stage(*arguments: Any, **named: Any) -> Any:
        with suppress(AttributeError, IndexError):
            stages[arguments[0].request_id] = (
                COUNTERS.own_stage()
            )  # only this call runs in the requesting task
        return add(*arguments, **named)

    def process_and_count(*arguments: Any, **named: Any) -> Any:
        # A request that a stop string has ended may get further outputs before the engine hears of it.
        running = processor.request_states
        try:
            new = {
                each.request_id: len(each.new_token_ids)
                for each in arguments[0]
                if each.request_id in running
            }
        except (AttributeError, IndexError, TypeError):
            processor.add_request, processor.process_outputs = add, process
            return process(*arguments, **named)
        started = new.keys() - lengths.keys()
        for name, tokens in new.items():
            lengths[name] = lengths.get(name, 0) + tokens
        result = process(*arguments, **named)
        for stage in {stages.get(name) for name in new}:
            own = [name for name in new if stages.get(name) == stage]
            finished = [name for name in own if name not in running]
            tokens = sum(new[name] for name in own)
            count_tokens(tokens, len(started.intersection(own)), map(lengths.pop, finished), stage)
            for name in finished:
                stages.pop(name, None)
        return result

    processor.add_request, processor.process_outputs = add_with_stage, process_and_count
