"""The pages of the viewer: from an address to HTML."""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from functools import cached_property
from pathlib import Path
from statistics import fmean
from typing import Any

from jinja2 import Environment, FileSystemLoader, StrictUndefined

from rayflow.core import formatting as words
from rayflow.core.outcomes import RIGHT_REWARD, TOLERANCE
from rayflow.errors import ArtifactError
from rayflow.pipeline.progress.events import StageStatus
from rayflow.results.status import begun_stages, lost_node_notes, read_status
from rayflow.storage.owner import owner_of
from rayflow.storage.paths import Place
from rayflow.viewer import jobs, text
from rayflow.viewer.address import PAGE_SIZE, Address
from rayflow.viewer.dataset import Dataset, Position
from rayflow.viewer.filters import FAILED, FILTERS, SCOPES, Selection
from rayflow.viewer.groups import Group
from rayflow.viewer.job_datasets import datasets_of
from rayflow.viewer.paging import FIRST, Page, read_groups, read_page
from rayflow.viewer.query import QueryEngine
from rayflow.viewer.stages import StoredStage, is_inside, read_stages
from rayflow.viewer.table_dataset import TableDataset
from rayflow.viewer.training import Trained, trained_in
from rayflow.workflows.refresh.folder import RefreshFolder

_RUNS_TAB = "runs"
_QUICK_STATUS_SHARDS = 500
"""The status of a larger run is fetched after its page, because it lists the shards of unfinished stages."""


class NotFoundError(Exception):
    """An address that leads to nothing."""


@dataclass(frozen=True)
class Link:
    label: str
    address: Address
    is_current: bool = False
    note: str = ""
    has_prompt: bool = False
    """Whether it is known to have the prompt that this page shows in full."""


@dataclass
class Frame:
    """What surrounds the prompts.

    Attributes:
        tabs: the job's datasets.
        relatives: its other rounds, or the version that this one was compared with.
        notices: what a reader must know first, each with links.
        versions: of a table, the state of each.
        trained: of a run's training prompts, those that were trained on.
    """

    address: Address
    name: str
    kind: str
    crumbs: list[Link]
    state: str = ""
    tabs: list[Link] = field(default_factory=list)
    relatives: list[Link] = field(default_factory=list)
    notices: list[tuple[str, list[Link]]] = field(default_factory=list)
    versions: dict[int, str] = field(default_factory=dict)
    report: Address | None = None
    trained: Trained | None = None
    has_stages: bool = False
    status: tuple[list[StageStatus], list[str]] | None = None


