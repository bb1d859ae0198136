"""Operations for Django tasks on a caller's connection.

Always true: payloads and results are decrypted here (core/runtime/encryption.py).
"""

import json
from datetime import datetime
from typing import Any, NamedTuple

from supervisor.core.adapters.operation import Operation
from supervisor.core.db.arrays import numbers
from supervisor.core.db.queries.lookups import look_up
from supervisor.core.db.sending import ask, parse_timestamp, positional_statement, send
from supervisor.core.db.statements import DEFAULT_SCHEMA
from supervisor.core.runtime.encryption import key_id_of, unseal


class ReadRights(NamedTuple):
    """What a role may do: read jobs, which a role that only enqueues may not, and call the lookups (lookups.py)."""

    may_read: bool
    may_look_up: bool


def job(schema: str, job_id: int) -> Operation[dict[str, Any] | None]:
    """Everything that the result of a task needs, by the names of the columns. None if there is no such job.

    Raises CannotDecrypt.
    """
    rows = yield from look_up(schema, "task_job", id=job_id)
    if not rows:
        return None
    columns: dict[str, Any] = json.loads(rows[0][0])
    if columns["unstored"] == "owed":
        [(_, status, _, value, _, remedy, *_)] = yield from ask(
            schema, "await_results", waiter=None, ids=numbers([job_id]), for_s=0.0
        )
        columns |= {
            "status": status,
            "value": value and json.loads(value),
            "unstored": remedy if status == "done" else None,
        }
    for name in ("payload", "value"):
        if key_id_of(columns[name]) is not None:
            columns[name] = json.loads(unseal(json.dumps(columns[name])))
    return columns


def read_rights(schema: str) -> Operation[ReadRights]:
    """The rights of the caller's role."""
    [row] = yield from send(
        schema,
        "select has_table_privilege({schema_literal} || '.jobs', 'select'), "
        "has_function_privilege('{schema}.done_at(bigint[])', 'execute')",
    )
    return ReadRights(*map(bool, row))


def created_at(schema: str, job_id: int, rights: ReadRights) -> Operation[datetime | None]:
    """When a job was enqueued, in at most one statement. None if it is gone, or the role may not read it."""
    if not rights.may_read:
        return None
    text, _ = positional_statement("task_created_at", schema, may_look_up=rights.may_look_up)
    rows = yield from send(schema, text, job_id)
    return parse_timestamp(rows[0][0]) if rows else None


def is_read_only() -> Operation[bool]:
    """Whether the connection cannot write now, as on a standby."""
    return bool((yield from send(DEFAULT_SCHEMA, "select current_setting('transaction_read_only') = 'on'"))[0][0])


def was_served(schema: str) -> Operation[bool | None]:
    """Whether a supervisor has ever run this queue. None if there is no such queue of this release."""
    [(exists,)] = yield from send(schema, "select to_regprocedure({schema_literal} || '.was_served()') is not null")
    return bool((yield from send(schema, "select {schema}.was_served()"))[0][0]) if exists else None
