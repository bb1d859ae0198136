"""Results in the database are fenced by the run's token, and expire. Only waiters cause notifications."""

import asyncio
import threading
from collections.abc import Callable
from datetime import timedelta
from typing import Annotated, Any, Literal

import asyncpg
import psycopg
import pytest
from psycopg.conninfo import conninfo_to_dict

from supervisor import Job, Results, cancel_jobs, handler, result_of, retry_jobs, stream_of, testing
from supervisor.core.db.arrays import numbers, texts
from supervisor.core.db.statements import statement
from supervisor.core.model.outcome import DISCARDED
from supervisor.core.model.return_values import promises_value
from supervisor.errors import CannotWait, InvalidJob, JobCancelled, JobUnknown, ResultMismatch, ResultNotStored
from tests.db.shared import own_db, shares_db
from tests.support.blocks import EMPTY_WRITE
from tests.support.database import Database
from tests.support.queue import Held, Holder, enqueue, expire, pruning, reap, stored, sweep
from tests.support.roles import Roles
from tests.support.waiting import wait_until, wait_until_async

pytestmark = shares_db


def finish(holder: Holder, *jobs: Held, value: str = '{"a": 1}', for_s: float = 3600.0, keep: int = 1) -> list[int]:
    """Send finish_with_results() as a worker does; the ids that counted."""
    rows = holder.conn.execute(
        statement("finish_with_results", "supervisor"),
        {
            "session": holder.session,
            "ids": numbers([one.id for one in jobs]),
            "claims": numbers([one.token for one in jobs]),
            "took": numbers([0.5 for _ in jobs]),
            "keep": keep,
            "results": texts(value for _ in jobs),
            "for_s": numbers([for_s for _ in jobs]),
        },
    )
    return sorted(row[0] for row in rows.fetchall())


def say(holder: Holder, job: Held, share: float, note: str | None = None) -> int:
    row = holder.conn.execute(
        statement("say_progress", "supervisor"),
        {
            "session": holder.session, "ids": numbers([job.id]), "claims": numbers([job.token]),
            "shares": numbers([share]), "notes": texts([note]),
        },
    ).fetchone()  # fmt: skip
    return int(row[0]) if row else -1


# -- under the fence ---------------------------------------------------------------------------------


@pytest.mark.pg("15", "16", "18")
def test_a_result_is_kept_with_the_end_of_its_run(db: Database) -> None:
    one = Holder(db)
    enqueue(one.conn, 3)
    jobs = one.claim(3).jobs
    assert finish(one, *jobs) == [1, 2, 3]
    assert db.statuses() == {"done": 3}
    assert db.rows("select job_id, value::text from supervisor.result order by 1") == [
        (number, '{"a": 1}') for number in (1, 2, 3)
    ]
    row = stored(db, 1)
    assert row["attempts"] == 1
    assert db.value("select result_until - finished_at = interval '1 hour' from supervisor.jobs where id = 1")
    assert finish(one, *jobs) == [], "once"


def test_a_result_of_a_run_that_lost_its_lease_is_not_kept(db: Database) -> None:
    """Reaped, claimed by another, cancelled and buried: whatever became of it, the late result changes nothing."""
    lost, other = Holder(db), Holder(db)
    enqueue(lost.conn, 2)
    first, second = lost.claim(2).jobs
    expire(db, lost.session)
    reap(other.conn)
    with pytest.raises(psycopg.Error) as closed:
        finish(lost, first)
    assert closed.value.sqlstate == "QS001"
    sweep(other.conn, base_s=0.0)
    again = wait_until(lambda: other.claim(2).jobs, what="claimed again")
    assert first.id in [one.id for one in again]
    # The session is alive, but the token is stale.
    third = Holder(db)
    assert finish(third, first, second) == []
    db.execute("update supervisor.job set lease = %s, claims = 1 where id = %s", [third.session, first.id])
    stale = first._replace(token=0)
    assert finish(third, stale) == []
    assert db.rows("select * from supervisor.result") == []
    assert say(lost, first, 0.5) == 0
    assert finish(third, first) == [first.id]
    assert db.value("select count(*)::int from supervisor.result") == 1


