"""`rayflow lineage`: which policy, reward, seed and settings made a row, out of what the stages stored.

Nothing is taken from the configuration: every stage's own record (`stage.json`) says what made it. Of a
held-out prompt it is what both policies answered, and the verdicts.
"""

from __future__ import annotations

import math
import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np

from rayflow.core.rows import num_sampled
from rayflow.environments.episode import read_episode
from rayflow.errors import ArtifactError, DataError
from rayflow.pipeline.plan import stored_stages
from rayflow.pipeline.stages.role import Role
from rayflow.pipeline.stored_roles import read_roles
from rayflow.pipeline.verdict.record import read_verdict
from rayflow.results.result import result_run
from rayflow.results.stored_config import no_job
from rayflow.rounds.history import round_folders
from rayflow.storage.artifact import Artifact, fingerprint
from rayflow.storage.files import read_json
from rayflow.storage.paths import Place

_ID = re.compile(r"(?P<prompt>[^/]+)(/(?P<chosen>\d+)(>(?P<rejected>\d+))?)?")
_BY_CANDIDATE = (
    "responses",
    "origins",
    "origin_models",
    "logprobs",
    "finish_reasons",
    "rewards",
    "variances",
    "scores",
)
"""Columns with one value for each candidate, as the stages name them."""

Columns = Mapping[str, Any]


@dataclass(frozen=True)
class PairPath:
    """An id as a path: a prompt, one of its candidates, or a pair of them.

    Attributes:
        prompt: the prompt's id.
        candidates: none, one, or (chosen, rejected).
    """

    prompt: str
    candidates: tuple[int, ...]

    @classmethod
    def parse(cls, text: str) -> PairPath:
        """From "p17", "p17/3" or "p17/3>5".

        Raises:
            DataError: another form.
        """
        match = _ID.fullmatch(text)
        if match is None:
            raise DataError(
                f"'{text}' is not an id. Ids are paths: PROMPT, PROMPT/3 or PROMPT/3>5 (in quotes, for >)."
            )
        given = (match["chosen"], match["rejected"])
        return cls(match["prompt"], tuple(int(each) for each in given if each is not None))


def trace(folder: Place, text: str) -> dict[str, Any]:
    """Everything that a run knows of a row.

    Args:
        folder: the run's folder.
        text: an id: PROMPT, PROMPT/3 or PROMPT/3>5.

    Returns:
        JSON values: `id`, `run`, `prompt`; `stages`, by name what made each one (its record, fingerprint, shard and
        the time of that shard's commit); `candidates`, by index; `pair`, where the id names one; `held_out`, of a
        prompt that an evaluation asked, both sides' responses (see `held_out`), else null.

    Raises:
        ArtifactError: not a run's folder.
        DataError: no such prompt, candidate or pair.
    """
    path = PairPath.parse(text)
    # Of a job of rounds: the result if it has the prompt, or else the latest round that has.
    runs = [result_run(folder), *reversed(round_folders(folder))]
    folder = next((run for run in runs[:-1] if stored_stages(run) and _rows(run, path.prompt)[0]), runs[-1])
    stages = _stages(folder)
    roles = read_roles(folder, (stage.name for stage in stages))
    rows, records = _rows(folder, path.prompt)
    if not rows:
        raise DataError(
            f"{folder} has no prompt '{path.prompt}'. `rayflow export` writes the ids of all pairs."
        )
    own = {name: row for name, row in rows.items() if not roles[name].is_held_out}
    # Indices count the candidates of all sources, which the stage "sample" holds.
    merged = (row for name, row in own.items() if roles[name].task != "source")
    columns = {key: value for row in merged for key, value in row.items()}
    asked = {name: row for name, row in rows.items() if name not in own}
    learned = "responses" in columns
    # Of a prompt that was learned from, an index is that of a candidate.
    sides = (
        None
        if learned and path.candidates
        else held_out(asked, roles, path.prompt, path.candidates, _candidate)
    )
    trained = next((a for a in stages if roles[a.name].task == "train" and a.identity), None)
    validation = next((a for a in stages if roles[a.name] == Role("read", "validation") and a.identity), None)
    # Only prompts that were set aside have an input stage, and training skips only those.
    set_aside = validation and validation.identity.get("inputs") and _find(validation, path.prompt)
    if set_aside:
        records[validation.name] = _record(validation, set_aside[0])
    elif trained is not None and own:
        records["train"] = _record(trained, None)
        if (verdict := read_verdict(folder)) and verdict.candidates:
            records["train"]["chosen"] = {"learning_rate": verdict.learning_rate, "scale": verdict.scale}
    told = columns or next((row for name, row in asked.items() if roles[name].task == "read"), {})
    return {
        "id": text,
        "run": read_json(folder / "run.json"),
        "prompt": {key: told.get(key) for key in ("prompt_id", "prompt", "messages", "target")},
        "seed": columns.get("seed"),
        "candidates": {} if sides and not learned else candidates_of(columns, path),
        "pair": pair_of(columns, path) if len(path.candidates) == 2 else None,
        "held_out": sides,
        "stages": records,
    }


