"""Transfers the queue's objects to the owner of its schema, whichever role ran the migration.

Otherwise that owner could not migrate again, and `security definer` functions might run as a superuser. If the queue
was installed by a role that does not own the schema, as in `public`, that role counts as the owner.

Always true: objects that users have made in the schema keep their owners.

Elsewhere: the rights of other roles (carried_rights.py, roles.py).
"""

import re
from typing import Final

from supervisor.core.db import statements
from supervisor.core.db.schema.rights import SEQUENCES

REFUSED_SQLSTATE: Final = "PSM02"
"""The SQLSTATE with which `check_owner_sql` ends a migration."""

_CREATES: Final = re.compile(r"create (?:or replace |unlogged )?(table|view|domain|type|function) \{schema\}\.(\w+)")

_OWNER: Final = """(
            select case when pg_has_role(c.relowner, n.nspowner, 'usage') and n.nspowner <> 'pg_database_owner'::regrole
                        then n.nspowner else c.relowner end::regrole
              from pg_catalog.pg_class c join pg_catalog.pg_namespace n on n.oid = c.relnamespace
             where c.oid = to_regclass('{schema}.migration'))"""

# Indexes, and the sequences of identity columns, follow their tables.
_WRONG_OWNER: Final = """
        select o.id, o.object_name, o.owner::regrole, wanted.owner as wanted,
               pg_has_role(o.owner, 'usage') and pg_has_role(wanted.owner, 'usage') as movable
          from (select c.oid, concat('table ', c.oid::regclass), c.relowner, c.relnamespace
                  from pg_catalog.pg_class c
                  join pg_catalog.pg_class root on root.oid = coalesce(pg_partition_root(c.oid), c.oid)
                 where root.relname = any (array{relations})
                   and not exists (select from pg_catalog.pg_depend d
                                    where c.relkind = 'S' and d.classid = c.tableoid and d.objid = c.oid
                                      and d.deptype in ('a', 'i'))
                 union all
                select p.oid, concat('function ', p.oid::regprocedure), p.proowner, p.pronamespace
                  from pg_catalog.pg_proc p where p.proname = any (array{functions}::text[])
                 union all
                select t.oid, concat('type ', t.oid::regtype), t.typowner, t.typnamespace
                  from pg_catalog.pg_type t where t.typname = any (array{types}::text[])
               ) o (id, object_name, owner, schema), {owner} wanted (owner)
         where o.schema = {{schema_literal}}::regnamespace and o.owner <> wanted.owner"""

_HAND_OVER: Final = """
    declare
        statement text;
    begin
        for statement in select concat('alter ', f.object_name, ' owner to ', f.wanted) from ({foreign}) f
                          where f.movable order by 1 loop
            execute statement;
        end loop;
    end;
"""

_REFUSAL: Final = """
    declare
        problem constant text := (
            select concat(count(*), ' objects of schema {{schema}} belong to ', min(f.owner::text), ' and not to ',
                          min(f.wanted::text), '. Nothing was changed. Migrate once as a superuser, or as a member of ',
                          'both roles, which hands them over')
              from ({foreign}) f where not pg_has_role(f.owner, 'usage')
            having bool_or(starts_with(f.object_name, 'function')));
    begin
        if problem is not null then
            raise exception using errcode = '{refused}', message = problem;
        end if;
    end;
"""


def wrong_owner_query() -> str:
    """Return a query for the queue's objects that have the wrong owner, and whether this role can change that."""
    files = [*statements.scripts("schema/migrations"), *statements.scripts("schema/functions")]
    objects = {match for _, text in files for match in _CREATES.findall(text)}

    def names(*kinds: str) -> list[str]:
        return sorted(name for kind, name in objects if kind in kinds)

    return _WRONG_OWNER.format(
        relations=["migration", *SEQUENCES, *names("table", "view")],
        functions=names("function"),
        types=names("domain", "type"),
        owner=_OWNER,
    )


def transfer_objects() -> str:
    """PL/pgSQL that gives these objects to the owner."""
    return _HAND_OVER.format(foreign=wrong_owner_query())


def check_owner_sql() -> str:
    """PL/pgSQL that fails with REFUSED_SQLSTATE if this role cannot replace functions that have another owner."""
    return _REFUSAL.format(foreign=wrong_owner_query(), refused=REFUSED_SQLSTATE)
