"""Enqueue jobs in the caller's own transaction.

    with conn.transaction():
        create_user(conn, ...)
        enqueue(conn, "email.welcome", {"user_id": 7})      # exists exactly when the user does

The functions accept connections of psycopg, Django, SQLAlchemy and asyncpg (adapters/), and return a coroutine for an
async connection. The connection may be in a transaction, in a savepoint or in neither.

A producer that does not import the handlers passes the job's kind. If it passes a Handler instead, the handler's
defaults apply, and the payload is validated against the handler's parameters.

    enqueue, handler.enqueue ----> one ---> one statement
    enqueue_many, .enqueue_many -> many --> one statement. A large bulk is sent in parts (bulk_parts.py), or with COPY
                                            if its jobs are plain, the driver is psycopg and the role may insert rows
    enqueue_batch ---------------> many --> the same without COPY, and one more job that runs after all others

Always true: InvalidJob and UniqueConflict leave the caller's transaction unchanged, so it can continue and commit. This
module never commits, rolls back or closes anything of the caller's. A bulk is stored atomically.

Elsewhere: checks (model/new_job.py, model/payload.py); statements (db/queries/enqueue.py); trace spans (tracing.py).
"""

from __future__ import annotations

from collections.abc import Coroutine, Iterable, Mapping, Sequence
from itertools import repeat
from typing import TYPE_CHECKING, Any, Final, Unpack, cast

from supervisor import adapters
from supervisor.adapters.operation import Block
from supervisor.client.inheriting import with_inherited
from supervisor.client.tracing import Sending, sending
from supervisor.db.queries import enqueue as enqueue_sql
from supervisor.db.statements import queue_schema
from supervisor.errors import InvalidJob, UniqueConflict
from supervisor.model.bound_handler import BoundHandler, install_enqueuer
from supervisor.model.connections import AsyncUserConn, UserConn, sync_or_async
from supervisor.model.job_options import Enqueued, EnqueuedBatch
from supervisor.model.new_job import (
    NewJob,
    SimilarJobs,
    all_sealed,
    elements,
    explain_unknown_option,
    job_options,
    sealed_payload,
    similar,
    variants,
)
from supervisor.model.options import EnqueueOptions, JobOptions, OnConflict

if TYPE_CHECKING:
    from supervisor.adapters import Adapter
    from supervisor.adapters.operation import Operation
    from supervisor.db.queries.enqueue import EnqueueAnswer, Reservation
    from supervisor.model.handler import Handler
    from supervisor.model.payload import JsonText

__all__ = [
    "EnqueueOptions", "Enqueued", "EnqueuedBatch", "JobOptions", "NewJob", "enqueue", "enqueue_batch", "enqueue_many",
]  # fmt: skip

#: Above this many jobs, COPY is faster than one statement. It works only for plain jobs (`NewJob.plain`).
COPY_ABOVE: Final = 2000
#: With at least this many similar jobs, their shared options are sent only once.
_SHORT_FROM: Final = 20


@sync_or_async
def enqueue(
    conn: UserConn | AsyncUserConn,
    kind: str | Handler[...],
    payload: Mapping[str, Any] | None = None,
    **options: Unpack[EnqueueOptions],
) -> Enqueued | Coroutine[Any, Any, Enqueued]:
    """Enqueue one job in the current transaction of `conn`.

        with conn.transaction():
            user_id = create_user(conn)
            enqueue(conn, "email.welcome", {"user_id": user_id}, queue="email")

    The job becomes visible to workers when the transaction commits, and is discarded if it rolls back. With an async
    connection, await the call.

    This function lets a producer enqueue a job without importing its handler. If you can import the handler, prefer
    `Handler.enqueue`, which validates the arguments first. See docs/enqueue.md.

    Args:
        conn: A psycopg, psycopg2, asyncpg or Django connection, or a SQLAlchemy `Connection`, `Session`,
            `AsyncConnection` or `AsyncSession`. This function never commits, rolls back or closes it.
        kind: The job's kind, or its `Handler`. If you pass a name, the database fills the placeholders in keys. A
            placeholder that it cannot fill causes a database error, which aborts the transaction.
        payload: The handler's arguments, as a JSON-serializable mapping.
        options: Any of `EnqueueOptions`, such as `queue`, `priority`, `run_at`, `in_`, `unique_key`, `on_conflict`,
            `ordering_key` or `after`.

    Returns:
        The job's id, and whether the job was created. No job is created if its unique key is already in use.

    Raises:
        InvalidJob: An argument is invalid, and the exception's `field` says which. This includes a prerequisite job in
            `after` that never existed, or that would itself wait for this job. Nothing was written, and the transaction
            is still usable.
        UniqueConflict: The unique key is in use, and `on_conflict` is `"raise"`. Nothing was enqueued, and the
            transaction is still usable.
        SchemaMissing: The database has not been migrated. The transaction is aborted.
    """
    if isinstance(kind, BoundHandler):
        job = kind.at(**options).from_payload({} if payload is None else payload)
    else:
        try:
            job = NewJob(kind, payload, **job_options(options))
        except TypeError as error:
            explain_unknown_option(error, options)
            raise
        except InvalidJob as error:
            if error.field == "kind" and isinstance(cast(object, conn), str | BoundHandler):
                hint = "The first argument must be a connection: enqueue(conn, kind, payload)"
                raise InvalidJob("kind", f"{error.reason}. {hint}") from None
            raise
    return _CLIENT.one(conn, job, job.payload_json, options.get("on_conflict"), options.get("schema"))


