"""The statements of a worker, with one typed function for each: claim, acknowledge, settle, and those of its session.

Each function takes a connection, sends one statement of worker.sql and returns its answer. The header of the statement
says what a missing row means. These functions do not retry, log or keep any state.

Elsewhere: connections and errors (db/connections/link.py); the statements of the parent (parent.py); enqueueing
(enqueue.py); commands of operators (job_commands.py).
"""

from collections.abc import Iterable, Iterator, Sequence
from typing import Any, Final, TypeAlias

import psycopg
from psycopg import AsyncConnection
from psycopg import Connection as SyncConnection
from pydantic_core import from_json

from supervisor.db.connections.service_connection import ServiceConnection, prepared
from supervisor.db.fetch import FetchedRow, rows, rows_sync
from supervisor.db.statements import statement
from supervisor.model.claims import (
    SUSPECTS,
    Ack,
    ClaimedJob,
    Lane,
    Mark,
    SettledJob,
    Settlement,
    UnfinishedLane,
    WorkAnswer,
)

SESSION_CLOSED: Final = "QS001"
"""The SQLSTATE of a statement whose session is closed."""


Connection: TypeAlias = AsyncConnection
"""The type of a connection, for layers that pass it on without importing the driver."""


def numbers(values: Iterable[float | None]) -> str:
    """An array literal of numbers. For long lists the driver's own conversion takes longer than the statement."""
    return "{" + ",".join(map(repr, values)).replace("None", "NULL") + "}"


def seconds(values: Iterable[float]) -> str:
    """An array literal of durations, exact to the microsecond. Writing floats in full takes ten times as long."""
    return "{" + ",".join([f"{int(value * 1e6)}e-6" for value in values]) + "}"


def texts(values: Iterable[str | None]) -> list[str | None]:
    """A text array parameter."""
    return list(values)


def quoted(values: Iterable[str]) -> str:
    """An array literal of texts. Backslashes and double quotes are escaped."""
    return "{" + ",".join('"' + value.replace("\\", "\\\\").replace('"', '\\"') + '"' for value in values) + "}"


def row_places(tids: Sequence[str]) -> str:
    """An array literal of the places of rows (ctid)."""
    return '{"' + '","'.join(tids) + '"}' if tids else "{}"


