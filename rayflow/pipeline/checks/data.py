"""What a plan's sources hold, looked at before anything starts, and told to whoever starts it."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from itertools import islice
from typing import Any

import numpy as np

from rayflow.config import PromptSource, RunConfig
from rayflow.config.evaluate import EvaluateConfig
from rayflow.core.events import Finding, Notice, Table
from rayflow.core.formatting import count
from rayflow.core.options import build
from rayflow.core.rows import SOURCE_COLUMN, Example, Failure, GivenPrompt, Prompt
from rayflow.errors import ArtifactError, ConfigError, DataError, ModelError, RewardError
from rayflow.models.chat.episode import episodes_of
from rayflow.models.chat.multi_turn import SeveralTurns, as_read
from rayflow.models.chat.template import (
    ChatOptions,
    compared_token_ids,
    fit,
    prompt_token_ids,
    response_token_ids,
)
from rayflow.models.resolve import chat_template, context_length, load_tokenizer, resolve_model
from rayflow.pipeline.checks.tokenization import tokenization_notes
from rayflow.pipeline.method import Method
from rayflow.pipeline.plan import Plan, committed_stage, stored_stages
from rayflow.pipeline.stages.base import Stage
from rayflow.pipeline.stages.base import read_rows as read_shard
from rayflow.pipeline.stages.drift import BundledPromptStage
from rayflow.pipeline.stages.encode import GivenStage
from rayflow.pipeline.stages.prompts import PromptStage, no_prompts, source_identity
from rayflow.pipeline.stages.reward_model import RankerEncodeStage, pair_encoder
from rayflow.pipeline.stored_roles import read_roles
from rayflow.rewards.base import reward_needs
from rayflow.rewards.classifier.input_encoder import InputEncoder
from rayflow.sources.columns.canonical import ABOUT, FOR_REWARDS, REPEATED, UNREAD
from rayflow.sources.files.locate import doubts, read_rows, task_name
from rayflow.sources.read import datasets_of, has_ratings, is_named_log, read
from rayflow.sources.survey import PAIR_LINE, Survey, survey
from rayflow.storage.artifact import Artifact
from rayflow.storage.paths import Place

MAX_REFUSED = 10_000
"""Rows of a source that may be refused before the first usable one: a large file is not read to its end."""
LOG_ROWS = 2_000
"""Rows of a log that are checked before a run."""
_LONGEST = 600
"""Characters of a text that are shown."""

_seen: dict[tuple[Any, ...], Survey] = {}
"""By what decides a stage's rows: later rounds, and a plan's other checks, ask again."""


@dataclass(frozen=True)
class Looked:
    """A source that is not stored yet, and what is in it.

    Attributes:
        source: where its rows come from.
        survey: what they are.
        model: the one that reads them first.
        chat: how it is shown them.
        rewarded: the columns that the job's rewards read; None for all of them.
        has_reward: whether a reward scores responses to its prompts.
        stale: the stage that is stored without columns that a reward reads; else "".
        notes: what the dry run says about the rewards' use of its columns.
        doubts: warnings about the method's use of the training data.
        ranker: the stage that encodes its pairs, where a ranker is trained.
        shown: its first row with the environment's tools, which the dry run shows in place of the samples.
    """

    source: PromptSource
    survey: Survey
    model: str
    chat: ChatOptions
    rewarded: frozenset[str] | None = frozenset()
    has_reward: bool = False
    stale: str = ""
    notes: tuple[str, ...] = ()
    doubts: tuple[str, ...] = ()
    ranker: RankerEncodeStage | None = None
    shown: Prompt | None = None
    returns_all_rows: bool = False
    max_model_len: int | None = None

    def check(self) -> None:
        """Refuse rows that would reach the model or the reward otherwise than anyone means.

        Raises:
            ConfigError: with the setting that says what is meant.
        """
        source, seen = self.source, self.survey
        tasks = Counter(task_name(part) for part in source.mix if not (part.task or part.mix))
        for name, number in tasks.items():
            if number > 1 and self.rewarded and SOURCE_COLUMN in self.rewarded and not source.task:
                raise ConfigError(
                    f"{source.name}: {number} sources of the mix have the name '{name}', so the reward cannot "
                    "distinguish them. Set 'task' next to each path."
                )
        if any(part.chat is not None for part in datasets_of(source)) or not chat_template(self.model):
            return
        if 2 * seen.num_rendered > seen.num_usable:
            raise ConfigError(
                f"{source.name}: a chat template seems to have rendered the user message of "
                f"{count(seen.num_rendered, 'prompt')}, which would get a second template. Export the messages. Or "
                "set chat next to path: false if the text has the model's own special tokens, true if it is a message."
            )
        if seen.num_templated < seen.num_texts < seen.num_usable:
            raise ConfigError(
                f"{source.name}: {count(seen.num_texts, 'prompt')} of {seen.num_usable:,} are plain text, and the "
                "others are chats. Set chat next to path: true applies the model's chat template to all prompts, and "
                "false leaves the plain ones without it."
            )

    def warnings(self) -> list[str]:
        """What may have been meant otherwise, beginning with the source's name."""
        # With `detect_columns: false`, the user has chosen the template's columns, and the others are unread by intent.
        is_chosen = self.source.prompt_template and not self.source.detect_columns
        rewarded = None if is_chosen else self.rewarded
        told = [*([] if self.returns_all_rows else self.survey.warnings(rewarded)), *self.doubts]
        told += self.survey.ignored_checks(self.rewarded) if self.has_reward else []
        if self.stale:
            told.append(
                "These prompts were stored without their columns, so the reward gets none. Read them "
                f"again with --force-stage {self.stale}, or give the job a new name."
            )
        seen = self.survey
        is_text = seen.num_texts > seen.num_templated and seen.num_texts == seen.num_usable
        if is_text and self.source.chat is None and chat_template(self.model):
            told.append(
                f"The prompts are plain text, and {self.model} was tuned for chats: without its chat template, "
                "it would continue each text instead of responding. Set chat: true next to path, or write the "
                "prompts as messages. If text completion is intended, set chat: false."
            )
        return [*doubts(self.source), *(f"{self.source.name}: {each}" for each in told)]


