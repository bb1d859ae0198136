"""A job keeps the version of its handler that began it."""

import pytest

from supervisor import Job
from supervisor.core.model.handler import registry
from tests.db.shared import shares_db
from tests.workflows.stage import DAY, db, shared_dbs, stage, turned  # noqa: F401

pytestmark = shares_db
# ruff: noqa: F811 - the fixtures


def deploy(stage, version):
    registry()[stage.ran[0].kind].version = version


@pytest.mark.parametrize("plain", [True, False])
@pytest.mark.parametrize("begun_by", [None, 2])
def test_a_job_keeps_the_version_that_began_it(stage, plain, begun_by):
    async def on_loop(job: Job):
        await job.step(f"way {job.version}", stage.do, job.version)
        for _ in range(2):
            await job.sleep("later", DAY)

    def in_thread(job: Job):
        job.step(f"way {job.version}", stage.do, job.version)
        for _ in range(2):
            job.sleep("later", DAY)

    deploy(stage.start(in_thread if plain else on_loop, version=begun_by), 3)
    assert stage.finish().done() == [str(begun_by or 1)]


def test_an_older_handler_leaves_the_job_to_a_newer_one(stage):
    async def work(job: Job):
        await job.wait_for("go")
        await job.step("ship", stage.do, "ship")

    deploy(stage.start(work, version=2), None)
    assert (stage.signal("go").status, stage.effects) == ("queued", [])
    deploy(stage, 2)
    assert stage.finish().done() == ["ship"]
