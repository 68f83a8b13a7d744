"""The row that flows through the pipeline: one row is one prompt with everything known about it.

A stage writes one small record type (`Prompt`, `Candidates`, `Scores`, ...): the columns it adds. A row is
the join of those records on `prompt_id`, and a stage that reads several of them composes a view of them
(`schema.view(Prompt, Candidates, Scores)`). No record holds None for "filled in later".

Candidates are indices into `responses`; texts are never keys. Arrays are numpy; nested sequences of token ids
are tuples of int32 arrays.

The records stand in the order of a run's stages: first those of a run that samples, then those of data that
brings its own responses (`Example` and what follows it, in the place of `Candidates`), then those of
evaluations.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Annotated, Any, TypedDict

import numpy as np

Int32s = Annotated[np.ndarray, np.int32]
Float32s = Annotated[np.ndarray, np.float32]
Float64s = Annotated[np.ndarray, np.float64]
"""Arrays, with the type that their numbers are stored as."""


class Message(TypedDict):
    """One chat turn, in the field's usual form."""

    role: str
    content: str


SOURCE_COLUMN = "__source__"
"""The key of `Prompt.columns` that names the source of a mixture from which the row comes."""

TYPED_COLUMN = "__typed__"
"""The key of a CSV row's numbers and booleans, by column. The columns keep the text, which verifiers compare with."""

ASKED_COLUMN = "__asked__"
"""The key of the question as a benchmark's template wrote it. A reward gets the dataset's own question."""

OPTION_COLUMNS = ("choices", "options")
"""The columns that list the options of a multiple-choice question."""

THINKING = "thinking"
"""The finish reason of a response that never came to an answer."""

FAILED = "failed"
"""The finish reason of an episode that ended in a malformed call, or in a tool that hung or crashed."""


def cut_short(finish_reasons: Sequence[str]) -> np.ndarray:
    """[n] bool, which of n responses were cut at max_tokens, by how each ended (see `Candidates`)."""
    return _ended_by("length", finish_reasons)


def never_answered(finish_reasons: Sequence[str]) -> np.ndarray:
    """[n] bool, which of n responses ended, or were cut, in their thoughts, or are episodes that failed."""
    return _ended_by(THINKING, finish_reasons) | _ended_by(FAILED, finish_reasons)


def num_sampled(token_ids: np.ndarray) -> int:
    """A response's tokens without those that the policy only read, which are negative.

    A response from a night's table has only negative ids, which stand for its length.
    """
    return int(np.count_nonzero(token_ids >= 0)) or len(token_ids)


def _ended_by(reason: str, finish_reasons: Sequence[str]) -> np.ndarray:
    if reason not in finish_reasons:
        return np.zeros(len(finish_reasons), bool)
    return np.array([each == reason for each in finish_reasons], dtype=bool)


@dataclass(frozen=True, kw_only=True)
class Row:
    """What every record has: the content hash that names its prompt (see `ids.prompt_id`)."""

    prompt_id: str


@dataclass(frozen=True, kw_only=True)
class Prompt(Row):
    """A prompt as the user gave it: chat `messages`, or a plain `prompt` used as it is.

    Attributes:
        prompt: the text, or None for a chat prompt.
        messages: the chat turns, empty for a plain prompt.
        target: a reference answer (supervised target), or None where the data has none.
        metadata: the row's other columns as a JSON object, for rewards; "" without any. The policy never sees it, and
            it is no part of `prompt_id`.
    """

    prompt: str | None
    messages: tuple[Message, ...]
    target: str | None
    metadata: str = ""

    @property
    def columns(self) -> dict[str, Any]:
        """The metadata by column name, parsed anew at each call."""
        return json.loads(self.metadata) if self.metadata else {}

    @property
    def question(self) -> str:
        """The plain text, or the last user turn."""
        turns = (turn["content"] for turn in reversed(self.messages) if turn["role"] == "user")
        return self.prompt if self.prompt is not None else next(turns, "")

    @property
    def text(self) -> str:
        """The prompt as a person reads it: the plain text, or the turns on lines of their own."""
        if self.prompt is not None:
            return self.prompt
        return "\n".join(f"{m['role']}: {m['content']}" for m in self.messages)


@dataclass(frozen=True, kw_only=True)
class GivenPrompt(Prompt):
    """A prompt of `source: given`, with all its responses in its metadata (see `models.chat.episode`)."""


