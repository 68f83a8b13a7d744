"""The settings reference as a Markdown page: what `rayflow settings` prints, and REFERENCE.md holds.

Its last part is `files.md`, whose links are relative to REFERENCE.md.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path

from rayflow.config.reference.catalog import (
    DEFINITIONS,
    SHORT_BLOCKS,
    Block,
    Catalog,
    Schema,
    Setting,
    alternatives,
    kind_aliases,
)
from rayflow.config.yaml_reader import as_yaml
from rayflow.core.options import DEFAULT_KINDS
from rayflow.core.registry import shown_kind

REGENERATE = "rayflow settings > rayflow/docs/REFERENCE.md"

_INTRODUCTION = f"""\
<!-- Generated from the docstrings of the options classes, and from rayflow/config/reference/files.md.
     Edit those, then run: {REGENERATE} -->
# Settings reference

Every setting of every job and built-in plugin, and at the end the [files and exit codes](#files-and-exit-codes).
[Configuration](configure-a-project.md) explains files, `extends` and `--set`.
`rayflow settings WORD` searches this page, and `rayflow show FILE` prints the values that a job will use.

- A key is a dotted path, as `--set` takes it. `[]` stands for a list entry, and `NAME` for a name that you choose.
- A block that appears in several places is listed once, under its first path.
- A default such as `{{in_flight: 3}}` applies if the block is unset. If you set any key of the block, its other
  keys have the defaults of the block's own table.
- A plugin is chosen by its kind: `reward: math`, or `reward: {{kind: math, column: gold}}`.
  A custom plugin's kind is `module:Class`."""
_TYPES = {"integer": "int", "number": "float", "boolean": "bool"}
_LIMITS = {"exclusiveMinimum": ">", "minimum": "≥", "exclusiveMaximum": "<", "maximum": "≤"}
_LONGEST_DEFAULT = 60
_FILES = Path(__file__).with_name("files.md")


def reference_page() -> str:
    """The whole page."""
    return "\n\n".join(_Page(Catalog(with_cluster=True)).paragraphs()) + "\n"


def matching_settings(word: str) -> list[tuple[str, str, str]]:
    """The settings that mention a word, each as three strings: key, type and default, description."""
    page = _Page(Catalog(with_cluster=True))
    found = []
    for block in page.catalog.blocks.values():
        for setting in block.settings:
            where, key = page.titles[block.root], _key(block, setting)
            searched = [f"{path}.{name}" for path in block.paths for name in (setting.name, *setting.aliases)]
            if word.lower() in " ".join([*searched, where, setting.description]).replace("`", "").lower():
                kind = re.sub(r"\[([^]]*(?:\[][^]]*)*)]\(#[^)]*\)", r"\1", page.type_text(setting.type))
                default = "required" if setting.required else f"default {as_yaml(setting.default)}"
                plain = [text.replace("`", "") for text in (f"{key} ({where})", f"{kind}; {default}")]
                found.append((plain[0], plain[1], _sentence(setting.description)))
    return found


def matching_formats(word: str, in_text: bool) -> list[str]:
    """The sections on files and exit codes with a word in their title, or with `in_text` anywhere."""
    word, sections = word.lower(), _format_sections()
    found = [title for title in sections if word in title.lower()]
    if in_text and not found:
        found = [title for title, text in sections.items() if word in text.lower()]
    return [sections[title] for title in found]


def _format_sections() -> dict[str, str]:
    """Each section with its heading, by title."""
    _, *sections = re.split(r"^(?=### )", _FILES.read_text(encoding="utf-8"), flags=re.MULTILINE)
    return {text.partition("\n")[0].removeprefix("### "): text.strip() for text in sections}


def _names(family: str, kind: str) -> list[str]:
    return list(dict.fromkeys([shown_kind(kind), *kind_aliases(family, kind)]))


class _Page:
    def __init__(self, catalog: Catalog) -> None:
        self.catalog = catalog
        self.roots = {block.name: f"`rayflow {job.command}`" for job, block in catalog.jobs}
        if catalog.cluster is not None:
            self.roots[catalog.cluster.name] = "`rayflow cluster render`"
        self.titles = self.roots | {family: f"Kinds of {family}" for family in catalog.families}
        for family, kinds in catalog.families.items():
            self.titles |= {
                block.name: f"{family.capitalize()} `{shown_kind(kind)}`"
                for kind, block in kinds.blocks.items()
            }
        run = catalog.jobs[0][1].name
        for name, block in catalog.blocks.items():
            if name not in self.titles:
                where = "" if block.root == run else f" of {_lowered(self.titles[block.root])}"
                self.titles[name] = f"`{block.paths[0]}`{where}"
        self._first_listed: dict[tuple[type, str, str], str] = {}

    def paragraphs(self) -> Iterator[str]:
        yield _INTRODUCTION
        yield self._contents()
        for _, job in self.catalog.jobs:
            yield from self._sections(job, "##")
        for family, kinds in self.catalog.families.items():
            default = f" The default kind is `{DEFAULT_KINDS[family]}`." if family in DEFAULT_KINDS else ""
            yield f"## {self.titles[family]}"
            yield f"Chosen at {_code(kinds.paths)}.{default}"
            for kind, block in kinds.blocks.items():
                aliases = kind_aliases(family, kind)
                note = f"Also accepted as {_code(aliases)}." if aliases else ""
                note = note if shown_kind(kind) == kind else f"Stored settings and JSON call it `{kind}`."
                yield from self._sections(block, "###", note)
        if self.catalog.cluster is not None:
            yield from self._sections(self.catalog.cluster, "##", "These settings are given with `--set`.")
        yield _FILES.read_text(encoding="utf-8").strip()

    def _contents(self) -> str:
        rows = ["| section | contents |", "|---|---|"]
        for root in self.roots:
            inner = [self._link(each.name, f"`{each.paths[0]}`") for each in self._below(root)]
            rows.append(f"| {self._link(root)} | {', '.join(inner)} |")
        for family, kinds in self.catalog.families.items():
            inner = [
                self._link(block.name, " or ".join(f"`{name}`" for name in _names(family, kind)))
                for kind, block in kinds.blocks.items()
            ]
            rows.append(f"| {self._link(family)} | {', '.join(inner)} |")
        formats = ", ".join(f"[{title}](#{_anchor(title)})" for title in _format_sections())
        rows.append(f"| [Files and exit codes](#files-and-exit-codes) | {formats} |")
        return "\n".join(rows)

    def _below(self, root: str) -> list[Block]:
        """The blocks that first appear in a job or a kind; those that it inherits come last."""
        top = self.catalog.blocks[root]
        inherited = tuple(_key(top, setting) for setting in top.settings if setting.owner is not top.model)
        blocks = [block for block in self.catalog.blocks.values() if block.root == root != block.name]
        return sorted(blocks, key=lambda block: block.paths[0].startswith(inherited))

    def _sections(self, root: Block, level: str, note: str = "") -> Iterator[str]:
        yield from self._section(root, level, note)
        for block in self._below(root.name):
            yield from self._section(
                block, f"{level}#", f"Also at {_code(block.paths[1:])}." if block.paths[1:] else ""
            )

    def _section(self, block: Block, level: str, note: str) -> Iterator[str]:
        yield f"{level} {self.titles[block.name]}"
        is_unexplained = block.name in SHORT_BLOCKS and "short for" not in block.summary
        short_form = SHORT_BLOCKS[block.name][1] if is_unexplained else ""
        yield " ".join(text for text in (_escaped(_sentence(block.summary)), short_form, note) if text)
        rows: list[str] = []
        shared: dict[str, list[str]] = {}
        for setting in block.settings:
            first = self._first_listed.setdefault(
                (setting.owner, setting.name, setting.description), block.name
            )
            if first == block.name:
                rows.append(self._row(block, setting))
            else:
                shared.setdefault(first, []).append(setting.name)
        if rows:
            yield "\n".join(["| key | type | default | description |", "|---|---|---|---|", *rows])
        for first, names in shared.items():
            yield f"Shared with {self._link(first, _lowered(self.titles[first]))}: {_code(names)}."
        if not block.settings and "no settings" not in block.summary:
            yield "It has no settings."

    def _row(self, block: Block, setting: Setting) -> str:
        key = " or ".join(f"`{name}`" for name in (_key(block, setting), *setting.aliases))
        default, description = as_yaml(setting.default), _escaped(_sentence(setting.description))
        if setting.required:
            default = "required"
        elif len(default) > _LONGEST_DEFAULT:
            default, description = "see the description", f"{description} Default: `{default}`"
        else:
            default = f"`{default}`"
        cells = (key, self.type_text(setting.type), default, description)
        return "| " + " | ".join(cell.replace("|", "\\|") for cell in cells) + " |"

    def type_text(self, schema: Schema) -> str:
        """A type in words, with links to blocks."""
        options = alternatives(schema)
        if len(options) > 1:
            items = [each["items"] for each in options if each.get("items") in options]
            texts = [
                self.type_text(each).replace("list of", "one or a list of", each.get("items") in items)
                for each in sorted(options, key=lambda each: each.get("type") == "null")
                if each not in items
            ]
            return " or ".join(texts)
        if "$ref" in schema:
            name = schema["$ref"].removeprefix(DEFINITIONS)
            return self._link(name, name if name in self.catalog.families else "block")
        if "enum" in schema:
            return _code([as_yaml(each) for each in schema["enum"]])
        kind = schema.get("type", "any")
        if kind == "array":
            return f"list of {schema.get('maxItems', '')} {self.type_text(schema['items'])}".replace(
                "  ", " "
            )
        if kind == "object":
            values = schema["additionalProperties"]
            return f"map of {self.type_text(values)}" if values else "map"
        if isinstance(kind, list):
            return self.type_text({"type": kind[0]})
        limits = ", ".join(
            f"{sign}\u00a0{schema[key]:.12g}" for key, sign in _LIMITS.items() if key in schema
        )
        return f"{_TYPES.get(kind, kind)} {limits}".strip()

    def _link(self, name: str, text: str | None = None) -> str:
        return f"[{text or self.titles[name]}](#{_anchor(self.titles[name])})"


def _anchor(title: str) -> str:
    return re.sub(r"[^\w -]", "", title.lower()).replace(" ", "-")


def _key(block: Block, setting: Setting) -> str:
    return f"{block.paths[0]}.{setting.name}".lstrip(".")


def _code(names: list[str]) -> str:
    return ", ".join(f"`{name}`" for name in names)


def _lowered(title: str) -> str:
    return title[0].lower() + title[1:]


def _sentence(description: str) -> str:
    """With a capital letter, unless the first word is a name such as vLLM or top_k."""
    return (
        description[0].upper() + description[1:] if re.match(r"[a-z-]+[ ,.:;']", description) else description
    )


def _escaped(text: str) -> str:
    """Outside code spans, GitHub would read <think> as a tag, and pairs of * or $ as emphasis or math."""
    parts = re.split(r"(`[^`]*`)", text)
    return "".join(part if part.startswith("`") else re.sub(r"([<*$\\])", r"\\\1", part) for part in parts)
