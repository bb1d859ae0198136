"""Reads the header that names the inherited headers of a job.

    ["tenant", "request"]      a list
    '["tenant", "request"]'    its JSON text, as which it passes a broker
    "tenant, request"          names with commas between them

Elsewhere: handing the headers on (client/inheriting.py).
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any

from supervisor.errors import InvalidJob
from supervisor.model.steps import INHERITED_HEADER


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


def batch_key(headers: str, batch_by: Sequence[str] | None) -> str:
    """A text that is equal for jobs which may share a call of a batch handler. *headers* is JSON.

    A job that lacks a header of *batch_by* is compared by its inherited ones too. So a wrong name mixes no tenants.
    """
    if not batch_by and INHERITED_HEADER not in headers:
        return ""
    own = json.loads(headers)
    try:
        names = inherited_names(own)
    except InvalidJob:  # SQL has stored it, and any of the headers may be meant
        return headers
    if batch_by is not None:
        names = [*batch_by] if all(own.get(name) is not None for name in batch_by) else [*batch_by, *names]
    equal = {name: own[name] for name in names if own.get(name) is not None}
    return json.dumps(equal, sort_keys=True) if equal else ""


def handed_on_by_all(headers: Sequence[str]) -> str:
    """The headers that all jobs of one call hand on with the same value. *headers* has those of each job, as JSON."""
    if len(set(headers)) == 1 or INHERITED_HEADER not in headers[0]:
        return headers[0]
    first, *others = ({name: own.get(name) for name in inherited_names(own)} for own in map(json.loads, headers))
    equal = {name: value for name, value in first.items() if all(one.get(name) == value for one in others)}
    return json.dumps({**equal, INHERITED_HEADER: list(equal)})
