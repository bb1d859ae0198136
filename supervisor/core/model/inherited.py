"""Determines which headers a job passes on to the jobs it enqueues, and which must match within a batch.

The header `supervisor-inherited` lists the inherited headers, in one of three forms:

    ["tenant", "request"]      a list
    '["tenant", "request"]'    the list as JSON text, to pass through a broker
    "tenant, request"          comma-separated names

A *marker* is a header that records a fact about one job, and so would be wrong on any other. Applications pass on
`job.headers`, but a new job does not store the markers among them, so that no release finds them on it.

Elsewhere: adding the headers to new jobs (core/client/inheriting.py); what each marker does (job_timeout.py,
task_signature.py, core/features/failure_handlers/sql/failed_children.sql).
"""

import json
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any, Final

from supervisor.core.model.steps import (
    INHERITED_HEADER,
    INHERITED_KEY_HEADER,
    PARENT_HEADER,
    RESOLVED_HEADER,
    ROOT_HEADER,
    SEED_HEADER,
    STARTED_HEADER,
    UNSET_HEADER,
)
from supervisor.errors import InvalidJob

_TRACE_AND_CRON_HEADERS: Final = frozenset({"traceparent", "tracestate", "baggage", "sentry-trace", "schedule", "tick"})
_MAX_ID_DIGITS: Final = 19
COPIED_TIMEOUT_HEADERS: Final = {
    "timeout": "supervisor-declared-timeout",
    "progress_timeout": "supervisor-declared-progress-timeout",
}
UNFIT_CALL_HEADER: Final = "supervisor-unfit-call"
"""Marks a call that the producer's own version of the task would refuse, so that no deploy can be expected to help."""
RESULT_ID_HEADER: Final = "supervisor-result-id"
"""Has the random part of the id of a Django task's result. A job that is replaced keeps it."""
MARKERS: Final = frozenset(
    {
        *COPIED_TIMEOUT_HEADERS.values(),
        RESULT_ID_HEADER,
        UNFIT_CALL_HEADER,
        STARTED_HEADER,
        RESOLVED_HEADER,
        ROOT_HEADER,
        INHERITED_KEY_HEADER,
        SEED_HEADER,
        UNSET_HEADER,
    }
)


class OwnMarker(str):
    """The value of a marker that is meant for the new job. A value that was read from a job never has this class."""


OWN_MARKER: Final = OwnMarker("true")


def has_marker(headers: str, marker: str) -> bool:
    """Whether the JSON text *headers* has the header *marker*. Its name may also occur in another header's value."""
    return marker in headers and marker in json.loads(headers)


def root_job_id(headers: Mapping[str, Any]) -> int | None:
    """The id of the job at the top of the tree of a child job or a failure handler. None for any other *headers*."""
    text = str(headers.get(ROOT_HEADER, headers.get(PARENT_HEADER, "")))
    return int(text) if text.isdecimal() and len(text) <= _MAX_ID_DIGITS else None


def without_copied_markers(headers: Mapping[str, Any]) -> Mapping[str, Any]:
    """Return *headers* without the markers of another job."""
    if MARKERS.isdisjoint(headers):
        return headers
    return {name: value for name, value in headers.items() if name not in MARKERS or type(value) is OwnMarker}


def inherited_names(headers: Mapping[str, Any]) -> list[str]:
    """The names that *headers* list as inherited. Raises InvalidJob."""
    names = headers.get(INHERITED_HEADER)
    if isinstance(names, str):
        if not names.lstrip().startswith(("[", "{", '"')):
            return [name for part in names.split(",") if (name := part.strip())]
        with suppress(ValueError, RecursionError):  # invalid JSON is rejected below
            names = json.loads(names)
    if names is None:
        return []
    if isinstance(names, list | tuple) and all(isinstance(name, str) for name in names):
        return list(names)
    raise InvalidJob(f"headers.{INHERITED_HEADER}", "must be a list of names, or a text with commas between them")


def application_header_names(headers: Mapping[str, Any]) -> list[str]:
    """The names of *headers*, without those that the queue and tracers add."""
    return [name for name in headers if name not in _TRACE_AND_CRON_HEADERS and not name.startswith("supervisor-")]


def batch_key(headers: str, batch_by: Sequence[str] | None, *, has_hook: bool) -> str:
    """Return a grouping key: only jobs with equal keys may share a call of a batch handler. *headers* is JSON.

    The key covers the inherited headers. With an `on_enqueue` hook it covers all application headers, since any may
    identify a tenant. *batch_by* replaces these only if the job has every header in it, so a typo cannot mix tenants.
    """
    if not (batch_by or has_hook or INHERITED_HEADER in headers):
        return ""
    job_headers = json.loads(headers)
    try:
        names = _key_names(job_headers, batch_by, has_hook=has_hook)
    except InvalidJob:  # an invalid list, stored through SQL: any header could be meant
        return headers
    shared_headers = {name: job_headers[name] for name in names if job_headers.get(name) is not None}
    return json.dumps(shared_headers, sort_keys=True) if shared_headers else ""


def batch_header_names(headers: str, batch_by: Sequence[str] | None, *, has_hook: bool) -> list[str]:
    """The headers by which to search for jobs with the same `batch_key`. Only that key decides who shares a call."""
    job_headers = json.loads(headers)
    try:
        names = _key_names(job_headers, batch_by, has_hook=has_hook)
    except InvalidJob:
        return list(job_headers)
    # A job without a tenant has no name to compare, but differs from the others in having no list.
    return sorted(set(names)) if names or batch_by is not None else [INHERITED_HEADER]


def _key_names(job_headers: Mapping[str, Any], batch_by: Sequence[str] | None, *, has_hook: bool) -> list[str]:
    names = inherited_names(job_headers)
    if has_hook:
        names += application_header_names(job_headers)
    if batch_by is None:
        return names
    return [*batch_by] if all(job_headers.get(name) is not None for name in batch_by) else [*batch_by, *names]


def shared_batch_headers(headers: Sequence[str], batch_by: Sequence[str] | None) -> str:
    """Return the headers that all jobs of a batch share, as JSON. Those in *batch_by* count as inherited.

    *headers* has one JSON text per job.
    """
    if batch_by is None:
        return headers[0]
    all_headers = [json.loads(text) for text in dict.fromkeys(headers)]
    try:
        listed_names = {*batch_by, *(name for job_headers in all_headers for name in inherited_names(job_headers))}
    except InvalidJob:  # all jobs of this batch have identical headers, and an enqueue in it raises the error
        return headers[0]
    shared_headers = {
        name: value
        for name, value in all_headers[0].items()
        if all(job_headers.get(name) == value for job_headers in all_headers)
    }
    names = [
        name
        for name in listed_names
        if all(job_headers.get(name) == shared_headers.get(name) for job_headers in all_headers)
    ]
    return json.dumps({**shared_headers, INHERITED_HEADER: sorted(names)})
