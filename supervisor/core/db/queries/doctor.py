"""The queries of `supervisor doctor`. Each has limits on rows and time, and runs in its own transaction.

    doctor/ --asks--> this module --> doctor.sql           the state of the server and of the schema
                                  --> database_health.py   sizes, dead rows, snapshots, slots

Always true: a failed query leaves the connection usable for the next one. No statement reads more rows than its limit
or waits for a lock longer than LOCK_WAIT_MS. So a queue of ten million jobs costs no more than a small one. No result
contains query text or job data.

Elsewhere: evaluating the results (supervisor/tools/doctor); the privileges (core/db/schema/rights.py).
"""

import time
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from datetime import date
from typing import Any, Final, NamedTuple

import psycopg
from psycopg import AsyncConnection, sql
from psycopg.rows import tuple_row

from supervisor.core.db import fetch
from supervisor.core.db.connections.link import await_or_close, connect, first_line, service_conninfo
from supervisor.core.db.connections.listener import describe_wrong_database, listen, self_test_payload, unlisten
from supervisor.core.db.queries import citus as citus_sql
from supervisor.core.db.queries import database_health as health_sql
from supervisor.core.db.queries import set_aside as set_aside_sql
from supervisor.core.db.queries import stuck as stuck_sql
from supervisor.core.db.queries.held import MAX_HELD, HeldCompensations, StrandedWorkflows
from supervisor.core.db.queries.status import ParentRow
from supervisor.core.db.schema import naming
from supervisor.core.db.schema.migrate import InstalledSchema
from supervisor.core.db.schema.rights import TABLES
from supervisor.core.db.statements import channel, statement
from supervisor.core.features.cron.queries import Schedule, read_schedules
from supervisor.core.runtime import direct_hosts
from supervisor.errors import DatabaseUnavailable
from supervisor.outbox.queries.debezium import DebeziumState
from supervisor.outbox.queries.operator import MAX_COUNTED_PER_PART, OutboxState

LOCK_WAIT_MS: Final = 1000
NOTIFICATION_TIMEOUT_S: Final = 3.0
_CLOCK_SAMPLES: Final = 5
_MIN_SAMPLE: Final = 20
_MAX_SAMPLED: Final = 200_000
"""The most rows to read from all lanes together. Each lane is still read for _MIN_SAMPLE rows."""
_TRANSACTION_SETTINGS: Final = (
    "select set_config('statement_timeout', %s, true), set_config('lock_timeout', %s, true), "
    "set_config('enable_seqscan', %s, true), set_config('enable_bitmapscan', %s, true), "
    "set_config('enable_sort', %s, true), set_config('jit', 'off', true)"
)
_SETTINGS: Final = (
    "default_transaction_isolation", "default_transaction_read_only", "statement_timeout",
    "idle_in_transaction_session_timeout", "idle_session_timeout", "transaction_timeout", "synchronous_commit",
    "server_encoding", "fsync", "full_page_writes", "track_counts", "autovacuum",
)  # fmt: skip


class ServerFacts(NamedTuple):
    """The answer of doctor_server in doctor.sql."""

    version: int
    standby: bool
    database: str
    role: str
    superuser: bool
    sees_sessions: bool
    max_connections: int
    reserved: int
    role_limit: int | None
    database_limit: int | None
    settings: dict[str, str]
    encrypted: bool
    remote: bool

    def setting_s(self, name: str) -> float:
        """The value of a time setting in seconds. 0: it is off, or this server does not know it."""
        return int(self.settings.get(name) or 0) / 1000


class MissingPrivilege(NamedTuple):
    """A privilege that the role lacks. *object_type* is the type of the object: schema, table or function."""

    object_type: str
    name: str
    right: str


class IndexFacts(NamedTuple):
    """An index.

    *claimed*: the index depends on a column that a claim changes. *building*: an index of its table is being built.
    """

    table: str
    name: str
    valid: bool
    claimed: bool
    building: bool


class HistoryFacts(NamedTuple):
    """The next days (from today) that have no partition, and the number of rows in the default partition."""

    missing_days: list[date]
    default_partition_rows: int


class PresenceFacts(NamedTuple):
    """The running supervisors, and what dead ones have left behind.

    *live_supervisors* counts the running supervisors, and *names* has some of them. *stale_waiters* counts dead
    supervisors' rows in the table `waiting`. *late_sessions* counts sessions whose lease expired long ago, but that
    were not reaped.
    """

    live_supervisors: int
    names: list[str]
    stale_waiters: int
    late_sessions: int


