"""What a commit does, for a handler whose transactions are savepoints; and a guard against real commits.

    before = note()  -->  the handler's block  -->  as_at_commit(before)

As at a commit, deferred constraints are checked, and the block's settings, cursors and temporary tables end. Its locks
cannot end: PostgreSQL frees them only with the whole transaction.

Elsewhere: the caller (inline/savepoints.py).
"""

from __future__ import annotations

import json
from collections.abc import Iterable
from typing import TYPE_CHECKING, Final, NamedTuple

from supervisor.adapters.operation import Block, Statement

if TYPE_CHECKING:
    from supervisor.adapters.operation import Operation

# A commit runs the query of a cursor WITH HOLD, and this one fails. Unlike a deferred constraint it needs no rights,
# and SET CONSTRAINTS does not set it off.
_NEVER_COMMIT: Final = """
declare supervisor_never_commit cursor with hold for
select ('COMMIT is refused: this job runs in a transaction that is not its own' || left(random()::text, 0))::integer
"""

_LEFTOVERS: Final = """
select 'close ' || quote_ident(c.name) from pg_catalog.pg_cursors c where not c.is_holdable and c.name <> ''
union all
select 'drop table if exists pg_temp.' || quote_ident(t.relname) || ' cascade'
  from pg_catalog.pg_class t
 where pg_my_temp_schema() <> 0 and t.relnamespace = pg_my_temp_schema() and t.relkind in ('r', 'p')
"""

# The user and the role come first: they decide who may set the others.
_SETTINGS: Final = """
select json_object_agg(n.name, coalesce(current_setting(n.name, true), ''))::text,
       exists (select from pg_catalog.pg_trigger t where t.tgdeferrable)
  from unnest(array['session_authorization', 'role']
              || array(select s.name from pg_catalog.pg_settings s where s.context in ('user', 'superuser'))
              || string_to_array(%s::text, ' ')) as n (name)
"""

_RESTORE: Final = """
select set_config(s.key, s.value, true)
  from json_each_text(%s::text::json) s
 where current_setting(s.key, true) <> s.value
"""

_SETTERS: Final = "select p.prosrc from pg_catalog.pg_proc p where p.oid >= 16384 and p.prosrc ~* 'set_config|local'"

# No statement puts constraints back into their initial mode, so those that begin as immediate are named.
_CHECK: Final = """
do $$
declare
    v_immediate text;
begin
    set constraints all immediate;
    set constraints all deferred;
    select string_agg(one.name, ', ') into v_immediate
      from (select c.connamespace::regnamespace::text || '.' || quote_ident(c.conname) as name
              from pg_catalog.pg_constraint c
             where c.condeferrable and has_schema_privilege(c.connamespace, 'usage')
               and not pg_is_other_temp_schema(c.connamespace)
             group by c.connamespace, c.conname
            having not bool_or(c.condeferred)) one;
    if v_immediate is not null then
        execute 'set constraints ' || v_immediate || ' immediate';
    end if;
end
$$
"""


class BeforeBlock(NamedTuple):
    """The session at the start of a block.

    Attributes:
        leftovers: The statements that would end its cursors and temporary tables.
        sound: False if a deferred constraint is violated already, which is not the block's fault.
    """

    settings: dict[str, str]
    leftovers: set[str]
    sound: bool


def never_commit() -> Operation[None]:
    """Make each commit of this transaction fail."""
    yield Statement(_NEVER_COMMIT)


def allow_commit() -> Operation[None]:
    """Undo `never_commit`."""
    yield Statement("close supervisor_never_commit")


def commit_problem() -> Operation[str | None]:
    """Check the deferred constraints, and run the deferred triggers. Returns their error, which aborts nothing."""
    try:
        yield Block(_check())
    except Exception as error:  # a trigger may raise any error, and Django wraps it
        return f"{type(error).__name__}: {error}"
    return None


def _check() -> Operation[None]:
    yield Statement(_CHECK)


def setters() -> Operation[list[str]]:
    """The source of the functions that may change a setting."""
    return [row[0] for row in (yield Statement(_SETTERS))]


def note(custom: Iterable[str]) -> Operation[BeforeBlock]:
    """Note the state of the session. PostgreSQL does not list settings such as `app.tenant`: *custom* names them."""
    [(settings, defers)] = yield Statement(_SETTINGS, (" ".join(custom),))
    sound = not defers or (yield from commit_problem()) is None
    return BeforeBlock(json.loads(settings), {row[0] for row in (yield Statement(_LEFTOVERS))}, sound)


def as_at_commit(before: BeforeBlock) -> Operation[None]:
    """End a block. Raises what its commit would raise."""
    if before.sound:
        yield from _check()
    for (ending,) in (yield Statement(_LEFTOVERS)):
        if ending not in before.leftovers:
            yield Statement(ending)
    yield Statement(_RESTORE, (json.dumps(before.settings),))
