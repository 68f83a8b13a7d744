"""The Python code in a response: fenced or not, whole definitions or the body of the prompt's function.

Without a code fence, the prose before and after the code is removed. For function tests, `if __name__ == "__main__":`
is not run. For standard input, the last block that reads and prints is run.
"""

from __future__ import annotations

import ast
import re
import textwrap
import warnings
from collections.abc import Collection, Iterator, Sequence
from contextlib import suppress

MAX_BLOCKS, MAX_CUTS = 32, 8
DEFINITIONS = (ast.FunctionDef, ast.AsyncFunctionDef, ast.ClassDef)
IMPORTS = (ast.Import, ast.ImportFrom)
_FENCE = re.compile(
    r"(?:^[ \t]*+|(?<=[:.] )|(?<=:))(?P<mark>`{3,}+|~{3,}+)[ \t]*+(?P<language>[\w+#-]*+)[^\n`]*+\n"
    r"(?P<code>.*?)(?:^(?P=mark) |(?<![`~])(?P=mark)[`~]*+[ \t]*+$|\Z)",
    re.DOTALL | re.MULTILINE,
)
_TAGGED = re.compile(r"(?:<code>|\[PYTHON\]|\[BEGIN\])\n?(.*?)(?:</code>|\[/PYTHON\]|\[DONE\]|\Z)", re.DOTALL)
_CODE_LINE = re.compile(
    r"(?:(?:async )?def \w+ ?\(|class \w+ ?[(:]|import [\w.]+(?: as \w+)?[ \t]*(?:[,;#]|$)|from [\w.]+ import |@\w"
    r"|[\w.\[\], ]{1,80}?[-+*/]?=[^=]|[\w.]+\(|(?:for|while|if|elif|else|try|except|with)\b.*:|return\b)",
    re.MULTILINE,
)
_INLINE_DEFINITION = re.compile(r"^([^\n#'\"]{0,200}?(?::|```(?:python)?)) (?=def \w+\()", re.MULTILINE)
_PYTHON = ("", "python", "python3", "py", "py3")


class NoCodeError(ValueError):
    """The response holds no code."""


def parse(source: str) -> ast.Module:
    """`ast.parse` without warnings.

    Raises:
        SyntaxError: also for a source that is nested too deeply, or holds a null byte or half a surrogate pair.
    """
    try:
        with warnings.catch_warnings(action="ignore"):
            return ast.parse(source)
    except (ValueError, RecursionError, MemoryError) as error:
        raise SyntaxError(str(error)) from None


def defined_names(statements: Sequence[ast.stmt]) -> set[str]:
    """The names that top-level definitions and assignments bind."""
    names = {node.name for node in statements if isinstance(node, DEFINITIONS)}
    for node in statements:
        if isinstance(node, ast.Assign | ast.AnnAssign):
            targets = node.targets if isinstance(node, ast.Assign) else [node.target]
            names.update(target.id for target in targets if isinstance(target, ast.Name))
    return names


def fenced_blocks(text: str) -> list[str]:
    """The fenced blocks that are Python or name no language. The last fence may be unclosed."""
    found = (match["code"] for match in _FENCE.finditer(text) if match["language"].lower() in _PYTHON)
    return [block for block in found if block.strip()]


def extract_module(response: str, names: Collection[str], stub: str = "") -> str:
    """The source that is to define `names`.

    The last block that defines one of the names wins. The imports and definitions of the other blocks come before it.

    Args:
        stub: the prompt's code, if it ends with a function that has no body.

    Raises:
        NoCodeError, SyntaxError.
    """
    blocks = _blocks(response)
    wanted = re.compile(
        rf"^[ \t]*(?:async def|def|class) +(?:{'|'.join(map(re.escape, names))})\b", re.MULTILINE
    )
    parsed: list[tuple[str, ast.Module]] = []
    error: SyntaxError | None = None
    chosen: int | None = None
    for block, is_fenced in blocks:
        try:
            source, tree = _parsed_block(block, is_fenced)
        except NoCodeError:
            continue
        except SyntaxError as found:
            error = found
            chosen = None if wanted.search(block) else chosen  # a broken final version is not made up for
            continue
        if not any(isinstance(node, ast.Return) for node in tree.body):
            chosen = len(parsed) if defined_names(tree.body) & set(names) else chosen
            parsed.append((source, tree))
    if chosen is not None:
        others = [node for _, tree in parsed[:chosen] + parsed[chosen + 1 :] for node in tree.body]
        return "\n".join([*_helpers(others, parsed[chosen][1]), parsed[chosen][0]])
    if stub and (completed := _completed(response, [block for block, _ in blocks], stub)):
        return completed
    if error is not None:
        raise error
    if not parsed:
        raise NoCodeError
    return parsed[-1][0]


