"""The engine patches nothing in `asyncio` or `threading`, and a patch that another library breaks is reported."""

import asyncio
from contextvars import ContextVar

import anyio
import pytest

from supervisor import Job, middleware
from supervisor.core import patches
from supervisor.core.model.hooks import hooks
from supervisor.service.worker.lifecycle import patch_probes
from tests.support.jobs import enqueue
from tests.workflows.stage import DAY, stage  # noqa: F401

# ruff: noqa: F811 - the fixtures


def test_a_worker_replaces_nothing_for_handlers_with_or_without_steps(db, service):
    service(processes=1, concurrency=1, handlers="tests.workflows.stock_handlers")
    for kind in ("no_job", "no_steps", "steps"):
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


def test_a_handler_that_gets_its_job_from_a_middleware_keeps_its_branches(stage, current_job):
    async def one(who):
        value = await current_job.get().step("charge", stage.do, who)
        await current_job.get().sleep("later", DAY)
        return value

    async def work():
        job = current_job.get()
        return await job.wait_all([job.spawn("one", one, who) for who in ("ann", "bob")])

    assert stage.play(work).result == sorted(stage.effects) == ["ann", "bob"]


def test_branches_work_with_anyio_and_the_task_factory_of_the_application(stage):
    """That one starts its tasks eagerly."""

    @middleware
    async def set_factory(job: Job):
        asyncio.get_running_loop().set_task_factory(asyncio.eager_task_factory)
        yield

    async def work(job: Job):
        async def one(who):
            with anyio.CancelScope():
                begun.append(who)
                await job.step("charge", stage.do, who)
                await job.sleep("later", DAY)

        begun = []
        both = [job.spawn("one", one, who) for who in ("ann", "bob")]
        assert begun == [], "a branch never starts before `spawn` has returned"
        await job.wait_all(both)

    try:
        assert sorted(stage.play(work).done()) == ["ann", "bob"]
    finally:
        hooks().around.pop()


async def test_a_patch_that_has_worked_in_another_worker_is_not_probed_again(monkeypatch):
    probed = []
    monkeypatch.setattr(patches, "applied", [])
    monkeypatch.setattr(patches, "on_late_use", [])
    for name in ("known", "new"):
        patch = patches.Patch(name)
        patch.probe(lambda name=name: probed.append(name) is None)
        patch.use()

    working = await patch_probes.probe_patches(trusted=["known"])

    assert (probed, working[:2]) == (["new"], ("known", "new"))


async def test_the_probes_name_patches_that_another_library_has_broken(monkeypatch):
    broken = []
    monkeypatch.setattr(patch_probes.log, "error", lambda event, patch, **_: broken.append(patch))
    monkeypatch.setattr(patches, "applied", [])
    monkeypatch.setattr(patches, "on_late_use", [])

    def used(name, works):
        patch = patches.Patch(name)
        patch.probe(lambda: works)
        patch.use()
        return patch

    intact, replaced = used("intact", True), used("replaced", False)
    await patch_probes.probe_patches()
    assert (intact.on, replaced.on, broken) == (True, False, ["replaced"])

    late = used("imported_by_a_job", False)
    assert (late.on, broken[-1]) == (False, late.name)
