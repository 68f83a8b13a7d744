"""Rubrics that a model writes, once for each prompt. The first one stored is the one that every stage and run reads.

Each writer and set of settings has its own subdirectory of `store`. A prompt fails if three attempts give no list.
The dry run counts one request for each prompt, stored or not.
"""

from __future__ import annotations

import hashlib
import json
import re
import threading
from collections.abc import Callable
from typing import Any
from weakref import WeakValueDictionary

from pydantic import ValidationError

from rayflow.core.options import KindOptions
from rayflow.core.rows import Prompt
from rayflow.core.seeds import sampling_seed
from rayflow.errors import ArtifactError, RewardError
from rayflow.judges.base import JudgeSampling
from rayflow.redaction import hide
from rayflow.rewards.judge.answer import without_reasoning
from rayflow.rewards.judge.prompt import VERSION, escaped, target_of
from rayflow.rewards.judge.rubric import Criterion, GenerateOptions
from rayflow.runtime.coroutines import waiting
from rayflow.storage.files import create_json, read_json, writing
from rayflow.storage.paths import Place, as_place

_ATTEMPTS = 3
_ITEM = re.compile(r"^(?P<indent>[ \t]*)(?:[-*•]|\d+[.)])[ \t]+(?P<text>\S.*?)[ \t\r]*$", re.MULTILINE)
_WEIGHT = re.compile(
    r"[(\[]\W*(?:weight|points)[^\w\-−]*([-−]?\d{1,3}(?:\.\d+)?)[^)\]]{0,8}[)\]]", re.IGNORECASE
)

Ask = Callable[[str, JudgeSampling, int], str]
"""One sampled answer of the model to a text, under a seed."""


class RubricWriter:
    """Reads a prompt's rubric from the store, and has it written first if it is not there.

    Args:
        options: the settings.
        judge: of the model that writes.
        use_target: the model sees the row's reference answer.
    """

    def __init__(self, options: GenerateOptions, judge: KindOptions, use_target: bool) -> None:
        self.options, self.judge, self._use_target = options, judge, use_target
        # Other settings write other rubrics, so they get a directory of their own.
        settings = {**options.identity(), "judge": judge.identity(), "target": use_target, "version": VERSION}
        self._directory = as_place(options.store).expanduser() / _digest(settings)[:12]
        self._locks: WeakValueDictionary[str, threading.Lock] = WeakValueDictionary()
        self._locks_lock = threading.Lock()

    def path(self, prompt: Prompt) -> Place:
        """Where a prompt's rubric is stored. Not under its id, which may also name the row's given responses."""
        key = _digest([prompt.text, prompt.target if self._use_target else None])[:32]
        return self._directory / key[:2] / f"{key}.json"

    def request(self, prompt: Prompt) -> str:
        """What the model reads.

        Raises:
            RewardError: it is to see a target, and the row has none.
        """
        parts = [
            "Write a rubric for grading responses to the prompt below. Do not answer the prompt.",
            self.options.instructions.strip(),
            f"<prompt>\n{escaped(prompt.text)}\n</prompt>",
            f"<reference>\n{escaped(target_of(prompt))}\n</reference>" if self._use_target else "",
            f"List up to {self.options.max_criteria} criteria that a good response to this prompt meets. Each is one "
            "statement about the response that is either true or false. Give each a weight from 1 (minor) to 10 "
            "(essential). Write one criterion per line and nothing else, in this form:\n- The response ... (weight 5)",
        ]
        return "\n\n".join(filter(None, parts))

    def criteria(self, prompt: Prompt, ask: Ask) -> tuple[Criterion, ...]:
        """The prompt's rubric.

        Raises:
            RewardError: the model wrote no list of criteria.
            ArtifactError: the store cannot be written, or the rubric's file is damaged.
        """
        path = self.path(prompt)
        if not path.is_file():
            self._store(path, prompt, ask)
        try:
            stored = tuple(Criterion.model_validate(_plain(each)) for each in read_json(path)["rubrics"])
        except (KeyError, TypeError, ValidationError):
            stored = ()
        if not stored:
            raise ArtifactError(
                f"{path} holds no list of criteria under 'rubrics'. Delete the file to generate the rubric again."
            )
        return stored

    def _store(self, path: Place, prompt: Prompt, ask: Ask) -> None:
        # One worker scores both sides of an evaluation at once, and the second must not pay for the rubric again.
        with self._locks_lock:
            lock = self._locks.setdefault(path.name, threading.Lock())
        with waiting():
            lock.acquire()
        try:
            if not path.is_file():
                with writing(path):
                    path.parent.mkdir(parents=True, exist_ok=True)  # fails before anything is paid
                rubric = self._written(prompt, ask)
                with writing(path):
                    create_json(path, {"prompt": prompt.text, "rubrics": rubric})
        finally:
            lock.release()

    def _written(self, prompt: Prompt, ask: Ask) -> list[dict[str, Any]]:
        text, sampling = self.request(prompt), JudgeSampling(max_tokens=self.options.max_tokens)
        for attempt in range(_ATTEMPTS):
            answer = ask(text, sampling, sampling_seed(0, "rubric", _digest(text), attempt))
            if criteria := parse_rubric(hide(answer)):
                return [{"criterion": name, "points": points} for name, points in criteria.items()][
                    : self.options.max_criteria
                ]
        raise RewardError(
            f"the model wrote no list of criteria in {_ATTEMPTS} attempts. Raise rubric.generate.max_tokens, or use a "
            f"stronger rubric.generate.judge. Its last output: {answer!r:.200}"
        )


def parse_rubric(answer: str) -> dict[str, float]:
    """The criteria in a model's list, with their weights. A list without any weights has equal ones."""
    weighted, plain = {}, {}
    for item in _ITEM.finditer(without_reasoning(answer).encode(errors="replace").decode()):
        weight = _WEIGHT.search(item["text"])
        text = re.sub(r"\s+([.:,])", r"\1", _WEIGHT.sub("", item["text"]).replace("**", "")).strip(" :-")
        if not re.search(r"\w", text) or text.endswith("..."):  # the form that was asked for, copied
            continue
        if weight is not None:
            weighted[text] = float(weight[1].replace("−", "-"))
        elif text.endswith((".", "?", "。")) and not item["indent"]:  # neither truncated nor a detail
            plain[text] = 1.0
    return {text: weight for text, weight in weighted.items() if weight} or plain


def _plain(entry: dict[str, Any]) -> dict[str, Any]:
    """Without a verifier: a file must not choose code to run."""
    return {"criterion": entry["criterion"], "weight": entry["points"]}


def _digest(value: Any) -> str:
    return hashlib.sha256(json.dumps(value, sort_keys=True).encode()).hexdigest()
