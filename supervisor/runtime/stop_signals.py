"""Tells a second request to stop from a copy of the first one.

Some platforms signal every process of a service. A launcher such as `uv run` or `tini` then forwards its own signal, so
one stop arrives twice. Python does not tell a signal handler who the sender is, so a copy is recognized by its time.

A launcher's child stays in the launcher's session. The leader of a session therefore expects no copies, unless it is
PID 1: `docker compose up` sends two signals when it removes a surplus replica while it replaces the database.

SUPERVISOR_STOP_SIGNAL_WINDOW_S replaces these rules, for platforms that repeat their signal.
"""

import os
import time
from typing import Final

_FORWARDED_WITHIN_S: Final = 0.5  # uv holds SIGINT back for 0.2 s
_PID_1_WITHIN_S: Final = 5.0


class StopSignals:
    """The stop signals that this process has received.

    Args:
        window_s: For how long after the first signal another one is a copy. None: that depends on how it was started.
    """

    def __init__(self, window_s: float | None = None) -> None:
        self._window_s = window_s
        self._first_at: float | None = None

    def note_signal(self) -> bool:
        """Note a stop signal. Return whether it is a repeated request, which should end any waiting."""
        if self._first_at is None:
            self._first_at = time.monotonic()
            return False
        window_s = _copies_arrive_within_s() if self._window_s is None else self._window_s
        return time.monotonic() - self._first_at >= window_s


def _copies_arrive_within_s() -> float:
    if os.getpid() == 1:
        return _PID_1_WITHIN_S
    leads_session = hasattr(os, "getsid") and os.getsid(0) == os.getpid()
    return 0.0 if leads_session else _FORWARDED_WITHIN_S
