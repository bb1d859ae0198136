"""Installs the patches of this folder, in a process that has a handler for them.

Always true: outside of such a handler each wrapper looks into one dict, and then does what it would do without it.
What the function of a step starts is part of that step, and no branch.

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
    """Whether *handler* is watched from its start. Code of release 0.3.0 may get its `Job` from a middleware."""
    if handler.expects_steps:
        return True
    may_get_job = bool(hooks().around) and handler.steps is None and handler.batch is None
    return may_get_job and compatibility.comes_from_before_0_4()


def watch(loop: asyncio.AbstractEventLoop | None) -> None:
    """Notice threads from now on, and the tasks and timers of *loop*."""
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
    """Install what *handlers* need, so that it can be probed before the first job.

    The wrappers come last, to see what the application passes. A task factory comes first too: those of libraries
    let the one before them make the task.
    """
    loop = asyncio.get_running_loop()
    watched = [one for one in handlers.values() if needs_watching(one) and not one.is_strict]
    if has_tasks := any(one.is_async for one in watched):
        watch_tasks(loop)
    yield
    if watched:
        watch(loop if has_tasks else None)
