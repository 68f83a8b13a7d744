"""What each parameter of a reward function receives, from its name and the row's columns.

In this order: the setting `arguments`; a name with a fixed meaning, ours, TRL's or verl's; a column of that name; the
convention `f(prompt, response)` for the first two parameters. Any other parameter keeps its default or is an error.

- `response`, `completion`, `solution_str`: the response.
- `prompts`, `completions`: strings for plain-text prompts, and lists of messages for chats, as in TRL. With
  `arguments: {completions: response}`, a TRL function receives strings for chats too.
- `completion_ids`: the sampled token ids, with the reasoning trace and the EOS token, as in TRL. Responses from a
  file or a refresh's table are tokenized with the policy's tokenizer.
- Of an episode, `completions` has all turns and `completion_ids` all tokens. `response` is the final answer.
- `environments`: for each episode, an object with the public attributes that its environment had at the end.
- `ground_truth`: that column, verl's `reward_model.ground_truth`, or the target.
- `data_source`: that column; otherwise the row's source in a dataset mixture, or None.
- `extra_info`: that column, or {}.
- `data_sources`, `solution_strs`, `ground_truths`, `extra_infos`: verl's batched form, which returns a list.

A TRL or verl function receives any column with its type, also a column named `target` or `response`. With
uninformative names, as in `f(a, b)`, a warning shows what each parameter receives.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple

from rayflow.core.rows import SOURCE_COLUMN, TYPED_COLUMN, Prompt
from rayflow.environments.episode import EpisodeStart, SampledEpisode
from rayflow.errors import RewardError
from rayflow.rewards.functions.calls import ENVIRONMENTS, Request
from rayflow.rewards.verifiers.gold import is_gold_column

COLUMN = "column:"
"""In `arguments`, the prefix of a column's name."""
RESPONSE_NAMES = ("completions", "solution_str", "solution_strs", "response", "completion", "completion_ids")
"""The first of these that a function has receives the response. For TRL and verl, `response` is a column."""
TOKEN_IDS = "completion_ids"
LIST_NAMES = ("completions", "solution_strs", TOKEN_IDS, ENVIRONMENTS)
"""A function with one of these takes all responses of a prompt at once, and every argument as a list."""
ROW_NAMES = ("prompt", "target", "messages")
VERL_NAMES = ("data_source", "ground_truth", "extra_info")
VERL_COLUMNS = (*VERL_NAMES, "reward_model", "reward_spec", SOURCE_COLUMN)
"""The columns from which verl's parameters are filled."""
QUESTION_NAMES = ("question", "instruction", "query", "problem")
"""A column of such a name is stored as the prompt, and is then not among the row's columns."""

_PROMPT_WORDS = frozenset(
    (*QUESTION_NAMES, "prompt", "prompts", "request", "input", "context", "task", "q", "p")
)
_RESPONSE_WORDS = frozenset(
    (
        *("response", "responses", "resp", "completion", "answer", "ans", "reply", "output", "out", "r"),
        *("generation", "generated", "gen", "prediction", "predict", "predicted", "pred", "candidate"),
        *("hypothesis", "hyp", "guess", "attempt", "code", "program"),
    )
)
_GOLD_WORDS = frozenset(
    (
        *("gold", "golden", "truth", "gt", "label", "labels", "expected", "reference", "references", "ref"),
        *("correct", "true", "target", "targets", "test", "tests", "key", "ideal", "answers"),
    )
)


class ParameterError(RewardError):
    """A parameter cannot be filled from a row."""


class Parameter(NamedTuple):
    """`kind` is the name of an `inspect.Parameter` kind, or "FIXED" for a keyword that a partial has set."""

    name: str
    kind: str
    has_default: bool

    @property
    def is_positional(self) -> bool:
        """Whether it can be passed by position."""
        return self.kind in ("POSITIONAL_ONLY", "POSITIONAL_OR_KEYWORD")

    @property
    def is_named(self) -> bool:
        """Whether it takes one argument."""
        return self.is_positional or self.kind == "KEYWORD_ONLY"


