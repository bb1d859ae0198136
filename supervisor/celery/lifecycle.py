"""Sends Celery's worker signals, each in the process that stands for Celery's own.

    the fork server, once    celeryd_init, worker_init, the logging signals (logs.py), celeryd_after_setup
    each worker              worker_process_init ... worker_process_shutdown
    the companion process    worker_ready, beat ... worker_shutting_down, worker_shutdown

Workers and the companion are forks of the fork server, so they have what the first signals have set up. Where each
process imports the application itself (worker/starting/preload.py), each sends the first signals too.

Always true: commands and tests that import the handlers send none of these.
"""

import os
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Any

from celery import signals

from supervisor.celery import beat, database, internals, logs
from supervisor.celery.check import remarks
from supervisor.errors import DatabaseUnavailable
from supervisor.model.handler import registry
from supervisor.model.hooks import on_worker_start
from supervisor.runtime import this_worker
from supervisor.runtime.log import get_logger
from supervisor.settings import Settings
from supervisor.worker.celery_companion import Companion, wait_until_announced
from supervisor.worker.frameworks import close_all_connections

log = get_logger("celery")


class _Lifecycle:
    """The `this_worker.Integration` of one application."""

    def __init__(self, app: Any, declare_tasks: Callable[[], None]) -> None:
        self._app = app
        self._declare_tasks = declare_tasks
        self._worker = internals.WorkerStandIn(app)

    def is_alone(self) -> bool:
        return all(one.module.startswith("supervisor.celery.") for one in registry().values())

    def prepare(self, log_level: str) -> None:
        app, worker = self._app, self._worker
        signals.celeryd_init.send(sender=worker.hostname, instance=worker, conf=app.conf, options={})
        signals.worker_init.send(sender=worker)
        with logs.set_up(app, log_level):
            signals.celeryd_after_setup.send(sender=worker.hostname, instance=worker, conf=app.conf)
        self._declare_tasks()  # receivers may have added tasks, or changed their settings

    def run_companion(self, companion: Companion, settings: Settings) -> None:
        app, worker = self._app, self._worker
        with logs.redirecting_print(app, only_in_tasks=False), beat.running(app, companion):
            _log_findings(app, settings)
            signals.worker_ready.send(sender=worker)
            close_all_connections()  # this thread now rests until the stop
            companion.say_ready()
            companion.draining.wait()
            if not companion.orphaned:
                signals.worker_shutting_down.send(sender=worker.hostname, sig="SIGTERM", how="Warm", exitcode=0)
                companion.say_draining()
        companion.drained.wait()
        if not companion.orphaned:
            app.loader.shutdown_worker()
            signals.worker_shutdown.send(sender=worker)


def _log_findings(app: Any, settings: Settings) -> None:
    try:
        for rule, text in remarks(app, settings):
            (log.info if rule == "differs" else log.warning)("celery.setting", check=rule, reason=text)
    except Exception as error:  # a setting that the check cannot read must not stop beat or `worker_ready`
        log.error("celery.check_failed", reason=repr(error), exc_info=error)


def prepare_workers(app: Any, declare_tasks: Callable[[], None]) -> None:
    """Let the processes of this supervisor send the signals of *app*. *declare_tasks* follows the first signals."""
    lifecycle = this_worker.integration = _Lifecycle(app, declare_tasks)

    @on_worker_start
    def celery_worker() -> Iterator[None]:
        facts = this_worker.facts
        assert facts is not None
        internals.number_process(facts.number)
        with logs.redirecting_print(app, only_in_tasks=not lifecycle.is_alone()):
            app.loader.init_worker_process()
            signals.worker_process_init.send(sender=None)
            # Connect before the first claim. A task that is claimed but has not begun is lost if the machine is.
            with suppress(DatabaseUnavailable), database.connection():
                pass
            yield
            wait_until_announced(facts.shared_dir)
            signals.worker_process_shutdown.send(sender=None, pid=os.getpid(), exitcode=0)