def look_at(plan: Plan) -> list[Looked]:
    """Read the first rows of every source that is not stored as it is now: some are read after hours of work.

    Raises:
        DataError: none of a source's rows can be used, or none of its first ones; or a file cannot be read.
    """
    found = []
    for name, stage in plan.stages.items():
        if not isinstance(stage, PromptStage | GivenStage) or isinstance(stage, BundledPromptStage):
            continue
        if isinstance(stage, PromptStage) and stage.snapshot is not None:
            continue
        stored = plan.artifacts[name]
        is_stored = stored.committed and not stored.changes(plan.identities[name])
        if is_stored and not _may_lack_columns(plan, stage):
            continue
        seen = surveyed(stage)
        rewards = _reward_stages(plan, stage)
        looked = Looked(stage.source, seen, resolve_model(plan.config.model), plan.config.chat)
        looked = replace(
            looked, returns_all_rows=plan.checks.returns_all_rows, max_model_len=plan.checks.max_model_len
        )
        if isinstance(encode := plan.stages.get("encode"), RankerEncodeStage):
            looked = replace(looked, ranker=encode)
        if stage.source.mix or seen.unread or seen.taken_as(FOR_REWARDS):
            looked = replace(looked, rewarded=_rewarded(rewards), has_reward=bool(rewards))
        if getattr(getattr(plan.config, "environment", None), "factory", None):
            looked = replace(looked, rewarded=None)  # its `reset` gets every column
        if is_stored:
            lacking = {
                *seen.unread,
                *seen.taken_as(FOR_REWARDS),
                *([SOURCE_COLUMN] if stage.source.mix else []),
            }
            if lacking if looked.rewarded is None else lacking & looked.rewarded:
                found.append(replace(looked, stale=name))
            continue
        if not seen.kinds:
            example = next((seen.examples[reason] for reason in (*seen.refused, *seen.dropped)), "")
            where = "" if seen.is_whole else f" in its first {seen.num_rows:,} rows"
            raise no_prompts(stage.source, seen.num_rows, example, where)
        looked = replace(looked, doubts=tuple(plan.checks.data_warnings(plan, stage, seen)))
        looked.check()
        found.append(looked)
    return found


def _reward_stages(plan: Plan, stage: PromptStage | GivenStage) -> list[Stage]:
    """The stages that score responses to a source's prompts."""
    prompts = stage.name if isinstance(stage, PromptStage) else stage.inputs[0]
    return [each for each in plan.stages.values() if each.reward_options and prompts in each.inputs]


