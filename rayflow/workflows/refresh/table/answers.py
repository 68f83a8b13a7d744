"""The counts of a table's right answers, from which a night's model gets its answer format."""

from __future__ import annotations

from collections.abc import Iterator

from rayflow.config import RunConfig
from rayflow.evaluation.answer_format import AnswerCounts
from rayflow.pipeline.prompt_format import answer_counts
from rayflow.storage.artifact import fingerprint
from rayflow.workflows.refresh.folder import RefreshFolder
from rayflow.workflows.refresh.table.delta import PreferenceTable
from rayflow.workflows.refresh.table.summaries import Summaries, Summary


def stored_answer_counts(config: RunConfig, folder: RefreshFolder, version: int) -> AnswerCounts:
    """The `answer_counts` of a version's rows, as a sum over its data files."""
    table, summaries = PreferenceTable(folder.table), Summaries(folder.summaries / "answers.parquet")
    settings = fingerprint({"source": config.source, "reward": config.reward and config.reward.identity()})
    files = {f"{path} {settings}": path for path in sorted(table.data_files(version))}

    def counted(keys: set[str]) -> Iterator[Summary]:
        for key in keys:
            own = answer_counts(config, table.prompts(version, files=[files[key]]))
            parts = {"names": [*own.parts], "counts": [*own.parts.values()]}
            yield {"path": key, "types": [*own.types], "total": own.total} | parts

    counts = AnswerCounts()
    for each in summaries.of(files, counted):
        counts.add(each["types"], dict(zip(each["names"], each["counts"], strict=True)), each["total"])
    summaries.store()
    return counts
