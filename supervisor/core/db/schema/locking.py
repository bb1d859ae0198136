"""Acquires a migration's locks under load. `migrate` and its SQL script run the same PL/pgSQL.

    watch until the transactions in the way have ended --> close the door (door.py) --> lock the tables --> migrate
      ^                                                                                       |
      '------------- after MAX_BLOCK_S: release every lock, and pause -------------------------'

Always true: the migration blocks nobody while it watches, so a long transaction delays only the migration. It never
starts waiting for a table whose holder is waiting for it. So the server detects any deadlock in the migration first,
and does not abort a producer. A table that could not be locked is tried first the next time.
"""

import re
from typing import Final

from supervisor.core.db import statements
from supervisor.core.db.schema import door, ownership

MAX_BLOCK_S: Final = 1.5
"""How long one attempt to get the locks may block others. A transaction that lasts longer is reported as long."""
LOCK_WAIT_S: Final = 0.2
"""The lock timeout for locks that are expected to be free."""
WAITING_NOTICE: Final = "PSM01"
"""The SQLSTATE of the notice that names a long transaction."""

MIGRATION_LOCK: Final = "pg_advisory_xact_lock(hashtextextended('pg-supervisor migrate ' || %s, 0))"
"""Waits for other migrations of the schema with this name."""

_CHANGED_TABLE: Final = re.compile(
    r"(?:alter table|(?:index|concurrently|trigger) \w+\s+on|references) \{schema\}\.(\w+)"
)
_TRIGGER: Final = re.compile(r"create trigger (\w+)[a-z\s]+ on \{schema\}\.(\w+)")
_SHOWN_BY_VIEW: Final = {"job", "dead_letter", "history"}

# Readers of the view take it before `job`, and most others take `job` first.
_TABLES: Final = """array(
            select c.oid::regclass from pg_catalog.pg_class c
             where c.relnamespace = {{schema_literal}}::regnamespace and c.relkind in ('r', 'p', 'v')
               and (c.oid in (select o.id from ({foreign}) o where o.movable)
                    or c.relname in (select t.name from unnest(array{names}, array{versions}) t (name, version)
                                      where t.version > (select max(m.version) from {{schema}}.migration m))
                    or c.relname in (select t.name from (values {triggers}) t (trigger_name, name)
                                      where not exists (select from pg_catalog.pg_trigger g
                                                         where g.tgrelid = c.oid and g.tgname = t.trigger_name)))
             order by c.relname <> 'jobs', c.relname <> 'job', c.relname)"""

_OTHER_SESSIONS_LOCKS: Final = """(select * from pg_catalog.pg_locks
                     where pid is distinct from pg_backend_pid() and coalesce(database, db_oid) = db_oid)"""

# Autovacuum, which has no user, is ignored because it cancels itself when it blocks a lock.
_WATCH: Final = f"""
            began := clock_timestamp();
            watched := null;
            loop
                perform pg_stat_clear_snapshot();
                select array_agg(l.virtualtransaction),
                       (array_agg(concat(coalesce('pid ' || l.pid, 'a prepared one'), ' (',
                                         coalesce(nullif(a.application_name, ''), 'no name'), '), open for ',
                                         extract(epoch from clock_timestamp() - coalesce(a.xact_start, began))::int,
                                         ' s') order by l.locktype = 'virtualxid', a.xact_start))[1]
                  into watched, oldest
                  from {_OTHER_SESSIONS_LOCKS} l left join pg_catalog.pg_stat_activity a using (pid)
                 where l.granted and (a.usesysid is not null and a.datid = db_oid or l.pid is null)
                   and (watched is null or l.virtualtransaction = any (watched))
                   and (l.relation = any (tables)
                        or l.locktype = 'advisory' and (l.classid::bigint << 32 | l.objid::bigint) = {door.LOCK_KEY}
                        -- One that began before there were doors may still call a function without.
                        or l.locktype = 'virtualxid' and {door.IS_INSTALLED}
                           and clock_timestamp() < least(now() + max_block, give_up_at - max_block));
                exit when watched is null;
                blocker_text := ', the oldest is that of ' || oldest;
                exit tries when clock_timestamp() > give_up_at;
                if clock_timestamp() > began + max_block * 1.1
                   and reported is distinct from split_part(oldest, ' (', 1) then
                    reported := split_part(oldest, ' (', 1);
                    raise notice using errcode = '{WAITING_NOTICE}',
                        message = 'waiting for the transaction of ' || oldest || '. Jobs go on meanwhile';
                end if;
                perform pg_sleep(0.05);
            end loop;"""