def _rewarded(stages: Sequence[Stage]) -> frozenset[str] | None:
    """The columns that the rewards of these stages read; None for all of them."""
    names: set[str] = set()
    for options in {repr(stage.reward_options): stage.reward_options for stage in stages}.values():
        assert options is not None
        columns = reward_needs(build("reward", options)).columns
        if columns is None:
            return None
        names.update(columns)
    return frozenset(names)


def _may_lack_columns(plan: Plan, stage: PromptStage | GivenStage) -> bool:
    """Whether stored prompts have no metadata, and a reward that reads columns has yet to score them."""
    rewards = [
        each
        for each in _reward_stages(plan, stage)
        if not plan.artifacts[each.name].committed
        or plan.artifacts[each.name].changes(plan.identities[each.name])
    ]
    if not isinstance(stage, PromptStage) or not rewards or _has_metadata(plan.artifacts[stage.name]):
        return False
    return _rewarded(rewards) != frozenset()


def _has_metadata(prompts: Artifact) -> bool:
    try:
        return "metadata" in prompts.shards.read(0, ["prompt_id", "metadata"]).column_names
    except ArtifactError:
        return True  # a damaged shard is reported by the stage that reads it


def surveyed(stage: PromptStage | GivenStage) -> Survey:
    """What a stage will read of its source, by its first rows."""
    if isinstance(stage, PromptStage):
        stage = stage.undrawn
    is_copy = getattr(stage, "snapshot", None) is not None  # its columns are not known
    key = (stage.source.model_dump_json(), type(stage), repr(stage.identity()), is_copy, MAX_REFUSED)
    if key not in _seen:
        _seen[key] = _survey(stage)
    return _seen[key]


def _survey(stage: PromptStage | GivenStage) -> Survey:
    """A log is grouped before it gives a row, so its beginning is tried alone first."""
    if isinstance(stage, PromptStage) and stage.is_grouped and _is_longer(stage.source, LOG_ROWS):
        first_rows = stage.source.model_copy(update={"limit": LOG_ROWS})
        beginning = replace(stage, source=first_rows, resolutions={})
        with suppress(DataError):  # a real fault is raised again below
            seen = survey(beginning.read)
            if seen.kinds or seen.num_refused >= LOG_ROWS:
                return replace(seen, is_whole=False)
    return survey(stage.read, hopeless=MAX_REFUSED)


def _is_longer(source: PromptSource, num_rows: int) -> bool:
    rows = (row for part in datasets_of(source) for row in islice(read_rows(part), part.limit))
    return next(islice(rows, num_rows, source.limit), None) is not None


def explain(source: PromptSource, model: str | None) -> Iterator[Finding]:
    """What a source holds, column by column, with the first rows as they are read.

    Args:
        source: to read.
        model: whose chat template and special tokens are shown; None shows the texts alone.

    Raises:
        DataError: a file cannot be read, or has no usable row.
    """
    record = GivenPrompt if is_named_log(source) else Example
    found = _survey(PromptStage(name="prompts", source=source, shard_size=1, writes=record))
    looked = Looked(source, found, "" if model is None else resolve_model(model), ChatOptions())
    yield from _column_findings(found)
    yield from _indented(found.sentences())
    yield from _sample_findings(found.samples, model, looked.chat)
    yield from data_warnings([looked])
    if not found.kinds:
        raise DataError(f"{source.name} has no usable row.")


def large_source_findings(plan: Plan) -> Iterator[Finding]:
    """A first line about large training data, before the checks of the model take their seconds."""
    stage = plan.stages.get("prompts")
    if isinstance(stage, PromptStage) and not plan.artifacts["prompts"].committed:
        seen = surveyed(stage)
        if not seen.is_whole:
            yield from _indented([f"{stage.source.name}: {seen.sentences()[0]}"])


def data_warnings(looked: Sequence[Looked]) -> Iterator[Finding]:
    """What may have been meant otherwise than it was read."""
    # The splits of one file have the same warnings.
    for told in dict.fromkeys(told for each in looked for told in each.warnings()):
        yield Notice(told, "warning")


def data_findings(looked: Sequence[Looked]) -> Iterator[Finding]:
    """What the sources hold, with the first rows as their model will see them."""
    for each in looked:
        yield Notice(each.source.name, "heading")
        yield from _survey_findings(each.survey)
        yield from _indented(each.notes)
        if each.ranker is not None:
            yield from _comparison_findings(each.ranker, each.survey)
        else:
            yield from _sample_findings(
                [each.shown] if each.shown else each.survey.samples, each.model, each.chat
            )
            yield from _indented(unreadable(each))


