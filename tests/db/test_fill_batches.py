"""The claim for the rest of a batch takes only jobs that can join it, within bounded reads and all limits."""

import pytest

from supervisor.core.db.connections.link import Link
from supervisor.core.db.queries import worker as worker_sql
from supervisor.core.model.claims import CLAIM_BYTES, BatchRequest
from supervisor.errors import SessionClosed
from supervisor.queues import pause_queue, set_queue
from tests.support.jobs import enqueue_all
from tests.support.queue import DEFAULT, Holder, close_session


def of(tenant, **options):
    return {"kind": "k", "headers": {"tenant": tenant}, **options}


class Begun:
    """A worker that has claimed the first job."""

    def __init__(self, db):
        self.db, self.worker = db, Holder(db)
        [self.job] = self.worker.claim(1).answer(DEFAULT).jobs

    async def fill(self, wanted=10, most_rows=100, **options):
        batches = [BatchRequest(self.job, wanted, ["tenant"], most_rows, has_slot=True)]
        link = Link(self.db.conninfo, name="t", statement_timeout_s=15, connect_timeout_s=30)
        try:
            self.answer, self.lacking = await link.call(
                lambda conn: worker_sql.fill_batches(
                    conn, self.db.schema, session=self.worker.session, batches=batches, **options
                )
            )
        finally:
            await link.close()
        return [job.id for job in self.answer.jobs]


async def test_only_free_due_jobs_of_the_same_lane_kind_headers_and_timeout_join(db):
    differences = {"kind": "other", "queue": "other", "priority": 1, "delay": 3600, "timeout": 5, "headers": {}}
    others = [of("b"), *(of("a", **{name: value}) for name, value in differences.items())]
    first, locked, *_, fitting = enqueue_all(db, [of("a"), of("a"), *others, of("a")])
    begun, conn = Begun(db), db.connect()

    with conn.transaction():
        conn.execute("select from supervisor.job where id = %s for update", [locked])
        assert await begun.fill() == [fitting]
    assert begun.lacking == {first: 9}


@pytest.mark.parametrize("fair", [True, False])
async def test_beyond_the_row_limit_only_a_fair_key_finds_jobs(db, fair):
    ids = enqueue_all(db, [of(n, fair_key=str(n) if fair else None) for _ in range(6) for n in range(20)])

    assert await Begun(db).fill(4, most_rows=25) == (ids[20:100:20] if fair else [ids[20]])


async def test_the_only_slot_passes_other_tenants_but_no_other_kind(db):
    ids = enqueue_all(db, [of("a"), of("b"), of("a", kind="theirs"), of("a"), of("a", kind="other"), of("a")])

    assert await Begun(db).fill(in_order=True, foreign=["theirs"]) == [ids[3]]


async def test_joining_jobs_use_the_permits_of_their_queue(db):
    set_queue(db.connect(), "default", max_running=4)
    db.execute("select supervisor.count_queue(name, limited_at, '{}', '{}') from supervisor.queue")
    ids = enqueue_all(db, [of("a")] * 10)

    assert await Begun(db).fill() == ids[1:4]
    assert Holder(db).claim(5).jobs == []


@pytest.mark.parametrize(
    ("restrict", "count"),
    [
        (lambda conn: set_queue(conn, "default", max_per_worker=3), 2),
        (lambda conn: set_queue(conn, "default", rate_limit=1, rate_period=3600), 1),
        (lambda conn: pause_queue(conn, "default"), 0),
        (lambda conn: conn.execute("select supervisor.pause_kind('k')"), 0),
    ],
    ids=["max_per_worker", "rate", "paused queue", "paused kind"],
)
async def test_a_restriction_applies_although_the_batch_has_begun(db, restrict, count):
    enqueue_all(db, [of("a")] * 10)
    begun = Begun(db)
    restrict(db.connect())

    assert len(await begun.fill(running=1)) == count
    assert await begun.fill(running=1 + count) == []


async def test_payloads_beyond_the_byte_limit_are_not_sent(db):
    enqueue_all(db, [of("a")] * 4)
    begun = Begun(db)
    db.execute("update supervisor.job set payload = jsonb_build_object('x', repeat('x', %s))", [CLAIM_BYTES // 2])

    assert (len(await begun.fill()), len(begun.answer.jobs_over_byte_limit)) == (2, 1)


async def test_a_closed_session_claims_nothing(db):
    enqueue_all(db, [of("a")] * 2)
    begun = Begun(db)
    close_session(db.connect(), begun.worker.session)

    with pytest.raises(SessionClosed):
        await begun.fill()
