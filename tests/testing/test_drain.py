"""supervisor.testing.drain: the service's statements, in the caller's transaction, on every library's connection."""

from datetime import timedelta
from typing import Any

import psycopg
import pytest
from django.db import IntegrityError, transaction
from psycopg.rows import dict_row
from psycopg.types.json import set_json_loads
from sqlalchemy import Engine, text
from sqlalchemy.ext.asyncio import AsyncSession
from sqlalchemy.orm import Session

from supervisor import Backoff, Cancel, Job, NewJob, Retry, Snooze, enqueue, enqueue_many, handler
from supervisor.queues import pause_queue, resume_queue
from supervisor.testing import assert_enqueued, drain, run_job
from tests.db.budgets.meter import read_so_far
from tests.db.shared import shares_db
from tests.support.blocks import EMPTY_WRITE
from tests.support.database import Database
from tests.support.libraries import Async

pytestmark = shares_db


@pytest.fixture
def conn(shop: Database) -> psycopg.Connection[Any]:
    return shop.connect(autocommit=False)


def nothing_is_left(shop: Database) -> bool:
    tables = ("job", "history", "dead_letter", "session")
    return all(shop.value(f"select count(*)::int from supervisor.{table}") == 0 for table in tables)


def declare() -> None:
    @handler("d.ends", max_attempts=2, backoff=Backoff(10, 60))
    def ends(how: str) -> None:
        how_else = {"retry": Retry(after=5), "snooze": Snooze(after=60), "cancel": Cancel("no"), "fail": ValueError()}
        if how in how_else:
            raise how_else[how]


def test_each_outcome_matches_that_of_the_run_helper(conn: psycopg.Connection[Any], shop: Database) -> None:
    declare()
    jobs = [NewJob("d.ends", {"how": how}, max_attempts=2) for how in ("ok", "retry", "snooze", "cancel", "fail")]
    jobs += [NewJob("d.ends", {"how": 1}), NewJob("d.nobody"), NewJob("d.ends", {"how": "fail"}, max_attempts=1)]
    added = enqueue_many(conn, jobs)
    drained = drain(conn)
    assert [ran.id for ran in drained] == [one.id for one in added]
    for ran, job in zip(drained, jobs, strict=True):
        told = run_job(job)
        assert (ran.event, ran.status, ran.reason, ran.attempt) == (told.event, told.status, told.reason, told.attempt)
        assert (ran.error or "").split("\n")[0] == (told.error or "").split("\n")[0]
        if told.due_between_s is None:
            assert ran.due_in_s is None
        else:
            low, high = told.due_between_s
            assert ran.due_in_s is not None
            assert low - 1 < ran.due_in_s <= high
    stored = dict(conn.execute("select id, status::text from supervisor.jobs").fetchall())
    assert stored == {ran.id: ran.status for ran in drained}
    assert drain(conn) == []
    conn.rollback()
    assert nothing_is_left(shop)


def test_the_last_attempt_matches_that_of_the_run_helper(conn: psycopg.Connection[Any]) -> None:
    declare()
    job = NewJob("d.ends", {"how": "fail"}, max_attempts=2)
    enqueue_many(conn, [job])
    [first] = drain(conn)
    [second] = drain(conn, ahead=60)
    assert (first.status, second.attempt, second.status, second.reason) == ("queued", 2, "dead", "attempts")
    assert run_job(job, attempt=2).status == second.status


def test_a_done_job_has_no_reason_even_if_it_keeps_a_result(conn: psycopg.Connection[Any]) -> None:
    @handler("drain.sum", result_for=60)
    async def add(a: int, b: int) -> int:
        return a + b

    add.enqueue(conn, 1, 2)
    assert [(ran.status, ran.reason) for ran in (*drain(conn), run_job(add.new_job(1, 2)))] == [("done", None)] * 2


