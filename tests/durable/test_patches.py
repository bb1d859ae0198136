"""The patches of the engine act only on handlers that need them, and change nothing that a handler can see."""

import asyncio
import sys
import threading
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from contextvars import ContextVar

import anyio
import pytest

from supervisor import Job, middleware, patches
from supervisor.durable.inferred.watch import watch
from supervisor.model.hooks import hooks
from supervisor.worker.lifecycle import patch_probes
from tests.durable.stage import DAY, stage  # noqa: F401
from tests.support.jobs import enqueue

# ruff: noqa: F811 - the fixtures


def test_a_worker_replaces_nothing_for_handlers_that_are_strict_or_have_no_steps(db, service):
    service(processes=1, concurrency=1, handlers="tests.durable.stock_handlers", replay="strict")
    for kind in ("no_job", "no_steps", "strict"):
        enqueue(db, f"stock.{kind}")
    db.wait_for(f"select json_agg(value::json) from {db.schema}.result", [[], [], []])


@pytest.fixture
def current_job():
    current = ContextVar("job")

    @middleware
    def hand_on(job: Job):
        current.set(job)
        yield

    yield current
    hooks().around.pop()


def test_a_handler_that_cannot_make_a_step_is_not_watched(stage, current_job):
    async def without_job():
        return asyncio.get_running_loop().get_task_factory() is None

    async def without_steps(job: Job):
        return await without_job()

    assert stage.play(without_job).result
    assert stage.play(without_steps, steps=False).result


def test_a_handler_with_steps_false_cannot_run_a_step(stage):
    def work(job: Job):
        job.step("charge", stage.do, "charge")

    assert "steps=False" in stage.play(work, steps=False).error("step")
    assert stage.effects == []


def test_a_handler_that_gets_its_job_from_a_middleware_keeps_its_branches(stage, current_job):
    async def one(who):
        value = await current_job.get().step("charge", stage.do, who)
        await current_job.get().sleep("later", DAY)
        return value

    async def work():
        return await asyncio.gather(one("ann"), one("bob"))

    assert stage.play(work).result == sorted(stage.effects) == ["ann", "bob"]


def test_wrappers_accept_any_argument_and_run_none_of_its_code(stage):
    class Touchy(Mapping):
        def __getattr__(self, name):
            stage.do("asked for", name)
            raise AttributeError(name)

        def __iter__(self):
            return iter([stage.do("read")])

        __getitem__ = __len__ = __call__ = lambda *_: 1

    async def use(store):
        return 1

    async def work(job: Job):
        got = []
        asyncio.get_running_loop().call_later(delay=60, callback=print).cancel()
        (thread := threading.Thread(target=got.append, args=iter(["argument"]))).start()
        with pytest.raises(RuntimeError, match="once"):
            thread.start()
        thread.join()
        with ThreadPoolExecutor() as pool:
            got += [pool.submit(Touchy(), function=None).exception() is None, pool.submit(None).exception() is None]
        return [*got, *[await one for one in asyncio.as_completed([use(Touchy()), use([Touchy()])])]]

    assert (stage.play(work).result, stage.effects) == (["argument", False, False, 1, 1], [])


def test_a_task_shows_the_coroutine_that_it_was_given(stage):
    async def work(job: Job):
        task = asyncio.create_task(given := asyncio.sleep(0.01))
        await asyncio.sleep(0)
        stack = [frame.f_code.co_name for frame in task.get_stack()]
        await task
        return stack, task.get_coro() is given

    assert stage.play(work).result == [["sleep"], True]


@pytest.mark.parametrize("known", [True, False])
def test_a_task_that_only_looks_like_one_with_steps_is_not_cancelled(stage, known):
    tasks, alive = [], []

    async def tell(job, condition):
        if condition is None:
            await asyncio.Event().wait()
        async with condition:
            await condition.wait_for(bool)

    async def work(job: Job):
        tasks.append(asyncio.create_task(tell(job, asyncio.Condition() if known else None)))
        asyncio.current_task().add_done_callback(lambda _: alive.append(not tasks[0].cancelling()))

    stage.play(work).done()
    assert alive == [True]


def test_anyio_works_with_the_task_factory_of_the_application(stage):
    """From Python 3.12 on, that one starts its tasks eagerly."""
    eager = sys.version_info >= (3, 12)

    @middleware
    async def set_factory(job: Job):
        factory = asyncio.eager_task_factory if eager else lambda loop, coro, **more: asyncio.Task(coro, loop=loop)
        asyncio.get_running_loop().set_task_factory(factory)
        yield

    async def work(job: Job):
        async def one(who):
            with anyio.CancelScope():
                begun.append(who)
                await job.step("charge", stage.do, who)
                await job.sleep("later", DAY)

        begun = []
        task = asyncio.create_task(one("ann"))
        assert begun == ["ann"] * eager
        async with anyio.create_task_group() as group:
            group.start_soon(one, "bob")
        await task

    try:
        assert sorted(stage.play(work).done()) == ["ann", "bob"]
    finally:
        hooks().around.pop()


def test_without_its_patch_a_task_gets_no_step(stage, monkeypatch):
    monkeypatch.setenv(patches.VARIABLE, "branch_tasks")

    async def work(job: Job):
        await asyncio.gather(job.step("charge", stage.do, "charge"))

    assert "job.spawn" in stage.play(work).error("step")


async def test_the_probes_name_patches_that_another_library_has_broken(monkeypatch):
    broken = []
    monkeypatch.setattr(patch_probes.log, "error", lambda event, patch, **_: broken.append(patch))
    watch(loop := asyncio.get_running_loop())
    monkeypatch.setattr(
        patches, "applied", [one for one in patches.applied if "inferred" in patches.declared()[one.name]]
    )
    monkeypatch.setattr(patches, "on_late_use", [])
    for one in patches.applied:
        monkeypatch.setattr(one, "broken", False)  # so that later tests get it back
    await patch_probes.probe_patches()
    assert broken == []
    loop.set_task_factory(None)
    monkeypatch.setattr(threading.Thread, "start", threading.Thread.start.__wrapped__)
    await patch_probes.probe_patches()
    assert sorted(broken) == ["branch_tasks", "branch_threads"]
    assert [one.name for one in patches.applied if not one.on] == broken

    late = patches.Patch("imported_by_a_job")
    late.probe(lambda: False)
    late.use()
    assert (late.on, broken[-1]) == (False, late.name)
