"""The statements with which a worker claims jobs.

Each function takes a connection, sends one statement and returns its answer. The header of the statement or SQL
function says what a missing row means. These functions do not retry, log or keep any state.

Elsewhere: its session (sessions.py); the outcomes of its runs (run_ends.py). The same conventions apply there.
"""

from collections.abc import Iterable, Sequence
from itertools import groupby
from operator import itemgetter
from typing import Final

from psycopg import AsyncConnection
from pydantic_core import from_json, to_json

from supervisor.core.db.arrays import numbers, quoted, raw_numbers, raw_quoted, row_places
from supervisor.core.db.connections.link import is_pooled
from supervisor.core.db.connections.pool_sizer import ConnectionLimit
from supervisor.core.db.connections.service_connection import ServiceConnection, prepared_statement
from supervisor.core.db.fetch import rows
from supervisor.core.model.claims import (
    SUSPECTS,
    AckRow,
    BatchRequest,
    ClaimedJob,
    DueJobs,
    Lane,
    Mark,
    Scan,
    UnfinishedLane,
    WorkAnswer,
    mark_at,
)

Connection = AsyncConnection
"""The type of a connection, for layers that pass it on without importing the driver."""

_LANE: Final = itemgetter(0)


async def work(
    conn: ServiceConnection,
    schema: str,
    *,
    session: int,
    acks: Sequence[AckRow] = (),
    keep: int,
    lanes: Sequence[Lane] = (),
    marks: Sequence[Mark] = (),
    limit: int = 0,
    lookback_s: float = 0.0,
    hands: int | None = None,
    slots: int | None = None,
    foreign: Iterable[str] = (),
    running: Iterable[int] | None = None,
    backlog: UnfinishedLane | None = None,
) -> WorkAnswer:
    """Acknowledge *acks* and claim up to *limit* due jobs of *lanes*, the best lane first.

    Any number of workers may call this concurrently, and each job goes to one of them. The claimed jobs are sorted by
    lane, then by (run_at, id). Their attempt and token are already incremented. If a job has several acks, only that of
    its latest run is sent, because the others are stale.

    Args:
        hands: The most jobs to claim from queues with a limit. None: *limit*.
        slots: How many of the claimed jobs can start at once. These are marked had_slot. None: *limit*.
        foreign: Kinds that are left to other supervisors.
        running: For each lane, how many jobs of its queue this worker holds. Without it, the worker gets no jobs of
            queues that have a per-worker limit.
        backlog: The lane in which to skip what other workers have claimed meanwhile.

    Raises:
        psycopg.Error QS001: The session is closed. Nothing was acknowledged or claimed.
    """
    ids, tokens, durations, tids = zip(*sorted(acks), strict=True) if acks else ((), (), (), ())
    if len(set(ids)) < len(ids):
        ids, tokens, durations, tids = zip(*{ack[0]: ack for ack in sorted(acks)}.values(), strict=True)
    queues, priorities = zip(*lanes, strict=True) if lanes else ((), ())
    mark_times, mark_id = zip(*marks, strict=True) if marks else ((), ())
    result = await conn.fetch(
        prepared_statement("work", schema),
        {
            "session": session,
            "ids": raw_numbers(ids),
            "claims": raw_numbers(tokens),
            "took": raw_numbers(durations),
            "keep": keep,
            "queues": raw_quoted(queues),
            "priorities": raw_numbers(priorities),
            "mark_at": raw_quoted(mark_times),
            "mark_id": raw_numbers(mark_id),
            "limit": limit,
            "lookback_s": lookback_s,
            "hands": limit if hands is None else hands,
            "tids": row_places(tids) if all(tids) else None,
            "slots": limit if slots is None else slots,
            "foreign": raw_quoted(foreign),
            "running": None if running is None else raw_numbers(running),
            "backlog": backlog and backlog.position + 1,
            "since": backlog and backlog.since,
        },
    )
    control = from_json(result.pop()[4])
    claimed: list[ClaimedJob] = []
    for position, lane_rows in groupby(result, _LANE):
        lane = lanes[position - 1]
        queue, priority = lane.queue, lane.priority - SUSPECTS * lane.is_suspect_lane
        claimed += [
            ClaimedJob(
                id_, token, kind, queue, priority, payload, headers, attempt, max_attempts, crashes, suspect, timeout,
                created, due, tid, origin,
            )
            for _, id_, token, kind, payload, headers, attempt, max_attempts, crashes, suspect, timeout, created, due,
            tid, origin in lane_rows
        ]  # fmt: skip
    unloaded: tuple[ClaimedJob, ...] = ()
    if control["bytes"]:
        unloaded = tuple(job for job in claimed if not job.payload)
        claimed = [job for job in claimed if job.payload]
    mark_arrays = control["marks"]
    new_marks = {
        position - 1: Mark(at, id_)
        for position, at, id_ in zip(mark_arrays["lanes"], mark_arrays["at"], mark_arrays["ids"], strict=True)
    }
    return WorkAnswer(
        claimed,
        new_marks,
        control["acked"],
        control["lost"] or [],
        control["short"],
        control["next"],
        control["now"],
        frozenset([position - 1 for position in control["unread"]]),
        frozenset(control["limited"] or ()),
        control["blocked"],
        control["left"],
        control["bytes"] or 0,
        unloaded,
        control["recorded"],
    )


