"""Sample: n candidates per prompt, one engine request each. Row in: `Prompt`. Row out: `Candidates`.

Whoever answers a training prompt, the stored token ids are the policy's: see `reencoding`.
"""

from __future__ import annotations

import json
import os
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, ClassVar

import numpy as np

from rayflow.config.sample import ThoughtsMode
from rayflow.core.options import KindOptions, build
from rayflow.core.registry import resolve
from rayflow.core.rows import (
    Candidates,
    Episodes,
    Failure,
    Origins,
    Prompt,
    Row,
    SourceNotes,
    Thoughts,
    TokenLogprobs,
    num_sampled,
)
from rayflow.core.schema import view
from rayflow.core.seeds import in_share, sampling_seed
from rayflow.endpoints.estimate import Calls
from rayflow.engines.base import (
    EngineNeeds,
    Generation,
    SamplingOptions,
    TextRequest,
    TextResponse,
    engine_needs,
    is_endpoint,
)
from rayflow.environments.episode import episode_columns
from rayflow.environments.failing_calls import FailingCalls
from rayflow.environments.host import ToolHost
from rayflow.environments.options import EnvironmentOptions
from rayflow.environments.rollout import Rollout, opening_of
from rayflow.errors import ConfigError, DataError, StageError
from rayflow.models.chat.reasoning import Said, split, without_markers, without_reasoning
from rayflow.models.chat.template import AS_GIVEN, ChatOptions, prompt_token_ids
from rayflow.models.chat.tool_use import call_format_of, tool_use_of
from rayflow.models.resolve import is_encoder_decoder, is_hub_id, resolve_model
from rayflow.pipeline.checks.models import check_context, check_served
from rayflow.pipeline.reencoding import (
    Reencoder,
    encoding_digest,
    same_tokens,
    with_inline_thoughts,
)
from rayflow.pipeline.stages.base import CheckContext, Resources, ShardStage, failure_of
from rayflow.runtime.activity import counted_row
from rayflow.runtime.coroutines import gather_or_cancel
from rayflow.runtime.hardware import gpu_without_bfloat16, num_gpus
from rayflow.runtime.native_libs import is_installed, lacking
from rayflow.runtime.nvidia import why_none
from rayflow.sources.read import UNFIT

_IGNORED_CONSTRAINT = "the engine ignored structured_outputs"

_BUNDLE_SEQUENCES = 512
"""With the default `in_flight` of 3, two bundles fill a GPU's batch while the third waits for its longest response."""


@dataclass(frozen=True, kw_only=True)
class Origin:
    """A stage's part as a source of candidates for a policy that may be another model.

    Attributes:
        name: stored beside each response.
        policy, chat: the model that is trained, and how it is shown prompts.
        thoughts: see `SampleOptions`.
        parameters: the sampling parameters that an endpoint is sent.
        own_template: a model with the policy's tokens keeps its own chat template, as `sample.model` does.
    """

    name: str
    policy: str
    chat: ChatOptions
    thoughts: ThoughtsMode
    parameters: Mapping[str, Any] = field(default_factory=dict)
    own_template: bool = False