class Viewer:
    """The pages of a job's directory, or of a directory of jobs. Every request reads the directory anew."""

    def __init__(self, root: Place) -> None:
        root = root.resolve()
        is_delta_table = root.name == "table" and (root.parent / "refresh.json").is_file()
        self.root = root.parent if is_delta_table else root
        self.engine = QueryEngine(self.root)

    def check(self) -> None:
        """Refuse a directory with nothing to show.

        Raises:
            ArtifactError: what it is instead.
        """
        if jobs.kind_of(self.root) is None and not jobs.list_jobs(self.root, None):
            from rayflow.results.stored_config import no_job

            raise no_job(self.root)

    def page(self, address: Address) -> str:
        """The HTML at an address.

        Raises:
            NotFoundError: there is no such job, tab or version.
            ArtifactError: what describes the job is damaged.
        """
        directory = self._directory(address)
        kind = jobs.kind_of(directory)
        if address.part == "status" and kind is not None:
            return self.render("status", status=_status(directory), state=jobs.state_of(directory))
        frame = Frame(address, directory.name, kind or "directory", self._crumbs(address))
        if kind is not None and (directory / "report.html").is_file():
            frame.report = Address(address.path, part="report")
        if kind == jobs.TABLE:
            return self._table(frame, RefreshFolder.open(directory))
        if kind in (None, jobs.ROUNDS, jobs.STUDY):
            entries = jobs.list_jobs(directory, kind)
            if kind is None and address.path and not entries:
                raise NotFoundError(f"There is no run at {'/'.join(address.path)}.")
            if kind == jobs.ROUNDS:
                frame.state = read_status(directory).state
                frame.notices += [(text, []) for text in jobs.notices_of_rounds(directory)]
            return self.render("jobs", frame=frame, entries=entries)
        return self._job(frame, directory)

    def report(self, address: Address) -> bytes:
        """The stored report of a job. Retention may have removed all the rest of it.

        Raises:
            NotFoundError: it has none.
        """
        directory = self._directory(address)
        path = directory / "report.html"
        if not path.is_file() or not is_inside(path, self.root):
            raise NotFoundError("There is no report yet. `rayflow report` writes one.")
        return path.read_bytes()

    def render(self, template: str, **values: Any) -> str:
        """One of the templates."""
        return self._templates.get_template(f"{template}.html.j2").render(**values)

    def _directory(self, address: Address) -> Place:
        directory = self.root / "/".join(address.path) if address.path else self.root
        if not is_inside(directory, self.root):
            raise NotFoundError(
                "This is a symbolic link out of the served directory. Give its target to `rayflow view`."
            )
        return directory

    def _crumbs(self, address: Address) -> list[Link]:
        """The served directory, and the jobs between it and this one."""
        above = (address.path[:depth] for depth in range(len(address.path)))
        return [
            Link(path[-1] if path else self.root.name, Address(path))
            for path in above
            if not path or jobs.kind_of(self.root / "/".join(path))
        ]

    def _job(self, frame: Frame, directory: Place) -> str:
        address = frame.address
        stages = read_stages(directory)
        datasets = datasets_of(stages, frame.kind == jobs.EVALUATION)
        frame.state, frame.has_stages = jobs.state_of(directory), True
        if all(each.num_prompts is not None and each.num_shards <= _QUICK_STATUS_SHARDS for each in datasets):
            frame.status = _status(directory)
        if outcome := jobs.outcome_of_round(directory):
            frame.notices.append((f"The job's judgement of this round: {outcome}", []))
        if not datasets:
            frame.notices.append(("No prompt is stored yet. Reload the page in a moment.", []))
            return self.render("jobs", frame=frame, entries=None)
        dataset = next((each for each in datasets if address.tab in (each.key, "")), None)
        if dataset is None:
            raise NotFoundError(
                f"There is no tab '{address.tab}'. Known: {', '.join(d.key for d in datasets)}."
            )
        frame.tabs = [
            Link(
                each.title,
                Address(address.path, each.key, q=address.q, scope=address.scope),
                each is dataset,
                "" if each.num_prompts is None else f"{each.num_prompts:,}",
            )
            for each in datasets
        ]
        if address.path and jobs.kind_of(directory.parent) == jobs.ROUNDS:
            frame.relatives = _rounds(address, directory, dataset.prompts)
        if frame.kind == jobs.RUN and dataset.key == "train" and "train" in stages:
            try:
                frame.trained = trained_in(stages["train"])
            except ArtifactError as error:
                frame.notices.append((str(error), []))
        return self._prompts(frame, dataset)

    def _table(self, frame: Frame, folder: RefreshFolder) -> str:
        address = frame.address
        frame.versions = {version: state.replace("_", " ") for version, state in folder.states().items()}
        version = address.version or folder.latest or max(frame.versions, default=None)
        shows_runs = address.tab == _RUNS_TAB or version is None
        frame.tabs = [
            Link("Rows", Address(address.path, version=address.version), not shows_runs),
            Link("Runs", Address(address.path, _RUNS_TAB, address.version), shows_runs),
        ]
        if version is None:
            frame.notices.append(("The table has no version yet. Its runs show what is computed so far.", []))
        elif not shows_runs and owner_of(folder.root).state == "running":
            runs = Link("Show its run", Address(address.path, _RUNS_TAB))
            frame.notices.append(("A refresh is running. Its rows are not in the table yet.", [runs]))
        if shows_runs or version is None:
            return self.render("jobs", frame=frame, entries=jobs.list_jobs(folder.root, jobs.TABLE))
        if version not in frame.versions:
            raise NotFoundError(
                f"There is no version {version}. Known: {', '.join(map(str, frame.versions))}."
            )
        # Links name the version, so that they lead to the same rows after the next refresh.
        frame.address, frame.state = replace(address, version=version), frame.versions[version]
        record, newest = folder.record(version), max(frame.versions)
        if record.reasons:
            rows = Link("Show its new rows", Address(address.path, version=version, show=("new",)))
            frame.notices.append((f"Version {version} failed the gate. {' '.join(record.reasons)}", [rows]))
        if newest != version and frame.versions[newest] == "held back":
            rows = Link("Show its new rows", Address(address.path, version=newest, show=("new",)))
            frame.notices.append((f"The newest version, {newest}, is held back.", [rows]))
        if failed := record.counts.get("failed"):
            run = f"attempts/{record.attempt}/run"
            is_kept = (folder.root / run / "run.json").is_file()
            links = (
                [Link("Show them with their reasons", address.below(run, show=(FAILED,)))] if is_kept else []
            )
            frame.notices.append(
                (f"{words.count(failed, 'prompt')} failed, so this version lacks them.", links)
            )
        try:
            dataset = TableDataset(folder, record)
        except ArtifactError as error:
            frame.notices.append((str(error), []))
            return self.render("jobs", frame=frame, entries=None)
        frame.tabs[0] = replace(frame.tabs[0], note=f"{dataset.num_prompts:,}")
        return self._prompts(frame, dataset)

    def _prompts(self, frame: Frame, dataset: Dataset) -> str:
        address = frame.address
        is_full = bool(address.prompt or address.full)
        backward = address.before is not None and not address.prompt
        start = address.before or address.at or (dataset.position_of(address.n) if address.n else FIRST)
        limit = 1 if is_full else address.limit
        if address.prompt:
            page = self._one_prompt(dataset, address)
        else:
            page = read_page(self.engine, dataset, address.selection, start, limit, backward, address.batch)
        if is_full and page.groups and (version := dataset.baseline_with(page.groups[0].prompt_id)):
            there = Address(address.path, version=version)
            frame.relatives = [Link(f"version {version}", there, has_prompt=True)]
        # With the first prompts, filters and sources are offered also where nothing matches.
        first = read_groups(dataset, [Position(0, row) for row in range(8)], [])
        is_graded = _is_graded([*first, *page.groups], dataset.right_reward)
        sources = {group.source for group in (*first, *page.groups)} - {""}
        sources |= {address.source, *(dataset.further_sources() if sources else ())}
        return self.render(
            "prompts",
            frame=frame,
            dataset=dataset,
            page=page,
            is_full=is_full,
            backward=backward,
            right=dataset.right_reward - TOLERANCE if is_graded else None,
            filters={
                key: each
                for key, each in FILTERS.items()
                if key in address.show or each.applies(dataset, is_graded)
            },
            sources=sorted(sources - {""}),
            **_links(address, dataset, page, start, limit, backward),
        )

    def _one_prompt(self, dataset: Dataset, address: Address) -> Page:
        """Look where the link expects the prompt, and else search for it. `before` is the cursor of that search."""
        page = Page()
        if address.at is not None:
            found = read_groups(dataset, [address.at], page.problems)
            page.groups = [each for each in found if each.prompt_id == address.prompt]
        if page.groups:
            return page
        selection = Selection(prompt_id=address.prompt)
        return read_page(self.engine, dataset, selection, address.before or FIRST, 1, batch=address.batch)

    @cached_property
    def _templates(self) -> Environment:
        environment = Environment(
            loader=FileSystemLoader(Path(__file__).with_name("templates")),
            autoescape=True,
            undefined=StrictUndefined,
            trim_blocks=True,
            lstrip_blocks=True,
        )
        environment.filters |= {
            "reward": words.reward,
            "number": words.number,
            "percent": words.percent,
            "duration": words.duration,
            "marked": text.marked,
            "formatted": text.formatted,
            "excerpt": text.excerpt,
        }
        environment.globals |= {
            "count": words.count,
            "preview": text.preview,
            "contains": text.contains,
            "scopes": SCOPES,
            "page_size": PAGE_SIZE,
        }
        return environment