def test_later_jobs_run_only_on_request_and_queues_are_kept_apart(conn: psycopg.Connection[Any]) -> None:
    seen: list[int] = []

    @handler("d.seen")
    def see(n: int) -> None:
        seen.append(n)

    see.enqueue(conn, 1)
    see.at(in_=timedelta(hours=1)).enqueue(conn, 2)
    see.at(in_=timedelta(hours=3)).enqueue(conn, 3)
    see.at(queue="other").enqueue(conn, 4)
    see.at(priority=-1).enqueue(conn, 5)
    assert len(drain(conn, queue="default")) == 2
    assert seen == [5, 1]
    drain(conn, ahead=timedelta(hours=2))
    assert seen == [5, 1, 2, 4] or seen == [5, 1, 4, 2]
    assert drain(conn) == []


def test_a_paused_queue_is_left_alone(conn: psycopg.Connection[Any]) -> None:
    declare()
    enqueue_many(conn, [NewJob("d.ends", {"how": "ok"}, queue=queue) for queue in ("held", "one", "zone", "free")])
    pause_queue(conn, "held")
    assert [ran.status for ran in drain(conn)] == ["done", "done", "done"]
    assert_enqueued(conn, "d.ends", queue="held", count=1)
    resume_queue(conn, "held")
    assert [ran.status for ran in drain(conn)] == ["done"]


def test_a_job_that_was_cancelled_while_it_ran(conn: psycopg.Connection[Any]) -> None:
    @handler("d.cancels")
    def cancels(job: Job) -> None:
        conn.execute("select supervisor.cancel_job(array[%s::bigint])", [job.id])
        raise ValueError

    cancels.enqueue(conn)
    [ran] = drain(conn)
    assert (ran.event, ran.status, ran.reason) == ("failed", "cancelled", "operator")


def test_jobs_that_jobs_enqueue_are_run_and_bounded(conn: psycopg.Connection[Any]) -> None:
    @handler("d.chain")
    def chain(n: int) -> None:
        if n:
            chain.enqueue(conn, n - 1)

    chain.enqueue(conn, 3)
    assert [ran.status for ran in drain(conn)] == ["done"] * 4
    chain.enqueue(conn, 1000)
    with pytest.raises(AssertionError, match="drain made 5 runs and more jobs are due in queue 'default'"):
        drain(conn, limit=5)


def test_a_jobs_own_transaction_is_the_callers(conn: psycopg.Connection[Any], shop: Database) -> None:
    @handler("d.writes")
    def writes(job: Job, n: int, fail: bool = False) -> None:
        with job.transaction() as mine:
            mine.execute("insert into business values (%s)", [n])
            if fail:
                raise ValueError

    @handler("d.after")
    def after(job: Job) -> None:
        with job.transaction() as conn:
            conn.execute(EMPTY_WRITE)
        raise ValueError("after its end was written")

    writes.enqueue(conn, 1)
    writes.enqueue(conn, 2, fail=True)
    after.enqueue(conn)
    assert [ran.status for ran in drain(conn)] == ["done", "queued", "dead"]
    assert conn.execute("select id from business").fetchall() == [(1,)]
    conn.rollback()
    assert shop.rows("select id from business") == []


def test_a_handler_that_breaks_the_transaction_harms_nobody_else(conn: psycopg.Connection[Any]) -> None:
    @handler("d.breaks")
    def breaks(quietly: bool) -> None:
        conn.execute("insert into business values (1)")
        try:
            conn.execute("insert into business values (1)")
        except psycopg.Error:
            if not quietly:
                raise

    @handler("d.good", priority=1)
    def good() -> None:
        conn.execute("insert into business values (7)")

    breaks.enqueue(conn, quietly=True)
    breaks.enqueue(conn, quietly=False)
    good.enqueue(conn)
    quiet, loud, fine = drain(conn)
    assert (quiet.status, loud.status, fine.status) == ("queued", "queued", "done")
    assert "left the transaction aborted" in str(quiet.error)
    assert "UniqueViolation" in str(loud.error)
    assert conn.execute("select id from business").fetchall() == [(7,)]


def test_a_commit_leaves_a_queue_that_a_service_can_go_on_with(conn: psycopg.Connection[Any], shop: Database) -> None:
    declare()
    enqueue(conn, "d.ends", {"how": "ok"})
    enqueue(conn, "d.ends", {"how": "retry"})
    drain(conn)
    conn.commit()
    assert shop.statuses() == {"done": 1, "queued": 1}
    assert shop.value("select count(*)::int from supervisor.session where closed_at is null") == 0
    assert shop.value("select count(*)::int from supervisor.job where lease is not null") == 0


