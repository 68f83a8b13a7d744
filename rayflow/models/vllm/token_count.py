"""Counts vLLM's tokens as they are generated (see `runtime.batch_log`).

Requests ask for their final output only, because streaming costs an object for every token. The engine's output
processor sees every step all the same.
"""

from __future__ import annotations

from typing import Any

from rayflow.runtime.batch_log import BatchLog, EngineLimits, register


def engine_limits(config: Any, is_cpu: bool) -> EngineLimits:
    """From the VllmConfig of an engine that has started."""
    cache, max_num_seqs = config.cache_config, config.scheduler_config.max_num_seqs
    tokens = cache.kv_cache_size_tokens or max_num_seqs * config.model_config.max_model_len
    return EngineLimits(max_num_seqs=max_num_seqs, cache_tokens=tokens, is_cpu=is_cpu)


def count_generated_tokens(processor: Any, log: BatchLog) -> None:
    """Make an `AsyncLLM`'s `output_processor` log the requests and outputs that pass through it."""
    add, process = processor.add_request, processor.process_outputs

    def add_and_log(request: Any, *arguments: Any, **named: Any) -> None:
        add(request, *arguments, **named)
        # Only this call runs in the requesting task, which knows the stage.
        state = processor.request_states[request.request_id]
        log.add(request.request_id, state.prompt_len, shares_prompt=state.request_index > 0)

    def process_and_log(outputs: Any, timestamp: float, *arguments: Any, **named: Any) -> Any:
        # A request that a stop string has ended may get further outputs before the engine hears of it.
        running = processor.request_states
        new = {each.request_id: each.new_token_ids for each in outputs if each.request_id in running}
        result = process(outputs, timestamp, *arguments, **named)
        log.step(timestamp, new, running)
        return result

    processor.add_request, processor.process_outputs = add_and_log, process_and_log
    register(log)
