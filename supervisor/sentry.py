"""Report failed attempts to Sentry, and trace each run of a job as a span.

    sentry_sdk.init(dsn="...", integrations=[SupervisorIntegration()])      in a module of the handlers

Each attempt that fails becomes one event with the id, the kind and the queue of its job. `Retry`, `Snooze` and
interrupted runs become none. What a handler sets on Sentry's scopes, and its breadcrumbs, stay with its run. Each run
is a span, in the trace of the producer if that has this integration too, and otherwise in a new one.

Always true: nothing here opens a connection or starts a thread before the first event of a process, so `init` may run
before workers are forked. No event has the variables of this package's frames. In a process with keys of encryption
no event has any variables: a decrypted value may be in each frame.

Elsewhere: which attempts have failed (service/worker/running/invoke.py); the page for users (docs/hooks.md). Needs
the extra `sentry`.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator, Mapping
from contextlib import nullcontext
from contextvars import ContextVar
from typing import TYPE_CHECKING, Any, Final

import sentry_sdk
from sentry_sdk.integrations import Integration
from sentry_sdk.scope import add_global_event_processor, use_isolation_scope

from supervisor.core.client.tracing import (
    DESTINATION,
    MESSAGE_ID,
    MESSAGING_SYSTEM,
    ROOT_ID,
    SYSTEM,
    add_header_provider,
)
from supervisor.core.model.hooks import middleware, on_error, on_worker_stop
from supervisor.core.model.inherited import root_job_id
from supervisor.core.model.job import Job
from supervisor.core.model.outcome import is_failure
from supervisor.core.runtime.encryption import keyring
from supervisor.errors import SettingsInvalid

if TYPE_CHECKING:
    from sentry_sdk import Scope
    from sentry_sdk.types import Event, Hint

__all__ = ["SupervisorIntegration"]

_FLUSH_TIMEOUT_S: Final = 2.0
_TRACE_HEADERS: Final = ("sentry-trace", "baggage")
_OPERATION: Final = "queue.process"
_ORIGIN: Final = "auto.queue.pg_supervisor"
_HAS_TRANSACTIONS: Final = sentry_sdk.VERSION.startswith("2.")
_scopes: Final[ContextVar[dict[int, Scope]]] = ContextVar("sentry_scopes")
"""The scopes of the runs of this context, by job. A failed attempt is reported after its scope has ended."""
_has_sent: Final = threading.Event()
_first_event_lock: Final = threading.Lock()
"""For its first event Sentry lists all installed packages. Threads that all do so at once outlast a hook's limit."""


class SupervisorIntegration(Integration):
    """A Sentry integration that reports each failed attempt as an event, and each run as a span.

        sentry_sdk.init(dsn="...", integrations=[SupervisorIntegration()])

    Events have the tags `job.id`, `job.kind` and `job.queue`, and a `job` context that includes the attempt number.
    Tags and breadcrumbs that a handler sets apply only to its own run. `Cancel` is reported too, unless you pass
    `ignore_errors=[Cancel]` to `init`. If a batch handler raises, one event is sent for the whole batch.

    Spans require `traces_sample_rate`. If the producer also uses this integration, the span continues the producer's
    trace.

    When payload encryption is on, local variables are removed from all events. Exception messages, log lines and
    breadcrumbs are sent unchanged.
    """

    identifier = "pg_supervisor"

    @staticmethod
    def setup_once() -> None:
        """Register the hooks. Sentry calls this once in a process."""
        on_worker_stop(_flush)
        middleware(_in_own_scope)
        on_error(_capture)
        add_header_provider(_current_trace)
        add_global_event_processor(_install_before_send)


def _is_enabled() -> bool:
    return sentry_sdk.get_client().get_integration(SupervisorIntegration) is not None


def _flush() -> None:
    """Send the last events: a worker ends without the exit handlers of Python."""
    sentry_sdk.flush(timeout=_FLUSH_TIMEOUT_S)


def _in_own_scope(job: Job) -> Iterator[None]:
    if not _is_enabled():
        yield
        return
    with sentry_sdk.isolation_scope() as scope:
        _tag_scope(scope, job)
        _scopes.set({**_scopes.get({}), job.id: scope})
        span = _start_span(job).__enter__()
        failed = False
        try:
            yield
        except BaseException as error:
            failed = is_failure(error)
            raise
        finally:
            _end_span(span, failed=failed)


def _current_trace() -> Mapping[str, str]:
    """The headers by which a run continues the trace of this producer. Empty outside of a span."""
    if not _is_enabled() or sentry_sdk.get_current_span() is None:
        return {}
    return dict(sentry_sdk.get_current_scope().iter_trace_propagation_headers())


