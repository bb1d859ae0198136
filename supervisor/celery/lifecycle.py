"""Sends Celery's worker signals.

    the import, before the fork     celeryd_init, worker_init, celeryd_after_setup
    each worker                     worker_process_init ... worker_process_shutdown
    the first worker                worker_ready, beat ... worker_shutting_down, worker_shutdown

Always true: commands and tests that import the handlers send none of these.
"""

import logging
import os
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from pathlib import Path
from typing import Any

from celery import signals

from supervisor.celery import beat, internals
from supervisor.celery.check import remarks
from supervisor.model.hooks import on_worker_start
from supervisor.runtime import this_worker
from supervisor.runtime.log import get_logger

log = get_logger("celery")


def prepare_workers(app: Any) -> None:
    worker = internals.WorkerStandIn(app)
    if not (tracer_log := logging.getLogger("celery.app.trace")).level:
        tracer_log.setLevel(logging.WARNING)  # Celery's default; below it, each result would be logged
    signals.celeryd_init.send(sender=worker.hostname, instance=worker, conf=app.conf, options={})
    signals.worker_init.send(sender=worker)
    signals.celeryd_after_setup.send(sender=worker.hostname, instance=worker, conf=app.conf)

    @on_worker_start
    def celery_worker() -> Iterator[None]:
        facts = this_worker.facts
        assert facts is not None
        internals.number_process(facts.number)
        app.loader.init_worker_process()
        signals.worker_process_init.send(sender=None)
        with _as_first(worker, Path(facts.shared_dir, "celery-ready")) if facts.number == 0 else nullcontext():
            yield
            signals.worker_process_shutdown.send(sender=None, pid=os.getpid(), exitcode=0)


@contextmanager
def _as_first(worker: internals.WorkerStandIn, ready: Path) -> Iterator[None]:
    """Do what happens once in a supervisor. The file *ready* keeps the successor of a killed worker from that."""
    if not ready.exists():
        ready.touch()
        for rule, text in remarks(worker.app):
            (log.info if rule == "differs" else log.warning)("celery.setting", check=rule, reason=text)
        signals.worker_ready.send(sender=worker)
    with beat.running(worker.app):
        yield
    ready.unlink(missing_ok=True)
    signals.worker_shutting_down.send(sender=worker.hostname, sig="SIGTERM", how="Warm", exitcode=0)
    signals.worker_shutdown.send(sender=worker)
