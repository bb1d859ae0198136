"""What a new job gets from its caller: the running job as its cause, and headers. Their precedence is:

    the job's own headers  >  what the hooks return  >  the running job's, if it has inherited them or a hook names them

A job lists its inherited headers in another header, so they reach all its descendants, even in workers without the
hook. If hooks exist but neither they nor the parent name a header, all of the job's own are inherited, since any of
them may identify the tenant.

Always true: this runs in the caller's thread or task, before any statement. If the headers cannot be added, the job is
rejected, because it would run for the wrong tenant or for none.

Elsewhere: declaring hooks (core/model/hooks.py); trace contexts, which are best effort (tracing.py).
"""

import json
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from contextvars import Context, ContextVar, copy_context
from typing import Any, Final

from supervisor.core.adapters.base import inline_job_db_alias
from supervisor.core.model.hooks import Hook, hooks
from supervisor.core.model.inherited import application_header_names, inherited_names
from supervisor.core.model.new_job import NewJob, SimilarJobs
from supervisor.core.model.steps import CALLER_HEADER, INHERITED_HEADER, inside_step
from supervisor.errors import InvalidHook

parent_headers: Final[ContextVar[str | None]] = ContextVar("parent_headers", default=None)
"""The headers of the currently running job, as JSON. None if there is nothing to inherit."""

drained_run: Final[ContextVar[tuple[Any, int] | None]] = ContextVar("drained_run", default=None)
"""The run that `drain` performs in this context, and its session. A worker's run is the owner of its log lines."""
worker_session = 0
"""In a worker, the latest session. By it, a database recognizes the jobs of its own queue."""

_HOOKS: Final = hooks().enqueues
_test_context: Final[ContextVar[Context | None]] = ContextVar("of_test", default=None)


@contextmanager
def hidden_from_hooks() -> Iterator[None]:
    """Hide context variables that were set before this block from hooks, as a worker would. Other code sees them.

    A variable counts as set in the block if the identity of its value has changed.
    """
    for variable, value in copy_context().items() if _HOOKS else ():
        if type(value) is str:  # copy the string, so that setting an equal literal changes its identity
            variable.set("".join([value, ""]))
    with _test_context.set(copy_context()):
        yield


def with_inherited_headers(jobs: Sequence[NewJob], parent_json: str | None = None) -> Sequence[NewJob]:
    """Return *jobs* with their inherited headers. Raises InvalidJob, InvalidHook, or a hook's own exception.

    Args:
        parent_json: The headers of the enqueueing job, for callers where `parent_headers` may not be set.
    """
    parent_json = parent_json or parent_headers.get()
    if not (_HOOKS or parent_json) or not jobs:
        return jobs
    headers = _headers_to_inherit(parent_json)
    if not (headers or _HOOKS):
        return jobs
    if isinstance(jobs, SimilarJobs):
        return SimilarJobs(jobs.first.inheriting(headers or _own_header_names(jobs.first)), jobs.payloads, jobs.keys)
    return [job.inheriting(headers or _own_header_names(job)) for job in jobs]


def _calling_run() -> tuple[Any, int]:
    log = sys.modules.get("supervisor.core.runtime.log")  # producers do not import it
    return drained_run.get() or (log and log.owner(), worker_session)


def calling_run() -> Any:
    """The run whose handler is running in this context, or None. A thread that has outlived its job has none."""
    run, _ = _calling_run()
    return None if run is None or run.outcome is not None else run


def calling_jobs() -> list[int]:
    """The ids of the job, or of the batch of jobs, whose handler is running in this context."""
    run, _ = _calling_run()
    return [] if run is None else [member.job.id for member in run.batch_runs or (run,)]


def caller(*, replaces: bool = False) -> str | None:
    """The value of CALLER_HEADER, or None outside a job.

    Any job of a batch may be the cause, so a batch has a value only if it *replaces* jobs, which may be its own. The
    same holds for a worker's thread that has no job's context, and so may belong to any of its jobs.
    """
    run, session = _calling_run()
    if run is None:
        return f"{session} ? " if replaces and session else None
    if len(run.batch_runs or ()) > 1 and not replaces:
        return None
    return f"{session} {','.join(map(str, calling_jobs()))} {getattr(inside_step.get(), 'label', '')}"


def with_caller(job: NewJob, value: str | None) -> NewJob:
    """Return *job* with the *value* that `caller` has returned."""
    return job if value is None else job.with_headers({CALLER_HEADER: value})


def _own_header_names(job: NewJob) -> dict[str, Any]:
    """Map each application header of *job* to None, or return {} if the job already lists its inherited headers."""
    headers = json.loads(job.headers_json)
    return {} if INHERITED_HEADER in headers else dict.fromkeys(application_header_names(headers))


def _headers_to_inherit(parent_json: str | None) -> dict[str, Any]:
    """Return the headers to inherit. None means that a header is not added, but is inherited if the job sets it."""
    parent = json.loads(parent_json) if parent_json and (_HOOKS or INHERITED_HEADER in parent_json) else {}
    headers = {name: parent.get(name) for name in inherited_names(parent)}
    for hook in _HOOKS:
        hook_headers = _call_hook(hook)
        if not isinstance(hook_headers, Mapping | None) or not all(
            isinstance(name, str) for name in hook_headers or ()
        ):
            raise InvalidHook(
                hook.name, f"must return headers by their names, or None, not a {type(hook_headers).__name__}"
            )
        fallbacks = parent | headers
        headers |= {
            name: fallbacks.get(name) if value is None else value for name, value in (hook_headers or {}).items()
        }
    return headers


def _call_hook(hook: Hook) -> object:
    if (test_context := _test_context.get()) is None:
        return hook.fn()
    job_context = Context()
    for variable, value in copy_context().items():
        if variable not in test_context or test_context[variable] is not value or variable is inline_job_db_alias:
            job_context.run(variable.set, value)
    return job_context.run(hook.fn)
