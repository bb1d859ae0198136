"""Creates the least-privilege roles, and grants them their privileges.

The producer, the worker, the operator and the reader are group roles that cannot log in. A DBA grants them to roles
that can. Their names consist of a prefix and the purpose, as in supervisor_producer. The usual prefix is the name of
the schema.

    migrate --roles --> create missing roles, revoke everything, grant the listed rights   (one transaction)
    migrate         --> grant the listed rights again if it installed something; the table `migration` has the prefix

Always true: after `migrate --roles` the four roles have exactly the privileges in rights.py, and PUBLIC has none. A
plain `migrate` revokes nothing. Both let any role that may read the view `jobs` call the functions of LOOKUPS.

Elsewhere: the rest of a migration (migrate.py); the rights of other roles (carried_rights.py); the page
for DBAs (docs/roles.md).
"""

import re
from collections.abc import Iterable
from typing import Any, Final

import psycopg
from psycopg import errors, sql

from supervisor.core.db.schema.citus import DISABLE_PROPAGATION_SQL
from supervisor.core.db.schema.rights import FUNCTIONS, LOOKUPS, PURPOSES, TABLES
from supervisor.core.db.statements import check_schema
from supervisor.errors import InvalidJob, SupervisorError

_PREFIX: Final = re.compile(r"(?!pg_)[a-z_][a-z0-9_]{0,53}")


class RolesRefused(SupervisorError):
    """The roles cannot be created or granted. Nothing was changed.

    Attributes:
        reason: The reason, and what to do.
        statements: If the right to create roles is missing: the statements that a DBA has to run first.
    """

    def __init__(self, reason: str, statements: Iterable[str] = ()) -> None:
        super().__init__(reason, tuple(statements))
        self.reason = reason
        self.statements = tuple(statements)

    def __str__(self) -> str:
        if not self.statements:
            return f"{self.reason}; nothing was changed"
        return (
            f"{self.reason}, and nothing was changed: have a DBA run {' '.join(self.statements)} and repeat this "
            "(`supervisor migrate --roles --print` prints all of it)"
        )


# Functions are granted by name, because a name may have several overloads, such as one for the previous release.
_GRANT_EXECUTE: Final = """do $$
declare
    f regprocedure;
begin
    for f in select p.oid from pg_catalog.pg_proc p
              where p.pronamespace = '{schema}'::regnamespace and p.proname = any ('{{{functions}}}') loop
        execute format('grant execute on function %s to {role}', f);
    end loop;
end $$;"""

_GRANT_LOOKUPS: Final = """do $$
declare
    f regprocedure;
    reader regrole;
begin
    for f, reader in
        select p.oid, r.grantee from pg_catalog.pg_proc p,
               (select a.grantee from pg_catalog.pg_class c, pg_catalog.aclexplode(c.relacl) a
                 where c.oid = '"{schema}".jobs'::regclass and a.privilege_type = 'SELECT' and a.grantee <> 0
                 union select 'pg_read_all_data'::regrole::oid) r
         where p.pronamespace = '{schema}'::regnamespace and p.proname = any ('{{{functions}}}') loop
        execute format('grant execute on function %s to %s', f, reader);
    end loop;
end $$;"""


# From PostgreSQL 17 on, there is a right to vacuum tables of another owner.
_GRANT_MAINTAIN: Final = """do $$
begin
    if current_setting('server_version_num')::integer >= 170000 then
        execute 'grant maintain on {tables} to {role}';
    end if;
end $$;"""


def check_prefix(prefix: str) -> str:
    """Return *prefix*, or raise InvalidJob if the names of roles cannot begin with it."""
    if not _PREFIX.fullmatch(prefix):
        raise InvalidJob(
            "role_prefix", "must be 1 to 54 of a-z, 0-9 and _, not starting with a digit or pg_ (give --role-prefix)"
        )
    return prefix


def names(prefix: str) -> dict[str, str]:
    """The name of the role for each purpose."""
    return {purpose: f"{check_prefix(prefix)}_{purpose}" for purpose in PURPOSES}


def creations(missing: Iterable[str]) -> list[str]:
    """The statements that create the *missing* roles, one for each."""
    return [f"create role {_quoted(name)} nologin;" for name in missing]


def grants(schema: str, roles: dict[str, str]) -> list[str]:
    """The statements that give *roles* (name by purpose) exactly the listed rights, and take all rights from PUBLIC."""
    quoted_schema = _quoted(check_schema(schema))
    grantees = ", ".join(["public", *map(_quoted, roles.values())])
    kinds = ("schema", "all tables in schema", "all sequences in schema", "all functions in schema")
    return [
        *(f"revoke all on {kind} {quoted_schema} from {grantees};" for kind in kinds),
        *additive_grants(schema, roles),
    ]


