"""Finds an application's database objects that would stop the migration to this release.

PostgreSQL records which functions a view, a column default or a function with a standard SQL body calls. It then
refuses to drop these functions, which a migration must do when they go, or their parameters or result columns change.

Always true: this reads only catalogs, so it works on every earlier schema and with every role.

Elsewhere: the dropping (functions/000_dropped.sql, 999_replaced.sql); the command that asks (preflight/caller.py).
"""

import re
from typing import Final

from psycopg import Connection

from supervisor.core.db import signatures
from supervisor.core.db.schema import function_files
from supervisor.core.db.statements import raw_signatures_by_function, render

_DEPENDENTS: Final = """
select distinct p.proname::text, coalesce(p.proargnames, '{}'), o.type || ' ' || o.identity
  from pg_catalog.pg_proc p
  join pg_catalog.pg_depend d on d.refclassid = 'pg_catalog.pg_proc'::regclass and d.refobjid = p.oid
  left join pg_catalog.pg_rewrite r on d.classid = r.tableoid and d.objid = r.oid
 cross join lateral pg_catalog.pg_identify_object(
       case when r.oid is null then d.classid else 'pg_catalog.pg_class'::regclass end,
       coalesce(r.ev_class, d.objid), 0) o
 where p.pronamespace = {schema_literal}::regnamespace and d.deptype = 'n'
   and (r.oid is null or r.ev_class::regclass is distinct from pg_catalog.to_regclass('{schema}.jobs'))
 order by 3, 1
"""


def blocking_objects(conn: Connection, schema: str) -> list[tuple[str, str]]:
    """Return each such object with the name of the function that it depends on."""
    rows = conn.execute(render(_DEPENDENTS, schema).encode()).fetchall()
    return [(dependent, function) for function, names, dependent in rows if _is_outdated(schema, function, names)]


def _is_outdated(schema: str, function: str, names: list[str]) -> bool:
    """Whether this release drops the form of *function* with these *names* of parameters and result columns."""
    heads = [render(head.replace("{schema}.", ""), schema) for head in raw_signatures_by_function().get(function, ())]
    if not heads:  # it is gone, unless it is the application's own or that of a later release
        return function in re.findall(r"\{schema\}\.(\w+)\(", function_files.read(function_files.CORE)["000_dropped"])
    overloads = [
        sorted([*signature.parameters, *signature.columns])
        for signature in (signatures.parse(function, head) for head in heads)
    ]
    # A form with more names than any of ours is of a later release, whose functions `migrate` leaves alone.
    return sorted(names) not in overloads and any(len(overload) >= len(names) for overload in overloads)
