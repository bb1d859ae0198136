"""Checks of the schema: version, rights, storage parameters, indexes, partitions of the history, and ids."""

from collections.abc import Iterable
from typing import Final

from supervisor import compatibility
from supervisor.db.queries.doctor import identifier
from supervisor.db.schema.migrate import check_version, functions_match, known_version
from supervisor.db.schema.naming import EARLIER_IDS, EARLIER_IDS_REMEDY
from supervisor.db.schema.rights import FUNCTIONS, TABLES
from supervisor.db.schema.roles import names
from supervisor.doctor.context import Context
from supervisor.doctor.expected_schema import shipped
from supervisor.doctor.report import Verdict, note, ok, problem, warning
from supervisor.errors import SchemaMissing, SchemaTooNew
from supervisor.runtime import id_ranges
from supervisor.runtime.address_setting import address_setting
from supervisor.runtime.formatting import count, size
from supervisor.runtime.version import older

DAYS_WANTED: Final = 2
"""The history needs partitions for this many days, from today. Supervisors create them for three days ahead."""

_ORDER: Final = ("schema", "table", "function")


async def schema(context: Context) -> Iterable[Verdict]:
    """Checks that the schema and its functions fit this release."""
    found = await context.db.installed()
    try:
        check_version(found, context.schema)
    except SchemaMissing:
        what = f"has version {found.version}" if found.version is not None else "is not in this database"
        return [
            problem(
                f"schema {context.schema} {what}, this release needs version {known_version()} and its functions",
                f"`supervisor migrate`, or correct {address_setting()} and SUPERVISOR_SCHEMA",
            )
        ]
    except SchemaTooNew as newer:
        return [
            note(
                f"schema {context.schema} has version {newer.found}, and this release supports up to {newer.known}: "
                "this release still works, but does not use the newer features",
                "deploy the release that migrated the schema",
            )
        ]
    if not functions_match(found, context.schema) and not older(None, found.functions_by):
        return [
            warning(
                f"the functions of schema {context.schema} come from another build of release {found.functions_by}",
                "`supervisor migrate` with the build that the supervisors run",
            )
        ]
    return [ok(f"schema {context.schema} is at version {found.version}")]


async def release(context: Context) -> Iterable[Verdict]:
    """Lists the behaviours that are kept from an earlier release."""
    chosen, stored = context.settings.as_release, await context.db.expected_release()
    remedies = [f"unset {compatibility.VARIABLE}"] if chosen else []
    if compatibility.kept_by(stored):
        remedies.append(f"run `supervisor migrate --as-release {compatibility.LATEST}`")
    remedy = f"when your handlers are ready for all of these, {' and '.join(remedies)}, and restart the supervisors"
    shown = (chosen or stored).removesuffix(compatibility.VIA_0_4)
    kept = [
        note(f"{name} is as in release {shown}: {compatibility.difference(name)}", remedy)
        for name in compatibility.kept_by(chosen or stored)
    ]
    return kept or [ok("the database uses the standard behaviour")]


async def rights(context: Context) -> Iterable[Verdict]:
    """Checks that this role has the rights that its purpose needs, and so has the group role for that purpose."""
    server, prefix = await context.server(), await context.db.role_prefix()
    missing = await _missing(context, None)
    if not missing:
        group = names(prefix)[context.purpose] if prefix else None
        if group and (missing := await _missing(context, group)):
            what = f"role {server.role} has its rights, but logins with the role {group} lack {missing}"
            return [warning(what, f"`supervisor migrate --roles --role-prefix {prefix}` grants them again")]
        if prefix and await context.db.functions_are_open():
            what = (
                "PUBLIC may call every function, as after `pg_restore --no-acl`: so a reader can enqueue and cancel "
                "jobs"
            )
            return [warning(what, f"`supervisor migrate --roles --role-prefix {prefix}` revokes that privilege")]
        return [ok(f"role {server.role} has the rights of the {context.purpose} role")]
    if prefix is None:
        granted = identifier(names(context.schema)[context.purpose])
        remedy = f"`supervisor migrate --roles`, then `grant {granted} to {identifier(server.role)}`"
    else:
        remedy = (
            f"`grant {identifier(names(prefix)[context.purpose])} to {identifier(server.role)}`; if it has that role, "
            f"`supervisor migrate --roles --role-prefix {prefix}` grants the missing rights again"
        )
    return [problem(f"role {server.role} lacks rights of the {context.purpose} role: {missing}", remedy)]


