"""Generates the migration as an SQL script, for Alembic, psql and other migration tools.

    script(schema, since) --> one DO statement: check the version, the migrations after *since*, functions, rights

It is one statement, so that every driver can send it and no tool can apply half of it. No colon or percent sign in it
looks like a parameter to SQLAlchemy.

It takes its locks as `migrate` does (locking.py), and retries for the caller's `lock_timeout`, or for a minute without
one. The doors (door.py) need a commit before the migration, so inside a transaction the script runs without them. It
mentions this in a warning if supervisors are running, and in its error if it gives up.

Always true: the script produces the same schema as `migrate`, except for indexes on large tables (late_indexes.py). It
also keeps the functions of a newer release. It restores the Citus settings, because the caller's transaction may
continue with tables that Citus must distribute.

Elsewhere: migrating directly (migrate.py); rights (roles.py).
"""

from collections.abc import Callable
from typing import Final

from supervisor.core.db import statements
from supervisor.core.db.schema import (
    carried_rights,
    citus,
    door,
    installing,
    late_indexes,
    locking,
    migrate,
    naming,
    old_supervisors,
    ownership,
    roles,
)
from supervisor.core.db.schema.rights import PURPOSES, TABLES
from supervisor.core.runtime.version import VERSION, older_in_sql

_DEFAULT_TIMEOUT_S: Final = 60
_TRANSACTION_REMEDY: Final = (
    "Run it outside of a transaction, as in autocommit_block() of Alembic, or run `supervisor migrate`"
)
_WARNING: Final = f"""
    if not may_commit and exists (select from pg_catalog.pg_stat_activity a
                                   where a.datname = current_database() and a.application_name ^@ 'pg-supervisor') then
        raise warning 'this upgrade is inside of a transaction while jobs run, so it may not get its locks, and calls '
            'of the old release may fail meanwhile. {_TRANSACTION_REMEDY}';
    end if;"""
_BEGIN: Final = """\
-- The schema of pg-supervisor {release}: {{schema}} from version {since} to {known}.
-- Made by `supervisor migrate --sql`. It is one statement: all of it is applied, or nothing.
-- Do jobs run meanwhile? {remedy}.
do $migrate$
declare
    installed integer;
    prefix text;
    newer text;
    citus_settings jsonb := {citus_settings};
    lock_timeout constant text := current_setting('lock_timeout');
    patience constant interval := coalesce(nullif(lock_timeout::interval, '0'), '{timeout_s} s');
    give_up_at timestamptz;
    may_commit boolean;
    failure text;
    error_code text;
    error_detail text;
    error_hint text;
begin
    -- Both commits fail. The reason is the same only if this statement is part of a larger transaction.
    begin
        execute 'do $$ begin commit; end $$';
    exception when invalid_transaction_termination then
        failure := sqlerrm;
    end;
    begin
        commit;
    exception when invalid_transaction_termination then
        may_commit := sqlerrm <> failure;
    end;
    if may_commit then
        {lock_and_check}{preparation}
        commit;
    end if;{warning}
    {lock_and_check}
    give_up_at := clock_timestamp() + patience;
    loop
    begin
    perform set_config('lock_timeout', '{lock_wait_s} s', true);{bookkeeping}
    installed := (select coalesce(max(version), 0) from {{schema}}.migration);
    if installed <> {since} then
        raise exception 'schema {{schema}} has version %, and this text upgrades version {since}', installed
            using hint = format('Make the text for it: supervisor migrate --sql --from %s', installed);
    end if;
"""
_MIGRATION: Final = """
    -- {name}
    execute $sql$
{text}
$sql$;
    insert into {{schema}}.migration (version, name) values ({version}, '{name}');
"""
_UNLESS_NEWER: Final = """
    <<functions>>
    begin
    newer := (select m.functions_by from {{schema}}.migration m
               where m.version = {known} and m.functions <> '{digest}' and {is_newer});
    if newer is not null then
        {if_newer}
    end if;
"""
_KEEP_NEWER: Final = """raise notice 'left the functions of release %, which is newer than this text', newer;
        perform {schema}.make_partitions({partitions});
        exit functions;"""
