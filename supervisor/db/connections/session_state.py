"""What a handler can leave in a session of PostgreSQL, and the statements that take it away.

    a session of our own    each loan begins with the settings that the session had when it was opened
    behind a pooler         each loan ends with the settings that it has found, before the pooler gets the session back

Locks of the session and LISTEN end with the loan in both cases, because they would hold up others.

Elsewhere: when these statements are sent (lent_connection.py); the same for a savepoint (db/queries/commits.py).
"""

from collections.abc import Iterable, Mapping
from typing import Final

from psycopg.sql import quote

from supervisor import compatibility

LET_GO: Final = ("select pg_my_temp_schema() <> 0, pg_advisory_unlock_all()", "unlisten *")
"""Its first answer says whether the session has had temporary tables."""

VALUE: Final = "case when value <> '' or strpos(name, '.') = 0 then value end"
"""What restores the setting `name` to `value`. An extension that was loaded since would refuse an empty text."""

_CLEAR: Final = ("reset session authorization", "reset role", "close all", "discard temp")
_CHANGED: Final = """
from pg_catalog.pg_settings
where source = 'session' and (context = 'user' or has_parameter_privilege(session_user, name, 'set'))
  and name not in ('transaction_isolation', 'transaction_read_only', 'transaction_deferrable')
"""


def lasts_for_run() -> bool:
    """Whether the next block of a run finds the session as the last one has left it."""
    return compatibility.is_kept("session_state")


def has_lasted(kind: str) -> None:
    """A handler of *kind* has got a session with something that its last block has left."""
    compatibility.keeps("session_state", kind)


def setters(*, always: bool) -> str:
    """Asks for the source of the functions that may set something: *always*, or if a trigger runs at each login."""
    at_login = "exists (select from pg_catalog.pg_event_trigger where evtevent = 'login')"
    return f"select prosrc from pg_catalog.pg_proc where oid >= 16384 and prosrc ~* 'set' and ({always} or {at_login})"


def settings(custom: Iterable[str]) -> str:
    """Asks for the name and the value of all that the session has set. PostgreSQL does not list those of *custom*."""
    # The role comes last: it may not have the right to set the others.
    return f"""
    select name, setting {_CHANGED}
    union all select name, coalesce(current_setting(name, true), '') from unnest({_array(custom)}) as name
               where 'NO_SHOW_ALL' = any (pg_settings_get_flags(name)) is not false
    union all select 'role', current_setting('role') where current_setting('role') <> 'none'
    """


def reset(opened: Mapping[str, str], custom: Iterable[str]) -> list[str]:
    """Gives a session of our own the settings *opened* again."""
    unset = {name for name in custom if opened.get(name) == ""}
    calls = [f"set_config({quote(name)}, {quote(value)}, false)" for name, value in opened.items() if name not in unset]
    return [*_CLEAR, "reset all", f"select {', '.join(calls)}"]


def restore(found: Mapping[str, str]) -> list[str]:
    """Gives a pooler's session the settings *found* again. `reset all` would take custom ones of the pooler away."""
    return [
        *_CLEAR,
        f"select set_config(name, null, false) {_CHANGED} and name <> all ({_array(found)})",
        f"select set_config(name, {VALUE}, false) from unnest({_array(found)}, {_array(found.values())})"
        " as s (name, value) where current_setting(name, true) <> value",
    ]


def _array(texts: Iterable[str]) -> str:
    return f"array[{', '.join(map(quote, texts))}]::text[]"