def _rounds(address: Address, directory: Place, prompts: StoredStage) -> list[Link]:
    """The rounds of a round's job. Not every round has every tab, and most have training prompts of their own."""
    links, result = [], jobs.result_of(directory.parent)
    for name in jobs.rounds_in(directory.parent):
        same = read_stages(directory.parent / name, prompts.name).get(prompts.name)
        there = Address((*address.path[:-1], name), address.tab if same else "")
        has_prompt = same is not None and same.identity == prompts.identity
        links.append(
            Link(name, there, name == directory.name, "result" if name == result else "", has_prompt)
        )
    return links


def _status(directory: Place) -> tuple[list[StageStatus], list[str]]:
    """The begun stages and the lost nodes. `read_status` may import the job's plug-ins, which viewing must not."""
    owner = owner_of(directory)
    return begun_stages(directory, owner), lost_node_notes(directory, owner)


def _is_graded(groups: list[Group], right_reward: float) -> bool:
    """Whether rewards mean right and wrong. Only the reward's own code could say so, and it is not imported."""
    scored = [each for group in groups for side in group.sides for each in side.responses]
    rewards = [(each.reward, each.reason) for each in scored if each.reward is not None]
    if right_reward != RIGHT_REWARD or not rewards:
        return right_reward != RIGHT_REWARD
    binary = fmean(min(abs(reward), abs(reward - RIGHT_REWARD)) <= TOLERANCE for reward, _ in rewards)
    if any(each.criteria for each in scored):
        return binary == 1
    # A verifier gives a reason for every response that is not right.
    is_explained = all(reason for reward, reason in rewards if reward < RIGHT_REWARD - TOLERANCE)
    # Zeros alone say nothing: a sentiment score is 0 for every neutral text.
    is_ever_right = any(abs(reward - RIGHT_REWARD) <= TOLERANCE for reward, _ in rewards)
    return all(reward <= RIGHT_REWARD + TOLERANCE for reward, _ in rewards) and (
        is_explained or binary == 1 or (binary >= 0.5 and is_ever_right)
    )


def _links(
    address: Address, dataset: Dataset, page: Page, start: Position, limit: int, backward: bool
) -> dict[str, Any]:
    """The previous and the next page, and the request that goes on with an unfinished search."""
    full = int(bool(address.prompt or address.full))
    earlier, later = (page.cursor, start) if backward else (start, page.cursor)
    if full and page.groups:
        earlier = page.groups[0].position
        later = Position(earlier.shard, earlier.row + 1)
        if address.selection.is_everything and page.groups[0].number == dataset.num_prompts:
            later = None
    more, progress = None, 1.0
    if page.cursor is not None and len(page.groups) < limit:
        searched = page.cursor.shard / dataset.num_shards
        progress = 1 - searched if backward else searched
        cursor = {"before" if backward or address.prompt else "at": page.cursor}
        more = address.to(**cursor, prompt=address.prompt, full=address.full, batch=page.batch)
    return {
        "previous": address.to(before=earlier, full=full) if earlier not in (None, FIRST) else None,
        "next": address.to(at=later, full=full) if later is not None else None,
        "more": more,
        "missing": limit - len(page.groups),
        "progress": progress,
    }
