"""Checks of the schema: version, rights, storage parameters, indexes, partitions of the history, and ids."""

from collections.abc import Iterable
from typing import Final

from supervisor.core.db.queries.doctor import identifier
from supervisor.core.db.schema.migrate import check_version, functions_match, known_version
from supervisor.core.db.schema.naming import EARLIER_IDS_MESSAGE, EARLIER_IDS_REMEDY
from supervisor.core.db.schema.rights import FUNCTIONS, TABLES
from supervisor.core.db.schema.roles import names
from supervisor.core.runtime import id_ranges
from supervisor.core.runtime.address_setting import url_setting_name
from supervisor.core.runtime.formatting import count, first_few, size
from supervisor.core.runtime.version import older
from supervisor.errors import SchemaMissing, SchemaTooNew
from supervisor.tools.doctor.context import Context
from supervisor.tools.doctor.expected_schema import load_expected_schema
from supervisor.tools.doctor.report import Verdict, note, ok, problem, warning

PARTITION_DAYS: Final = 2
"""The history needs partitions for this many days, from today. Supervisors create them for three days ahead."""

_OBJECT_ORDER: Final = ("schema", "table", "function")


async def schema(context: Context) -> Iterable[Verdict]:
    """Checks that the schema and its functions fit this release."""
    installed = await context.db.installed()
    try:
        check_version(installed, context.schema)
    except SchemaMissing:
        state = f"has version {installed.version}" if installed.version is not None else "is not in this database"
        return [
            problem(
                f"schema {context.schema} {state}, this release needs version {known_version()} and its functions",
                f"`supervisor migrate`, or correct {url_setting_name()} and SUPERVISOR_SCHEMA",
            )
        ]
    except SchemaTooNew as error:
        return [
            note(
                f"schema {context.schema} has version {error.found}, and this release supports up to {error.known}: "
                "this release still works, but does not use the newer features",
                "deploy the release that migrated the schema",
            )
        ]
    if not functions_match(installed, context.schema) and not older(None, installed.functions_by):
        return [
            warning(
                f"the functions of schema {context.schema} come from another build of release {installed.functions_by}",
                "`supervisor migrate` with the build that the supervisors run",
            )
        ]
    return [ok(f"schema {context.schema} is at version {installed.version}")]


async def rights(context: Context) -> Iterable[Verdict]:
    """Checks that this role has the rights that its purpose needs, and so has the group role for that purpose."""
    server = await context.server()
    prefix = await context.db.role_prefix()
    missing = await _describe_missing_rights(context, None)
    if not missing:
        group = names(prefix)[context.purpose] if prefix else None
        if group and (missing := await _describe_missing_rights(context, group)):
            message = f"role {server.role} has its rights, but logins with the role {group} lack {missing}"
            return [warning(message, f"`supervisor migrate --roles --role-prefix {prefix}` grants them again")]
        if prefix and await context.db.functions_are_public():
            message = (
                "PUBLIC may call every function, as after `pg_restore --no-acl`: so a reader can enqueue and cancel "
                "jobs"
            )
            return [warning(message, f"`supervisor migrate --roles --role-prefix {prefix}` revokes that privilege")]
        return [ok(f"role {server.role} has the rights of the {context.purpose} role")]
    if prefix is None:
        group_role = identifier(names(context.schema)[context.purpose])
        remedy = f"`supervisor migrate --roles`, then `grant {group_role} to {identifier(server.role)}`"
    else:
        remedy = (
            f"`grant {identifier(names(prefix)[context.purpose])} to {identifier(server.role)}`; if it has that role, "
            f"`supervisor migrate --roles --role-prefix {prefix}` grants the missing rights again"
        )
    return [problem(f"role {server.role} lacks rights of the {context.purpose} role: {missing}", remedy)]


async def _describe_missing_rights(context: Context, role: str | None) -> str:
    """The rights that *role* lacks for the purpose, in words. None means the role of this session."""
    table_rights = [(table, right) for table, access in TABLES.items() for right in access.of(context.purpose)]
    functions = [name for name, purposes in FUNCTIONS.items() if context.purpose in purposes]
    missing_rights = await context.db.missing_privileges(table_rights, functions, role)
    missing_rights.sort(key=lambda missing: (_OBJECT_ORDER.index(missing.object_type), missing.name, missing.right))
    return first_few((f"{missing.right} on {missing.object_type} {missing.name}" for missing in missing_rights), 5)


