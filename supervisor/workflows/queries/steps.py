"""The SQL statements for a job's journal (its recorded steps): storing steps, reading them, and waiting in them.

Elsewhere: the SQL functions (workflows/sql/journal.sql); what a run does with its steps (workflows/).
"""

import json
import re
from collections.abc import Collection, Mapping, Sequence
from datetime import datetime
from typing import Any, Final, NamedTuple, TypedDict

from pydantic_core import from_json, to_json

from supervisor.core.adapters.operation import Operation
from supervisor.core.db.arrays import decode_raw_literals, numbers, raw_json_array, raw_numbers, raw_quoted
from supervisor.core.db.connections.service_connection import ServiceConnection, prepared_statement
from supervisor.core.db.fetch import FetchedRow
from supervisor.core.db.sending import ask
from supervisor.core.model.steps import EXACT_RESULT_SEPARATOR
from supervisor.core.runtime.encryption import keyring, seal, unseal
lazy from supervisor.core.model import unset_fields

PAST: Final = "past"
"""The kind of journal rows that no longer represent steps (see `read_journals`)."""
INFERRED: Final = "inferred"
"""The kind of the row which says that a supervisor with inferred replay may have run the job."""

_ARGUMENT_DIGEST: Final = re.compile(r"[0-9a-f]{12}")
_BRANCH_DIGEST: Final = re.compile(r"(?<=~)[0-9a-f]{8,}|(?<=^/)[0-9a-f]{16}")


class Identity(TypedDict, total=False):
    """Metadata of a step that may reveal its arguments, and is therefore encrypted like its value.

    Attributes:
        key: Its `step_key`. For a gather, what the keys of its child jobs are derived from.
        reverses: It is a gather whose only job compensates a child saga.
        compensation: Its workflow declared a compensation for it.
        rejected: It has a compensation, and its only attempt raised `Reject`.
        waited_until: It is a compensation that has paused until this time of the database (calls/lost_calls.py).
        bound: As `Call.bound_args_digest`.
        fields, bound_fields: The `Fields` of its arguments, and of those in `bound` (journal/arguments.py).
        item, use: The item that the step is for, and the occurrence of the step's name for that item.
        item_path: The item's identifier in the database.
        at: When the handler received its outcome, in seconds since 1970.
        due: In a test, the time to which the clock advances when its wait ends.
        retried: Its timeout had expired, and was restarted.
        jobs: For a gather, a digest of each of its jobs.
        result, result_note: The job result that its function set, and the note of its unset fields, as JSON text.
        state, progress: The last report of its function: the `step_clock`, the time, the text and the note.
            The text of a state may be left out (journal/reports.py).
        hidden: The digest and branch of its origin, whose argument-derived parts are masked by asterisks in the row.
        worded: Its arguments can only contain the current texts of errors (journal/wordings.py).
    """

    key: str
    reverses: bool
    compensation: bool
    rejected: bool
    waited_until: float
    bound: str
    fields: dict[str, str]
    bound_fields: dict[str, str]
    item: int | str
    use: int
    item_path: str
    at: float
    due: float
    retried: bool
    jobs: list[str]
    result: str
    result_note: str
    state: tuple[int, float, str | None, str | None]
    progress: tuple[int, float, str | None, str | None]
    hidden: list[str]
    worded: bool
    unset: Any
    """The note of the fields in the step's value that were not set. A gather has one for each child's position."""


class StoredStep(NamedTuple):
    """One step that a job has begun. Migrations 0017, 0030 and 0044 and `read_journals` describe the fields."""

    name: str
    number: int
    place: int
    kind: str
    state: str
    value: str | None
    failures: int
    origin: str | None = None
    seen: int | None = None
    again: str | None = None
    took_s: float | None = None
    left_s: float | None = None
    ends: str | None = None
    ago_s: float | None = None
    last_error: str | None = None
    identity: Identity | None = None

    def with_note(self, note: Any) -> StoredStep:
        """Return the step with the *note* of the unset fields in its value, or without one."""
        if not note and "unset" not in (self.identity or ()):
            return self
        return self._replace(identity={**(self.identity or {}), "unset": note})


class StepNote(NamedTuple):
    """An update to one step that a run has to store. `id` and `token` identify the run.

    A note of the kind `state` or `progress` updates the job's row instead (journal/reports.py).

    Attributes:
        error, ran_s: The error and duration of the attempt that just finished. `ran_s` is None if there was none.
        pause_s: The delay before the step is retried.
    """

    id: int
    token: int
    step: StoredStep
    error: str | None = None
    ran_s: float | None = None
    pause_s: float | None = None

    def parameters(self, session: int) -> dict[str, object]:
        """The parameters of store_steps for this note alone."""
        return store_steps_parameters(session, [self])