async def _missing(context: Context, role: str | None) -> str:
    """The rights that *role* lacks for the purpose, in words. None means the role of this session."""
    needed = [(table, right) for table, access in TABLES.items() for right in access.of(context.purpose)]
    calls = [name for name, whose in FUNCTIONS.items() if context.purpose in whose]
    lacks = await context.db.lacks(needed, calls, role)
    lacks.sort(key=lambda lack: (_ORDER.index(lack.what), lack.name, lack.right))
    more = f" and {len(lacks) - 5} more" if len(lacks) > 5 else ""
    return ", ".join(f"{lack.right} on {lack.what} {lack.name}" for lack in lacks[:5]) + more


async def options(context: Context) -> Iterable[Verdict]:
    """Checks that tables have the storage parameters of this release. They make autovacuum start early and run fast."""
    present, found = await context.db.options(), []
    for table, wanted in shipped().options.items():
        now = present.get(table)
        if now is None:
            continue
        named = f"{identifier(context.schema)}.{identifier(table)}"
        if now.get("autovacuum_enabled", "true") in ("false", "off", "no", "0"):
            found.append(
                problem(
                    f"autovacuum is switched off for table {table}: its dead rows are never removed",
                    f"`alter table {named} reset (autovacuum_enabled)`",
                )
            )
        other = {name: value for name, value in wanted.items() if now.get(name) != value}
        if other:
            listed = ", ".join(f"{name}={now.get(name, 'unset')} (shipped: {value})" for name, value in other.items())
            put = ", ".join(f"{name} = {value}" for name, value in other.items())
            found.append(warning(f"table {table} has {listed}", f"`alter table {named} set ({put})`"))
        extra = sorted(set(now) - set(wanted) - {"autovacuum_enabled"})
        if extra:
            listed = ", ".join(f"{name}={now[name]}" for name in extra)
            found.append(
                note(
                    f"table {table} has {listed}, which this release does not set",
                    f"`alter table {named} reset ({', '.join(extra)})`",
                )
            )
    return found or [ok("storage parameters are as shipped")]


async def indexes(context: Context) -> Iterable[Verdict]:
    """Finds indexes that are missing, unusable or bloated, or that slow every claim down."""
    present, limits = await context.db.indexes(), context.limits
    where, found = identifier(context.schema), []
    valid = {index.name for index in present if index.valid}
    wanted, tables = shipped().indexes, {*await context.db.options(), *{index.table for index in present}}
    for name, index in wanted.items():
        if index.table in tables and name not in {existing.name for existing in present}:
            found.append(
                problem(
                    f"index {name} is missing: statements that need it read the whole table",
                    f"`{index.made_by.format(schema=where)}`",
                )
            )
    for existing in present:
        named = f"{where}.{identifier(existing.name)}"
        if not existing.valid and existing.building:
            found.append(
                note(
                    f"index {existing.name} of table {existing.table} is being built, "
                    "or will be dropped after a rebuild",
                    "check again when the build has ended; if a supervisor is rebuilding it, wait for rebuild.done in "
                    "its log",
                )
            )
        elif not existing.valid:
            known = existing.name in wanted
            found.append(
                problem(
                    f"index {existing.name} of table {existing.table} cannot be used: its build failed",
                    f"`reindex index concurrently {named}`" if known else f"`drop index concurrently {named}`",
                )
            )
        if existing.claimed:
            found.append(
                warning(
                    f"index {existing.name} of table {existing.table} covers a column that every claim changes: "
                    "each claim then "
                    "writes to all indexes of the table and leaves a dead entry in each",
                    f"`drop index concurrently {named}`",
                )
            )
    for measured in (await context.health()).indexes:
        bloat = measured.bloat_bytes or 0
        if measured.name in valid and bloat > limits.bloat_bytes and bloat > limits.bloat_share * measured.bytes:
            found.append(
                warning(
                    f"index {measured.name} has {size(measured.bytes)}, of which about {size(bloat)} is bloat",
                    "a supervisor rebuilds it automatically; if it cannot, its log says why (rebuild.waits, "
                    "rebuild.refused, rebuild.failed). To rebuild it yourself: "
                    f"`reindex index concurrently {where}.{identifier(measured.name)}`",
                )
            )
    return found or [ok(f"all {len(wanted)} indexes exist and can be used")]


