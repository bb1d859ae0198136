"""The statements of durable jobs, with one typed function for each: store steps, read them, wait in them.

Elsewhere: the SQL functions (schema/functions/057_steps.sql); what a run does with its steps (worker/steps.py).
"""

from collections.abc import Sequence
from datetime import datetime
from typing import Any, NamedTuple, TypeVar

from psycopg import AsyncConnection, Connection

from supervisor.db.fetch import FetchedRow, rows, rows_sync
from supervisor.db.queries.worker import numbers, quoted, texts
from supervisor.runtime.encryption import open_, seal


class StoredStep(NamedTuple):
    """One step that a job has begun. `value` is JSON text."""

    name: str
    number: int
    place: int
    kind: str
    state: str
    value: str | None
    failures: int


class StepNote(NamedTuple):
    """What a run has to store about one of its steps. `id` and `token` name the run."""

    id: int
    token: int
    step: StoredStep
    error: str | None = None
    ran_s: float = 0.0


class Wait(NamedTuple):
    """Where a job waits, and for what. Without *until* and *for_s* there is no limit."""

    name: str
    number: int
    place: int
    kind: str
    until: datetime | None = None
    for_s: float | None = None
    signal: str | None = None
    jobs: tuple[int, ...] | None = None


class WaitAnswer(NamedTuple):
    """The answer: waiting, done, failed, or None if the run has lost its job. `jobs` are those of the step."""

    state: str | None
    value: str | None
    jobs: list[int] | None


class EndOfJob(NamedTuple):
    """How a job has ended. `value` is JSON text."""

    id: int
    status: str | None
    value: str | None
    reason: str | None
    error: str | None
    attempts: int | None


async def note_steps(conn: AsyncConnection[Any], schema: str, session: int, notes: Sequence[StepNote]) -> set[int]:
    """Store *notes*. Return the indexes of those that were stored. The others are of runs that have lost their jobs."""
    return _stored(await rows(conn, schema, "note_steps", **noted(session, notes)))


def note_steps_sync(conn: Connection[Any], schema: str, session: int, notes: Sequence[StepNote]) -> set[int]:
    """Do what `note_steps` does, on a sync connection."""
    return _stored(rows_sync(conn, schema, "note_steps", **noted(session, notes)))


def noted(session: int, notes: Sequence[StepNote]) -> dict[str, object]:
    """The parameters of note_steps."""
    return {
        "session": session,
        "ids": numbers(note.id for note in notes),
        "claims": numbers(note.token for note in notes),
        "names": quoted(note.step.name for note in notes),
        "numbers": numbers(note.step.number for note in notes),
        "places": numbers(note.step.place for note in notes),
        "kinds": quoted(note.step.kind for note in notes),
        "states": quoted(note.step.state for note in notes),
        "vals": texts(stored_value(note.step) for note in notes),
        "failures": numbers(note.step.failures for note in notes),
        "errors": texts(note.error for note in notes),
        "ran_s": numbers(note.ran_s for note in notes),
    }


def stored_value(step: StoredStep) -> str | None:
    """The value of *step* as it is stored: encrypted if this process has keys."""
    return None if step.value is None else seal(step.value)


T = TypeVar("T", StoredStep, WaitAnswer, EndOfJob)


def readable(found: T) -> T:
    """Return what the database has answered, with its value decrypted. Raises CannotDecrypt."""
    return found if found.value is None else found._replace(value=open_(found.value))


def _stored(found: Sequence[FetchedRow]) -> set[int]:
    return {row[0] - 1 for row in found}


async def steps_of(conn: AsyncConnection[Any], schema: str, job_id: int) -> list[StoredStep]:
    """The steps that a job has begun, in their order."""
    return [readable(StoredStep(*row)) for row in await rows(conn, schema, "steps_of", id=job_id)]


async def wait_step(
    conn: AsyncConnection[Any], schema: str, session: int, job_id: int, token: int, wait: Wait
) -> WaitAnswer:
    """Let the run *job_id*, *token* wait, or learn that its wait is over. It may be sent again after a lost answer."""
    [row] = await rows(conn, schema, "wait_step", **waiting(session, job_id, token, wait))
    return readable(WaitAnswer(*row))


def waiting(session: int, job_id: int, token: int, wait: Wait) -> dict[str, object]:
    """The parameters of wait_step."""
    given = wait._asdict() | {"jobs": None if wait.jobs is None else numbers(wait.jobs)}
    return {"session": session, "id": job_id, "claims": token, **given}
