"""The SQL statements for failure handlers (`when_dead`) and compensation.

Elsewhere: what the statements do (core/features/failure_handlers/sql/when_dead.sql).
"""

import json
from collections.abc import Mapping
from typing import Any, Final

from supervisor.core.adapters.operation import Operation, Rows
from supervisor.core.db.sending import array, ask, send
from supervisor.core.db.statements import render

_UNDECLARED_KINDS_SQL: Final = """
select array(select unnest(%s::text::text[])
             except select kind from {schema}.follow_up where job -> 'job' is not null)::text"""


def step_undone(schema: str, job_id: int, when_dead: int, name: str, number: int) -> tuple[str, list[object]]:
    """The statement and parameters that record that the job *when_dead* has compensated a step of *job_id*."""
    text = "select {schema}.step_undone(%s::bigint, %s::bigint, %s::text, %s::integer)"
    return render(text, schema), [job_id, when_dead, name, number]


def declare(schema: str, kinds: Mapping[str, Mapping[str, Any] | None]) -> Operation[None]:
    """For tests: declare the failure handler of each of *kinds*, or None, as a running supervisor would have.

    Jobs that the test cancelled before its first drain get their `when_dead` jobs now.
    """
    [(undeclared_kinds,)] = yield from send(schema, _UNDECLARED_KINDS_SQL, array(kind for kind in kinds if kinds[kind]))
    yield from send(schema, "select {schema}.declare_follow_ups(%s::text::jsonb)", json.dumps(kinds))
    yield from send(schema, "select {schema}.catch_up_follow_ups(%s::text::text[], '-infinity')", undeclared_kinds)


def child_jobs(schema: str, job_id: int, limit: int) -> Operation[Rows]:
    """Up to *limit* child jobs of each status, as described in queries.sql."""
    return ask(schema, "child_jobs", id=job_id, most=limit)


def replacing_or_compensated_ancestors(schema: str, job_id: int) -> Operation[Rows]:
    """The ancestors that have replaced a job, or have been compensated (sql/family.sql).

    A custom role may lack the right to ask, and gets no rows.
    """
    [(has_privilege,)] = yield from send(
        schema, "select has_function_privilege('{schema}.workflow_fate(bigint)', 'execute')"
    )
    return (yield from ask(schema, "workflow_fate", id=job_id)) if has_privilege else []


def family_notices(schema: str, job_id: int, limit: int) -> Operation[Rows]:
    """The rows of sql/family_notices.sql. There are none before the migration, or for a role without the right."""
    rows: list[Any] = []
    for name in ("family_notices", "saga_notices"):
        [(has_privilege,)] = yield from send(
            schema, f"select has_function_privilege(to_regprocedure('{{schema}}.{name}(bigint, integer)'), 'execute')"
        )
        if has_privilege:
            rows += yield from ask(schema, name, id=job_id, most=limit)
    return rows
