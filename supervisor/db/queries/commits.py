"""What a commit does, for a handler whose transactions are savepoints; and a guard against real commits.

    before = note()  -->  the handler's block  -->  as_at_commit(before)

As at a commit, deferred constraints are checked. The block's settings, cursors, temporary objects and advisory locks of
the session end, because a worker resets its connection too. Other locks cannot end: PostgreSQL frees them only with the
whole transaction.

Elsewhere: the caller (inline/savepoints.py).
"""

from __future__ import annotations

import json
from collections.abc import Iterable
from typing import TYPE_CHECKING, Final, NamedTuple

from supervisor.adapters.operation import Block, Statement
from supervisor.db.connections import session_state

if TYPE_CHECKING:
    from supervisor.adapters.operation import Operation

# A commit runs the query of a cursor WITH HOLD, and this one fails. Unlike a deferred constraint it needs no rights,
# and SET CONSTRAINTS does not set it off.
_NEVER_COMMIT: Final = """
declare supervisor_never_commit cursor with hold for
select ('COMMIT is refused: this job runs in a transaction that is not its own' || left(random()::text, 0))::integer
"""

_LEFTOVERS: Final = """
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

_UNLOCKS: Final = """
select 'select pg_advisory_unlock' || case l.mode when 'ShareLock' then '_shared(' else '(' end
       || case l.objsubid when 1 then (l.classid::bigint << 32 | l.objid::bigint)::text
                          else l.classid::integer || ', ' || l.objid::integer end || ')'
  from pg_catalog.pg_locks l where l.locktype = 'advisory' and l.pid = pg_backend_pid()
"""

# The user and the role come first: they decide who may set the others.
_SETTINGS: Final = """
select json_object_agg(n.name, coalesce(current_setting(n.name, true), ''))::text,
       exists (select from pg_catalog.pg_trigger t where t.tgdeferrable)
  from unnest(array['session_authorization', 'role']
              || array(select s.name from pg_catalog.pg_settings s where s.context in ('user', 'superuser'))
              || string_to_array(%s::text, ' ')) as n (name)
"""

_RESTORE: Final = f"""
select set_config(s.name, {session_state.VALUE}, true)
  from json_each_text(%s::text::json) s (name, value)
 where current_setting(s.name, true) <> s.value
"""

_RESTORE_SESSION: Final = f"""
select set_config(s.name, {session_state.VALUE}, false)
  from json_each_text(%s::text::json) s (name, value)
 where current_setting(s.name, true) <> s.value
   and s.name not in ('transaction_isolation', 'transaction_read_only', 'transaction_deferrable')
"""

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
        leftovers: The statements that would end its cursors, its LISTEN and its temporary objects.
        unlocks: Those that would end its advisory locks.
        sound: False if a deferred constraint is violated already, which is not the block's fault.
    """

    settings: dict[str, str]
    leftovers: set[str]
    unlocks: set[str]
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
    return [row[0] for row in (yield Statement(session_state.setters(always=True)))]


def note(custom: Iterable[str]) -> Operation[BeforeBlock]:
    """Note the state of the session. PostgreSQL does not list settings such as `app.tenant`: *custom* names them."""
    [(settings, defers)] = yield Statement(_SETTINGS, (" ".join(custom),))
    sound = not defers or (yield from commit_problem()) is None
    leftovers = {row[0] for row in (yield Statement(_LEFTOVERS))}
    return BeforeBlock(json.loads(settings), leftovers, {row[0] for row in (yield Statement(_UNLOCKS))}, sound)


def as_at_commit(before: BeforeBlock) -> Operation[None]:
    """End a block. Raises what its commit would raise."""
    if before.sound:
        yield from _check()
    yield from _reset(before, _RESTORE)


def after_commit(before: BeforeBlock, own_session: Statement) -> Operation[None]:
    """Reset the session after a block that was a real transaction. A pooler has given it away by then."""
    [(is_own,)] = yield own_session
    if is_own:
        yield from _reset(before, _RESTORE_SESSION)


def unlock(before: BeforeBlock) -> Operation[None]:
    """End the advisory locks of the session that a block has taken. They outlast a rollback too."""
    kept = set(before.unlocks)
    while left := {row[0] for row in (yield Statement(_UNLOCKS))} - kept:  # a lock may be held several times
        for one in left:
            [(was_held,)] = yield Statement(one)
            if not was_held:  # it is a lock of the transaction
                kept.add(one)


def _reset(before: BeforeBlock, restore: str) -> Operation[None]:
    if session_state.lasts_for_run():
        return
    for (ending,) in (yield Statement(_LEFTOVERS)):
        if ending not in before.leftovers:
            yield Statement(ending)
    yield Statement(restore, (json.dumps(before.settings),))