async def claim_one(conn: ServiceConnection, schema: str, *, session: int, job_id: int) -> WorkAnswer | None:
    """Claim the job *job_id* that a notification has named. Raises like `work`.

    The answer has no job if another worker was faster. None means that the caller must use `work` instead.
    """
    result = await conn.fetch(prepared_statement("claim_one", schema), {"session": session, "id": job_id})
    if not result:
        return None
    [(*job, now)] = result
    return WorkAnswer([] if job[0] is None else [ClaimedJob(*job)], {}, 0, [], True, None, now, starts_recorded=True)


async def fill_batches(
    conn: ServiceConnection,
    schema: str,
    *,
    session: int,
    batches: Sequence[BatchRequest],
    in_order: bool = False,
    foreign: Iterable[str] = (),
    running: int = 0,
) -> tuple[WorkAnswer, dict[int, int]]:
    """Claim jobs for *batches*, which are of one lane. Raises like `work`.

    Returns:
        The jobs, and how many each batch lacks although others of its kind are waiting, by the id of its last job.
    """
    queue, priority = batches[0].last.queue, batches[0].last.priority
    requests = [
        {"id": last.id, "wanted": wanted, "headers": headers, "most_rows": most_rows, "has_slot": has_slot}
        for last, wanted, headers, most_rows, has_slot in batches
    ]
    result = await conn.fetch(
        prepared_statement("fill_batches", schema),
        {
            "session": session,
            "queues": raw_quoted([queue]),
            "priorities": raw_numbers([priority]),
            "mark_at": raw_quoted([mark_at(int(min(batch.last.run_at for batch in batches) * 1e6) - 1)]),
            "batches": to_json(requests).decode(),
            "limit": sum(batch.wanted for batch in batches),
            "in_order": in_order,
            "foreign": raw_quoted(foreign),
            "running": raw_numbers([running]),
        },
    )
    control = from_json(result.pop()[3])
    jobs = [ClaimedJob(id_, token, kind, queue, priority, *rest) for id_, token, kind, *rest in result]
    answer = WorkAnswer(
        [job for job in jobs if job.payload], {}, acked=0, lost=[], short=False, next_s=None, now=control["now"],
        limited=frozenset(control["limited"] or ()), bytes=control["bytes"],
        jobs_over_byte_limit=tuple(job for job in jobs if not job.payload),
    )  # fmt: skip
    return answer, {int(job_id): count for job_id, count in control["lacking"].items()}


