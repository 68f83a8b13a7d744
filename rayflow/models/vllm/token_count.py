"""Counts vLLM's tokens as they are generated (see `runtime.activity`).

Requests ask for their final output only, because streaming costs an object for every token. The engine's output
processor sees every step all the same.
"""

from __future__ import annotations

from typing import Any

from rayflow.runtime.activity import COUNTERS, count_tokens


def count_generated_tokens(processor: Any) -> None:
    """Make an `AsyncLLM`'s `output_processor` count the outputs that pass through it."""
    add, process = processor.add_request, processor.process_outputs
    lengths: dict[str, int] = {}
    stages: dict[str, str | None] = {}

    def add_with_stage(request: Any, *arguments: Any, **named: Any) -> Any:
        stages[request.request_id] = COUNTERS.own_stage()  # only this call runs in the requesting task
        return add(request, *arguments, **named)

    def process_and_count(outputs: Any, *arguments: Any, **named: Any) -> Any:
        # A request that a stop string has ended may get further outputs before the engine hears of it.
        running = processor.request_states
        new = {each.request_id: len(each.new_token_ids) for each in outputs if each.request_id in running}
        started = new.keys() - lengths.keys()
        for name, tokens in new.items():
            lengths[name] = lengths.get(name, 0) + tokens
        result = process(outputs, *arguments, **named)
        for stage in {stages.get(name) for name in new}:
            own = [name for name in new if stages.get(name) == stage]
            finished = [name for name in own if name not in running]
            tokens = sum(new[name] for name in own)
            count_tokens(tokens, len(started.intersection(own)), map(lengths.pop, finished), stage)
            for name in finished:
                stages.pop(name, None)
        return result

    processor.add_request, processor.process_outputs = add_with_stage, process_and_count
