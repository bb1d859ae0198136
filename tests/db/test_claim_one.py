"""A job that was added alone is named in its wake-up, and claimed by its id."""

import asyncio
import json
from typing import Any

import psycopg
import pytest

from supervisor import handler
from supervisor.core.db.connections.service_connection import ServiceConnection
from supervisor.core.db.queries import worker as worker_sql
from supervisor.core.model.claims import ClaimedJob, Lane, Mark
from supervisor.queues import set_queue
from tests.db.shared import shares_db
from tests.support.database import Database
from tests.support.inside import worker
from tests.support.queue import Holder, close_session, enqueue
from tests.support.waiting import wait_until_async

pytestmark = shares_db


async def claim(db: Database, session: int, job: int) -> ClaimedJob | None:
    conn = await ServiceConnection.connect(db.conninfo, autocommit=True)
    try:
        found = await worker_sql.claim_one(conn, "supervisor", session=session, job_id=job)
        return found.jobs[0] if found and found.jobs else None
    finally:
        await conn.close()


@pytest.mark.pg("15", "18")
async def test_a_claim_by_id_returns_the_same_job_as_a_claim_by_lane(db: Database) -> None:
    options: dict[str, Any] = {
        "kind": "mail", "payload": '{"a": 1}', "headers": '{"h": "x"}', "timeout": "2.5 s", "priority": 7, "queue": "q",
    }  # fmt: skip
    named, found = enqueue(db.connect(), 2, **options)
    session = Holder(db).session
    one = await claim(db, session, named)
    conn = await ServiceConnection.connect(db.conninfo, autocommit=True)
    answer = await worker_sql.work(
        conn, "supervisor", session=session, keep=1, lanes=[Lane("q", 7)], marks=[Mark()], limit=5
    )
    await conn.close()
    [other] = answer.jobs
    assert one is not None
    differs = {"id", "created_at", "run_at", "tid"}
    assert (one.id, other.id) == (named, found)
    for name in ClaimedJob.__slots__:
        assert name in differs or getattr(one, name) == getattr(other, name), name
    rows = "select lease, claims, attempts, had_slot, started_at is not null from supervisor.job"
    assert db.rows(rows) == [(session, 1, 1, True, True)] * 2


async def test_a_claim_by_id_skips_a_job_that_may_not_run_yet(db: Database) -> None:
    session = Holder(db).session
    later, suspect, gone = enqueue(db.connect(), 3)
    db.execute("update supervisor.job set run_at = now() + interval '1 h' where id = %s", [later])
    db.execute("update supervisor.job set priority = priority + 1000 where id = %s", [suspect])
    db.execute("delete from supervisor.job where id = %s", [gone])
    [locked, held] = enqueue(db.connect(), 2)
    assert await claim(db, session, held) is not None
    with psycopg.connect(db.conninfo) as other:
        other.execute("select from supervisor.job where id = %s for update", [locked])
        for job in (later, suspect, gone, held, locked):
            assert await claim(db, session, job) is None
    db.execute("select supervisor.pause_queue('default')")
    assert await claim(db, session, locked) is None, "the settings of queues are for work() alone"
    [elsewhere] = enqueue(db.connect(), queue="other")
    assert await claim(db, session, elsewhere) is not None, "other queues pay nothing for them"


@pytest.mark.parametrize("limit", [{"max_running": 1}, {"max_per_worker": 1}, {"rate_limit": 1}])
async def test_a_job_of_a_limited_queue_is_left(db: Database, limit: dict[str, Any]) -> None:
    set_queue(db.connect(), "default", **limit)
    [job] = enqueue(db.connect())
    assert await claim(db, Holder(db).session, job) is None


async def test_a_closed_session_claims_nothing(db: Database) -> None:
    holder = Holder(db)
    [job] = enqueue(db.connect())
    close_session(holder.conn, holder.session)
    with pytest.raises(psycopg.Error, match="is closed") as caught:
        await claim(db, holder.session, job)
    assert caught.value.sqlstate == "QS001"


def test_only_a_job_that_was_added_alone_is_named(db: Database) -> None:
    db.execute("insert into supervisor.waiting values (1)")
    with psycopg.connect(db.conninfo, autocommit=True) as ear:
        ear.execute("listen supervisor")
        job = db.value("select id from supervisor.enqueue('k')")
        db.execute("insert into supervisor.job (kind) select 'k' from generate_series(1, 2)")
        assert [json.loads(one.payload)["job"] for one in ear.notifies(timeout=5, stop_after=2)] == [job, None]


@handler("one.endless")
async def endless() -> None:
    await asyncio.Event().wait()


@pytest.mark.parametrize("names_both", [False, True])
async def test_a_named_job_does_not_replace_another_reason_to_claim(db: Database, names_both: bool) -> None:
    """The job of the first wake-up must wait neither for the end of the named job nor for the next poll."""
    enqueue(db.connect(), kind=endless.kind)
    async with worker(db.conninfo) as one:
        await wait_until_async(lambda: one.executor.running and one.short_claims and one.can_claim())
        first, second = enqueue(db.connect(), 2, kind=endless.kind)
        one.claim_loop.wake(first if names_both else None)
        one.claim_loop.wake(second)
        await wait_until_async(lambda: len(one.executor.running) == 3)
        one.executor.interrupt()


@handler("one.short")
async def short() -> None: ...


async def test_the_acknowledgement_of_a_named_job_claims_only_if_it_is_asked_to(db: Database) -> None:
    enqueue(db.connect(), kind=short.kind)
    async with worker(db.conninfo) as one:
        await wait_until_async(lambda: db.statuses() == {"done": 1} and not one.link.busy)
        named, _ = enqueue(db.connect(), 2, kind=short.kind)
        one.claim_loop.wake(named)
        await wait_until_async(lambda: one.claim_loop.jobs_done > 1 and not one.claim_loop.unstored_count)
        assert db.statuses() == {"done": 2, "queued": 1}
        one.claim_loop.wake()
        await wait_until_async(lambda: db.statuses() == {"done": 3})


async def test_a_worker_that_loses_the_race_for_a_job_need_not_search(db: Database) -> None:
    session = Holder(db).session
    claimed, being_claimed, finished, later = enqueue(db.connect(), 4)
    [limited] = enqueue(db.connect(), queue="limited")
    set_queue(db.connect(), "limited", max_running=5)
    await claim(db, session, claimed)
    db.execute("delete from supervisor.job where id = %s", [finished])
    db.execute("update supervisor.job set run_at = now() + interval '1 h' where id = %s", [later])
    async with await ServiceConnection.connect(db.conninfo, autocommit=True) as conn:
        with psycopg.connect(db.conninfo) as other:
            other.execute("select from supervisor.claim_one(%s, %s)", [session, being_claimed])
            for job in (claimed, being_claimed, finished):
                assert (await worker_sql.claim_one(conn, "supervisor", session=session, job_id=job)).jobs == []
            for job in (later, limited):
                assert await worker_sql.claim_one(conn, "supervisor", session=session, job_id=job) is None