def test_in_a_transaction_that_is_rolled_back_nothing_is_kept(db: Database) -> None:
    one = Holder(db)
    enqueue(one.conn)
    [job] = one.claim().jobs
    with pytest.raises(ZeroDivisionError), one.conn.transaction():
        assert finish(one, job) == [job.id]
        _ = 1 / 0
    assert db.statuses() == {"running": 1}
    assert db.rows("select * from supervisor.result") == []


def test_expired_results_and_waiters_are_pruned(db: Database) -> None:
    one = Holder(db)
    enqueue(one.conn, 3)
    brief, long, other = one.claim(3).jobs
    finish(one, brief, for_s=0.0)
    finish(one, long)
    db.rows("select * from supervisor.await_results('w', %s, 60)", [[other.id]])
    db.rows("select * from supervisor.await_results('gone', %s, 0)", [[other.id]])
    db.rows(pruning(done_days=7, dead_days=30, limit=1000))
    assert db.rows("select job_id from supervisor.result") == [(long.id,)]
    assert db.rows("select waiter from supervisor.awaited") == [("w",)]


@own_db
def test_progress_writes_are_fenced_hot_updates(db: Database) -> None:
    one, other = Holder(db), Holder(db)
    enqueue(one.conn)
    [job] = one.claim().jobs
    assert say(one, job, 0.25, "a quarter") == 1
    assert say(other, job, 0.5) == 0
    assert say(one, job._replace(token=job.token + 1), 0.5) == 0
    row = stored(db, job.id)
    assert (row["progress"], row["progress_note"]) == (0.25, "a quarter")
    # Another transaction is ending the job. A report of progress does not wait for it.
    with db.connect(autocommit=False) as busy:
        busy.execute("select from supervisor.job for update")
        assert say(one, job, 0.75) == 0
    one.conn.execute("select pg_stat_force_next_flush()")
    db.wait_for("select pg_stat_force_next_flush() is not null and n_tup_hot_upd = n_tup_upd and n_tup_upd > 1"
                " from pg_stat_user_tables where relname = 'job'", True)  # fmt: skip


# -- notifications -----------------------------------------------------------------------------------


def heard(conn: psycopg.Connection[Any], wait_s: float = 5.0) -> list[tuple[str, str]]:
    return [(notice.channel, notice.payload) for notice in conn.notifies(timeout=wait_s, stop_after=1)]


def acked(one: Holder, job: Held) -> None:
    one.ack(job)


def with_result(one: Holder, job: Held) -> None:
    finish(one, job)


def settled_done(one: Holder, job: Held) -> None:
    one.settle(job, "done")


def dead(one: Holder, job: Held) -> None:
    one.settle(job, "dead", error="x", reason="cancel")


def cancelled(one: Holder, job: Held) -> None:
    one.settle(job, "released")
    one.conn.execute("select supervisor.cancel_job(array[%s::bigint])", [job.id])


@pytest.mark.parametrize("end", [acked, with_result, settled_done, dead, cancelled])
def test_every_outcome_notifies_only_its_waiters(db: Database, end: Callable[[Holder, Held], None]) -> None:
    one = Holder(db)
    enqueue(one.conn, 2)
    job, other = one.claim(2).jobs
    waits, idle = db.connect(), db.connect()
    waits.execute('listen "w1"')
    idle.execute('listen "w2"')
    assert waits.execute("select status, busy from supervisor.await_results('w1', %s, 60)", [[job.id]]).fetchall() == [
        ("running", False)
    ]
    idle.execute("select from supervisor.await_results('w2', %s, 60)", [[other.id]])
    end(one, job)
    assert heard(waits) == [("w1", str(job.id))]
    assert heard(idle, 0.2) == []
    rows = waits.execute("select status from supervisor.await_results('w1', %s, 60)", [[job.id]]).fetchall()
    assert rows[0][0] in ("done", "dead", "cancelled")
    assert db.rows("select waiter from supervisor.awaited") == [("w2",)]


