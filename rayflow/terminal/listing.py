"""The lines for finished work, and the labels of progress bars: by stage, or by the few parts of a run."""

from __future__ import annotations

from rich.console import Console

from rayflow.config import RunConfig
from rayflow.config.generate import GenerateConfig
from rayflow.core.formatting import count, duration, verbatim
from rayflow.pipeline.plan import Plan, parts_of
from rayflow.pipeline.progress.events import StageFinished
from rayflow.pipeline.stages.role import Role
from rayflow.storage.artifact import NUM_OTHER_SPLIT, Manifest

_LABEL_WIDTH = 38


class StageListing:
    """One line for each stage. `status_log` reads these lines."""

    def __init__(self, console: Console) -> None:
        self._console = console

    def label(self, stage: str, role: Role) -> str:
        """The plain name of a stage's step, and the stage's own name, which `--force-stage` takes."""
        return stage if stage == role.step_name else f"{role.step_name}: {stage}"

    def finished(self, event: StageFinished) -> None:
        """List a stage."""
        manifest = event.manifest
        if event.is_summarized and (event.was_stored or not _num_failed(manifest)):
            return
        label = StageListing.label(self, manifest.name, event.plan.stages[manifest.name].role)
        rows = f"{manifest.num_rows:,} rows" if manifest.num_rows else ""
        self._print(event.plan, f"{label:<{_LABEL_WIDTH}}", rows, [manifest], event.was_stored)

    def _print(
        self, plan: Plan, name: str, description: str, manifests: list[Manifest], was_stored: bool
    ) -> None:
        details = [description] if description else []
        if num_failed := sum(map(_num_failed, manifests)):
            # A generation answers a repeated row too.
            is_kept = isinstance(plan.config, GenerateConfig) and manifests[0].name == "prompts"
            details.append(
                f"[yellow]{num_failed} {'repeated or failed' if is_kept else 'failed or dropped'}[/]"
            )
        details.append("[dim]stored[/]" if was_stored else duration(sum(each.seconds for each in manifests)))
        mark = "[dim]✓[/]" if was_stored else "[green]✓[/]"
        self._console.print(f"{mark} {verbatim(name)} {', '.join(details)}", highlight=False, soft_wrap=True)


class PartListing(StageListing):
    """For the demo: one line for each part that `--until` names, when its last stage has finished."""

    def __init__(self, console: Console) -> None:
        super().__init__(console)
        self._manifests: dict[str, Manifest] = {}
        self._computed_parts: set[str] = set()

    def label(self, stage: str, role: Role) -> str:
        """Only the plain name, so that the stages of one step share a bar."""
        return role.step_name

    def finished(self, event: StageFinished) -> None:
        """List the part that the stage ends."""
        parts = {} if event.is_summarized else parts_of(event.plan)
        part = next((part for part, stages in parts.items() if event.manifest.name in stages), None)
        if part is None:
            super().finished(event)
            return
        self._manifests[event.manifest.name] = event.manifest
        if not event.was_stored:
            self._computed_parts.add(part)
        if all(stage in self._manifests for stage in parts[part]):
            name = f"{list(parts).index(part) + 1}/{len(parts)} {part:<9}"
            manifests = [self._manifests[stage] for stage in parts[part]]
            description = self._description(event.plan, part)
            self._print(event.plan, name, description, manifests, part not in self._computed_parts)

    def _description(self, plan: Plan, part: str) -> str:
        config, manifests = plan.config, self._manifests
        assert isinstance(config, RunConfig)
        if part == "sample" and config.source == "sampled":
            prompts = count(manifests["sample"].num_rows, "prompt")
            return f"{count(config.sample.num_drawn, 'response')} to each of {prompts}"
        if part == "score":
            return "a reward for each response"
        if part == "select" and config.select is not None:
            method = ", by rejection sampling" if config.select.kind == "rejection" else ""
            return f"the responses to learn from{method}"
        if part == "train":
            return count(manifests["train"].extra["num_steps"], "optimizer step")
        if "evaluate" in manifests:
            return f"before and after, on {count(manifests['evaluate'].num_rows, 'held-out prompt')}"
        return ""


def _num_failed(manifest: Manifest) -> int:
    return manifest.num_failed - manifest.extra.get(NUM_OTHER_SPLIT, 0)
