"""The statements that the parent process sends, with one typed function for each.

They cover lanes, sweeps, the supervisor's heartbeat, gates, vacuums and counts.

Elsewhere: sessions (sessions.py); when and how often each is sent (parent/maintenance, parent/reporting).
"""

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Any, Final, NamedTuple

from psycopg import AsyncConnection, sql
from psycopg.errors import Diagnostic

from supervisor.core.db.arrays import numbers, quoted, texts
from supervisor.core.db.connections.service_connection import ServiceConnection, prepared_statement
from supervisor.core.db.fetch import execute, rows, value
from supervisor.core.db.queries.set_aside import timer_name
from supervisor.core.db.schema.migrate import InstalledSchema
from supervisor.core.model.claims import Lane, Mark, ServedQueues

_MAX_LEASED_ROWS: Final = 2000


class LowWater(NamedTuple):
    """A lane's low-water mark, whether a job is due, the seconds until the next one is, and the search's duration."""

    lane: Lane
    mark: Mark
    due: bool
    next_due_s: float | None
    cost_ms: float


class SweptJob(NamedTuple):
    """One job that a sweep has changed. `action` is moved, released, crashed or suspect."""

    lane: Lane
    id: int
    action: str
    status: str


class SweptSessions(NamedTuple):
    """The jobs that ended sessions held, and whether more may appear. See sweep_ended in functions/070_sweep.sql."""

    held: int
    released: int
    under_way: int
    asked_at: str


async def try_lock_sweep(conn: AsyncConnection, schema: str, *, idle_s: float = 10.0) -> bool:
    """Try to become the one supervisor that sweeps, until this transaction ends. Return whether it worked.

    This never waits. If the transaction is idle for *idle_s* seconds, the server ends the connection.
    """
    return bool(await value(conn, schema, "try_tend", idle_ms=int(idle_s * 1000)))


async def find_cancelled_runs(
    conn: AsyncConnection, schema: str, runs: Sequence[tuple[int, int]]
) -> list[tuple[int, int, float | None, bool]]:
    """Return those of *runs* (id, token) that were cancelled.

    Each comes with the seconds until its worker may be killed, and with whether its `finish_within` has passed.
    """
    ids, claims = numbers(run[0] for run in runs), numbers(run[1] for run in runs)
    result = await rows(conn, schema, "cancels_of", ids=ids, claims=claims)
    return [(row[0], row[1], row[2], bool(row[3])) for row in result]


async def find_leased_runs(
    conn: AsyncConnection, schema: str, sessions: Sequence[int], *, foreign: Iterable[str] = ()
) -> list[tuple[int, int]]:
    """The runs (id, token) that *sessions* hold among the first rows of each lane. Claims take jobs from there.

    Jobs of *foreign* kinds are not counted among these rows, because claims skip them.
    """
    # Wrong statistics must not make the server scan and sort each lane.
    await conn.execute("select set_config('enable_seqscan', 'off', true), set_config('enable_sort', 'off', true)")
    return await rows(
        conn, schema, "leased_of", sessions=numbers(sessions), most=_MAX_LEASED_ROWS, foreign=quoted(foreign)
    )


async def begin_lease_check(conn: AsyncConnection, schema: str) -> datetime | None:
    """Record that this supervisor is checking leases. Return the time, or None if another one is checking now.

    Call it in a transaction of its own, because renewals wait for the rows that it changes.
    """
    at: datetime | None = await value(conn, schema, "look_at_leases")
    return at


async def reap(
    conn: AsyncConnection, schema: str, *, at: datetime | None, gone: Sequence[int] = (), living: Sequence[int] = ()
) -> list[tuple[int, str]]:
    """Close the sessions of lost workers. Return their ids and names.

    Args:
        at: The time that `begin_lease_check` returned. Sessions whose leases had passed by then are closed.
        gone: Supervisors whose processes are known to be dead. All of their sessions are closed.
        living: Sessions that stay open in any case.
    """
    return await rows(conn, schema, "reap", at=at, gone=numbers(gone), living=numbers(living))


async def discover_lanes(conn: AsyncConnection, schema: str) -> int:
    """Register the lanes that the job table has. Return how many were new."""
    return int(await value(conn, schema, "discover"))


async def lanes(conn: AsyncConnection, schema: str) -> dict[Lane, Mark]:
    """Every known lane with its published mark."""
    result = await rows(conn, schema, "lanes")
    return {Lane(row[0], row[1]): Mark(row[2], row[3]) for row in result}


