"""Reports failed attempts to Sentry.

    sentry_sdk.init(dsn="...", integrations=[SupervisorIntegration()])      in a module of the handlers

Each attempt that fails becomes one event with the id, the kind and the queue of its job. `Retry`, `Snooze` and
interrupted runs become none. What a handler sets on Sentry's scopes, and its breadcrumbs, stay with its run.

Always true: nothing here opens a connection or starts a thread before the first event of a process, so `init` may run
before workers are forked.

Elsewhere: which attempts have failed (worker/invoke.py); the page for users (docs/hooks.md). Needs
the extra `sentry`.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextvars import ContextVar
from typing import TYPE_CHECKING, Any, Final

import sentry_sdk
from sentry_sdk.integrations import Integration
from sentry_sdk.scope import use_isolation_scope

from supervisor.model.hooks import middleware, on_error, on_worker_stop
from supervisor.model.job import Job

if TYPE_CHECKING:
    from sentry_sdk import Scope
    from sentry_sdk.types import Event, Hint

__all__ = ["SupervisorIntegration"]

_FLUSH_S: Final = 2.0
_scopes: Final[ContextVar[dict[int, Scope]]] = ContextVar("sentry_scopes")
"""The scopes of the runs of this context, by job. A failed attempt is reported after its scope has ended."""


class SupervisorIntegration(Integration):
    """Makes an event of each failed attempt."""

    identifier = "pg_supervisor"

    @staticmethod
    def setup_once() -> None:
        """Register the hooks. Sentry calls this once in a process."""
        on_worker_stop(_flush)
        middleware(_in_own_scope)
        on_error(_capture)


def _is_on() -> bool:
    return sentry_sdk.get_client().get_integration(SupervisorIntegration) is not None


def _flush() -> None:
    """Send the last events: a worker ends without the exit handlers of Python."""
    sentry_sdk.flush(timeout=_FLUSH_S)


def _in_own_scope(job: Job) -> Iterator[None]:
    if not _is_on():
        yield
        return
    with sentry_sdk.isolation_scope() as scope:
        _describe(scope, job)
        _scopes.set({**_scopes.get({}), job.id: scope})
        yield


def _describe(scope: Scope, job: Job) -> None:
    scope.clear_breadcrumbs()
    scope.set_transaction_name(job.kind, source="task")
    scope.set_tags({"job.id": str(job.id), "job.kind": job.kind, "job.queue": job.queue})
    facts = ("id", "kind", "queue", "attempt", "max_attempts", "crashes")
    scope.set_context("job", {name: getattr(job, name) for name in facts})


def _capture(job: Job, error: BaseException) -> None:
    if not _is_on():
        return
    scope = _scopes.get({}).get(job.id)
    if scope is None:  # the payload did not fit, so the handler was not called
        scope = sentry_sdk.get_isolation_scope().fork()
        _describe(scope, job)
    with use_isolation_scope(scope), sentry_sdk.new_scope() as inner:
        inner.add_event_processor(_unhandled)
        sentry_sdk.capture_exception(error)


def _unhandled(event: Event, hint: Hint) -> Event:
    """Mark the exceptions of *event* as not handled by the application."""
    exceptions: Any = event.get("exception", {})
    for one in exceptions.get("values", ()):
        one["mechanism"] = {**one.get("mechanism", {}), "type": SupervisorIntegration.identifier, "handled": False}
    return event