@sync_or_async
def enqueue_many(
    conn: UserConn | AsyncUserConn,
    jobs: Iterable[NewJob],
    *,
    on_conflict: OnConflict | None = None,
    schema: str | None = None,
) -> list[Enqueued] | Coroutine[Any, Any, list[Enqueued]]:
    """Enqueue many jobs atomically, in the current transaction of `conn`.

        enqueue_many(conn, [send_welcome.new_job(user_id=7), NewJob("crm.sync", {"user_id": 7})])

    The effect is the same as calling `enqueue` for each job in order, but it is much faster, and either all of the jobs
    are enqueued or none are. With `on_conflict="raise"`, a single conflict rejects all of them.

    **Large calls.** The jobs are sent in statements of up to 5,000 jobs or 512 KiB, so the server's memory does not
    grow with the call. If several statements are needed, they run in one savepoint, or in their own transaction if
    none is open. On a plain psycopg connection, more than 2,000 jobs without keys, prerequisite jobs or tags are sent
    with `COPY`, provided that the role may insert into the table directly. If the jobs have both unique keys and fair
    keys, one last statement orders all of them, and your `statement_timeout` must allow for it.

    **Unique keys.** Keys are locked in a fixed order, so concurrent calls do not deadlock. They are locked one at a
    time if a job is replaced, if `unique_states` omits `queued` or `running`, or under REPEATABLE READ or SERIALIZABLE.
    That is much slower: replacing jobs can take more than ten times as long as inserting them.

    Each statement with 20 or more unique keys uses a subtransaction, and so may each replaced job. Keep a transaction
    short if it has more than 64 subtransactions, because it slightly slows down reads in other sessions while it is
    open.

    Returns:
        An `Enqueued` for each job, in the same order.

    Raises:
        InvalidJob: An argument is invalid, as for `enqueue`. Each `NewJob` was already validated when it was created.
        UniqueConflict: A unique key is in use, and `on_conflict` is `"raise"`. The exception reports the first
            conflict. No job was enqueued, and the transaction is still usable.
        SchemaMissing: The database has not been migrated. The transaction is aborted.
    """
    listed = list(jobs)
    for index, job in enumerate(listed):
        if not isinstance(job, NewJob):
            raise InvalidJob(f"jobs[{index}]", f"must be a NewJob, not {type(job).__name__}")
    return _CLIENT.many(conn, listed, on_conflict, schema)


@sync_or_async
def enqueue_batch(
    conn: UserConn | AsyncUserConn,
    jobs: Iterable[NewJob],
    then: NewJob | BoundHandler[...],
    *,
    on_conflict: OnConflict | None = None,
    schema: str | None = None,
) -> EnqueuedBatch | Coroutine[Any, Any, EnqueuedBatch]:
    """Enqueue a group of jobs, plus a final job that runs when they have all finished.

        enqueue_batch(conn, [resize.new_job(photo) for photo in photos], then=notify.new_job(album))

    Either all of the jobs are enqueued or none are. This raises the same exceptions as `enqueue_many`. To wait for any
    number of jobs that were enqueued earlier, use the SQL function of the same name, which also accepts job ids.

    Args:
        jobs: The jobs in the group, as for `enqueue_many`. If there are none, `then` does not wait. If a job's unique
            key is already in use, `then` waits for the existing job instead.
        then: The final job, or a handler that takes no arguments. By default it runs even if some jobs in the group are
            dead or cancelled. With `after_failed="hold"`, it waits until those jobs are retried. With
            `after_failed="cancel"`, it is cancelled as soon as one of them is dead or cancelled. It also waits for any
            jobs in its own `after` option.
        on_conflict: As for `enqueue`. It applies to all the jobs, including `then`.
    """
    listed = list(jobs)
    for index, job in enumerate(listed):
        if not isinstance(job, NewJob):
            raise InvalidJob(f"jobs[{index}]", f"must be a NewJob, not {type(job).__name__}")
    last = then.new_job() if isinstance(then, BoundHandler) else then
    if not isinstance(last, NewJob):
        raise InvalidJob("then", f"must be a NewJob, not {type(last).__name__}")
    where, word = queue_schema(schema), _conflict_word(on_conflict)
    adapter = adapters.of(conn)
    *listed, last = with_inherited([*listed, last])

    def operation() -> Operation[EnqueuedBatch]:
        answers = yield from _bulk(adapter, where, listed, last, word)
        return EnqueuedBatch(answers[:-1], answers[-1])

    return adapter.run(operation())


