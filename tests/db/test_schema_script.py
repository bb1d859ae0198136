"""The schema as SQL gives the database that `supervisor migrate` makes, whatever applies it."""

import asyncio
import io
import os
import re
import subprocess
import sys
from collections.abc import Callable, Iterator
from types import SimpleNamespace

import pytest
import sqlalchemy
from alembic.autogenerate import compare_metadata
from alembic.migration import MigrationContext
from alembic.operations import Operations
from sqlalchemy.ext.asyncio import create_async_engine

from manual.pages import DOCS
from supervisor.core.db import statements
from supervisor.core.db.embedded.installation import find_programs, server_account
from supervisor.core.db.schema import late_indexes
from supervisor.core.db.schema.migrate import COLUMN, TABLE, known_version, migrate, version_of
from supervisor.core.db.schema.script import script
from supervisor.core.runtime.version import VERSION, older, older_in_sql
from tests.support.database import EFFECTS, Database
from tests.support.libraries import url
from tests.support.pages import examples
from tests.support.roles import Roles
from tests.support.servers import Server
from tests.support.warm import run

PROGRAMS = find_programs(18, server_account())


def dump(db: Database) -> str:
    """Everything in the schema, with its rights, and what is noted of the migrations."""
    # pg_dump refuses a server that is newer than itself.
    program = db.server.program("pg_dump") if int(db.server.version) > 18 else PROGRAMS / "pg_dump"
    words = [program, "--schema-only", "--schema=supervisor", db.conninfo]
    text = subprocess.run(words, capture_output=True, text=True, check=True).stdout
    noted = db.rows("select version, name, functions, functions_by, roles from supervisor.migration order by version")
    return re.sub(r"\\(un)?restrict \w+", "", text) + repr(noted)