async def history(context: Context) -> Iterable[Verdict]:
    """Checks that the history has partitions for the next days, and no jobs outside of its daily partitions."""
    if not context.settings.runtime_ddl or await context.db.published_partitions():
        return [ok("not checked, because creating a partition could stop logical replication")]
    limit = context.limits.strays
    facts = await context.db.history(days=DAYS_WANTED, limit=limit + 1)
    where, found = identifier(context.schema), []
    strays = count(min(facts.strays, limit), facts.strays > limit)
    if facts.missing and not facts.strays:
        days = ", ".join(str(day) for day in facts.missing)
        found.append(
            warning(
                f"the history has no partition for {days} (UTC), because no supervisor has created them",
                f"run a supervisor, or `select {where}.make_partitions(3)`",
            )
        )
    elif facts.missing:
        days = ", ".join(str(day) for day in facts.missing)
        found.append(
            warning(
                f"the history has no partition for {days} (UTC), and {strays} jobs are in its "
                "default partition, which cannot be dropped day by day",
                f"move them: `begin; lock table {where}.history_default in share row exclusive mode; "
                f"create temp table moved on commit drop as select * from {where}.history_default; "
                f"delete from {where}.history_default; select {where}.make_partitions(3); "
                f"insert into {where}.history select * from moved; commit`",
            )
        )
    elif facts.strays:
        found.append(
            note(
                f"{strays} finished jobs are in the history's default partition, because their day had no partition "
                "when they finished. They are deleted one by one when they are old enough"
            )
        )
    return found or [ok("the history has partitions for the next days")]


_NEW_NAME = (
    "let the jobs finish, drop the queue's schema, and migrate under another name. Do not raise the sequence's "
    "maximum: the next ids belong to another database"
)


async def _name(context: Context) -> list[Verdict]:
    name, identity = context.settings.database_name, await context.db.identity()
    if mismatch := identity.mismatch(name, context.schema):
        return [problem(*mismatch)]
    if identity.earlier_ids and (first := await context.db.first_id()) and first <= identity.earlier_ids:
        return [note(EARLIER_IDS.format(last=identity.earlier_ids), EARLIER_IDS_REMEDY)]
    if identity.name is not None or name in (None, id_ranges.DEFAULT):
        return []
    what = f"the job ids are not in the range for the name {name}, so another database may use the same ids"
    return [warning(what, f"`supervisor migrate --database {name}`")]


async def ids(context: Context) -> Iterable[Verdict]:
    """Checks that the ids are those of the database's name, and how many are left."""
    where, found = identifier(context.schema), await _name(context)
    for name, share, kind, cycles in await context.db.ids():
        named = f"{where}.{identifier(name)}"
        if share is not None and share > context.limits.ids:
            has_range = name == "job_id_seq" and (await context.db.identity()).name is not None
            found.append(
                problem(
                    f"sequence {name} ({kind}) has used {share:.0%} of its numbers: after the last one no job can be "
                    "enqueued",
                    _NEW_NAME if has_range else f"`alter sequence {named} as bigint no maxvalue`",
                )
            )
        elif cycles:
            found.append(
                problem(
                    f"sequence {name} starts again from the beginning when it ends",
                    f"`alter sequence {named} no cycle`",
                )
            )
    return found or [ok("enough ids are left")]
