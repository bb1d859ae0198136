"""Why the server refuses a statement: because of the data that was sent, or because of the server's present state.

    the server's state   missing rights or tables, no memory, disk space or connections, locks, a shutdown, a fault.
                         Any statement would be refused now, so the caller waits and tries again
    the data             a value that cannot be stored, or that exceeds a limit. It would be refused every time

Always true: only a refusal because of the data may end a job or park an event. An error counts as such a refusal unless
it is known to come from the server's state.

Elsewhere: connections that broke (link.py).
"""

from typing import Final

from supervisor.db.connections.link import RETRYABLE

_OF_THE_MOMENT: Final = frozenset({"08", "25", "26", "28", "3D", "3F", "42", "53", "57", "58", "F0", "XX"})
"""The classes of SQLSTATEs that stand for the server's state. 26: a rollback has made the driver drop the prepared
statements, and the next call prepares its own again."""


def of_the_moment(sqlstate: str | None) -> bool:
    """Whether the server's state is the reason, so that any statement would be refused now.

    None stands for an error of the driver itself: the connection has failed.
    """
    return sqlstate is None or sqlstate in RETRYABLE or sqlstate[:2] in _OF_THE_MOMENT
