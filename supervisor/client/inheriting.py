"""The headers that a job gets from where it is enqueued: from `on_enqueue` hooks, and from the job that adds it.

    the job's own headers  >  what the hooks return  >  the running job's, if it has inherited them or a hook names them

A job names its inherited headers in one more header. So its children get them at any depth, also in a worker that has
no such hook. If hooks and parent name no header at all, each of its own is inherited: any of them may be the tenant.

Always true: this is done in the caller's own thread or task, before any statement. A job that cannot get its headers is
refused, since it would run for another tenant or for none.

Elsewhere: declaring hooks (model/hooks.py); trace contexts, which may be left out (tracing.py).
"""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from contextvars import Context, ContextVar, copy_context
from typing import Any, Final

from supervisor.adapters.base import drained_alias
from supervisor.errors import InvalidHook
from supervisor.model.hooks import Hook, hooks
from supervisor.model.inherited import inherited_names, of_application
from supervisor.model.new_job import NewJob, SimilarJobs
from supervisor.model.steps import INHERITED_HEADER

parent_headers: Final[ContextVar[str | None]] = ContextVar("parent_headers", default=None)
"""The headers, as JSON, of the job whose handler runs here. None if they hold nothing to inherit."""

_HOOKS: Final = hooks().enqueues
_of_test: Final[ContextVar[Context | None]] = ContextVar("of_test", default=None)


@contextmanager
def hidden_from_hooks() -> Iterator[None]:
    """Let hooks see only the context variables that are set in this block, as in a worker. Other code sees all.

    A variable counts as set if it holds another object than before.
    """
    for variable, value in copy_context().items() if _HOOKS else ():
        if type(value) is str:  # equal literals are one object, so the block gets a copy
            variable.set("".join([value, ""]))
    outer = _of_test.set(copy_context())
    try:
        yield
    finally:
        _of_test.reset(outer)


def with_inherited(jobs: Sequence[NewJob], of_parent: str | None = None) -> Sequence[NewJob]:
    """Return *jobs* with the headers of this context. Raises InvalidJob, InvalidHook, and what a hook raises.

    Args:
        of_parent: The headers of the job that adds them, if the context may not know it.
    """
    of_parent = of_parent or parent_headers.get()
    if not (_HOOKS or of_parent) or not jobs or not ((headers := _of_context(of_parent)) or _HOOKS):
        return jobs
    if isinstance(jobs, SimilarJobs):
        return SimilarJobs(jobs.first.inheriting(headers or _all_of(jobs.first)), jobs.payloads, jobs.keys)
    return [job.inheriting(headers or _all_of(job)) for job in jobs]


def _all_of(job: NewJob) -> dict[str, Any]:
    """The names of the headers of *job*, in the form of `_of_context`. None of them if it has a list of its own."""
    own = json.loads(job.headers_json)
    return {} if INHERITED_HEADER in own else dict.fromkeys(of_application(own))


def _of_context(of_parent: str | None) -> dict[str, Any]:
    """The headers to hand on. One whose value is None is not added, but is handed on if the job has it itself."""
    parent = json.loads(of_parent) if of_parent and (_HOOKS or INHERITED_HEADER in of_parent) else {}
    headers = {name: parent.get(name) for name in inherited_names(parent)}
    for hook in _HOOKS:
        given = _ask(hook)
        if not isinstance(given, Mapping | None) or not all(isinstance(name, str) for name in given or ()):
            raise InvalidHook(hook.name, f"must return headers by their names, or None, not a {type(given).__name__}")
        known = parent | headers
        headers |= {name: known.get(name) if value is None else value for name, value in (given or {}).items()}
    return headers


def _ask(hook: Hook) -> object:
    if (of_test := _of_test.get()) is None:
        return hook.fn()
    of_job = Context()
    for variable, value in copy_context().items():
        if variable not in of_test or of_test[variable] is not value or variable is drained_alias:
            of_job.run(variable.set, value)
    return of_job.run(hook.fn)
