"""Classifies a failed statement: was it caused by the server's current state, or by the data that was sent?

    the server's state   missing rights or tables, no memory, disk space or connections, locks, a shutdown, a fault.
                         Any statement would fail now, so the caller waits and retries
    the data             a value that cannot be stored, or that exceeds a limit. It would fail every time

Always true: only an error caused by the data may make a job dead or park an event. An error is attributed to the data
unless it is known to come from the server's state.

Elsewhere: connections that broke (link.py).
"""

from typing import Final

from supervisor.core.db.connections.link import RETRYABLE_SQLSTATES

NOT_IN_ENCODING: Final = "22P05"
"""The SQLSTATE for a character that the encoding of the database lacks."""
_SERVER_STATE_CLASSES: Final = frozenset({"08", "25", "26", "28", "3D", "3F", "42", "53", "57", "58", "F0", "XX"})
"""The SQLSTATE classes caused by the server's state. Class 26 means that psycopg has deallocated the prepared
statements after a rollback; the next call prepares its statement again.
"""


def is_transient_sqlstate(sqlstate: str | None) -> bool:
    """Whether the error is caused by the server's state, so that any statement would fail now.

    None means an error in the driver itself, that is, a failed connection.
    """
    return sqlstate is None or sqlstate in RETRYABLE_SQLSTATES or sqlstate[:2] in _SERVER_STATE_CLASSES