@dataclass(frozen=True, kw_only=True)
class Responses(Prompt):
    """View: a prompt with responses, wherever they came from; what a reward reads.

    Attributes:
        responses: n texts.
        finish_reasons: n strings as in `Candidates`, where it is told; none where it is not: none then counts as cut.
    """

    responses: tuple[str, ...]
    finish_reasons: tuple[str, ...] = ()

    @property
    def cut(self) -> np.ndarray:
        """[n] bool, which responses a sampler cut at max_tokens."""
        return cut_short(self._reasons)

    @property
    def unfinished(self) -> np.ndarray:
        """[n] bool, which responses never came to an answer."""
        return never_answered(self._reasons)

    @property
    def failed(self) -> np.ndarray:
        """[n] bool, which of the unfinished ones are episodes that failed."""
        return _ended_by(FAILED, self._reasons)

    @property
    def _reasons(self) -> tuple[str, ...]:
        return self.finish_reasons or ("stop",) * len(self.responses)


@dataclass(frozen=True, kw_only=True)
class SampledResponses(Responses):
    """View: `Responses` with what a reward function may read besides; each is empty where no stage has stored it."""

    thoughts: tuple[str, ...] = ()
    token_ids: tuple[Int32s, ...] = ()
    episodes: tuple[str, ...] = ()
    episode_start: str = ""


@dataclass(frozen=True, kw_only=True)
class Candidates(Row):
    """What the sampler adds: n responses of one prompt, with the token ids that were really used.

    Attributes:
        prompt_token_ids: [P] int32, the prompt as the engine read it (chat template applied).
        responses: n texts, without BOS, EOS, padding and the end of the turn.
        token_ids: n arrays [R_i] int32, EOS included where the response ended by itself.
        logprobs: [n] float32, summed log-probabilities in nats under the untempered policy; NaN where nobody reads them
            and the engine has left them out (see `SampleOptions`), and where another model's text was re-encoded.
        finish_reasons: n strings, "stop" (ended by itself, or at a stop string), "length" (cut at max_tokens) or
            "thinking" (ended or cut before it came to an answer), or "failed" (see `FAILED`).
        seed: the row's sampling seed.
    """

    prompt_token_ids: Int32s
    responses: tuple[str, ...]
    token_ids: tuple[Int32s, ...]
    logprobs: Float32s
    finish_reasons: tuple[str, ...]
    seed: int


@dataclass(frozen=True, kw_only=True)
class TokenLogprobs(Row):
    """What the sampler adds for a loss that reads them: n arrays [R_i] float32, the terms of `Candidates.logprobs`."""

    token_logprobs: tuple[Float32s, ...]


@dataclass(frozen=True, kw_only=True)
class Thoughts(Row):
    """What stands before each of n responses of a policy that may think first.

    Beside it, `responses` are the answers alone; their ids and log-probabilities are of all that was said.

    Attributes:
        thoughts: n texts, markers included; "" where there are none. With the response behind it, each is the whole
            message.
        thought_tokens: [n] int32, how many of its `token_ids` they are.
    """

    thoughts: tuple[str, ...]
    thought_tokens: Int32s


@dataclass(frozen=True, kw_only=True)
class Episodes(Row):
    """What the sampler adds in a job with an environment (see `environments.episode`); empty in other jobs.

    Beside it, `responses` are the final answers, or "" without one. `token_ids` are of all turns, with those of the
    tools' results as `~id`. `thoughts` are the last turn's, and `thought_tokens` counts those of all turns.

    Attributes:
        episodes: n `SampledEpisode`s as JSON.
        episode_start: their `EpisodeStart` as JSON.
    """

    episodes: tuple[str, ...] = ()
    episode_start: str = ""


@dataclass(frozen=True, kw_only=True)
class Origins(Row):
    """Who wrote each of n responses. The columns are stored where other models than the policy answer.

    Attributes:
        origins: n names of sources.
        origin_models: n names of models; an endpoint's as its server returned it.
    """

    origins: tuple[str, ...] = ()
    origin_models: tuple[str, ...] = ()