async def unknown_lanes(conn: AsyncConnection, schema: str, known: Collection[Lane]) -> list[Lane]:
    """The lanes that have jobs, other than the *known* ones."""
    queues, priorities = quoted(lane.queue for lane in known), numbers(lane.priority for lane in known)
    return [Lane(*row) for row in await rows(conn, schema, "unknown_lanes", queues=queues, priorities=priorities)]


async def add_lanes(conn: AsyncConnection, schema: str, new: Sequence[Lane]) -> None:
    """Register *new* lanes. Lanes that are already known stay as they are."""
    await execute(
        conn,
        schema,
        "add_lanes",
        queues=quoted(lane.queue for lane in new),
        priorities=numbers(lane.priority for lane in new),
    )


async def low_water_of_all(
    conn: AsyncConnection,
    schema: str,
    extra_marks: Mapping[Lane, Mark],
    *,
    lookback_s: float,
    foreign: Iterable[str] = (),
) -> list[LowWater]:
    """Find the low-water mark of every known lane that has a due or scheduled job, from its published mark on.

    Args:
        extra_marks: Lanes that may not be known yet, or whose marks are higher than the published ones.
        foreign: Kinds that only other supervisors run. Their jobs are skipped.
    """
    result = await rows(
        conn,
        schema,
        "low_water_of_all",
        **_lane_parameters(extra_marks.items()),
        lookback_s=lookback_s,
        foreign=quoted(foreign),
    )
    return [LowWater(Lane(row[0], row[1]), Mark(row[2], row[3]), row[4], row[5], row[6]) for row in result]


async def next_lease_expiry_s(conn: AsyncConnection, schema: str, *, parent: int) -> float | None:
    """Seconds until the earliest lease of a supervisor other than *parent* expires, or None if there is none."""
    lapse_s: float | None = await value(conn, schema, "next_lapse", parent=parent)
    return lapse_s


async def low_water(
    conn: AsyncConnection,
    schema: str,
    marks: Sequence[tuple[Lane, Mark]],
    *,
    lookback_s: float,
    foreign: Iterable[str] = (),
) -> list[LowWater]:
    """Find the low-water mark of each lane in *marks*. The search starts at the mark that is given with the lane.

    *foreign* is as in `low_water_of_all`.
    """
    result = await rows(
        conn,
        schema,
        "low_water",
        **_lane_parameters(marks),
        lookback_s=lookback_s,
        foreign=quoted(foreign),
    )
    return [LowWater(marks[row[0] - 1][0], Mark(row[1], row[2]), row[3], row[4], row[5]) for row in result]


@dataclass(frozen=True, slots=True)
class SweepRange:
    """The part of a lane to sweep, from *lo* to before *hi*. Unclaimed rows move to *front*. None: they stay."""

    lane: Lane
    lo: Mark
    hi: Mark
    front: str | None


class LaneBatch(NamedTuple):
    """Where the claimed jobs in a batch of a range end, and where the next batch begins. None: there are none."""

    lane: Lane
    claimed_below: Mark | None
    resume_at: Mark | None


async def lane_pieces(
    conn: AsyncConnection, schema: str, ranges: Sequence[SweepRange], *, limit: int
) -> list[LaneBatch]:
    """Read the first *limit* jobs of each of *ranges*. A shorter range without claimed jobs is left out."""
    return [
        LaneBatch(ranges[row[0] - 1].lane, row[1] and Mark(row[1], row[2]), row[3] and Mark(row[3], row[4]))
        for row in await rows(conn, schema, "lane_pieces", **_range_parameters(ranges), most=limit)
    ]


async def sweep_state(conn: AsyncConnection, schema: str) -> tuple[float, str, float]:
    """The database's clock, a text that changes when earlier sweeps become unreliable, and a session's last end."""
    [(database_now, fingerprint, closed_at)] = await rows(conn, schema, "sweep_state")
    return database_now, fingerprint, closed_at


async def settled_pauses(conn: AsyncConnection, schema: str) -> dict[str, float]:
    """The queues that have been paused for some seconds, each with the time of its pause."""
    return {row[0]: row[1] for row in await rows(conn, schema, "settled_pauses")}


async def sweep(
    conn: AsyncConnection, schema: str, ranges: Sequence[SweepRange], *, base_s: float, cap_s: float, limit: int = 1000
) -> list[SweptJob]:
    """Sweep *ranges*, at most *limit* rows of each. Return the jobs that were changed."""
    result = await rows(
        conn,
        schema,
        "sweep_lanes",
        **_range_parameters(ranges),
        fronts="{" + ",".join("NULL" if item.front is None else f'"{item.front}"' for item in ranges) + "}",
        base_s=base_s,
        cap_s=cap_s,
        limit=limit,
    )
    return [SweptJob(ranges[row[0] - 1].lane, *row[1:]) for row in result]