def _comparison_findings(stage: RankerEncodeStage, seen: Survey) -> Iterator[Finding]:
    """A pair as a ranker reads it, and how many of the first rows are too long."""
    stage = replace(stage)  # the plan's own stage travels to the workers without a tokenizer
    stage.setup()
    rows = [stage.comparisons(row) for row in seen.first if isinstance(row, Example) and row.pairs]
    if first := next((row for row in rows if not isinstance(row, Failure)), None):
        text = load_tokenizer(stage.model).decode(first.comparison_token_ids[0])
        yield Notice(f"  1  input     {_shown(text)}")
    if reasons := [row.detail for row in rows if isinstance(row, Failure)]:
        told = f"{stage.model} cannot read {len(reasons)} of the first {count(len(rows), 'usable row')}"
        yield from _indented([f"{told}: {reasons[0]}"])


def unreadable(looked: Looked) -> list[str]:
    """How many of a source's first rows its model cannot read, such as for their length, with the first reason.

    Before that, what the template or the tokenizer changes in rows that can be read.
    """
    rows, reasons = looked.survey.first, []
    try:
        tokenizer, context = load_tokenizer(looked.model), context_length(looked.model, looked.max_model_len)
        pairs = pair_encoder(looked.model, tokenizer)
    except ModelError:
        return []  # said where rows are shown
    for row in rows:
        try:
            if pairs is not None:
                _pair_ids(pairs, row)
                continue
            fits = fit(*_token_ids(tokenizer, row, looked.chat), context)
        except (DataError, ModelError) as error:
            reasons.append(str(error))
        else:
            reasons += [] if fits else [fits.detail]
    notes = tokenization_notes(tokenizer, rows, looked.chat) if pairs is None else []
    if not reasons:
        return notes
    return [
        *notes,
        f"{looked.model} cannot read {len(reasons)} of the first {count(len(rows), 'usable row')}: {reasons[0]}",
    ]


def _survey_findings(found: Survey) -> Iterator[Finding]:
    """How many rows of which kind there are, and what columns of other names were taken for."""
    taken = {
        name: [use for use in uses if use not in (ABOUT, FOR_REWARDS, REPEATED, UNREAD)]
        for name, uses in found.columns.items()
    }
    renamed = [f"'{name}' as {' or '.join(uses)}" for name, uses in taken.items() if uses and uses != [name]]
    yield from _indented([f"Read {', '.join(renamed)}."] if renamed else [])
    yield from _indented(found.sentences())


def _indented(sentences: Sequence[str]) -> Iterator[Finding]:
    for told in sentences:
        yield Notice(f"  {told}")


def _column_findings(found: Survey) -> Iterator[Finding]:
    """What was understood of every column, in how many rows it holds something."""
    rows = [(name, f"{uses.total():,}", " or ".join(uses)) for name, uses in found.columns.items()]
    yield Table(("column", "rows", "read as"), rows, numeric=("rows",))


def _sample_findings(samples: Sequence[Prompt], model: str | None, chat: ChatOptions) -> Iterator[Finding]:
    """Rows as a model reads them, with its template and its special tokens.

    Args:
        samples: the rows.
        model: a folder or hub id; None, or one that cannot be loaded, shows them as they are written.
        chat: how the model is shown them.
    """
    tokenizer = pairs = None
    if model is not None:
        try:
            tokenizer = load_tokenizer(model)
            pairs = pair_encoder(model, tokenizer)
        except ModelError as error:
            yield Notice(f"  {error}")
    for number, row in enumerate(samples, start=1):
        for name, text in _as_written(row) if tokenizer is None else _as_read(tokenizer, row, chat, pairs):
            yield Notice(f"  {number}  {name:<9} {_shown(text)}")
        for episode in episodes_of(row.metadata)[:2]:
            reward = "" if episode.reward is None else f"(reward {episode.reward:g}) "
            yield Notice(f"  {number}  response  {reward}{_shown(episode.text)}")


def _as_written(row: Prompt) -> list[tuple[str, str]]:
    """The prompt and each answer, by what they are."""
    return [("prompt", row.text), *_answers(row)]


def _answers(row: Prompt) -> list[tuple[str, str]]:
    found = []
    if isinstance(row, Example):
        chosen, rejected = ({int(pair[side]) for pair in row.pairs} for side in (0, 1))
        for place, response in enumerate(row.responses):
            name = "chosen" if place in chosen else "rejected" if place in rejected else "response"
            found.append((name, response))
    return [*found, ("target", row.target)] if row.target else found


