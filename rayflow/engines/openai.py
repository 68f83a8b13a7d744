"""A teacher behind an OpenAI-compatible endpoint: a vLLM server, a gateway, a commercial API.

Every request has the prompt with `chat.system`, `max_tokens` and a seed. Other sampling parameters are sent only if
the configuration sets them, and `chat.template_kwargs` never is. The stage's column `sent` records them. Prompts with
tools are sent in OpenAI's format. Reasoning is read from the field `reasoning` or `reasoning_content`, or from the
markers of `chat.thoughts` in the text.
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from typing import Any

from rayflow.endpoints.client import Endpoint
from rayflow.endpoints.estimate import Calls, estimate_tokens
from rayflow.endpoints.options import EndpointOptions
from rayflow.endpoints.protocol import Answer, Request
from rayflow.engines.base import TextRequest, TextResponse
from rayflow.engines.schema_support import strict_form
from rayflow.engines.structured import StructuredOutputs
from rayflow.errors import DataError, RewardError
from rayflow.models.chat.tool_calls import MalformedCallError, ParsedTurn, call_of


class OpenAiEngine:
    """See `EndpointEngine`. The client deals with `n`, retries, rate limits and stored answers."""

    class Config(EndpointOptions):
        """Samples from a teacher model behind an OpenAI-compatible endpoint."""

        kind: str = "openai"

    endpoint = True
    local_weights = False
    structured_outputs = True

    def __init__(self, options: Config) -> None:
        self.options = options
        self._client: Endpoint | None = None

    def setup(self, source: str) -> None:
        """Look for the API key.

        Raises:
            ConfigError: the variable that `token_env` names is not set.
        """
        self._client = Endpoint(self.options, what="sampler", source=source)
        self._client.setup()

    async def complete(self, request: TextRequest) -> Sequence[TextResponse]:
        """See `EndpointEngine.complete`."""
        assert self._client is not None
        parameters = dict(request.parameters)
        given = parameters.pop("structured_outputs", None)
        outputs = StructuredOutputs(**given) if given else None
        asked = Request(
            messages=request.messages,
            prompt=request.prompt,
            tools=request.tools,
            n=request.num_candidates,
            seed=request.seed,
            max_tokens=request.max_tokens,
            parameters=parameters | (_constraint(outputs) if outputs else {}),
        )
        try:
            answers = await self._client.complete(asked)
        except RewardError as error:
            raise DataError(str(error)) from error
        return [self._response(answer) for answer in answers]

    def _response(self, answer: Answer) -> TextResponse:
        thoughts, calls = answer.reasoning.strip(), [_call_text(call) for call in answer.tool_calls]
        return TextResponse(
            text="\n".join(filter(None, (answer.text.strip(), *calls))) if calls else answer.text,
            thoughts=thoughts,
            truncated=answer.finish_reason == "length",
            model=answer.model or self.options.model,
            missing="" if thoughts and answer.missing == "empty" else answer.missing,
            parameters=answer.parameters,
        )

    def planned_calls(self, request: TextRequest, source: str) -> Sequence[Calls]:
        """One request for all candidates, each as long as it may be."""
        turns = [*request.messages, *request.tools]
        text = request.prompt + "".join(json.dumps(each, ensure_ascii=False) for each in turns)
        n = request.num_candidates
        return [Calls(source, self.options, 1, estimate_tokens(text), n * request.max_tokens, n)]

    def close(self) -> None:
        """End the client's connections."""
        if self._client is not None:
            self._client.close()


def _constraint(outputs: StructuredOutputs) -> dict[str, Any]:
    """OpenAI's API has a parameter only for JSON. The other one is vLLM's."""
    if outputs.json is None:
        return {"structured_outputs": outputs.arguments}
    # OpenAI enforces a schema only with `strict`, and refuses `strict` for one with optional keys.
    strict = strict_form(outputs.json)
    schema = {"schema": outputs.json} if strict is None else {"schema": strict, "strict": True}
    return {"response_format": {"type": "json_schema", "json_schema": {"name": "response", **schema}}}


def _call_text(call: Mapping[str, Any]) -> str:
    """A returned call in the `hermes` format. Arguments that are no JSON stay so, for a verifier to find."""
    try:
        return ParsedTurn("", (call_of(call),)).text()
    except MalformedCallError:
        function = call["function"] if isinstance(call.get("function"), Mapping) else call
        name, arguments = json.dumps(function.get("name")), function.get("arguments")
        return f'<tool_call>\n{{"name": {name}, "arguments": {arguments}}}\n</tool_call>'