class _Client:
    """Sends validated jobs, for the functions above and for the methods of handlers."""

    def check(self, conn: object) -> None:
        """Raise InvalidJob unless *conn* is a usable connection."""
        try:
            adapters.of(conn)
        except InvalidJob as error:
            raise InvalidJob(error.field, f"{error.reason}. The connection comes first: enqueue(conn, ...)") from None

    def one(
        self,
        conn: UserConn | AsyncUserConn,
        like: NewJob,
        payload: JsonText,
        on_conflict: str | None,
        schema: str | None,
    ) -> Enqueued | Coroutine[Any, Any, Enqueued]:
        """Send a job with the options of *like* and with *payload*."""
        where, word = queue_schema(schema), _conflict_word(on_conflict)
        [like] = with_inherited([like])
        return adapters.of(conn).run(_one(where, like, payload, word))

    def many(
        self, conn: UserConn | AsyncUserConn, jobs: Sequence[NewJob], on_conflict: str | None, schema: str | None
    ) -> list[Enqueued] | Coroutine[Any, Any, list[Enqueued]]:
        """Send *jobs* atomically."""
        where, word = queue_schema(schema), _conflict_word(on_conflict)
        adapter = adapters.of(conn)
        return adapter.run(_bulk(adapter, where, with_inherited(jobs), None, word))


def adding(adapter: Adapter, schema: str, jobs: Sequence[NewJob]) -> Operation[list[Enqueued]]:
    """Like `enqueue_many`, as part of another operation. The jobs must already have their inherited headers."""
    return _bulk(adapter, schema, jobs, None, "skip")


def adding_part(
    adapter: Adapter, schema: str, jobs: Sequence[NewJob], word: str, reserved: Reservation | None
) -> Operation[list[Enqueued]]:
    """Send one part of a `bulk_parts.Plan`. The caller provides the transaction, and raises for conflicts."""
    return _bulk(adapter, schema, with_inherited(jobs), None, _asked(word), reserved)


def _one(schema: str, like: NewJob, payload: JsonText, word: str) -> Operation[Enqueued]:
    if not like.as_given:
        [like] = yield from enqueue_sql.readable_keys(schema, [like])
    with sending([like]) as span:
        [carried] = span.carried([like])
        answer = yield from enqueue_sql.one(schema, carried, sealed_payload(payload), _asked(word))
        span.stored([answer])
        job_id, created = answer
        if word == "raise" and not created:
            raise UniqueConflict((yield from _stored_key(schema, like)), job_id)
        return Enqueued(job_id, created)


def _bulk(
    adapter: Adapter,
    schema: str,
    jobs: Sequence[NewJob],
    last: NewJob | None,
    word: str,
    reserved: Reservation | None = None,
) -> Operation[list[Enqueued]]:
    """Send *jobs*, and *last*, which runs after all of them. The results are in the same order."""
    if not jobs and last is None:
        return []
    jobs = yield from enqueue_sql.readable_keys(schema, jobs)
    if last is not None:
        [last] = yield from enqueue_sql.readable_keys(schema, [last])
    with sending(_all(variants(jobs), last), len(jobs) + (last is not None)) as span:
        jobs, last = _carried(span, all_sealed(jobs), None if last is None else last.sealed())
        asked, most = _asked(word), min(adapter.part_bytes, enqueue_sql.PART_BYTES)
        copies = last is None and reserved is None and adapter.copies and all(job.plain for job in variants(jobs))
        document = None
        if len(jobs) <= (COPY_ABOVE if copies else enqueue_sql.PART_JOBS):
            document = _document(jobs, asked)
            if len(jobs) > 1 and reserved is None and _bytes(document) > most:
                document = None
        if copies and document is None and (copied := (yield from enqueue_sql.copied(schema, jobs, _created))):
            return copied
        if linked := any("after" in job.more for job in _all(variants(jobs), last)):
            yield from enqueue_sql.check_prerequisites(schema, jobs, last, asked)

        def added() -> Operation[list[Enqueued]]:
            if document is None:
                answers = yield from _in_parts(schema, jobs, asked, most, relinks=linked and word == "replace")
            else:
                answers = (yield from enqueue_sql.many(schema, document, reserved)) if jobs else []
            if last is not None:
                answers.append((yield from enqueue_sql.after_all(schema, last.element(asked), answers)))
            if word == "raise" and (taken := [index for index, (_, created) in enumerate(answers) if not created]):
                key = yield from _stored_key(schema, _all(jobs, last)[taken[0]])
                raise UniqueConflict(key, answers[taken[0]][0], len(taken) - 1)
            return _enqueued(answers)

        if document is not None and last is None and word != "raise":
            return (yield from added())
        result: list[Enqueued] = yield Block(added())
        return result


