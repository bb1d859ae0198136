"""Turns GitHub's Markdown into that of the generator, so that both show the same page.

The generator wants four spaces for each level of a list and an empty line before a list. It gives other anchors to
some headings, and takes nothing but options behind the language of a code block.
"""

import re
from typing import Final

from markdown_it import MarkdownIt
from markdown_it.token import Token

from manual.pages import FENCE, Block, anchors

GITHUB: Final = MarkdownIt("commonmark").enable("table")
"""Reads Markdown as GitHub does."""

_MARKER: Final = re.compile(r" *(?:[*+-]|\d+\.) +")
_TERMINALS: Final = {"first": "first terminal", "second": "second terminal"}


def converted(text: str) -> str:
    """*text* for the generator."""
    lines = text.split("\n")
    tokens = [token for token in GITHUB.parse(text) if token.map]
    headings = [token for token in tokens if token.type == "heading_open"]
    for token, name in zip(headings, anchors(text), strict=True):
        lines[_lines(token)[0]] += " {#" + name.replace("__", r"\_\_") + "}"
    _indent_lists(lines, tokens)
    for token in tokens:
        first = _lines(token)[0]
        if token.type == "tr_open":  # in code, the generator would show the backslash before a bar
            lines[first] = re.sub(r"`[^`]*`", lambda code: code[0].replace(r"\|", "|"), lines[first])
        starts_list = token.type.endswith("list_open") and token.level == 0
        if (starts_list or token.type in ("fence", "table_open")) and first and lines[first - 1].strip():
            lines[first] = "\n" + lines[first]
    return FENCE.sub(_fence, "\n".join(lines))


def _lines(token: Token) -> range:
    assert token.map
    return range(*token.map)


def _indent_lists(lines: list[str], tokens: list[Token]) -> None:
    """Move the content of each item to four spaces right of its marker. Outer items come first."""
    for token in tokens:
        if token.type == "list_item_open" and (marker := _MARKER.match(lines[_lines(token)[0]])):
            missing = 4 - len(marker[0].lstrip())
            for number in _lines(token)[1:]:
                if lines[number].startswith(" "):
                    lines[number] = " " * missing + lines[number]


def _fence(fence: re.Match[str]) -> str:
    block = Block.of(fence)
    options = [f".{block.language or 'text'}", *([".fragment"] if block.is_fragment else [])]
    if title := block.file or next((_TERMINALS[word] for word in block.words if word in _TERMINALS), None):
        options.append(f'title="{title}{" shows" if block.language == "text" and not block.file else ""}"')
    start = fence["indent"] + fence["marks"]
    return f"{start}{{ {' '.join(options)} }}\n{fence['code']}{start}"