async def options(context: Context) -> Iterable[Verdict]:
    """Checks that tables have the storage parameters of this release. They make autovacuum start early and run fast."""
    options_by_table = await context.db.storage_parameters()
    verdicts = []
    for table, expected in load_expected_schema().options.items():
        actual = options_by_table.get(table)
        if actual is None:
            continue
        qualified_name = f"{identifier(context.schema)}.{identifier(table)}"
        if actual.get("autovacuum_enabled", "true") in ("false", "off", "no", "0"):
            verdicts.append(
                problem(
                    f"autovacuum is switched off for table {table}: its dead rows are never removed",
                    f"`alter table {qualified_name} reset (autovacuum_enabled)`",
                )
            )
        differences = {name: value for name, value in expected.items() if actual.get(name) != value}
        if differences:
            listing = ", ".join(
                f"{name}={actual.get(name, 'unset')} (shipped: {value})" for name, value in differences.items()
            )
            assignments = ", ".join(f"{name} = {value}" for name, value in differences.items())
            verdicts.append(
                warning(f"table {table} has {listing}", f"`alter table {qualified_name} set ({assignments})`")
            )
        extra_names = sorted(set(actual) - set(expected) - {"autovacuum_enabled"})
        if extra_names:
            listing = ", ".join(f"{name}={actual[name]}" for name in extra_names)
            verdicts.append(
                note(
                    f"table {table} has {listing}, which this release does not set",
                    f"`alter table {qualified_name} reset ({', '.join(extra_names)})`",
                )
            )
    return verdicts or [ok("storage parameters are as shipped")]


async def indexes(context: Context) -> Iterable[Verdict]:
    """Finds indexes that are missing, unusable or bloated, or that slow every claim down."""
    existing_indexes = await context.db.indexes()
    limits = context.limits
    quoted_schema = identifier(context.schema)
    verdicts = []
    valid_names = {index.name for index in existing_indexes if index.valid}
    expected_indexes = load_expected_schema().indexes
    tables = {*await context.db.storage_parameters(), *{index.table for index in existing_indexes}}
    for name, index in expected_indexes.items():
        if index.table in tables and name not in {existing.name for existing in existing_indexes}:
            verdicts.append(
                problem(
                    f"index {name} is missing: statements that need it read the whole table",
                    f"`{index.create_command.format(schema=quoted_schema)}`",
                )
            )
    for existing in existing_indexes:
        qualified_name = f"{quoted_schema}.{identifier(existing.name)}"
        if not existing.valid and existing.building:
            verdicts.append(
                note(
                    f"index {existing.name} of table {existing.table} is being built, "
                    "or will be dropped after a rebuild",
                    "check again when the build has ended; if a supervisor is rebuilding it, wait for rebuild.done in "
                    "its log",
                )
            )
        elif not existing.valid:
            is_expected = existing.name in expected_indexes
            verdicts.append(
                problem(
                    f"index {existing.name} of table {existing.table} cannot be used: its build failed",
                    f"`reindex index concurrently {qualified_name}`"
                    if is_expected
                    else f"`drop index concurrently {qualified_name}`",
                )
            )
        if existing.claimed:
            verdicts.append(
                warning(
                    f"index {existing.name} of table {existing.table} covers a column that every claim changes: "
                    "each claim then "
                    "writes to all indexes of the table and leaves a dead entry in each",
                    f"`drop index concurrently {qualified_name}`",
                )
            )
    for index_stats in (await context.health()).indexes:
        bloat = index_stats.bloat_bytes or 0
        if (
            index_stats.name in valid_names
            and bloat > limits.bloat_bytes
            and bloat > limits.bloat_share * index_stats.bytes
        ):
            verdicts.append(
                warning(
                    f"index {index_stats.name} has {size(index_stats.bytes)}, of which about {size(bloat)} is bloat",
                    "a supervisor rebuilds it automatically; if it cannot, its log says why (rebuild.waits, "
                    "rebuild.refused, rebuild.failed). To rebuild it yourself: "
                    f"`reindex index concurrently {quoted_schema}.{identifier(index_stats.name)}`",
                )
            )
    return verdicts or [ok(f"all {len(expected_indexes)} indexes exist and can be used")]


