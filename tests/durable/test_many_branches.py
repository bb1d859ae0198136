"""The work of waiting for branches grows no faster than their number."""

import cProfile
import pstats

import pytest

from supervisor import AsyncJob, workflow
from supervisor.testing import run
from tests.follow_ups.test_dependent_work import own_registry  # noqa: F401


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
