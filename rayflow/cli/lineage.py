"""The command `lineage`, in the panel "Inspect"."""

from __future__ import annotations

import json
from datetime import UTC, datetime
from typing import Annotated, Any

import typer

from rayflow.cli.options import AsJson, PlaceArgument, console

MAX_TEXT = 300


def lineage(
    folder: Annotated[
        Any,
        PlaceArgument(
            metavar="JOB_DIR",
            help="The directory of a run, or of a refresh for its table.",
            show_default=False,
        ),
    ],
    row: Annotated[
        str, typer.Argument(metavar="ID", help="PROMPT, PROMPT/3 for a candidate, 'PROMPT/3>5' for a pair.")
    ],
    version: Annotated[
        int | None,
        typer.Option(metavar="N", help="The version of a nightly table. Default: the released version."),
    ] = None,
    as_json: AsJson = False,
) -> None:
    """Show where a row came from: its policy, reward, seed and settings, with log-probabilities and rewards."""
    from rayflow.errors import ConfigError
    from rayflow.results.lineage import trace
    from rayflow.workflows.refresh.folder import RefreshFolder
    from rayflow.workflows.refresh.lineage import trace_row

    if RefreshFolder.is_one(folder):
        found = trace_row(folder, version, row)
    elif version is not None:
        raise ConfigError(f"--version: {folder} is not a nightly table, so it has no versions.")
    else:
        found = trace(folder, row)
    if as_json:
        typer.echo(json.dumps(found, indent=2, ensure_ascii=False))
        return
    whole = "/" not in row  # a prompt with all its responses, each of which would take ten lines
    sides = found.get("held_out") or {}
    short = {"candidates": {}, "held_out": {"verdicts": sides.get("verdicts", {})}}
    for line in lineage_lines(found | short if whole else found):
        typer.echo(line)
    if whole and (found["candidates"] or not sides):
        _print_candidates(found["candidates"], row)
    if whole and sides:
        _print_sides(sides, row)


def _print_candidates(candidates: dict[str, dict[str, Any]], prompt: str) -> None:
    """All candidates of a prompt, a line each."""
    _print_responses("candidate", candidates, accepted=True)
    console.print(
        f"accepted: the order of acceptance. To see one candidate in full: {prompt}/{next(iter(candidates), 0)}",
        markup=False,
        soft_wrap=True,
    )


def _print_sides(sides: dict[str, Any], prompt: str) -> None:
    """What both policies answered to a held-out prompt, a line each."""
    for side in ("policy", "baseline"):
        _print_responses(side, sides[side], accepted=False)
    console.print(
        f"Held out: these were not trained on. To see one response of each side in full: {prompt}/0",
        markup=False,
        soft_wrap=True,
    )


def _print_responses(heading: str, found: dict[str, dict[str, Any]], accepted: bool) -> None:
    from rich.table import Table
    from rich.text import Text

    from rayflow.core import formatting as words

    table = Table(box=None, pad_edge=False)
    for title in (heading, "reward", "tokens", *(("accepted",) if accepted else ()), "response"):
        # In a narrow terminal the text gives way, not the numbers.
        table.add_column(
            title, justify="left" if title == "response" else "right", no_wrap=title != "response"
        )
    for index, each in found.items():
        text = "".join(sign if sign.isprintable() else " " for sign in each.get("response", ""))
        if (ending := each.get("episode", {}).get("ending", "answer")) != "answer":
            text = f"({ending}) {text}"
        place = "" if each.get("accepted_as") is None else f"{each['accepted_as'] + 1}."
        reward, tokens = words.reward(each.get("reward")), str(each.get("num_tokens", ""))
        table.add_row(
            index,
            reward,
            tokens,
            *((place,) if accepted else ()),
            Text(text[:60], no_wrap=True, overflow="ellipsis"),
        )
    console.print()
    console.print(table)


