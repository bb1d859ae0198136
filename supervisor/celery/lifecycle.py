"""Sends Celery's worker signals, each in the process that stands for Celery's own.

    the fork server, once    celeryd_init, worker_init, the logging signals (logs.py), celeryd_after_setup
    each worker              worker_process_init ... worker_process_shutdown
    the companion process    worker_ready, beat ... worker_shutting_down, worker_shutdown

Workers and the companion are forks of the fork server, so they have what the first signals have set up. Where each
process imports the application itself (service/worker/starting/preload.py), each sends the first signals too.

Always true: commands and tests that import the handlers send none of these.
"""

import os
from collections.abc import Callable, Iterator
from contextlib import suppress
from itertools import chain
from typing import Any

from celery import signals

from supervisor.celery import (
    beat,
    database,
    idle_tasks,
    internals,
    logs,
    pool_size,
    receiver_errors,
    removed_log_handlers,
)
from supervisor.celery.check import check_application, check_choices, check_repeated_signals
from supervisor.celery.receiver_errors import send
from supervisor.celery.worker_stand_in import worker_of
from supervisor.core.model.handler import registry
from supervisor.core.model.hooks import on_worker_start
from supervisor.core.runtime import this_worker
from supervisor.core.runtime.log import get_logger
from supervisor.core.settings import Settings
from supervisor.errors import DatabaseUnavailable
from supervisor.service.worker.frameworks.connections import close_all_connections
from supervisor.service.worker.lifecycle.celery_companion import Companion, wait_until_announced
from supervisor.service.worker.starting.sharing import has_only_celery_tasks
from supervisor.service.worker.state.claim_size import prefetch_of

log = get_logger("celery")


class _Lifecycle:
    """The `this_worker.Integration` of one application."""

    def __init__(self, app: Any, declare_tasks: Callable[[], None]) -> None:
        self._app = app
        self._declare_tasks = declare_tasks
        self._worker = worker_of(app)
        self._repeats_signals = False

    def prepare(self) -> None:
        app, worker = self._app, self._worker
        with receiver_errors.collecting():
            send(signals.celeryd_init, sender=worker.hostname, instance=worker, conf=app.conf, options=worker.options)
            worker.select_queues()
            send(signals.worker_init, sender=worker)
            with logs.set_up(app, this_worker.run_options.log_level):
                send(signals.celeryd_after_setup, sender=worker.hostname, instance=worker, conf=app.conf)
            self._declare_tasks()  # receivers may have added tasks, or changed their settings
        database.close_own_connections()
        self._repeats_signals = this_worker.facts is not None
        if self._repeats_signals:  # the fork server has no log, so it leaves this to the companion
            receiver_errors.report()

    def processes(self) -> int | None:
        return pool_size.in_this_supervisor(self._app)

    def refusals(self, settings: Settings) -> list[str]:
        return [text for _, text in check_choices(self._app, settings)]

    def run_companion(self, companion: Companion, settings: Settings) -> None:
        app, worker = self._app, self._worker
        receiver_errors.report()
        removed_log_handlers.warn()
        with logs.redirecting_print(app, only_in_tasks=False), beat.running(app, companion, settings):
            _log_findings(app, settings, repeats_signals=self._repeats_signals)
            _warn_if_handlers_lose_prefetch(settings)
            send(signals.worker_ready, sender=worker)
            close_all_connections()  # this thread now rests until the stop
            companion.announce_ready()
            companion.draining.wait()
            if not companion.orphaned:
                send(signals.worker_shutting_down, sender=worker.hostname, sig="SIGTERM", how="Warm", exitcode=0)
                companion.announce_draining()
        companion.drained.wait()
        if not companion.orphaned:
            app.loader.shutdown_worker()
            send(signals.worker_shutdown, sender=worker)


def _log_findings(app: Any, settings: Settings, *, repeats_signals: bool) -> None:
    try:
        findings = check_application(app, settings, is_guessed=settings.celery is None)
        for rule, text in chain(findings, check_repeated_signals() if repeats_signals else ()):
            (log.info if rule == "differs" else log.warning)("celery.setting", check=rule, reason=text)
    except Exception as error:  # a setting that the check cannot read must not stop beat or `worker_ready`
        log.error("celery.check_failed", reason=repr(error), exc_info=error)


def _warn_if_handlers_lose_prefetch(settings: Settings) -> None:
    """A claim takes jobs of any kind, so a worker cannot prefetch for some kinds only."""
    if settings.prefetch is None and prefetch_of(None, registry().values()) == 0 and not has_only_celery_tasks():
        log.warning(
            "celery.prefetch_off",
            reason="worker_prefetch_multiplier = 1 or worker_disable_prefetch also turns off prefetching for the "
            "handlers that are not Celery tasks, which slows down their short jobs",
            remedy="remove that Celery setting, or set SUPERVISOR_PREFETCH, which overrides it (0 keeps it off)",
        )


def prepare_workers(app: Any, declare_tasks: Callable[[], None]) -> None:
    """Let the processes of this supervisor send the signals of *app*. *declare_tasks* follows the first signals."""
    this_worker.integration = _Lifecycle(app, declare_tasks)

    @on_worker_start
    def celery_worker() -> Iterator[None]:
        facts = this_worker.facts
        assert facts is not None
        internals.set_process_index(facts.number)
        with logs.redirecting_print(app, only_in_tasks=not has_only_celery_tasks()):
            app.loader.init_worker_process()
            send(signals.worker_process_init, sender=None)
            idle_tasks.remember(app)
            # Connect before the first claim. A task that is claimed but has not begun is lost if the machine is.
            with suppress(DatabaseUnavailable), database.connection():
                pass
            yield
            wait_until_announced(facts.shared_dir)
            send(signals.worker_process_shutdown, sender=None, pid=os.getpid(), exitcode=0)
