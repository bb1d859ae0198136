"""A step whose result cannot be stored has had its effect, so a retry does not run it again."""

from supervisor import Job
from tests.db.shared import shares_db
from tests.workflows.stage import db, shared_dbs, stage  # noqa: F401

pytestmark = shares_db
# ruff: noqa: F811 - the fixtures


def test_the_job_is_dead_and_a_retry_says_why(stage):
    def order(job: Job):
        job.step("load", lambda: [stage.do("loaded"), object()])
        job.step("tell", stage.do, "told")

    assert "cannot be stored" in stage.play(order).error("step")
    assert "could not be stored" in stage.retry().error("step")
    assert stage.effects == ["loaded"]
