"""Chooses the application's scheduler, and runs it in the companion process of each supervisor.

Elsewhere: which supervisor ticks (beat_loop.py, beat_lease.py); why a task is sent once (beat_sending.py).
"""

import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import datetime
from typing import Any, Final

from celery.app import backends
from celery.beat import Scheduler

from supervisor.celery import store
from supervisor.celery.beat_loop import BeatLoop
from supervisor.celery.transport import Transport, queues_on_our_transport
from supervisor.service.wire.companion import READY_TIMEOUT_S
lazy from supervisor.core.settings import Settings
lazy from supervisor.service.worker.lifecycle.celery_companion import Companion

_STOP_TIMEOUT_S: Final = 2.0
_FILE_SCHEDULER: Final = "celery.beat:PersistentScheduler"
DJANGO_SCHEDULER: Final = "django_celery_beat.schedulers:DatabaseScheduler"
STORED_SCHEDULER: Final = "supervisor.celery.beat:StoredScheduler"


class StoredScheduler(Scheduler):
    """Celery's default scheduler, with the times of the last runs in the database and not in a file."""

    def setup_schedule(self) -> None:
        """Read `beat_schedule`, and when each entry has last run."""
        self.merge_inplace(self.app.conf.beat_schedule)
        if self.app.conf.result_backend:
            self.install_default_entries(self.schedule)
        self._stored_last_runs = dict(store.read(map(self._key, self.schedule)))
        for name, entry in self.schedule.items():
            if last_run := self._stored_last_runs.get(self._key(name)):
                entry.last_run_at = in_zone(datetime.fromisoformat(last_run), entry.default_now())
        self.sync()

    def sync(self) -> None:
        """Store the times that have changed."""
        for name, entry in self.schedule.items():
            key = self._key(name)
            last_run = entry.last_run_at.isoformat()
            if self._stored_last_runs.get(key) != last_run:
                store.put(key, last_run, None)
                self._stored_last_runs[key] = last_run

    def _key(self, name: str) -> str:
        return last_run_key(self.app, name)


def last_run_key(app: Any, name: str) -> str:
    """The key in `celery_state` of the last run of the entry *name*."""
    return f"beat:{app.main}:{name}"


def in_zone(last_run: datetime, now: datetime) -> datetime:
    """A crontab counts hours in the zone of its last run. That must be the zone of its clock, such as `nowfun`."""
    return last_run if last_run.tzinfo is None or now.tzinfo is None else last_run.astimezone(now.tzinfo)


def uses_our_transport(app: Any) -> bool:
    """Whether *app* sends its tasks through this package."""
    try:
        with app.connection_for_write() as conn:
            return issubclass(conn.get_transport_cls(), Transport)
    except ImportError, AttributeError:  # the library of its broker is not installed
        return False


def is_scheduler_guessed(app: Any) -> bool:
    """Whether *app* names no scheduler, so that `scheduler_of` has to choose one."""
    return bool(app.conf.beat_scheduler == _FILE_SCHEDULER)


def scheduler_of(app: Any) -> str | None:
    """The scheduler that *app* needs; None if it has no schedules."""
    if not is_scheduler_guessed(app):
        return app.conf.beat_scheduler  # type: ignore[no-any-return]
    if "django_celery_beat.models" in sys.modules:  # projects often name it only on the command line
        return DJANGO_SCHEDULER
    needs_cleanup = app.conf.result_backend and app.conf.result_expires and not _expires_results(app)
    return STORED_SCHEDULER if app.conf.beat_schedule or needs_cleanup else None


def _expires_results(app: Any) -> bool:
    # Ask the class: creating the file backend writes a file, which `supervisor check` does not allow.
    backend, _ = backends.by_url(app.backend_cls or app.conf.result_backend, app.loader)
    return bool(backend.supports_autoexpire)


def runs_in_supervisors(app: Any) -> bool:
    """Whether supervisors fire the schedules, and not `celery beat`."""
    options = app.conf.broker_transport_options
    return bool(options.get("beat", queues_on_our_transport(options) is None and uses_our_transport(app)))


@contextmanager
def running(app: Any, companion: Companion, settings: Settings) -> Iterator[None]:
    """Fire the schedules of *app* until the stop begins, if that is the supervisors' job. The block's end waits."""

    def run() -> None:
        companion.ready.wait(READY_TIMEOUT_S)  # a receiver of worker_ready may add schedules
        try:
            scheduler = scheduler_of(app) if settings.fire_schedules and runs_in_supervisors(app) else None
        except Exception:
            companion.beat_problem = lambda: "its settings cannot be read"
            raise
        if scheduler is None:
            companion.beat_problem = lambda: None
        else:
            loop = BeatLoop(app, scheduler, companion.draining)
            companion.beat_problem = loop.problem
            loop.run()

    thread = threading.Thread(target=run, name="celery beat lease", daemon=True)
    thread.start()
    yield
    thread.join(_STOP_TIMEOUT_S)