async def read_ahead(
    conn: ServiceConnection,
    schema: str,
    scans: Sequence[Scan],
    *,
    most_rows: int,
    lookback_s: float = 0.0,
    rewind: int = 0,
    enough: int | None = None,
    soon_s: float = 0.0,
) -> list[DueJobs]:
    """See functions/054_read_ahead.sql. Of any two *scans*, one must skip all kinds that the other skips."""
    skipped = dict.fromkeys(kind for kinds in sorted({scan.skipped for scan in scans}, key=len) for kind in kinds)
    result = await conn.fetch(
        prepared_statement("read_ahead", schema),
        {
            "queues": raw_quoted([scan.lane.queue for scan in scans]),
            "priorities": raw_numbers([scan.lane.priority for scan in scans]),
            "mark_at": raw_quoted([scan.mark.at for scan in scans]),
            "mark_id": raw_numbers([scan.mark.id for scan in scans]),
            "cursor_at": raw_quoted([scan.cursor.at for scan in scans]),
            "cursor_id": raw_numbers([scan.cursor.id for scan in scans]),
            "skips": raw_numbers([len(scan.skipped) for scan in scans]),
            "wanted": raw_numbers([scan.wanted for scan in scans]),
            "skipped": raw_quoted(skipped),
            "lookback_s": lookback_s,
            "most_rows": most_rows,
            "rewind": rewind,
            "enough": enough,
            "soon_s": soon_s,
        },
    )
    return [
        DueJobs(kinds, is_limited, expiring, Mark(at, job_id), has_more)
        for kinds, _, expiring, at, job_id, has_more, is_limited in result
    ]


async def connection_limits(conn: AsyncConnection, schema: str) -> list[ConnectionLimit]:
    """The limits on connections that apply to this one, and how much of each is used."""
    result = await rows(conn, schema, "connection_limits", pooled=is_pooled(conn), pid=conn.info.backend_pid)
    return [ConnectionLimit._make(row) for row in result]


async def take_over(
    conn: ServiceConnection, schema: str, *, session: int, origin: int, runs: Sequence[tuple[int, int]]
) -> tuple[list[ClaimedJob], float]:
    """Move *runs* (job id, token) from the session *origin* to *session*. Raises like `work`.

    Returns:
        The jobs that were moved, and the database's time if there are any.
    """
    ids, claims = raw_numbers([run[0] for run in runs]), raw_numbers([run[1] for run in runs])
    values = {"session": session, "origin": origin, "ids": ids, "claims": claims}
    moved = await conn.fetch(prepared_statement("take_over", schema), values)
    jobs = {row[0]: ClaimedJob(*row[:-1]) for row in moved}
    return [jobs[job_id] for job_id, _ in runs if job_id in jobs], moved[0][-1] if moved else 0.0


async def put_back(
    conn: AsyncConnection,
    schema: str,
    *,
    lanes: Sequence[Lane],
    marks: Sequence[Mark],
    known: Iterable[str],
    due_s: float,
    limit_s: float,
    limit: int,
) -> tuple[int, bool]:
    """Postpone due jobs whose kinds are not *known*, without claiming them.

    Args:
        due_s: Only jobs that have been due for this long, so that workers that know the kind can take them first.
        limit_s: Only jobs whose kind has been unknown for less than this. The others are left to a claim.
        limit: The most rows to read.

    Returns:
        How many jobs were moved, and whether there may be more.
    """
    result = await rows(
        conn,
        schema,
        "put_back",
        queues=quoted(lane.queue for lane in lanes),
        priorities=numbers(lane.priority for lane in lanes),
        mark_at=quoted(mark.at for mark in marks),
        mark_id=numbers(mark.id for mark in marks),
        known=quoted(known),
        due_s=due_s,
        limit_s=limit_s,
        limit=limit,
    )
    [(moved, has_more)] = result
    return moved, has_more
