"""Following a job's family costs the same in a large history."""

import psycopg
import pytest

from bench.tools.ageing import Size, age
from supervisor import SyncJob, enqueue, handler, list_jobs, workflow
from supervisor.control.lineage import read_lineage
from supervisor.testing import drain
from tests.db.budgets.meter import read_so_far
from tests.follow_ups.test_dependent_work import own_registry  # noqa: F401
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
