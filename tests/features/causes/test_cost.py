"""Following a job's family costs the same in a large history."""

import psycopg
import pytest

from bench.tools.ageing import Size, age
from supervisor import NewJob, SyncJob, enqueue, enqueue_many, handler, list_jobs, workflow
from supervisor.core.client.enqueueing import COPY_ABOVE
from supervisor.core.control.lineage import read_lineage
from supervisor.testing import drain
from tests.db.budgets.meter import read_so_far
from tests.support.registry import own_registry  # noqa: F401
from tests.support.sizes import FULL

HISTORY = Size(days=7, done=1_000_000 if FULL else 50_000, dead=1_000, waiting=800, keys=100, queues=2, schedules=10)


@pytest.mark.timeout(900)
def test_the_family_of_an_order_is_read_from_few_buffers(db, report):
    conn = db.connect()

    @handler("webhook", queue="orders")
    def webhook() -> None: ...

    def notify() -> None:
        webhook.enqueue(conn)

    @workflow("order", queue="orders")
    def order(job: SyncJob) -> None:
        for _ in range(10):
            job.step("notify", notify)

    age(conn, HISTORY)
    db.execute(
        "insert into supervisor.cause (job_id, parent, type) select id, id - 1, 'enqueue' from supervisor.history"
        " on conflict do nothing"
    )
    order_id = enqueue(conn, order).id
    drain(conn, queue="orders")

    with psycopg.connect(db.server.superuser_conninfo(db.name)) as reader:
        for name, read in (
            ("the page", lambda: read_lineage(reader, "supervisor", order_id).descendants),
            ("the filter", lambda: list_jobs(reader, descendants_of=order_id).jobs),
        ):
            before = read_so_far(reader)
            assert [job.status for job in read()] == ["done"] * 10
            buffers = sum(buffers for _, buffers in read_so_far(reader, before).values())
            report(f"{name}: {buffers} buffers with {HISTORY.done} jobs in the history")
            assert buffers <= 1000


def test_a_large_enqueue_in_a_job_uses_copy_and_is_atomic_with_its_causes(db):
    conn, producer = db.connect(), db.connect()
    db.execute("alter table supervisor.cause add constraint refused check (false)")
    db.execute("alter function supervisor.enqueue_many rename to unused")

    @handler("source", max_attempts=1)
    def source() -> None:
        enqueue_many(producer, [NewJob("other", queue="other")] * (COPY_ABOVE + 1))

    source.enqueue(conn)
    assert [ran.status for ran in drain(conn, queue="default")] == ["dead"]
    assert db.value("select count(*) from supervisor.job") == 0
    db.execute("alter table supervisor.cause drop constraint refused")
    source_id = source.enqueue(conn).id
    assert [ran.status for ran in drain(conn, queue="default")] == ["done"]
    assert db.rows("select parent, count(*) from supervisor.cause group by 1") == [(source_id, COPY_ABOVE + 1)]
