"""The statements other than `work()` that store the outcomes of runs: results, failures, progress and costs.

`keep` says what the history keeps of a job: 0 nothing, 1 its row without the payload, 2 everything.
"""

import json
from collections.abc import Sequence
from typing import Any

from psycopg import AsyncConnection
from psycopg import Connection as SyncConnection

from supervisor.core.adapters.operation import Operation
from supervisor.core.db.arrays import numbers, quoted, texts
from supervisor.core.db.connections.service_connection import ServiceConnection, prepared_statement
from supervisor.core.db.fetch import execute, rows, rows_sync
from supervisor.core.db.queries.last_statement import LastStatement
from supervisor.core.db.sending import ask
from supervisor.core.model.claims import (
    Ack,
    ClaimedJob,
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
    """Store unsuccessful outcomes, or release jobs. A job that is missing from the result has lost its lease."""
    settled_rows = await rows(conn, schema, "settle", **settle_parameters(session, settlements, keep, unknown_limit_s))
    return [SettledJob(*row) for row in settled_rows]


async def settle_prepared(
    conn: ServiceConnection,
    schema: str,
    *,
    session: int,
    settlements: Sequence[Settlement],
    keep: int,
    unknown_limit_s: float,
) -> list[SettledJob]:
    """Do what `settle` does, outside of a transaction and without a cursor."""
    settled_rows = await conn.fetch(
        prepared_statement("settle", schema), settle_parameters(session, settlements, keep, unknown_limit_s)
    )
    return [SettledJob(*row) for row in settled_rows]


def settle_parameters(
    session: int, settlements: Sequence[Settlement], keep: int, unknown_limit_s: float
) -> dict[str, object]:
    """The parameters of settle."""
    outcomes = [item.outcome for item in settlements]
    return {
        "session": session,
        "ids": numbers([item.id for item in settlements]),
        "claims": numbers([item.token for item in settlements]),
        "events": quoted([outcome.event for outcome in outcomes]),
        "errors": quoted([outcome.error for outcome in outcomes]),
        "reasons": quoted([outcome.sql_reason for outcome in outcomes]),
        "delays_s": numbers([outcome.delay for outcome in outcomes]),
        "bases_s": numbers([item.base_s for item in settlements]),
        "caps_s": numbers([item.cap_s for item in settlements]),
        "keep": keep,
        "limit_s": unknown_limit_s,
    }


type End = tuple[Ack, str | None, float | None]
"""A successful run: its acknowledgement, its result as JSON text, and its retention (`Run.result_and_retention`)."""


async def finish_with_results(
    conn: ServiceConnection, schema: str, *, session: int, kept: Sequence[End], keep: int
) -> set[int]:
    """Acknowledge runs and store their results.

    Returns:
        The ids that were acknowledged. A run that has lost its lease is missing.

    Raises:
        psycopg.Error QS001: The session is closed. Nothing was acknowledged.
    """
    kept = list({result[0].id: result for result in sorted(kept, key=lambda result: result[0])}.values())
    acknowledged = await conn.fetch(
        prepared_statement("finish_with_results", schema), finish_with_results_parameters(session, kept, keep)
    )
    return {row[0] for row in acknowledged}


def bury_parameters(job: ClaimedJob, error: str | None, keep: int) -> dict[str, object]:
    """The parameters of bury_finished."""
    columns = {name: getattr(job, name) for name in ("id", "kind", "queue", "priority", "max_attempts", "crashes")}
    columns |= {"claims": job.token, "attempts": job.attempt, "last_error": error}
    return {"job": json.dumps(columns), "payload": job.payload, "headers": job.headers, "keep": keep}


async def bury_if_finished(conn: AsyncConnection, schema: str, job_id: int, token: int, error: str | None) -> bool:
    """Make the job of a dead worker dead if the history says that its run has finished it. Return whether it is."""
    job = json.dumps({"id": job_id, "claims": token, "last_error": error})
    await rows(conn, schema, "bury_finished", job=job, payload=None, headers=None, keep=1)
    return bool(await rows(conn, schema, "is_dead_after_commit", id=job_id))


def discarded_parameters(runs: Sequence[tuple[int, int]]) -> dict[str, object]:
    """The parameters of mark_discarded. Each of *runs* is a job's id and a token."""
    return {"ids": numbers([job_id for job_id, _ in runs]), "claims": numbers([token for _, token in runs])}


def finish_with_results_parameters(session: int, ends: Sequence[End], keep: int) -> dict[str, object]:
    """The parameters of finish_with_results."""
    return {
        "session": session,
        "ids": numbers([ack.id for ack, _, _ in ends]),
        "claims": numbers([ack.token for ack, _, _ in ends]),
        "took": numbers([ack.took_s for ack, _, _ in ends]),
        "keep": keep,
        "results": quoted([value for _, value, _ in ends]),
        "for_s": numbers([kept_s for _, _, kept_s in ends]),
    }


def has_written(schema: str) -> Operation[bool]:
    """Whether the open transaction has run a writing statement."""
    [(answer,)] = yield from ask(schema, "has_written")
    return bool(answer)


def ack_statement(session: int, ends: Sequence[End], keep: int, *, if_written: bool = False) -> LastStatement:
    """The statement that acknowledges jobs in their handler's transaction; with *if_written*, unless it only read."""
    ack, _, kept_s = ends[0]
    if len(ends) > 1 or kept_s is not None:
        arrays = finish_with_results_parameters(session, ends, keep)
        if if_written:
            return LastStatement("finish_with_results_if_written", arrays, None, is_conditional=True, has_texts=True)
        return LastStatement("finish_with_results", arrays, len(ends))
    parameters: dict[str, object] = {
        "session": session,
        "id": ack.id,
        "claims": ack.token,
        "took": ack.took_s,
        "keep": keep,
    }
    return LastStatement("finish_job_if_written" if if_written else "finish_job", parameters, None, if_written)


async def store_progress(
    conn: AsyncConnection, schema: str, *, session: int, reports: Sequence[tuple[int, int, float, str | None]]
) -> None:
    """Store the progress of runs. Each of *reports* is (id, token, share, note).

    Jobs that the session no longer holds are skipped. If a job has several runs, only the latest one is sent.
    """
    reports = list({report[0]: report for report in sorted(reports, key=lambda report: report[:2])}.values())
    await execute(
        conn,
        schema,
        "say_progress",
        session=session,
        ids=numbers([report[0] for report in reports]),
        claims=numbers([report[1] for report in reports]),
        shares=numbers([report[2] for report in reports]),
        notes=texts(report[3] for report in reports),
    )


type Cost = tuple[int, int, int]
"""How much of its key's rate a run has used: the job's id, the token, the cost."""


async def store_rate_costs(
    conn: AsyncConnection[Any], schema: str, session: int, costs: Sequence[Cost], *, if_written: bool = False
) -> None:
    """Store the actual costs of runs. Call this before storing their outcomes. Runs without a lease are skipped.

    With *if_written*, a transaction that has only read stores nothing.
    """
    if costs:
        await rows(
            conn, schema, "note_spent_if_written" if if_written else "note_spent", **_cost_parameters(session, costs)
        )


def store_rate_costs_sync(
    conn: SyncConnection[Any], schema: str, session: int, costs: Sequence[Cost], *, if_written: bool = False
) -> None:
    """Do what `store_rate_costs` does, on a sync connection."""
    if costs:
        rows_sync(
            conn, schema, "note_spent_if_written" if if_written else "note_spent", **_cost_parameters(session, costs)
        )


def _cost_parameters(session: int, costs: Sequence[Cost]) -> dict[str, object]:
    ids, tokens, spent = (numbers(column) for column in zip(*costs, strict=True))
    return {"session": session, "ids": ids, "claims": tokens, "spent": spent}
