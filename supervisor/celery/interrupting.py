"""Interrupts a running task with the signals that Celery uses, so that its `finally` blocks run.

    soft time limit                            SIGUSR1: the task gets SoftTimeLimitExceeded
    hard time limit, the end of a shutdown     SIGTERM: the task gets SystemExit
    revoke(terminate=True, signal=...)         that signal if it is SIGUSR1 or the task handles it, otherwise SIGTERM

Only a task in the main thread can be interrupted. If a task does not end after SIGTERM, the parent kills its worker.

Always true: a signal that is sent from here reaches the task that it is meant for, or nothing. A SIGTERM from anywhere
else still drains the worker and lets the task finish.
"""

import signal
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from functools import cache, partial
from typing import Any, Final, NamedTuple

from celery.exceptions import SoftTimeLimitExceeded

from supervisor.celery import control, database
from supervisor.core.model.job import Job
from supervisor.core.runtime import this_worker
from supervisor.service.worker.leftovers import forks


class _Task(NamedTuple):
    run: tuple[int, int]
    id: str


_running_task: _Task | None = None
_pending_signals: Final[dict[int, _Task]] = {}  # by signal, the task that it is on its way to
_has_terminated = False


def must_stop(job: Job) -> bool:
    """Whether the run was asked to stop. Unlike `job.cancelled`, this lets a task that finishes anyway succeed."""
    run = getattr(job.services, "run", None)
    return run is not None and run.stop_reason is not None


@contextmanager
def interruptible(job: Job, task_id: str) -> Iterator[None]:
    """Let `interrupt` reach the task that runs in this block."""
    global _running_task
    if this_worker.facts is None or not _is_main_thread():
        yield
        return
    _install_handlers()
    _running_task = _Task((job.id, job.token), task_id)
    try:
        if must_stop(job):  # the request came before this block
            interrupt(job.id, job.token, "cancel")
        yield
    finally:
        _running_task = None


def interrupt(job_id: int, token: int, reason: str) -> None:
    """Signal the task of a run that has to stop. It does not block."""
    if (task := _running_task) is None or task.run != (job_id, token):
        return
    if reason == "cancel":
        threading.Thread(target=_terminate_if_revoked, args=(task,), name="celery revoke", daemon=True).start()
    elif reason != "lease":
        _send(task, signal.SIGTERM)


def has_terminated() -> bool:
    """Whether a task of this process was sent SIGTERM. Celery replaces its process after that."""
    return _has_terminated


@contextmanager
def soft_limit(seconds: float) -> Iterator[None]:
    """Raise SoftTimeLimitExceeded in the block after *seconds*. Other threads than the main one have no limit."""
    if not _is_main_thread() or not hasattr(signal, "SIGUSR1"):
        yield
        return

    def raise_exceeded(*_: object) -> None:
        if is_armed:
            raise SoftTimeLimitExceeded

    is_armed = True
    previous_handler = signal.signal(signal.SIGUSR1, raise_exceeded)
    timer = threading.Timer(seconds, signal.pthread_kill, (threading.get_ident(), signal.SIGUSR1))
    timer.start()
    try:
        yield
    finally:
        is_armed = False
        timer.cancel()
        timer.join()
        signal.signal(signal.SIGUSR1, previous_handler)


def _is_main_thread() -> bool:
    return threading.current_thread() is threading.main_thread()


def _terminate_if_revoked(task: _Task) -> None:
    """Send the signal that the revoke has named. A cancel without `terminate` lets the task finish."""
    with database.set_context_var(database.retry_check, lambda: None):
        signum = control.termination_signal(task.id)
    if signum is not None and signum != signal.SIGKILL:  # the parent sends that one
        _send(task, signum if forks.has_own_handler(signum) else signal.SIGTERM)


def _send(task: _Task, signum: int) -> None:
    global _has_terminated
    if task is _running_task:
        _has_terminated |= signum == signal.SIGTERM
        _pending_signals[signum] = task
        signal.pthread_kill(threading.main_thread().ident or 0, signum)


@cache
def _install_handlers() -> None:
    for signum in (signal.SIGTERM, signal.SIGUSR1):
        signal.signal(signum, partial(_on_signal, signal.getsignal(signum)))


def _on_signal(previous_handler: Any, signum: int, frame: Any) -> None:
    if (task := _pending_signals.pop(signum, None)) is None:
        if callable(previous_handler):
            previous_handler(signum, frame)
    elif task is _running_task:
        raise SoftTimeLimitExceeded if signum == signal.SIGUSR1 else SystemExit(signum - 256)  # billiard's exit code