async def work(
    conn: ServiceConnection,
    schema: str,
    *,
    session: int,
    acks: Sequence[Ack] = (),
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

    Any number of workers may call this at once. Each job goes to one of them. The claimed jobs are sorted by lane, and
    then by (run_at, id). Their attempt and token are already raised. If a job has several acks, only the one of its
    latest run is sent, because the others are stale.

    Args:
        hands: The most jobs to claim from queues with a limit. None: *limit*.
        slots: How many of the claimed jobs can start at once. They get had_slot. None: *limit*.
        foreign: Kinds that are left to other supervisors.
        running: For each lane, how many jobs of its queue this worker holds. Without it, the worker gets no jobs of
            queues that have a limit within each worker.
        backlog: The lane in which to skip what other workers have claimed meanwhile.

    Raises:
        psycopg.Error QS001: The session is closed. Nothing was acknowledged or claimed.
    """
    latest = {ack.id: ack for ack in sorted(acks)}.values()
    ids, tokens, took, tids = zip(*latest, strict=True) if acks else ((), (), (), ())
    found = await conn.fetch(
        prepared("work", schema),
        {
            "session": session,
            "ids": numbers(ids),
            "claims": numbers(tokens),
            "took": seconds(took),
            "keep": keep,
            "queues": quoted(lane.queue for lane in lanes),
            "priorities": numbers(lane.priority for lane in lanes),
            "mark_at": quoted(mark.at for mark in marks),
            "mark_id": numbers(mark.id for mark in marks),
            "limit": limit,
            "lookback_s": lookback_s,
            "hands": limit if hands is None else hands,
            "tids": row_places(tids) if all(tids) else None,
            "slots": limit if slots is None else slots,
            "foreign": quoted(foreign),
            "running": None if running is None else numbers(running),
            "backlog": backlog and backlog.position + 1,
            "since": backlog and backlog.since,
        },
    )
    control = from_json(found.pop()[4])
    claimed: list[ClaimedJob] = []
    position, queue, priority = 0, "", 0
    for row in found:
        if row[0] != position:
            position = row[0]
            lane = lanes[position - 1]
            queue, priority = lane.queue, lane.priority - SUSPECTS * lane.suspects
        claimed.append(
            ClaimedJob(
                row[1], row[2], row[3], queue, priority, row[4], row[5], row[6], row[7], row[8], row[9], row[10],
                row[11], row[12], row[13],
            )
        )  # fmt: skip
    marked = control["marks"]
    new_marks = {
        position - 1: Mark(at, id_)
        for position, at, id_ in zip(marked["lanes"], marked["at"], marked["ids"], strict=True)
    }
    return WorkAnswer(
        claimed,
        new_marks,
        control["acked"],
        control["lost"] or [],
        control["short"],
        control["next"],
        control["now"],
        frozenset(position - 1 for position in control["unread"]),
        frozenset(control["limited"] or ()),
        control["blocked"],
        control["left"],
    )


async def finish_with_results(
    conn: AsyncConnection, schema: str, *, session: int, kept: Sequence[tuple[Ack, str, float]], keep: int
) -> set[int]:
    """Acknowledge runs and store their results. Each of *kept* is (ack, JSON text, seconds to keep it).

    Returns:
        The ids that were acknowledged. A run that has lost its lease is missing.

    Raises:
        psycopg.Error QS001: The session is closed. Nothing was acknowledged.
    """
    kept = list({one[0].id: one for one in sorted(kept, key=lambda one: one[0])}.values())
    found = await rows(conn, schema, "finish_with_results", **with_results(session, kept, keep))
    return {row[0] for row in found}


def with_results(session: int, kept: Sequence[tuple[Ack, str, float]], keep: int) -> dict[str, object]:
    """The parameters of finish_with_results."""
    return {
        "session": session,
        "ids": numbers([ack.id for ack, _, _ in kept]),
        "claims": numbers([ack.token for ack, _, _ in kept]),
        "took": numbers([ack.took_s for ack, _, _ in kept]),
        "keep": keep,
        "results": texts(str(value) for _, value, _ in kept),
        "for_s": numbers([kept_s for _, _, kept_s in kept]),
    }


End: TypeAlias = tuple[Ack, str | None, float]
"""The end of a run in the transaction of its handler: the ack, the result as JSON text, and how long it is kept."""


async def finish(conn: AsyncConnection[Any], schema: str, session: int, ends: Sequence[End], keep: int) -> bool:
    """Acknowledge jobs in the open transaction of their handler. Return False if the lease of one was lost.

    So the handler's writes and the end of the jobs commit together.
    """
    try:
        for name, parameters, count in finishing(session, ends, keep):
            if _acked(name, await rows(conn, schema, name, **parameters)) != count:
                return False
    except psycopg.Error as error:
        if error.sqlstate == SESSION_CLOSED:
            return False
        raise
    return True


def finish_sync(conn: SyncConnection[Any], schema: str, session: int, ends: Sequence[End], keep: int) -> bool:
    """Do what `finish` does, on a sync connection."""
    try:
        for name, parameters, count in finishing(session, ends, keep):
            if _acked(name, rows_sync(conn, schema, name, **parameters)) != count:
                return False
    except psycopg.Error as error:
        if error.sqlstate == SESSION_CLOSED:
            return False
        raise
    return True


def finishing(session: int, ends: Sequence[End], keep: int) -> Iterator[tuple[str, dict[str, Any], int]]:
    """The statements that acknowledge jobs: one for those with a result, one for the others.

    Each comes with its parameters and the number of its jobs.
    """
    with_result = [(ack, result, kept_s) for ack, result, kept_s in ends if result is not None]
    if with_result:
        yield "finish_with_results", with_results(session, with_result, keep), len(with_result)
    acks = [ack for ack, result, _ in ends if result is None]
    if acks:
        ids, claims, took = (numbers(column) for column in zip(*(ack[:3] for ack in acks), strict=True))
        yield "finish", {"session": session, "ids": ids, "claims": claims, "took": took, "keep": keep}, len(acks)


def _acked(name: str, answer: list[FetchedRow]) -> int:
    """How many jobs a statement of `finishing` has acknowledged: one returns their ids, the other one their number."""
    return len(answer) if name == "finish_with_results" else int(answer[0][0])


async def say_progress(
    conn: AsyncConnection, schema: str, *, session: int, words: Sequence[tuple[int, int, float, str | None]]
) -> None:
    """Store the progress of runs. Each of *words* is (id, token, share, note).

    Jobs that the session no longer holds are skipped. If a job has several runs, only the latest one is sent.
    """
    words = list({word[0]: word for word in sorted(words, key=lambda word: word[:2])}.values())
    await conn.execute(
        statement("say_progress", schema),
        {
            "session": session,
            "ids": numbers([word[0] for word in words]),
            "claims": numbers([word[1] for word in words]),
            "shares": numbers([word[2] for word in words]),
            "notes": texts(word[3] for word in words),
        },
    )


Cost: TypeAlias = tuple[int, int, int]
"""How much of its key's rate a run has used: the job's id, the token, the cost."""


async def note_spent(conn: AsyncConnection[Any], schema: str, session: int, costs: Sequence[Cost]) -> None:
    """Store what runs have cost. Their ends must be stored later. Runs that the session no longer holds are skipped."""
    if costs:
        await rows(conn, schema, "note_spent", **_spent(session, costs))


def note_spent_sync(conn: SyncConnection[Any], schema: str, session: int, costs: Sequence[Cost]) -> None:
    """Do what `note_spent` does, on a sync connection."""
    if costs:
        rows_sync(conn, schema, "note_spent", **_spent(session, costs))


def _spent(session: int, costs: Sequence[Cost]) -> dict[str, object]:
    ids, tokens, spent = (numbers(column) for column in zip(*costs, strict=True))
    return {"session": session, "ids": ids, "claims": tokens, "spent": spent}


async def claim_one(
    conn: ServiceConnection, schema: str, *, session: int, job_id: int
) -> tuple[ClaimedJob, float] | None:
    """Claim the job *job_id*, which a wake-up has named. Returns it with the database's time, or None: then use
    `work`. Raises what `work` does."""
    found = await conn.fetch(prepared("claim_one", schema), {"session": session, "id": job_id})
    if not found:
        return None
    [(id_, token, kind, queue, priority, payload, headers, attempt, most, crashes, timeout, created, due, tid, now)] = (
        found
    )
    return ClaimedJob(
        id_, token, kind, queue, priority, payload, headers, attempt, most, crashes, False, timeout, created, due, tid
    ), now  # fmt: skip


async def settle(
    conn: AsyncConnection,
    schema: str,
    *,
    session: int,
    settlements: Sequence[Settlement],
    keep: int,
    unknown_limit_s: float,
) -> list[SettledJob]:
    """End runs that did not succeed, or release jobs. If a job is missing in the answer, its lease was lost."""
    found = await rows(
        conn,
        schema,
        "settle",
        session=session,
        ids=numbers(item.id for item in settlements),
        claims=numbers(item.token for item in settlements),
        events=quoted(item.outcome.event for item in settlements),
        errors=texts(item.outcome.error for item in settlements),
        reasons=texts(item.outcome.need or item.outcome.reason for item in settlements),
        delays_s=numbers(item.outcome.delay for item in settlements),
        bases_s=numbers(item.base_s for item in settlements),
        caps_s=numbers(item.cap_s for item in settlements),
        keep=keep,
        limit_s=unknown_limit_s,
    )
    return [SettledJob(*row) for row in found]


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
    """Move due jobs whose kinds are not *known* to a later time, without claiming them.

    Args:
        due_s: Only jobs that have been due for so many seconds. Until then, workers that know the kind can take them.
        limit_s: Only jobs whose kind has been unknown for less than this. Others are left for a claim, which ends them.
        limit: The most rows to read.

    Returns:
        How many jobs were moved, and whether there may be more.
    """
    found = await rows(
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
    [(moved, more)] = found
    return moved, more


async def open_session(
    conn: AsyncConnection, schema: str, *, session: int, parent: int, name: str, lease_s: float
) -> None:
    """Open *session*. Its lease ends after *lease_s* seconds unless it is renewed."""
    await conn.execute(
        statement("open_session", schema), {"session": session, "parent": parent, "name": name, "lease_s": lease_s}
    )


async def close_session(conn: AsyncConnection, schema: str, *, session: int) -> None:
    """Close *session*. The next sweep releases the jobs that it still holds, without a charge."""
    await conn.execute(statement("close_session", schema), {"session": session})


async def move_session(
    conn: AsyncConnection,
    schema: str,
    *,
    old: int,
    new: int,
    parent: int,
    name: str,
    lease_s: float,
    held: Sequence[tuple[int, int]],
) -> set[int]:
    """Move the jobs of *held* (id, token) from session *old* to *new*. Return the ids that were moved."""
    held = list(dict(sorted(held)).items())
    found = await rows(
        conn,
        schema,
        "move_session",
        old=old,
        new=new,
        parent=parent,
        name=name,
        lease_s=lease_s,
        ids=numbers(job_id for job_id, _ in held),
        claims=numbers(token for _, token in held),
    )
    return {row[0] for row in found}


async def renew(conn: AsyncConnection, schema: str, *, sessions: Sequence[int], lease_s: float) -> set[int]:
    """Renew the leases of *sessions* to *lease_s* seconds from now. Sessions missing in the answer are closed."""
    found = await rows(conn, schema, "renew", ids=numbers(sessions), lease_s=lease_s)
    return {row[0] for row in found}


async def overtaken(conn: AsyncConnection, schema: str, runs: Sequence[tuple[int, int, bool]]) -> set[tuple[int, int]]:
    """Find runs whose results were certainly not stored, after the answer to the storing statement was lost.

    Each of *runs* is (id, token, whether its result removes the job from the table). Returns (id, token) pairs.
    """
    found = await rows(
        conn,
        schema,
        "overtaken",
        ids=numbers(run[0] for run in runs),
        claims=numbers(run[1] for run in runs),
        gone=[run[2] for run in runs],
    )
    return {(row[0], row[1]) for row in found}
