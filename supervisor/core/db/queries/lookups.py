"""A fallback for roles that may select from the tables but not execute functions, as a DBA may have granted.

For such a role, each block {lookup.name(...)} of a statement is a plain query instead of a call (statements.py).

Elsewhere: the lookups (schema/functions/016_lookup.sql); who may call them (schema/rights.py).
"""

from typing import Any, Final

from supervisor.core.adapters.operation import Operation, Rows
from supervisor.core.db.sending import ask, positional_statement, send

_MAY_CALL: Final = "select has_function_privilege('{schema}.done_at(bigint[])', 'execute')"


def may_look_up(schema: str) -> Operation[bool]:
    """Whether the caller may execute the lookup functions. A denial would abort its transaction."""
    [(may_call,)] = yield from send(schema, _MAY_CALL, is_frequent=True)
    return bool(may_call)


def look_up(schema: str, name: str, /, **arguments: Any) -> Operation[Rows]:
    """Like `ask`, for a statement whose only function calls are lookups."""
    text, names = positional_statement(name, schema, may_look_up=(yield from may_look_up(schema)))
    return (yield from send(schema, text, *[arguments[parameter] for parameter in names]))


def job_with_key(schema: str, key: str) -> Operation[int | None]:
    """The id of the job that a unique key stands for, if there is one. This lookup has no fallback."""
    [(job_id,)] = yield from ask(schema, "job_with_key", unique_key=key)
    return None if job_id is None else int(job_id)
