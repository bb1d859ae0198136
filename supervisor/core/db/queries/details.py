"""Reads jobs with their steps and results on a caller's connection, for the Python API.

It combines `show_job` and `job_steps` of operator.sql into one statement for many ids. So a job and its steps come from
the same snapshot, and match what `supervisor jobs show` prints.

Elsewhere: the public types (core/control/reading.py).
"""

import json
from collections.abc import Sequence
from typing import Any, Final

from supervisor.core.adapters.operation import Operation
from supervisor.core.db.arrays import numbers
from supervisor.core.db.queries.lookups import may_look_up
from supervisor.core.db.sending import parse_timestamp, positional_statement, send

_TIME_SUFFIXES: Final = ("_at", "until", "start_by", "finish_by")
_JSON_COLUMNS: Final = ("payload", "headers", "result", "state")


def fetch_job_details(schema: str, ids: Sequence[int]) -> Operation[list[dict[str, Any]]]:
    """The jobs of *ids* that exist, in this order, with their `steps`. The _JSON_COLUMNS are JSON texts."""
    may_call = yield from may_look_up(schema)
    jobs, job_parameters = positional_statement("show_job", schema, may_look_up=may_call)
    steps, step_parameters = positional_statement("job_steps", schema, may_look_up=may_call)
    text = (
        f"select j.id, (to_jsonb(j) - array{list(_JSON_COLUMNS)})::text, j.payload::text, j.headers::text,"
        f" j.result::text, j.state::text, null from ({jobs}) j"
        f" union all select s.job_id, null, null, null, null, null, to_json(s)::text from ({steps}) s"
    )
    arguments = {"ids": numbers(ids), "most": None, "chars": None}
    rows = yield from send(schema, text, *(arguments[name] for name in job_parameters + step_parameters))
    found = {
        job_id: _parse_times(json.loads(job)) | dict(zip(_JSON_COLUMNS, texts, strict=True)) | {"steps": []}
        for job_id, job, *texts, _ in rows
        if job is not None
    }
    for job_id, *_, step in rows:
        if step is not None and job_id in found:
            found[job_id]["steps"].append(_parse_times(json.loads(step)))
    return [found[job_id] for job_id in ids if job_id in found]


def _parse_times(row: dict[str, Any]) -> dict[str, Any]:
    return row | {name: parse_timestamp(text) for name, text in row.items() if name.endswith(_TIME_SUFFIXES)}
