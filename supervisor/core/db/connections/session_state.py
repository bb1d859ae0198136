"""SQL for inspecting and resetting the session state that a handler can leave behind.

    a session of our own    each loan begins with the settings that the session had when it was opened
    behind a pooler         each loan ends with the settings that it has found, before the pooler gets the session back
    the caller's session    each block ends like that too, but the caller's own cursors, tables and locks stay

Advisory locks and LISTEN always end with the loan, because they would block others. So does PREPARE, which survives a
rollback and would make the next job fail.

Elsewhere: when these statements are sent (lent_connection.py, core/db/queries/commits.py); the SQL functions
(core/db/schema/functions/057_reset_session.sql and 057_shared_session.sql).
"""

from collections.abc import Iterable, Mapping
from functools import lru_cache
from typing import Final

from psycopg.sql import quote

from supervisor.core.db.statements import render

HAD_TEMP_TABLES_QUERY: Final = "select pg_my_temp_schema() <> 0"
"""A query for whether the session has had temporary tables."""
DEALLOCATIONS_QUERY: Final = (
    "select 'deallocate ' || pg_catalog.quote_ident(name) from pg_catalog.pg_prepared_statement() where from_sql"
)
"""A query that generates a DEALLOCATE for each PREPARE. `deallocate all` would also remove psycopg's statements."""
_DEALLOCATE: Final = (
    f"do $$ declare cmd text; begin for cmd in {DEALLOCATIONS_QUERY} loop execute cmd; end loop; end $$"
)
RELEASE_LOCKS: Final = (f"{HAD_TEMP_TABLES_QUERY}, pg_advisory_unlock_all()", "unlisten *", _DEALLOCATE)
"""The statements that end advisory locks, LISTEN and PREPARE. The first has the result of HAD_TEMP_TABLES_QUERY."""
DISCARD: Final = ("close all", "discard temp")

CLEANUPS_QUERY: Final = """
select 'close ' || quote_ident(c.name) from pg_catalog.pg_cursors c where c.name <> ''
union all
select 'unlisten ' || quote_ident(channel) from pg_listening_channels() as channel
union all
select 'drop ' || o.type || ' if exists ' || o.identity || ' cascade'
  from pg_catalog.pg_depend d, pg_identify_object(d.classid, d.objid, 0) o
 where pg_my_temp_schema() <> 0 and d.refclassid = 'pg_namespace'::regclass and d.refobjid = pg_my_temp_schema()
   and o.type in ('table', 'view', 'sequence', 'type', 'function', 'procedure')
   and not exists (select from pg_catalog.pg_depend part
                    where (part.classid, part.objid, part.objsubid, part.deptype) = (d.classid, d.objid, 0, 'i'))
"""
"""A query that generates the statements to remove each cursor, LISTEN and temporary object."""

UNLOCKS_QUERY: Final = """
select 'select pg_advisory_unlock' || case l.mode when 'ShareLock' then '_shared(' else '(' end
       || case l.objsubid when 1 then (l.classid::bigint << 32 | l.objid::bigint)::text
                          else l.classid::integer || ', ' || l.objid::integer end || ')'
  from pg_catalog.pg_locks l where l.locktype = 'advisory' and l.pid = pg_backend_pid()
"""
"""A query that generates the statements to release each advisory lock."""

_USER: Final = "session_authorization"
_CHANGED: Final = """
from pg_catalog.pg_settings
where source = 'session' and (context = 'user' or has_parameter_privilege(session_user, name, 'set'))
  and name not in ('transaction_isolation', 'transaction_read_only', 'transaction_deferrable')
"""


def before_commit(schema: str) -> str:
    """Return a statement that removes from a pooler's session what would survive a failed COMMIT."""
    return f"select {render('{schema}.prepare_commit', schema)}(true)"


def pooled_settings(custom: Iterable[str], schema: str) -> str:
    """Return a query like `settings` that is cheap enough for each loan of a pooler's session."""
    return f"select * from {render('{schema}.session_settings', schema)}({_array(custom)})"


def restore_pooled(initial: Mapping[str, str], schema: str) -> list[str]:
    """Return the statements that clean a pooler's session, and restore what `pooled_settings` has *initial*."""
    return list(_restore_pooled(tuple(initial.items()), schema))


@lru_cache(maxsize=32)
def _restore_pooled(initial: tuple[tuple[str, str], ...], schema: str) -> tuple[str, ...]:
    remaining = dict(initial)
    user, role = remaining.pop(_USER), remaining.pop("role")
    function = render("{schema}.restore_session", schema)
    return (
        f"set session authorization {quote(user)}",
        f"set role {quote(role)}",  # the handler's role may not be allowed to call the function
        f"select {function}({_array(remaining)}, {_array(remaining.values())}, true)",
    )


def setter_sources_query(*, always: bool) -> str:
    """Return a query for the source of functions that may change settings: *always*, or if a login trigger exists."""
    at_login = "exists (select from pg_catalog.pg_event_trigger where evtevent = 'login')"
    return f"select prosrc from pg_catalog.pg_proc where oid >= 16384 and prosrc ~* 'set' and ({always} or {at_login})"


def settings(custom: Iterable[str]) -> str:
    """Return a query for the settings that the session has changed, and for *custom* ones, which are not listed."""
    # The role is restored last, because it may lack the privilege to set the others.
    return f"""
    select name, setting {_CHANGED}
    union all select name, coalesce(current_setting(name, true), '') from unnest({_array(custom)}) as name
               where 'NO_SHOW_ALL' = any (pg_settings_get_flags(name)) is not false
    union all select '{_USER}', session_user::text
    union all select 'role', current_setting('role') where current_setting('role') <> 'none'
    """


def reset(initial: Mapping[str, str], custom: Iterable[str]) -> list[str]:
    """Return the statements that reset one of our own sessions to the settings *initial*."""
    calls = [f"set_config({quote(name)}, {quote(value)}, false)" for name, value in _settings_to_apply(initial, custom)]
    return ["reset session authorization", "reset role", "reset all", f"select {', '.join(calls)}"]


def reset_function_call(initial: Mapping[str, str], custom: Iterable[str], schema: str) -> str:
    """Return one statement that does the work of RELEASE_LOCKS, `reset` and DISCARD.

    It has the result of HAD_TEMP_TABLES_QUERY.

    The current role must have the worker's privileges on *schema*.
    """
    arguments = [part for setting in _settings_to_apply(initial, custom) for part in setting]
    return f"select {render('{schema}.reset_session', schema)}({quote(arguments)}, true)"


def _settings_to_apply(initial: Mapping[str, str], custom: Iterable[str]) -> list[tuple[str, str]]:
    unset = {_USER, *(name for name in custom if initial.get(name) == "")}
    return [(name, value) for name, value in initial.items() if name not in unset]


def restore(initial: Mapping[str, str], *, local: bool = False) -> list[str]:
    """Return the statements that restore the settings *initial* in a caller's session; with *local*, until it commits.

    `reset all` would also remove its custom settings.
    """
    # An extension that has been loaded in the meantime would reject an empty string.
    value = "case when value <> '' or strpos(name, '.') = 0 then value end"
    return [
        f"select set_config('{_USER}', {quote(initial[_USER])}, {local}), set_config('role', 'none', {local})",
        f"select set_config(name, null, {local}) {_CHANGED} and name <> all ({_array(initial)})",
        f"select set_config(name, {value}, {local}) from unnest({_array(initial)}, {_array(initial.values())})"
        " as s (name, value) where current_setting(name, true) <> value",
    ]


def _array(texts: Iterable[str]) -> str:
    return f"array[{', '.join(map(quote, texts))}]::text[]"
