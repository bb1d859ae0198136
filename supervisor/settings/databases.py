"""Reads a list of named addresses.

    eu=postgresql://db1/shop,us=postgresql://db2/shop    on one line: URLs, with commas or spaces between them
    eu=host=db1 dbname=shop                              on a line of its own: an address in either form
    {"eu": "postgresql://db1/shop"}                      JSON, or a dict of Python

Always true: no error quotes an address, or a text that may be a part of one.

Elsewhere: a single address (runtime/secrets.py); the ids of a name (runtime/id_ranges.py).
"""

from __future__ import annotations

import ast
import json
import re
from collections.abc import Iterator
from typing import Final

from supervisor.runtime import secrets
from supervisor.runtime.id_ranges import check_database_name, check_ranges
from supervisor.settings.quoting import plain

_NEXT: Final = re.compile(r"[\s,;]+(?=[^\s,;=:/@]+\s*=\s*[\"']?[A-Za-z][\w+]*://)")
_SCHEME: Final = re.compile(r"(?:postgres(?:ql)?(?:\+\w+)?)://", re.IGNORECASE)
_FORM: Final = "write eu=postgresql://db1/shop,us=postgresql://db2/shop"


def parse_databases(text: str) -> dict[str, str]:
    """The checked addresses in *text* by their names, in its order. Raises ValueError."""
    found: dict[str, str] = {}
    for number, (name, address) in enumerate(_entries(plain(text)), 1):
        if name in secrets.KEYWORDS and not re.search(r"=|://", address.split(" ")[0]):
            raise ValueError(f"entry {number} is a connection string without a name: {_FORM}")
        try:
            check_database_name(name)
        except ValueError as error:
            raise ValueError(f"entry {number} does not begin with a name; {error}: {_FORM}") from None
        if len(_SCHEME.findall(address)) > 1:
            raise ValueError(f"entry {number} has two connection strings, and each needs a name: {_FORM}")
        try:
            checked = secrets.parse(address).text
        except ValueError as error:
            raise ValueError(f"the connection string of entry {number} {error}") from None
        if name in found:
            raise ValueError(f"the database {name!r} is named twice")
        if other := next((other for other, known in found.items() if known == checked), None):
            raise ValueError(f"{other!r} and {name!r} have the same connection string: list each database once")
        found[name] = checked
    if not found:
        raise ValueError(f"names no database: {_FORM}")
    check_ranges(found)
    return found


def _entries(text: str) -> Iterator[tuple[str, str]]:
    if text.startswith("{"):
        yield from _of_object(text)
        return
    for line in map(plain, text.splitlines()):
        if line.startswith("#"):
            continue
        for entry in filter(None, _NEXT.split(line.removesuffix(","))):
            name, equals, address = entry.partition("=")
            yield name.strip() if equals else "", plain(address)


def _of_object(text: str) -> list[tuple[str, str]]:
    try:
        pairs = json.loads(text, object_pairs_hook=list)
    except ValueError:
        try:
            pairs = list(ast.literal_eval(text).items())
        except (ValueError, SyntaxError, AttributeError, TypeError):
            raise ValueError(f"is in braces but is not JSON; a shell may have removed its quotes: {_FORM}") from None
    if not all(isinstance(word, str) for pair in pairs for word in pair):
        raise ValueError(f"has a name or a connection string that is not a string: {_FORM}")
    return list(pairs)
