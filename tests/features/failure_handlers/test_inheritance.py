"""What a failure handler and child jobs take over from a failed job: its keys and its tags."""

from itertools import count

import pytest

from supervisor import Cancel, Ended, Job, cancel_jobs, delete_jobs, handler, list_jobs, workflow
from tests.db.shared import shares_db
from tests.workflows.stage import db, shared_dbs, stage  # noqa: F401

pytestmark = shares_db
# ruff: noqa: F811 - the fixtures

_kinds = count()


def declared(function, **options):
    return handler(f"heir.{next(_kinds)}", **options)(function)


def waiting_when_dead():
    def tell(job: Job, ended: Ended):
        job.wait_for("never")

    return declared(tell, queue="alerts")


def fail():
    raise Cancel("bad input")


@pytest.mark.parametrize("option", ["ordering_key", "unique_key"])
def test_a_failure_handler_holds_the_key(stage, option):
    stage.start(fail, when_dead=waiting_when_dead(), **{option: "k"})
    declared(lambda: stage.do("next"), **{option: "k"}).enqueue(stage.conn)
    assert stage.go().effects == []


def test_a_failure_handler_takes_the_concurrency_key(stage):
    stage.start(fail, when_dead=waiting_when_dead(), concurrency_key="k", concurrency_limit=1)
    assert len(list(list_jobs(stage.conn, key="k", status="queued"))) == 1


def test_child_jobs_are_cancelled_for_a_failure_handler_and_all_have_the_tags(stage):
    def part(job: Job):
        job.wait_for("never")

    async def children(job: Job):
        await job.gather("parts", [parts.new_job()])

    async def parent(job: Job):
        job.spawn("children", children, job)
        await job.wait_for("fail")
        raise ValueError("failed")

    parts, conn = declared(part), stage.conn
    options = {"when_dead": waiting_when_dead(), "tags": ["customer:7"], "max_attempts": 1}
    stage.start(parent, declare=workflow, **options).signal("fail")
    assert [one.status for one in list_jobs(conn, kind=parts.kind)] == ["cancelled"]
    assert len(list(list_jobs(conn, tags="customer:7"))) == 3
    assert delete_jobs(conn, tags="customer:7") == (0, 3), "the failure handler has not finished"


def test_a_cancel_by_filter_skips_a_failure_handler(stage):
    stage.start(fail, when_dead=waiting_when_dead())
    cancel_jobs(stage.conn, queue="alerts")
    assert [one.status for one in list_jobs(stage.conn, queue="alerts")] == ["queued"]
