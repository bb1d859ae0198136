"""The extra steps of a migration on a server with Citus. Without Citus, they change nothing.

    stay local --> reject unsupported setups --> (the migration) --> on a coordinator: make its commits two-phase

Citus ignores the queue's tables when it chooses a commit protocol. If a transaction on the coordinator writes to one
node, that node commits first. A crash can then leave a row without its job, or a handler's rows with the job
unfinished. Citus does use two-phase commit once a transaction writes to a table that it manages on the coordinator. So
each table of the queue gets a trigger that deletes from such a table, `two_phase`, which is always empty.

Always true: no object of the queue's schema is copied to another server, so each node can have a queue of its own.
`two_phase` has a schema of its own, because Citus copies that schema to the nodes and drops it there too.
Only the migration that creates it needs the nodes.

Elsewhere: the migration (migrate.py, script.py); the facts about a server (queries/citus.py); the page for users
(docs/shards.md).
"""

from collections.abc import Iterable
from typing import Final

from supervisor.core.db import statements

REFUSED_SQLSTATE: Final = "QS090"
"""The SQLSTATE for an unsupported Citus setup. The message has the cause and the remedy."""

SETTINGS: Final = """(select jsonb_object_agg(name, current_setting(name, true)) from unnest(array[
        'citus.enable_ddl_propagation', 'citus.enable_schema_based_sharding', 'citus.use_citus_managed_tables']) as name
        where current_setting(name, true) <> '')"""
"""The settings by which Citus copies or takes over new objects, with their values. Null without Citus."""

DISABLE_PROPAGATION_SQL: Final = (
    f"do $$ begin perform set_config(key, 'off', true) from jsonb_each({SETTINGS}); end $$;"
)
"""Turns these settings off until the transaction ends."""

MANAGED_REMEDY: Final = (
    "The queue needs ordinary tables, and Citus cannot give back those with an identity column. Install a new queue "
    "under another SUPERVISOR_SCHEMA, and enqueue the open jobs there"
)

_REFUSE: Final = """\
do $citus$
declare
    managed text;
begin
    if not ({has_citus}) then
        return;
    end if;
    managed := array_to_string(array({citus_managed}), ', ');
    if managed <> '' then
        raise exception using errcode = '{refused}',
            message = 'Citus manages these tables of schema {schema}: ' || managed || '. {managed_remedy}';
    end if;
    -- Citus 12 has brought distributed schemas.
    if to_regclass('pg_catalog.pg_dist_schema') is not null then
        if exists (select from pg_catalog.pg_dist_schema where schemaid = to_regnamespace('"{schema}"')) then
            raise exception using errcode = '{refused}',
                message = 'schema {schema} is a distributed schema of Citus, and a queue cannot work in one. '
                          'Choose another SUPERVISOR_SCHEMA';
        end if;
    end if;
    if (select place from ({citus_place}) p) = 'node' and ({citus_copies}) > 0
       and to_regclass('"{schema}".migration') is null then
        raise exception using errcode = '{refused}',
            message = 'schema {schema} on this Citus node holds copies of the functions of a queue on the coordinator. '
                      'Choose another SUPERVISOR_SCHEMA for the queues of the nodes';
    end if;
end
$citus$;"""

_TWO_PHASE: Final = """\
do $citus$
declare
    unguarded text;
begin
    if not ({has_citus}) then
        return;
    end if;
    if (select place from ({citus_place}) p) <> 'coordinator' then
        return;
    end if;
    if not ({citus_marker}) then
        if not exists (select from pg_catalog.pg_dist_node where groupid = 0) then
            raise exception using errcode = '{refused}',
                message = 'a queue on a Citus coordinator needs two-phase commits, and for these the coordinator must '
                          'know its own address. Run select citus_set_coordinator_host(HOST, PORT), and migrate again';
        end if;
        perform set_config('citus.enable_ddl_propagation', 'on', true);
        if to_regnamespace('{marker_schema}') is null then
            create schema {marker_schema};
        end if;
        -- Without a key, a publication for all tables would forbid the delete.
        create table if not exists {marker_schema}.two_phase (id integer primary key);
        perform pg_catalog.citus_add_local_table_to_metadata('{marker_schema}.two_phase');
        perform set_config('citus.enable_ddl_propagation', 'off', true);
    end if;
    for unguarded in {citus_unguarded} loop
        create or replace function {marker_schema}.two_phase() returns trigger
        language plpgsql security definer set search_path = pg_catalog, pg_temp as $fn$
        begin
            delete from {marker_schema}.two_phase;
            perform set_config('pg_supervisor.two_phase', 'on', true);  -- once in a transaction is enough
            return null;
        end
        $fn$;
        execute 'create or replace trigger two_phase before insert or update or delete on "{schema}".'
            || quote_ident(unguarded) || $how$ for each statement
               when (pg_catalog.current_setting('pg_supervisor.two_phase', true) is distinct from 'on')
               execute function {marker_schema}.two_phase()$how$;
    end loop;
end
$citus$;"""

_REMOVE: Final = """\
do $citus$
declare
    settings jsonb := {settings};
begin
    {stay_local}
    drop schema if exists "{schema}" cascade;
    perform set_config(key, value, true) from jsonb_each_text(settings);
    if ({has_citus}) then
        if (select place from ({citus_place}) p) = 'coordinator' and ({citus_marker}) then
            drop schema {marker_schema} cascade;
        end if;
    end if;
end
$citus$;"""

_FACTS: Final = ("has_citus", "citus_place", "citus_managed", "citus_marker", "citus_unguarded", "citus_copies")


def check_supported_sql(schema: str, tables: Iterable[str]) -> str:
    """Return a statement that fails with REFUSED_SQLSTATE if a queue with these *tables* cannot work in *schema*."""
    return _render(_REFUSE, schema, tables)


def two_phase_commit_sql(schema: str, tables: Iterable[str]) -> str:
    """The statement that makes a coordinator commit in two phases whenever one of the *tables* was written to."""
    return _render(_TWO_PHASE, schema, tables)


def drop_queue_sql(schema: str) -> str:
    """The statement that drops the queue in *schema*, but never the queues of other servers."""
    return _render(_REMOVE, schema, ())


def _render(text: str, schema: str, tables: Iterable[str]) -> str:
    parameters = {"tables": "'{" + ",".join(tables) + "}'"}
    facts = {name: statements.statement(name, schema).decode() % parameters for name in _FACTS}
    parts = {
        "settings": SETTINGS,
        "stay_local": DISABLE_PROPAGATION_SQL,
        "refused": REFUSED_SQLSTATE,
        "managed_remedy": MANAGED_REMEDY,
    }
    return text.format(schema=schema, marker_schema=f"{schema}_citus", **parts, **facts)
