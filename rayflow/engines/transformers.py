"""A sampler on plain transformers: for machines without vLLM, and the yardstick that vLLM is tested against.

Requests that wait together run together, so ask for many prompts at once. Row in: a prompt's token ids. Row out: n
candidates.
"""

from __future__ import annotations

import asyncio
import re
from collections import deque
from collections.abc import Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import dataclass, field
from functools import cached_property
from typing import TYPE_CHECKING, Any, Literal

import numpy as np
from pydantic import Field

from rayflow.core.options import KindOptions
from rayflow.engines.base import Generation, SamplingOptions, before_stop, check_length
from rayflow.engines.structured import GrammarCompiler, GrammarMask
from rayflow.errors import DataError, MissingPackageError, ModelError
from rayflow.models.chat.decoding import ResponseDecoder
from rayflow.models.chat.tokenizer import read_tokenizer
from rayflow.models.device_map import place
from rayflow.models.downcast import default_dtype, warn_of_downcast
from rayflow.models.loading import load_policy
from rayflow.models.prefix_sharing import why_not_shared
from rayflow.models.resolve import (
    check_model_folder,
    context_of,
    loadable,
    num_decoder_positions,
    tokenizer_source,
)
from rayflow.runtime.activity import count_tokens
from rayflow.runtime.hardware import computed_in, torch_dtype

if TYPE_CHECKING:
    from rayflow.engines.decode import Stops

_ENCODER_AREA, _DECODER_AREA = 1 << 25, 1 << 28
"""A batch's prompts times the square of the longest: all are padded to it, and an encoder's bias is for each head."""
_UNSHARED_BATCH_TOKENS = 8192


@dataclass(frozen=True, eq=False)
class _Request:
    """One call of `generate`, and where its caller waits."""

    prompt: np.ndarray
    sampling: SamplingOptions
    seed: int
    answer: Future[Generation] = field(default_factory=Future)

    @property
    def num_rows(self) -> int:
        """Greedy candidates are identical: one is computed, and repeated in `_collect`."""
        return self.sampling.num_candidates if self.sampling.temperature > 0 else 1


