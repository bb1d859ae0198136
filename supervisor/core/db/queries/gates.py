"""Reports on jobs that wait at gates or in steps: how many there are, and what one job waits for.

    count_waiting  how many jobs wait for what, and whether gates are checked in time   for metrics and the dashboard
    of_job         which jobs go before one job, and which job holds its key            for the page of a job

Always true: every count stops at a limit. It also has a timeout, because an old snapshot keeps dead rows in the
indexes, and a count may have to read many of them. After a timeout the result is None, which means unknown rather than
zero.

Elsewhere: admitting jobs (core/features/keys/sql/gates.sql); the doctor's queries (doctor.py).
"""

from typing import Any, Final, NamedTuple

from psycopg import AsyncConnection, Connection, errors
from psycopg.rows import class_row, tuple_row

from supervisor.core.db.fetch import FetchedRow, rows, rows_sync
from supervisor.core.db.queries.depths import plans_with_timeout
from supervisor.core.db.schema.constants import GATES
from supervisor.core.db.statements import render, statement
from supervisor.core.model.steps import WAIT_STEP_KINDS
from supervisor.core.runtime.formatting import count, rate

MAX_COUNTED: Final = 10_000
"""The most jobs that are counted per gate, and per kind of step."""
COUNT_TIMEOUT_S: Final = 1.0
_MAY_FIND_LENDERS: Final = (
    "select has_function_privilege(to_regprocedure(quote_ident({schema_literal}) || '.lenders_to(bigint)'), 'execute')"
)
_MAX_PER_COUNT: Final = 1_000
_MAX_LISTED: Final = 10


class GateCount(NamedTuple):
    """The jobs that wait at one gate; the first has been due for `oldest_s`. `more`: counting stopped at its limit."""

    jobs: int
    oldest_s: float
    more: bool = False


class WaitingCounts(NamedTuple):
    """The jobs that wait.

    Attributes:
        by_gate: Those at each gate.
        by_step: Those in steps, by the kind of step (WAIT_STEP_KINDS). `oldest_s` says for how long the first of
            them has waited.
        late_s: For how many seconds a check of a gate has been overdue. 0: none is.
    """

    by_gate: dict[str, GateCount]
    by_step: dict[str, GateCount]
    late_s: float
    limit: int = MAX_COUNTED


class JobGate(NamedTuple):
    """What one job waits for, and what it holds. `job_gate` in gates.sql describes the fields. Counts stop at 1,000."""

    gate: str | None
    holds: bool
    ordering_key: str | None
    concurrency_key: str | None
    concurrency_limit: int | None
    rate_key: str | None
    rate_limit: int | None
    rate_period_s: float | None
    ahead: int | None
    behind: int | None
    taken: int | None
    holders: list[int]
    parents: list[list[Any]] | None
    parents_all: int | None
    children: list[int]

    @property
    def words(self) -> str | None:
        """What the job waits for, as text without ids. None if it waits at no gate."""
        position = "no job is ahead of it" if not self.ahead else f"{_format_count(self.ahead)} ahead of it"
        if self.gate == "parents":
            return ("its prerequisite jobs") + (
                "" if self.parents else (": all have finished, and it will be unblocked soon")
            )
        if self.gate == "order":
            return f"its ordering key: {position}"
        if self.gate == "concurrency":
            permits = f"{_format_count(self.taken or 0)} of {self.concurrency_limit} permits are in use"
            return f"a free slot in its concurrency limit: {permits}, {position}"
        if self.gate == "rate":
            return f"its rate limit, {rate(self.rate_limit, self.rate_period_s)}: {position}"
        return None

    @property
    def whom(self) -> str | None:
        """The jobs that block this job, as text. None if none is known."""
        if self.parents:
            listed = ", ".join(f"job {parent_id} ({status})" for parent_id, status, _ in self.parents)
            unlisted_count = (self.parents_all or 0) - len(self.parents)
            return f"{listed} and {_format_count(unlisted_count)} more" if unlisted_count > 0 else listed
        holders = ", ".join(f"job {holder_id}" for holder_id in self.holders)
        return f"{holders} {'has' if len(self.holders) == 1 else 'have'} the key" if holders else None


def _format_count(number: int) -> str:
    return count(number, number >= _MAX_PER_COUNT)


def count_waiting(conn: Connection, schema: str, *, timeout_s: float = COUNT_TIMEOUT_S) -> WaitingCounts | None:
    """Count the jobs at each gate and in steps. None if it took too long."""
    try:
        with conn.transaction():
            conn.execute(plans_with_timeout(timeout_s))
            return _parse_gates(rows_sync(conn, schema, "gates", limit=MAX_COUNTED))
    except errors.QueryCanceled:
        return None


async def count_waiting_async(conn: AsyncConnection, schema: str) -> WaitingCounts | None:
    """Do what `count_waiting` does, on an async connection."""
    try:
        async with conn.transaction():
            await conn.execute(plans_with_timeout(COUNT_TIMEOUT_S))
            return _parse_gates(await rows(conn, schema, "gates", limit=MAX_COUNTED))
    except errors.QueryCanceled:
        return None


def _lenders(conn: Connection, schema: str, job_id: int) -> list[int]:
    """The failure handlers that lend the job their key. A login that may only read tables finds none."""
    with conn.cursor(row_factory=tuple_row) as cur:
        if cur.execute(render(_MAY_FIND_LENDERS, schema)).fetchone() != (True,):
            return []
        lenders = cur.execute(render("select unnest({schema}.lenders_to(%s::bigint))", schema), [job_id])
        return [lender for (lender,) in lenders]


def of_job(conn: Connection, schema: str, job_id: int) -> JobGate | None:
    """What the job waits for. None if it has no gates and no other job waits for it."""
    parameters = {"id": job_id, "most": _MAX_PER_COUNT, "some": _MAX_LISTED, "lenders": _lenders(conn, schema, job_id)}
    with conn.cursor(row_factory=class_row(JobGate)) as cur:
        return cur.execute(statement("job_gate", schema), parameters).fetchone()


def _parse_gates(gate_rows: list[FetchedRow]) -> WaitingCounts:
    by_name = {name: GateCount(jobs, age or 0.0, has_more) for name, jobs, age, has_more in gate_rows}
    return WaitingCounts(
        {gate: by_name[gate] for gate in GATES},
        {kind: by_name[kind] for kind in WAIT_STEP_KINDS},
        by_name["notes"].oldest_s,
    )
