"""Reads moved.toml, which says where the pages and sections of earlier manuals are now.

An address is a path below docs/, with or without an anchor, such as `handlers.md#results`.
"""

import tomllib
from collections.abc import Mapping
from pathlib import Path
from typing import Final

_MAP: Final = tomllib.loads(Path(__file__).with_suffix(".toml").read_text(encoding="utf-8"))

Moves = Mapping[str, Mapping[str, str]]

#: The new path of each page that was renamed.
RENAMED: Final[Mapping[str, str]] = _MAP.pop("renamed")
#: The new address, by old page and old anchor. The empty anchor stands for a page that was removed.
MOVED: Final[Moves] = _MAP


def current(address: str) -> str:
    """Return the new address of *address*, or *address* itself if it has not moved."""
    page, mark, anchor = address.partition("#")
    return MOVED.get(page, {}).get(anchor, f"{RENAMED.get(page, page)}{mark}{anchor}")