@dataclass(frozen=True, kw_only=True)
class SourceNotes(Row):
    """What the stage of one source adds to `Origins` about a prompt.

    Attributes:
        omitted: for each response that became no candidate, a short, countable reason such as "filtered".
        num_thoughts_dropped: candidates that are stored without the thoughts that the source wrote.
        sent: the settings of the last request to an endpoint, as a JSON object; "" for a local model.
    """

    omitted: tuple[str, ...] = ()
    num_thoughts_dropped: int = 0
    sent: str = ""


@dataclass(frozen=True, kw_only=True)
class Scores(Row):
    """What the reward model adds: `rewards` [n] float64, finite, higher is better."""

    rewards: Float64s


@dataclass(frozen=True, kw_only=True)
class ComponentScores(Scores):
    """What a reward of several parts adds to `Scores`.

    Attributes:
        component_rewards: c arrays [n] float64, one for each part, in the order of the configuration.
        variances: [n] float64, variance of the parts: how much they disagree on a response.
    """

    component_rewards: tuple[Float64s, ...]
    variances: Float64s


@dataclass(frozen=True, kw_only=True)
class Reasons(Row):
    """What a verifier or a guard adds to `Scores`: `reasons`, n short phrases; "" where nothing is wrong."""

    reasons: tuple[str, ...] = ()


@dataclass(frozen=True, kw_only=True)
class Criteria(Row):
    """What a judge reward adds to `Scores`: its c criteria for this prompt. A plain rating is one criterion.

    Attributes:
        criteria: c texts.
        criterion_tags: the tags of each.
        criterion_weights: [c] float64; 0 for one that was left out of the group's rewards because an answer is missing.
        criterion_scores: c arrays [n] float64, in [0, 1] for a rubric and on its scale for a rating; NaN where the
            answer is missing or the judge was not asked.
        label_masses: c arrays [n] float32, the probability of all labels together, or the fraction of sampled answers
            that could be read; NaN where the judge was not asked.
        rationales: n texts, what the judge wrote; none unless `store_rationales` is set.
    """

    criteria: tuple[str, ...] = ()
    criterion_tags: tuple[tuple[str, ...], ...] = ()
    criterion_weights: Float64s = field(default_factory=lambda: np.zeros(0))
    criterion_scores: tuple[Float64s, ...] = ()
    label_masses: tuple[Float32s, ...] = ()
    rationales: tuple[str, ...] = ()


@dataclass(frozen=True, kw_only=True)
class Task(Row):
    """What a reward that is chosen by task adds to `Scores`: the name of the prompt's `task`; "" with one reward."""

    task: str = ""


@dataclass(frozen=True, kw_only=True)
class Orders(Row):
    """What a pairwise reward that reads both orders adds to what it decides, for the pairs that it judged.

    Attributes:
        shown_first: [m] float32, probability that the first response of a pair is better, when shown first.
        shown_second: [m] float32, the same when it is shown second. Without a liking for a place, the same number.
    """

    shown_first: Float32s
    shown_second: Float32s


@dataclass(frozen=True, kw_only=True)
class Accepted(Row):
    """What selection adds.

    Attributes:
        accepted: [k] int32, candidate indices in acceptance order.
        num_rounds: passes over the remaining candidates that it took.
        acceptance_rate: accepted / visited, the share of visits that ended in acceptance.
    """

    accepted: Int32s
    num_rounds: int
    acceptance_rate: float


@dataclass(frozen=True, kw_only=True)
class PreferencePairs(Row):
    """What pairing adds: p pairs of candidate indices.

    Attributes:
        pairs: p arrays [2] int32, (chosen, rejected), as candidate indices.
        label_source: who said which is better: "reward" (the stored rewards) or "ranker" (new calls of a
            pairwise reward).
        margins: [p] float64, by how much: the difference of the two rewards, or the log-odds of the ranker's
            verdict. Negative where a label was sampled against the odds.
    """

    pairs: tuple[Int32s, ...]
    label_source: str
    margins: Float64s


@dataclass(frozen=True, kw_only=True)
class LimitedPairs(PreferencePairs):
    """What pairing adds under limits (see `pairing.limits`): `num_left_out`, pairs that were not kept."""

    num_left_out: int


@dataclass(frozen=True, kw_only=True)
class Reference(Row):
    """What the reference pass adds.

    Attributes:
        ref_logprobs: [k] float32, nats, aligned with `accepted`: what training uses. NaN for a response that it
            leaves out, as one in no pair.
        sampler_differences: [k] float32, nats: the recomputed log-probability minus the sampler's, NaN where
            only one of the two is known.
    """

    ref_logprobs: Float32s
    sampler_differences: Float32s