def extract_script(response: str) -> str:
    """The source of a program that reads standard input: the last block that prints, or else the last block.

    Raises:
        NoCodeError, SyntaxError.
    """
    blocks = [(block, is_fenced) for block, is_fenced in _blocks(response) if _looks_like_code(block)]
    if not blocks:
        raise NoCodeError
    printing = [each for each in blocks if re.search(r"\bprint\b|stdout|\.write\(", each[0])]
    reading = [each for each in printing if re.search(r"\binput\b|stdin|open\(0", each[0])]
    return _parsed_block(*(reading or printing or blocks)[-1])[0]


def _blocks(response: str) -> list[tuple[str, bool]]:
    """The candidate texts, each with whether it was marked as code."""
    text = response.replace("\r\n", "\n").rpartition("</think>")[2]
    text = _INLINE_DEFINITION.sub(r"\1\n", text)  # "Answer: def f():"
    with suppress(SyntaxError):  # a fence may stand inside a string of unfenced code
        if "```" in text and any(isinstance(node, DEFINITIONS) for node in parse(text).body):
            return [(text, False)]
    marked = fenced_blocks(text) or _TAGGED.findall(text)
    blocks = [(block, True) for block in marked[-MAX_BLOCKS:]]
    before, fence, _ = text.partition("```")
    if not blocks or (fence and text.count("```") == 1):  # the prompt may have opened the fence
        blocks.insert(0, (before, False))
    return blocks


def _looks_like_code(text: str) -> bool:
    return any(_CODE_LINE.match(line.lstrip()) for line in text.splitlines())


def _parsed_block(block: str, is_fenced: bool) -> tuple[str, ast.Module]:
    """A block's source and syntax tree. Unfenced code loses the prose around it."""
    source = textwrap.dedent(block) if block.lstrip("\n")[:1] in (" ", "\t") else block
    if not _looks_like_code(source):
        raise NoCodeError
    try:
        return source, parse(source)
    except SyntaxError:
        if is_fenced:
            raise
    lines = source.lstrip(" ").splitlines(keepends=True)
    start = next((number for number, line in enumerate(lines) if _CODE_LINE.match(line)), 0)
    return _without_trailing_prose("".join(lines[start:]), 1)


def _without_trailing_prose(source: str, first_line: int, cut_code: bool = False) -> tuple[str, ast.Module]:
    """The source up to an unindented line after `first_line` that does not parse and is no code."""
    lines = source.split("\n")
    for _ in range(MAX_CUTS):
        try:
            return "\n".join(lines), parse("\n".join(lines))
        except SyntaxError as error:
            candidates = range(min(error.lineno or 0, len(lines)) - 1, first_line - 1, -1)
            cut = next((number for number in candidates if lines[number][:1].strip()), None)
            if cut is None or (_CODE_LINE.match(lines[cut]) and not cut_code):
                raise
            del lines[cut:]
    raise SyntaxError("invalid syntax")


def _helpers(statements: Sequence[ast.stmt], main: ast.Module) -> Iterator[str]:
    """The imports and definitions among `statements` that `main` needs, directly or through each other."""
    own, needed, chosen = defined_names(main.body), _used_names(main), set()
    while True:
        found = {
            number
            for number, node in enumerate(statements)
            if number not in chosen and _bound_names(node) & (needed - own)
        }
        if not found:
            break
        chosen |= found
        needed = needed.union(*(_used_names(statements[number]) for number in found))
    with suppress(RecursionError):
        yield from (ast.unparse(statements[number]) for number in sorted(chosen))


def _used_names(tree: ast.AST) -> set[str]:
    names = [node for node in ast.walk(tree) if isinstance(node, ast.Name)]
    local = {node.id for node in names if isinstance(node.ctx, ast.Store)}
    local.update(node.arg for node in ast.walk(tree) if isinstance(node, ast.arg))
    return {node.id for node in names} - local | {"*"}


def _bound_names(node: ast.stmt) -> set[str]:
    return imported_names(node) if isinstance(node, IMPORTS) else defined_names([node])


def imported_names(node: ast.Import | ast.ImportFrom) -> set[str]:
    """The names that an import binds; "*" for an import of all names."""
    return {alias.asname or alias.name.partition(".")[0] for alias in node.names}


def _completed(response: str, blocks: Sequence[str], stub: str) -> str | None:
    """The stub with a body from the response, which may have lost the indentation of its first line or of all."""
    head = stub.rstrip() + "\n"
    num_lines = head.count("\n")
    last = head.splitlines()[-1]
    indent = last[: len(last) - len(last.lstrip())] or "    "
    for block in (*reversed(blocks), response.partition("```")[0]):
        body = block.strip("\n")
        shifted = textwrap.indent(textwrap.dedent(body), indent)
        for variant in (body, shifted, indent + body.lstrip()):
            with suppress(SyntaxError):
                source, tree = _without_trailing_prose(head + variant, num_lines + 1, cut_code=True)
                function = [node for node in tree.body if node.lineno <= num_lines][-1]
                added = [node for node in ast.walk(function) if isinstance(node, ast.stmt)]
                if _looks_like_code(variant) and any(node.lineno > num_lines for node in added):
                    return source
    return None
