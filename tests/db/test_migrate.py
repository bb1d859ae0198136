"""Migrations: from nothing, again, at once, under load, under any name, and never half."""

import re
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import psycopg
import pytest
from psycopg import sql

from supervisor import enqueue, supervisor_service
from supervisor.core.db import statements
from supervisor.core.db.schema import migrate as migrate_module
from supervisor.core.db.schema.migrate import InstalledSchema, MigrationReport, check_version, known_version, migrate
from supervisor.errors import DatabaseUnavailable, InvalidJob, SchemaMissing, SchemaTooNew
from supervisor.tools.cli.error_report import format_error_line
from tests.db.shared import shares_db
from tests.support.cli import (
    Cli,
    cli,  # noqa: F401
)
from tests.support.database import Database
from tests.support.queue import Conn, Holder, new_session_id, open_session, work
from tests.support.sizes import FULL, within
from tests.support.waiting import wait_until

KNOWN = known_version()


@pytest.fixture
def canary(blank_db: Database) -> Database:
    """An empty database with a table that nothing may touch."""
    blank_db.execute("create table canary (id int primary key)")
    blank_db.execute("insert into canary values (1)")
    return blank_db


def objects(db: Database, schema: str = "supervisor") -> list[Any]:
    """Everything in the schema, functions with their text."""
    return db.rows(
        "select c.relkind::text, c.relname::text, coalesce(c.reloptions::text, '') from pg_class c"
        " where c.relnamespace = %(s)s::regnamespace union all"
        " select 'f', p.oid::regprocedure::text, md5(prosrc) from pg_proc p where p.pronamespace = %(s)s::regnamespace"
        " order by 1, 2",
        {"s": sql.Identifier(schema).as_string(None)},
    )


def round_trip(conn: Conn, schema: str) -> int:
    """Enqueue, claim and acknowledge one job; its id."""
    named = sql.Identifier(schema)
    row = conn.execute(sql.SQL("select id from {}.enqueue('k', unique_key => 'u')").format(named)).fetchone()
    assert row is not None
    session = new_session_id()
    open_session(conn, session, schema=schema)
    claim = work(conn, session, 5, schema=schema)
    assert claim.ids == [row[0]]
    assert work(conn, session, 0, acks=claim.jobs, schema=schema).acked == 1
    return int(row[0])


# -- from nothing, and again --------------------------------------------------------------------


@pytest.mark.pg("15", "16", "18", differs=True)
def test_migrate_installs_the_schema_and_is_idempotent(canary: Database) -> None:
    first = migrate(canary.conninfo)
    assert (first.before, first.after, first.functions_installed) == (0, KNOWN, True)
    assert len(first.applied) == KNOWN
    made = objects(canary)
    second = migrate(canary.conninfo)
    assert (second.before, second.after, second.applied, second.functions_installed) == (KNOWN, KNOWN, (), False)
    assert objects(canary) == made
    round_trip(canary.connect(), "supervisor")
    assert canary.value("select count(*)::int from canary") == 1


@pytest.mark.slow
@pytest.mark.pg("15", "16", "18", differs=True)
def test_eight_concurrent_migrations_make_one_schema(canary: Database) -> None:
    start = threading.Barrier(8)

    def one(_: int) -> bool:
        start.wait()
        return migrate(canary.conninfo).before == 0

    with ThreadPoolExecutor(8) as pool:
        assert sorted(pool.map(one, range(8))) == [False] * 7 + [True]
    round_trip(canary.connect(), "supervisor")


@pytest.mark.slow
def test_waiting_for_another_migration_is_not_cut_short_by_the_timeout_of_a_role(canary: Database) -> None:
    canary.execute(f"alter role current_user in database {canary.name} set statement_timeout = '200ms'")
    other = canary.connect(autocommit=False)
    other.execute(b"set local statement_timeout = 0")
    other.execute(migrate_module._LOCK.encode(), ("supervisor",))
    with ThreadPoolExecutor(1) as pool:
        waiting = pool.submit(migrate, canary.conninfo)
        held = (
            "select coalesce(bool_or(now() - query_start > interval '500 ms'), false) from pg_stat_activity"
            " where application_name = 'pg-supervisor migrate' and wait_event = 'advisory'"
        )
        canary.wait_for(held, True)
        other.rollback()
        assert waiting.result(60).after == KNOWN


