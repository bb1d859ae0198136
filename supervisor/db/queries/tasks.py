"""Operations for Django tasks on a caller's connection.

Always true: payloads and results are decrypted here (runtime/encryption.py).
"""

from __future__ import annotations

import json
from typing import TYPE_CHECKING, Any

from supervisor.db.queries.lookups import look_up
from supervisor.db.sending import send
from supervisor.db.statements import DEFAULT_SCHEMA
from supervisor.runtime.encryption import key_id_of, unseal

if TYPE_CHECKING:
    from supervisor.adapters.operation import Operation


def job(schema: str, job_id: int) -> Operation[dict[str, Any] | None]:
    """Everything that the result of a task needs, by the names of the columns. None if there is no such job.

    Raises CannotDecrypt.
    """
    rows = yield from look_up(schema, "task_job", id=job_id)
    if not rows:
        return None
    columns: dict[str, Any] = json.loads(rows[0][0])
    for name in ("payload", "value"):
        if key_id_of(columns[name]) is not None:
            columns[name] = json.loads(unseal(json.dumps(columns[name])))
    return columns


def may_read(schema: str) -> Operation[bool]:
    """Whether the caller's role has the right to read jobs. A role that may only enqueue does not."""
    [row] = yield from send(schema, "select has_table_privilege({schema_literal} || '.jobs', 'select')")
    return bool(row[0])


def is_read_only() -> Operation[bool]:
    """Whether the connection cannot write now, as on a standby."""
    return bool((yield from send(DEFAULT_SCHEMA, "select current_setting('transaction_read_only') = 'on'"))[0][0])


def was_served(schema: str) -> Operation[bool | None]:
    """Whether a supervisor has ever run this queue. None if there is no such queue of this release."""
    [(exists,)] = yield from send(schema, "select to_regprocedure({schema_literal} || '.was_served()') is not null")
    return bool((yield from send(schema, "select {schema}.was_served()"))[0][0]) if exists else None


def may_be_of_0_3(schema: str) -> Operation[bool]:
    """Whether release 0.3.0 has installed or upgraded this queue. Also true if the caller may not read that."""
    [(may_see,)] = yield from send(schema, "select has_table_privilege('{schema}.migration', 'select')")
    return not may_see or bool(
        (yield from send(schema, "select 1 from {schema}.migration where functions_by ^@ '0.3.'"))
    )