def test_an_autocommit_connection(shop: Database) -> None:
    declare()
    conn = shop.connect()
    enqueue(conn, "d.ends", {"how": "ok"})
    assert [ran.status for ran in drain(conn)] == ["done"]
    assert shop.statuses() == {"done": 1}


async def test_async_connections(shop: Database) -> None:
    @handler("d.async")
    async def writes(job: Job, n: int) -> None:
        async with job.transaction() as mine:
            await mine.execute("insert into business values (%s)", [n])

    @handler("d.plain")
    def plain() -> None: ...

    async with await shop.aconnect(autocommit=False) as conn:
        await writes.enqueue(conn, 1)
        await plain.enqueue(conn)
        assert [ran.status for ran in await drain(conn)] == ["done", "done"]
        cursor = await conn.execute("select id from business")
        assert await cursor.fetchall() == [(1,)]
        await conn.rollback()
    assert nothing_is_left(shop)


async def test_a_jobs_own_transaction_on_the_other_sort_of_connection(
    conn: psycopg.Connection[Any], shop: Database
) -> None:
    """An async handler on a sync connection, and a plain one on an async connection."""

    @handler("d.async", backoff=Backoff(600))  # a failed job must not be due again in a later round
    async def in_loop(job: Job, n: int, fail: bool = False) -> None:
        async with job.transaction() as mine:
            await mine.execute("insert into business values (%s)", [n])
            if fail:
                raise ValueError

    @handler("d.plain", backoff=Backoff(600))
    def in_thread(job: Job, n: int, fail: bool = False) -> None:
        with job.transaction() as mine:
            mine.execute("insert into business values (%s)", [n])
            if fail:
                raise ValueError

    for _ in range(8):  # more often than a driver sends a statement before it prepares it
        in_loop.enqueue(conn, 1)
        in_loop.enqueue(conn, 2, fail=True)
        assert [ran.status for ran in drain(conn)] == ["done", "queued"]
        assert conn.execute("delete from business returning id").fetchall() == [(1,)]
    conn.rollback()
    async with await shop.aconnect(autocommit=False) as other:
        for _ in range(8):
            await in_thread.enqueue(other, 1)
            await in_thread.enqueue(other, 2, fail=True)
            assert [ran.status for ran in await drain(other)] == ["done", "queued"]
            assert await (await other.execute("delete from business returning id")).fetchall() == [(1,)]
        await other.rollback()
    assert nothing_is_left(shop)


# -- other libraries -------------------------------------------------------------------------------


def test_a_block_decodes_rows_as_in_a_worker_without_affecting_django(django_conn: Any) -> None:
    query = "select '[1]'::jsonb, pg_typeof(%s)::text"
    seen = []

    def by_django() -> Any:
        with django_conn.cursor() as cursor:
            cursor.execute(query, [1])
            return cursor.fetchone()

    @handler("d.reads")
    def reads(job: Job) -> None:
        with job.transaction() as own:
            seen.append(own.execute(query, [1]).fetchone())
            own.row_factory = dict_row
            seen.append(by_django())

    with transaction.atomic():
        reads.enqueue(django_conn)
        assert [ran.status for ran in drain(django_conn)] == ["done"]
        assert [*seen, by_django()] == [([1], "smallint"), ("[1]", "integer"), ("[1]", "integer")]
        transaction.set_rollback(True)


@pytest.mark.parametrize("autocommit", [False, True])
def test_connection_settings_of_a_block_end_with_it(shop: Database, autocommit: bool) -> None:
    query = "select '[1]'::jsonb as one"
    seen = []

    @handler("d.sets")
    def sets(job: Job) -> None:

        def first(own: psycopg.Connection[Any]) -> None:
            own.row_factory = dict_row
            set_json_loads(len, own)
            seen.append(own.execute(query).fetchone())

        job.step_transaction("first", first)
        with job.transaction() as own:
            seen.append(own.execute(query).fetchone())

    conn = shop.connect(autocommit=autocommit)
    sets.enqueue(conn)
    assert [ran.status for ran in drain(conn)] == ["done"]
    assert [*seen, conn.execute(query).fetchone()] == [{"one": 3}, ([1],), ([1],)]


