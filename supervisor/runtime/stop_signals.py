"""Tells a second request to stop from a copy of the first one.

Some platforms signal every process of a service. A launcher such as `uv run` or `tini` then forwards its own signal, so
one stop arrives twice. Python does not tell a signal handler who the sender is, so a copy is recognized by its time.

A launcher's child stays in the launcher's session. The leader of a session therefore expects no copies, unless it is
PID 1: `docker compose up` sends two signals when it removes a surplus replica while it replaces the database.
"""

import os
import time
from typing import Final

_FORWARDED_WITHIN_S: Final = 0.5  # uv holds SIGINT back for 0.2 s
_PID_1_WITHIN_S: Final = 5.0


class StopSignals:
    """The stop signals that this process has received."""

    def __init__(self) -> None:
        self._first_at: float | None = None

    def note_signal(self) -> bool:
        """Note a stop signal. Return whether it is a repeated request, which should end any waiting."""
        if self._first_at is None:
            self._first_at = time.monotonic()
            return False
        return time.monotonic() - self._first_at >= _copies_arrive_within_s()


def _copies_arrive_within_s() -> float:
    if os.getpid() == 1:
        return _PID_1_WITHIN_S
    leads_session = hasattr(os, "getsid") and os.getsid(0) == os.getpid()
    return 0.0 if leads_session else _FORWARDED_WITHIN_S