@dataclass(frozen=True, kw_only=True)
class Failure:
    """A row that a stage could not finish, kept with its reason beside the artifact.

    Attributes:
        prompt_id: the row.
        reason: a short, countable class such as "reward is not finite".
        detail: what exactly was seen.
    """

    prompt_id: str
    reason: str
    detail: str = ""


@dataclass(frozen=True, kw_only=True)
class Example(Responses):
    """A prompt with what the data gives beside it: responses, preferences between them, scores.

    Its id names the prompt and the responses together (see `ids.prompt_id`, and `sources.read` for rows that differ in
    their labels alone): a file may hold many pairs for one prompt, and each is a row.

    Attributes:
        responses: none where the data has only a prompt, or a prompt and a target.
        pairs: p arrays [2] int32, (chosen, rejected), as indices into `responses`.
        rewards: [n] float64, the given scores, higher is better; NaN where the data has none.
        several_turns: JSON of `multi_turn.SeveralTurns`, where the texts do not say all: answers of several turns,
            and tools. "" where they do.
    """

    pairs: tuple[Int32s, ...]
    rewards: Float64s
    several_turns: str = ""


@dataclass(frozen=True, kw_only=True)
class LabelledExample(Example):
    """The same of data that calls single answers good or bad: such an answer is a response, scored 1 or 0."""


@dataclass(frozen=True, kw_only=True)
class Given(Row):
    """What a file of responses adds to a prompt: the columns that make it an `Example`, without preferences."""

    responses: tuple[str, ...]
    pairs: tuple[Int32s, ...]
    rewards: Float64s
    finish_reasons: tuple[str, ...]


@dataclass(frozen=True, kw_only=True)
class Encoded(Row):
    """What encoding adds to an `Example`: the whole group, with the ids that the policy would have emitted.

    Attributes:
        prompt_token_ids: [P] int32, chat template applied.
        responses, finish_reasons, pairs, rewards: as in `Example`; of a supervised row the one response is its target.
        token_ids: n arrays [R_i] int32, the end-of-turn token included.
        accepted: [k] int32, ascending: of given responses all go on, or those that were preferred.
    """

    prompt_token_ids: Int32s
    responses: tuple[str, ...]
    token_ids: tuple[Int32s, ...]
    accepted: Int32s
    pairs: tuple[Int32s, ...]
    rewards: Float64s
    finish_reasons: tuple[str, ...] = ()


@dataclass(frozen=True, kw_only=True)
class EncodedTarget(Row):
    """What encoding adds to a `Prompt` with a target beside other responses.

    Attributes:
        target_token_ids: [R] int32, the target as the policy would have emitted it, the end-of-turn token included.
    """

    target_token_ids: Int32s


@dataclass(frozen=True, kw_only=True)
class Comparisons(Row):
    """What encoding for a pairwise ranker adds to an `Example`: each pair as a text, in both orders.

    Attributes:
        pairs: as in `Example`.
        comparison_token_ids: 2 p arrays [T_i] int32, the text up to the place of the letter: of each pair with the
            chosen response first, as A, then second, as B.
        letters: [2 p] int32, the token that names the chosen response of each text.
    """

    pairs: tuple[Int32s, ...]
    comparison_token_ids: tuple[Int32s, ...]
    letters: Int32s


@dataclass(frozen=True, kw_only=True)
class Verdict(Row):
    """What evaluation adds for one held-out prompt.

    Attributes:
        win_rate: share of (policy, baseline) response pairs that the policy wins, ties counted half.
        tie_rate: share of those pairs with equal rewards.
        policy_reward, baseline_reward: mean rewards over the samples.
        policy_tokens, baseline_tokens: mean response lengths in tokens, without thoughts.
    """

    win_rate: float
    tie_rate: float
    policy_reward: float
    baseline_reward: float
    policy_tokens: float
    baseline_tokens: float


@dataclass(frozen=True, kw_only=True)
class Judged(Row):
    """What a reward model says of an `Example` whose preferences are known.

    Attributes:
        margins: [p] float64, log-odds that the chosen response of each pair is better.
        scores: [n] float64, its score of each response; empty where it only judges pairs.
        num_tokens: [n] int32, tokens of each response, without what ends it.
    """

    margins: Float64s
    scores: Float64s
    num_tokens: Int32s


