"""A `repr` for digests and keys, which gives the same text on every version of Python.

Python's own escapes each character that its Unicode version does not know, such as a recent emoji. Releases up to 0.10
used it, on Pythons with Unicode 14 to 17.

Elsewhere: how printable.txt is made (scripts/printable.py).
"""

import re
import unicodedata
from collections.abc import Callable
from functools import cache, partial
from pathlib import Path
from typing import Final

type Repr = Callable[[object], str]

UNICODE_VERSION: Final = "17.0.0"
"""Changing this would change the digests and keys of stored workflows."""


def repr_in(version: str, value: object) -> str:
    """Return what `repr` returns for *value* on a Python with this *version* of Unicode, which is not a later one."""
    text = repr(value)
    return text if text.isascii() else _unknown_in()[version].sub(lambda found: ascii(found[0])[1:-1], text)


stable_repr: Final[Repr] = repr if unicodedata.unidata_version == UNICODE_VERSION else partial(repr_in, UNICODE_VERSION)


def earlier_reprs(text: str) -> list[Repr]:
    """Return the `repr` of each earlier Python that would have escaped a character of *text*."""
    if text.isascii():
        return []
    characters = "".join(filter(str.isprintable, set(text)))
    return [partial(repr_in, version) for version, unknown in _unknown_in().items() if unknown.search(characters)]


@cache
def _unknown_in() -> dict[str, re.Pattern[str]]:
    """For each version of Unicode, a pattern for the characters that are not printable in it."""
    patterns, ranges = {}, ""
    for line in Path(__file__).with_name("printable.txt").read_text(encoding="ascii").splitlines():
        version, added = line.split(maxsplit=1)
        ranges += re.sub(r"(\w+) ?", lambda point: f"\\U{point[1]:0>8}", added)
        patterns[version] = re.compile(f"[^{ranges}]")
    return patterns
