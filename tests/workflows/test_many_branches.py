"""The work of waiting for branches grows no faster than their number."""

import cProfile
import pstats

import pytest

from supervisor import AsyncJob, handler, workflow
from supervisor.testing import drain, run
from tests.db.budgets.meter import read_so_far
from tests.support.registry import own_registry  # noqa: F401


async def render(item: int) -> int:
    return item


@pytest.mark.parametrize("is_nested", [False, True])
def test_ten_times_the_branches_need_ten_times_the_calls(is_nested):
    @workflow("documents")
    async def documents(job: AsyncJob, count: int) -> None:
        async def page(item: int) -> int:
            return await job.step("render", render, item, item=item)

        async def document(item: int) -> int:
            return await job.spawn("page", page, item)

        branch, limit = (document, None) if is_nested else (page, 10)
        branches = [job.spawn("part", branch, n, item=n, limit=limit) for n in range(count)]
        assert await job.wait_all(branches) == [*range(count)]

    def calls(count):
        with cProfile.Profile() as profile:
            assert run(documents, count=count).status == "done"
        return pstats.Stats(profile).total_calls

    calls(1)
    assert calls(1000) < 13 * calls(100)


def test_reading_the_results_of_one_gather_reads_no_steps(db):
    conn = db.connect()

    @handler("page")
    def page() -> None: ...

    @workflow("documents")
    async def documents(job: AsyncJob) -> None:
        await job.gather("pages", [page.new_job()])
        await job.wait_for("approval")

    job_id = documents.enqueue(conn).id
    drain(conn)
    with conn.transaction():
        before = read_so_far(conn)
        ends = conn.execute("select kind, status from supervisor.gathered_ends(%s, %s)", [job_id, [job_id + 1]])
        assert ends.fetchall() == [("page", "done")]
        assert "step_pkey" not in read_so_far(conn, before)
    db.execute("update supervisor.history set finished_at = finished_at - interval '3 hours'")
    db.execute("update supervisor.step set began_at = began_at - interval '3 hours'")
    assert db.rows("select kind from supervisor.gathered_ends(%s, %s)", [job_id, [job_id + 1]]) == [("page",)]
