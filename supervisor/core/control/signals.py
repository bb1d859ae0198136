"""Sends signals and messages on behalf of an operator, with extra safety checks. The event history names the sender.

A signal cannot be withdrawn, and only the first with a given name counts, so one that the job no longer waits for is
rejected. So is a value that would be stored in plaintext among encrypted jobs, or with a key that the workers lack.

Elsewhere: signals and messages of applications (core/client/signals.py, core/client/messages.py).
"""

from collections.abc import Collection, Mapping, Sequence
from datetime import datetime
from itertools import groupby
from typing import Any, Final

from supervisor.core.client.messages import send
from supervisor.core.client.signals import signal
from supervisor.core.db.queries import messages as messages_sql
from supervisor.core.db.queries import operator as operator_sql
from supervisor.core.db.queries import status as status_sql
from supervisor.core.model.connections import SyncConn
from supervisor.core.runtime import encryption
from supervisor.errors import InvalidJob

WRONG_KEY_FIELD: Final = "jobs send"
"""The field of the InvalidJob that `send_message` raises for a wrong encryption key."""


def awaited_signals(row: Mapping[str, Any], steps: Sequence[Mapping[str, Any]], now: datetime) -> list[str]:
    """The names of the signals that the job in *row* is still waiting for, or that a retry would wait for.

    Args:
        steps: Its steps, as `job_steps` returns them.
    """
    if row["finished_at"]:
        # The last waits that got no signal. There are several after wait_for_first.
        groups = groupby(steps, lambda step: step["kind"] == "signal" and step["state"] != "done")
        missed = [[step["name"] for step in group] for is_missed, group in groups if is_missed]
        return list(dict.fromkeys(missed[-1])) if missed and row["reason"] == "signal" else []
    waits = (step for step in steps if step["state"] == "waiting" and (step["until"] is None or step["until"] > now))
    return list(dict.fromkeys(step["signal"] for step in waits if step["signal"]))


def send_awaited(conn: SyncConn, schema: str, job_id: int, name: str, value: object = None) -> bool:
    """Send the signal *name* if this job is waiting for it or timed out waiting. Other jobs receive it too.

    Returns:
        Whether this is the first signal of this name. A later one changes nothing.

    Raises:
        InvalidJob: Nothing was sent. The field is `value` for a bad value, and `signal` for any other cause.
    """
    row = operator_sql.show_job(conn, schema, job_id)
    steps = operator_sql.job_steps(conn, schema, job_id, chars=0)
    if row is None or name not in awaited_signals(row, steps, operator_sql.now(conn, schema)):
        raise InvalidJob("signal", f"job {job_id} is not currently waiting for this signal")
    _check_key(conn, schema, row, value, "signal")
    return send_signal(conn, schema, name, value, job_id)


def send_signal(
    conn: SyncConn,
    schema: str,
    name: str,
    value: object = None,
    job_id: int | None = None,
    *,
    tags: Collection[str] = (),
) -> bool:
    """Send a signal, and return whether it is the first of its name. *job_id* is the job that it is meant for."""
    with conn.transaction():
        if is_first := signal(conn, name, value, tags=tags, schema=schema):
            messages_sql.note_sent(conn, schema, "signal", name, job_id)
    return is_first


def send_message(conn: SyncConn, schema: str, job_id: int, topic: str, value: object = None) -> None:
    """Send a message to a job, after checking that this process uses the same encryption key as the workers.

    Raises:
        MessageRefused: The job has finished, does not exist, or has too many unread messages.
        InvalidJob: Nothing was sent. The exception's `field` is `topic` or `value` if that argument is invalid, and
            `jobs send` if this process has the wrong encryption key or none.
    """
    if (row := operator_sql.show_job(conn, schema, job_id)) is not None:
        _check_key(conn, schema, row, value, WRONG_KEY_FIELD)
    with conn.transaction():
        send(conn, job_id, topic, value, schema=schema)
        messages_sql.note_sent(conn, schema, "topic", topic, job_id)


def _check_key(conn: SyncConn, schema: str, row: Mapping[str, Any], value: object, command: str) -> None:
    """Raise InvalidJob for the field *command* unless this process encrypts as the workers of the job in *row* do."""
    keys_in_use = {
        key for parent in status_sql.parents(conn, schema) if parent.alive for key in parent.detail.get("keys") or ()
    }
    if (job_key := encryption.key_id_of(row["payload"])) is not None:
        keys_in_use = keys_in_use or {job_key}
    ring = encryption.keyring()
    if keys_in_use and (value is not None if ring is None else ring.ids[0] not in keys_in_use):
        process_key = "no key" if ring is None else f"the key {ring.ids[0]}"
        raise InvalidJob(
            command,
            f"jobs are encrypted with the key {', '.join(sorted(keys_in_use))}, but this process has "
            f"{process_key}: give it the same {encryption.VARIABLE} as the workers, "
            f"or run `supervisor {command}` where that variable is set",
        )