@dataclass(frozen=True)
class Binding:
    """The arguments for one row.

    Attributes:
        values: by parameter name, without the response; of a function of lists, one element each.
        positional: the parameters that are passed by position.
        response: the parameter that receives the response.
        takes_lists: all responses go into one call.
        as_turns: each response is a list with one assistant turn, as TRL passes it for a chat.
        by_position: what was filled by position alone: ("prompt" or "response") by parameter name.
        needs_ids: whether it cannot be called without the responses' token ids; None if it would not take them.
        takes_environments: whether it receives the episodes' environments, where there are any.
    """

    values: dict[str, Any]
    positional: list[str]
    response: str
    takes_lists: bool
    as_turns: bool
    by_position: dict[str, str]
    needs_ids: bool | None = None
    takes_environments: bool = False

    def request(
        self,
        prompt_id: str,
        responses: Sequence[str],
        first: int = 0,
        token_ids: list[list[int]] | None = None,
        episodes: Sequence[SampledEpisode] = (),
        start: EpisodeStart | None = None,
    ) -> Request:
        """The calls for the responses from index `first` on; `token_ids` and `episodes` are of all responses."""
        texts, values = list(responses[first:]), self.values
        if start is not None and isinstance(values.get("prompts"), list):
            values = values | {"prompts": start.messages(values["prompts"])}
        has_environments = self.takes_environments and any(each.state is not None for each in episodes)
        if self.takes_lists:
            values = {name: [value] * len(texts) for name, value in values.items()}
            turns = [[{"role": "assistant", "content": text}] for text in texts]
            turns = [each.turns for each in episodes[first:]] or turns
            values[self.response] = turns if self.as_turns else texts
            if self.response == ENVIRONMENTS and not has_environments:
                raise ParameterError(
                    "A reward function of `environments` needs episodes from an environment.factory."
                )
            if has_environments:
                values[ENVIRONMENTS] = [each.state for each in episodes[first:]]
            if token_ids is not None:
                values[TOKEN_IDS] = token_ids[first:]
        return Request(
            values=values,
            positional=self.positional,
            response=None if self.takes_lists else self.response,
            responses=texts,
            first=first,
            prompt_id=prompt_id,
            has_environments=has_environments,
        )


