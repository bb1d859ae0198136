"""What a handler's branches do before it has asked for a step, and if it never does."""

import asyncio
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from supervisor import Job
from supervisor.model.steps import Waiting
from tests.db.shared import shares_db
from tests.durable.stage import DAY, db, shared_dbs, stage, turned  # noqa: F401

pytestmark = shares_db
# ruff: noqa: F811 - the fixtures


async def turns(count):
    for _ in range(count):
        await asyncio.sleep(0)


async def ask_mirrors(job, gap, nested):
    """Which of two mirrors have answered when `wait` returns. In later runs they answer in another order."""

    async def mirror(name):
        if job.token > 1:
            await asyncio.sleep({"a": 0.05, "b": 0}[name] if gap else {"a": 0, "b": 0.05}[name])
        await turns(3 + (gap if name == "b" else 0))

    async def through(task):
        await task

    a, b = (asyncio.create_task(mirror(name), name=name) for name in "ab")
    tasks = [a, asyncio.create_task(through(b), name="b")] if nested else [a, b]
    done, pending = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
    for task in pending:
        task.cancel()
    return sorted(task.get_name() for task in done)


@pytest.mark.parametrize("nested", [False, True])
@pytest.mark.parametrize("gap", range(-2, 4))
def test_a_replay_finds_the_same_tasks_done_as_the_first_one(stage, gap, nested):
    seen = []

    async def fetch(job: Job):
        seen.append(await ask_mirrors(job, gap, nested))
        await job.step("note", stage.do, *seen[-1])
        await job.sleep("rest", DAY)

    in_memory = asyncio.run(ask_mirrors(Job(id=1, kind="k", token=1), gap, nested))
    assert stage.play(fetch).done() == [" ".join(in_memory)]
    assert seen == [in_memory, in_memory]


def test_a_task_that_ends_just_as_the_time_of_wait_passes_is_done_in_replays_too(stage):
    seen = []

    async def fetch(job: Job):
        async def mirror():
            await asyncio.sleep(turned(job, 0, 0.1))

        task = asyncio.create_task(mirror())
        done, _ = await asyncio.wait([task], timeout=0)
        seen.append(len(done))
        await job.sleep("rest", DAY)

    stage.play(fetch).done()
    assert seen[1:] == seen[:1]


async def notify(job, do):
    await asyncio.sleep(0.02)
    await job.step("mail", do, "mailed")


class Mailer:
    def __init__(self, job, do):
        self.job, self.do = job, do

    async def send(self):
        await asyncio.sleep(0.02)
        await self._mail()

    async def _mail(self):
        await self.job.step("mail", self.do, "mailed")


@pytest.mark.parametrize("how", ["function", "inner", "method", "thread"])
def test_a_task_on_its_way_to_the_first_step_of_the_job_gets_there(stage, how):
    kept = []

    async def welcome(job: Job):
        async def inner():
            await asyncio.sleep(0.02)
            await notify(job, stage.do)

        def plain():
            time.sleep(0.02)
            job.step("mail", stage.do, "mailed")

        starts = {
            "function": lambda: notify(job, stage.do),
            "inner": inner,
            "method": Mailer(job, stage.do).send,
            "thread": lambda: asyncio.to_thread(plain),
        }
        kept.append(asyncio.create_task(starts[how]()))

    assert stage.play(welcome).done() == ["mailed"]


@pytest.mark.parametrize("how", ["thread", "pool"])
def test_a_thread_on_its_way_to_the_first_step_of_the_job_gets_there(stage, how):
    def welcome(job: Job):
        def mail():
            time.sleep(0.02)
            job.step("mail", stage.do, "mailed")

        threading.Thread(target=mail).start() if how == "thread" else pool.submit(mail)

    with ThreadPoolExecutor() as pool:
        assert stage.play(welcome).done() == ["mailed"]


def test_a_handler_without_steps_does_not_wait_for_a_branch_without_steps(stage):
    go_on = threading.Event()

    def report(job: Job):
        def upload():
            time.sleep(0)
            assert go_on.wait(60)
            stage.do("uploaded", job.kind)

        threads.append(threading.Thread(target=upload))
        threads[0].start()

    threads = []
    assert stage.play(report).done() == []
    go_on.set()
    threads[0].join()


def test_a_step_that_no_code_shows_and_that_comes_after_the_end_does_not_run(stage):
    go_on, futures = threading.Event(), []

    def report(job: Job):
        def upload(method):
            assert go_on.wait(60)
            getattr(job, method)("upload", stage.do, "uploaded")

        futures.append(pool.submit(upload, "step"))

    with ThreadPoolExecutor() as pool:
        stage.play(report).done()
        go_on.set()
    assert (type(futures[0].exception()), stage.effects) == (Waiting, [])
