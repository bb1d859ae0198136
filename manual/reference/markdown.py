"""Turns the plain text of docstrings, help texts and SQL comments into Markdown."""

import posixpath
import re
import textwrap
from collections.abc import Iterable, Sequence
from typing import Final

#: A bold lead-in such as `**Errors.**`, a parameter such as `*name*`, or any other star.
_STARS: Final = re.compile(r"(?<!\S)(\*\*[A-Z][^*]*\.\*\*)|(?<![\w*])\*(\w+)\*(?![\w*])|\*")


def page(title: str, source: str, parts: Iterable[str]) -> str:
    """A whole page. *source* names what it is made from."""
    note = f"<!-- `make docs` writes this page from {source}. Do not edit it. -->"
    return "\n\n".join([f"# {title}", note, *filter(None, parts)]) + "\n"


def inline(text: str) -> str:
    """Return *text* as one line of Markdown. Markup other than bold lead-ins is escaped, and page names are linked."""
    pieces = re.split(r"(`[^`]*`)", " ".join(text.replace("``", "`").split()))
    return "".join(piece if piece.startswith("`") else _plain(piece) for piece in pieces)


def _plain(text: str) -> str:
    text = text.replace("<", "&lt;").replace("[", r"\[").replace("]", r"\]").replace("__", r"\_\_")
    text = _STARS.sub(lambda found: found[1] or (f"`{found[2]}`" if found[2] else r"\*"), text)
    return re.sub(r"\bdocs/((?:reference/)?[\w-]+\.md)(#[\w-]+)?", _link, text)


def _link(found: re.Match[str]) -> str:
    """A link from a page in docs/reference/ to the page that was *found*."""
    return f"[{found[1]}]({posixpath.relpath(found[1], 'reference')}{found[2] or ''})"


def code(language: str, text: str) -> str:
    """A code block."""
    lines = textwrap.dedent(text).strip("\n")
    return f"```{language}\n{lines}\n```"


def paragraphs(text: str, language: str) -> list[str]:
    """The paragraphs of *text*. An indented one is code in *language*, and one with `*` or `-` in front is a list."""
    made: list[str] = []
    for paragraph in re.split(r"\n{2,}", text.strip("\n")):
        if paragraph.startswith("  "):
            if made and made[-1].startswith("```"):
                made[-1] = made[-1].removesuffix("```") + "\n" + code("", paragraph).removeprefix("```\n")
            else:
                made.append(code(language, paragraph))
        elif paragraph:
            before, *items = re.split(r"^[*-] ", paragraph, flags=re.MULTILINE)
            made += filter(None, [inline(before), bullets(map(inline, items))])
    return made


def bullets(items: Iterable[str]) -> str:
    """A list."""
    return "\n".join(f"* {item}" for item in items)


def table(head: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    """A table, or nothing if there are no rows."""
    lines = ["| " + " | ".join(cell.replace("|", r"\|") for cell in row) + " |" for row in rows]
    return "\n".join(["| " + " | ".join(head) + " |", "|" + "---|" * len(head), *lines]) if lines else ""