class Wait(NamedTuple):
    """A step in which a job waits. Without *until* or *for_s*, the wait has no timeout."""

    name: str
    number: int
    place: int
    kind: str
    origin: str | None = None
    signal: str | None = None
    until: datetime | None = None
    for_s: float | None = None
    identity: Identity | None = None


class WaitAnswer(NamedTuple):
    """The state of a wait: "done" or "failed" since `ago_s`, or None with `left_s` remaining."""

    ends: str | None
    value: str | None
    ago_s: float | None
    left_s: float | None
    unset: str | None = None
    """The note of the fields in *value* that were not set, as it is stored."""


class EndOfJob(NamedTuple):
    """The outcome of a job. `value` is JSON text."""

    id: int
    status: str | None
    value: str | None
    reason: str | None
    error: str | None
    attempts: int | None


async def store_steps(conn: ServiceConnection, schema: str, session: int, notes: Sequence[StepNote]) -> set[int]:
    """Store *notes*, and return the indexes of those stored. The others belong to runs that have lost their leases."""
    rows = await conn.fetch(prepared_statement("store_steps", schema), _raw_store_parameters(session, notes))
    return {row[0] - 1 for row in rows}


def store_steps_parameters(session: int, notes: Sequence[StepNote]) -> dict[str, object]:
    """The parameters of store_steps."""
    return decode_raw_literals(_raw_store_parameters(session, notes))


def _raw_store_parameters(session: int, notes: Sequence[StepNote]) -> dict[str, object]:
    ids, tokens, steps, errors, ran_s, pauses_s = zip(*notes, strict=True)
    names, uses, places, kinds, states, values, failures, _, seens, agains, *_ = zip(*steps, strict=True)
    return {
        "session": session,
        "ids": raw_numbers(ids),
        "claims": raw_numbers(tokens),
        "names": raw_quoted(names),
        "numbers": raw_numbers(uses),
        "places": raw_numbers(places),
        "kinds": f"{{{','.join(kinds)}}}",
        "states": f"{{{','.join(states)}}}",
        "vals": raw_quoted(
            values
            if keyring() is None
            else [step.value if step.kind == "progress" else step.value and seal(step.value) for step in steps]
        ),
        "failures": raw_numbers(failures),
        "errors": _sparse_array(errors),
        "ran_s": raw_numbers(ran_s),
        **_identity_parameters(steps),
        "seens": raw_numbers(seens),
        "agains": _sparse_array(agains),
        "pauses_s": b"{}" if pauses_s.count(None) == len(notes) else raw_numbers(pauses_s),
    }


def _identity_parameters(steps: Sequence[StoredStep | Wait]) -> dict[str, bytes | str]:
    """The parameters for the origins and identities of *steps*."""
    plain_identities = [step.identity for step in steps]
    identities: bytes | str
    if keyring() is None or not steps:
        origins = raw_quoted([step.origin for step in steps])
        identities = raw_json_array(plain_identities)
    else:
        origins, identities = map(
            raw_quoted, zip(*[_encrypt_identity(step.origin, step.identity) for step in steps], strict=True)
        )
    items = [identity["item_path"] if identity and "item_path" in identity else None for identity in plain_identities]
    return {"origins": origins, "identities": identities, "items": _sparse_array(items)}


def _encrypt_identity(origin: str | None, identity: Identity | None) -> tuple[str | None, str | None]:
    """Encrypt *identity* together with the digests in *origin*, which would let a reader verify a guessed argument."""
    if identity is None:
        return origin, None
    if origin is not None:
        turn, digest, code, branch = origin.split(" ", 3)
        identity = identity | {"hidden": [digest, branch]}
        origin = f"{turn} {_ARGUMENT_DIGEST.sub('*', digest)} {code} {_BRANCH_DIGEST.sub('*', branch)}"
    return origin, seal(to_json(identity).decode())


def read_step(row: Sequence[Any]) -> StoredStep:
    """The step in a *row* of `read_journals`, decrypted. Raises CannotDecrypt."""
    identity = None if row[-1] is None else from_json(unseal(row[-1]))
    step = StoredStep._make((*row[:-1], identity))
    if identity and "hidden" in identity and step.origin and "*" in step.origin:
        (turn, _, code, _) = step.origin.split(" ", 3)
        (digest, branch) = identity["hidden"]
        step = step._replace(origin=f"{turn} {digest} {code} {branch}")
    if step.ends and step.value and EXACT_RESULT_SEPARATOR in step.value:
        value, note = step.value.split(EXACT_RESULT_SEPARATOR)
        step = step._replace(value=value).with_note(unset_fields.read(note))
    elif step.ends and step.kind == "message":  # an abandoned wait may have had another message
        step = step.with_note(None)
    return with_decrypted_value(step)


