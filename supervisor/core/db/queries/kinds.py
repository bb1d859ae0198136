"""Stores and reads which kinds the running supervisors handle, and the options that their handlers declare.

Elsewhere: what the statements do (functions/025_kinds.sql); who calls this (service/parent/kinds.py).
"""

import json
from collections.abc import Iterable, Mapping
from typing import Any

from psycopg import AsyncConnection, Connection

from supervisor.core.db.fetch import rows, rows_sync, value


async def declare(
    conn: AsyncConnection, schema: str, kinds: Mapping[str, str], *, ttl_s: float, stored_as: str | None = None
) -> tuple[tuple[str, ...], bool, str]:
    """Declare which kinds this supervisor runs. *kinds* has the options of each kind as JSON text.

    *stored_as* is the digest from an earlier call with the same kinds. They are then sent only if the database has lost
    them, as it may in a restore or a failover.

    Returns:
        The kinds that only other supervisors run, whether this exact set is new among the running supervisors, and the
        digest under which the set is stored.
    """
    result = await rows(conn, schema, "renew_kinds", digest=stored_as, ttl_s=ttl_s) if stored_as else []
    if not result:
        document = "{" + ",".join(f"{json.dumps(kind)}:{options}" for kind, options in kinds.items()) + "}"
        result = await rows(conn, schema, "declare_kinds", kinds=document, ttl_s=ttl_s)
    [(foreign_kinds, is_new, digest)] = result
    return tuple(foreign_kinds), is_new, digest


async def catch_up_follow_ups(conn: AsyncConnection, schema: str, kinds: Iterable[str], seconds: float) -> None:
    """Enqueue the missing failure handlers for jobs of *kinds* that finished in the last *seconds*."""
    await rows(conn, schema, "catch_up_follow_ups", kinds=list(kinds), seconds=seconds)


async def declared_options_by_kind(conn: AsyncConnection, schema: str, kinds: Iterable[str]) -> dict[str, Any]:
    """The options that are declared for each of *kinds*. A kind whose handler declares nothing is left out."""
    return dict(await value(conn, schema, "declared_for", kinds=list(kinds)) or {})


async def make_postponed_jobs_due(conn: AsyncConnection, schema: str, kinds: Iterable[str]) -> int:
    """If jobs of *kinds* were put back for lack of a handler, make them due now. Return how many there were."""
    return int(await value(conn, schema, "call_back", kinds=list(kinds)))


def options_and_served_kinds(conn: Connection, schema: str, kind: str) -> tuple[dict[str, Any], list[str]]:
    """The options that are declared for jobs of *kind*, and all kinds that running supervisors handle."""
    [(options, running)] = rows_sync(conn, schema, "kind_declared", kind=kind)
    return options or {}, running


def declared_call(conn: Connection, schema: str, kind: str) -> dict[str, Any] | None:
    """The parameters that a supervisor has declared for the task *kind*. None also if this role may not read them."""
    [(may_read,)] = rows_sync(conn, schema, "may_read_parameters", name=schema)
    found = rows_sync(conn, schema, "declared_call", kind=kind) if may_read else []
    return found[0][0] if found else None


def is_task(conn: Connection, schema: str, kind: str) -> bool:
    """Whether a supervisor has declared *kind* as a Django or Celery task."""
    [(may_call,)] = rows_sync(conn, schema, "may_call_is_task", name=schema)
    return bool(may_call and rows_sync(conn, schema, "kind_is_task", kind=kind)[0][0])