async def history(context: Context) -> Iterable[Verdict]:
    """Checks that the history has partitions for the next days, and no jobs outside of its daily partitions."""
    if not context.settings.runtime_ddl or await context.db.published_partitions():
        return [ok("not checked, because creating a partition could stop logical replication")]
    limit = context.limits.max_default_partition_rows
    facts = await context.db.history(days=PARTITION_DAYS, limit=limit + 1)
    quoted_schema = identifier(context.schema)
    verdicts = []
    stray_count = count(min(facts.default_partition_rows, limit), facts.default_partition_rows > limit)
    days = ", ".join(map(str, facts.missing_days))
    if facts.missing_days and not facts.default_partition_rows:
        verdicts.append(
            warning(
                f"the history has no partition for {days} (UTC), because no supervisor has created them",
                f"run a supervisor, or `select {quoted_schema}.make_partitions(3)`",
            )
        )
    elif facts.missing_days:
        verdicts.append(
            warning(
                f"the history has no partition for {days} (UTC), and {stray_count} jobs are in its "
                "default partition, which cannot be dropped day by day",
                f"move them: `begin; lock table {quoted_schema}.history_default in share row exclusive mode; "
                f"create temp table moved on commit drop as select * from {quoted_schema}.history_default; "
                f"delete from {quoted_schema}.history_default; select {quoted_schema}.make_partitions(3); "
                f"insert into {quoted_schema}.history select * from moved; commit`",
            )
        )
    elif facts.default_partition_rows:
        verdicts.append(
            note(
                f"{stray_count} finished jobs are in the history's default partition, because their day had no "
                "partition when they finished. They are deleted one by one when they are old enough"
            )
        )
    return verdicts or [ok("the history has partitions for the next days")]


_NEW_NAME_REMEDY = (
    "let the jobs finish, drop the queue's schema, and migrate under another name. Do not raise the sequence's "
    "maximum: the next ids belong to another database"
)


async def _check_database_name(context: Context) -> list[Verdict]:
    name = context.settings.database_name
    identity = await context.db.identity()
    if mismatch := identity.mismatch(name, context.schema):
        return [problem(*mismatch)]
    if (
        identity.last_id_before_naming
        and (first_id := await context.db.first_id())
        and first_id <= identity.last_id_before_naming
    ):
        return [note(EARLIER_IDS_MESSAGE.format(last=identity.last_id_before_naming), EARLIER_IDS_REMEDY)]
    if identity.name is not None or name in (None, id_ranges.DEFAULT):
        return []
    message = f"the job ids are not in the range for the name {name}, so another database may use the same ids"
    return [warning(message, f"`supervisor migrate --database {name}`")]


async def ids(context: Context) -> Iterable[Verdict]:
    """Checks that the ids are those of the database's name, and how many are left."""
    quoted_schema = identifier(context.schema)
    verdicts = await _check_database_name(context)
    for name, share, data_type, cycles in await context.db.sequence_usage():
        qualified_name = f"{quoted_schema}.{identifier(name)}"
        if share is not None and share > context.limits.ids:
            has_range = name == "job_id_seq" and (await context.db.identity()).name is not None
            verdicts.append(
                problem(
                    f"sequence {name} ({data_type}) has used {share:.0%} of its numbers: after the last one no job can "
                    "be enqueued",
                    _NEW_NAME_REMEDY if has_range else f"`alter sequence {qualified_name} as bigint no maxvalue`",
                )
            )
        elif cycles:
            verdicts.append(
                problem(
                    f"sequence {name} starts again from the beginning when it ends",
                    f"`alter sequence {qualified_name} no cycle`",
                )
            )
    return verdicts or [ok("enough ids are left")]
