"""Derives the call graph of the SQL functions from their source text.

Always true: a call is found if it is written as `{schema}.name(`, in the function or in one of its placeholders. A name
that is put together at run time is not found. Overloads share a name, and so they share their grants.

Elsewhere: the grants that follow from the calls (rights.py).
"""

import re
from collections.abc import Iterable
from typing import Final, NamedTuple

from supervisor.core.db.statements import DEFAULT_SCHEMA, render

_DEFINITION: Final = rf'(?s)create or replace function "{DEFAULT_SCHEMA}"\.(\w+)\((.*?)\$fn\$(.*?)\$fn\$'
_CALL: Final = rf'"{DEFAULT_SCHEMA}"\.(\w+)\('


class SqlFunction(NamedTuple):
    """One `create function` statement."""

    name: str
    file: str
    security_definer: bool
    calls: frozenset[str]


def parse(files: Iterable[tuple[str, str]]) -> list[SqlFunction]:
    """The functions that *files* define. Each file is a (name, text), and the text still has its placeholders."""
    definitions = [
        (file, name, header, body)
        for file, text in files
        for name, header, body in re.findall(_DEFINITION, re.sub(r"--.*", "", render(text, DEFAULT_SCHEMA)))
    ]
    names = frozenset(name for _, name, _, _ in definitions)  # `insert into {schema}.job(...)` is not a call
    return [
        SqlFunction(name, file, "security definer" in header, names.intersection(re.findall(_CALL, header + body)))
        for file, name, header, body in definitions
    ]


def functions_needed_by(entry_points: Iterable[str], functions: Iterable[SqlFunction]) -> set[str]:
    """The functions that a role must be allowed to execute in order to call *entry_points*, including those.

    A SECURITY DEFINER function makes its calls as its owner, so the role needs no right to them.
    """
    calls: dict[str, set[str]] = {}
    for function in functions:
        calls.setdefault(function.name, set()).update(() if function.security_definer else function.calls)
    needed, unvisited = set[str](), set(entry_points)
    while unvisited:
        needed |= unvisited
        unvisited = {called for name in unvisited for called in calls[name]} - needed
    return needed