@dataclass(kw_only=True)
class SampleStage(ShardStage):
    """Holds one engine per worker and keeps every prompt of the shards in flight inside it.

    Attributes:
        side: of a comparison, whose draws must not hang together with the other side's; "" outside of one.
        logprobs: share of the prompts of whose candidates somebody reads the sampler's log-probabilities. An engine for
            which they cost something may leave out the others', which are NaN then. No response depends on it.
        by_token: each token's log-probability is stored too.
        origin: None where the model's responses are its own candidates, or are evaluated.
        bundled: the prompts came with rayflow. They are chats if the model has a template, and one that does not fit
            the model is dropped.
        keeps_violations: a response that breaks `structured_outputs` is stored for its reader to mark. Otherwise its
            row fails.
        environment: with it, each candidate is an episode.
    """

    model: str
    engine_options: KindOptions
    sampling: SamplingOptions
    seed: int
    model_is_input: bool = False
    """The model is another stage's product, whose fingerprint already stands for its content."""
    side: str = ""
    logprobs: float = 1.0
    by_token: bool = False
    chat: ChatOptions = AS_GIVEN
    origin: Origin | None = None
    bundled: bool = False
    keeps_violations: bool = False
    environment: EnvironmentOptions | None = None

    reads: ClassVar[type[Row]] = Prompt

    @property
    def writes(self) -> type[Row]:
        """With the thoughts where they are told from the answers, and the origins where there are any."""
        origins = () if self.origin is None else (Origins, SourceNotes)
        tokens = TokenLogprobs if self.by_token else None
        episodes = Episodes if self.environment else None
        return view(Candidates, Thoughts if self.chat.thoughts else None, tokens, episodes, *origins)

    @property
    def models(self) -> tuple[str, ...]:
        """The policy, unless a stage of this run made it or its weights are elsewhere."""
        return (self.model,) if self._declared.local_weights and not self.model_is_input else ()

    @property
    def bundle_rows(self) -> int:
        """An evaluation uses the pool that was sized for training, but has few responses for each prompt."""
        is_evaluation = self.side and self.origin is None and not self._declared.endpoint
        return _BUNDLE_SEQUENCES // self.sampling.num_candidates if is_evaluation else 1

    @property
    def _declared(self) -> EngineNeeds:
        return engine_needs(self.engine_options, resolve("engine", self.engine_options.kind))

    @property
    def reencodes(self) -> bool:
        """Whether the model's token ids are not the policy's, or not known. It may load both tokenizers."""
        origin, declared = self.origin, self._declared
        if origin is None:
            return False
        if declared.endpoint or self.chat != origin.chat:
            return True
        if self.model == origin.policy or not declared.local_weights:
            return False
        if origin.own_template:
            return not same_tokens(self.model, origin.policy)
        return encoding_digest(self.model) != encoding_digest(origin.policy)

    def check(self, context: CheckContext) -> None:
        """The libraries that vLLM needs on this machine, that it knows the model, and room for a prompt.

        Of an endpoint only the API key is looked for, if the workers run here: a request would cost money.
        """
        config, is_vllm = context.config, self.engine_options.kind == "vllm"
        runs_here = context.pending and not (config.compute.address or os.environ.get("RAY_ADDRESS"))
        if runs_here and self.origin is not None and self._declared.endpoint:
            engine = build("engine", self.engine_options)
            engine.setup(self.origin.name)
            engine.close()
        if self.by_token and (self.reencodes or not self._declared.reports_token_logprobs):
            raise ConfigError(
                "train.loss reads the sampler's log-probability of each token. That needs the engine vllm or "
                "transformers, and a sample.model with the policy's tokenizer."
            )
        if self.environment and self.reencodes:
            raise ConfigError(
                "Episodes are trained on their sampled tokens: sample.model needs the policy's tokenizer."
            )
        if (outputs := self.sampling.structured_outputs) is not None:
            if not self._declared.structured_outputs:
                raise ConfigError(
                    f"The engine '{self.engine_options.kind}' cannot apply sample.structured_outputs: use vllm or "
                    "transformers, or remove the setting."
                )
            if context.pending:
                outputs.check(self.engine_options.kind)
            if runs_here and self.engine_options.kind == "transformers":
                outputs.grammar()
        if is_vllm and runs_here:
            for seen, remedy in lacking():
                raise StageError(f"{seen} {remedy}")
            if is_installed("vllm") and not config.compute.nodes:
                self._check_gpu(config.compute.runner)
        for model in map(resolve_model, self.models):
            if is_vllm:
                check_served(model)
            if outputs is not None and is_encoder_decoder(model):
                raise ConfigError(
                    f"sample.structured_outputs is not supported for '{model}', which is an encoder-decoder: "
                    "remove the setting."
                )
            check_context(model, (config.sample if self.origin is None else self.sampling).max_tokens)

    def _check_gpu(self, runner: str) -> None:
        """vLLM's build for GPUs has no CPU backend. The local runner hides no GPU from a pool that asks for none."""
        if not num_gpus():
            raise ConfigError(
                why_none()
                or "vLLM is built for GPUs, and this machine has none. Install the CPU build in another environment "
                "(bash cluster/install.sh cpu), or describe the cluster that will run the job in compute.nodes."
            )
        if runner == "ray" and not self.num_gpus:
            raise ConfigError(
                f"vLLM is built for GPUs, and stage {self.name} requests none. Add --set compute.sample.num_gpus=1 "
                "--set compute.train.num_gpus=1."
            )
        if self._declared.dtype == "bfloat16" and (old := gpu_without_bfloat16()):
            raise ConfigError(
                f"{old} has no bfloat16. rayflow needs an Ampere GPU or newer, such as an A10G, L4, A100 or H100. "
                "On this machine, use the CPU build: bash cluster/install.sh cpu."
            )

    def resources(self) -> Resources:
        """The policy on its engine."""
        engine, n = self._declared, self.sampling.num_candidates
        models = (self.model,) if engine.local_weights else ()
        return Resources(
            "generate",
            models,
            engine=engine,
            template_kwargs=self.chat.template_kwargs,
            num_generated=n,
            num_stored=n,
            max_tokens=self.sampling.max_tokens,
        )

    def identity(self) -> dict[str, Any]:
        """Engine, sampling settings, seed, side, how prompts are shown, and for whom responses are re-encoded."""
        sampling, encoding = self.sampling.identity(), {}
        if (
            self.origin is not None and self._declared.endpoint
        ):  # no default is sent, so none decides anything
            sampling = {name: sampling[name] for name in ("num_candidates", "max_tokens")} | {
                **self.origin.parameters
            }
        if self.origin is not None and self.reencodes:
            policy = {"tokenizer": encoding_digest(self.origin.policy), "thoughts": self.origin.thoughts}
            encoding = {"encoded_for": policy | self.origin.chat.part()}
        return {
            **encoding,
            "engine": self.engine_options.identity(),
            "sample": sampling,
            "seed": self.seed,
            **({"side": self.side} if self.side else {}),
            **({"by_token": True} if self.by_token else {}),
            **({"environment": self.environment.identity()} if self.environment else {}),
            **self.chat.part(),
            **({} if self._declared.local_weights else {"model": self.model}),
        }

    def setup(self) -> None:
        """Start the engine."""
        self._engine: Any = build("engine", self.engine_options)
        if self.resident and (stay_resident := engine_needs(self.engine_options, self._engine).stay_resident):
            stay_resident()
        self._engine.setup(self.origin.name if self.origin and self._declared.endpoint else self.model)
        self._needs = engine_needs(self.engine_options, self._engine)
        self._hosts: dict[EnvironmentOptions, ToolHost] = {}
        self._setup_encoding()

    def _setup_encoding(self) -> None:
        origin, self._reencoder = self.origin, None
        self._record: Any = self.writes
        # A round that has ruined the model is for the verdict to discard, and must not stop the job.
        limit = self.environment.max_error_rate if self.environment and not self.model_is_input else 1.0
        self._failing_calls = FailingCalls(limit)
        if origin is not None:
            self._model_name = self.model if is_hub_id(self.model) else Path(self.model).name
            self._reencoder = (
                Reencoder(origin.policy, origin.chat, origin.thoughts) if self.reencodes else None
            )

    def serves(self, other: ShardStage) -> bool:
        """Other draws from the same policy need no engine of their own."""
        if self._declared.endpoint:  # its client records the costs of one source
            return False
        return type(other) is type(self) and (self.model, self.engine_options, self.pool) == (
            other.model,
            other.engine_options,
            other.pool,
        )

    def share_with(self, other: SampleStage) -> None:
        """Share the engine, and the tools' servers."""
        other._engine, other._needs, other._hosts = self._engine, self._needs, self._hosts
        other._setup_encoding()

    async def take_over(self, previous: Any) -> bool:
        """Take the running engine of an earlier stage, and load this stage's model into it."""
        if previous._engine is None or previous.engine_options != self.engine_options:
            return False
        load_model = previous._needs.load_model
        if not (await load_model(self.model) if load_model else previous.model == self.model):
            return False
        previous.share_with(self)
        return True

    async def sleep(self) -> bool:
        """Put the engine to sleep."""
        return self._engine is not None and self._needs.sleep is not None and await self._needs.sleep()

    async def process(self, rows: Sequence[Prompt]) -> Sequence[Candidates | Failure]:
        """All prompts of the shard at once; the engine queues what it cannot run yet."""
        outcomes = await gather_or_cancel(map(self._counted, rows))
        self._failing_calls.check()
        return outcomes

    async def _counted(self, row: Prompt) -> Candidates | Failure:
        return await counted_row(self._one(row))

    async def _one(self, row: Prompt) -> Candidates | Failure:
        if not self.bundled:
            return await self._draw(row)
        if getattr(self._engine.tokenizer, "chat_template", None):
            row = replace(row, prompt=None, messages=({"role": "user", "content": row.question},))
        outcome = await self._draw(row)
        return replace(outcome, reason=UNFIT) if isinstance(outcome, Failure) else outcome

    async def _draw(self, row: Prompt, *number: int, count: int | None = None) -> Candidates | Failure:
        """n candidates, or `count`; `number` says which draw for this prompt it is, if not the first."""
        sampling = self.sampling
        if count is not None:
            sampling = sampling.model_copy(update={"num_candidates": count})
        # One seed per prompt, the same for every policy that answers it: common random numbers make the comparison
        # of two policies less noisy. Not the same for both sides of one win rate, which is of independent draws:
        # from equal seeds two policies that are almost the same would draw the same texts, and tie.
        side = (self.side,) if self.side else ()
        seed = sampling_seed(self.seed, "sample", *side, row.prompt_id, *number)
        draw = self._generated if self._reencoder is None else self._reencoded
        columns = await draw(row, sampling, seed)
        if isinstance(columns, Failure):
            return columns
        if self.origin is not None:
            num = len(columns["responses"])
            columns = {
                "origins": (self.origin.name,) * num,
                "origin_models": (self._model_name,) * num,
            } | columns
        return self._record(prompt_id=row.prompt_id, seed=seed, **columns)

    async def _generated(self, row: Prompt, sampling: SamplingOptions, seed: int) -> dict[str, Any] | Failure:
        """The columns of a local engine's candidates, in its own tokens."""
        found = await (self._episodes if self.environment else self._generate)(row, sampling, seed)
        if isinstance(found, Failure):
            return found
        ids, made, said, *episodes = found
        thoughts = {"thoughts": said.thoughts, "thought_tokens": said.thought_tokens}
        return {
            "prompt_token_ids": ids,
            "responses": said.answers,
            "token_ids": made.token_ids,
            "logprobs": made.logprobs,
            "finish_reasons": said.endings(made.finish_reasons),
            **(thoughts if self.chat.thoughts else {}),
            **({"token_logprobs": made.token_logprobs} if self.by_token else {}),
            **dict(*episodes),
        }

    async def _episodes(
        self, row: Prompt, sampling: SamplingOptions, seed: int
    ) -> tuple[np.ndarray, Generation, Said, dict[str, Any]] | Failure:
        """What `_generate` returns, of whole episodes; and the columns of `Episodes`."""
        assert self.environment is not None
        if self.environment not in self._hosts:
            self._hosts[self.environment] = ToolHost(self.environment)
        host, unread = self._hosts[self.environment], self._unread(row.prompt_id)

        async def generate(ids: np.ndarray, sampling: SamplingOptions, seed: int) -> Any:
            return await self._engine.generate(ids, sampling, seed, *unread)

        try:
            # Models that are compared meet the same start, in every round.
            opening = await opening_of(host, row, 0 if self.side else self.seed)
            first = await self._generate(opening.prompt, sampling, seed)
            if isinstance(first, Failure):
                return first
            ids, made, _ = first
            rollout = Rollout(host, generate, self._engine.tokenizer, self.chat, sampling, opening, ids, seed)
            made, said, episodes = await rollout.run(made)
        except DataError as error:
            return failure_of(row.prompt_id, "environment failed", str(error))
        self._failing_calls.add(episodes)
        return ids, made, said, episode_columns(opening.start, episodes)

    async def _generate(
        self, row: Prompt, sampling: SamplingOptions, seed: int
    ) -> tuple[np.ndarray, Generation, Said] | Failure:
        """The prompt's ids, what a local engine has made of them, and its thoughts told from its answers."""
        try:
            ids = prompt_token_ids(self._engine.tokenizer, row, self.chat)
        except DataError as error:
            return failure_of(row.prompt_id, "prompt cannot be encoded", error)
        if outputs := sampling.structured_outputs:
            ids = without_reasoning(self._engine.tokenizer, ids, self.chat.thoughts)
        room = self._engine.max_model_len - self.sampling.max_tokens
        if len(ids) > room:
            detail = (
                f"{len(ids)} prompt tokens + {self.sampling.max_tokens} for the response exceed the "
                f"engine's context of {self._engine.max_model_len}"
            )
            return failure_of(row.prompt_id, "prompt longer than the context", detail)
        try:
            made = await self._engine.generate(ids, sampling, seed, *self._unread(row.prompt_id))
        except (DataError, ValueError) as error:
            return failure_of(row.prompt_id, "sampling failed", error)
        if wrong := _incomplete(made, sampling.num_candidates):
            return failure_of(row.prompt_id, "engine gave no whole candidates", wrong)
        if self.by_token and [*map(len, made.token_logprobs)] != [*map(len, made.token_ids)]:
            detail = "token_logprobs does not have one number for each token id"
            return failure_of(row.prompt_id, "engine gave no whole candidates", detail)
        if outputs and not self.keeps_violations:
            for text, reason in zip(made.responses, made.finish_reasons, strict=True):
                if reason == "stop" and (violation := outputs.violation(text)):
                    return failure_of(row.prompt_id, _IGNORED_CONSTRAINT, f"{violation}: {text}")
        if not self.chat.thoughts:
            return ids, made, Said.answers_alone(made.responses)
        tokenizer, is_chat = self._engine.tokenizer, row.prompt is None
        return ids, made, split(tokenizer, ids, made.responses, made.token_ids, self.chat.thoughts, is_chat)

    async def _reencoded(self, row: Prompt, sampling: SamplingOptions, seed: int) -> dict[str, Any] | Failure:
        """The columns of another model's responses, in the policy's tokens."""
        assert self._reencoder is not None
        try:
            ids = self._reencoder.prompt_ids(
                row
            )  # first, so that nothing is paid for a prompt that is of no use
        except DataError as error:
            return failure_of(row.prompt_id, "prompt cannot be encoded", error)
        texts = await (self._ask if self._needs.endpoint else self._texts)(row, sampling, seed)
        if isinstance(texts, Failure):
            return texts
        try:
            columns = self._reencoder.columns(row, ids, texts)
        except DataError as error:
            return failure_of(row.prompt_id, "no usable response", str(error))
        sent = texts[-1].parameters
        return columns | {"sent": "" if sent is None else json.dumps(dict(sent), ensure_ascii=False)}

    async def _texts(self, row: Prompt, sampling: SamplingOptions, seed: int) -> list[TextResponse] | Failure:
        """A local model's responses, without its tokens and markers."""
        found = await self._generate(row, sampling, seed)
        if isinstance(found, Failure):
            return found
        _, made, said = found
        call_format = call_format_of(self._engine.tokenizer) if tool_use_of(row.metadata) else None
        return [
            TextResponse(
                text=answer,
                thoughts=without_markers(thoughts, self.chat.thoughts),
                call_format=call_format or "hermes",
                truncated=reason == "length",
                model=self._model_name,
            )
            for thoughts, answer, reason in zip(said.thoughts, said.answers, made.finish_reasons, strict=True)
        ]

    async def _ask(self, row: Prompt, sampling: SamplingOptions, seed: int) -> list[TextResponse] | Failure:
        """An endpoint's responses."""
        if wrong := why_not_asked(self._needs.api, is_chat=row.prompt is None):
            return failure_of(row.prompt_id, "prompt does not fit the endpoint", wrong)
        try:
            responses = await self._engine.complete(self._request(row, sampling, seed))
        except DataError as error:
            return failure_of(row.prompt_id, "sampling failed", error)
        if len(responses) != sampling.num_candidates:
            detail = f"{len(responses)} responses where {sampling.num_candidates} were requested"
            return failure_of(row.prompt_id, "engine gave no whole candidates", detail)
        markers = self.chat.thoughts if row.prompt is None else ()
        return [self._checked(with_inline_thoughts(each, markers)) for each in responses]

    def _checked(self, response: TextResponse) -> TextResponse:
        """An endpoint's response, which is omitted if it breaks `structured_outputs`."""
        outputs = self.sampling.structured_outputs
        if outputs is None or response.missing or response.truncated:
            return response
        violation = outputs.violation(response.text)
        return replace(response, missing=f"{_IGNORED_CONSTRAINT}: {violation}") if violation else response

    def _request(self, row: Prompt, sampling: SamplingOptions, seed: int) -> TextRequest:
        assert self.origin is not None
        use = tool_use_of(row.metadata)
        messages = row.messages if use is None else use.api_messages()
        return TextRequest(
            messages=self.chat.turns(messages) if row.prompt is None else (),
            tools=() if use is None else use.tools,
            prompt=row.prompt or "",
            num_candidates=sampling.num_candidates,
            max_tokens=sampling.max_tokens,
            parameters=self.origin.parameters,
            seed=seed,
        )

    def planned_calls(self, prompt: Prompt) -> Sequence[Calls]:
        """What an endpoint is asked about one prompt."""
        if self.origin is None or not is_endpoint(self.engine_options):
            return ()
        engine = build("engine", self.engine_options)
        return engine.planned_calls(self._request(prompt, self.sampling, self.seed), self.origin.name)

    def _unread(self, prompt_id: str) -> tuple[bool, ...]:
        """The further argument of an engine that may leave this prompt's log-probabilities out."""
        optional = self._needs.optional_logprobs
        return (False,) if optional and not in_share(self.logprobs, self.seed, "reference", prompt_id) else ()

    def count_tokens(self, rows: Sequence[Candidates]) -> int:
        """Generated tokens."""
        return sum(sum(map(num_sampled, row.token_ids)) for row in rows)

    def close(self) -> None:
        """Stop the engine and the tools."""
        for host in self._hosts.values():
            host.close()
        self._engine.close()
        self.forget()

    def forget(self) -> None:
        """Drop the engine, and the needs that hold its bound methods."""
        self._engine = self._needs = None
        self._hosts = {}