class QueueFacts(NamedTuple):
    """A queue that is paused, or whose running jobs are not counted yet for its max_running.

    *paused_s* and *uncounted_s* say for how many seconds. None: this is not the case.
    """

    name: str
    paused_by: str | None
    paused_s: float | None
    max_running: int | None
    uncounted_s: float | None


class HeldKey(NamedTuple):
    """An ordering key that a dead job holds, and how many jobs wait behind it."""

    job_id: int
    key: str
    behind: int


class BlockingWhenDeadJob(NamedTuple):
    """A row of doctor_when_dead_jobs in doctor.sql."""

    id: int
    kind: str
    age_s: float
    is_failing: bool
    blocked: int


class LackingJobs(NamedTuple):
    """The jobs that have long failed for lack of one dependency."""

    need: str
    jobs: int
    first_id: int
    failing_s: float


class DeadParent(NamedTuple):
    """A job (`child`) that waits for a dead or cancelled prerequisite job (`parent`)."""

    parent: int
    status: str
    child: int


class Skew(NamedTuple):
    """The server's clock minus this host's clock, in seconds. The error is at most *max_error_s*."""

    seconds: float
    max_error_s: float


class DoctorQueries:
    """Runs the doctor's queries sequentially on one connection.

    Args:
        statement_timeout_s: The time limit of one statement. After it the server cancels it, with error 57014.
    """

    def __init__(self, conn: AsyncConnection, schema: str, *, statement_timeout_s: float) -> None:
        self._conn = conn
        self._schema = schema
        self._timeout_ms = str(int(statement_timeout_s * 1000))

    @property
    def host_and_port(self) -> tuple[str, int]:
        return self._conn.info.host, self._conn.info.port

    async def pooled(self) -> bool:
        """Whether the connection leads through a pooler. Then the session's pid differs from the reported one."""
        [[pid]] = await self._rows("doctor_pid")
        info = self._conn.info
        return bool(pid != info.backend_pid) and not direct_hosts.is_listed(info.host, info.port)

    @property
    def host(self) -> str:
        """The host and port of the connection, as SUPERVISOR_DIRECT_HOSTS takes them."""
        return f"{self._conn.info.host}:{self._conn.info.port}"

    async def server(self) -> ServerFacts:
        """The server's version and limits, and the settings with which sessions of this role begin."""
        [row] = await self._rows("doctor_server", names=list(_SETTINGS))
        return ServerFacts(*row)

    async def installed(self) -> InstalledSchema:
        """The installed version of the schema. Installed(None) if there is no schema."""
        try:
            rows = await self._rows("version")
        except psycopg.errors.UndefinedTable, psycopg.errors.InvalidSchemaName, psycopg.errors.UndefinedColumn:
            return InstalledSchema(None)
        return InstalledSchema(*rows[0]) if rows else InstalledSchema(None)

    async def identity(self) -> naming.DatabaseIdentity:
        """Which database this is."""
        return await naming.identity_async(self._conn, self._schema)

    async def missing_privileges(
        self, rights: Sequence[tuple[str, str]], functions: Sequence[str], role: str | None = None
    ) -> list[MissingPrivilege]:
        """Return those of *rights* (table, right) and *functions* that *role* lacks, by default this one."""
        rows = await self._rows(
            "doctor_rights",
            tables=[table for table, _ in rights],
            rights=[right for _, right in rights],
            functions=list(functions),
            role=role,
        )
        return [MissingPrivilege(*row) for row in rows]

    async def citus(self) -> citus_sql.CitusFacts | None:
        """What Citus means for the queue. None if the database does not have it."""
        async with self._transaction():
            return await citus_sql.facts(self._conn, self._schema)

    async def citus_copied_function_count(self) -> int:
        """How many functions of the schema Citus has copied to the nodes."""
        [[copies]] = await self._rows("citus_copies")
        return int(copies)

    async def citus_foreign_keys(self) -> list[tuple[str, str]]:
        """Foreign keys of other tables to the queue's: the table and the key, both quoted."""
        return await self._rows("citus_referring", tables=list(TABLES))

    async def citus_cross_node_sessions(self) -> list[tuple[str, bool, list[str]]]:
        """For each other server: its address, whether it has answered, and the sessions here that have used it."""
        async with self._transaction():
            await fetch.rows(self._conn, self._schema, "citus_patience", wait_ms=str(int(self._timeout_ms) // 2))
            return await fetch.rows(self._conn, self._schema, "citus_crossing")

    async def outbox(self) -> OutboxState:
        [row] = await self._rows("outbox_state", most=MAX_COUNTED_PER_PART)
        return OutboxState(*row)

    async def debezium(self) -> DebeziumState | None:
        """The state of the connector. None if nothing is set up for Debezium."""
        rows = await self._rows("debezium_state")
        return DebeziumState(*rows[0]) if rows else None

    async def tables_without_replica_identity(self) -> list[tuple[str, str, bool]]:
        """Published tables without a replica identity: the name, the publications, whether it has a primary key."""
        return await self._rows("doctor_unidentified")

    async def published_partitions(self) -> list[str]:
        """The publications whose subscribers need a table for each daily partition."""
        return [name for name, by_partition, _ in await self._rows("doctor_published_partitions") if by_partition]

    async def published_deletes(self) -> list[str]:
        """The publications that send deletes from the history."""
        return [name for name, _, has_deletes in await self._rows("doctor_published_partitions") if has_deletes]

    async def sequences_behind(self) -> list[tuple[str, int]]:
        """The sequences that are behind, each with its highest stored id. Empty if this role may not ask."""
        return [] if await self.missing_privileges([], ["sequences_behind"]) else await self._rows("sequences_behind")

    async def read_only_source(self) -> str:
        """Where default_transaction_read_only is set, in the words of pg_settings."""
        [[source]] = await self._rows("doctor_read_only_source")
        return str(source)

    async def schedules(self) -> list[Schedule]:
        return read_schedules(await self._rows("schedules", prefix=None, most=None))

    async def supervisors(self) -> list[ParentRow]:
        """The supervisors, as they last reported."""
        return [ParentRow(*row) for row in await self._rows("parents")]

    async def role_prefix(self) -> str | None:
        """The prefix of the roles that `migrate --roles` has created. None if it has created none."""
        [[prefix]] = await self._rows("doctor_prefix")
        return None if prefix is None else str(prefix)

    async def functions_are_public(self) -> bool:
        """Whether PUBLIC may call every function of the schema."""
        [[is_open]] = await self._rows("doctor_open")
        return bool(is_open)

    async def storage_parameters(self) -> dict[str, dict[str, str]]:
        return {
            table: dict(option.split("=", 1) for option in options)
            for table, options in await self._rows("doctor_options")
        }

    async def indexes(self) -> list[IndexFacts]:
        """The indexes of the queue's tables."""
        return [IndexFacts(*row) for row in await self._rows("doctor_indexes")]

    async def history(self, *, days: int, limit: int) -> HistoryFacts:
        """Which of the next *days* lack a partition of history, and how many rows lie in the default partition."""
        [row] = await self._rows("doctor_history", days=days, limit=limit)
        return HistoryFacts(*row)

    async def supervisor_presence(self, *, late_s: float) -> PresenceFacts:
        """Which supervisors run, and what dead ones have left behind."""
        [row] = await self._rows("doctor_presence", late_s=late_s)
        return PresenceFacts(*row)

    async def stray_leases(self, *, late_s: float, limit: int) -> tuple[int, list[int]]:
        """Jobs that are leased, but whose session no longer exists: their number, and some ids."""
        limit = await self._per_lane(limit)
        [[count, ids]] = await self._rows("doctor_leases", pin_plans=True, late_s=late_s, limit=limit)
        return count, ids

    async def often_interrupted_jobs(self, *, limit: int) -> list[tuple[str, int, list[int]]]:
        """Jobs that keep being interrupted: each kind, the number of its jobs, and some ids."""
        return await self._rows("doctor_restarts", pin_plans=True, limit=await self._per_lane(limit))

    async def oldest_due_s_by_queue(self) -> dict[str, float]:
        """For each queue, the seconds that its first due job has waited."""
        return dict(await self._rows("doctor_due", pin_plans=True))

    async def known_kinds_and_queues(self) -> tuple[list[str], list[str]]:
        """The kinds whose handlers have run here, and the queues that these declare or that are in use."""
        [(kinds, queues)] = await self._rows("doctor_names")
        return kinds, queues

    async def kinds(self, *, limit: int) -> list[tuple[str, int, int, list[str], int]]:
        """Kinds in a sample of the waiting jobs.

        Returns:
            The kind, its jobs, how many of these were put back as unknown, the ids of keys that workers lacked,
            and how many jobs were put back because of their arguments.
        """
        return await self._rows("doctor_kinds", pin_plans=True, limit=await self._per_lane(limit))

    async def queues(self) -> list[QueueFacts]:
        """Queues that are paused, or whose running jobs are not counted yet."""
        return [QueueFacts(*row) for row in await self._rows("doctor_queues")]

    async def held_keys(self, *, limit: int) -> list[HeldKey]:
        """Ordering keys that dead jobs hold, those with the most waiting jobs first. At most *limit* keys are read."""
        rows = await self._rows("doctor_keys", pin_plans=True, limit=limit, some=_MIN_SAMPLE * 50)
        return [HeldKey(*row) for row in rows]

    async def dead_parents(self, *, limit: int) -> list[DeadParent]:
        """Jobs that are blocked by dead prerequisite jobs. At most *limit* links between jobs are read."""
        return [DeadParent(*row) for row in await self._rows("doctor_parents", pin_plans=True, limit=limit)]

    async def lacking_jobs(self, *, older_s: float, limit: int) -> list[LackingJobs]:
        """The jobs that have long failed for lack of a dependency. At most *limit* waiting jobs are read."""
        rows = await self._rows("doctor_needs", pin_plans=True, older_s=older_s, limit=limit)
        return [LackingJobs(*row) for row in rows]

    async def blocking_when_dead_jobs(self, *, older_s: float, limit: int) -> list[BlockingWhenDeadJob]:
        """Failure handlers' jobs that block other jobs. At most *limit* held keys and links between jobs are read."""
        rows = await self._rows("doctor_when_dead_jobs", pin_plans=True, older_s=older_s, limit=limit)
        return [BlockingWhenDeadJob(*row) for row in rows]

    async def stranded_workflows(self) -> list[StrandedWorkflows]:
        """The workflows that need a newer version than the deployed one, by kind."""
        return [
            StrandedWorkflows(*row) for row in await self._rows("stranded_workflows", pin_plans=True, limit=MAX_HELD)
        ]

    async def held_compensations(self) -> list[HeldCompensations]:
        """Dead workflows whose compensation waits for a decision, by kind."""
        return [
            HeldCompensations(*row) for row in await self._rows("held_compensations", pin_plans=True, limit=MAX_HELD)
        ]

    async def inconsistent_gates(self, *, limit: int) -> dict[str, list[int]]:
        """Ids in inconsistent rows of `gated`. gone: the job no longer exists. stuck: it is blocked by nothing."""
        ids_by_problem: dict[str, list[int]] = {"gone": [], "stuck": []}
        for problem, job_id in await self._rows("doctor_gated", pin_plans=True, limit=await self._per_lane(limit)):
            ids_by_problem[problem].append(job_id)
        return ids_by_problem

    async def sequence_usage(self) -> list[tuple[str, float | None, str, bool]]:
        """Each sequence: its name, the share of its numbers that is used, its type, and whether it cycles."""
        return [(row[0], row[1], row[2], row[3]) for row in await self._rows("doctor_ids")]

    async def first_id(self) -> int | None:
        """The smallest id of all stored jobs. None if there is no job, or this role may not read them."""
        if await self.missing_privileges([(table, "select") for table in ("job", "history", "dead_letter")], []):
            return None
        [[first]] = await self._rows("doctor_first_id")
        return None if first is None else int(first)

    async def health(self) -> health_sql.TableHealth:
        """Sizes of tables, dead rows, old snapshots and replication slots."""
        async with self._transaction():
            return await health_sql.table_health(self._conn, self._schema)

    async def clock_skew(self) -> Skew:
        """Compare the server's clock with this host's clock several times. Return the most exact result."""
        best = Skew(0.0, float("inf"))
        for _ in range(_CLOCK_SAMPLES):
            async with self._transaction(), self._conn.cursor(row_factory=tuple_row) as cur:
                wall_time, started_at = time.time(), time.monotonic()
                row = await (await cur.execute(statement("now", self._schema))).fetchone()
                round_trip_s = time.monotonic() - started_at
            if row is not None and round_trip_s / 2 < best.max_error_s:
                best = Skew(float(row[0]) - (wall_time + round_trip_s / 2), round_trip_s / 2)
        return best

    async def stuck_jobs(self) -> list[stuck_sql.StuckJob]:
        return stuck_sql.from_rows(await self._rows("silent_jobs", **stuck_sql.PARAMETERS))

    async def held_jobs(self) -> list[tuple[Any, ...]]:
        """For each kind with held jobs: its name, their number, and the id and error of one."""
        return list(await self._rows("doctor_held"))

    async def celery_kinds(self) -> set[str]:
        """The kinds that running supervisors have as Celery tasks."""
        return {kind for [kind] in await self._rows("celery_kinds")}

    async def items_set_aside(self) -> list[set_aside_sql.SetAsideItem]:
        """The jobs and keys that maintenance skips."""
        return set_aside_sql.from_rows(await self._rows("items_set_aside"))

    async def _per_lane(self, limit: int) -> int:
        """*limit*, or less if there are many lanes."""
        [[lanes]] = await self._rows("health_lanes")
        return max(_MIN_SAMPLE, min(limit, _MAX_SAMPLED // max(1, int(lanes))))

    @asynccontextmanager
    async def _transaction(self, *, pin_plans: bool = False) -> AsyncIterator[None]:
        scans = "off" if pin_plans else "on"
        async with self._conn.transaction():
            # Do not prepare statements: behind a pooler they would stay in a session that others use.
            await self._conn.execute(
                _TRANSACTION_SETTINGS, (self._timeout_ms, str(LOCK_WAIT_MS), scans, scans, scans), prepare=False
            )
            yield

    async def _rows(self, name: str, *, pin_plans: bool = False, **params: Any) -> list[Any]:
        async with self._transaction(pin_plans=pin_plans), self._conn.cursor(row_factory=tuple_row) as cur:
            await cur.execute(statement(name, self._schema), params or None, prepare=False)
            return await cur.fetchall()


@asynccontextmanager
async def asking(
    conninfo: str, *, name: str, patience_s: float, connect_timeout_s: float
) -> AsyncIterator[AsyncConnection]:
    """Open an autocommit connection for the doctor's queries.

    It goes to the writable server, like a supervisor's connections, or to any server if none is writable.

    Raises:
        DatabaseUnavailable: No server can be reached.
    """
    full_conninfo = service_conninfo(conninfo, name, connect_timeout_s)
    try:
        conn = await connect(full_conninfo, statement_timeout_s=patience_s, connect_timeout_s=connect_timeout_s)
    except DatabaseUnavailable:
        full_conninfo = psycopg.conninfo.make_conninfo(full_conninfo, target_session_attrs="any")
        conn = await connect(full_conninfo, statement_timeout_s=patience_s, connect_timeout_s=connect_timeout_s)
    async with conn:
        yield conn


class ListenTestResult(NamedTuple):
    """Whether a test notification arrived, and a description if the URL points to another database."""

    received: bool
    elsewhere: str | None = None


async def probe_listening(conninfo: str, schema: str, *, queue_url: str, connect_timeout_s: float) -> ListenTestResult:
    """Listen at *conninfo* for a notification that is sent at *queue_url*, the address of the queue.

    Raises:
        DatabaseUnavailable: One of the connections cannot be opened, or does not answer.
    """
    nonce = self_test_payload()
    listen_url, notify_url = (
        service_conninfo(address, "pg-supervisor doctor", connect_timeout_s) for address in (conninfo, queue_url)
    )
    timeouts = {"statement_timeout_s": NOTIFICATION_TIMEOUT_S, "connect_timeout_s": connect_timeout_s}
    try:
        async with await connect(listen_url, **timeouts) as conn, await connect(notify_url, **timeouts) as sender:
            if listen_url != notify_url and (elsewhere := await describe_wrong_database(conn, sender, schema)):
                return ListenTestResult(False, elsewhere)
            session = await await_or_close(conn, listen(conn, channel(schema)), NOTIFICATION_TIMEOUT_S)
            await await_or_close(
                sender, sender.execute("select pg_notify(%s, %s)", (channel(schema), nonce)), NOTIFICATION_TIMEOUT_S
            )
            received = False
            deadline = time.monotonic() + NOTIFICATION_TIMEOUT_S
            while not received and time.monotonic() < deadline:
                async for notice in conn.notifies(timeout=max(0.0, deadline - time.monotonic()), stop_after=1):
                    received = notice.payload == nonce
            if not received:
                await await_or_close(conn, unlisten(conn, channel(schema), session), NOTIFICATION_TIMEOUT_S)
            return ListenTestResult(received)
    except (psycopg.Error, TimeoutError) as error:
        raise DatabaseUnavailable(first_line(error) or "no answer in time", unsure=False) from error


def identifier(name: str) -> str:
    """*name* as a quoted SQL identifier."""
    return sql.Identifier(name).as_string(None)


def literal(text: str) -> str:
    """*text* as an SQL string literal."""
    return sql.Literal(text).as_string(None)