def test_no_notification_is_sent_without_a_waiter(db: Database) -> None:
    """Ends of runs send nothing: writers of the notification queue meet at one lock of the whole server."""
    one = Holder(db)
    enqueue(one.conn, 20)
    db.rows("select * from supervisor.await_results('gone', '{1}', 0)")  # its time is over
    listening = db.connect()
    listening.execute('listen "gone"')
    for job in one.claim(10).jobs:
        one.ack(job)
    finish(one, *one.claim(10).jobs)
    assert heard(listening, 0.3) == []


def test_more_ids_than_a_notification_holds_come_in_parts(db: Database) -> None:
    one = Holder(db)
    db.execute("select setval('supervisor.job_id_seq', 9000000000000000000)")
    enqueue(one.conn, 700)
    jobs = one.claim(700).jobs
    waits = db.connect()
    waits.execute('listen "w"')
    waits.execute("select from supervisor.await_results('w', %s, 60)", [[job.id for job in jobs]])
    one.ack(*jobs)
    told: list[int] = []
    while len(told) < len(jobs):  # they may come in two reads
        told += [int(one) for notice in waits.notifies(timeout=5.0, stop_after=1) for one in notice.payload.split(",")]
    assert sorted(told) == [job.id for job in jobs]


def test_a_waiter_that_registers_while_the_job_ends_must_query_again(db: Database) -> None:
    """The end is written but not committed. Its transaction has found no waiters."""
    one = Holder(db)
    enqueue(one.conn)
    [job] = one.claim().jobs
    with one.conn.transaction():
        one.ack(job)
        assert db.rows("select status, busy from supervisor.await_results('w', %s, 60)", [[job.id]]) == [
            ("running", True)
        ]
    assert db.rows("select status, busy from supervisor.await_results('w', %s, 60)", [[job.id]]) == [("done", False)]


def test_an_ending_job_waits_for_a_registering_waiter_and_then_sees_it(db: Database) -> None:
    """The registration is not yet committed when the job ends. The ack waits for it, and then notifies."""
    one = Holder(db)
    enqueue(one.conn)
    [job] = one.claim().jobs
    waits = db.connect()
    waits.execute('listen "w"')
    registering = db.connect(autocommit=False)
    registering.execute("select from supervisor.await_results('w', %s, 60)", [[job.id]])

    async def end() -> None:
        acking = asyncio.create_task(asyncio.to_thread(one.ack, job))
        pid = one.conn.info.backend_pid
        await wait_until_async(
            lambda: db.value("select wait_event_type = 'Lock' from pg_stat_activity where pid = %s", [pid]), 5.0
        )
        registering.commit()
        await acking

    asyncio.run(end())
    assert heard(waits) == [("w", str(job.id))]


@own_db
async def test_results_of_many_jobs_are_asked_for_together(db: Database) -> None:
    """One connection, whatever the number of waiters; and a wait that is given up leaves nothing behind."""
    one = Holder(db)
    enqueue(one.conn, 50)
    jobs = one.claim(50).jobs
    async with Results(db.conninfo) as results:
        waits = [asyncio.create_task(results.of(job.id, timeout=20)) for job in jobs for _ in range(3)]
        given_up = asyncio.create_task(results.of(jobs[0].id, timeout=20))
        with pytest.raises(TimeoutError, match=f"job {jobs[1].id} had not finished after 0.1 s"):
            await results.of(jobs[1].id, timeout=timedelta(seconds=0.1))
        with pytest.raises(JobUnknown):
            await results.of(999_999, timeout=20)
        db.wait_for("select count(*)::int from supervisor.awaited", 50)
        given_up.cancel()
        assert len(db.server_sessions("pg-supervisor results")) == 1
        finish(one, *jobs[:25])
        one.settle(jobs[25:], "released")
        db.rows("select supervisor.cancel_job(%s)", [[job.id for job in jobs[25:]]])
        answers = await asyncio.gather(*waits, return_exceptions=True)
    assert [answer for answer in answers[:75] if answer != {"a": 1}] == []
    assert {type(answer) for answer in answers[75:]} == {JobCancelled}
    assert db.rows("select * from supervisor.awaited") == []
    assert given_up.cancelled()


