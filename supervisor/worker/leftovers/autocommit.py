"""Resets a Django connection that a run has left in another autocommit mode than that of the settings.

Later jobs on that connection would succeed, but their writes would never be committed. A transaction that is left open,
by `atomic()` or by BEGIN, counts too. Like Django after a request, this closes the connection.

    a synchronous handler's thread      after the run
    a thread of the loop's executor     before it runs a call of another run; the same run may still continue there

Always true: each function acts on the connections of the calling thread. Only a worker calls them.

Elsewhere: the one thread of Django's async code (running/django_thread.py); broken connections (frameworks.py).
"""

import threading
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final, NamedTuple, TypeVar

from supervisor.patches.django_internals import is_test_block
from supervisor.runtime.log import get_logger
from supervisor.worker.leftovers.frameworks import open_connections, release_pooled_connections, warn_not_closed

T = TypeVar("T")

_IN_TRANSACTION: Final = (2, 3)  # libpq's INTRANS and INERROR

log = get_logger("worker")


class _Left(NamedTuple):
    run: Any
    unreported_aliases: list[str]


left_in_executor: Final[dict[int, _Left]] = {}
"""By thread: the connections that a run has changed there."""


def changed_connections() -> list[Any]:
    """The connections whose next write would not be committed as the settings say."""
    return [wrapper for wrapper in open_connections() if _is_changed(wrapper)]


def _is_changed(wrapper: Any) -> bool:
    if wrapper.autocommit != wrapper.settings_dict["AUTOCOMMIT"]:
        return not any(map(is_test_block, wrapper.atomic_blocks))
    driver = wrapper.connection
    if not wrapper.autocommit or wrapper.vendor != "postgresql" or getattr(driver, "closed", True):
        return False
    return not driver.autocommit or driver.info.transaction_status in _IN_TRANSACTION


def reset(wrapper: Any) -> None:
    """Roll back and close a changed connection. The next query opens a new one."""
    try:
        for block in wrapper.atomic_blocks[::-1]:  # Django never reopens a connection that was closed inside a block
            block.__exit__(RuntimeError, RuntimeError("the job has ended"), None)
        wrapper.close()
        if wrapper.connection is not None:  # SQLite in memory is never closed
            wrapper.rollback()
            wrapper.set_autocommit(wrapper.settings_dict["AUTOCOMMIT"])
    except Exception as error:  # a driver or a Django backend failed, and the job has its outcome already
        warn_not_closed(error)


def job_fields(run: Any) -> dict[str, Any]:
    """The fields that name *run*, and the other jobs of its batch, in a warning."""
    batch = {"job_ids": [member.job.id for member in run.batch_runs]} if run.batch_runs else {}
    return {**run.log_fields(), **batch}


def warn_left(run: Any, alias: str, when: str) -> None:
    """Name the *run* that has left a connection changed. *when* says when the connection is reset."""
    log.warning(
        "job.left_autocommit",
        **job_fields(run),
        alias=alias,
        reason="the job has left Django's connection in a transaction, or has not restored its autocommit mode",
        did=f"the connection is closed {when}, which discards any uncommitted writes",
        remedy="use transaction.atomic() in a with statement, or restore set_autocommit in a finally block",
    )


def reset_after(run: Any) -> None:
    """Reset what the synchronous *run* has left in this thread, and return pooled connections to their pool."""
    wrappers = open_connections()  # only once: Django needs many calls to list them
    for wrapper in wrappers:
        if _is_changed(wrapper):
            warn_left(run, wrapper.alias, "now")
            reset(wrapper)
    if wrappers:
        release_pooled_connections(wrappers)


def call_in_executor(run: Any, call: Callable[[], T]) -> T:
    """Make a *call* of *run* in a thread that many runs use in turn. *run* is None outside of a job."""
    thread = threading.get_ident()
    if (left := left_in_executor.pop(thread, None)) is not None and left.run is not run:
        _report(left)
        for wrapper in changed_connections():
            reset(wrapper)
    try:
        return call()
    finally:
        if run is not None and (changed := changed_connections()):
            left_in_executor[thread] = _Left(run, [wrapper.alias for wrapper in changed])


def report_left_in_executor(run: Any) -> None:
    """Warn if *run*, which has ended, has left a connection changed in a thread of the executor."""
    for left in left_in_executor.copy().values():
        if left.run is run:
            _report(left)


def _report(left: _Left) -> None:
    with suppress(IndexError):  # two threads may report at once
        while True:
            warn_left(left.run, left.unreported_aliases.pop(), "before another job uses it")
