"""Resets a Django connection that a run has left in another autocommit mode than that of the settings.

Later jobs on that connection would succeed, but their writes would never be committed. A transaction that is left open,
by `atomic()` or by BEGIN, counts too. Like Django after a request, this closes the connection.

Always true: each function acts on the connections of the calling thread. Only a worker calls them. A connection that
the project itself opens in another mode, as with a receiver of `connection_created`, never counts as changed.

Elsewhere: threads that runs share (shared_connections.py); broken connections (frameworks.py).
"""

from typing import Any, Final
from weakref import WeakSet

from supervisor.patches.django_internals import is_test_block
from supervisor.runtime.log import get_logger
from supervisor.worker.leftovers.frameworks import (
    django_connections,
    open_connections,
    release_pooled_connections,
    warn_not_closed,
)

_IN_TRANSACTION: Final = (2, 3)  # libpq's INTRANS and INERROR

log = get_logger("worker")

_opened_changed: Final[WeakSet[Any]] = WeakSet()


def watch_new_connections() -> None:
    """Note the mode in which each connection opens, after the receivers that the project has connected so far."""
    from django.db.backends.signals import connection_created

    connection_created.disconnect(_note_opened)
    connection_created.connect(_note_opened)


def _note_opened(connection: Any, **_: Any) -> None:
    _opened_changed.discard(connection)
    if _is_changed(connection):
        _opened_changed.add(connection)


def depths() -> dict[str, int]:
    """By the alias of each changed connection: how many blocks and changes of mode have to be undone."""
    return {wrapper.alias: _depth(wrapper) for wrapper in open_connections() if _is_changed(wrapper)}


def _depth(wrapper: Any) -> int:
    restores_mode = wrapper.atomic_blocks and wrapper.commit_on_exit  # the outermost block has changed the mode
    return len(wrapper.atomic_blocks) + (0 if restores_mode else 1)


def _is_changed(wrapper: Any) -> bool:
    """Whether the next write would not be committed as the settings say."""
    return _differs_from_settings(wrapper) and wrapper not in _opened_changed


def _differs_from_settings(wrapper: Any) -> bool:
    if wrapper.autocommit != wrapper.settings_dict["AUTOCOMMIT"]:
        return not any(map(is_test_block, wrapper.atomic_blocks))
    driver = wrapper.connection
    if not wrapper.autocommit or wrapper.vendor != "postgresql" or getattr(driver, "closed", True):
        return False
    return not driver.autocommit or driver.info.transaction_status in _IN_TRANSACTION


def reset(alias: str) -> None:
    """Roll back and close a changed connection. The next query opens a new one."""
    watch_new_connections()  # a receiver that was connected later may be the cause
    wrapper = django_connections()[alias]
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
            reset(wrapper.alias)
    if wrappers:
        release_pooled_connections(wrappers)
