"""A fallback for roles that may select from the tables but not execute functions, as a DBA may have granted.

Each call of a lookup function is replaced by a plain query, which finds the same rows but locks every partition.

Elsewhere: the lookups (schema/functions/016_lookup.sql); who may call them (schema/rights.py).
"""

import re
from typing import Any, Final

from supervisor.core.adapters.operation import Operation, Rows
from supervisor.core.db.sending import positional_statement, send
from supervisor.core.db.statements import render

_MAY_CALL: Final = "select has_function_privilege('{schema}.done_at(bigint[])', 'execute')"
_PLAIN_QUERIES: Final = {
    "jobs_of": "select * from {schema}.jobs where id = any (ARGUMENTS)",
    "done_jobs": "select * from {schema}.history where id = any (ARGUMENTS)",
    "done_lately": """
        select h.queue, h.priority, h.kind, h.started_at,
               extract(epoch from h.finished_at - h.started_at)::float8 as took_s
          from (values (ARGUMENTS)) p (since, before, page), {schema}.history h
         where h.finished_at >= p.since and h.finished_at < p.before and h.started_at is not null
           and h.ctid >= ('(' || p.page || ',0)')::tid""",
}
_CALL: Final = re.compile(rf'"\w+"\.({"|".join(_PLAIN_QUERIES)})\((.+?)\)(?= \w)', re.DOTALL)  # an alias follows it


def adapt_to_privileges(schema: str, text: str) -> Operation[str]:
    """Return the statement *text* in a form that the caller may run. A denial would abort its transaction."""
    [(may_call,)] = yield from send(schema, _MAY_CALL, is_frequent=True)
    return text if may_call else without_lookups(schema, text)


def without_lookups(schema: str, text: str) -> str:
    """Return the statement *text* with plain queries in the place of the lookups."""
    return render(_CALL.sub(lambda call: f"({_PLAIN_QUERIES[call[1]].replace('ARGUMENTS', call[2])})", text), schema)


def look_up(schema: str, name: str, /, **arguments: Any) -> Operation[Rows]:
    """Like `ask`, for a statement whose only function calls are lookups."""
    text, names = positional_statement(name, schema)
    return (
        yield from send(
            schema, (yield from adapt_to_privileges(schema, text)), *[arguments[parameter] for parameter in names]
        )
    )
