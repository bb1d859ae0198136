"""Reads docs/index.md, the one list of all pages, and makes the navigation and `llms.txt` from it."""

import json
import re
from collections.abc import Mapping, Sequence
from itertools import groupby
from typing import NamedTuple

from manual.pages import prose
from manual.site.links import Folder


class Entry(NamedTuple):
    """A line of the list. *under* has the headings above it, and *page* is the page's name in the site."""

    under: tuple[str, ...]
    title: str
    page: str


def read(folder: Folder) -> list[Entry]:
    """The entries in their order. The list itself is the last one of its first section."""
    entries: list[Entry] = []
    under: tuple[str, ...] = ()
    for line in folder.pages["pages.md"].splitlines():
        if heading := re.fullmatch(r"#(#+) (.*)", line):
            under = (*under[: len(heading[1]) - 1], heading[2])
        elif link := re.match(r"\* \[(.*?)\]\((.*?)\)", line):
            entries.append(Entry(under, link[1], link[2]))
    first = entries[0].under
    entries.insert(sum(entry.under == first for entry in entries), Entry(first, "All pages", "pages.md"))
    return entries


def navigation(entries: Sequence[Entry], depth: int = 0) -> str:
    """The setting `nav` of the generator, as TOML."""
    items = []
    for heading, group in groupby(entries, lambda entry: entry.under[depth : depth + 1]):
        if heading:
            items.append(f"{{ {json.dumps(heading[0])} = {navigation(list(group), depth + 1)} }}")
        else:
            items += [f"{{ {json.dumps(entry.title)} = {json.dumps(entry.page)} }}" for entry in group]
    return f"[{', '.join(items)}]"


def for_models(entries: Sequence[Entry], pages: Mapping[str, str]) -> dict[str, str]:
    """The texts of llms.txt, which leads to the Markdown of each page, and of llms-full.txt, which has all of it."""
    listed = [entry for entry in entries if entry.page != "pages.md"]
    title = pages["index.md"].partition("\n")[0]
    lines = [title, "", f"> {_first_paragraph(pages['index.md'])}", "", "[llms-full.txt](llms-full.txt) has all pages."]
    for section, group in groupby(listed, lambda entry: entry.under[0]):
        lines += ["", f"## {section}", ""]
        for entry in group:
            summary = re.split(r"(?<=[.:]) ", _first_paragraph(pages[entry.page]))[0].removesuffix(":")
            lines.append(f"- [{entry.title}]({entry.page})" + (f": {summary}" if summary else ""))
    whole = "\n".join(f"<!-- {entry.page} -->\n{pages[entry.page]}" for entry in listed)
    return {"llms.txt": "\n".join(lines) + "\n", "llms-full.txt": whole}


def _first_paragraph(page: str) -> str:
    """The first prose of a page, in one line and without links. Empty if a heading comes before it."""
    before_sections = re.split(r"(?m)^## ", prose(page))[0]
    found = next((one for one in re.split(r"\n{2,}", before_sections) if re.match(r"[\w`\[]", one)), "")
    return re.sub(r"\[([^]]*)\]\([^)]*\)", r"\1", " ".join(found.split()))
