"""Tells a person's request to hurry from a repeated request to stop.

Platforms and launchers repeat SIGTERM, so only a second SIGINT hurries. A launcher such as `uv run` or `tini` also
forwards the SIGINT that a terminal has sent to all processes. Python does not tell a signal handler who the sender is,
so that copy is recognized by its time.
"""

import signal
import time
from typing import Final

_FORWARDED_WITHIN_S: Final = 0.5  # uv holds SIGINT back for 0.2 s


class StopSignals:
    """The stop signals that this process has received."""

    def __init__(self) -> None:
        self._first_sigint_at: float | None = None

    def note_signal(self, signum: int) -> bool:
        """Note a stop signal. Return whether it is a request to hurry, which should end any waiting."""
        if signum != signal.SIGINT:
            return False
        now = time.monotonic()
        if self._first_sigint_at is None:
            self._first_sigint_at = now
        return now - self._first_sigint_at >= _FORWARDED_WITHIN_S