# -- names --------------------------------------------------------------------------------------

ODD = ["select", "user", "table", "job", "enqueue", "excluded", "j", "id", "_", "a" * 48, "x1", "now", "kind", "pg"]
REFUSED = [
    "", "a'b", 'a"b', "a;b", "a--b", "$$", "a\\b", "a.b", "a\nb", "a%b", "{schema}", "Upper", "äccent", "a" * 49,
    "a" * 200, "a\0b", "1a", " a", "a ", "pg_catalog", "pg_supervisor", "information_schema",
]  # fmt: skip


@pytest.mark.slow
@pytest.mark.parametrize("schema", ODD)
def test_any_plain_name_works_reserved_words_too(canary: Database, schema: str) -> None:
    migrate(canary.conninfo, schema)
    assert migrate(canary.conninfo, schema).applied == ()
    conn = canary.connect()
    canary.execute(sql.SQL("insert into {}.waiting values (1)").format(sql.Identifier(schema)).as_string(None))
    conn.execute(sql.SQL("listen {}").format(sql.Identifier(schema)))
    job = round_trip(conn, schema)
    assert len(list(conn.notifies(timeout=5, stop_after=1))) == 1
    named = sql.Identifier(schema).as_string(None)
    assert canary.rows(f"select id, status from {named}.jobs") == [(job, "done")]
    for call in (
        "discover()", "prune_piece('sessions', '{}', 10)", "make_partitions(4)", "drop_partitions('1 day')",
        "reap(now(), '{}', '{}')", "cancel_job('{1}')", "retry_job('{1}')",
        """enqueue_many('[{"kind": "k"}, {"kind": "k", "unique_key": "v"}]')""",
        "sweep_lanes('{default}', '{0}', '{1970-01-01}', '{0}', '{infinity}', '{0}', '{2001-01-01}', 1, 1, 10)",
    ):  # fmt: skip
        canary.rows(f"select {named}.{call}")
    assert canary.value("select count(*)::int from canary") == 1


@pytest.mark.slow
@pytest.mark.parametrize("schema", REFUSED)
def test_an_unsafe_schema_name_is_refused_before_anything_is_sent(canary: Database, schema: str) -> None:
    """With a text, not with an error of the server."""
    before = canary.rows("select nspname from pg_namespace order by 1")
    with pytest.raises(InvalidJob, match="SUPERVISOR_SCHEMA"):
        migrate(canary.conninfo, schema)
    assert canary.rows("select nspname from pg_namespace order by 1") == before
    assert canary.value("select count(*)::int from canary") == 1


@pytest.mark.slow
@pytest.mark.parametrize(
    "name",
    ["'", '"', ";", "--", "$$", "\\", ".", "\n", "%", "{schema}", "select", "Ü", "a" * 128, "{", "}", "\t", "NULL"],
)
@shares_db
def test_any_name_of_queue_and_kind_goes_through_every_statement(db: Database, name: str) -> None:
    """Names are values, in arrays, notifications and registries alike."""
    from supervisor.core.model.claims import Lane

    lane = Lane(name, 0)
    conn = db.connect()
    db.execute("insert into supervisor.waiting values (1)")
    db.execute("create table if not exists canary (id int); insert into canary values (1)")
    row = conn.execute("select id from supervisor.enqueue(%s, queue => %s, unique_key => %s)", [name, name, name])
    [(job,)] = row.fetchall()
    conn.execute(statements.statement("discover", "supervisor"))
    assert db.rows("select queue from supervisor.lane") == [(name,)]
    holder = Holder(db)
    [held] = holder.claim(1, lanes=[lane]).jobs
    assert (held.id, held.kind, held.queue) == (job, name, name)
    holder.settle(held, "failed", error=name, reason=name, delay_s=0)
    [held] = holder.claim(1, lanes=[lane]).jobs
    holder.settle(held, "dead", error=name, reason=name)
    assert db.rows("select kind, queue, last_error, reason from supervisor.dead_letter") == [(name,) * 4]
    assert db.value("select count(*)::int from canary") == 1


