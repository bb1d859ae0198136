"""Runs a scheduler while this supervisor has the lease, as `celery beat` would.

    standby --takes the lease--> makes the scheduler, sends beat_init --> ticks --> closes it, releases the lease
       ^------------------------- after a failure, or when the lease is lost --------------------------'

One thread runs the scheduler, which may block: RedBeat waits for its lock in `beat_init`. A second thread renews the
lease meanwhile. It gives up after a minute, so that another supervisor can try.

Always true: only the holder of the lease ticks. A new holder reads the schedule anew.

The lease belongs to the application's name. Two applications of one name look like two versions of one application
during a deploy, which must not both tick. So a supervisor on standby only reports the entries that the holder lacks.
"""

import threading
import time
from contextlib import suppress
from typing import Any, Final

from celery import signals
from celery.beat import Service

from supervisor.celery import database, internals, receiver_errors
from supervisor.celery.beat_lease import LEASE_S, RENEW_INTERVAL_S, BeatLease
from supervisor.celery.beat_sending import BeatSendDeduplicator
from supervisor.core.runtime.log import LogThrottle, get_logger
from supervisor.errors import DatabaseUnavailable
from supervisor.service.worker.frameworks.connections import close_stale_connections

_BLOCKED_S: Final = LEASE_S
"""A call that takes longer is reported."""
_MAX_BLOCKED_S: Final = 60.0
_REPORT_FAILURE_FOR_S: Final = 2 * LEASE_S
"""After a failure, beat counts as failing for so long. Supervisors that fail in turns then never look healthy."""
_STOP_TIMEOUT_S: Final = 1.0
_RENAME_REMEDY: Final = "unless a deploy is in progress, give each Celery application its own name"

log = get_logger("celery")


class _Deposed(BaseException):
    """The lease has expired, or the supervisor stops. A scheduler would swallow an Exception."""


