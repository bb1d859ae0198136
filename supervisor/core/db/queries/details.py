"""Reads jobs with their steps and results on a caller's connection, for the Python API.

It combines `show_job` and `job_steps` of operator.sql into one statement for many ids. So a job and its steps come from
the same snapshot, and match what `supervisor jobs show` prints.

Elsewhere: the public types (control/reading.py).
"""

from __future__ import annotations

import json
import re
from collections.abc import Sequence
from functools import cache
from typing import TYPE_CHECKING, Any, Final

from supervisor.core.db.arrays import numbers
from supervisor.core.db.queries.lookups import adapt_to_privileges
from supervisor.core.db.sending import parse_timestamp, send
from supervisor.core.db.statements import render, statement

if TYPE_CHECKING:
    from supervisor.core.adapters.operation import Operation

_PARAMETER: Final = re.compile(r"%\((\w+)\)s")
_LOOKUP: Final = re.compile(r'"\w+"\.(?:jobs_of|done_jobs)\(array\[%\(id\)s::bigint\]\)')
_TIME_SUFFIXES: Final = ("_at", "until", "start_by", "finish_by")
_JSON_COLUMNS: Final = ("payload", "headers", "result")


@cache
def _details_query(schema: str) -> str:
    # Each lookup in the history is planned anew, so one for all jobs replaces those of the two statements.
    job, steps = (
        _PARAMETER.sub(
            lambda match: "wanted.id" if match[1] == "id" else "null",
            _LOOKUP.sub(rows, statement(name, schema).decode()),
        )
        for name, rows in (
            ("show_job", "(select wanted.*)"),
            ("job_steps", "(select * from journals d where d.id = wanted.id)"),
        )
    )
    text = (
        "with journals as materialized"
        " (select h.id, h.steps from {schema}.done_jobs(%s::bigint[]) h where h.steps is not null)"
        f" select (to_jsonb(j) - array{list(_JSON_COLUMNS)})::text, (select json_agg(s)::text from ({steps}) s),"
        f" {', '.join(f'j.{name}::text' for name in _JSON_COLUMNS)}"
        f" from {{schema}}.jobs_of(%s::bigint[]) wanted cross join lateral ({job} offset 0) j"
        " order by array_position(%s::bigint[], wanted.id)"
    )
    return render(text, schema)


def fetch_job_details(schema: str, ids: Sequence[int]) -> Operation[list[dict[str, Any]]]:
    """The jobs of *ids* that exist, in this order, with their `steps`. Payload, headers and result are JSON texts."""
    text = yield from adapt_to_privileges(schema, _details_query(schema))
    return [
        _parse_times(json.loads(job))
        | dict(zip(_JSON_COLUMNS, texts, strict=True))
        | {"steps": [_parse_times(step) for step in json.loads(steps or "[]")]}
        for job, steps, *texts in (yield from send(schema, text, *[numbers(ids)] * 3))
    ]


def _parse_times(row: dict[str, Any]) -> dict[str, Any]:
    return row | {name: parse_timestamp(text) for name, text in row.items() if name.endswith(_TIME_SUFFIXES)}
