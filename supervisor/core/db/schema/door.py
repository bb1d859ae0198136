"""The "door": a temporary advisory lock that holds back calls of the installed SQL functions during a migration.

    install_sql(), commit
      --> each call takes a shared advisory lock first --> the migration takes it exclusively (locking.py)
      --> REMOVE_SQL, with the migration or after its failure --> a call that has waited starts again

Callers lock tables in different orders, so a migration cannot acquire them one by one among overlapping transactions.
Also, a call that waits for a table lock continues with its old code, which may not match the new tables.

Always true: a function behaves the same with and without its door. So doors are harmless if a migration is killed, and
the next one removes them. Between migrations there are none, so they cost nothing.

Elsewhere: calls that did not pass a door (functions/998_previous.sql).
"""

from typing import Final

from supervisor.core.db.schema.rights import FUNCTIONS

LOCK_KEY: Final = "pg_catalog.hashtextextended('pg-supervisor door ' || {schema_literal}, 0)"
IS_INSTALLED: Final = "pg_catalog.to_regtype('{schema}.door') is not null"
"""The domain `door` exists as long as the doors do. Unlike a row, it does not depend on the caller's snapshot."""

_NEVER_WAIT: Final = {"renew"}

# A transaction that already holds one of the tables passes, because the migration is waiting for it. A session notices
# changed functions only when it locks a table, so the door reads a small one. The caller's lock_timeout is suspended:
# after a lock timeout in a gather, a 0.3.0 worker makes the next job that stores a step dead.
_DOOR: Final = f"""/*<door*/ begin
    if not pg_catalog.pg_try_advisory_xact_lock_shared({LOCK_KEY}) then
        declare
            saved_timeout constant text := pg_catalog.current_setting('lock_timeout');
        begin
            perform pg_catalog.set_config('lock_timeout', '0', true);
            perform pg_catalog.pg_advisory_xact_lock_shared({LOCK_KEY})
              where not exists (select from pg_catalog.pg_locks own
                                 where own.pid = pg_catalog.pg_backend_pid() and own.relation = any ('TABLES'));
            perform pg_catalog.set_config('lock_timeout', saved_timeout, true);
        end;
    end if;
    perform from pg_catalog.pg_language limit 0;
    if not {IS_INSTALLED} then
        AGAIN;
    end if; /*door>*/"""

_INSTALL: Final = """
    declare
        door constant text := replace($door${door}$door$, 'TABLES', ({tables})::oid[]::text);
        f record;
    begin
        create domain {{schema}}.door as boolean;
        perform set_config('check_function_bodies', 'off', true);
        for f in
            select p.oid, p.prosrc, coalesce(substring(p.prosrc from '^[^#]?#variable_conflict [a-z_]+'), '') as head,
                   case when p.proretset then concat('return query select ', c.columns, ' from ', c.call, ' d; return')
                        when p.prorettype = 'void'::regtype then concat('perform ', c.call, '; return')
                        else concat('return ', c.call) end as restart_call
              from pg_catalog.pg_proc p
              join pg_catalog.pg_language l on l.oid = p.prolang and l.lanname = 'plpgsql'
             cross join lateral (
                   select concat('{{schema}}.', quote_ident(p.proname), '(',
                                 (select string_agg('$' || n, ', ') from generate_series(1, p.pronargs) n), ')'),
                          (select coalesce(string_agg('d.' || quote_ident(a.name), ', '), '*')
                             from unnest(p.proargnames, p.proargmodes) a (name, mode) where a.mode = 't')
                   ) c (call, columns)
             where p.pronamespace = {{schema_literal}}::regnamespace and p.proname = any (array{names})
               and p.provolatile = 'v' and p.prorettype <> 'trigger'::regtype and pg_has_role(p.proowner, 'usage')
               and coalesce(p.proargmodes::text[] <@ array['i', 't'], true) and rtrim(p.prosrc, chr(10)) ~ 'end$'
               and strpos(p.prosrc, '#variable_conflict') <= 2
        loop
            execute replace(pg_get_functiondef(f.oid), f.prosrc, concat(
                f.head, replace(door, 'AGAIN', f.restart_call), substr(f.prosrc, length(f.head) + 1),
                '/*<door*/; end /*door>*/'));
        end loop;
    end;
"""

REMOVE_SQL: Final = f"""
    declare
        f oid;
    begin
        if {IS_INSTALLED} then
            for f in select p.oid from pg_catalog.pg_proc p
                      where p.pronamespace = {{schema_literal}}::regnamespace and strpos(p.prosrc, '/*<door*/') > 0
            loop
                execute regexp_replace(pg_get_functiondef(f), '/[*]<door[*]/.*?/[*]door>[*]/', '', 'g');
            end loop;
            drop domain {{schema}}.door;
        end if;
    end;
"""
"""PL/pgSQL that restores the original source of each function that still has a door."""


def install_sql(tables: str) -> str:
    """Return PL/pgSQL that adds a door to the functions that roles call. It needs its own transaction, and no table.

    Args:
        tables: An expression for the array of the tables that the migration will lock.
    """
    names = [name for name, roles in FUNCTIONS.items() if roles and name not in _NEVER_WAIT]
    return REMOVE_SQL + _INSTALL.format(door=_DOOR, tables=tables, names=names)
