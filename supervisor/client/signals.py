"""Send a signal: jobs that wait for this name go on, with the value that it carries.

    signal(conn, f"approval:{order_id}", {"by": "ann", "ok": True})      # in the transaction that stores the decision

In the handler, `await job.wait_for(f"approval:{order_id}")` returns the value.

Always true: the signal counts when the caller's transaction commits, and not otherwise. The first one of a name counts,
and it also counts for jobs that begin to wait later.

Elsewhere: the same for SQL (db/schema/functions/057_steps.sql); waiting (durable/); the page for users
(docs/durable.md).
"""

from __future__ import annotations

from collections.abc import Coroutine, Mapping
from typing import TYPE_CHECKING, Any, Final, overload

from supervisor import adapters
from supervisor.db.queries import signals as signals_sql
from supervisor.db.statements import queue_schema
from supervisor.errors import InvalidJob
from supervisor.model.job_options import Seconds, check_seconds
from supervisor.model.payload import check_key, encode_value
from supervisor.model.steps import MAX_STEP_BYTES, MAX_STEP_NAME_BYTES
from supervisor.runtime.encryption import seal

if TYPE_CHECKING:
    from supervisor.model.connections import AsyncUserConn, UserConn

__all__ = ["remove_signal", "signal", "signal_many"]

KEPT_S: Final = 30 * 86_400.0
MAX_KEPT_S: Final = 366 * 86_400.0
MAX_BULK_BYTES: Final = 64 * 1024 * 1024


@overload
def signal(
    conn: UserConn, name: str, value: object = None, *, keep: Seconds = KEPT_S, schema: str | None = None
) -> bool: ...
@overload
def signal(
    conn: AsyncUserConn, name: str, value: object = None, *, keep: Seconds = KEPT_S, schema: str | None = None
) -> Coroutine[Any, Any, bool]: ...
def signal(
    conn: UserConn | AsyncUserConn,
    name: str,
    value: object = None,
    *,
    keep: Seconds = KEPT_S,
    schema: str | None = None,
) -> bool | Coroutine[Any, Any, bool]:
    """Send the signal *name* with *value*, in the transaction that *conn* is in.

    Args:
        conn: Any connection that `enqueue` takes. With an async connection, await the answer.
        name: Up to 512 bytes. Use a new name for each decision.
        value: Anything with a JSON form, up to 1 MiB. `Job.wait_for` returns it.
        keep: For how long jobs that begin to wait later still find it; seconds or a timedelta.
        schema: Where the queue lives; SUPERVISOR_SCHEMA or "supervisor" when not given.

    Returns:
        Whether this is the first signal of this name. A later one changes nothing.

    Raises:
        InvalidJob: A value is bad; the error names the field. It is raised before any statement is sent.
        SchemaMissing: the database is not migrated.
    """
    where = queue_schema(schema)
    text = _text(name, value)
    kept_s = check_seconds("keep", keep, MAX_KEPT_S)
    return adapters.of(conn).run(signals_sql.signal(where, name, text, kept_s))


@overload
def signal_many(
    conn: UserConn, signals: Mapping[str, object], *, keep: Seconds = KEPT_S, schema: str | None = None
) -> set[str]: ...
@overload
def signal_many(
    conn: AsyncUserConn, signals: Mapping[str, object], *, keep: Seconds = KEPT_S, schema: str | None = None
) -> Coroutine[Any, Any, set[str]]: ...
def signal_many(
    conn: UserConn | AsyncUserConn, signals: Mapping[str, object], *, keep: Seconds = KEPT_S, schema: str | None = None
) -> set[str] | Coroutine[Any, Any, set[str]]:
    """Send many signals in one statement, all or none. The other arguments and the errors are as for `signal`.

    Args:
        signals: The value for each name, up to 64 MiB together.

    Returns:
        The names for which this is the first signal.
    """
    where = queue_schema(schema)
    if not isinstance(signals, Mapping):
        raise InvalidJob(
            "signals", f"must map names to values, as dict.fromkeys(names) does, not be a {type(signals).__name__}"
        )
    texts = {name: _text(name, value) for name, value in signals.items()}
    if (size := sum(len(f"{name}{text}".encode()) for name, text in texts.items())) > MAX_BULK_BYTES:
        raise InvalidJob("signals", f"have {size:,} bytes, and the limit is {MAX_BULK_BYTES:,}: send them in parts")
    return adapters.of(conn).run(signals_sql.signal_many(where, texts, check_seconds("keep", keep, MAX_KEPT_S)))


def _text(name: str, value: object) -> str:
    """Check a signal, and return its value as it is stored."""
    check_key("name", name, MAX_STEP_NAME_BYTES)
    return seal(encode_value(value, field="value", max_bytes=MAX_STEP_BYTES))


@overload
def remove_signal(conn: UserConn, name: str, *, schema: str | None = None) -> bool: ...
@overload
def remove_signal(conn: AsyncUserConn, name: str, *, schema: str | None = None) -> Coroutine[Any, Any, bool]: ...
def remove_signal(
    conn: UserConn | AsyncUserConn, name: str, *, schema: str | None = None
) -> bool | Coroutine[Any, Any, bool]:
    """Erase the signal *name* with its value, and return whether there was one. The arguments are as for `signal`.

    Jobs that wait for it already still get it, and their copy is erased with them. The name can be sent again.
    Commit soon: those jobs wait until then, and so do the steps of a worker that has just claimed one of them.
    """
    where = queue_schema(schema)
    check_key("name", name, MAX_STEP_NAME_BYTES)
    return adapters.of(conn).run(signals_sql.remove(where, name))