def why_not_asked(api: str | None, is_chat: bool) -> str:
    """Why a prompt of this form is not sent to an endpoint's API; "" if it is."""
    if api == "chat" and not is_chat:
        return (
            "a plain prompt is text to continue, and api: chat answers a message. Set chat: true next to the "
            "prompts' path, or api: completions for a base model"
        )
    if api == "completions" and is_chat:
        return "a chat needs the server's chat template, and api: completions continues plain text. Set api: chat"
    return ""


def _by_candidate(row: Any) -> dict[str, Any]:
    """The columns of a row that have one value for each candidate."""
    names = ["responses", "token_ids", "logprobs", "finish_reasons"]
    names += ["thoughts", "thought_tokens"] if isinstance(row, Thoughts) else []
    names += ["token_logprobs"] if isinstance(row, TokenLogprobs) else []
    names += ["episodes"] if isinstance(row, Episodes) else []
    names += ["origins", "origin_models"] if isinstance(row, Origins) and row.origins else []
    return {name: vars(row)[name] for name in names}


def behind(row: Any, made: Candidates) -> Candidates:
    """A prompt's candidates with further ones behind them; prompt and seed are the first draw's."""
    first, columns = _by_candidate(row), dict[str, Any]()
    for name, later in _by_candidate(made).items():
        if name not in first:  # the first draw is stored without origins
            columns[name] = ()
        else:
            columns[name] = (
                first[name] + later if isinstance(later, tuple) else np.concatenate([first[name], later])
            )
    if isinstance(row, SourceNotes) and isinstance(made, SourceNotes):
        columns["omitted"] = row.omitted + made.omitted
        columns["num_thoughts_dropped"] = row.num_thoughts_dropped + made.num_thoughts_dropped
    return replace(made, **columns, prompt_token_ids=row.prompt_token_ids, seed=row.seed)