def _as_read(
    tokenizer: Any, row: Prompt, chat: ChatOptions, pairs: InputEncoder | None
) -> list[tuple[str, str]]:
    """The same with what the model's chat template writes around them."""

    def decoded(ids: Any) -> str:
        return tokenizer.decode(ids, skip_special_tokens=False, clean_up_tokenization_spaces=False)

    try:
        if pairs is not None:
            return [(name, decoded(each)) for name, each in _pair_ids(pairs, row)]
        prompt, ids = _token_ids(tokenizer, row, chat)
    except (DataError, ModelError) as error:
        return [("cannot be read", str(error))]
    if isinstance(row, Example) and row.several_turns:
        ids = [as_read(each) for each in ids]
    return [
        ("prompt", decoded(prompt)),
        *((name, decoded(each)) for (name, _), each in zip(_answers(row), ids, strict=False)),
    ]


def _pair_ids(pairs: InputEncoder, row: Prompt) -> list[tuple[str, Sequence[int]]]:
    """What an encoder reads for each answer.

    Raises:
        DataError: the prompt with an answer is too long.
    """
    answers = _answers(row) or [("prompt", "")]
    try:
        encoded = pairs.encode(row, [(text, True) for _, text in answers])
    except RewardError:
        raise DataError(f"a prompt with its response has more than {pairs.max_length} tokens") from None
    return [(name, ids) for (name, _), ids in zip(answers, encoded.input_ids, strict=True)]


def _token_ids(tokenizer: Any, row: Prompt, chat: ChatOptions) -> tuple[np.ndarray, Sequence[np.ndarray]]:
    """Token ids of a prompt, and of each answer to it.

    Raises:
        DataError, ModelError: the model cannot read them.
    """
    if isinstance(row, Example) and row.several_turns:
        return SeveralTurns.from_json(row.several_turns).token_ids(tokenizer, chat)
    write = response_token_ids if isinstance(row, Example) else compared_token_ids
    answers = [write(tokenizer, row, text, chat=chat) for _, text in _answers(row)]
    return prompt_token_ids(tokenizer, row, chat), answers


def _shown(text: str) -> str:
    """A text on one line, its middle left out where it is long."""
    line = text.replace("\n", "⏎")
    if len(line) <= _LONGEST:
        return line
    half = _LONGEST // 2
    return f"{line[:half]} … {count(len(line) - 2 * half, 'character')} … {line[-half:]}"


def check_data(config: RunConfig, method: Method) -> None:
    """Refuse data without what the run learns from, what its loss reads, or what it is compared with.

    Raises:
        ConfigError: no row has any.
    """
    _check_learned(config, method)
    loss, train = config.train.loss, config.prompts.train
    if method.needs.targets and not _has_targets(config.root, train):
        raise ConfigError(
            f"Loss '{loss.kind}' reads targets, and no row of {train.name} has a 'target'. Add targets, or "
            "configure the loss not to need them: for slic, y_ref: best or regularization: 0."
        )
    source, choose = config.prompts.validation, config.train.choose
    compared = choose is not None and choose.baseline == "target"
    if source is not None and compared and not _has_targets(config.root, source):
        raise ConfigError(
            f"train.choose compares checkpoints with the targets of {source.name}, and no row there has a 'target'. "
            "Add targets, or set train.choose.baseline: sft to compare with samples of the policy before training."
        )
    source = config.prompts.evaluation
    if source is not None and config.evaluate.baseline == "target" and not _has_targets(config.root, source):
        raise ConfigError(
            f"evaluate.baseline=target compares with the targets of {source.name}, and no row there has a 'target'. "
            "Add targets, or set evaluate.baseline: sft."
        )


def _stored_stage(root: Place, source: PromptSource, record: type[Prompt]) -> Artifact | None:
    """The job's finished stage with rows of a source as it is now. A stage of any record type has its prompts."""
    wanted = source_identity(source) | ({} if record is Prompt else {"rows": record.__name__})
    roles = read_roles(root, stored_stages(root))
    stages = (committed_stage(root, name) for name, role in roles.items() if role.task == "read")
    return next((each for each in stages if each and wanted.items() <= (each.identity or {}).items()), None)


