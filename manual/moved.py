"""Reads moved.toml, which says where the pages and sections of earlier manuals are now.

An address is a path below docs/, with or without an anchor, such as `handlers.md#results`.
"""

import tomllib
from collections.abc import Mapping
from pathlib import Path
from typing import Final

_MAP: Final = tomllib.loads(Path(__file__).with_suffix(".toml").read_text(encoding="utf-8"))

Moves = Mapping[str, Mapping[str, str]]

#: The removed pages that keep a file in docs/, because a release prints their path.
POINTERS: Final[tuple[str, ...]] = tuple(_MAP.pop("pointers"))
#: The new address, by old page and old anchor. The empty anchor stands for a page that was removed.
MOVED: Final[Moves] = _MAP


def current(address: str) -> str:
    """Return the new address of *address*, or *address* itself if it has not moved."""
    page, _, anchor = address.partition("#")
    return MOVED.get(page, {}).get(anchor, address)


def pointer(page: str) -> str:
    """Return the text of the file that stands in for the removed *page*.

    A page that was split has no single successor, and leads to the index. Its file keeps the anchor of each section.
    """
    address = current(page)
    if address.startswith("index.md"):
        sections = [f'* <a id="{anchor}"></a>[{new}]({new})' for anchor, new in MOVED[page].items() if anchor]
        lines = [f"This page was split into [several pages]({address}). Its sections have moved to:", "", *sections]
    else:
        lines = [f"This page has moved to [{address}]({address})."]
    return "\n".join(["<!-- `make docs` writes this file. -->", *lines, ""])