def _rows(folder: Place, prompt: str) -> tuple[dict[str, Any], dict[str, Any]]:
    """A prompt's row in each stage that has one, and that stage's record."""
    rows, records = {}, {}
    stages = _stages(folder)
    roles = read_roles(folder, (stage.name for stage in stages))
    for artifact in stages:
        if roles[artifact.name].purpose == "validation":
            continue
        found = _find(artifact, prompt)
        if found is not None:
            shard, rows[artifact.name] = found
            records[artifact.name] = _record(artifact, shard)
    return rows, records


def _stages(folder: Place) -> list[Artifact]:
    """The stored stages, in order; of two of a name, as a changed plan leaves them, the one that was begun last."""
    found = [Artifact(each) for each in sorted(folders[-1] for folders in stored_stages(folder).values())]
    if not (folder / "run.json").exists():
        raise no_job(folder)
    if not found:
        raise ArtifactError(f"Nothing is stored in {folder} yet.")
    return found


def _find(artifact: Artifact, prompt: str) -> tuple[int, dict[str, Any]] | None:
    """A prompt's shard and row in a stage; only the column of ids is read until it is found."""
    for index in sorted(artifact.shards.committed()):
        ids = artifact.shards.read(index, ("prompt_id",))
        if "prompt_id" not in ids.column_names:
            return None
        names = ids.column("prompt_id").to_pylist()
        if prompt in names:
            return index, artifact.shards.read(index).slice(names.index(prompt), 1).to_pylist()[0]
    return None


def _record(artifact: Artifact, shard: int | None) -> dict[str, Any]:
    identity = artifact.identity or {}
    return {
        "made_from": identity,
        "fingerprint": fingerprint(identity),
        "committed": artifact.committed,
        "shard": shard,
        "finished": None if shard is None else artifact.shards.marker(shard).finished,
    }


def candidates_of(columns: dict[str, Any], path: PairPath) -> dict[str, dict[str, Any]]:
    """What is stored of the candidates that the id names; of all of them for a prompt."""
    total = len(columns.get("responses") or ())
    for index in path.candidates:
        if index >= total:
            raise DataError(f"Prompt {path.prompt} has candidates 0 to {total - 1}, not {index}.")
    return {str(index): _candidate(columns, index) for index in path.candidates or range(total)}


def _candidate(columns: dict[str, Any], index: int) -> dict[str, Any]:
    known = {name: columns[name][index] for name in _BY_CANDIDATE if len(columns.get(name) or ()) > index}
    found: dict[str, Any] = {name.removesuffix("s"): _finite(value) for name, value in known.items()}
    if thoughts := (columns.get("thoughts") or {index: ""})[index]:
        found["thoughts"] = thoughts
    if columns.get("episodes"):
        found["episode"] = vars(read_episode(columns["episodes"][index]))
        found["episode"]["reward"] = _finite(found["episode"]["reward"])
    if columns.get("token_ids"):
        found["num_tokens"] = num_sampled(np.asarray(columns["token_ids"][index]))
    elif columns.get("num_tokens"):
        found["num_tokens"] = columns["num_tokens"][index]
    if columns.get("component_rewards"):
        found["component_rewards"] = [part[index] for part in columns["component_rewards"]]
    if columns.get("criteria"):
        scores = zip(columns["criteria"], columns["criterion_scores"], strict=True)
        found["criteria"] = {name: _finite(each[index]) for name, each in scores if len(each) > index}
    if len(columns.get("rationales") or ()) > index:
        found["rationale"] = columns["rationales"][index]
    accepted = list(columns.get("accepted") or ())
    found["accepted_as"] = accepted.index(index) if index in accepted else None
    if found["accepted_as"] is not None:
        for name, short in (("ref_logprobs", "ref_logprob"), ("sampler_differences", "sampler_difference")):
            if columns.get(name):
                found[short] = _finite(columns[name][found["accepted_as"]])
    return found


