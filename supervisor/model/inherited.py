"""Reads the header that names the inherited headers of a job.

    ["tenant", "request"]      a list
    '["tenant", "request"]'    its JSON text, as which it passes a broker
    "tenant, request"          names with commas between them

Elsewhere: handing the headers on (client/inheriting.py).
"""

from __future__ import annotations

import json
from collections.abc import Mapping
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


def inheritance(headers: str) -> str:
    """A text that is equal for jobs which hand on the same headers. *headers* is JSON."""
    if INHERITED_HEADER not in headers:
        return ""
    own = json.loads(headers)
    try:
        handed_on = {name: own[name] for name in inherited_names(own) if own.get(name) is not None}
    except InvalidJob:  # SQL has stored it, and any of the headers may be meant
        return headers
    return json.dumps(handed_on, sort_keys=True) if handed_on else ""
