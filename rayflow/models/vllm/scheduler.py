"""vLLM's scheduler for CPUs, with which the candidates of a prompt share all of it but its last token.

vLLM's prefix cache shares whole blocks, so each of 64 candidates computes the prompt's last 1 to 32 tokens again. On
a CPU those cost nearly as much as generated ones. Here the first candidate computes the prompt while the others wait
one step. They then begin with its blocks, and vLLM copies the last, partly filled one for each.

A judge's requests have the same loss: each criterion would compute the end of the response again. `ForkScheduler` lets
them share a prefix up to the token at which they differ.

The two hooks are not public in vLLM, whose version is pinned. tests/engines/test_vllm_scheduler.py fails if they move.

Models with sliding windows or a recurrent state share only whole blocks. `sample.engine.extra: {scheduler_cls: null}`
selects vLLM's own scheduler.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass
from itertools import takewhile
from typing import Any

from vllm.v1.core.sched.scheduler import Scheduler
from vllm.v1.kv_cache_interface import FullAttentionSpec
from vllm.v1.request import Request

_KEPT_FRACTION = 0.25
"""Of the cache, for the blocks of finished requests."""
_WANTED_STEPS = 8
"""For so many steps, a block that a request has asked for outranks newer ones."""


@dataclass(eq=False)
class _Fork:
    """A cache block from whose middle other requests may continue.

    Attributes:
        tokens: in the block.
        block: vLLM's `KVCacheBlock`.
        computed_in: the step that fills it.
        wanted_in: the last step in which a request asked for it; None if none has.
    """

    tokens: list[int]
    block: Any
    computed_in: int
    wanted_in: int | None = None

    def priority(self) -> int:
        return self.computed_in if self.wanted_in is None else self.wanted_in + _WANTED_STEPS


class ForkScheduler(Scheduler):
    """Token-exact prefix sharing between requests for the probabilities of given next tokens.

    Such a request ends in the step in which it begins. One that shares part of a block with it waits for that step.
    The block is kept meanwhile, and vLLM then copies it.
    """

    def __init__(self, *arguments: Any, **named: Any) -> None:
        super().__init__(*arguments, **named)
        # Sliding windows and recurrent states drop or overwrite what a later request would read.
        caches = [type(group.kv_cache_spec) for group in self.kv_cache_config.kv_cache_groups]
        self._shares = (
            caches == [FullAttentionSpec]
            and self.cache_config.enable_prefix_caching
            and self.connector is None
            and not self.num_spec_tokens
        )
        self._num_held = 0
        self._num_indexed = 0
        self._forks: dict[Any, list[_Fork]] = defaultdict(list)  # by the hash of all tokens before the block

    def schedule(self, *arguments: Any, **named: Any) -> Any:
        """What the next step computes."""
        self._num_held, self._num_indexed = 0, len(self.running)
        step = super().schedule(*arguments, **named)
        if self._forks:
            # An empty step with waiting requests may mean that the kept blocks leave no room for them.
            self._keep_forks(is_starved=not step.total_num_scheduled_tokens and bool(self.waiting))
        return step

    def _keep_forks(self, is_starved: bool) -> None:
        """Hold a reference to the blocks that are likeliest to be asked for, and forget the others."""
        pool = self.kv_cache_manager.block_pool
        forks = [(key, fork) for key, siblings in self._forks.items() for fork in siblings]
        num_kept = 0 if is_starved else int(_KEPT_FRACTION * pool.num_gpu_blocks)
        kept = set(sorted((fork for _, fork in forks), key=_Fork.priority, reverse=True)[:num_kept])
        self._forks = defaultdict(list)
        for key, fork in forks:
            is_new = fork.computed_in == self.current_step  # its request still holds the only reference
            if fork in kept:
                self._forks[key].append(fork)
                if is_new:
                    pool.touch([fork.block])
            elif not is_new:
                pool.free_blocks([fork.block])

    def _handle_blocked_waiting_request(self, request: Request) -> bool:
        """Whether a waiting request may begin in this step."""
        # Those held keep their places, or the first requests of all later prompts would fill batch and cache.
        if len(self.running) + self._num_held >= self.max_num_active_reqs:
            return False
        if self._must_wait(request):
            self._num_held += 1
            return False
        return bool(super()._handle_blocked_waiting_request(request))

    def _must_wait(self, request: Request) -> bool:
        """Whether this step computes tokens that the request can reuse in the next one."""
        if not self._can_fork(request):
            return False
        self._index_scheduled()
        fork, _ = self._best_fork(request, self.kv_cache_manager.get_computed_blocks(request)[1])
        if fork is None:
            return False
        fork.wanted_in = self.current_step
        return bool(fork.computed_in == self.current_step)

    def _get_local_prefix_cache_hit(self, request: Request) -> Any:
        """The blocks that a request begins with and their tokens, then two values for other kinds of cache."""
        hit = super()._get_local_prefix_cache_hit(request)
        fork, num_shared = self._best_fork(request, hit[1]) if self._can_fork(request) else (None, 0)
        if fork is None:
            return hit
        blocks = self.kv_cache_manager.create_kv_cache_blocks(([*hit[0].blocks[0], fork.block],))
        return blocks, hit[1] + num_shared, 0, False

    def _can_fork(self, request: Request) -> bool:
        """A chunked prefill may leave a scheduled request's blocks unfilled."""
        is_scoring = request.max_tokens == 1 and request.sampling_params.logprob_token_ids
        return bool(self._shares and is_scoring and not self.scheduler_config.enable_chunked_prefill)

    def _index_scheduled(self) -> None:
        """Add the blocks that the requests scheduled so far will fill."""
        size = self.block_size
        for request in filter(self._can_fork, self.running[self._num_indexed :]):
            (blocks,) = self.kv_cache_manager.get_blocks(request.request_id).blocks
            for start in range(request.num_computed_tokens // size * size, request.num_prompt_tokens, size):
                tokens = request.prompt_token_ids[start : start + size]
                fork = _Fork(tokens, blocks[start // size], self.current_step)
                self._forks[self._key(request, start)].append(fork)
        self._num_indexed = len(self.running)

    def _best_fork(self, request: Request, start: int) -> tuple[_Fork | None, int]:
        """The oldest block that shares the most tokens with a request's block at `start`, and their number."""
        # The last token gives the logits, so it is always computed.
        tokens = request.prompt_token_ids[start : min(start + self.block_size, request.num_prompt_tokens) - 1]
        best, most = None, 0
        for fork in self._forks.get(self._key(request, start), ()):
            pairs = zip(tokens, fork.tokens, strict=False)
            if (num_shared := sum(1 for _ in takewhile(lambda pair: pair[0] == pair[1], pairs))) > most:
                best, most = fork, num_shared
        return best, most

    def _key(self, request: Request, start: int) -> Any:
        return request.block_hashes[start // self.block_size - 1] if start else None


class PromptOnceScheduler(ForkScheduler):
    """It assumes one policy, and that a step ends before the next is scheduled, as on CPUs."""

    def _must_wait(self, request: Request) -> bool:
        """A candidate also waits while another one computes its prompt."""
        siblings = list(self._siblings(request))
        return not any(map(_has_prompt, siblings)) if siblings else super()._must_wait(request)

    def _get_local_prefix_cache_hit(self, request: Request) -> Any:
        """The blocks that a candidate begins with and their tokens, then two values for other kinds of cache."""
        source = next(filter(_has_prompt, self._siblings(request)), None)
        if source is None:
            return super()._get_local_prefix_cache_hit(request)
        num_tokens = request.num_prompt_tokens - 1  # the last one gives the logits to draw from
        (blocks,) = self.kv_cache_manager.get_blocks(source.request_id).blocks
        shared = blocks[: -(-num_tokens // self.block_size)]
        return self.kv_cache_manager.create_kv_cache_blocks((shared,)), num_tokens, 0, False

    def _siblings(self, request: Request) -> Iterator[Request]:
        """Running candidates of the same prompt, where it has something to gain from them."""
        if self._shares and _takes_part(request) and (request.num_prompt_tokens - 1) % self.block_size:
            for other in self.running:
                if other.prompt_token_ids == request.prompt_token_ids and _takes_part(other):
                    yield other


def _takes_part(request: Request) -> bool:
    """A candidate of one token is gone before others read it. A preempted one may hold blocks not yet computed."""
    return request.max_tokens > 1 and not request.num_preemptions


def _has_prompt(request: Request) -> bool:
    return bool(request.num_computed_tokens >= request.num_prompt_tokens)
