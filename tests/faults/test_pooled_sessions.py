"""Behind a pooler in transaction mode, no command and no process leaves anything in a session that others get next."""

import asyncio
import os
import re
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress

import asyncpg
import psycopg
import pytest
from psycopg.conninfo import conninfo_to_dict

from supervisor import Results, cancel_jobs, enqueue, result_of, stream_of
from supervisor.core import adapters
from supervisor.core.adapters.operation import Listen, Statement
from supervisor.core.db.queries.demo import lab_database
from supervisor.core.db.schema import late_indexes
from supervisor.core.db.schema.migrate import migrate
from supervisor.core.runtime import direct_hosts
from supervisor.errors import DatabaseUnavailable, JobCancelled, SettingsInvalid
from tests.support.cli import Cli
from tests.support.logins import as_login
from tests.support.packages import psycopg2
from tests.support.pgbouncer import PgBouncer
from tests.support.pooled_sessions import LEFT, POOL, left_behind
from tests.support.service import ROOT
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

HANDLERS = "tests.faults.ending_handlers"
FOR_A_SESSION = re.compile(
    r"""set_config\([^\n]*, false\)|advisory_lock(_shared)?\("""
    r"""|(execute|run|Statement|send_query_params)\(\s*[fb]?"set """
    r"(?!local |transaction |constraints )"
)


@pytest.fixture
def pooled(db):
    with PgBouncer(db.server, pool=POOL) as pooler:
        yield pooler.conninfo(db.name)


def test_a_service_and_the_commands_leave_nothing(db, pooled, service, tmp_path):
    dead = enqueue(db.connect(), "end.work", {"act": "gives up"}).id
    waits = enqueue(db.connect(), "end.work", {"act": "waits"}).id
    db.execute("create table followed (id bigint, reason text, steps int, unfinished text[])")
    running = service(handlers=HANDLERS, processes=1, env={"SUPERVISOR_DATABASE_URL": pooled})
    db.wait_for("select count(*) from followed", 1, 60)
    running.wait_event("listener.deaf")  # until then, the listener's self-test needs its LISTEN
    as_worker = as_login(db, pooled, "worker")  # each role has its own sessions
    wait_until(lambda: "listen supervisor" not in left_behind(as_worker), 10, "the self-test has ended")
    assert left_behind(as_worker) == []
    assert running.stop() == 0
    assert left_behind(pooled) == []
    cli = Cli(tmp_path, SUPERVISOR_DATABASE_URL=pooled, SUPERVISOR_HANDLERS=HANDLERS)
    for words, said in (
        ("check", "all are compatible"),
        (f"jobs retry {dead} --rehearse 1", "Cancel"),
        ('try end.work {"act":"well"}', "done"),
        ("doctor", "pooler"),
        ("status", "default"),
        (f"jobs show {waits}", "never"),
        ("migrate", "supervisor"),
    ):
        ran = cli(*words.split())
        assert (said in ran.out + ran.err, left_behind(pooled)) == (True, []), ran


def test_waiting_for_results_leaves_nothing(db, pooled):
    job_id = enqueue(db.connect(), "never").id

    async def wait():
        async with Results(pooled) as results:
            waiting = asyncio.create_task(results.of(job_id))
            await asyncio.to_thread(db.wait_for, "select count(*) from supervisor.awaited", 1)
            waiting.cancel()

    asyncio.run(wait())
    assert left_behind(pooled) == []


def bury(pooled, stack):
    """Let the pool give out another session next: hold the one that was used last."""
    stack.enter_context(psycopg.connect(pooled, prepare_threshold=None)).execute("select")


