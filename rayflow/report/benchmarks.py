"""The benchmarks in a report: the lead, the table, the protocol, the notes and the entries of `summary.json`."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import asdict, dataclass
from typing import Any

from pydantic import TypeAdapter

from rayflow.config.benchmarks import BenchmarkOptions
from rayflow.core import formatting as words
from rayflow.evaluation.benchmarks import Difference
from rayflow.pipeline.plan import Plan
from rayflow.pipeline.stages.benchmark import BenchmarkResult, BenchmarkStage
from rayflow.plans.benchmarks import result_name
from rayflow.report.names import data_name, title_of
from rayflow.report.page import Card, attributes
from rayflow.rewards.verifiers.base import VerifierOptions
from rayflow.sources.files.hub import is_on_hub

TRUNCATED_WARNING = 0.1
"""The fraction of truncated responses from which a note says that the limit affects the accuracy."""


@dataclass(frozen=True)
class Metric:
    """One row of the table, as text."""

    name: str
    before: str
    after: str
    change: str = ""
    interval: str = ""


@dataclass(frozen=True)
class BenchmarkSection:
    """One benchmark; `result` is None until its last stage is committed."""

    options: BenchmarkOptions
    result: BenchmarkResult | None

    @property
    def title(self) -> str:
        """Its name for a reader."""
        return self.options.title

    @property
    def accuracy_name(self) -> str:
        """What the headline figure is called."""
        if self.options.reward.kind == "constraints":
            return "strict prompt-level accuracy"
        return "accuracy" if self.options.num_samples == 1 else "mean accuracy"

    @property
    def metrics(self) -> list[Metric]:
        """The figures of both models, the headline first."""
        assert self.result is not None
        found = self.result.comparison
        before, after = found.baseline, found.policy
        rows = [_fractions(self.accuracy_name, before.accuracy, after.accuracy, found.difference)]
        if before.instruction_accuracy is not None and after.instruction_accuracy is not None:
            pair = before.instruction_accuracy, after.instruction_accuracy
            rows.append(_fractions("strict instruction-level accuracy", *pair, found.instruction_difference))
        rows += [
            _fractions(f"pass@{k}", value, after.pass_at_k[k])
            for k, value in before.pass_at_k.items()
            if k != "1"  # the mean accuracy
        ]
        return [
            *rows,
            _fractions("truncated", before.truncated, after.truncated),
            Metric("mean tokens", words.fixed(before.mean_tokens, 1), words.fixed(after.mean_tokens, 1)),
        ]

    @property
    def changes(self) -> str:
        """How many questions turned right and wrong, and how many have no verdict."""
        assert self.result is not None
        found, result = self.result.comparison, self.result
        up, down = ("turned right", "turned wrong")
        if self.options.num_samples > 1:
            up, down = "gained right samples", "lost right samples"
        text = (
            f"{words.count(found.num_questions, 'question')}: {found.turned_right:,} {up}, "
            f"{found.turned_wrong:,} {down}."
        )
        if result.num_failed:
            text += (
                f" Failed, and excluded from all figures: {words.count(result.num_failed, 'more question')}."
            )
        if result.num_duplicates:
            text += f" Skipped: {words.count(result.num_duplicates, 'duplicate question')}."
        return text

    @property
    def reasons(self) -> list[tuple[str, int, int]]:
        """Why responses are wrong, with the counts of the baseline and of the policy."""
        assert self.result is not None
        before, after = self.result.comparison.baseline.reasons, self.result.comparison.policy.reasons
        rows = [(reason, before.get(reason, 0), after.get(reason, 0)) for reason in before | after]
        return sorted(rows, key=lambda row: -row[1] - row[2])

    @property
    def protocol(self) -> str:
        """How the figures were measured."""
        options, sampling, reward = self.options, self.options.sampling, self.options.reward
        decoding = "greedy decoding"
        if sampling.temperature:
            decoding = f"{words.count(options.num_samples, 'sample')} at temperature {sampling.temperature:g}"
            decoding += f", top_p {sampling.top_p:g}" if sampling.top_p < 1 else ""
            decoding += f", top_k {sampling.top_k}" if sampling.top_k else ""
        decoding += f", stop strings {list(sampling.stop)}" if sampling.stop else ""
        form = {True: ", in the chat template", False: ", as plain text", None: ""}[options.chat]
        template = options.prompt_template
        asked = "Zero-shot" if template is None else f'Prompt "{_one_line(template)}"'
        sentences = [
            f"{_dataset(options)}.",
            f"{asked}{form}.",
            f"{decoding[0].upper()}{decoding[1:]}, at most {options.max_tokens:,} new tokens.",
            f"A response is right with a reward of at least {options.min_reward:g} from {title_of(reward)}.",
        ]
        if isinstance(reward, VerifierOptions):
            verdict = "is graded as it is" if reward.truncated == "verify" else "is wrong"
            sentences.append(f"A truncated response {verdict}.")
        if reward.kind == "constraints":
            sentences.append("The checkers are rayflow's own, not the official IFEval ones.")
        return " ".join([*sentences, self._contamination()]).strip()

    def _contamination(self) -> str:
        if self.result is None:
            return ""
        if self.result.decontaminated:
            return "Decontaminated: training rows that contain one of its questions were dropped."
        if self.result.num_contaminated is None:
            return "The training data was not searched for its questions."
        return f"Its questions are in {words.count(self.result.num_contaminated, 'training row')}."


def _dataset(options: BenchmarkOptions) -> str:
    source = options.source
    parts = [f"Dataset {source.path if is_on_hub(source.path) else data_name(source)}"]
    named = {"config": source.config, "split": source.split, "revision": source.revision}
    parts += [f"{key} {value}" for key, value in named.items() if value]
    parts += ["tasks {} to {}".format(*options.task_ids)] if options.task_ids else []
    parts += [f"the first {words.count(options.limit, 'question')}"] if options.limit else []
    return ", ".join(parts)


def _one_line(text: str) -> str:
    return text.replace("{{", "{").replace("}}", "}").replace("\n", "\\n")


def _points(fraction: float) -> str:
    rounded = round(100 * fraction, 1)
    return ("+" if rounded > 0 else "") + words.fixed(rounded or 0.0, 1)


def _fractions(name: str, before: float, after: float, difference: Difference | None = None) -> Metric:
    interval = "" if difference is None else f"{_points(difference.low)} to {_points(difference.high)}"
    change = f"{_points(after - before)} points"
    return Metric(name, words.percent(before), words.percent(after), change, interval)


def benchmark_sections(plan: Plan) -> tuple[BenchmarkSection, ...]:
    """The benchmarks of a run or an evaluation, in the order of its configuration."""
    sections = []
    for name, stage in plan.stages.items():
        if isinstance(stage, BenchmarkStage) and name == result_name(stage.options.name):
            artifact, result = plan.artifacts[name], None
            if artifact.committed:
                result = TypeAdapter(BenchmarkResult).validate_python(artifact.manifest().extra["benchmark"])
            sections.append(BenchmarkSection(stage.options, result))
    return tuple(sections)


def benchmarks_lead(sections: Sequence[BenchmarkSection]) -> str:
    """One sentence for each finished benchmark; "" without any."""
    sentences = []
    for section in sections:
        if section.result is None:
            continue
        found, first = section.result.comparison, section.metrics[0]
        remarks = [first.change, f"{words.percent(found.confidence, 0)} interval {first.interval}"]
        remarks += [] if found.difference.significant else ["not significant"]
        if not found.turned_right and not found.turned_wrong:  # the bootstrap would claim a width of zero
            remarks = [f"no change on any of {words.count(found.num_questions, 'question')}"]
        if section.result.num_contaminated:
            remarks.append(
                f"its questions are in {words.count(section.result.num_contaminated, 'training row')}"
            )
        sentences.append(f"{section.title}: {first.before} → {first.after} ({', '.join(remarks)}).")
    return " ".join(sentences)


def benchmarks_text(sections: Sequence[BenchmarkSection]) -> str:
    """Every figure and the protocol of each finished benchmark, for the terminal."""
    blocks = []
    for section in sections:
        if section.result is None:
            continue
        lines, width = [f"{section.title}, {section.changes}"], max(len(m.name) for m in section.metrics)
        for metric in section.metrics:
            change = f"  {metric.change} ({metric.interval})" if metric.interval else ""
            lines.append(f"  {metric.name:<{width}} {metric.before:>6} → {metric.after:>6}{change}")
        blocks.append("\n".join([*lines, f"  {section.protocol}"]))
    return "\n\n".join(blocks)


def benchmarks_markdown(sections: Sequence[BenchmarkSection]) -> str:
    """The same for a model card."""
    blocks = []
    for section in sections:
        if section.result is None:
            continue
        level = words.percent(section.result.comparison.confidence, 0)
        rows = [f"| | base model | this model | change | {level} interval |", "|---|---|---|---|---|"]
        rows += [
            f"| {m.name} | {m.before} | {m.after} | {m.change} | {m.interval} |" for m in section.metrics
        ]
        protocol = section.protocol.replace("\\", "\\\\").replace("`", "\\`")
        blocks += [f"### {section.title}", section.changes, "\n".join(rows), protocol]
    return "\n\n".join(blocks)


def benchmark_cards(sections: Sequence[BenchmarkSection]) -> list[Card]:
    """A headline card for each benchmark."""
    cards = []
    for section in sections:
        if section.result is None:
            cards.append(Card(section.title))
            continue
        first = section.metrics[0]
        cards.append(Card(section.title, first.after, first.before, f"{first.name}, {first.change}"))
    return cards


def benchmark_notes(sections: Sequence[BenchmarkSection]) -> list[str]:
    """What a reader must know before quoting a benchmark."""
    notes = []
    finished = [(section, section.result) for section in sections if section.result is not None]
    for section, result in finished:
        if result.num_contaminated:
            notes.append(
                f"Questions of {section.title} are in {words.count(result.num_contaminated, 'training row')}, so "
                "its accuracy after training is optimistic. Train a new run with this benchmark under "
                "evaluate.benchmarks and decontaminate: true."
            )
        before, after = result.comparison.baseline.truncated, result.comparison.policy.truncated
        if max(before, after) >= TRUNCATED_WARNING:
            notes.append(
                f"On {section.title}, {words.percent(before)} of the baseline's responses and "
                f"{words.percent(after)} of the policy's were truncated at {section.options.max_tokens:,} tokens. "
                "A change in accuracy may be a change in length: raise the benchmark's max_tokens."
            )
    if finished:
        notes.append(
            "Benchmark figures depend on the prompt and the verifier, so they differ from those of other harnesses: "
            "quote each with its protocol. The intervals are paired bootstraps over questions, and do not cover "
            "another training run."
        )
    return notes


def benchmark_values(sections: Sequence[BenchmarkSection], baseline: str, policy: str) -> dict[str, Any]:
    """The values of the page's section. `baseline` and `policy` are what it calls the two models."""
    benchmarks: list[dict[str, Any]] = []
    for each in sections:
        if each.result is None:
            benchmarks.append({"title": each.title})
        else:
            shown = attributes(each, "title", "changes", "metrics", "reasons", "protocol")
            benchmarks.append(shown | {"confidence": each.result.comparison.confidence})
    return {"benchmarks": benchmarks, "baseline": baseline, "policy": policy}


def benchmarks_summary(sections: Sequence[BenchmarkSection]) -> dict[str, Any]:
    """By name, the fields of `Comparison` and `BenchmarkResult` with `protocol`; null for an unfinished benchmark."""
    summary: dict[str, Any] = dict.fromkeys(section.options.name for section in sections)
    for section in sections:
        if section.result is not None:
            fields = asdict(section.result)
            summary[section.options.name] = fields.pop("comparison") | fields | {"protocol": section.protocol}
    return summary