def _rows(root: Place, source: PromptSource, record: type[Prompt]) -> Iterator[Any]:
    """The usable rows, for a check that ends at its first match. The stored ones come first and spare it the file."""
    with suppress(ArtifactError):  # the stage that reads a corrupt shard reports it
        if (stored := _stored_stage(root, source, record)) is not None:
            for index in range(stored.num_shards):
                yield from read_shard([stored], index, record)
    yield from (row for row in read(source, record) if isinstance(row, Prompt))


def _has_targets(root: Place, source: PromptSource) -> bool:
    return any(row.target for row in _rows(root, source, Prompt))


def _check_learned(config: RunConfig, method: Method) -> None:
    """Refuse data without what its source is named for.

    Raises:
        ConfigError: no row has pairs, responses or a target to learn from.
    """
    path, loss = config.prompts.train.name, config.train.loss
    if config.source == "targets" and not _has_targets(config.root, config.prompts.train):
        raise ConfigError(
            f"source: targets learns from targets, and no row of {path} has a 'target'. Give prompts.train.path rows "
            "with targets, or set source: sampled or direct."
        )
    needs_ratings = config.source == "given" and method.is_scored and config.reward is None
    if needs_ratings and not has_ratings(config.prompts.train):
        beginning = config.prompts.train.model_copy(update={"limit": LOG_ROWS})
        first = next((row for row in read(beginning, GivenPrompt) if isinstance(row, Prompt)), None)
        if first is not None:
            columns = ", ".join(name for name in first.columns if not name.startswith("__")) or "no other"
            raise ConfigError(
                f"No response in {path} has a reward. Name its column with reward_column next to path; the rows have "
                f"{columns}. Or configure a reward."
            )
    if config.source != "direct":
        return
    if method.needs.rewards and config.reward is None:
        _check_scored(config, method)
    paired = method.unit == "pairs"
    rows = _rows(config.root, config.prompts.train, method.given)
    if not any(row.pairs if paired else row.responses for row in rows):
        missing, keys = ("pair", "'chosen' and 'rejected'") if paired else ("response", "'responses'")
        naming = f" If a pair has other names, set {PAIR_LINE} next to path." if paired else ""
        raise ConfigError(
            f"source: direct with loss '{loss.kind}' trains on the dataset's {missing}s, and no row of {path} "
            f"has a {missing}. Give prompts.train.path rows with {keys}, or set source: sampled.{naming}"
        )
    if paired and _stored_stage(config.root, config.prompts.train, method.given) is None:
        _check_mixed_pairs(config.prompts.train)


def _check_mixed_pairs(source: PromptSource) -> None:
    """Refuse a mix with a dataset whose usable rows have no pair: the others would train without it.

    Raises:
        ConfigError: with the dataset's unread columns.
    """
    for part in datasets_of(source) if source.mix else ():
        seen, whole = Survey(), part.model_copy(update={"hash_range": None, "without": ()})
        for row in read(whole, Example, seen.look):
            seen.add(row)
            if seen.num_pairs:
                break
        if seen.num_usable and not seen.num_pairs:
            unread = f" Its unread columns: {', '.join(seen.unread)}." if seen.unread else ""
            raise ConfigError(
                f"source: direct trains on pairs, and no row of {part.name} has a pair. Set {PAIR_LINE} next to its "
                f"path, or remove it from the mix.{unread}"
            )


def _check_scored(config: RunConfig, method: Method) -> None:
    """Refuse data without the scores that a loss reads, where no reward can give them.

    Raises:
        ConfigError: no row has any.
    """
    path, loss = config.prompts.train.name, config.train.loss
    rows = _rows(config.root, config.prompts.train, method.given)
    if not any(row.rewards.size and np.isfinite(row.rewards).all() for row in rows):
        raise ConfigError(
            f"Loss '{loss.kind}' reads scores of the responses, and no row of {path} has any. Give the rows "
            "'score_chosen' and 'score_rejected' ('scores' for more than two responses), or set a reward that "
            "scores them."
        )


def check_compared(config: EvaluateConfig) -> None:
    """Targets where a side of an evaluation answers with them.

    Raises:
        ConfigError: no row has one.
    """
    sides = [name for name in ("policy", "baseline") if getattr(config, name).target]
    if sides and config.prompts is not None and not _has_targets(config.root, config.prompts):
        raise ConfigError(
            f"{sides[0]}: target uses the targets of {config.prompts.name}, and no row there has a 'target'. "
            f"Add targets, or name another {sides[0]}, such as sft."
        )
