"""Runs the application's own scheduler, in a thread of the first worker of each supervisor.

Always true: only the holder of a lease in the database ticks. A new holder reads the schedule anew. If the old one has
sent a task and died before it noted that, the task is not sent again.
"""

from __future__ import annotations

import itertools
import sys
import threading
import time
import uuid
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from datetime import datetime
from typing import Any, Final

from celery import signals
from celery.beat import Scheduler, Service

from supervisor.celery import database, sending, store
from supervisor.celery.transport import Transport, moved_queues
from supervisor.errors import DatabaseUnavailable
from supervisor.runtime.log import LogThrottle, get_logger
from supervisor.worker.frameworks import close_stale_connections

_LEASE_S: Final = 10.0
_RENEW_S: Final = 2.0
_SENT_FOR_S: Final = 3600.0
_OF_FILES: Final = "celery.beat:PersistentScheduler"
_OF_DJANGO: Final = "django_celery_beat.schedulers:DatabaseScheduler"
_STORED: Final = "supervisor.celery.beat:StoredScheduler"

log = get_logger("celery")


class StoredScheduler(Scheduler):
    """Celery's default scheduler, with the times of the last runs in the database and not in a file."""

    def setup_schedule(self) -> None:
        """Read `beat_schedule`, and when each entry has last run."""
        self.merge_inplace(self.app.conf.beat_schedule)
        if self.app.conf.result_backend:
            self.install_default_entries(self.schedule)
        self._stored = dict(store.read(map(self._key, self.schedule)))
        for name, entry in self.schedule.items():
            if last := self._stored.get(self._key(name)):
                entry.last_run_at = datetime.fromisoformat(last).astimezone(self.app.timezone)
        self.sync()

    def sync(self) -> None:
        """Store the times that have changed."""
        for name, entry in self.schedule.items():
            key, last = self._key(name), entry.last_run_at.isoformat()
            if self._stored.get(key) != last:
                store.put(key, last, None)
                self._stored[key] = last

    def _key(self, name: str) -> str:
        return f"beat:{self.app.main}:{name}"


def has_moved(app: Any) -> bool:
    """Whether *app* sends its tasks through this package."""
    try:
        with app.connection_for_write() as conn:
            return issubclass(conn.get_transport_cls(), Transport)
    except (ImportError, AttributeError):  # the library of its broker is not installed
        return False


def scheduler_of(app: Any) -> str | None:
    """The scheduler that *app* needs; None if it has no schedules."""
    if app.conf.beat_scheduler != _OF_FILES:
        return app.conf.beat_scheduler  # type: ignore[no-any-return]
    if "django_celery_beat.models" in sys.modules:  # projects often name it only on the command line
        return _OF_DJANGO
    needs_cleanup = app.conf.result_backend and app.conf.result_expires and not app.backend.supports_autoexpire
    return _STORED if app.conf.beat_schedule or needs_cleanup else None


def is_ours(app: Any) -> bool:
    """Whether supervisors fire the schedules, and not `celery beat`."""
    options = app.conf.broker_transport_options
    return bool(options.get("beat", moved_queues(options) is None and has_moved(app)))


class _Deposed(BaseException):
    """The lease has passed, or the worker stops. A scheduler would swallow an Exception."""


class _Beat:
    def __init__(self, app: Any, scheduler: str) -> None:
        self._app, self._scheduler = app, scheduler
        self._lease = (f"beat of {app.main}", uuid.uuid4().hex)
        self._until = 0.0
        self.stopping = threading.Event()

    def run(self) -> None:
        repeats = LogThrottle(60.0)
        while not self.stopping.is_set():
            try:
                close_stale_connections()
                self._renew()
                with database.setting(database.patience, self._check):
                    self._lead()
            except (_Deposed, DatabaseUnavailable):  # the parent reports an outage
                pass
            except Exception as error:
                repeats.tell(log.error, "celery.beat_failed", reason=repr(error), did="starts it again", exc_info=error)
            self.stopping.wait(_RENEW_S)
        with suppress(DatabaseUnavailable):  # then the lease passes by itself
            store.hold(*self._lease, 0)

    def _renew(self) -> None:
        asked = time.monotonic()
        if not store.hold(*self._lease, _LEASE_S):
            raise _Deposed
        self._until = asked + _LEASE_S

    def _check(self) -> None:
        if self.stopping.is_set() or time.monotonic() >= self._until:
            raise _Deposed

    def _lead(self) -> None:
        service = Service(self._app, scheduler_cls=self._scheduler)
        service.scheduler_cls = _sending_once(type(service.get_scheduler(lazy=True)))
        scheduler, due = service.scheduler, 0.0
        signals.beat_init.send(sender=service)
        log.info("celery.beat_started", scheduler=str(self._scheduler))
        while True:
            self._check()
            if self._until - time.monotonic() < _LEASE_S - _RENEW_S:
                self._renew()
            if time.monotonic() >= due:
                due = (scheduler.tick() or 0.0) + time.monotonic()
            self.stopping.wait(min(due - time.monotonic(), _RENEW_S))


def _sending_once(base: Any) -> Any:
    """A scheduler like *base* that notes each run at once, but only after its task was sent."""

    class SendingOnce(base):
        def should_sync(self) -> bool:
            return False

        def apply_entry(self, entry: Any, producer: Any = None) -> None:
            cause, numbers = f"{self.app.main} {entry.name} {entry.last_run_at.timestamp()}", itertools.count()

            def send(task: sending.SentTask) -> None:
                sending.add_once(task, f"{cause} {next(numbers)}", _SENT_FOR_S)

            with database.setting(sending.sender, send):
                super().apply_entry(entry, producer)
            self.sync()

    return SendingOnce


@contextmanager
def running(app: Any) -> Iterator[None]:
    """Fire the schedules of *app* during this block, if that is the supervisors' job."""
    if not is_ours(app) or (scheduler := scheduler_of(app)) is None:
        yield
        return
    beat = _Beat(app, scheduler)
    thread = threading.Thread(target=beat.run, name="celery beat", daemon=True)
    thread.start()
    yield
    beat.stopping.set()
    thread.join(_RENEW_S)
