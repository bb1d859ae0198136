"""Emulates commits for a handler whose transactions are savepoints, as in tests, and guards against real commits.

    before = capture_session_state()  -->  the handler's block  -->  emulate_commit(before)

As at a commit, deferred constraints are checked. The block's settings, cursors, temporary objects and session-level
advisory locks are removed, as a worker would do. Other locks remain, because PostgreSQL releases them only with the
outer transaction.

Elsewhere: the caller (inline/savepoints.py); the statements for the session (db/connections/session_state.py).
"""

from collections.abc import Iterable
from typing import Final, NamedTuple

from supervisor.core.adapters.operation import Operation, RunAtomically, Statement
from supervisor.core.adapters.step_writes import WRITE_COUNTS_QUERY
from supervisor.core.db.connections import session_state
from supervisor.core.db.connections.session_state import CLEANUPS_QUERY, DEALLOCATIONS_QUERY, UNLOCKS_QUERY

# A commit evaluates the query of a cursor WITH HOLD, and this one fails. Unlike a deferred constraint, it needs no
# privileges, and SET CONSTRAINTS does not trigger it.
_NEVER_COMMIT: Final = """
declare supervisor_never_commit cursor with hold for
select ('COMMIT is refused: this job runs in a transaction that is not its own' || left(random()::text, 0))::integer
"""

# No statement restores the initial mode of all constraints, so the initially immediate ones are listed by name.
_CHECK: Final = """
do $$
declare
    v_immediate text;
begin
    set constraints all immediate;
    set constraints all deferred;
    select string_agg(constraint_row.name, ', ') into v_immediate
      from (select c.connamespace::regnamespace::text || '.' || quote_ident(c.conname) as name
              from pg_catalog.pg_constraint c
             where c.condeferrable and has_schema_privilege(c.connamespace, 'usage')
               and not pg_is_other_temp_schema(c.connamespace)
             group by c.connamespace, c.conname
            having not bool_or(c.condeferred)) constraint_row;
    if v_immediate is not null then
        execute 'set constraints ' || v_immediate || ' immediate';
    end if;
end
$$
"""

# pg_locks shows 32 bits of an id. The ids of savepoints follow that of their transaction, which has all 64.
WRITE_COUNTS: Final = f"""
select w.tables, w.rows,
       (select coalesce(max(top + ((l.transactionid::text::bigint - top) & 4294967295)), 0)
          from pg_catalog.pg_locks l, cast(pg_current_xact_id_if_assigned()::text as bigint) as top
         where l.pid = pg_backend_pid() and l.locktype = 'transactionid')
  from ({WRITE_COUNTS_QUERY}) w
"""
"""The query for a row of WriteCounts."""


class WriteCounts(NamedTuple):
    """How many tables and rows a transaction has written, and the id of its innermost savepoint that has one, or 0."""

    tables: int
    rows: int
    innermost_id: int


class SessionSnapshot(NamedTuple):
    """The state of the session at the start of a block.

    Attributes:
        leftovers: The statements that would remove its cursors, LISTENs and temporary objects.
        unlocks: The statements that would release its advisory locks.
        sound: False if a deferred constraint is already violated, which is not the block's fault.
        prepared: The statements that would undo each PREPARE.
    """

    settings: dict[str, str]
    leftovers: set[str]
    unlocks: set[str]
    sound: bool
    prepared: set[str]


def forbid_commit() -> Operation[None]:
    """Make each commit of this transaction fail."""
    yield Statement(_NEVER_COMMIT)


def allow_commit() -> Operation[None]:
    """Undo `forbid_commit`."""
    yield Statement("close supervisor_never_commit")


def commit_problem() -> Operation[str | None]:
    """Check deferred constraints and run deferred triggers. Return any error, without aborting the transaction."""
    try:
        yield RunAtomically(_check_constraints())
    except Exception as error:  # a trigger may raise any error, and Django wraps it
        return f"{type(error).__name__}: {error}"
    return None


def _check_constraints() -> Operation[None]:
    yield Statement(_CHECK)


def write_counts() -> Operation[WriteCounts]:
    """Measure the writes of the open transaction."""
    [row] = yield Statement(WRITE_COUNTS)
    return WriteCounts(*row)


def is_any_kept(ids: Iterable[int]) -> Operation[bool]:
    """Whether one of these savepoints, given by their transaction ids, has not been rolled back."""
    query = "select exists (select from unnest(%s::text::xid8[]) as id where pg_xact_status(id) <> 'aborted')"
    [(is_kept,)] = yield Statement(query, ("{" + ",".join(map(str, ids)) + "}",))
    return bool(is_kept)


def setter_function_sources() -> Operation[list[str]]:
    """The source of the functions that may change a setting."""
    return [row[0] for row in (yield Statement(session_state.setter_sources_query(always=True)))]


def capture_session_state(custom: Iterable[str]) -> Operation[SessionSnapshot]:
    """Capture the session's state. *custom* names settings such as `app.tenant`, which PostgreSQL does not list."""
    settings = {row[0]: row[1] for row in (yield Statement(session_state.settings(custom)))}
    [(has_deferrable,)] = yield Statement("select exists (select from pg_catalog.pg_trigger where tgdeferrable)")
    sound = not has_deferrable or (yield from commit_problem()) is None
    leftovers, unlocks = (yield from _fetch_set(CLEANUPS_QUERY)), (yield from _fetch_set(UNLOCKS_QUERY))
    return SessionSnapshot(settings, leftovers, unlocks, sound, (yield from _fetch_set(DEALLOCATIONS_QUERY)))


def emulate_commit(before: SessionSnapshot) -> Operation[None]:
    """End a block. Raises what its commit would raise."""
    if before.sound:
        yield from _check_constraints()
    yield from _reset(before, local=True)


def after_commit(before: SessionSnapshot, own_session: Statement) -> Operation[None]:
    """Reset the session after a block that really committed, unless a pooler has already reassigned it."""
    [(is_own,)] = yield own_session
    if is_own:
        yield from _reset(before, local=False)


def unlock(before: SessionSnapshot) -> Operation[bool]:
    """Remove the advisory locks and prepared statements that a block has left. These survive a rollback.

    Returns:
        Whether a lock was released.
    """
    for statement in (yield from _fetch_set(DEALLOCATIONS_QUERY)) - before.prepared:
        yield Statement(statement)
    ignored = set(before.unlocks)
    released = False
    while remaining := (yield from _fetch_set(UNLOCKS_QUERY)) - ignored:  # a lock may be held several times
        for statement in remaining:
            [(was_held,)] = yield Statement(statement)
            released |= was_held
            if not was_held:  # a transaction-level lock, which cannot be released
                ignored.add(statement)
    return released


def _reset(before: SessionSnapshot, *, local: bool) -> Operation[None]:
    # A cursor is closed before its table goes.
    cleanups = sorted((yield from _fetch_set(CLEANUPS_QUERY)) - before.leftovers)
    for text in (*cleanups, *session_state.restore(before.settings, local=local)):
        yield Statement(text)


def _fetch_set(query: str) -> Operation[set[str]]:
    return {row[0] for row in (yield Statement(query))}
