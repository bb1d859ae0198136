"""The statements that store what came of runs, outside of a claim: results, failures, progress and costs."""

from collections.abc import Iterator, Sequence
from typing import Any, TypeAlias

import psycopg
from psycopg import AsyncConnection
from psycopg import Connection as SyncConnection

from supervisor.db.arrays import numbers, quoted, texts
from supervisor.db.fetch import FetchedRow, rows, rows_sync
from supervisor.db.queries.sessions import SESSION_CLOSED
from supervisor.db.sending import array
from supervisor.db.statements import statement
from supervisor.model.claims import (
    Ack,
    SettledJob,
    Settlement,
)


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
        errors=array(item.outcome.error for item in settlements),
        reasons=array(item.outcome.need or item.outcome.reason for item in settlements),
        delays_s=numbers(item.outcome.delay for item in settlements),
        bases_s=numbers(item.base_s for item in settlements),
        caps_s=numbers(item.cap_s for item in settlements),
        keep=keep,
        limit_s=unknown_limit_s,
    )
    return [SettledJob(*row) for row in found]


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