def _sparse_array(values: Sequence[str | None]) -> bytes | str:
    """Encode a mostly empty text array. "{}" suffices if all are missing, since out-of-range elements read as null."""
    return raw_quoted(values) if any(values) else b"{}"


def with_decrypted_value[T: (StoredStep, WaitAnswer, EndOfJob)](record: T) -> T:
    """Return *record* with its value decrypted. Raises CannotDecrypt."""
    if record.value is None:
        return record
    value = unseal(record.value)
    return record if value is record.value else record._replace(value=value)


def journal_of(schema: str, job_id: int) -> Operation[list[StoredStep]]:
    """The job's recorded steps in order, followed by its rows of the kind PAST."""
    return [read_step(row[1:]) for row in (yield from ask(schema, "journal_of", ids=numbers([job_id])))]


def repeatable_kinds(schema: str, jobs: Mapping[int, str]) -> Operation[list[str]]:
    """The kinds of those *jobs*, given as kinds by id, that exist without a unique key."""
    rows = yield from ask(schema, "jobs_without_key", ids=numbers(list(jobs)))
    return [kind for job_id, kind in rows if jobs[job_id] == kind]


def now(schema: str) -> Operation[float]:
    """The database's clock, in seconds since 1970."""
    [(seconds,)] = yield from ask(schema, "now")
    return float(seconds)


async def journals(conn: ServiceConnection, schema: str, ids: Collection[int]) -> dict[int, list[FetchedRow]]:
    """Read the journals of several jobs. Pass each row to `read_step`."""
    rows_by_job = _by_job(await conn.fetch(prepared_statement("journal_of", schema), {"ids": numbers(sorted(ids))}))
    return {job_id: rows_by_job.get(job_id, []) for job_id in ids}


def await_steps(
    schema: str, session: int, job_id: int, token: int, waits: Sequence[Wait]
) -> Operation[list[WaitAnswer] | None]:
    """Record that a run waits in exactly these steps, and return their states, or None if its lease is lost."""
    rows = yield from ask(
        schema, "await_steps", **decode_raw_literals(_await_parameters(session, {(job_id, token): waits}))
    )
    return read_wait_answers([row[1:] for row in rows]) if rows else None


async def await_all(
    conn: ServiceConnection, schema: str, session: int, runs: Mapping[tuple[int, int], Sequence[Wait]]
) -> dict[int, list[FetchedRow]]:
    """`await_steps` for several *runs*, keyed by (id, token). Pass the rows of each held job to `read_wait_answers`."""
    return _by_job(await conn.fetch(prepared_statement("await_steps", schema), _await_parameters(session, runs)))


def read_wait_answers(rows: Sequence[Sequence[Any]]) -> list[WaitAnswer]:
    """The answers in one job's *rows* of `await_steps`, decrypted. Raises CannotDecrypt."""
    return [with_decrypted_value(WaitAnswer(*row)) for row in rows[1:]]


def _await_parameters(session: int, runs: Mapping[tuple[int, int], Sequence[Wait]]) -> dict[str, object]:
    waits = [wait for run_waits in runs.values() for wait in run_waits]
    return {
        "session": session,
        "ids": raw_numbers([job_id for job_id, _ in runs]),
        "claims": raw_numbers([token for _, token in runs]),
        "jobs": raw_numbers([job_id for (job_id, _), run_waits in runs.items() for _ in run_waits]),
        "names": raw_quoted([wait.name for wait in waits]),
        "numbers": raw_numbers([wait.number for wait in waits]),
        "places": raw_numbers([wait.place for wait in waits]),
        "kinds": raw_quoted([wait.kind for wait in waits]),
        "signals": raw_quoted([wait.signal for wait in waits]),
        "untils": raw_quoted([None if wait.until is None else wait.until.isoformat() for wait in waits]),
        "fors_s": raw_numbers([wait.for_s for wait in waits]),
        **_identity_parameters(waits),
    }


def _by_job(rows: Sequence[FetchedRow]) -> dict[int, list[FetchedRow]]:
    rows_by_job: dict[int, list[FetchedRow]] = {}
    for row in rows:
        rows_by_job.setdefault(row[0], []).append(row[1:])
    return rows_by_job


def start_afresh(
    schema: str, session: int, job_id: int, token: int, payload: str, headers: Mapping[str, object]
) -> Operation[bool | None]:
    """Delete the job's steps, replace its payload and add *headers*. Return None if the run has lost its lease."""
    [row] = yield from ask(
        schema, "start_afresh", session=session, id=job_id, claims=token, payload=payload, headers=json.dumps(headers)
    )
    return True if row[0] else None
