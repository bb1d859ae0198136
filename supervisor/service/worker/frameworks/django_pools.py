"""Keeps what one job does with Django's connection pool from harming later jobs.

    a thread ends with a connection     it goes back to the pool
    a job leaves a thread that has one  the pool may open one more, for as long as the thread keeps it
    a Celery task takes one             the pool replaces all its connections, and this one when it is returned

Celery's own worker gets the same effects by closing the pool after each task. Here, other jobs may be using the pool.

Always true: no connection is taken from a living thread.

Elsewhere: the threads that serve runs, which return their connections after each (django_threads.py).
"""

import os
import threading
import time
from collections.abc import Collection
from typing import Any, Final
from weakref import WeakKeyDictionary, WeakSet, finalize

from django.db import connections
from django.db.backends.signals import connection_created

from supervisor.service.worker.frameworks import django_threads
from supervisor.service.worker.frameworks.connections import Run, warn_not_closed


class _Checkouts:
    """When one thread last took a connection for each of Django's wrappers. It is freed when the thread ends."""

    def __init__(self) -> None:
        self.thread = django_threads.this_thread()
        self.taken_at: dict[Any, float] = {}
        finalize(self, _give_back, self.taken_at, os.getpid()).atexit = False


_local: Final = threading.local()
_checkouts: Final[WeakSet[_Checkouts]] = WeakSet()
_lock: Final = threading.Lock()
_own_max_sizes: Final[WeakKeyDictionary[Any, int]] = WeakKeyDictionary()


def _note_checkout(connection: Any, **_: Any) -> None:
    if not type(getattr(connection, "pool", None)).__module__.startswith("psycopg_pool"):
        return  # Oracle's backend and those of libraries have other kinds of pool
    if _is_for_celery(django_threads.this_thread().run):
        connection.pool.drain()
    if connection.alias not in connections.settings or connections[connection.alias] is not connection:
        return  # the application has made it, and closes it
    if not hasattr(_local, "checkouts"):
        _local.checkouts = _Checkouts()
        with _lock:
            _checkouts.add(_local.checkouts)
    _local.checkouts.taken_at[connection] = time.monotonic()


connection_created.connect(_note_checkout)


def _is_for_celery(run: Run | None) -> bool:
    """Whether a thread may be working for a Celery task. One without a *run* may belong to any that is running."""
    runs = [thread.run for thread in django_threads.all_threads()] if run is None else [run]
    return any(run is not None and run.task_rules is not None for run in runs)


def _give_back(wrappers: Collection[Any], pid: int) -> None:
    if pid != os.getpid():  # a fork frees the other threads, whose connections still belong to the worker
        return
    for wrapper in wrappers:
        if wrapper.connection is not None and not wrapper.allow_thread_sharing:
            wrapper.inc_thread_sharing()  # the last reference may have gone in another thread
            try:
                wrapper.close()
            except Exception as error:  # the pool or the driver has failed, and no caller is left
                warn_not_closed(error)


def make_up_for_left_threads(running: Collection[Run]) -> None:
    """Let each pool open as many more connections as are held by threads that none of the *running* jobs can own."""
    if not _checkouts:
        return
    first_start = min((run.started for run in running), default=time.monotonic())
    with _lock:
        threads = list(_checkouts)
    left_counts = dict.fromkeys(_own_max_sizes, 0)
    for checkouts in threads:
        run = checkouts.thread.run
        for wrapper, taken_at in checkouts.taken_at.copy().items():
            is_left = taken_at < first_start if run is None else run not in running
            if is_left and wrapper.connection is not None and (pool := wrapper.pool) is not None:
                left_counts[pool] = left_counts.get(pool, 0) + 1
    for pool, count in left_counts.items():
        size = _own_max_sizes.setdefault(pool, pool.max_size) + count
        # Without jobs, a larger pool would only let background threads take more and more.
        if not pool.closed and (size < pool.max_size or (size > pool.max_size and running)):
            _set_max_size(pool, size)
        if pool.max_size == _own_max_sizes[pool]:
            del _own_max_sizes[pool]


def _set_max_size(pool: Any, size: int) -> None:
    min_size, stats = pool.min_size, pool.get_stats()
    if waiting := stats["requests_waiting"]:  # a higher maximum helps only later requests
        pool.resize(min(size, stats["pool_size"] + waiting), size)
    pool.resize(min_size, size)
