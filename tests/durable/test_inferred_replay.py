"""What a guess cannot see leads to the right result or stops the job, and never to a wrong one."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import httpx
import pytest

from supervisor import Cancel, Ended, Job, handler, middleware
from supervisor.durable.inferred.branch_tasks import watch_tasks
from supervisor.model.handler import registry
from supervisor.model.hooks import hooks
from tests.db.shared import shares_db
from tests.durable.programs.world import Hidden
from tests.durable.stage import DAY, db, shared_dbs, stage, turned  # noqa: F401

pytestmark = shares_db
# ruff: noqa: F811 - the fixtures

PAGES = [f"page-{n}" for n in range(12)]
INSTALLED = """
import asyncio

async def timeout(seconds, work):
    async with asyncio.timeout(seconds):
        return await work

async def wait_for(seconds, work):
    return await asyncio.wait_for(work, seconds)
"""


def crawl(stage, address, given):
    async def work(job: Job):
        async def fetch(url):
            return str(url), await job.step("download", stage.do, url)

        pages = dict([await one for one in asyncio.as_completed(given(fetch(address(page)) for page in PAGES))])
        await job.sleep("later", DAY)
        return pages

    return stage.play(work)


@pytest.mark.parametrize(("address", "given"), [(Hidden, list), (httpx.URL, list), (httpx.URL, set)])
def test_items_without_public_attributes_keep_their_values(stage, address, given):
    assert crawl(stage, address, given).result == {page: page for page in PAGES}
    assert len(stage.effects) == len(PAGES)


def test_indistinguishable_items_stop_the_job(stage):
    assert "item=" in crawl(stage, Hidden, set).error("step")


def test_reordered_values_with_private_data_stop_the_job(stage):
    async def work(job: Job):
        for page in turned(job, "ab", "ba"):
            await job.step("download", stage.do, httpx.URL(page))
        await job.sleep("later", DAY)

    assert "another order" in stage.play(work).error("step")


@pytest.mark.parametrize("approved", [True, False])
@pytest.mark.parametrize("how", ["timeout", "wait_for"])
def test_a_timeout_of_installed_code_counts_the_wait(stage, how, approved):
    exec(INSTALLED, library := {"__name__": "common", "__file__": "/env/site-packages/common.py"})

    async def work(job: Job):
        answer = "declined"
        with suppress(TimeoutError):
            answer = await library[how](DAY, job.wait_for("approved"))
        await job.sleep("later", 9 * DAY)
        return answer

    stage.start(work).go(0 if approved else 2 * DAY).signal("approved", "shipped")
    assert stage.finish().result == ("shipped" if approved else "declined")


def test_for_programs_of_0_2_a_timeout_counts_each_run(stage, monkeypatch):
    monkeypatch.setenv("SUPERVISOR_AS_RELEASE", "0.2")

    async def work(job: Job):
        async with asyncio.timeout(DAY):
            return await job.wait_for("approved")

    assert stage.start(work).go(2 * DAY).signal("approved", "shipped").result == "shipped"


@pytest.mark.parametrize("fails", [False, True])
def test_a_thread_that_a_step_leaves_running_does_not_hold_its_job(stage, fails):
    closed, pollers = threading.Event(), []

    def connect():
        pollers.append(ThreadPoolExecutor(1).submit(closed.wait, 20))
        if fails:
            raise ConnectionError

    def work(job: Job):
        with suppress(ConnectionError):
            job.step("connect", connect)

    stage.play(work).done()
    assert not pollers[0].done()
    closed.set()


@pytest.mark.parametrize("chains", [True, False])
def test_with_a_foreign_task_factory_no_replay_picks_another_task(stage, chains):
    @middleware
    async def set_factory(job: Job):
        class Shuffled(asyncio.Task):
            def __hash__(self):
                return places.setdefault(id(self), turned(job, len(places), 7 - len(places)))

        watch_tasks(loop := asyncio.get_running_loop())  # as a worker does before its start hooks
        before, places = loop.get_task_factory(), {}
        loop.set_task_factory(lambda on, coro, **more: before(on, coro, **more) if chains else Shuffled(coro, loop=on))
        yield

    async def work(job: Job):
        done, _ = await asyncio.wait([asyncio.create_task(job.step("offer", int, hotel)) for hotel in range(8)])
        hotel = done.pop().result()
        await job.step("book", stage.do, hotel)
        await job.sleep("later", DAY)
        await job.step("confirm", stage.do, hotel)

    try:
        stage.play(work)
    finally:
        hooks().around.pop()
    assert len(set(stage.effects)) == 1
    assert stage.done() if chains else "job.wait_first" in stage.error("step")


@pytest.mark.parametrize(("tasks", "until"), [(2, "FIRST_COMPLETED"), (3, "FIRST_COMPLETED"), (2, "ALL_COMPLETED")])
@pytest.mark.parametrize("release", ["0.3", "0.4"])
def test_with_a_foreign_task_factory_arguments_may_change_after_sets_of_one_task(
    stage, tasks, until, release, monkeypatch
):
    monkeypatch.setenv("SUPERVISOR_AS_RELEASE", release)

    @middleware
    async def set_factory(job: Job):
        asyncio.get_running_loop().set_task_factory(lambda on, coro, **more: asyncio.Task(coro, loop=on, **more))
        yield

    async def work(job: Job):
        answers = [asyncio.create_task(job.wait_for(f"answer {one}")) for one in range(tasks)]
        for late in (await asyncio.wait(answers, return_when=until))[1]:
            late.cancel()
        await job.step("note", int, job.token)
        await job.sleep("later", DAY)

    try:
        stage.start(work).signal("answer 0").signal("answer 1").finish()
    finally:
        hooks().around.pop()
    assert stage.status == ("done" if release == "0.3" or (tasks, until) == (2, "FIRST_COMPLETED") else "dead")


def test_after_an_undo_all_steps_of_a_pool_keep_the_keys_of_their_items(stage):
    keys = []

    async def undo(job: Job, ended: Ended):
        await job.undo(ended.steps[0], int)

    async def work(job: Job):
        async def book(item):
            await job.step("book", lambda item: keys.append((item, job.step_key())), item)

        await job.step("open", int)
        await asyncio.gather(*map(book, turned(job, "ab", "ba")))
        if job.token == 1:
            raise Cancel("gives up")

    stage.play(work, when_dead=handler("guesses.undo")(undo)).retry().done()
    assert sorted(keys[:2]) == sorted(keys[2:])


@pytest.mark.parametrize("gathered", [False, True])
def test_a_limit_of_the_job_hits_the_same_call_however_long_a_thread_takes(stage, gathered):
    async def order(job: Job):
        with suppress(TimeoutError):
            async with job.timeout(0):
                work = asyncio.get_running_loop().run_in_executor(None, threading.Event().wait, turned(job, 0.2, 0))
                await (asyncio.gather(work) if gathered else work)
                try:
                    await job.wait_for("never")
                finally:
                    await job.step("tidy", stage.do, "tidy")
        await job.step("ship", stage.do, "ship")
        await job.sleep("rest", DAY)

    assert stage.play(order).done() == ["tidy", "ship"]


def test_a_new_version_keeps_the_timeout_that_has_fired(stage):
    async def order(job: Job):
        await job.step("charge", stage.do, "charge")
        with suppress(TimeoutError):
            async with asyncio.timeout(turned(job, 0.02, 0.01)):  # what is left until a deadline
                await asyncio.Event().wait()
        await job.step("ship", stage.do, "ship")
        await job.wait_for("go")

    registry()[stage.start(order).ran[0].kind].version = 2
    assert stage.signal("go").done() == ["charge", "ship"]
