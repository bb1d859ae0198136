"""Tells the user about Django and Celery tasks that a filter leaves out, although they may have the wanted arguments.

`payload_contains` compares the stored payload, in which a task's arguments are under `args` and `kwargs`. `arguments`
finds those by name, but needs to know the positions of the task's parameters.

Elsewhere: the comparison (has_arguments in core/db/schema/functions/079_filter.sql).
"""

import json
from dataclasses import replace
from typing import Final

from supervisor.core.adapters.operation import Operation
from supervisor.core.control import paging
from supervisor.core.control.selection import Selection, argument_search

_LEFT_OUT: Final = (
    "the payload filter leaves out Django or Celery tasks that may have these arguments, such as job {}, because a "
    "task stores them in args and kwargs. To include tasks, use the filter `arguments` (--arguments) instead"
)
_NOT_SEARCHED: Final = (
    "some tasks may match but are left out, such as job {}, because the names of their arguments are unknown. "
    "Start a supervisor that imports the task at startup, or select these jobs by id"
)


def payload_hint(selection: Selection) -> str | None:
    """Why *selection* may not find a done job, if it searches their payloads."""
    if "done" in selection.statuses and selection.conditions.keys() & {"payload_contains", "arguments"}:
        return "Done jobs keep their payload only with @workflow or SUPERVISOR_KEEP_PAYLOAD."
    return None


def notice(
    schema: str,
    selection: Selection,
    *,
    before: int | None = None,
    down_to: int | None = None,
    budget_s: float | None = None,
) -> Operation[str | None]:
    """What to say if *selection* misses tasks. A list passes the ids that its page covers, to read no others."""
    conditions = dict(selection.conditions)
    if "arguments" in conditions:
        text, conditions["arguments"] = _NOT_SEARCHED, {**conditions["arguments"], "only": "unknown"}
    else:
        wanted = conditions.pop("payload_contains", {}).get("json", "{}")
        values = json.loads(wanted)
        if not (values and isinstance(values, dict) and values.keys().isdisjoint(("args", "kwargs", "celery"))):
            return None
        text, conditions["arguments"] = _LEFT_OUT, {**argument_search(wanted), "only": "tasks"}
    start = yield from paging.initial_cursor(schema)
    start = start._replace(upto=min(start.upto, before - 1) if before else start.upto, after=(down_to or 1) - 1)
    missed = yield from paging.count(
        schema, replace(selection, conditions=conditions), start, max_count=0, budget_s=budget_s, kept=1
    )
    return text.format(missed.ids[0]) if missed.ids else None