def _wait_at_most(interval: str) -> str:
    return f"perform set_config('lock_timeout', greatest(1, extract(epoch from {interval}) * 1000)::int::text, true);"


_TIME_LEFT: Final = "ends_at - clock_timestamp()"
_IS_VIEW: Final = "(select c.relkind = 'v' from pg_catalog.pg_class c where c.oid = rel)"
_TRY_LOCKS: Final = f"""
                -- Only a vacuum is in the way of this lock, and nobody else waits behind it.
                {_wait_at_most("deadlock_wait * 2")}
                foreach rel in array tables loop
                    continue when {_IS_VIEW};
                    execute concat('lock table ', rel, ' in share update exclusive mode');
                end loop;
                ends_at := clock_timestamp() + max_block;
                is_reordered := false;
                {_wait_at_most(_TIME_LEFT)}
                perform pg_advisory_xact_lock({door.LOCK_KEY});
                -- A check of the gates takes `job` last. Without this lock it is skipped, also where there is no door.
                {_wait_at_most(_TIME_LEFT)}
                perform pg_advisory_xact_lock(hashtextextended('pg-supervisor gates ' || {{schema_literal}}, 0));
                loop
                    begin
                        foreach rel in array tables loop
                            if exists (select from {_OTHER_SESSIONS_LOCKS} l where l.relation = rel and l.granted
                                          and pg_backend_pid() = any (pg_blocking_pids(l.pid))) then
                                raise lock_not_available;
                            end if;
                            max_wait := case when rel in (tables[1], to_regclass('{{schema}}.job'))
                                             then deadlock_wait * 2
                                             else '{LOCK_WAIT_S} s' end;
                            {_wait_at_most(f"least(max_wait, {_TIME_LEFT})")}
                            -- `lock table` would take all tables of a view too.
                            execute case when {_IS_VIEW} then concat('alter view ', rel, ' reset (check_option)')
                                         else concat('lock table ', rel) end;
                        end loop;
                        exit locking;
                    exception when lock_not_available or deadlock_detected then
                        -- An order that had only the rest of the time keeps its chance in the next attempt.
                        if not is_reordered or clock_timestamp() <= ends_at then
                            tables := rel || array_remove(tables, rel);
                        end if;
                        is_reordered := true;
                        if clock_timestamp() > ends_at then
                            raise;
                        end if;
                    end;
                    perform pg_sleep(0.02 * random());
                end loop;"""


def tables() -> str:
    """An expression for the array of the tables and views that the migration of the installed schema changes.

    Those include the tables that lack a trigger, which the file of the trigger's function creates.
    """
    last_change = {}
    for name, text in statements.scripts("schema/migrations"):
        changed = set(_CHANGED_TABLE.findall(text))
        for table in sorted(changed | {"jobs"} if changed & _SHOWN_BY_VIEW else changed):
            last_change[table] = int(name.split("_", 1)[0])
    triggers = [found for _, text in statements.scripts("schema/functions") for found in _TRIGGER.findall(text)]
    return _TABLES.format(
        foreign=ownership.wrong_owner_query(),
        names=list(last_change),
        versions=list(last_change.values()),
        triggers=", ".join(map(str, triggers)),
    )


def acquire_locks() -> str:
    """PL/pgSQL that takes the locks, or raises lock_not_available after the time in the variable `give_up_at`."""
    return f"""
    <<locking>>
    declare
        db_oid constant oid := (select d.oid from pg_catalog.pg_database d where d.datname = current_database());
        max_block constant interval := '{MAX_BLOCK_S} s';
        deadlock_wait constant interval := current_setting('deadlock_timeout');
        tables regclass[] := {tables()};
        rel regclass;
        watched text[];
        oldest text;
        reported text;
        blocker_text text;
        began timestamptz;
        ends_at timestamptz;
        max_wait interval;
        is_reordered boolean;
    begin
        exit locking when cardinality(tables) = 0 and not {door.IS_INSTALLED};
        <<tries>>
        loop{_WATCH}
            begin{_TRY_LOCKS}
            exception when lock_not_available or deadlock_detected then
                exit tries when clock_timestamp() > give_up_at;
            end;
            perform pg_sleep(0.5 + random());
        end loop;
        raise lock_not_available using message = concat('other transactions held locks that it needs', blocker_text);
    end;
    {_wait_at_most(f"interval '{LOCK_WAIT_S} s'")}
"""