# -- versions -----------------------------------------------------------------------------------


def test_after_a_rollback_every_way_of_migrating_at_the_start_goes_on(db: Database, cli: Cli) -> None:  # noqa: F811
    db.execute("insert into supervisor.migration (version, name) values (9999, 'from the future')")
    assert "newer than this release" in cli("migrate").out
    assert cli("run", "--migrate", "--handlers", "tests.support.handlers", "--until-idle", "1s").code == 0
    with supervisor_service(migrate=True, database_url=db.conninfo, application_service=False) as service:
        assert service.database_url


@pytest.mark.slow
def test_a_newer_schema_is_left_alone(db: Database) -> None:
    db.execute("insert into supervisor.migration (version, name) values (9999, 'from the future')")
    db.execute("drop function supervisor.reap")
    before = objects(db)
    with pytest.raises(SchemaTooNew) as error:
        migrate(db.conninfo)
    assert (error.value.found, error.value.known) == (9999, KNOWN)
    assert objects(db) == before


@pytest.mark.slow
def test_a_release_works_only_with_a_schema_that_it_knows(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(migrate_module, "VERSION", "0.10.0")
    check_version(InstalledSchema(KNOWN), "s")
    for missing in (None, KNOWN - 1):
        with pytest.raises(SchemaMissing):
            check_version(InstalledSchema(missing), "s")
    with pytest.raises(SchemaTooNew):
        check_version(InstalledSchema(KNOWN + 1, "other", "0.9"), "s")
    for served in (None, "0.10.0", "0.11.0", "1.0", "0+source", "nonsense"):
        check_version(InstalledSchema(KNOWN, "other", served), "s")
    for older in ("0.9.0", "0.10.0rc1", "0.10.0.dev3"):
        with pytest.raises(SchemaMissing, match="supervisor migrate"):
            check_version(InstalledSchema(KNOWN, "other", older), "s")


@pytest.mark.slow
def test_an_older_release_does_not_take_back_the_functions_of_a_newer_one(
    canary: Database, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Two releases may share a schema version: which of them migrates last must not matter."""

    def by(release: str, number: int) -> MigrationReport:
        with monkeypatch.context() as patched:
            patched.setattr(migrate_module, "VERSION", release)
            text = f"create or replace function {{schema}}.extra() returns int language sql as 'select {number}'"
            _scripts(patched, "schema/functions", [("999_extra", text)])
            return migrate(canary.conninfo)

    assert by("0.9.0", 9).functions_installed
    assert by("0.10.0", 10).functions_installed
    for release in ("0.9.0", "0.10.0rc2", "0.9.0"):
        report = by(release, 9)
        assert (report.functions_installed, report.functions_of) == (False, "0.10.0")
        assert canary.value("select supervisor.extra()") == 10
    assert by("0.10.0", 10) == MigrationReport("supervisor", KNOWN, KNOWN, (), False)
    assert by("0.10.1", 11).functions_installed
    assert canary.value("select supervisor.extra()") == 11
    assert by("0+source", 12).functions_installed, "a source tree is whatever it is"
    assert by("0.10.0", 10).functions_installed


def _scripts(monkeypatch: pytest.MonkeyPatch, folder: str, extra: list[tuple[str, str]]) -> None:
    real = statements.scripts
    monkeypatch.setattr(statements, "scripts", lambda name: real(name) + (extra if name == folder else []))


def test_functions_are_replaced_when_their_text_changed(db: Database, monkeypatch: pytest.MonkeyPatch) -> None:
    with monkeypatch.context() as patched:
        text = "create or replace function {schema}.extra() returns int language sql as 'select 1'"
        _scripts(patched, "schema/functions", [("999_extra", text)])
        report = migrate(db.conninfo)
        assert (report.applied, report.functions_installed) == ((), True)
        assert db.value("select supervisor.extra()") == 1
        assert not migrate(db.conninfo).functions_installed
    assert migrate(db.conninfo).functions_installed


@pytest.mark.slow
def test_functions_are_replaced_while_a_dump_reads_the_queue(db: Database, monkeypatch: pytest.MonkeyPatch) -> None:
    """A release without a migration must not wait for a reader that takes hours."""
    dump = db.connect(autocommit=False)
    dump.execute("lock table supervisor.jobs in access share mode")
    text = "create or replace function {schema}.extra() returns int language sql as 'select 1'"
    _scripts(monkeypatch, "schema/functions", [("999_extra", text)])
    assert migrate(db.conninfo, lock_timeout_s=0.3).functions_installed
    dump.rollback()


@pytest.mark.slow
@pytest.mark.parametrize("folder", ["schema/migrations", "schema/functions"])
@pytest.mark.parametrize("existing", [False, True])
def test_a_failure_leaves_nothing_behind(
    canary: Database, monkeypatch: pytest.MonkeyPatch, folder: str, existing: bool
) -> None:
    if existing:
        migrate(canary.conninfo)
        before = objects(canary)
    text = "create table {schema}.half (id int); alter table {schema}.half add constraint broken check (nonsense > 1)"
    with monkeypatch.context() as patched:
        _scripts(patched, folder, [("9998_half", text)])
        with pytest.raises(psycopg.errors.UndefinedColumn):
            migrate(canary.conninfo)
    if existing:
        assert objects(canary) == before
    else:
        assert canary.rows("select from pg_namespace where nspname = 'supervisor'") == []
    assert migrate(canary.conninfo).after == KNOWN
    round_trip(canary.connect(), "supervisor")


@pytest.mark.slow
def test_a_migration_that_cannot_have_its_lock_gives_up_whole_and_in_time(
    db: Database, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Every claim would queue behind it."""
    before = objects(db)
    _scripts(monkeypatch, "schema/migrations", [("9998_more", "alter table {schema}.job add column more int")])
    dump = db.connect(autocommit=False)
    dump.execute("lock table supervisor.job in access share mode")
    with pytest.raises(DatabaseUnavailable, match=f"pid {dump.info.backend_pid} .*Nothing was changed") as error:
        migrate(db.conninfo, lock_timeout_s=0.3)
    assert format_error_line(error.value).endswith("and migrate again"), "the server is up, and its address is right"
    assert objects(db) == before
    dump.rollback()
    assert migrate(db.conninfo, lock_timeout_s=10).applied == ("9998_more",)


@pytest.mark.slow
def test_jobs_are_added_while_a_migration_waits_for_a_long_reader(
    db: Database, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Enqueues must not queue behind the migration's lock. Here each would fail if it had to wait."""
    _scripts(monkeypatch, "schema/migrations", [("9998_more", "alter table {schema}.job add column more int")])
    reader = db.connect(autocommit=False)
    reader.execute("select count(*) from supervisor.job")
    with ThreadPoolExecutor(1) as pool:
        said: list[str] = []
        migrating = pool.submit(migrate, db.conninfo, lock_timeout_s=60, say=said.append)
        conn = db.connect()
        conn.execute("set lock_timeout = '1ms'")
        wait_until(
            lambda: enqueue(conn, "t.noop") and (said or migrating.done()), 50, "the migration says why it waits"
        )
        enqueue(conn, "t.noop")
        assert not migrating.done()
        [line] = said
        assert f"pid {reader.info.backend_pid} (test)" in line
        reader.rollback()
        assert migrating.result(60).applied == ("9998_more",)
    enqueue(conn, "t.noop")


@pytest.mark.slow
def test_an_attempt_to_get_the_locks_holds_up_an_enqueue_for_one_and_a_half_seconds_at_most(
    db: Database, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The second reader begins too late for the migration to see it before it asks for the locks."""
    _scripts(monkeypatch, "schema/migrations", [("9998_more", "alter table {schema}.job add column more int")])
    conn, said, waits_s = db.connect(), [], []
    with ThreadPoolExecutor(1) as pool, db.connect(autocommit=False) as first, db.connect(autocommit=False) as second:
        first.execute("select from supervisor.job")
        migrating = pool.submit(migrate, db.conninfo, lock_timeout_s=60, say=said.append)
        wait_until(lambda: said, what="the migration waits for the first reader")
        second.execute("select from supervisor.job")
        first.rollback()
        while f"pid {second.info.backend_pid} " not in said[-1] and not migrating.done():
            began = time.monotonic()
            enqueue(conn, "t.noop")
            waits_s.append(time.monotonic() - began)
            time.sleep(0.02)
    assert migrating.result().applied == ("9998_more",)
    assert max(waits_s) < within(1.5 + 0.1, busy_s=20)


# -- beside a running service -------------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.pg("15", "16", "18", differs=True)
def test_claims_go_on_without_an_error_while_the_schema_is_migrated(
    db: Database, monkeypatch: pytest.MonkeyPatch
) -> None:
    """With functions replaced and a column added under them, several times. Both workers claim in between."""
    db.execute("insert into supervisor.job (kind) select 'k' from generate_series(1, 20000)")
    stop = threading.Event()
    claims = [0, 0]

    def both_claim() -> None:
        """Wait for enough claims that the statements are prepared and their plans are cached."""
        enough = [count + 12 for count in claims]
        wait_until(lambda: all(workers[n].done() or claims[n] >= enough[n] for n in range(2)), 60, "both claim")

    def worker(index: int) -> int:
        holder = Holder(db)
        count = 0
        held: list[Any] = []
        while not stop.is_set():
            claim = holder.claim(5, acks=held[1:])
            holder.settle(held[:1], "released")
            held = claim.jobs
            count += len(held)
            claims[index] += 1
        return count

    with ThreadPoolExecutor(2) as pool:
        workers = [pool.submit(worker, index) for index in range(2)]
        try:
            both_claim()
            for number in range(10 if FULL else 3):
                with monkeypatch.context() as patched:
                    column = f"alter table {{schema}}.job add column more{number} int"
                    extra = [
                        (f"{100 + before:04}_more", column if before == number else "select 1")
                        for before in range(number + 1)
                    ]
                    text = (
                        f"create or replace function {{schema}}.extra() returns int language sql as 'select {number}'"
                    )
                    _scripts(patched, "schema/migrations", extra)
                    _scripts(patched, "schema/functions", [("999_extra", text)])
                    report = migrate(db.conninfo)
                    assert report.applied == (f"{100 + number:04}_more",)
                    assert report.functions_installed
                both_claim()
        finally:
            stop.set()
        done = sum(one.result(30) for one in workers)
    assert done > 100
    assert db.value("select coalesce(sum(crashes), 0)::int from supervisor.job") == 0


# -- rights -------------------------------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.pg("15", "16", "18", differs=True)
def test_an_owner_without_the_right_to_create_schemas_can_migrate_one_made_for_it(canary: Database) -> None:
    canary.server.execute("drop role if exists plain_owner")
    canary.server.execute("create role plain_owner login password 'p'")
    try:
        canary.server.execute('create schema "supervisor" authorization plain_owner', canary.name)
        conninfo = psycopg.conninfo.make_conninfo(
            canary.server.superuser_conninfo(canary.name), options="-c role=plain_owner"
        )
        assert migrate(conninfo).after == KNOWN
        assert migrate(conninfo).applied == ()
        owners = canary.rows(
            "select distinct relowner::regrole::text from pg_class where relnamespace = 'supervisor'::regnamespace"
        )
        assert owners == [("plain_owner",)]
        with psycopg.connect(conninfo, autocommit=True) as conn:
            round_trip(conn, "supervisor")
    finally:
        canary.server.execute("drop schema if exists supervisor cascade", canary.name)
        canary.server.execute("drop role plain_owner")


@pytest.mark.completeness
def test_the_texts_hold_no_placeholder_that_is_not_known() -> None:
    for folder in ("schema/migrations", "schema/functions", "queries"):
        for name, text in statements.scripts(folder):
            left = re.findall(r"\{(?:[a-z]+\.)?[a-z_]+\}", statements.render(text, "s"))
            assert not left, f"{folder}/{name}: {left}"
