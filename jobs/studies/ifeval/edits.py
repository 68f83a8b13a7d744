"""An engine that edits the policy's own samples by rule, so that they meet constraints which it never meets itself.

The policy answers a row's `draft_prompt`, which lacks those constraints. The run trains on the whole prompt.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable
from pathlib import Path
from typing import Any

import numpy as np

from rayflow.engines.base import Generation, SamplingOptions
from rayflow.engines.vllm import VllmEngine
from rayflow.errors import DataError
from rayflow.models.chat.template import prompt_token_ids
from rayflow.sources.read import read_row

# The "1." of a list and the "Dr." of a name end no sentence. A line of verse counts as one.
_SENTENCE_END = re.compile(r"(?<=[a-z)]{2})[.!?]+\"?(?=\s|$)|(?<=[a-z,])(?=\n[A-Z])")
_OFFER = re.compile(r"\A(Sure|Certainly|Absolutely|Of course|Here|I'd be|I'm happy)[^\n]*:\n+")


def sentences(text: str) -> list[str]:
    """The finished sentences, each with the white space before it."""
    ends = [match.end() for match in _SENTENCE_END.finditer(text)]
    return [text[begin:end] for begin, end in zip([0, *ends], ends, strict=False)]


def _first(text: str, count: int) -> list[str]:
    return [" ".join(each.split()).lstrip("-*0123456789. ") for each in sentences(text)[:count]]


def _postscript(text: str, postscript_marker: str, **_: Any) -> str:
    *body, last = sentences(text) or [""]
    return f"{''.join(body)}\n\n{postscript_marker} {last.strip()}" if body else text


def _highlighted(text: str, **_: Any) -> str:
    return re.sub(r"(^|^\* |[.!?] )([A-Z][\w'-]*(?: [\w'-]+){0,2})", r"\1*\2*", text, flags=re.MULTILINE)


EDITS: dict[str, Callable[..., str]] = {
    "forbidden_words": lambda text, **_: text,  # a policy that has not read the words rarely uses them
    "number_bullet_lists": lambda text, num_bullets, **_: "* " + "\n* ".join(_first(text, num_bullets)),
    "number_paragraphs": lambda text, num_paragraphs, **_: "\n***\n".join(_first(text, num_paragraphs)),
    "two_responses": lambda text, **_: text,  # `edited` joins two drafts
    "postscript": _postscript,
    "number_highlighted_sections": _highlighted,
    "end_checker": lambda text, end_phrase, **_: f"{text} {end_phrase}",
    "title": lambda text, topic, **_: f"<<{topic.title()}>>\n\n{text}",
    "repeat_prompt": lambda text, prompt_to_repeat, **_: f"{prompt_to_repeat}\n\n{text}",
    "json_format": lambda text, topic, **_: json.dumps({"topic": topic, "text": text}, ensure_ascii=False),
    "quotation": lambda text, **_: '"' + text.replace('"', "") + '"',
    "no_comma": lambda text, **_: text.replace(",", ""),
    "english_lowercase": lambda text, **_: text.lower(),
    "english_capital": lambda text, **_: text.upper(),
}
"""In the order in which they are applied."""
_NEEDS_END = {"number_bullet_lists", "number_paragraphs", "two_responses", "postscript"}
_NEEDS_END |= {"end_checker", "json_format", "quotation"}


def constraints(row: dict[str, Any]) -> dict[str, dict[str, Any]]:
    """The arguments of each kind."""
    kinds = (name.partition(":")[2] for name in row["instruction_id_list"])
    return dict(zip(kinds, row["kwargs"], strict=True))


def edited(row: dict[str, Any], drafts: list[tuple[str, bool]]) -> tuple[str, bool]:
    """A response and whether it has ended, from drafts of the same form.

    A truncated draft stays truncated unless a constraint needs its end. It then has no EOS, and teaches no brevity.
    """
    kinds, texts = constraints(row), []
    must_end = bool(kinds.keys() & _NEEDS_END)
    for draft, has_ended in drafts:
        text = _OFFER.sub("", draft.strip())
        text = "".join(sentences(text)) if must_end and not has_ended else text
        texts.append(text.replace('"', "", 2) if text.startswith('"') else text)
    text = "\n******\n".join(texts)
    for kind in filter(kinds.__contains__, EDITS):
        text = EDITS[kind](text, topic=row["topic"], **kinds[kind])
    return text, must_end or drafts[0][1]


class EditingEngine(VllmEngine):
    """vLLM, with one edited response for each training prompt."""

    class Config(VllmEngine.Config):
        """The settings of vLLM, and two more.

        Attributes:
            prompts: the file of the training prompts. An engine is given only their token ids.
            draft_tokens: the length limit of a draft. `sample.max_tokens` holds for unedited responses and for lists.
        """

        kind: str = "jobs.studies.ifeval.edits:EditingEngine"
        prompts: str
        draft_tokens: int = 72

    options: Config

    def setup(self, model: str) -> None:
        super().setup(model)
        rows = map(json.loads, Path(self.options.prompts).read_text(encoding="utf-8").splitlines())
        self._rows = {self._ids(row["messages"][0]["content"]).tobytes(): row for row in rows}

    def _ids(self, text: str) -> np.ndarray:
        return prompt_token_ids(self.tokenizer, read_row({"messages": [{"role": "user", "content": text}]}))

    async def generate(
        self, prompt_token_ids: np.ndarray, sampling: SamplingOptions, seed: int, logprobs: bool = True
    ) -> Generation:
        row = self._rows.get(prompt_token_ids.tobytes())
        if row is None or sampling.num_candidates != 1:
            raise DataError(f"This engine needs num_candidates: 1, and a prompt of {self.options.prompts}.")
        kinds = constraints(row)
        if not kinds.keys() & EDITS:
            return await super().generate(prompt_token_ids, sampling, seed, logprobs)
        limits = {"max_tokens": self.options.draft_tokens}
        if "two_responses" in kinds:
            limits = {"num_candidates": 2, "max_tokens": self.options.draft_tokens * 3 // 4}
        elif kinds.keys() & {"number_bullet_lists", "number_paragraphs"}:
            limits = {}  # up to five sentences
        made = await super().generate(
            self._ids(row["draft_prompt"]), sampling.model_copy(update=limits), seed
        )
        ends = (reason == "stop" for reason in made.finish_reasons)
        text, has_ended = edited(row, list(zip(made.responses, ends, strict=True)))
        ids = (
            self.tokenizer.encode(text, add_special_tokens=False) + [self.tokenizer.eos_token_id] * has_ended
        )
        reason = "stop" if has_ended else "length"
        return Generation((text,), (np.array(ids, np.int32),), np.full(1, np.nan, np.float32), (reason,))