@own_db
@pytest.mark.parametrize("library", ["psycopg", "asyncpg"])
@pytest.mark.parametrize("waits_for", ["result", "stream"])
async def test_a_wait_that_is_cancelled_again_and_again_leaves_its_connection_as_it_was(
    db: Database, library: str, waits_for: str
) -> None:
    """A web framework that runs on AnyIO cancels each further await of a request whose client has gone."""
    [job_id], words = enqueue(db.connect()), conninfo_to_dict(db.conninfo)
    words = {"database": words["dbname"], **{name: words[name] for name in ("host", "port", "user", "password")}}
    conn = await (asyncpg.connect(**words) if library == "asyncpg" else psycopg.AsyncConnection.connect(db.conninfo))
    rests = (
        "select count(*) = 1 from pg_stat_activity"
        " where state = 'idle' and query ~ '(await_results|read_streams)[(]' and datname = current_database()"
    )
    try:
        waiting = asyncio.ensure_future(result_of(conn, job_id) if waits_for == "result" else first_event(conn, job_id))
        await wait_until_async(lambda: db.value(rests), 20, "it waits")
        while not (library == "asyncpg" or conn.pgconn.transaction_status == psycopg.pq.TransactionStatus.IDLE):
            await asyncio.sleep(0)
        while waiting.cancel():
            await asyncio.sleep(0)
        assert waiting.cancelled()
        asks = "select pg_listening_channels()"
        if library == "asyncpg":
            assert await conn.fetch(asks) == []
        else:
            assert (conn.autocommit, await (await conn.execute(asks)).fetchall()) == (False, [])
    finally:
        await conn.close()


async def first_event(conn: Any, job_id: int) -> Any:
    return await anext(aiter(stream_of(conn, job_id)))


def test_a_connection_that_cannot_stop_listening_is_closed(db: Database, monkeypatch: pytest.MonkeyPatch) -> None:
    """So its pool replaces it."""
    execute = psycopg.Cursor.execute

    def interrupted(cursor: Any, text: Any, *args: Any, **options: Any) -> Any:
        if text[:8] == b"unlisten":
            raise KeyboardInterrupt
        return execute(cursor, text, *args, **options)

    [job_id], conn = enqueue(db.connect()), db.connect()
    monkeypatch.setattr(psycopg.Cursor, "execute", interrupted)
    with pytest.raises(KeyboardInterrupt):
        result_of(conn, job_id, timeout=0.01)
    assert conn.closed


def test_a_producer_may_wait_and_see_no_table(db: Database, roles: Roles) -> None:
    one = Holder(db)
    enqueue(one.conn)
    finish(one, *one.claim().jobs)
    with psycopg.connect(roles.login("producer"), autocommit=True) as conn:
        assert result_of(conn, 1, timeout=5) == {"a": 1}
        with pytest.raises(psycopg.errors.InsufficientPrivilege):
            conn.execute("select * from supervisor.result")
    with psycopg.connect(roles.login("reader"), autocommit=True) as conn:
        with pytest.raises(psycopg.errors.InsufficientPrivilege):
            result_of(conn, 1, timeout=5)
        assert conn.execute("select value from supervisor.result").fetchone() == ({"a": 1},)


# -- orders by filter ----------------------------------------------------------------------------------