def additive_grants(schema: str, roles: dict[str, str]) -> list[str]:
    """The statements that give *roles* (name by purpose) the listed privileges, without revoking any."""
    quoted_schema = _quoted(check_schema(schema))
    statements = []
    if roles:
        statements.append(f"grant usage on schema {quoted_schema} to {', '.join(map(_quoted, roles.values()))};")
        # Before the roles, as in an upgrade (carried_rights.py): a dump lists rights in the order of their grants.
        statements.append(_GRANT_LOOKUPS.format(schema=schema, functions=",".join(LOOKUPS)))
    for table, access in TABLES.items():
        statements += [
            f"grant {', '.join(rights)} on {quoted_schema}.{_quoted(table)} to {_quoted(name)};"
            for purpose, name in roles.items()
            if (rights := access.of(purpose))
        ]
    if "worker" in roles:
        vacuumed_tables = ", ".join(
            f"{quoted_schema}.{_quoted(table)}" for table, access in TABLES.items() if "delete" in access.worker
        )
        statements.append(_GRANT_MAINTAIN.format(tables=vacuumed_tables, role=_quoted(roles["worker"])))
    for purpose, name in roles.items():
        functions = [function for function, purposes in FUNCTIONS.items() if purpose in purposes]
        if functions:
            statements.append(_GRANT_EXECUTE.format(schema=schema, functions=",".join(functions), role=_quoted(name)))
    return statements


def script(schema: str, prefix: str) -> str:
    """One script for psql that creates the roles and grants their rights. It may be run more than once.

    The schema must have been migrated before.
    """
    roles = names(prefix)
    lines = [
        "-- The roles of pg-supervisor: run this as the owner of the schema, who may create roles, or as a superuser.",
        "begin;",
        DISABLE_PROPAGATION_SQL,
        *(
            f"do $$ begin {create} exception when duplicate_object then null; end $$;"
            for create in creations(roles.values())
        ),
        *grants(schema, roles),
        f"alter table {_quoted(schema)}.migration add column if not exists roles text;",
        f"update {_quoted(schema)}.migration set roles = {sql.Literal(prefix).as_string(None)};",
        "commit;",
        "",
    ]
    return "\n".join(lines)


def apply(
    cur: psycopg.Cursor[tuple[Any, ...]], schema: str, prefix: str | None, *, renewed: bool, functions_of: str | None
) -> tuple[str, ...]:
    """Create the roles of *prefix* and grant their rights, in the caller's transaction. Return the names of the roles.

    Args:
        prefix: None: use the roles that were created earlier, if there are any and if *renewed* is true.
        renewed: Whether something was installed, so that the rights must be granted again.
        functions_of: The newer release that installed the functions, if there is one. Only that release knows the
            rights to them.

    Raises:
        RolesRefused: A role is missing and this role may not create it, or the functions are those of a newer release.
    """
    quoted_schema = sql.Identifier(schema)
    if functions_of is not None:
        if prefix is not None:
            raise RolesRefused(
                f"the functions are of release {functions_of}, which is newer: use its `migrate --roles`"
            )
        return ()
    if prefix is None:
        cur.execute(
            sql.SQL("select roles from {}.migration where roles is not null order by version desc limit 1").format(
                quoted_schema
            )
        )
        recorded = cur.fetchone()
        if recorded is None or not renewed:
            return ()
        roles = names(recorded[0])
        existing = _existing_roles(cur, roles.values())
        roles = {purpose: name for purpose, name in roles.items() if name in existing}
    else:
        roles = names(prefix)
        existing = _existing_roles(cur, roles.values())
        _create(cur, [name for name in roles.values() if name not in existing])
        cur.execute(sql.SQL("update {}.migration set roles = %s").format(quoted_schema), (prefix,))
    for statement in (additive_grants if prefix is None else grants)(schema, roles):
        cur.execute(statement.encode())
    return tuple(roles.values())


def _existing_roles(cur: psycopg.Cursor[tuple[Any, ...]], role_names: Iterable[str]) -> set[str]:
    cur.execute("select rolname from pg_catalog.pg_roles where rolname = any (%s)", (list(role_names),))
    return {row[0] for row in cur.fetchall()}


def _create(cur: psycopg.Cursor[tuple[Any, ...]], missing: list[str]) -> None:
    for statement in creations(missing):
        try:
            with cur.connection.transaction():
                cur.execute(statement.encode())
        except errors.DuplicateObject, errors.UniqueViolation:
            pass  # created at the same time from another database of this server
        except errors.InsufficientPrivilege as error:
            row = cur.execute("select current_user").fetchone()
            current_user = row[0] if row else "?"
            raise RolesRefused(f"role {current_user!r} may not create roles", creations(missing)) from error


def _quoted(name: str) -> str:
    return sql.Identifier(name).as_string(None)