def test_a_block_leaves_the_caller_its_notifications_and_its_pipeline(shop: Database) -> None:
    @handler("d.notifies")
    def notifies(job: Job) -> None:
        with job.transaction() as own:
            own.execute("notify drained")

    heard: list[psycopg.Notify] = []
    with psycopg.connect(shop.conninfo, autocommit=True) as conn:
        conn.add_notify_handler(heard.append)
        conn.execute("listen drained")
        notifies.enqueue(conn)
        drain(conn)
        assert [one.channel for one in heard] == ["drained"]
        notifies.enqueue(conn)
        with conn.transaction(), conn.pipeline():
            assert [ran.status for ran in drain(conn)] == ["done"]


def test_django(django_conn: Any, shop: Database) -> None:
    @handler("d.django")
    def buy(n: int) -> None:
        with django_conn.cursor() as cursor:
            cursor.execute("insert into business values (%s)", [n])

    with transaction.atomic():
        for n in (1, 1, 2):
            buy.enqueue(django_conn, n)
        ran = drain(django_conn)
        assert [one.status for one in ran] == ["done", "queued", "done"]
        assert isinstance(ran[1].exception, IntegrityError)
        transaction.set_rollback(True)
    assert nothing_is_left(shop)
    assert shop.rows("select id from business") == []


def test_sqlalchemy(engine: Engine, shop: Database) -> None:
    with Session(engine) as session:

        @handler("d.session")
        def buy(n: int) -> None:
            session.execute(text("insert into business values (:n)"), {"n": n})

        buy.enqueue(session, 1)
        assert [one.status for one in drain(session)] == ["done"]
        assert session.execute(text("select id from business")).all() == [(1,)]
        session.rollback()
    with engine.begin() as conn:
        declare()
        enqueue(conn, "d.ends", {"how": "retry"})
        [ran] = drain(conn)
        assert ran.due_in_s == pytest.approx(5, abs=1)
        conn.rollback()
    assert nothing_is_left(shop)


@pytest.mark.parametrize("driver", ["psycopg", "asyncpg"])
async def test_sqlalchemy_async(driver: str, open_async: Async, shop: Database) -> None:
    async with open_async.engine(driver) as engine, AsyncSession(engine) as session:

        @handler("d.asession")
        async def buy(n: int) -> None:
            await session.execute(text("insert into business values (:n)"), {"n": n})

        for n in (1, 1, 2):
            await buy.enqueue(session, n)
        assert [one.status for one in await drain(session)] == ["done", "queued", "done"]
        assert (await session.execute(text("select id from business order by 1"))).all() == [(1,), (2,)]
        await session.rollback()
    assert nothing_is_left(shop)


@pytest.mark.parametrize("is_async", [False, True])
def test_a_jobs_own_transaction_below_other_libraries(
    django_conn: Any, engine: Engine, shop: Database, is_async: bool
) -> None:
    @handler("d.below")
    def plain(job: Job, n: int) -> None:
        with job.transaction() as mine:
            mine.execute("insert into business values (%s)", [n])

    @handler("d.below_async")
    async def in_loop(job: Job, n: int) -> None:
        async with job.transaction() as mine:
            await mine.execute("insert into business values (%s)", [n])

    below = in_loop if is_async else plain
    with transaction.atomic():
        for n in (1, 1, 2):
            below.enqueue(django_conn, n)
        assert [one.status for one in drain(django_conn)] == ["done", "queued", "done"]
        transaction.set_rollback(True)
    with Session(engine) as session:
        for n in (1, 1, 2):
            below.enqueue(session, n)
        assert [one.status for one in drain(session)] == ["done", "queued", "done"]
        session.rollback()
    assert nothing_is_left(shop)
    assert shop.rows("select id from business") == []


@pytest.mark.parametrize("driver", ["psycopg", "asyncpg"])
async def test_an_async_jobs_own_transaction_below_sqlalchemy(driver: str, open_async: Async, shop: Database) -> None:
    @handler("d.below")
    async def below(job: Job, n: int) -> None:
        async with job.transaction() as mine:
            await mine.execute("insert into business values (%s)", [n])

    async with open_async.engine(driver) as engine, engine.connect() as conn:
        await below.enqueue(conn, 1)
        [ran] = await drain(conn)
        if driver == "psycopg":
            assert ran.status == "done"
        else:
            assert "but this connection uses asyncpg" in str(ran.error)
        await conn.rollback()
    assert nothing_is_left(shop)