async def sweep_ended_sessions(
    conn: AsyncConnection,
    schema: str,
    marks: Sequence[tuple[Lane, Mark]],
    *,
    parent: int,
    scan_limit: int,
    since: str | None,
    foreign: Iterable[str] = (),
) -> SweptSessions:
    """Release the jobs near the start of these lanes that ended sessions of *parent* still hold.

    Args:
        foreign: Kinds that its workers have left to other supervisors.
        since: `asked_at` of the first answer. None in the first call.
    """
    result = await rows(
        conn,
        schema,
        "sweep_ended",
        parent=parent,
        **_lane_parameters(marks),
        reach=scan_limit,
        since=since,
        foreign=quoted(foreign),
    )
    return SweptSessions(*result[0])


async def publish_marks(conn: AsyncConnection, schema: str, marks: Mapping[Lane, Mark], *, lower: bool = False) -> None:
    """Advance the published *marks*. A mark moves back only with *lower*, or if it is in the future."""
    if marks:
        await execute(conn, schema, "publish_marks", **_lane_parameters(marks.items()), lower=lower)


async def send_heartbeat(
    conn: AsyncConnection,
    schema: str,
    *,
    parent: int,
    name: str,
    host: str,
    pid: int,
    version: str,
    state: str,
    detail: str,
    ttl_s: float,
    waiting: bool,
) -> int | None:
    """Report that this supervisor runs, and whether it wants wake-ups. *detail* is JSON text.

    Returns how many slots an operator has set for its workers, or None.
    """
    slots: int | None = await value(
        conn, schema, "parent_beat", id=parent, name=name, host=host, pid=pid, version=version, state=state,
        detail=detail, ttl_s=ttl_s, waiting=waiting,
    )  # fmt: skip
    return slots


class Peer(NamedTuple):
    """Another supervisor, its queues, and the digest of its handlers."""

    id: int
    queues: ServedQueues
    handlers: str


async def peers(conn: AsyncConnection, schema: str, *, parent: int) -> list[Peer]:
    """The supervisors other than *parent* that can be expected to claim a new job at once."""
    return [
        Peer(peer_id, ServedQueues(tuple(names), tuple(excluded)), handlers)
        for peer_id, names, excluded, handlers in await rows(conn, schema, "peers", parent=parent)
    ]


async def kinds_by_digest(conn: AsyncConnection, schema: str, digests: Iterable[str]) -> dict[str, frozenset[str]]:
    """The kinds of each set of handlers. An unknown digest is left out."""
    found = await rows(conn, schema, "kinds_by_digest", digests=list(digests))
    return {digest: frozenset(kinds) for digest, kinds in found}


async def unclaimed_jobs(conn: ServiceConnection, schema: str, ids: Iterable[int]) -> list[int]:
    """Those of the jobs *ids* that still wait for a worker."""
    found = await conn.fetch(prepared_statement("unclaimed_jobs", schema), {"ids": numbers(ids)})
    return [job_id for (job_id,) in found]


async def report_stopped(conn: AsyncConnection, schema: str, *, parent: int) -> None:
    """Report that this supervisor has stopped."""
    await execute(conn, schema, "parent_gone", id=parent)


async def store_running_jobs(conn: AsyncConnection, schema: str, doing: Mapping[int, str]) -> None:
    """Store what workers run. *doing* has JSON text for each session. Closed sessions are skipped."""
    await execute(conn, schema, "say_doing", ids=numbers(doing), doing=texts(doing.values()))


async def version(conn: AsyncConnection, schema: str) -> InstalledSchema:
    """The installed version of the schema. Raises psycopg.errors.UndefinedTable if there is none."""
    result = await rows(conn, schema, "version")
    return InstalledSchema(*result[0]) if result else InstalledSchema(None)


class TimerResult(NamedTuple):
    """The result of processing the due timers.

    Attributes:
        processed_count: How many timers were handled, or -1 if another supervisor is processing them.
        admitted_count: How many jobs were admitted.
        next_due_s: Seconds until the next timer is due, or None if there is none.
        read_ms: How many milliseconds it took to find the timers.
        expired: The queue and kind of each job that was cancelled because it had not started in time.
        needs: Maps each dependency to the time when it became unavailable (epoch microseconds), or to None if its
            jobs may run.
        overdue: Like *expired*, for jobs that are dead because they were not done in time.
        unreceived: For each job that finished with unreceived messages: its id, their number and topics, and an error.
    """

    processed_count: int
    admitted_count: int
    next_due_s: float | None
    read_ms: float | None
    expired: list[list[str]] | None = None
    needs: dict[str, int | None] | None = None
    overdue: list[list[str]] | None = None
    unreceived: list[list[Any]] | None = None