def _start_span(job: Job) -> Any:
    sdk: Any = sentry_sdk  # versions 2 and 3 have different functions
    trace_headers = {name: value for name in _TRACE_HEADERS if isinstance(value := job.headers.get(name), str)}
    attributes = {
        MESSAGING_SYSTEM: SYSTEM,
        MESSAGE_ID: str(job.id),
        DESTINATION: job.queue,
        "messaging.message.retry.count": job.attempt - 1,
    }
    if (root_id := root_job_id(job.headers)) is not None:
        attributes[ROOT_ID] = str(root_id)
    sdk.get_isolation_scope().set_new_propagation_context()
    if _HAS_TRANSACTIONS:
        span = sdk.start_transaction(sdk.continue_trace(trace_headers, _OPERATION, job.kind, "task", _ORIGIN))
        for name, value in attributes.items():
            span.set_data(name, value)
        return span
    if trace_headers:
        sdk.continue_trace(trace_headers)
    else:
        sdk.new_trace()
    sentry_attributes = {"sentry.op": _OPERATION, "sentry.origin": _ORIGIN, "sentry.segment.name.source": "task"}
    return sdk.start_span(name=job.kind, attributes=attributes | sentry_attributes, parent_span=None)


def _end_span(span: Any, *, failed: bool) -> None:
    """End *span* without its exception, because Sentry would take `Snooze` and waits for errors."""
    if _HAS_TRANSACTIONS:
        span.set_status("internal_error" if failed else "ok")
    elif failed:
        span.status = "error"
    span.__exit__(None, None, None)


def _tag_scope(scope: Scope, job: Job) -> None:
    scope.clear_breadcrumbs()
    scope.set_transaction_name(job.kind, source="task")
    scope.set_tags({"job.id": str(job.id), "job.kind": job.kind, "job.queue": job.queue})
    if (root_id := root_job_id(job.headers)) is not None:
        scope.set_tag("job.root_id", str(root_id))
    fields = ("id", "kind", "queue", "attempt", "max_attempts", "crashes")
    scope.set_context("job", {name: getattr(job, name) for name in fields})


def _capture(job: Job, error: BaseException) -> None:
    if not _is_enabled():
        return
    # All jobs of a batch may fail by one error. Version 2 of the SDK drops a repeated one only within a thread or task.
    if vars(error).setdefault("_sent_to_sentry_for", job.id) != job.id:
        return
    scope = _scopes.get({}).get(job.id)
    if scope is None:  # the payload did not fit, so the handler was not called
        scope = sentry_sdk.get_isolation_scope().fork()
        _tag_scope(scope, job)
    with (
        nullcontext() if _has_sent.is_set() else _first_event_lock,
        use_isolation_scope(scope),
        sentry_sdk.new_scope() as event_scope,
    ):
        event_scope.add_event_processor(_mark_unhandled)
        sentry_sdk.capture_exception(error)
    _has_sent.set()


class _BeforeSend:
    """Removes variables from each event, and then calls the application's own `before_send`."""

    def __init__(self, before_send: Callable[[Event, Hint], Event | None] | None) -> None:
        self._before_send = before_send

    def __call__(self, event: Event, hint: Hint) -> Event | None:
        _remove_variables(event)
        return event if self._before_send is None else self._before_send(event, hint)


def _install_before_send(event: Event, hint: Hint) -> Event:
    """Make sure that the client has _BeforeSend. A processor is too early: `attach_stacktrace` adds its stack later."""
    options = sentry_sdk.get_client().options
    if not isinstance(before_send := options.get("before_send"), _BeforeSend):
        options["before_send"] = _BeforeSend(before_send)
    return event


def _remove_variables(event: Event) -> None:
    """Remove the variables that may hold arguments, results or keys from the stacks of *event*."""
    try:
        from_all_frames = keyring() is not None
    except SettingsInvalid:  # keys are meant, and this may be the event that reports it
        from_all_frames = True
    event_data: Any = event
    stacks = [stack for name in ("exception", "threads") for stack in event_data.get(name, {}).get("values", ())]
    for holder in (event_data, *stacks):
        for frame in (holder.get("stacktrace") or {}).get("frames", ()):
            if from_all_frames or str(frame.get("module")).partition(".")[0] == __package__:
                frame.pop("vars", None)


def _mark_unhandled(event: Event, hint: Hint) -> Event:
    """Mark the exceptions of *event* as not handled by the application."""
    exceptions: Any = event.get("exception", {})
    for exception in exceptions.get("values", ()):
        exception["mechanism"] = {
            **exception.get("mechanism", {}),
            "type": SupervisorIntegration.identifier,
            "handled": False,
        }
    return event