class TransformersEngine:
    """Batches of whole prompts, left-padded, on the GPU where there is one.

    Each prompt draws with numbers of its own seed, so what it is batched with, and `max_batch_rows`, change its
    result only as far as they change the model's rounding: in float32 hardly ever; in bfloat16 a long response may
    take another, about equally likely token somewhere, and go on from there.
    """

    class Config(KindOptions):
        """Samples with transformers alone, for machines or models that vLLM does not support.

        Attributes:
            dtype: of the weights and the forward pass. None: float32 for a model that was trained in it, else bfloat16.
            device: "auto" takes a GPU where there is one, or all that the worker has where one has no room.
            max_model_len: longest sequence in tokens; None takes the model's own limit, or 4,096 if it has none.
            max_batch_rows: responses that are computed together; fewer need less memory.
            trust_remote_code: run Python code that comes with the model.
        """

        HARDWARE = frozenset({"device", "max_batch_rows"})

        kind: str = "transformers"
        # In the order of `merge --dtype`: typing caches equal unions, so the first one to be imported decides.
        dtype: Literal["bfloat16", "float16", "float32"] | None = None
        device: str = "auto"
        max_model_len: int | None = None
        max_batch_rows: int = Field(default=128, gt=0)
        trust_remote_code: bool = False

    reports_token_logprobs = True
    structured_outputs = True

    def __init__(self, options: Config) -> None:
        self.options = options
        self._model: Any = None
        self._tokenizer: Any = None

    def setup(self, model: str) -> None:
        """Load the model and its tokenizer; see `Engine.setup`."""
        check_model_folder(model)
        try:
            import torch
            import transformers  # noqa: F401
        except ImportError as error:
            raise MissingPackageError.of(
                error.name or "transformers", "The transformers engine", "train"
            ) from error
        options, path = self.options, loadable(model)
        device = options.device
        if device == "auto":
            device = "cuda" if torch.cuda.is_available() else "cpu"
        try:
            self._tokenizer = read_tokenizer(loadable(tokenizer_source(model)), options.trust_remote_code)
            loaded = load_policy(
                model,
                computed_in(torch_dtype(options.dtype or default_dtype(model)), device),
                trust_remote_code=options.trust_remote_code,
            )
        except (OSError, ValueError) as error:
            raise ModelError(f"transformers cannot load '{path}': {error}") from error
        warn_of_downcast(path, loaded.dtype)
        from rayflow.engines.decode import Decoder, Seq2SeqDecoder, use_grouped_attention

        if options.device == "auto":
            place(loaded)
        else:
            loaded.to(device)
        self._model = loaded.eval()
        use_grouped_attention(self._model)
        self._responses = ResponseDecoder(self._tokenizer, self._model.generation_config.eos_token_id)
        decoder = Seq2SeqDecoder if loaded.config.is_encoder_decoder else Decoder
        self._decoder = decoder(self._model, self._responses.stop_token_ids)
        self._waiting: deque[_Request] = deque()
        self._thread = ThreadPoolExecutor(max_workers=1, thread_name_prefix="generate")

    @property
    def tokenizer(self) -> Any:
        """The model's tokenizer."""
        return self._tokenizer

    @property
    def max_model_len(self) -> int:
        """Longest sequence, prompt and response together, in tokens."""
        own = min(context_of(self._model.config, self.options.max_model_len), 1 << 20)
        return min(self.options.max_model_len or own, own)

    async def generate(
        self, prompt_token_ids: np.ndarray, sampling: SamplingOptions, seed: int
    ) -> Generation:
        """n candidates for one prompt [P] int32, together with what else waits; see `Engine.generate`.

        Raises:
            DataError: the prompt and max_tokens exceed `max_model_len`, or the model's output is not finite.
                Concerns this prompt only.
        """
        check_length(len(prompt_token_ids), sampling, self.max_model_len)
        if sampling.max_tokens > (limit := num_decoder_positions(self._model.config)):
            raise DataError(f"The model's decoder has {limit} positions. Lower sample.max_tokens to that.")
        request = _Request(prompt_token_ids, sampling.with_stop(self._responses.stop_strings), seed)
        self._waiting.append(request)
        # Not before the other coroutines that are ready have put their requests into the queue.
        asyncio.get_running_loop().call_soon(self._thread.submit, self._run_waiting)
        return await asyncio.wrap_future(request.answer)

    async def next_token_logprobs(
        self, sequences: Sequence[np.ndarray], token_ids: Sequence[int]
    ) -> np.ndarray:
        """[s, t] float64; see `EngineNeeds`.

        Raises:
            DataError: a sequence is too long, or the model's output is not finite.
        """
        check_length(max(map(len, sequences)), SamplingOptions(max_tokens=1), self.max_model_len)
        return await asyncio.wrap_future(self._thread.submit(self._next_logprobs, sequences, list(token_ids)))

    def _next_logprobs(self, sequences: Sequence[np.ndarray], token_ids: list[int]) -> np.ndarray:
        import torch

        from rayflow.engines.prefix_tree import tree_logits

        lengths = [len(ids) for ids in sequences]
        if why_not_shared(self._model.config, max(lengths)) is None:
            parts = tree_logits(self._model, sequences)
        else:
            size = max(1, min(self.options.max_batch_rows, _UNSHARED_BATCH_TOKENS // max(lengths)))
            prompts = [torch.from_numpy(np.asarray(ids, np.int64)) for ids in sequences]
            batches = (list(range(i, len(prompts))[:size]) for i in range(0, len(prompts), size))
            parts = ((rows, self._decoder.next_logits([prompts[i] for i in rows])) for rows in batches)
        logprobs = np.empty((len(sequences), len(token_ids)))
        for rows, logits in parts:
            logprobs[rows] = logits.log_softmax(-1)[:, token_ids].cpu().numpy()
            count_tokens(len(rows))
        if np.isnan(logprobs).any():
            raise DataError("The model's output is not finite. Use dtype bfloat16 or float32.")
        return logprobs

    def _run_waiting(self) -> None:
        """Answer everything that waits; by another request's turn there may be nothing left."""
        taken = [self._waiting.popleft() for _ in range(len(self._waiting))]
        alive = [request for request in taken if request.answer.set_running_or_notify_cancel()]
        area = _ENCODER_AREA if self._model.config.is_encoder_decoder else _DECODER_AREA
        for batch in _batches(alive, self.options.max_batch_rows, area):
            self._answer(batch)

    def _answer(self, batch: Sequence[_Request]) -> None:
        """Run a batch; if it fails, its requests one by one, so that only the one to blame does."""
        try:
            answers = self._generate(batch)
        except Exception as error:  # whatever it is, somebody waits for it
            if len(batch) == 1:
                batch[0].answer.set_exception(_of_one_prompt(error, len(batch[0].prompt)))
                return
        else:
            for request, answer in zip(batch, answers, strict=True):
                request.answer.set_result(answer)
            return
        for request in batch:
            self._answer([request])

    def _generate(self, batch: Sequence[_Request]) -> list[Generation]:
        """Candidates of requests with the same sampling; more rows than fit run one part after the other."""
        import torch

        sampling, num_rows, stops = batch[0].sampling, batch[0].num_rows, self._stops(batch[0].sampling)
        prompts = [torch.from_numpy(np.asarray(request.prompt, dtype=np.int64)) for request in batch]
        owners = torch.arange(len(batch)).repeat_interleave(num_rows)
        uniforms = torch.cat([_uniforms(request) for request in batch])
        parts = [
            self._decoder.decode(prompts, *part, sampling, stops, self._mask(sampling, len(part[0])))
            for part in zip(
                *(each.split(self.options.max_batch_rows) for each in (owners, uniforms)), strict=True
            )
        ]
        columns = [
            torch.cat([getattr(part, name) for part in parts]).cpu().split(num_rows)
            for name in ("tokens", "logprobs", "lengths", "ended")
        ]
        return [
            self._collect(request, *(column.numpy() for column in each))
            for request, *each in zip(batch, *columns, strict=True)
        ]

    def _mask(self, sampling: SamplingOptions, num_rows: int) -> GrammarMask | None:
        outputs = sampling.structured_outputs
        return None if outputs is None else self._grammars.mask(outputs, num_rows)

    @cached_property
    def _grammars(self) -> GrammarCompiler:
        vocabulary = self._model.config.get_text_config().vocab_size
        stop_token_ids = [each for each in self._responses.stop_token_ids if 0 <= each < vocabulary]
        return GrammarCompiler(self._tokenizer, vocabulary, stop_token_ids)

    def _stops(self, sampling: SamplingOptions) -> Stops | None:
        """What finds the stop strings among the tokens."""
        if not sampling.stop:
            return None
        from transformers import StopStringCriteria

        found = StopStringCriteria(self._tokenizer, list(sampling.stop))
        return lambda tokens: found(tokens, None)

    def _collect(
        self,
        request: _Request,
        tokens: np.ndarray,
        logprobs: np.ndarray,
        lengths: np.ndarray,
        ended: np.ndarray,
    ) -> Generation:
        """One prompt's candidates, each cut to its length (see `decode.Decoded`)."""
        sampling = request.sampling
        repeats = sampling.num_candidates // len(tokens)
        tokens, logprobs, lengths, ended = (
            np.repeat(each, repeats, axis=0) for each in (tokens, logprobs, lengths, ended)
        )
        token_ids = tuple(row[:size].astype(np.int32) for row, size in zip(tokens, lengths, strict=True))
        within = np.arange(tokens.shape[1]) < lengths[:, None]
        texts = self._responses.texts(request.prompt, token_ids)
        return Generation(
            responses=tuple(before_stop(text, sampling.stop) for text in texts),
            token_ids=token_ids,
            logprobs=np.where(within, logprobs, 0.0).sum(axis=1, dtype=np.float32),
            finish_reasons=tuple("stop" if each else "length" for each in ended.tolist()),
            token_logprobs=tuple(row[:size] for row, size in zip(logprobs, lengths, strict=True)),
        )

    def close(self) -> None:
        """Drop the model; safe to call twice."""
        if self._model is not None:
            self._thread.shutdown()
            self._model = self._decoder = None


def _of_one_prompt(error: Exception, num_tokens: int) -> Exception:
    """A prompt that alone exhausts the memory fails only its row."""
    if not isinstance(error, MemoryError) and not re.search(
        "out of memory|can't allocate memory", str(error)
    ):
        return error
    return DataError(
        f"A prompt of {num_tokens:,} tokens does not fit into memory. Shorten it, or lower the engine's max_batch_rows."
    )


def _batches(
    requests: Sequence[_Request], max_rows: int, max_area: int = _DECODER_AREA
) -> Iterator[list[_Request]]:
    """Requests with the same sampling, of about the same length (padding costs), up to `max_rows` rows or one."""
    by_sampling: dict[SamplingOptions, list[_Request]] = {}
    for request in requests:
        by_sampling.setdefault(request.sampling, []).append(request)
    for alike in by_sampling.values():
        alike.sort(key=lambda request: len(request.prompt))
        size = max(1, max_rows // alike[0].num_rows)
        batch: list[_Request] = []
        for request in alike:
            if batch and (len(batch) == size or (len(batch) + 1) * len(request.prompt) ** 2 > max_area):
                yield batch
                batch = []
            batch.append(request)
        yield batch


def _uniforms(request: _Request) -> Any:
    """[n, max_tokens] float64 in [0, 1), from the request's own seed; not from torch's global generators."""
    import torch

    generator = torch.Generator().manual_seed(request.seed)
    return torch.rand(request.num_rows, request.sampling.max_tokens, dtype=torch.float64, generator=generator)
