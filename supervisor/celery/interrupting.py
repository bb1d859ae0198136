"""Interrupts a running task with the signals that Celery uses, so that its `finally` blocks run.

    soft time limit                            SIGUSR1: the task gets SoftTimeLimitExceeded
    hard time limit, the end of a shutdown     SIGTERM: the task gets SystemExit
    revoke(terminate=True, signal=...)         that signal if it is SIGUSR1 or the task handles it, otherwise SIGTERM

Only a task in the main thread can be interrupted. If a task does not end after SIGTERM, the parent kills its worker.

Always true: a signal that is sent from here reaches the task that it is meant for, or nothing. A SIGTERM from anywhere
else still drains the worker and lets the task finish.
"""

from __future__ import annotations

import signal
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from functools import cache, partial
from typing import Any, Final, NamedTuple

from celery.exceptions import SoftTimeLimitExceeded

from supervisor.celery import control, database
from supervisor.model.job import Job
from supervisor.runtime import this_worker
from supervisor.worker.leftovers import forks


class _Task(NamedTuple):
    run: tuple[int, int]
    id: str


_running: _Task | None = None
_sent: Final[dict[int, _Task]] = {}  # by signal, the task that it is on its way to
_has_terminated = False


@contextmanager
def interruptible(job: Job, task_id: str) -> Iterator[None]:
    """Let `interrupt` reach the task that runs in this block."""
    global _running
    if this_worker.facts is None or not _is_main_thread():
        yield
        return
    _install_handlers()
    _running = _Task((job.id, job.token), task_id)
    try:
        if job.cancelled:  # the request came before this block
            interrupt(job.id, job.token, "cancel")
        yield
    finally:
        _running = None


def interrupt(job_id: int, token: int, why: str) -> None:
    """Signal the task of a run that has to stop. It does not block."""
    if (task := _running) is None or task.run != (job_id, token):
        return
    if why == "cancel":
        threading.Thread(target=_terminate_if_revoked, args=(task,), name="celery revoke", daemon=True).start()
    elif why != "lease":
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

    def exceeded(*_: object) -> None:
        if applies:
            raise SoftTimeLimitExceeded

    applies = True
    before = signal.signal(signal.SIGUSR1, exceeded)
    timer = threading.Timer(seconds, signal.pthread_kill, (threading.get_ident(), signal.SIGUSR1))
    timer.start()
    try:
        yield
    finally:
        applies = False
        timer.cancel()
        timer.join()
        signal.signal(signal.SIGUSR1, before)


def _is_main_thread() -> bool:
    return threading.current_thread() is threading.main_thread()


def _terminate_if_revoked(task: _Task) -> None:
    """Send the signal that the revoke has named. A cancel without `terminate` lets the task finish."""
    with database.setting(database.patience, lambda: None):
        number = control.termination_signal(task.id)
    if number is not None and number != signal.SIGKILL:  # the parent sends that one
        _send(task, number if forks.has_own_handler(number) else signal.SIGTERM)


def _send(task: _Task, number: int) -> None:
    global _has_terminated
    if task is _running:
        _has_terminated |= number == signal.SIGTERM
        _sent[number] = task
        signal.pthread_kill(threading.main_thread().ident or 0, number)


@cache
def _install_handlers() -> None:
    for number in (signal.SIGTERM, signal.SIGUSR1):
        signal.signal(number, partial(_on_signal, signal.getsignal(number)))


def _on_signal(before: Any, number: int, frame: Any) -> None:
    if (task := _sent.pop(number, None)) is None:
        if callable(before):
            before(number, frame)
    elif task is _running:
        raise SoftTimeLimitExceeded if number == signal.SIGUSR1 else SystemExit(number - 256)  # billiard's exit code