def lineage_lines(found: dict[str, Any]) -> list[str]:
    """The result of `trace` or `trace_row`, as lines of text."""
    prompt = found["prompt"]
    text = prompt["prompt"] or "\n".join(f"{m['role']}: {m['content']}" for m in prompt["messages"] or ())
    lines = [f"{found['id']}  {_place(found)}", "", "prompt"]
    lines += _indented(text)
    pair = found["pair"]
    for index, candidate in found["candidates"].items():
        lines += ["", _title(int(index), pair), *_candidate_lines(candidate)]
    if pair:
        lines += ["", "pair"]
        lines += [f"  {key:<18}{_value(value)}" for key, value in pair.items() if value is not None]
    lines += _held_out(found.get("held_out") or {})
    for name, stage in found["stages"].items():
        lines += ["", f"{name}  {stage['fingerprint']}{_when(stage)}"]
        lines += [f"  {key:<30}{value}" for key, value in _leaves(stage["made_from"])]
        lines += [f"  {key:<30}{value}" for key, value in _leaves(stage.get("chosen"), "chosen")]
    return lines


def _held_out(sides: dict[str, Any]) -> list[str]:
    """The responses of both sides, and the verdicts on the prompt."""
    lines = []
    for side in ("policy", "baseline"):
        for index, response in sides.get(side, {}).items():
            lines += ["", f"{side}, response {index}", *_candidate_lines(response)]
    for name, numbers in sides.get("verdicts", {}).items():
        lines += ["", f"{name} of this prompt"]
        lines += [f"  {key:<18}{_value(value)}" for key, value in numbers.items()]
    return lines


def _place(found: dict[str, Any]) -> str:
    if "run" in found:
        return f"in run {found['run']['name']} (rayflow {found['run']['version']})"
    table = found["table"]
    return f"in version {table['version']} of table {table['name']}, computed by {table['attempt']}"


def _title(index: int, pair: dict[str, Any] | None) -> str:
    role = {pair["chosen"]: ", chosen", pair["rejected"]: ", rejected"}.get(index, "") if pair else ""
    return f"candidate {index}{role}"


def _candidate_lines(candidate: dict[str, Any]) -> list[str]:
    values = [
        f"  {key:<18}{_value(value)}"
        for key, value in candidate.items()
        if key not in ("response", "thoughts", "episode", "criteria", "rationale")
        and (value is not None or key == "accepted_as")
    ]
    for name, score in candidate.get("criteria", {}).items():
        values.append(f"  {'criterion':<18}{'missing' if score is None else _value(score)}  {_value(name)}")
    if candidate.get("rationale"):
        values += ["  rationale", *_indented(candidate["rationale"])]
    if "episode" in candidate:
        return _episode_lines(candidate["episode"]) + values
    thoughts = _indented(candidate["thoughts"]) if "thoughts" in candidate else []
    return thoughts + _indented(candidate.get("response", "")) + values


def _episode_lines(stored: dict[str, Any]) -> list[str]:
    from rayflow.environments.episode import SampledEpisode
    from rayflow.environments.transcript import ENDINGS, transcript

    episode = SampledEpisode(**stored)
    lines = [line for each in transcript(episode) for line in _indented(f"{each.kind}: {each.text}")]
    return [*lines, f"  {'ending':<18}{ENDINGS[episode.ending]}"]


def _indented(text: str) -> list[str]:
    """Text without the control signs that could steer a terminal, cut where it is long."""
    clean = "".join(sign if sign.isprintable() or sign == "\n" else "�" for sign in text)
    cut = (
        clean if len(clean) <= MAX_TEXT else f"{clean[:MAX_TEXT]} [{len(clean) - MAX_TEXT:,} more characters]"
    )
    return [f"  | {line}" for line in cut.splitlines() or [""]]


def _value(value: Any) -> str:
    if value is None:
        return "not accepted"
    if isinstance(value, list):
        return ", ".join(map(_value, value))
    if isinstance(value, float):
        return f"{value:.6g}"
    return "".join(
        sign if sign.isprintable() else " " for sign in str(value)
    )  # a server or the data may have written it


def _when(stage: dict[str, Any]) -> str:
    if stage["finished"] is None:
        return ""
    moment = datetime.fromtimestamp(stage["finished"], tz=UTC)
    return f"  shard {stage['shard']}, {moment:%Y-%m-%d %H:%M:%S} UTC"


def _leaves(value: Any, path: str = "") -> list[tuple[str, str]]:
    """One (dotted key, value) for each setting; what is empty says nothing."""
    if isinstance(value, dict):
        return [leaf for key, item in value.items() for leaf in _leaves(item, f"{path}.{key}".lstrip("."))]
    if isinstance(value, list):
        return [(path, ", ".join(map(str, value)))] if value else []
    return [] if value is None or value == "" else [(path, str(value))]