class Signature:
    """A function's parameters, with the user's `arguments`.

    Raises:
        ParameterError: no row could be passed to the function.
    """

    def __init__(
        self, name: str, parameters: Sequence[Parameter], arguments: Mapping[str, str | None]
    ) -> None:
        stars = {"VAR_POSITIONAL": "*", "VAR_KEYWORD": "**"}
        shown = ", ".join(stars.get(each.kind, "") + each.name for each in parameters)
        self.title = f"reward function '{name}({shown})'"
        self._parameters, self._arguments = parameters, arguments
        self._named = {each.name: each for each in parameters if each.is_named}
        self._kinds = {each.kind for each in parameters}
        for key in arguments:
            if key not in self._named and "VAR_KEYWORD" not in self._kinds:
                raise ParameterError(f"{self.title} has no parameter '{key}', which `arguments` names.")
        given = (key for key, source in arguments.items() if source == "response")
        known = (key for key in RESPONSE_NAMES if key in self._named and key not in arguments)
        only_environments = (
            parameters and parameters[0].name == ENVIRONMENTS and ENVIRONMENTS not in arguments
        )
        self._response = next(given, None) or next(known, ENVIRONMENTS if only_environments else None)
        self._takes_lists = self._response in LIST_NAMES
        if self._response is None and not self._candidates() and "VAR_POSITIONAL" not in self._kinds:
            raise self._no_response()

    @property
    def needs_target(self) -> bool:
        """Whether a parameter without a default receives the target."""
        target = self._named.get("target")
        by_name = target is not None and not target.has_default and "target" not in self._arguments
        return by_name or "target" in self._arguments.values()

    def bind(self, prompt: Prompt) -> Binding:
        """The arguments for a row.

        Raises:
            ParameterError: a parameter is not understood, or could mean two things.
        """
        columns = self._columns(prompt)
        response, asked, by_position = self._response_and_prompt(prompt, columns)
        values = {
            name: self._given(name, source, prompt, columns)
            for name, source in self._arguments.items()
            if name != response
        }
        offered = self._offered(prompt, columns)
        for name, parameter in self._named.items():
            if name in values or name in (response, asked) or (name == TOKEN_IDS and self.is_trls):
                continue
            if name in offered:
                values[name] = offered[name]
            elif name == ENVIRONMENTS and self.is_trls:
                values |= {} if parameter.has_default else {name: None}  # `request` fills it
            elif not parameter.has_default:
                values[name] = self._without_column(name, prompt, columns)
        if asked is not None:
            is_column = asked in QUESTION_NAMES and not {*values} <= {*ROW_NAMES, *self._arguments}
            values[asked] = prompt.question if is_column else prompt.text
        needs_ids = self._needs_ids()
        positional = self._positional({*values, response or "", *([TOKEN_IDS] if needs_ids else ())})
        if response is None:  # behind a decorator that takes nothing but *args
            if asked is None and "prompt" not in values:
                values["*prompt"] = prompt.text
                positional.append("*prompt")
            response = "*response"
            positional.append(response)
        elif "VAR_KEYWORD" in self._kinds:
            taken = {response, *(each.name for each in self._parameters if each.is_named or each.has_default)}
            values |= {
                name: value
                for name, value in self._keywords(offered, columns, prompt).items()
                if name not in taken and name not in values
            }
        as_turns = response == "completions" and response not in self._arguments and prompt.prompt is None
        takes_environments = self.is_trls and (ENVIRONMENTS in self._named or "VAR_KEYWORD" in self._kinds)
        return Binding(
            values,
            positional,
            response,
            self._takes_lists,
            as_turns,
            by_position,
            needs_ids,
            takes_environments,
        )

    @property
    def is_foreign(self) -> bool:
        """Whether it has the signature of TRL or verl."""
        return self._response in (*LIST_NAMES, "solution_str")

    @property
    def is_trls(self) -> bool:
        """Whether it has the signature of TRL."""
        return self._response in ("completions", TOKEN_IDS, ENVIRONMENTS)

    def _columns(self, prompt: Prompt) -> dict[str, Any]:
        """The row's columns, with a CSV file's numbers and booleans.

        A gold answer stays text, since a response is compared with it. Only TRL's functions expect its type.
        """
        columns = prompt.columns
        for name, value in columns.pop(TYPED_COLUMN, {}).items():
            if self.is_trls or not is_gold_column(name):
                columns[name] = value
        return columns

    def _needs_ids(self) -> bool | None:
        if not self.is_trls or TOKEN_IDS in self._arguments:
            return None
        if TOKEN_IDS in self._named:
            return not self._named[TOKEN_IDS].has_default
        return False if "VAR_KEYWORD" in self._kinds else None

    def _offered(self, prompt: Prompt, columns: dict[str, Any]) -> dict[str, Any]:
        """Everything that a parameter receives by its name."""
        offered = _verl_values(prompt, columns) | columns | _row_values(prompt)
        if self.is_foreign:  # these libraries pass a column as it is, also one that is named like ours
            offered |= {name: columns[name] for name in ROW_NAMES if name in columns}
        if self.is_trls:
            offered["prompts"] = prompt.prompt if prompt.prompt is not None else list(prompt.messages)
        if self._response == "solution_strs":
            offered |= {f"{name}s": offered[name] for name in VERL_NAMES if name in offered}
        return offered

    def _keywords(self, offered: dict[str, Any], columns: dict[str, Any], prompt: Prompt) -> dict[str, Any]:
        """What `**kwargs` receives: the columns, the target, and what TRL or verl would pass."""
        keywords = dict(columns)
        if prompt.target is not None:
            keywords["target"] = offered["target"]
        if self._response == "solution_str":
            keywords |= {"data_source": None, "extra_info": {}}
        extra = (*VERL_NAMES, "prompts") if self._response in (*LIST_NAMES, "solution_str") else ()
        return keywords | {name: offered[name] for name in extra if name in offered}

    def _given(self, name: str, source: str | None, prompt: Prompt, columns: dict[str, Any]) -> Any:
        if source is None:
            return None
        if not source.startswith(COLUMN):
            return prompt.question if source == "question" else _row_values(prompt)[source]
        column = source.removeprefix(COLUMN)
        if column not in columns:
            raise ParameterError(
                f"{self.title}: `arguments` maps '{name}' to the column '{column}', which the row lacks "
                f"({_listed(columns)})."
            )
        return columns[column]

    def _without_column(self, name: str, prompt: Prompt, columns: dict[str, Any]) -> Any:
        """The value of a required parameter that no column is named for."""
        single = name.removesuffix("s") if self._response == "solution_strs" else name
        if single == "data_source":
            return None
        if single == "extra_info":
            return {}
        if name in QUESTION_NAMES:
            return prompt.question
        raise ParameterError(
            f"{self.title}: the parameter '{name}' is not recognized, and the row has no such column "
            f"({_listed(columns)}). Map it with arguments: {{{name}: SOURCE}}, where SOURCE is prompt, response, "
            f"target, '{COLUMN}NAME' or null; or give it a default."
        )

    def _candidates(self) -> list[str]:
        """The parameters that could be the prompt or the response under another name, in order."""
        fixed = {*ROW_NAMES, *VERL_NAMES, *self._arguments, self._response}
        free = [each for each in self._named.values() if each.is_positional and each.name not in fixed]
        if self._response is not None:
            return [] if self._takes_lists else [each.name for each in free if not each.has_default]
        all_optional = all(each.has_default for each in self._named.values()) and not self._has_prompt()
        return [
            each.name
            for each in free
            if not each.has_default or all_optional or _meaning(each.name) == "response"
        ]

    def _has_prompt(self) -> bool:
        return "prompt" in self._named or bool({"prompt", "question"} & {*self._arguments.values()})

    def _response_and_prompt(
        self, prompt: Prompt, columns: dict[str, Any]
    ) -> tuple[str | None, str | None, dict[str, str]]:
        """The response's parameter (None for `*args`), the prompt's under another name, and `Binding.by_position`."""
        free, response, asked, by_position = self._candidates(), self._response, None, {}
        has_rest = "VAR_POSITIONAL" in self._kinds
        if free and not self._has_prompt() and (response is not None or len(free) > 1 or has_rest):
            first, meaning = free[0], _meaning(free[0])
            is_first = first == self._parameters[0].name
            if first in columns:
                if is_first and first in QUESTION_NAMES and columns[first] != prompt.question:
                    raise self._ambiguous(first, "prompt")
                free = free[1:] if meaning == "prompt" else free
            elif meaning == "prompt" or first.startswith("_") or (meaning is None and is_first):
                asked = free.pop(0)
                if meaning is None and not first.startswith("_"):
                    by_position[first] = "prompt"
        if response is not None or (has_rest and not free):
            return response, asked, by_position
        if not free:
            raise self._no_response()
        others = [name for name in free if name not in columns and not self._named[name].has_default]
        if not others and free[0] in columns:
            raise self._ambiguous(free[0], "response")
        response = (others or free)[0]
        meaning = _meaning(response)
        if meaning in ("gold", "prompt") or (by_position and "solution" in response):
            raise self._no_response(response)
        if meaning is None and (by_position or not (asked or self._has_prompt())):
            by_position[response] = "response"
        return response, asked, by_position

    def _positional(self, filled: set[str]) -> list[str]:
        """By position as far as possible: what stands behind a decorator often takes nothing but `*args`."""
        names = []
        for parameter in self._parameters:
            if not parameter.is_positional or parameter.name not in filled:
                break
            names.append(parameter.name)
        return names

    def _ambiguous(self, name: str, role: str) -> ParameterError:
        return ParameterError(
            f"{self.title}: the parameter '{name}' could be the {role} or the row's column '{name}'. Set "
            f"arguments: {{{name}: {role}}}, or arguments: {{{name}: '{COLUMN}{name}'}}."
        )

    def _no_response(self, doubtful: str | None = None) -> ParameterError:
        doubt = f", and '{doubtful}' is not recognized" if doubtful else ""
        return ParameterError(
            f"{self.title} has no parameter for the response{doubt}. Name a parameter 'response', or map one with "
            "arguments: {PARAMETER: response}."
        )