def subset(row: Candidates, places: np.ndarray) -> Candidates:
    """A row with the candidates at these places, in this order."""
    columns = {
        name: tuple(values[i] for i in places) if isinstance(values, tuple) else values[places]
        for name, values in _by_candidate(row).items()
    }
    return replace(row, **columns)


def _incomplete(made: Generation, n: int) -> str:
    """What is missing from what an engine of someone's own gave; "" where nothing is."""
    sizes = {
        "responses": len(made.responses),
        "token_ids": len(made.token_ids),
        "logprobs": len(made.logprobs),
        "finish_reasons": len(made.finish_reasons),
    }
    if wrong := {name: size for name, size in sizes.items() if size != n}:
        return f"{wrong} where {n} candidates were requested"
    empty = [place for place, ids in enumerate(made.token_ids) if not len(ids)]
    return f"candidate {empty[0]} has no tokens, not even an EOS token" if empty else ""


@dataclass(kw_only=True)
class WeakerSampleStage(SampleStage):
    """Samples from a weaker model, too: its candidates stand behind those of the stronger one, as many of each.

    Its `inputs` are the prompts and the stronger model's candidates. A prompt that one of the two could not answer is a
    failure: whose answer is whose follows from its place.
    """

    side: str = "weaker"

    @property
    def reads(self) -> type[Row]:  # type: ignore[override]
        """With the thoughts where they are told from the answers."""
        return view(Prompt, Candidates, Thoughts if self.chat.thoughts else None, Origins)

    def resources(self) -> Resources:
        """It stores the stronger model's candidates too."""
        return replace(super().resources(), num_stored=2 * self.sampling.num_candidates)

    async def _one(self, row: Any) -> Candidates | Failure:
        made = await self._draw(row)
        if isinstance(made, Failure):
            return made
        each = np.arange(min(len(row.responses), len(made.responses)))  # re-encoding may have omitted some
        return behind(subset(row, each), subset(made, each))

    def count_tokens(self, rows: Sequence[Any]) -> int:
        """Generated tokens, those of the weaker model."""
        return sum(len(ids) for row in rows for ids in row.token_ids[len(row.token_ids) // 2 :])