def _in_parts(
    schema: str, jobs: Sequence[NewJob], asked: str, most: int, *, relinks: bool
) -> Operation[list[EnqueueAnswer]]:
    """Send *jobs* in statements of about *most* bytes. The results are in the order of *jobs*."""
    from supervisor.client import bulk_parts

    kinds = {job.kind for job in variants(jobs) if not job.as_given}
    known = (yield from enqueue_sql.declared_if_allowed(schema, kinds)) if kinds else {}
    declared = known or {}
    plan = yield from bulk_parts.plan(schema, bulk_parts.unique_keys(jobs, declared), relinks=relinks)
    answers = [(0, False)] * len(jobs)
    for positions, reserved in plan.parts(bulk_parts.sizes(jobs), most, asked):
        added = yield from enqueue_sql.many(schema, _document(bulk_parts.selected(jobs, positions), asked), reserved)
        for position, answer in zip(positions, added, strict=True):
            answers[position] = answer
    options = (*declared.values(), *(job.more for job in variants(jobs)))
    if plan.reservation is not None and (known is None or any("fair_key" in job_options for job_options in options)):
        yield from enqueue_sql.order_turns(schema, plan.reservation)
    return answers


def _stored_key(schema: str, job: NewJob) -> Operation[str]:
    """The unique key of *job* for an error: filled in, and taken from its handler if the job has none."""
    from supervisor.client import bulk_parts

    if job.unique_key is not None and (job.as_given or "{" not in job.unique_key):
        return job.unique_key
    declared = (yield from enqueue_sql.declared_if_allowed(schema, [job.kind])) or {}
    return bulk_parts.unique_key(job, declared.get(job.kind, {}))


def _created(ids: Sequence[int]) -> list[Enqueued]:
    return _enqueued(zip(ids, repeat(True), strict=False))


def _enqueued(answers: Iterable[EnqueueAnswer]) -> list[Enqueued]:
    return list(map(tuple.__new__, repeat(Enqueued), answers))  # `_make` would call Python code for each


def _asked(word: str) -> str:
    # A database error would abort the caller's transaction. So the database skips the job, and the client raises.
    return "skip" if word == "raise" else word


def _all(jobs: Sequence[NewJob], last: NewJob | None) -> Sequence[NewJob]:
    return jobs if last is None else [*jobs, last]


def _carried(span: Sending, jobs: Sequence[NewJob], last: NewJob | None) -> tuple[Sequence[NewJob], NewJob | None]:
    if isinstance(jobs, SimilarJobs) and last is None:
        [first] = span.carried([jobs.first])
        return SimilarJobs(first, jobs.payloads, jobs.keys), None
    carried = span.carried(_all(jobs, last))
    return (carried, None) if last is None else (carried[:-1], carried[-1])


def _document(jobs: Sequence[NewJob], asked: str) -> str:
    """The argument of the SQL function `enqueue_many`."""
    if len(jobs) >= _SHORT_FROM and (alike := similar(jobs)):
        return alike.document(asked)
    return f"[{','.join(elements(jobs, asked))}]"


def _bytes(text: str) -> int:
    return len(text) if text.isascii() else len(text.encode())


def _conflict_word(on_conflict: str | None) -> str:
    word = "skip" if on_conflict is None else on_conflict
    if word not in ("skip", "replace", "raise"):
        raise InvalidJob("on_conflict", "must be 'skip', 'replace' or 'raise'")
    return word


_CLIENT: Final = _Client()
install_enqueuer(_CLIENT)
