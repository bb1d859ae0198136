"""Installs this package's patches in a process that has a handler that needs them.

Always true: outside such a handler, each wrapper does one dict lookup and then behaves like the original. A task or
thread that a step's function starts is part of that step, and not a branch.

Elsewhere: switches and probes (supervisor/patches/).
"""

import asyncio
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from functools import cache

from supervisor import compatibility
from supervisor.durable.inferred import (
    blocked_threads,
    branch_states,
    code_digest,
    items,
    leftovers,
    local_classes,
    transaction_block,
)
from supervisor.durable.inferred.branch_tasks import watch_tasks
from supervisor.durable.inferred.branch_threads import watch_threads
from supervisor.durable.inferred.locks import watch_locks
from supervisor.durable.inferred.time_limits import watch_time_limits
from supervisor.model.handler import Handler
from supervisor.model.hooks import hooks


def needs_watching(handler: Handler[...]) -> bool:
    """Return whether to watch *handler* from the start. Code for release 0.3.0 may get its `Job` from middleware."""
    if handler.expects_steps:
        return True
    may_get_job = bool(hooks().around) and handler.steps is None and handler.batch is None
    return may_get_job and compatibility.comes_from_before_0_4()


def watch(loop: asyncio.AbstractEventLoop | None) -> None:
    """Install the patches for threads and locks, and for the tasks and timers of *loop*."""
    _watch_process()
    if loop is not None:
        watch_tasks(loop)
        watch_time_limits(loop)


@cache
def _watch_process() -> None:
    watch_threads()
    watch_locks()
    for looks in (blocked_threads, branch_states, code_digest, items, leftovers, local_classes, transaction_block):
        looks.patch.apply()  # they replace nothing, but have probes


@contextmanager
def around_start_hooks(handlers: Mapping[str, Handler[...]]) -> Iterator[None]:
    """Install the patches that *handlers* need, so that they can be probed before the first job.

    The wrappers are installed after the start hooks, so that they see the application's own arguments. The task factory
    is also installed before them, because the factories of libraries delegate to the previous one.
    """
    loop = asyncio.get_running_loop()
    watched = [one for one in handlers.values() if needs_watching(one) and not one.is_strict]
    if has_tasks := any(one.is_async for one in watched):
        watch_tasks(loop)
    yield
    if watched:
        watch(loop if has_tasks else None)