_REFUSE_ROLES: Final = (
    "raise exception 'the functions are of release %, which is newer. Use its text for the roles', newer;"
)
_RECORD_FUNCTIONS: Final = """
    update {{schema}}.migration set functions = '{digest}', functions_by = '{release}' where version = {known};
    perform {{schema}}.make_partitions({partitions});
"""
_CREATE_ROLE: Final = """\
    if not exists (select from pg_catalog.pg_roles where rolname = '{name}') then
        {create}
    end if;
"""
_RIGHTS: Final = """
    -- the rights of the roles that `supervisor migrate --roles` has created, if it has
    prefix := (select m.roles from {schema}.migration m where m.roles is not null order by version desc limit 1);
    if prefix is not null then
        execute $sql$
"""
_ROLE_RIGHTS: Final = """
        if exists (select from pg_catalog.pg_roles where rolname = prefix || '_{purpose}') then
            execute replace($sql$
{text}
$sql$, '{{role}}', prefix || '_{purpose}');
        end if;
"""
_END: Final = """\
    end functions;{final_steps}
    {two_phase}
    exit;
    exception when others then
        -- Only a lock that was not available, or a deadlock, is worth another try.
        if sqlstate not in ('55P03', '40P01') or clock_timestamp() > give_up_at then
            if not may_commit and sqlstate in ('55P03', '40P01') then
                raise exception using errcode = sqlstate,
                    message = sqlerrm || '. Inside of a transaction, this script cannot make others wait. {remedy}';
            elsif not may_commit then
                raise;
            end if;
            get stacked diagnostics error_code = returned_sqlstate, failure = message_text,
                                    error_detail = pg_exception_detail, error_hint = pg_exception_hint;
        end if;
    end;
    if error_code is not null then{remove_doors}
        commit;
        raise exception using errcode = error_code, message = failure, hint = concat(error_detail, error_hint);
    end if;
    perform pg_sleep(0.2 + 0.6 * random());
    end loop;
    perform set_config('lock_timeout', lock_timeout, true);
    perform set_config(key, value, true) from jsonb_each_text(citus_settings);
end
$migrate$;
"""


def script(
    schema: str,
    since: int = 0,
    role_prefix: str | None = None,
    database_name: str | None = None,
) -> str:
    """The SQL that upgrades *schema* from version *since* to that of this release. 0 stands for no schema.

    Args:
        role_prefix: Also create the roles with this prefix. None: only roles that exist get their rights again.
        database_name: Also give the database this name, and its range of job ids.
    """
    latest_version = migrate.known_version()
    versions = {"since": since, "known": latest_version, "release": VERSION}
    take_lock = f"perform {locking.MIGRATION_LOCK};" % "{schema_literal}"
    begin = _BEGIN.format(
        citus_settings=citus.SETTINGS,
        lock_and_check="\n".join([take_lock, citus.DISABLE_PROPAGATION_SQL, citus.check_supported_sql(schema, TABLES)]),
        preparation=migrate.preparation(schema) if since else "",
        warning=_WARNING if since else "",
        remedy=_TRANSACTION_REMEDY,
        bookkeeping=migrate.BOOKKEEPING,
        timeout_s=_DEFAULT_TIMEOUT_S,
        lock_wait_s=locking.LOCK_WAIT_S,
        **versions,
    )
    parts = [begin, carried_rights.record_rights()]
    if since:
        parts += [old_supervisors.refusal_sql(), ownership.check_owner_sql(), locking.acquire_locks()]
    for name, text in statements.scripts("schema/migrations"):
        if (version := migrate.version_of(name)) > since:
            parts.append(_MIGRATION.format(name=name, text=late_indexes.in_transaction(text).strip(), version=version))
    digest = migrate.functions_digest(schema)
    if_newer = (
        _KEEP_NEWER.format(schema="{schema}", partitions=migrate.PARTITIONS_AHEAD)
        if role_prefix is None
        else _REFUSE_ROLES
    )
    parts.append(
        _UNLESS_NEWER.format(
            known=latest_version, digest=digest, is_newer=older_in_sql(VERSION, "m.functions_by"), if_newer=if_newer
        )
    )
    parts.extend([*installing.files(), carried_rights.copy_rights()])
    parts.append(_RECORD_FUNCTIONS.format(digest=digest, partitions=migrate.PARTITIONS_AHEAD, **versions))
    sql = statements.render("".join(parts), schema)
    if role_prefix is not None:
        for name in roles.names(role_prefix).values():
            sql += _CREATE_ROLE.format(name=name, create=roles.creations([name])[0])
        sql += statements.render(f"    update {{schema}}.migration set roles = '{role_prefix}';\n", schema)
    name = "" if database_name is None else naming.set_name_sql(schema, database_name)
    sql += _rights(schema, roles.additive_grants if role_prefix is None else roles.grants)
    final_steps = door.REMOVE_SQL + ownership.transfer_objects() + name
    end = _END.format(
        final_steps=final_steps,
        two_phase=citus.two_phase_commit_sql(schema, TABLES),
        remove_doors=door.REMOVE_SQL,
        remedy=_TRANSACTION_REMEDY,
    )
    return sql + statements.render(end, schema)


def _rights(schema: str, grants: Callable[[str, dict[str, str]], list[str]]) -> str:
    sql = statements.render(_RIGHTS, schema) + "\n".join(grants(schema, {})) + "\n$sql$;"
    for purpose in PURPOSES:
        sql += _ROLE_RIGHTS.format(purpose=purpose, text="\n".join(grants(schema, {purpose: "{role}"})))
    return sql + "    end if;\n"