def by_psql(db: Database, text: str) -> None:
    words = [PROGRAMS / "psql", "-Xq", "-v", "ON_ERROR_STOP=1", db.conninfo]
    done = subprocess.run(words, input=text, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr


def by_alembic(db: Database, text: str) -> None:
    with sqlalchemy.create_engine(url(db, "psycopg")).begin() as conn:
        Operations(MigrationContext.configure(conn)).execute(text)


def by_asyncpg(db: Database, text: str) -> None:
    """As Alembic does with an async engine: this driver prepares each statement."""

    async def execute() -> None:
        engine = create_async_engine(url(db, "asyncpg"))
        async with engine.begin() as conn:
            await conn.run_sync(lambda sync: Operations(MigrationContext.configure(sync)).execute(text))
        await engine.dispose()

    asyncio.run(execute())


def by_alembic_offline(db: Database, text: str) -> None:
    """As `alembic upgrade --sql | psql` does."""
    found = io.StringIO()
    options = {"as_sql": True, "output_buffer": found}
    context = MigrationContext.configure(dialect_name="postgresql", dialect_opts={"paramstyle": "named"}, opts=options)
    Operations(context).execute(text)
    by_psql(db, found.getvalue())


@pytest.fixture
def db(blank_db: Database) -> Database:
    """A new schema, because an upgraded one also records the release that ran its earlier migrations."""
    migrate(blank_db.conninfo)
    blank_db.execute(EFFECTS)
    return blank_db


@pytest.fixture
def fresh(server: Server) -> Iterator[Callable[[], Database]]:
    made: list[Database] = []

    def make() -> Database:
        made.append(Database.create(server, migrated=False))
        return made[-1]

    yield make
    for one in made:
        one.drop()


@pytest.mark.slow
@pytest.mark.parametrize("apply", [by_psql, by_alembic, by_asyncpg, by_alembic_offline])
def test_any_tool_makes_the_schema_that_migrate_makes(
    db: Database, fresh: Callable[[], Database], apply: Callable[[Database, str], None]
) -> None:
    made = fresh()
    apply(made, script("supervisor"))
    assert dump(made) == dump(db)
    report = migrate(made.conninfo)
    assert (report.applied, report.functions_installed) == ((), False), "nothing is left to do"


@pytest.mark.slow
def test_an_upgrade_continues_where_the_schema_is_and_grants_what_is_new(
    roles: Roles, db: Database, fresh: Callable[[], Database]
) -> None:
    made, since = fresh(), known_version() - 3
    made.execute("create schema supervisor")
    for text in (TABLE, COLUMN, "alter table {schema}.migration add column roles text"):
        made.execute(statements.render(text, "supervisor"))
    for name, text in statements.scripts("schema/migrations")[:since]:
        made.execute(statements.render(late_indexes.in_transaction(text), "supervisor"))
        row = [version_of(name), name, roles.prefix]
        made.execute("insert into supervisor.migration (version, name, roles) values (%s, %s, %s)", row)
    made.execute("revoke all on all functions in schema supervisor from public")  # as `migrate --roles` has done

    with pytest.raises(AssertionError, match=f"has version {since}, and this text upgrades version 0"):
        by_psql(made, script("supervisor"))
    by_psql(made, script("supervisor", since))

    db.execute("update supervisor.migration set roles = null where version > %s", [since])
    assert dump(made) == dump(db)


@pytest.mark.slow
@pytest.mark.parametrize("form", [
    "starts_of(p_key text) returns table (at timestamptz) language sql as 'select now()'",
    "starts_of(p_key text) returns integer language sql as 'select 1'",
    "starts_of(other text) returns integer language sql as 'select 1'",
])  # fmt: skip
@pytest.mark.parametrize("as_script", [False, True])
def test_a_function_of_another_build_is_made_again_with_its_rights(db: Database, form: str, as_script: bool) -> None:
    by_hand = (
        "revoke all on function supervisor.starts_of from public;"
        "grant execute on function supervisor.starts_of to pg_monitor with grant option"
    )
    others = "select oid from pg_proc where pronamespace = 'supervisor'::regnamespace and proname <> 'starts_of'"
    db.execute(by_hand)
    before, untouched = dump(db), set(db.rows(others))
    db.execute(f"drop function supervisor.starts_of; create function supervisor.{form}; {by_hand}")
    db.execute("update supervisor.migration set functions = 'other' where functions is not null")

    if as_script:
        by_alembic(db, script("supervisor", known_version()))
    else:
        migrate(db.conninfo)

    assert dump(db) == before
    assert set(db.rows(others)) == untouched


@pytest.mark.slow
@pytest.mark.parametrize("by", ["999.0", f"{VERSION}rc1", "0.1.0", "0+source"])
def test_the_script_leaves_the_functions_of_a_newer_release_as_migrate_does(db: Database, by: str) -> None:
    db.execute("update supervisor.migration set functions = 'other', functions_by = %s", [by])
    before = dump(db)
    by_alembic(db, script("supervisor", known_version()))
    assert (dump(db) == before) is (by == "999.0")
    if by == "999.0":
        with pytest.raises(AssertionError, match=r"of release 999\.0, which is newer"):
            by_psql(db, script("supervisor", known_version(), "unmade"))


def test_sqlalchemy_finds_no_parameter_in_the_script() -> None:
    """An array slice such as `[:name]` would be one, so write `[1:name]`."""
    assert sqlalchemy.text(script("supervisor", 0)).compile().params == {}


@pytest.mark.slow
def test_sql_compares_versions_as_python_does(db: Database) -> None:
    versions = ["0.2", "0.2.0", "0.2.1.dev3", "0.2.1a1", "0.2.1rc", "0.2.1rc2", "0.2.1+local", "0.10.0", "0+source"]
    for one in versions:
        found = db.rows(f"select {older_in_sql(one, 'other')} from unnest(%s::text[]) as other", [versions])
        assert found == [(older(one, other),) for other in versions], one


@pytest.mark.slow
def test_the_script_creates_the_roles_on_request(fresh: Callable[[], Database]) -> None:
    made = fresh()
    roles = Roles(made)
    with roles.creating():
        by_psql(made, script("supervisor", role_prefix=roles.prefix))
    try:
        assert roles.connect("producer").execute("select id from supervisor.enqueue('t.noop', '{}')").fetchone()
    finally:
        roles.drop()


@pytest.mark.slow
def test_the_command_prints_the_script_without_a_database() -> None:
    words = [sys.executable, "-m", "supervisor", "migrate", "--sql", "--schema=jobs"]
    env = {**os.environ, "SUPERVISOR_DATABASE_URL": "host=/nowhere"}
    printed = run([*words, "--from=3", "--roles"], env=env, text=True, check=True).stdout
    assert printed == script("jobs", 3, "jobs")

    for wrong, reason in {
        ("--from=1000",): "--from must be 0 to",
        ("--json",): "--json cannot be used with --sql",
        ("--roles", "--print"): "--print cannot be used with --sql",
    }.items():
        done = run([*words, *wrong], env=env, text=True)
        assert (done.returncode, done.stdout) == (2, "")
        assert reason in done.stderr


def test_the_part_that_the_manual_says_to_review_has_the_changes_of_the_tables() -> None:
    page = (DOCS / "upgrades.md").read_text()
    [(first, last)] = re.findall(r"(?s)a comment such as `(.*?)`.*?Everything from `(.*?)` on", page)
    text = script("supervisor")
    reviewed = text[text.index(first) : text.index(last)]
    assert all(f"-- {name}\n" in reviewed for name, _ in statements.scripts("schema/migrations"))
    assert len(reviewed) < len(text) / 5


@pytest.mark.slow
def test_the_filter_of_the_manual_keeps_autogenerate_from_dropping_the_queue(db: Database) -> None:
    [example] = examples("upgrades.md", __file__)
    dropped = []

    def configure(connection: sqlalchemy.Connection, target_metadata: sqlalchemy.MetaData, **options: object) -> None:
        changes = compare_metadata(MigrationContext.configure(connection, opts=options), target_metadata)
        dropped.extend(change[1].fullname for change in changes if change[0] == "remove_table")

    with sqlalchemy.create_engine(url(db, "psycopg"), poolclass=sqlalchemy.NullPool).connect() as conn:
        context = SimpleNamespace(configure=configure)
        exec(example.code, {"context": context, "connection": conn, "target_metadata": sqlalchemy.MetaData()})
    assert dropped == ["effects"]