async def process_timers(conn: AsyncConnection, schema: str, *, since: float, limit: int) -> TimerResult:
    """Process up to *limit* timers, starting at *since* (epoch seconds), and admit the jobs that may run."""
    [row] = await rows(conn, schema, "pass_gates", since=since, most=limit)
    return TimerResult(*row)


async def wake_is_pending(conn: AsyncConnection, schema: str, *, ago_s: float) -> bool:
    """Return whether a signal, message or child job that arrived *ago_s* or more ago has yet to wake its workflow."""
    [(is_pending,)] = await rows(conn, schema, "wake_is_pending", ago_s=ago_s)
    return bool(is_pending)


async def set_timer_aside(conn: AsyncConnection, schema: str, *, since: float) -> str | None:
    """Set aside the timer that `process_timers` would process first. Return its name, or None if none is at fault."""
    for gate, key in await rows(conn, schema, "set_note_aside", since=since):
        return timer_name(gate, key)
    return None


async def now(conn: AsyncConnection, schema: str) -> float:
    """The database's clock, in seconds since 1970."""
    return float(await value(conn, schema, "now"))


class TableToVacuum(NamedTuple):
    """A table with too many dead rows. `allowed` says whether this role may vacuum it."""

    table: str
    dead: int
    live: int
    allowed: bool


async def tables_to_vacuum(conn: AsyncConnection, schema: str, *, dead_rows: int, share: float) -> list[TableToVacuum]:
    """The tables with more dead rows than *dead_rows* plus *share* of their live rows, and without a running vacuum."""
    return [TableToVacuum(*row) for row in await rows(conn, schema, "worn_tables", dead_rows=dead_rows, share=share)]


async def vacuum(conn: AsyncConnection, schema: str, table: str) -> bool:
    """Vacuum *table*. Return False if the server skipped it because another session holds a conflicting lock.

    The vacuum uses one process. It does not truncate the file, which would block all other sessions for a moment.
    """
    warnings: list[str | None] = []

    def on_notice(notice: Diagnostic) -> None:
        if notice.severity_nonlocalized == "WARNING":
            warnings.append(notice.sqlstate)

    conn.add_notice_handler(on_notice)
    try:
        template = sql.SQL("vacuum (skip_locked, truncate off, parallel 0) {}.{}")
        await conn.execute(template.format(sql.Identifier(schema), sql.Identifier(table)))
    finally:
        conn.remove_notice_handler(on_notice)
    return not warnings


type TallyRow = tuple[int, str, str]
"""The key of a row of the table tally: minute (in seconds since 1970), queue, event."""


async def add_tally(conn: AsyncConnection, schema: str, counts: Mapping[TallyRow, int]) -> None:
    """Add *counts* of ended jobs to the table tally."""
    await execute(
        conn,
        schema,
        "add_tally",
        minutes=numbers(minute for minute, _, _ in counts),
        queues=quoted(queue for _, queue, _ in counts),
        events=quoted(event for _, _, event in counts),
        counts=numbers(counts.values()),
    )


async def transaction_id(conn: AsyncConnection, schema: str) -> str:
    """The id of the open transaction of *conn*."""
    return str(await value(conn, schema, "transaction_id"))


async def transaction_status(conn: AsyncConnection, schema: str, xid: str) -> str | None:
    """The state of the transaction *xid*: committed, aborted or in progress. None if the server no longer knows it."""
    status: str | None = await value(conn, schema, "transaction_fate", xid=xid)
    return status


def _lane_parameters(marks: Collection[tuple[Lane, Mark]]) -> dict[str, str]:
    """The four arrays in which a statement takes lanes with their marks."""
    return {
        "queues": quoted(lane.queue for lane, _ in marks),
        "priorities": numbers(lane.priority for lane, _ in marks),
        "mark_at": quoted(mark.at for _, mark in marks),
        "mark_id": numbers(mark.id for _, mark in marks),
    }


def _range_parameters(ranges: Sequence[SweepRange]) -> dict[str, str]:
    """The six arrays in which a statement takes ranges."""
    return {
        "queues": quoted(item.lane.queue for item in ranges),
        "priorities": numbers(item.lane.priority for item in ranges),
        "lo_at": quoted(item.lo.at for item in ranges),
        "lo_id": numbers(item.lo.id for item in ranges),
        "hi_at": quoted(item.hi.at for item in ranges),
        "hi_id": numbers(item.hi.id for item in ranges),
    }