def test_cancel_jobs_continues_from_its_cursor(db: Database) -> None:
    """For every language: a batch at a time, counted."""
    enqueue(db.connect(), 25, kind="a")
    enqueue(db.connect(), 5, kind="b")
    seen: list[tuple[int, int]] = []
    after: int | None = 0
    while after is not None:
        [(gone, asked, after)] = db.rows(
            "select * from supervisor.cancel_jobs(kind => 'a', most => 10, after => %s)", [after]
        )
        seen.append((gone, asked))
    assert seen == [(10, 0), (10, 0), (5, 0)]
    assert db.statuses() == {"cancelled": 25, "queued": 5}
    assert db.rows("select * from supervisor.retry_jobs(statuses => '{cancelled}', kind => 'a')") == [(25, 0, None)]
    for call in ("cancel_jobs()", "cancel_jobs(statuses => '{dead}')", "cancel_jobs(kind => 'a', most => 0)",
                 "cancel_jobs(kind => 'a', statuses => '{queued,running}', kill_after => '-1 s')",
                 "retry_jobs(statuses => '{queued}')"):  # fmt: skip
        with pytest.raises(psycopg.errors.InvalidParameterValue):
            db.rows(f"select * from supervisor.{call}")


@own_db
def test_no_statement_reads_more_than_its_window(db: Database) -> None:
    """A filter that fits few rows of many: each call looks at 20,000 rows and says where to go on."""
    db.execute("insert into supervisor.job (kind) select 'a' from generate_series(1, 45000)")
    enqueue(db.connect(), 1, kind="a", queue="rare")
    cancel = "select * from supervisor.cancel_jobs(kind => 'a', queue => 'rare', after => %s)"
    edges: list[int | None] = []
    after: int | None = 0
    found = 0
    while after is not None:
        [(gone, _, after)] = db.rows(cancel, [after])
        edges.append(after)
        found += gone
    assert edges == [20_000, 40_000, None]
    assert found == 1
    assert cancel_jobs(db.connect(), kind="rare") == (0, 0)


async def test_commands_from_python_on_every_connection(db: Database) -> None:
    conn = db.connect()
    ids = enqueue(conn, 4, kind="a", queue="q")
    assert cancel_jobs(conn, ids[0]) == (1, 0)
    assert cancel_jobs(conn, [ids[1]]) == (1, 0)
    with db.connect(autocommit=False) as plain:
        assert cancel_jobs(plain, queue="q") == (2, 0)
        assert db.statuses() == {"cancelled": 2, "queued": 2}, "in the caller's transaction"
        plain.rollback()
    async with await db.aconnect() as aconn:
        assert await cancel_jobs(aconn, kind="a", dry_run=True) == (2, 0)
        assert await cancel_jobs(aconn, kind="a") == (2, 0)
        assert await retry_jobs(aconn, kind="a", status="cancelled") == (4, 0)
    for wrong in ({}, {"jobs": 1, "kind": "a"}, {"kind": "a" * 200}, {"jobs": "1"}, {"older_than": -1}):
        with pytest.raises(InvalidJob):
            cancel_jobs(conn, **wrong)


def test_the_status_dead_is_no_filter_of_a_retry_and_ids_may_come_with_statuses(db: Database) -> None:
    conn = db.connect()
    ids = enqueue(conn, 2, kind="a")
    cancel_jobs(conn, ids)
    with pytest.raises(InvalidJob, match="a filter must be given"):
        retry_jobs(conn, status="dead", kind=None)
    assert retry_jobs(conn, ids, status=["dead", "cancelled"]) == (2, 0)


def test_retry_leaves_a_job_whose_key_is_taken(db: Database) -> None:
    conn = db.connect()
    [old] = enqueue(conn, kind="a", unique_key="u")
    cancel_jobs(conn, old)
    enqueue(conn, kind="a", unique_key="u")
    [other] = enqueue(conn, kind="a")
    cancel_jobs(conn, other)
    assert retry_jobs(conn, kind="a", status="cancelled", dry_run=True) == (2, 0)
    assert retry_jobs(conn, kind="a", status="cancelled") == (1, 1)
    assert stored(db, old)["status"] == "cancelled"


def test_a_url_that_cannot_be_read_leaves_no_thread() -> None:
    with pytest.raises(psycopg.ProgrammingError), Results("nonsense"):
        pass
    assert "supervisor-results" not in {thread.name for thread in threading.enumerate()}


