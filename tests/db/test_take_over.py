"""An extra worker takes over a claimed job, unless the job has left the session that claimed it."""

from dataclasses import replace

import psycopg
import pytest

from supervisor import cancel_jobs
from supervisor.core.db.connections.service_connection import ServiceConnection
from supervisor.core.db.queries import worker as worker_sql
from supervisor.core.model.claims import Lane, Mark
from supervisor.core.model.outcome import NOT_BEGUN_PREFIX, RECYCLED
from tests.db.shared import shares_db
from tests.support.jobs import job
from tests.support.queue import Holder, close_session, enqueue

pytestmark = shares_db


async def take_over(db, session, origin, runs):
    async with await ServiceConnection.connect(db.conninfo, autocommit=True) as conn:
        return (await worker_sql.take_over(conn, "supervisor", session=session, origin=origin, runs=runs))[0]


@pytest.mark.parametrize("offset", [0, 1000])
async def test_the_job_is_as_it_was_claimed_and_only_its_new_holder_can_end_it(db, offset):
    enqueue(db.connect(), kind="mail", payload='{"a": 1}', headers='{"h": "x"}', timeout="2.5 s", priority=7, queue="q")
    db.execute("update supervisor.job set priority = priority + %s", [offset])
    origin, extra = Holder(db), Holder(db)
    async with await ServiceConnection.connect(db.conninfo, autocommit=True) as conn:
        lanes = [Lane("q", 7 + offset)]
        answer = await worker_sql.work(
            conn, "supervisor", session=origin.session, keep=1, lanes=lanes, marks=[Mark()], limit=1
        )
    [claimed] = answer.jobs

    [taken] = await take_over(db, extra.session, origin.session, [(claimed.id, claimed.token)])

    assert replace(taken, tid="") == replace(claimed, tid="")
    assert db.rows("select lease, claims, attempts, ctid::text from supervisor.job") == [
        (extra.session, 1, 1, taken.tid)
    ]


async def test_a_job_that_was_released_cancelled_or_claimed_again_is_not_taken(db):
    enqueue(db.connect(), 4)
    origin, extra, other = Holder(db), Holder(db), Holder(db)
    kept, released, cancelled, again = origin.claim(4).jobs
    origin.settle([released, again], "released")
    cancel_jobs(db.connect(), cancelled.id)
    db.execute("update supervisor.job set lease = %s, claims = 2 where id = %s", [origin.session, again.id])
    runs = [(one.id, 1) for one in (kept, released, cancelled, again)]

    assert await take_over(db, extra.session, other.session, runs) == []
    assert [one.id for one in await take_over(db, extra.session, origin.session, runs)] == [kept.id]
    assert origin.settle(kept, "released") == {}


async def test_a_closed_session_takes_nothing(db):
    enqueue(db.connect())
    origin, extra = Holder(db), Holder(db)
    [held] = origin.claim().jobs
    close_session(extra.conn, extra.session)

    with pytest.raises(psycopg.Error, match="is closed"):
        await take_over(db, extra.session, origin.session, [(held.id, 1)])


@pytest.mark.parametrize(
    ("event", "options", "is_dead"),
    [
        ("interrupted", {"reason": "killed", "error": "interrupted (deadline): ..."}, True),
        ("interrupted", {"reason": "interrupted", "error": RECYCLED}, True),
        ("released", {"reason": "result_lost"}, True),
        ("interrupted", {"reason": "interrupted", "error": "interrupted (drain): ..."}, True),
        ("interrupted", {"reason": "lease_lost"}, True),
        ("interrupted", {"reason": "interrupted", "error": f"{NOT_BEGUN_PREFIX}, because ..."}, False),
        ("interrupted", {"reason": "need", "error": "Unavailable: mail"}, False),
        ("released", {"reason": "neighbour_died"}, False),
    ],
)
def test_an_at_most_once_job_is_not_repeated_after_an_interruption(db, event, options, is_dead):
    [once] = enqueue(db.connect(), max_attempts=1, max_crashes=0)
    others = enqueue(db.connect(), max_attempts=2, max_crashes=0) + enqueue(db.connect(), max_attempts=1)
    holder = Holder(db)

    holder.settle(holder.claim(3).jobs, event, **options)

    assert [job(db, one)["status"] for one in (once, *others)] == ["dead" if is_dead else "queued", "queued", "queued"]
    assert not is_dead or job(db, once)["last_error"]