async def test_asyncpg(open_async: Async, shop: Database) -> None:
    declare()
    async with open_async.asyncpg() as conn:
        block = conn.transaction()
        await block.start()
        for how in ("ok", "fail", 'with "quotes" and \\'):
            await enqueue(conn, "d.ends", {"how": how})
        assert [one.status for one in await drain(conn)] == ["done", "queued", "done"]
        await block.rollback()
    assert nothing_is_left(shop)


def test_jobs_at_gates_run_when_they_may_and_no_rate_is_waited_for(
    conn: psycopg.Connection[Any], shop: Database
) -> None:
    """Jobs run in order, one at a time, after their parents. A job keeps its key while it waits for a retry."""
    ran: list[int] = []

    @handler("d.gated")
    def gated(job: Job, fail: bool = False) -> None:
        ran.append(job.id)
        if fail and job.attempt == 1:
            raise Retry(after=60)

    parent = enqueue(conn, "d.gated", priority=50)
    child = enqueue(conn, "d.gated", after=[parent], priority=-50)
    paced = [enqueue(conn, "d.gated", rate_key="r", rate_limit=1, rate_period=timedelta(hours=1)) for _ in range(3)]
    later = enqueue(conn, "d.gated", in_=60, concurrency_key="c", concurrency_limit=1)
    first = enqueue(conn, "d.gated", {"fail": True}, ordering_key="a")
    second = enqueue(conn, "d.gated", ordering_key="a")
    drain(conn)
    assert sorted(ran) == sorted(job.id for job in (parent, child, *paced, first))
    assert ran.index(parent.id) < ran.index(child.id)
    assert [job for job in ran if job in {one.id for one in paced}] == [job.id for job in paced]
    drain(conn, ahead=3600)
    assert ran[6:].index(first.id) < ran[6:].index(second.id)
    assert sorted(ran[6:]) == sorted(job.id for job in (later, first, second))
    conn.rollback()
    assert nothing_is_left(shop)


def drained_blocks(conn: psycopg.Connection[Any], blocks: list[str], *, is_async: bool) -> list[Any]:
    """Run each text in a step transaction of one job. Returns the last row of each, or the class of its error."""
    seen: list[Any] = []
    rows: list[Any] = []

    def execute(lent: psycopg.Connection[Any], block: str) -> None:
        cursor = lent.execute(block.encode())
        rows.append(cursor.fetchone() if cursor.description else None)

    async def execute_async(lent: psycopg.AsyncConnection[Any], block: str) -> None:
        cursor = await lent.execute(block.encode())
        rows.append(await cursor.fetchone() if cursor.description else None)

    def plain(job: Job) -> None:
        for block in blocks:
            try:
                job.step_transaction("block", execute, block)
                seen.append(rows[-1])
            except (psycopg.Error, RuntimeError) as error:
                seen.append(type(error))

    async def awaiting(job: Job) -> None:
        for block in blocks:
            try:
                await job.step_transaction("block", execute_async, block)
                seen.append(rows[-1])
            except (psycopg.Error, RuntimeError) as error:
                seen.append(type(error))

    handler("d.blocks")(awaiting if is_async else plain)
    enqueue(conn, "d.blocks", {})
    assert [(ran.status, ran.error) for ran in drain(conn)] == [("done", None)]
    return seen


@pytest.mark.parametrize("is_async", [False, True])
def test_settings_and_cursors_of_a_transaction_end_with_it(conn: psycopg.Connection[Any], is_async: bool) -> None:
    conn.execute("set local app.tenant = 'of the test'; set local lock_timeout = '7s'; create temp table mine ()")
    conn.execute("create function log_in() returns text language sql as $$select set_config('app.who', 'x', true)$$")
    opens = "create temp table stage () on commit drop; declare reader cursor for select from stage"
    sets = (
        "set local lock_timeout = 1000; set local app.tenant = 'a'; select log_in()"
        "; select set_config('role', current_user, true)"
    )
    asks = (
        "select current_setting('lock_timeout'), current_setting('app.tenant'), current_setting('app.who'),"
        " current_setting('role'), (select count(*) from mine)"
    )
    seen = drained_blocks(conn, [opens, opens, sets, asks], is_async=is_async)
    assert seen == [None, None, None, ("7s", "of the test", "", "none", 0)]
    conn.rollback()


