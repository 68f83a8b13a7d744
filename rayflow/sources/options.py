"""The settings of a source: its files, layout, mixture and filters."""

from __future__ import annotations

import codecs
from typing import Annotated, Any, Literal

from pydantic import BeforeValidator, Field, FiniteFloat, field_validator, model_validator

from rayflow.core.options import (
    LayoutOptions,
    Options,
)
from rayflow.sources.dedup import NearOptions
from rayflow.sources.prompt_template import template_fields


def _one_file(value: Any) -> Any:
    """A path alone, or a block of settings."""
    return {"path": value} if isinstance(value, str) else value


def _text_keys(value: Any) -> Any:
    """YAML reads keys such as 1 and true as other types."""
    return {str(key): each for key, each in value.items()} if isinstance(value, dict) else value


SplitRule = Literal["normalized", "exact"]
Role = Literal[
    "prompt",
    "messages",
    "system",
    "tools",
    "target",
    "chosen",
    "rejected",
    "response",
    "reward",
    "reasoning",
    "finish_reason",
]


class PromptSource(Options):
    """A dataset of prompts, optionally with targets, responses or preferences.

    Attributes:
        path: a data file (JSON, Parquet, Arrow, CSV, a spreadsheet or lines of text, optionally compressed), a
            directory of files in one format, or a dataset id on the Hugging Face Hub ("org/name"). A directory is
            read recursively, and may be a Delta table or one that `datasets` saved.
            A file or directory may be a bucket URL.
        layout: the row format. By default it is detected from the columns.
        split: the split to read: among a Hub dataset's splits, a directory's files, a spreadsheet's sheets, or the
            values of a `split` column.
        limit: use only the first N rows. If unset, all rows.
        chat: treat text prompts as user messages and apply the chat template. If unset, an `instruction` or
            `question` column is a chat, and a `prompt` column is plain text.
        prompt_template: builds the user's message from a row's columns, as in "Which team? {Customer Note}".
            `{question}` is the row's own prompt. Write a literal brace twice. A mix passes it on to its datasets.
        target_column: the column of the reference answers, which `source: targets` trains on. If unset, a usual name.
        target_list: what is trained of a list in `target_column`: its "first" item, since the others are
            alternatives, or "all" of it as JSON.
        require_target: skip and count the rows whose `target_column` is empty, as in a partly labelled sheet.
        partly_labelled: the targets are scarce, so every split holds out only prompts without a target. The rows with a
            target, and those that must stay with them, get the hash 0. A file may then also lack `target_column`.
        detect_columns: give columns a role by their usual names, such as `system` or `tools`. With false, only the
            template and the named columns reach the model.
        guess_pairs: read columns such as `good` and `bad` as a pair, instead of failing with a proposal for
            `columns`. A job or table that began with these guesses keeps them.
        encoding: the encoding of text files, by its Python name, such as cp1252. If unset, UTF-8, or else a guess
            from the file's bytes.
        revision: a branch, tag or commit of a Hub dataset. If unset, the current main branch. For a Delta table, a
            version. If unset, the latest at the job's first start.
        config: the configuration (subset) of a Hub dataset that has several.
        mix: several datasets to mix, instead of `path`. Giving a list instead of this block means the same.
        weight: this dataset's relative number of rows in a mix: weights 2 and 1 give twice as many rows from the
            first. The mix ends when one dataset is exhausted. If no dataset has a weight, all rows are used.
        near_duplicates: drop prompts that are near-duplicates of an earlier prompt. If unset, they are kept.
        task: this dataset's task name in a mix, by which `by_task` selects a reward. If unset, the file name
            without extensions, or the Hub id.
        without: decontamination: benchmark datasets whose questions must not be trained on. Rows that contain such
            a question are dropped.
        assistant_turns: "each" makes one prompt per assistant turn of a conversation, with that turn as the target;
            "last" uses only the last turn. If unset, "each" for conversations with tools, else "last".
        hash_range: keep the rows whose hash is in this part of [0, 1], such as [0, 0.9] for training and [0.9, 1]
            for evaluation. The first user message that is no common greeting or few-shot turn is hashed, without its
            case and spacing. All prompts from one conversation stay together.
        split_by: a column, such as a task or a customer, whose rows stay on one side of every split. It is hashed in
            place of the user message.
        columns: the column of each role, such as {prompt: data.question, response: choices.0.message}. A path leads
            into objects and lists. The roles are prompt, messages, system, tools, target, chosen and rejected; a log
            also has response, reward, reasoning and finish_reason. A role that is not named is found by its usual
            names.
        reward_column: the same as `columns.reward`. With false, no column is a rating, and the configured reward
            scores a log's responses.
        reward_values: the number for each rating, such as {like: 1, dislike: 0}. Null marks a response as unrated.
        split_rule: how the user message is hashed for a split. "normalized" is described under `hash_range`. "exact"
            hashes the first user message as it is written, so copies in another case can be on both sides. A job or
            table keeps the rule that it began with. It also applies to nested datasets.
    """

    # The files' content is in the fingerprint, not where they lie; of a data set on the hub, its commit.
    # The rule for splitting is not: it does nothing without a split, and a job keeps the one that it was begun with.
    # Nor is `guess_pairs`: without it, a job that needs the guess stops.
    HARDWARE = frozenset({"path", "revision", "split_rule", "guess_pairs"})

    path: str = ""
    layout: LayoutOptions = Field(default={"kind": "auto"}, validate_default=True)
    split: str | None = None
    limit: int | None = Field(default=None, gt=0)
    chat: bool | None = None
    prompt_template: str | None = None
    target_column: str | None = None
    target_list: Literal["first", "all"] = "first"
    require_target: bool = False
    partly_labelled: bool = False
    detect_columns: bool = True
    guess_pairs: bool = False
    encoding: str | None = None
    revision: str | None = Field(default=None, coerce_numbers_to_str=True)
    config: str | None = None
    mix: tuple[PromptSource, ...] = ()
    weight: float | None = Field(default=None, gt=0)
    near_duplicates: NearOptions | None = None
    without: tuple[Annotated[PromptSource, BeforeValidator(_one_file)], ...] = ()
    task: str | None = Field(default=None, min_length=1)
    assistant_turns: Literal["each", "last"] | None = None
    hash_range: tuple[float, float] | None = None
    split_by: str | None = Field(default=None, min_length=1)
    reward_column: str | Literal[False] | None = None
    columns: dict[Role, str] = {}
    reward_values: Annotated[dict[str, FiniteFloat | None], BeforeValidator(_text_keys)] = {}
    split_rule: SplitRule = "normalized"

    @property
    def name(self) -> str:
        """What a message calls it."""
        return self.path or ", ".join(source.name for source in self.mix)

    @property
    def paths(self) -> dict[str, str]:
        """`columns`, with `target_column` and `reward_column`."""
        paths = {"target": self.target_column, "reward": self.reward_column}
        paths.update(self.columns.items())
        return {role: path for role, path in paths.items() if path}

    def split_like(self, train: PromptSource) -> PromptSource:
        """This held-out source, hashed like the training source if both are ranges of one dataset."""
        if self.hash_range is None or self.name != train.name:
            return self
        settings: dict[str, Any] = {}
        if train.split_rule == "exact":
            settings["split_rule"] = train.split_rule
        if train.partly_labelled:
            settings["partly_labelled"] = True
        if self.split_by is None and train.split_by is not None:
            settings["split_by"] = train.split_by
        return self.model_copy(update=settings)

    def identity(self) -> dict[str, Any]:
        """The settings that decide the rows, also of the sources inside."""
        inside = {key: [each.identity() for each in getattr(self, key)] for key in ("mix", "without")}
        return super().identity() | {key: each for key, each in inside.items() if each}

    @model_validator(mode="before")
    @classmethod
    def _listed(cls, data: Any) -> Any:
        return {"mix": data} if isinstance(data, list | tuple) else data

    @model_validator(mode="after")
    def _is_one_or_a_mix(self) -> PromptSource:
        if bool(self.path) == bool(self.mix):
            raise ValueError("needs either 'path', or 'mix' with several sources, but not both")
        for role in ("target", "reward"):
            if role in self.columns and getattr(self, f"{role}_column") is not None:
                raise ValueError(f"has both columns.{role} and {role}_column: remove one of them")
        if len({source.weight is None for source in self.mix}) > 1:
            raise ValueError(
                "only some sources of the mix have a weight: set a weight on all of them, or on none"
            )
        return self

    @field_validator("prompt_template")
    @classmethod
    def _names_columns(cls, template: str | None) -> str | None:
        if template is not None and not all(template_fields(template) or [""]):
            raise ValueError(
                "needs a column's name in braces, such as {Subject}; write a literal brace twice: {{}}"
            )
        return template

    @field_validator("hash_range")
    @classmethod
    def _is_a_range(cls, value: tuple[float, float] | None) -> tuple[float, float] | None:
        if value is not None and not 0 <= value[0] < value[1] <= 1:
            raise ValueError("must be two increasing numbers between 0 and 1, such as [0, 0.9]")
        return value

    @field_validator("encoding")
    @classmethod
    def _is_known(cls, value: str | None) -> str | None:
        try:
            return value and codecs.lookup(value).name
        except LookupError:
            raise ValueError(
                f"'{value}' is not an encoding that Python knows, such as utf-8 or cp1252"
            ) from None
