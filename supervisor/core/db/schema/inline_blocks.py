"""Named blocks of SQL that are pasted into functions before these are installed.

A block lets the core use a feature without naming it, and without the cost of a PL/pgSQL call. It is defined like a
statement of db/queries: two empty lines, a header that begins with its name, and then its text.

    -- erase(ids): delete the results of these jobs.              in core/features/results/sql/inline.sql
    delete from {schema}.result r where r.job_id = any ($ids);

    {results.erase(v_ids)}                                        in a function, or in another block

Pasting is textual. An argument replaces `$name` as it is written, and a block sees the variables of its function.

Elsewhere: which files have blocks (function_files.py); the core's seams (functions/seams.sql).
"""

import re
from collections.abc import Mapping
from typing import Final, NamedTuple

USE: Final = re.compile(r"\{([a-z_]+\.[a-z_]+)\((.*?)\)\}", re.DOTALL)
"""A use of a block, with its full name and its arguments."""

_DEFINITION: Final = re.compile(r"-- ([a-z_]+)\(([a-z_, ]*)\): .*\n(?:--.*\n)*((?s:.+))")
_BETWEEN_BLOCKS: Final = re.compile(r"\n\n\n(?=-- [a-z_]+\()")
_PARAMETER: Final = re.compile(r"\$([a-z_]+)")
_STRING_OR_CHARACTER: Final = re.compile(r"'[^']*'|.", re.DOTALL)


class InlineBlock(NamedTuple):
    """The names of a block's parameters, and its text without the header."""

    parameters: list[str]
    text: str


def parse(owner: str, text: str) -> dict[str, InlineBlock]:
    """The blocks that the file *text* defines, by their full names: `owner.name`."""
    blocks = {}
    _file_header, *parts = _BETWEEN_BLOCKS.split(text.rstrip())
    for part in parts:
        match = _DEFINITION.fullmatch(part)
        if match is None or f"{owner}.{match[1]}" in blocks:
            raise RuntimeError(f"an inline block of {owner} is malformed or exists twice: {part.splitlines()[0]}")
        blocks[f"{owner}.{match[1]}"] = InlineBlock(_split(match[2]), match[3])
    return blocks


def expand(text: str, blocks: Mapping[str, InlineBlock]) -> str:
    """*text* with each use of a block replaced by that block, indented to the column of its use."""

    def paste(use: re.Match[str]) -> str:
        block, arguments = blocks[use[1]], _split(use[2])
        if len(arguments) != len(block.parameters):
            raise RuntimeError(f"{use[0]}: the block takes ({', '.join(block.parameters)})")
        values = dict(zip(block.parameters, arguments, strict=True))
        body = _PARAMETER.sub(lambda parameter: values[parameter[1]], block.text)
        column = use.start() - text.rfind("\n", 0, use.start()) - 1
        return expand(body, blocks).replace("\n", "\n" + " " * column)

    return USE.sub(paste, text)


def _split(arguments: str) -> list[str]:
    """Split *arguments* at the commas that are outside of brackets and quotes."""
    parts, depth = [""], 0
    for piece in _STRING_OR_CHARACTER.findall(arguments):
        depth += (piece in ("(", "[")) - (piece in (")", "]"))
        if piece == "," and depth == 0:
            parts.append("")
        else:
            parts[-1] += piece
    return [part.strip() for part in parts if part.strip()]