@pytest.mark.parametrize("autocommit", [False, True])
@pytest.mark.parametrize("is_async", [False, True])
def test_session_state_of_a_transaction_does_not_reach_the_next(
    shop: Database, is_async: bool, autocommit: bool
) -> None:
    leaves = (
        "declare held cursor with hold for select 1; create temp table t (n int generated always as identity)"
        "; create temp view v as select 1; create temp sequence s; create domain pg_temp.d int; listen news"
        "; create function pg_temp.f() returns int language sql as 'select 1'; set lock_timeout = 1; set app.a = 'x'"
        "; select pg_advisory_lock(-1), pg_advisory_lock(-1), pg_advisory_lock_shared(-2, 3)"
        "; prepare twice (int) as select 2 * $1"
    )
    fails = "select pg_advisory_lock(4); select 1 / 0"
    asks = (
        "select array(select name from pg_cursors where is_holdable), current_setting('lock_timeout'),"
        " coalesce(current_setting('app.a', true), ''), array(select pg_listening_channels()),"
        " array(select objid::bigint from pg_locks where locktype = 'advisory' and pid = pg_backend_pid()"
        " and objid::integer between -1 and 9)"
    )
    with shop.connect(autocommit=autocommit) as conn:
        conn.execute("declare mine cursor with hold for select 1; set lock_timeout = '7s'; select pg_advisory_lock(9)")
        seen = drained_blocks(conn, [leaves, leaves, fails, asks], is_async=is_async)
        assert seen == [None, None, psycopg.errors.DivisionByZero, (["mine"], "7s", "", [], [9])]
        conn.rollback()


@pytest.mark.parametrize("is_async", [False, True])
def test_each_transaction_is_checked_as_at_its_commit(conn: psycopg.Connection[Any], is_async: bool) -> None:
    conn.execute("create table late (n int unique deferrable initially deferred)")
    conn.execute("create table early (n int unique deferrable)")
    mended = "insert into {0} values (1), (1); delete from {0}"
    blocks = {
        "insert into late values (1), (1)": psycopg.errors.UniqueViolation,
        "set constraints all immediate": None,
        mended.format("late"): None,
        "set constraints all deferred": None,
        mended.format("early"): psycopg.errors.UniqueViolation,
        "insert into late values (2); commit": RuntimeError,
        "select count(*) from late": (0,),
    }
    assert drained_blocks(conn, list(blocks), is_async=is_async) == list(blocks.values())
    conn.rollback()


def test_a_violation_of_the_test_itself_fails_no_job(conn: psycopg.Connection[Any]) -> None:
    conn.execute("create table late (n int unique deferrable initially deferred); insert into late values (1), (1)")
    assert drained_blocks(conn, ["select 1"], is_async=False) == [(1,)]
    conn.rollback()


def test_ten_times_the_jobs_need_ten_times_the_buffers(conn: psycopg.Connection[Any]) -> None:
    @handler("d.nothing")
    def nothing(text: str) -> None: ...

    def buffers(count: int) -> int:
        with conn.transaction(force_rollback=True):
            enqueue_many(conn, [nothing.new_job("x" * 1000)] * count)
            before = read_so_far(conn)
            assert len(drain(conn)) == count
            return int(read_so_far(conn, before)["job"][1])

    assert buffers(20) * 13 > buffers(200)


def test_a_job_that_a_handler_puts_ahead_of_the_others_runs_next(conn: psycopg.Connection[Any]) -> None:
    ran = []

    @handler("d.numbered")
    def numbered(number: int) -> None:
        ran.append(number)
        if number == 3:
            enqueue(conn, "d.numbered", {"number": -1}, priority=-1)

    enqueue_many(conn, [numbered.new_job(number) for number in range(6)])
    drain(conn)
    assert ran == [0, 1, 2, 3, -1, 4, 5]