def pair_of(columns: dict[str, Any], path: PairPath) -> dict[str, Any]:
    """What is stored of the pair that the id names."""
    pairs = [tuple(pair) for pair in columns.get("pairs") or ()]
    if path.candidates not in pairs:
        have = ", ".join(f"{a}>{b}" for a, b in pairs) or "none"
        raise DataError(
            f"Prompt {path.prompt} has no pair {'>'.join(map(str, path.candidates))}. Its pairs: {have}."
        )
    place = pairs.index(path.candidates)
    chosen, rejected = path.candidates
    margins = columns.get("margins")
    return {
        "chosen": chosen,
        "rejected": rejected,
        "place": place,
        "label_source": columns.get("label_source", "data"),
        "margin": _finite(margins[place]) if margins else None,
        "acceptance_rate": columns.get("acceptance_rate"),
        "num_rounds": columns.get("num_rounds"),
    }


def _finite(value: Any) -> Any:
    """JSON has no NaN: a number that is not known is null."""
    return None if isinstance(value, float) and not math.isfinite(value) else value


def held_out(
    rows: Mapping[str, Columns],
    roles: Mapping[str, Role],
    prompt: str,
    indices: Sequence[int],
    describe: Callable[[Columns, int], dict[str, Any]],
) -> dict[str, Any] | None:
    """What is stored of a prompt's evaluation.

    Args:
        rows: the prompt's row in each stage of an evaluation, by the stage's name.
        roles: of those stages.
        prompt: its id.
        indices: the responses to tell of; all of them if empty.
        describe: what to tell of one response of a side, from the side's columns.

    Returns:
        None if no side has answered; else `policy` and `baseline`, each the responses by index, and `verdicts`, by
        the stage that came to each one, its numbers for this prompt.

    Raises:
        DataError: more than one response is named, or one that neither side has.
    """
    sides = {side: _columns(rows, roles, side) for side in ("policy", "baseline")}
    totals = {side: len(columns.get("responses") or ()) for side, columns in sides.items()}
    if not any(totals.values()):
        return None
    if len(indices) > 1:
        raise DataError(f"Prompt {prompt} is held out, so it has no pairs. Give {prompt}, or {prompt}/0.")
    if indices and indices[0] >= max(totals.values()):
        have = " and ".join(f"{total} of the {side}" for side, total in totals.items())
        raise DataError(
            f"Prompt {prompt} is held out, with responses {have}, counted from 0; not {indices[0]}."
        )
    told = {
        side: {
            str(i): _of(describe(columns, i)) for i in (indices or range(totals[side])) if i < totals[side]
        }
        for side, columns in sides.items()
    }
    return {**told, "verdicts": _verdicts(rows, roles)}


def _columns(rows: Mapping[str, Columns], roles: Mapping[str, Role], side: str) -> dict[str, Any]:
    """A side's columns over all its stages; of several rewards the first one is `rewards`, as in the report."""
    columns: dict[str, Any] = {}
    for stage, row in rows.items():
        role = roles[stage]
        if role.purpose == "evaluation" and role.side == side:
            columns = {**row, **columns} if role.task == "score" else {**columns, **row}
        elif f"{side}_rewards" in row:  # a pairwise reward judges both sides at once
            columns.setdefault("rewards", row[f"{side}_rewards"])
    return columns


def _of(candidate: dict[str, Any]) -> dict[str, Any]:
    """Without its place in a selection: there was none."""
    return {key: value for key, value in candidate.items() if key != "accepted_as"}


def _verdicts(rows: Mapping[str, Columns], roles: Mapping[str, Role]) -> dict[str, dict[str, float]]:
    verdicts = {name: row for name, row in rows.items() if roles[name] == Role("result", "evaluation")}
    return {
        name: {key: value for key, value in row.items() if isinstance(value, float)}
        for name, row in verdicts.items()
    }