@pytest.mark.parametrize("library", ["psycopg", "psycopg async", "psycopg2", "asyncpg", "address"])
@pytest.mark.parametrize("waits_for", ["result", "stream"])
def test_a_wait_in_a_busy_pool_leaves_no_listen(db, pooled, library, waits_for):
    job_id = enqueue(db.connect(), "never").id

    def in_thread(conn):
        with closing(conn):
            return result_of(conn, job_id, timeout=30) if waits_for == "result" else list(stream_of(conn, job_id))

    async def on_loop(source):
        return (
            await result_of(source, job_id) if waits_for == "result" else [e async for e in stream_of(source, job_id)]
        )

    async def wait():
        if library == "address":
            return await on_loop(pooled)
        if library == "asyncpg":
            words = conninfo_to_dict(pooled)
            conn = await asyncpg.connect(database=words.pop("dbname"), statement_cache_size=0, **words)
        else:
            conn = await psycopg.AsyncConnection.connect(pooled, prepare_threshold=None)
        try:
            return await on_loop(conn)
        finally:
            await conn.close()

    def waiting():
        with suppress(JobCancelled):
            if library == "psycopg":
                return in_thread(psycopg.connect(pooled, prepare_threshold=None))
            return in_thread(psycopg2().connect(pooled)) if library == "psycopg2" else asyncio.run(wait())

    with ThreadPoolExecutor(1) as other, ExitStack() as stack:
        ended = other.submit(waiting)
        db.wait_for("select (select count(*) from supervisor.awaited) > 0", True)
        bury(pooled, stack)
        cancel_jobs(db.connect(), job_id)
        ended.result(60)
    assert left_behind(pooled) == []


def test_an_application_knows_the_direct_hosts_without_reading_settings():
    asks = (
        "from supervisor.core.runtime.direct_hosts import is_listed;"
        "print(is_listed('db', 1), is_listed('proxy', 6432), is_listed('proxy', 1))"
    )
    env = {**os.environ, "SUPERVISOR_DIRECT_HOSTS": "DB, proxy:6432"}
    assert subprocess.check_output([sys.executable, "-c", asks], env=env, text=True) == "True True False\n"


@pytest.mark.parametrize("named", [True, False])
async def test_asyncpg_listens_behind_a_proxy_that_is_named_as_direct(db, monkeypatch, named):
    def listening():
        return (yield Listen("news")), len((yield Statement("select pg_listening_channels()")))

    with PgBouncer(db.server, mode="session") as proxy:
        monkeypatch.setattr(direct_hosts, "_named", {f"127.0.0.1:{proxy.port if named else 1}"})
        words = conninfo_to_dict(proxy.conninfo(db.name))
        conn = await asyncpg.connect(database=words.pop("dbname"), **words)
        try:
            assert await adapters.of(conn).run(listening()) == (named, int(named))
        finally:
            await conn.close()


def test_an_index_is_not_waited_for_without_a_limit(db, pooled):
    index = late_indexes.wanted()[0].name
    db.execute(f"drop index supervisor.{index}")
    with db.connect(autocommit=True) as old, ThreadPoolExecutor(1) as other:
        old.execute("begin isolation level repeatable read; select 1")
        try:
            with pytest.raises(DatabaseUnavailable, match=f"{index} is not built: .*lock timeout"):
                other.submit(migrate, pooled, lock_timeout_s=0.3).result(20)
        finally:
            old.execute("commit")
    migrate(pooled)
    assert (late_indexes.missing(db.connect(), db.schema), left_behind(pooled)) == ([], [])


def test_building_an_index_sets_no_limit_for_other_clients(db, pooled, monkeypatch):
    db.execute(f"drop index supervisor.{late_indexes.wanted()[0].name}")
    seen, valid = [], late_indexes._valid

    def looking(conn, schema, name):
        if conn.info.transaction_status == psycopg.pq.TransactionStatus.IDLE:
            seen.extend(conn.execute(LEFT))
        return valid(conn, schema, name)

    monkeypatch.setattr(late_indexes, "_valid", looking)
    migrate(pooled)
    monkeypatch.setattr(late_indexes, "_valid", valid)  # the connection below is direct, and may prepare statements
    assert (late_indexes.missing(db.connect(), db.schema), seen, left_behind(pooled)) == ([], [], [])


def test_the_demo_refuses_a_pooler(pooled):
    with pytest.raises(SettingsInvalid, match="goes through a pooler"), lab_database(pooled):
        pass
    assert left_behind(pooled) == []


@pytest.mark.completeness
def test_only_modules_that_look_for_a_pooler_change_a_session():
    files = [path for pattern in ("*.py", "*.sql") for path in (ROOT / "supervisor").rglob(pattern)]
    assert {path.name for path in files if FOR_A_SESSION.search(path.read_text())} == {
        "link.py", "late_indexes.py", "demo.py", "reindex.sql", "session_state.py", "057_reset_session.sql",
        "057_shared_session.sql",
        "service_connection.py",  # the encoding, which a pooler keeps for each client
    }  # fmt: skip