@dataclass(frozen=True, kw_only=True)
class ComparedVerdict(Verdict):
    """The verdict of a pairwise reward, which judged every (policy, baseline) pair of responses by itself.

    Attributes:
        policy_rewards: [m] float64, log-odds of each response of the policy, mean over the baseline's.
        baseline_rewards: [b] float64, the baseline's responses on the same scale, with mean 0.
        preferred: [m * b] float64, each pair's probability that the policy's response is better, the first response
            of the policy against all of the baseline first.
    """

    policy_rewards: Float64s
    baseline_rewards: Float64s
    preferred: Float64s


@dataclass(frozen=True, kw_only=True)
class ExactLogprobs(Row):
    """What a model's own pass over responses adds: `exact_logprobs` [n] float32, summed nats, untempered."""

    exact_logprobs: Float32s


@dataclass(frozen=True, kw_only=True)
class TopLogprobs(Row):
    """A model's next-token distributions along one response of n tokens, flattened (see `training.kl`).

    Attributes:
        top_token_ids: [n * k], the k most likely tokens at each position.
        top_logprobs: [n * (k + 1)], their log-probabilities, and that of all other tokens together.
    """

    top_token_ids: Int32s
    top_logprobs: Float32s


@dataclass(frozen=True, kw_only=True)
class Tokens(Row):
    """View: what a forward pass over all responses reads."""

    prompt_token_ids: Int32s
    token_ids: tuple[Int32s, ...]


@dataclass(frozen=True, kw_only=True)
class StartResponse(TopLogprobs):
    """View: the starting model's response to an ordinary prompt, with its distributions."""

    prompt_token_ids: Int32s
    token_ids: tuple[Int32s, ...]


@dataclass(frozen=True, kw_only=True)
class SummedKl(Row):
    """KL(start || policy), summed over the tokens of a `StartResponse`."""

    nats: float


@dataclass(frozen=True, kw_only=True)
class Diversity(Row):
    """How different the responses to one prompt are.

    Attributes:
        distinct_1, distinct_2, distinct_3: share of runs of 1, 2, 3 words that are different ones; NaN where
            no response has that many words.
        self_bleu: mean BLEU of a response against the others; 1 where all are the same, NaN for a single one.
    """

    distinct_1: float
    distinct_2: float
    distinct_3: float
    self_bleu: float


@dataclass(frozen=True, kw_only=True)
class SideBySideVerdicts(Row):
    """What a judge says of a prompt's items: m pairs of one response of each side, v sampled answers to each.

    Attributes:
        num_items: m; item i is response i of both sides.
        judge_answers: m * v texts as the judge wrote them, item by item.
        judge_swapped: [m * v] int32, 1 where the policy's response was shown second.
        judge_verdicts: [m * v] float64, 1 for the policy, 0 for the baseline, 1/2 for the same, whatever the order;
            NaN where no verdict can be told.
    """

    num_items: int
    judge_answers: tuple[str, ...]
    judge_swapped: Int32s
    judge_verdicts: Float64s


@dataclass(frozen=True, kw_only=True)
class Texts(Row):
    """View: the n responses."""

    responses: tuple[str, ...]


@dataclass(frozen=True, kw_only=True)
class Endings(Row):
    """View: the finish reasons of n responses, as in `Candidates`; none where they are not stored."""

    finish_reasons: tuple[str, ...] = ()


@dataclass(frozen=True, kw_only=True)
class Lengths(Row):
    """View: the tokens of n responses, and how many of each are thoughts; none where none are told."""

    token_ids: tuple[Int32s, ...]
    thought_tokens: Int32s = field(default_factory=lambda: np.zeros(0, np.int32))

    @property
    def num_tokens(self) -> np.ndarray:
        """[n] int, tokens of each response, without its thoughts and its tools' results."""
        whole = np.array([num_sampled(ids) for ids in self.token_ids])
        return whole - self.thought_tokens if len(self.thought_tokens) else whole


@dataclass(frozen=True, kw_only=True)
class Answers(Responses, Lengths):
    """View: a prompt's responses with their lengths, and with their `Episodes` if they have any."""

    episodes: tuple[str, ...] = ()


@dataclass(frozen=True, kw_only=True)
class Answered(Answers, Scores):
    """View: the same with their rewards; what two models are compared by."""