class BeatLoop:
    """The beat of *app* in one supervisor. It ends when *stopping* is set."""

    def __init__(self, app: Any, scheduler: Any, stopping: threading.Event) -> None:
        self._app, self._scheduler_class, self._stopping = app, scheduler, stopping
        self._lease = BeatLease(app.main)
        self._log_throttle = LogThrottle(60.0)
        self._scheduler: Any = None
        self._sends: BeatSendDeduplicator | None = None
        self._current_call: tuple[str, float] | None = None  # what the scheduler does now, and since when
        self._failure = ("", -_REPORT_FAILURE_FOR_S)
        self._max_blocked_s = _MAX_BLOCKED_S
        self._peer_leads = False
        self._peer_lacks_schedule = False

    def run(self) -> None:
        """Run the scheduler in another thread, and renew the lease in this one. Returns soon after the stop begins."""
        scheduler_thread = threading.Thread(target=self._compete_for_lease, name="celery beat", daemon=True)
        scheduler_thread.start()
        while not self._stopping.wait(RENEW_INTERVAL_S):
            try:
                self._keep_lease()
            except DatabaseUnavailable:  # the parent reports an outage
                pass
            except Exception as error:
                self._record_failure(error)
        scheduler_thread.join(_STOP_TIMEOUT_S)
        # Celery too closes a scheduler in the middle of a call, from its signal handler.
        if scheduler_thread.is_alive():
            self._resign()

    def problem(self) -> str:
        """Why this beat does not work. Empty if it does, or if another supervisor runs it."""
        activity, blocked_s = self._call_and_duration()
        if blocked_s > _BLOCKED_S:
            return "" if self._peer_leads else f"it is blocked in {activity}"
        failure, failed_at = self._failure
        if time.monotonic() - failed_at < _REPORT_FAILURE_FOR_S:
            return f"its scheduler fails with {failure}"
        if self._peer_lacks_schedule:
            return f"another schedule runs under its application's name ({_RENAME_REMEDY})"
        sends = self._sends
        names = [] if sends is None else sends.failing_entries()
        return f"the task of the entry {names[0][:100]!r} cannot be sent" if names else ""

    def _call_and_duration(self) -> tuple[str, float]:
        activity, since = self._current_call or ("", time.monotonic())
        return activity, time.monotonic() - since

    def _keep_lease(self) -> None:
        activity, blocked_s = self._call_and_duration()
        if blocked_s < self._max_blocked_s:
            self._lease.renew()
        self._peer_leads = blocked_s > _BLOCKED_S and self._lease.is_held_by_peer()
        if blocked_s > _BLOCKED_S and not self._peer_leads:
            remedy = "check what the scheduler waits for, such as RedBeat's lock after a kill"
            self._log_throttle.emit(
                log.warning, "celery.beat_blocked", at=activity, for_s=round(blocked_s), remedy=remedy
            )

    def _compete_for_lease(self) -> None:
        while not self._stopping.is_set():
            pause_s = RENEW_INTERVAL_S
            try:
                if self._lease.try_acquire():
                    self._peer_lacks_schedule = False
                    self._lead()
                else:
                    self._compare_with_peer()
            except _Deposed, DatabaseUnavailable:
                pass
            except BaseException as error:  # a receiver may call sys.exit
                self._record_failure(error)
                pause_s *= 2  # so that another supervisor gets the lease
            self._stopping.wait(pause_s)

    def _entries(self) -> set[str]:
        return {str(name) for name in list(self._app.conf.beat_schedule or ())}

    def _compare_with_peer(self) -> None:
        own_entries = self._entries()
        peer_entries = self._lease.entries_of_holder()
        missing = set() if peer_entries is None else own_entries.difference(peer_entries)
        # A deploy that adds an entry must not fire an alert.
        self._peer_lacks_schedule = bool(peer_entries and missing) and missing == own_entries
        if missing:
            self._log_throttle.emit(
                log.warning, "celery.beat_lacks_entries", entries=sorted(missing)[:10], remedy=_RENAME_REMEDY
            )

    def _lead(self) -> None:
        try:
            with database.set_context_var(database.retry_check, self._raise_if_deposed):
                self._start()
                self._tick_until_deposed()
        finally:
            if self._call_and_duration()[1] > self._max_blocked_s:
                self._max_blocked_s *= 2  # a scheduler that is always so slow must get its turn in the end
            self._resign()
            self._scheduler = self._sends = self._current_call = None

    def _start(self) -> None:
        self._current_call = ("the start of its scheduler", time.monotonic())
        close_stale_connections()
        service = Service(app=self._app, scheduler_cls=self._scheduler_class)
        self._scheduler = service.scheduler
        self._sends = BeatSendDeduplicator(self._scheduler)
        self._current_call = ("a receiver of beat_init", time.monotonic())
        receiver_errors.send(signals.beat_init, sender=service)
        self._raise_if_deposed()
        self._lease.publish_entries(self._entries())
        log.info("celery.beat_started", scheduler=str(self._scheduler_class))

    def _tick_until_deposed(self) -> None:
        assert self._sends is not None
        while True:
            self._current_call = ("a tick of its scheduler", time.monotonic())
            try:
                pause_s = self._scheduler.tick() or 0.0
            except BaseException:
                self._sends.may_have_unsent_task = True
                raise
            self._raise_if_deposed()
            self._current_call = None
            next_tick_at = time.monotonic() + pause_s
            while (remaining_s := next_tick_at - time.monotonic()) > 0:
                self._stopping.wait(min(remaining_s, RENEW_INTERVAL_S))
                self._raise_if_deposed()
            if pause_s > 0:
                self._current_call = ("a sync of its scheduler", time.monotonic())
                internals.sync_if_due(self._scheduler)

    def _raise_if_deposed(self) -> None:
        if self._stopping.is_set() or not self._lease.is_held:
            raise _Deposed

    def _resign(self) -> None:
        """Close the scheduler, which frees its locks. Only then may the next leader begin."""
        try:
            if (scheduler := self._scheduler) is not None:
                self._current_call = ("the close of its scheduler", time.monotonic())
                with suppress(DatabaseUnavailable):
                    scheduler.close()
        except Exception as error:
            self._record_failure(error)
        with suppress(DatabaseUnavailable):  # then the lease expires by itself
            self._lease.release()

    def _record_failure(self, error: BaseException) -> None:
        self._failure = (type(error).__name__, time.monotonic())
        self._log_throttle.emit(
            log.error, "celery.beat_failed", reason=repr(error), did="restarting beat", exc_info=error
        )