def _row_values(prompt: Prompt) -> dict[str, Any]:
    return {"prompt": prompt.text, "target": prompt.target, "messages": list(prompt.messages or ())}


def _verl_values(prompt: Prompt, columns: dict[str, Any]) -> dict[str, Any]:
    """verl's arguments where the row has no column of their name. `ground_truth` keeps its type."""
    values: dict[str, Any] = {} if prompt.target is None else {"ground_truth": prompt.target}
    for wrapper in (columns.get("reward_spec"), columns.get("reward_model")):
        if isinstance(wrapper, dict) and "ground_truth" in wrapper:
            values["ground_truth"] = wrapper["ground_truth"]
    if SOURCE_COLUMN in columns:
        values["data_source"] = columns[SOURCE_COLUMN]
    return values


def _meaning(name: str) -> str | None:
    """What the words of a name say that it is: "gold", "response" or "prompt"; None if they say nothing."""
    words = {word.lower() for word in re.findall(r"[A-Z]?[a-z]+|[A-Z]+(?![a-z])", name)}
    for meaning, known in (("gold", _GOLD_WORDS), ("response", _RESPONSE_WORDS), ("prompt", _PROMPT_WORDS)):
        if words & known:
            return meaning
    return "response" if "solution" in words else None


def _listed(columns: dict[str, Any]) -> str:
    names = [name for name in columns if name != SOURCE_COLUMN]
    return f"its columns: {', '.join(names)[:120]}" if names else "it has no columns besides the prompt"
