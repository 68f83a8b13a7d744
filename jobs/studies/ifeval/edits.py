"""An engine that edits the policy's own samples by rule, so that they meet constraints which it never meets itself.

The policy answers a row's `draft_prompt`, which lacks those constraints. The run trains on the whole prompt.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable
from pathlib import Path
from random import Random
from typing import Any

import numpy as np

from rayflow.engines.base import Generation, SamplingOptions
from rayflow.engines.vllm import VllmEngine
from rayflow.errors import DataError
from rayflow.models.chat.template import prompt_token_ids
from rayflow.sources.read import read_row

# Private-use characters enclose the spans that always have a loss, and those that never have one.
EDIT, EDIT_END, LOOP, LOOP_END = MARKS = tuple("\ue000\ue001\ue002\ue003")
# The "1." of a list and the "Dr." of a name end no sentence. A line of verse counts as one.
_SENTENCE_END = re.compile(r"(?<=[a-z)]{2})[.!?]+\"?(?=\s|$)|(?<=[a-z,])(?=\n[A-Z])")
_OFFER = re.compile(r"\A(Sure|Certainly|Absolutely|Of course|Here|I'd be|I'm happy)[^\n]*:\n+")
_NO_ANSWER = re.compile(r"I'm sorry|\b[Aa]s an? [\w -]*AI\b|(happy|glad|here|ready) to (help|assist)")


def _edit(text: str) -> str:
    return f"{EDIT}{text}{EDIT_END}"


def sentences(text: str) -> list[str]:
    """The finished sentences, each with the white space before it."""
    ends = [match.end() for match in _SENTENCE_END.finditer(text)]
    return [text[begin:end] for begin, end in zip([0, *ends], ends, strict=False)]


def _postscript(text: str, postscript_marker: str, **_: Any) -> str:
    *body, last = sentences(text) or [""]
    return "".join(body) + _edit(f"\n\n{postscript_marker}") + f" {last.strip()}" if body else text


def _highlighted(text: str, **_: Any) -> str:
    return re.sub(r"(?m)(^|[.!?] )([A-Z][\w'-]*(?: [\w'-]+){0,2})", r"\1" + _edit(r"*\2*"), text)


EDITS: dict[str, Callable[..., str]] = {
    "forbidden_words": lambda text, **_: text,  # a policy that has not read the words rarely uses them
    "two_responses": lambda text, **_: text,  # `edited` joins the drafts
    "postscript": _postscript,
    "number_highlighted_sections": _highlighted,
    "end_checker": lambda text, end_phrase, **_: text + _edit(f" {end_phrase}"),
    "title": lambda text, topic, **_: _edit(f"<<{topic.title()}>>\n\n") + text,
    "repeat_prompt": lambda text, prompt_to_repeat, **_: _edit(f"{prompt_to_repeat}\n\n") + text,
    "json_format": lambda text, **_: _edit(json.dumps({"answer": text}, ensure_ascii=False)),
    "quotation": lambda text, **_: _edit('"' + text.replace('"', "") + '"'),
    "no_comma": lambda text, **_: text.replace(",", _edit("")),
    "english_lowercase": lambda text, **_: re.sub("[A-Z]+", _edit("") + r"\g<0>", text).lower(),
    "english_capital": lambda text, **_: text.upper(),
}
"""In the order in which they are applied."""


def constraints(row: dict[str, Any]) -> dict[str, dict[str, Any]]:
    """The arguments of each kind."""
    kinds = (name.partition(":")[2] for name in row["instruction_id_list"])
    return dict(zip(kinds, row["kwargs"], strict=True))


def edited(row: dict[str, Any], drafts: list[str]) -> str:
    """The response to a row, with `MARKS`. It is empty if a draft gives no answer, and the verifier rejects that."""
    kinds, texts = constraints(row), []
    for draft in drafts:
        text = _OFFER.sub("", draft.strip())
        text = text.replace('"', "", 2) if text.startswith('"') else text
        parts = [text] if row["form"] == "opening" else sentences(text)
        if not parts or _NO_ANSWER.search(text):
            return ""
        if row["form"] == "loop" and len(parts) > 1:
            parts.append(LOOP + parts[-1] + LOOP_END)  # teaches to end a loop, and not to begin one
        texts.append("".join(parts))
    text = _edit("\n******\n").join(texts)
    for kind in filter(kinds.__contains__, EDITS):
        text = EDITS[kind](text, topic=row["topic"], **kinds[kind])
    return text


def masked_tokens(marked: str, tokenizer: Any, rng: Random) -> tuple[str, list[int]]:
    """The text and its token ids. A token without a loss is written as `~id`.

    The edits, the first tokens of each sentence and a random quarter of the rest have a loss. With all of the rest, its
    noise drowns the edits. A mask by the token itself, such as all full stops, would raise that token everywhere.
    """
    text, is_edit, is_loop, depth, in_loop, after_edit = "", [], [], 0, False, False
    for character in marked:
        depth += (character == EDIT) - (character == EDIT_END)
        in_loop = character == LOOP or (in_loop and character != LOOP_END)
        after_edit |= character == EDIT_END
        if character not in MARKS:
            text += character
            is_edit.append(depth > 0 or after_edit)
            is_loop.append(in_loop)
            after_edit = False
    encoded = tokenizer(text, add_special_tokens=False, return_offsets_mapping=True)
    ids, leading = [], 4
    for token, (begin, end) in zip(encoded["input_ids"], encoded["offset_mapping"], strict=True):
        has_loss = leading > 0 or any(is_edit[begin:end]) or rng.random() < 0.25
        ids.append(token if has_loss and not all(is_loop[begin:end]) else ~token)
        leading = 2 if re.search(r"[.!?\n]", text[begin:end]) else leading - 1
    return text, ids


class EditingEngine(VllmEngine):
    """vLLM, with one edited response for each training prompt."""

    class Config(VllmEngine.Config):
        """The settings of vLLM, and one more.

        Attributes:
            prompts: the file of the training prompts. An engine is given only their token ids.
        """

        kind: str = "jobs.studies.ifeval.edits:EditingEngine"
        prompts: str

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
        count = 2 if "two_responses" in constraints(row) else 1
        limits = {"num_candidates": count, "max_tokens": row["draft_tokens"] // count}
        made = await super().generate(
            self._ids(row["draft_prompt"]), sampling.model_copy(update=limits), seed
        )
        text, ids = masked_tokens(edited(row, list(made.responses)), self.tokenizer, Random(seed))
        # An opening has no EOS, so it teaches no brevity.
        has_ended = row["form"] != "opening" or not ids
        tokens = np.array(ids + [self.tokenizer.eos_token_id] * has_ended, np.int32)
        return Generation(
            (text,), (tokens,), np.full(1, np.nan, np.float32), ("stop" if has_ended else "length",)
        )