def test_a_discarded_value_is_missed_also_if_the_parent_of_a_dead_worker_finishes_the_job(db: Database) -> None:
    enqueue(db.connect(), 2)
    holder = Holder(db)
    value, nothing = holder.claim(2).jobs

    holder.settle(value, "done", reason=DISCARDED)
    holder.settle(nothing, "done")

    assert result_of(db.connect(), nothing.id, timeout=0) is None
    with pytest.raises(ResultNotStored, match="result_for"):
        result_of(db.connect(), value.id, timeout=0)


def test_a_poll_through_a_connection_string_reads_the_job_once(db: Database) -> None:
    finished, queued = enqueue(db.connect(), 2)
    holder = Holder(db)
    holder.settle(holder.claim(1).jobs, "done")

    with Results(db.conninfo) as results:
        assert results.wait(finished, timeout=0) is None
        with pytest.raises(TimeoutError, match=r"had not finished after 0 s$"):
            results.wait(queued, timeout=0)


@pytest.mark.parametrize(
    ("value", "for_s", "keep", "remedy"),
    [(None, 0, 1, "result_for"), (None, 0, 0, "result_for"), ("", 60, 1, "set_result")],
)
def test_a_value_that_was_never_stored_has_no_expiry(db: Database, value, for_s, keep, remedy) -> None:
    enqueue(db.connect(), 1)
    holder = Holder(db)
    [job] = holder.claim(1).jobs
    db.rows("select from supervisor.await_results('w', %s, 60)", [[job.id]])
    finish = "select supervisor.finish_with_results(%s, %s, %s, '{0}', %s, %s::text[], %s::float8[])"

    for _ in range(2):  # the second call says that no owed result will come
        db.rows(finish, [holder.session, [job.id], [job.token], keep, [value], [for_s]])

    answer = db.rows("select status, value, kept_until, reason from supervisor.await_results(null, %s, 0)", [[job.id]])
    assert answer == [("done", None, None, remedy)]


@pytest.mark.parametrize(
    ("annotation", "is_promised"),
    [
        *((form, True) for form in (int, list[int | None], int | str, Literal[1], Annotated[int, "unit"])),
        *((form, False) for form in (None, Any, object, str | None, Literal[1, None], Annotated[int | None, "unit"])),
        ("NotImported | None", False),
    ],
    ids=str,
)
def test_only_an_annotation_that_rules_out_none_promises_a_value(annotation: object, is_promised: bool) -> None:
    def function(): ...

    function.__annotations__ = {"return": annotation}

    assert promises_value(function) is is_promised


def test_the_test_helpers_record_a_value_that_is_returned_after_the_commit(db: Database) -> None:
    @handler("results.after_commit")
    def after_commit(job: Job, value: int | None):
        with job.transaction() as conn:
            conn.execute(EMPTY_WRITE)
        return value

    conn = db.connect()
    nothing, seven = (after_commit.enqueue(conn, value=value) for value in (None, 7))

    testing.drain(conn)

    assert result_of(conn, nothing.id, timeout=0) is None
    with pytest.raises(ResultNotStored, match="result_for"):
        result_of(conn, seven.id, timeout=0)


async def test_a_result_is_returned_as_the_type_that_is_asked_for(db: Database) -> None:
    @handler("results.typed", result_for=60)
    def days() -> dict[str, timedelta]:
        return {"left": timedelta(days=1)}

    conn = db.connect()
    job = days.enqueue(conn)
    await asyncio.to_thread(testing.drain, conn)
    expected = dict[str, timedelta]
    assert job.result(conn) == {"left": "P1D"}
    assert job.result(conn, type=expected) == await result_of(db.conninfo, job, type=expected) == days()
    with Results(db.conninfo) as results:
        assert results.wait(job, type=expected) == days()
    with pytest.raises(ResultMismatch, match=r"\.left does not fit"):
        result_of(conn, job, type=dict[str, int])
    with pytest.raises(CannotWait, match="no JSON form"):
        result_of(conn, job, type=threading.Thread)
