"""What keeps a worker from running more jobs.

Elsewhere: how a worker finds out (worker/bottleneck.py); what the dashboard makes of it (dashboard/bottlenecks.py).
"""

from enum import IntEnum


class Bottleneck(IntEnum):
    """The scoreboard holds the number, and a supervisor's heartbeat the name in lower case."""

    NONE = 0
    PROCESSOR = 1
    SLOTS = 2
    CONNECTIONS = 3
    SERVER_CONNECTIONS = 4
    """The pool's size is automatic, but the server has no connections to spare."""
    MAIN_THREAD = 5
    EXTRA_WORKERS = 6
    """Isolated or quarantined kinds are left in the queue, because no further process may start for them."""
