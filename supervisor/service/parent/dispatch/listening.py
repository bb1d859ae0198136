"""Tracks whether notifications arrive, and reports that in the log, the metrics and the health endpoints.

Elsewhere: the connection (core/db/connections/listener.py); what a notification means (notifications.py).
"""

import time
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from typing import Final

from supervisor.core.db.connections.listener import LISTEN_URL_REMEDY, Listener
from supervisor.core.metrics import metrics
from supervisor.core.runtime.log import LogThrottle, get_logger
from supervisor.core.settings import Settings
from supervisor.service.parent.health import Degraded, HealthState

# Minimum and maximum seconds between warnings. The interval grows because a pooler is usually permanent.
_WARNING_INTERVAL_RANGE_S: Final = (600.0, 86_400.0)

log = get_logger("parent")


class ListenStatus:
    """Runs the LISTEN loop and tracks its state.

    Args:
        url: The URL of the queue's database. A LISTEN URL in the settings takes precedence.
        on_notice: Called with the text of each notification.
        on_listening: Called each time LISTEN is active again. Notifications may have been missed until then.
        on_lost: Called when LISTEN is lost.
        around_batch: As for `Listener`.
    """

    def __init__(
        self,
        url: str,
        settings: Settings,
        *,
        health: HealthState,
        on_notice: Callable[[str], None],
        on_listening: Callable[[], None],
        on_lost: Callable[[], None] = lambda: None,
        around_batch: Callable[[], AbstractContextManager[None]] = nullcontext,
        now: Callable[[], float] = time.monotonic,
    ) -> None:
        self._settings = settings
        self._now = now
        self._warning_interval_s = self._next_warning_at = 0.0
        self._health = health
        self._on_listening = on_listening
        self._on_lost = on_lost
        self._log_throttle = LogThrottle()
        self._listener = Listener(
            settings.listen_database_url.get_secret_value() if settings.listen_database_url else url,
            settings.schema_,
            name="pg-supervisor listen",
            connect_timeout_s=settings.connect_timeout_s,
            on_notice=on_notice,
            on_listening=self._handle_listening,
            on_lost=self._handle_lost,
            on_self_test_failed=self._handle_failed_probe,
            around_batch=around_batch,
            queue_url=url,
        )

    async def run(self) -> None:
        """Listen until cancelled."""
        await self._listener.run()

    def _set_listening(self, listening: bool) -> None:
        self._health.listening = listening
        metrics().listening.set(int(listening))
        self._health.set_degraded(Degraded.POLLING, not listening)

    async def _handle_listening(self) -> None:
        self._set_listening(True)
        self._warning_interval_s = self._next_warning_at = 0.0
        log.info("listener.listening")
        # Notifications sent in the meantime are lost, so poll for their jobs now.
        self._on_listening()

    def _handle_lost(self, reason: str) -> None:
        self._set_listening(False)
        self._on_lost()
        self._log_throttle.emit(
            log.warning, "listener.lost", reason=reason, did="polling until notifications work again"
        )

    def _handle_failed_probe(self) -> None:
        self._set_listening(False)
        if self._now() < self._next_warning_at:
            return
        min_s, max_s = _WARNING_INTERVAL_RANGE_S
        self._warning_interval_s = min(max_s, max(min_s, 2 * self._warning_interval_s))
        self._next_warning_at = self._now() + self._warning_interval_s
        cause = self._listener.wrong_database or "goes through a transaction-mode pooler"
        log.warning(
            "listener.deaf",
            reason=f"a test notification did not arrive: the connection {cause}",
            did=f"polling every {self._settings.poll_without_listen_s:g} s",
            said_again_in_s=self._warning_interval_s,
            remedy=LISTEN_URL_REMEDY,
        )
