"""Which headers of a job are inherited, and which must be equal in a batch.

One header names the inherited ones:

    ["tenant", "request"]      a list
    '["tenant", "request"]'    its JSON text, as which it passes a broker
    "tenant, request"          names with commas between them

Elsewhere: handing the headers on (client/inheriting.py).
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any, Final

from supervisor.errors import InvalidJob
from supervisor.model.steps import INHERITED_HEADER

_OF_TRACES_AND_CRON: Final = frozenset({"traceparent", "tracestate", "baggage", "sentry-trace", "schedule", "tick"})


def inherited_names(headers: Mapping[str, Any]) -> list[str]:
    """The names that *headers* list as inherited. Raises InvalidJob."""
    names = headers.get(INHERITED_HEADER)
    if isinstance(names, str):
        if not names.lstrip().startswith(("[", "{", '"')):
            return [name for part in names.split(",") if (name := part.strip())]
        with suppress(ValueError, RecursionError):  # the text is refused below
            names = json.loads(names)
    if names is None:
        return []
    if isinstance(names, list | tuple) and all(isinstance(name, str) for name in names):
        return list(names)
    raise InvalidJob(f"headers.{INHERITED_HEADER}", "must be a list of names, or a text with commas between them")


def of_application(headers: Mapping[str, Any]) -> list[str]:
    """The names of *headers*, without those that the queue and tracers add."""
    return [name for name in headers if name not in _OF_TRACES_AND_CRON and not name.startswith("supervisor-")]


def batch_key(headers: str, batch_by: Sequence[str] | None, *, has_hook: bool) -> str:
    """A text that is equal for jobs which may share a call of a batch handler. *headers* is JSON.

    The inherited headers count. In a program with an `on_enqueue` hook all others do too, since any of them may name
    a tenant. *batch_by* replaces them only for a job that has all of its headers, so a wrong name mixes no tenants.
    """
    if not (batch_by or has_hook or INHERITED_HEADER in headers):
        return ""
    own = json.loads(headers)
    try:
        names = inherited_names(own)
    except InvalidJob:  # SQL has stored it, and any of the headers may be meant
        return headers
    if has_hook:
        names += of_application(own)
    if batch_by is not None:
        names = [*batch_by] if all(own.get(name) is not None for name in batch_by) else [*batch_by, *names]
    equal = {name: own[name] for name in names if own.get(name) is not None}
    return json.dumps(equal, sort_keys=True) if equal else ""


def handed_on_by_all(headers: Sequence[str], batch_by: Sequence[str] | None) -> str:
    """The headers that are equal in all jobs of one call. Those of *batch_by* count as inherited.

    *headers* has those of each job, as JSON.
    """
    if batch_by is None:
        return headers[0]
    each = [json.loads(one) for one in dict.fromkeys(headers)]
    try:
        listed = {*batch_by, *(name for own in each for name in inherited_names(own))}
    except InvalidJob:  # only jobs with the same headers share this call, and an enqueue in it raises the error
        return headers[0]
    equal = {name: value for name, value in each[0].items() if all(own.get(name) == value for own in each)}
    names = [name for name in listed if all(own.get(name) == equal.get(name) for own in each)]
    return json.dumps({**equal, INHERITED_HEADER: sorted(names)})
