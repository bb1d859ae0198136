"""Which of the project's aliases have a queue of their own, and which share one.

A database has one queue, however many aliases lead to it. That is harmless for an alias that bypasses a pooler. But if
the aliases see other tables, a worker cannot tell for which of them a job is.

Elsewhere: to which database a task goes (database.py).
"""

from __future__ import annotations

import re
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Final

from django.db import DEFAULT_DB_ALIAS, connections

from supervisor.adapters.django import address
from supervisor.db.queries.database_identity import BehindAddress, identify
from supervisor.db.statements import queue_schema
from supervisor.django.database import LABEL, belongs, database_name, has_tenant_databases, queue_alias

SHARING_REMEDY: Final = (
    f"Give each tenant a database of its own. Alternatively, make allow_migrate allow the app {LABEL!r} in only one "
    "alias, and pass the tenant in a job header (docs/tenants.md)"
)
_AT_ONCE: Final = 32


def queues() -> list[str]:
    """One alias for each queue of the project, the usual one first.

    Unless the router gives each tenant a database, only queues count that a service has run, or that have jobs.
    """
    usual = queue_alias()
    others = [alias for alias in connections if alias != usual and belongs(alias)]
    if not others or not belongs(usual):
        return [usual]
    tenants, answers = has_tenant_databases(), _ask([usual, *others])

    def is_named_so(alias: str) -> bool:
        return (one := answers[alias]) is not None and one.identity.name == database_name(alias)

    found: dict[object, str] = {}
    for alias in [usual, *sorted(others, key=is_named_so, reverse=True)]:
        one = answers[alias]
        if alias == usual or (tenants if one is None else not one.standby and (tenants or one.in_use)):
            found.setdefault(_database(alias) if one is None else one.identity.place, alias)
    return list(found.values())


def are_same(alias: str, other: str) -> bool:
    """Whether DATABASES shows that the two aliases are one database."""
    return _database(alias) == _database(other)


def sharing_by_settings(alias: str) -> str | None:
    """Why *alias* cannot have a worker of its own, if DATABASES alone shows that."""
    for other in connections:
        if are_same(other, alias) and _path(other) != _path(alias) and belongs(other):
            return _problem(alias, other)
    return None


def sharing(alias: str) -> str | None:
    """Why *alias* cannot have a worker of its own. A role or another host may hide that, so the server is asked too.

    Only the default database is compared in that way: any other has a name, and refuses a second one.
    """
    if (problem := sharing_by_settings(alias)) or alias == DEFAULT_DB_ALIAS or not belongs(DEFAULT_DB_ALIAS):
        return problem
    ours, theirs = _ask([alias, DEFAULT_DB_ALIAS]).values()
    if ours and theirs and ours.identity.place == theirs.identity.place and ours.schemas != theirs.schemas:
        return _problem(alias, DEFAULT_DB_ALIAS)
    return None


def _problem(alias: str, other: str) -> str:
    return (
        f"The aliases {alias!r} and {other!r} differ by search_path, but point to the same database and so share one "
        "queue. A worker would run the jobs of both aliases against the tables of only one"
    )


def _ask(aliases: list[str]) -> dict[str, BehindAddress | None]:
    addresses = [address(connections[alias]) for alias in aliases]
    with ThreadPoolExecutor(_AT_ONCE) as pool:
        return dict(zip(aliases, pool.map(partial(identify, schema=queue_schema(None)), addresses), strict=True))


def _database(alias: str) -> tuple[str, ...]:
    given = connections.settings[alias]
    return (*(str(given[key]) for key in ("HOST", "PORT", "NAME")), str(given["OPTIONS"].get("service")))


def _path(alias: str) -> list[str]:
    return re.findall(r"search[_-]path=((?:\\.|\S)+)", connections.settings[alias]["OPTIONS"].get("options", ""))
