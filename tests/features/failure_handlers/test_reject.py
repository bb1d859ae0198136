"""`Reject` compensates a workflow, alerts nobody, and is left out of retries by filter."""

import pytest

from supervisor import AsyncJob, Cancel, Ended, Reject, handler, on_error, retry_jobs, workflow
from supervisor.core.model.hooks import hooks
from supervisor.testing import run
from tests.db.shared import shares_db
from tests.workflows.stage import db, shared_dbs, stage  # noqa: F401

pytestmark = shares_db
# ruff: noqa: F811 - the fixtures


def decline() -> None:
    raise Reject("card declined")


def give_up() -> None:
    raise Cancel("broken")


def saga(stage, where="workflow", **options):
    def refund(payment: str) -> None:
        stage.do("refund")

    async def fulfil(job: AsyncJob):
        async def branch():
            await job.step("check", decline)

        await job.step("charge", stage.do, "charge")
        if where == "workflow":
            decline()
        if where == "group":
            raise ExceptionGroup("both", [Cancel("broken"), Reject("card declined")])
        await (job.wait_all([job.spawn("branch", branch)]) if where == "branch" else branch())

    return stage.play(fulfil, declare=workflow, **{"compensate": {"charge": refund}, **options})


@pytest.mark.parametrize("where", ["workflow", "step", "branch", "group"])
def test_a_rejected_workflow_is_cancelled_and_compensated_without_an_alert(stage, where, monkeypatch):
    @handler("alert")
    def alert(ended: Ended):
        stage.do("on_failure")

    monkeypatch.setattr(hooks(), "errors", [])
    on_error(lambda job, error: stage.do("on_error"))
    saga(stage, where, on_failure=alert)
    assert (stage.status, stage._column("reason"), stage.effects) == ("cancelled", "rejected", ["charge", "refund"])
    assert (stage.ran[0].status, stage.ran[0].reason) == ("cancelled", "rejected")
    assert stage._column("last_error").startswith("Reject: card declined")
    assert stage.conn.execute("select count(*) from supervisor.failed_job").fetchone() == (0,)


def test_only_a_retry_by_id_reaches_a_rejected_job(stage):
    saga(stage)
    for dry_run in (True, False):
        assert retry_jobs(stage.conn, status=["dead", "cancelled"], dry_run=dry_run).retried == 0
        statement = "select retried from supervisor.retry_jobs(statuses => '{dead,cancelled}', dry_run => %s)"
        assert stage.conn.execute(statement, [dry_run]).fetchone() == (0,)
    assert stage.retry().effects == ["charge", "refund"] * 2


def test_a_compensation_that_rejects_is_dead(stage):
    def refund(payment: str) -> None:
        decline()

    saga(stage, compensate={"charge": refund})
    assert (stage.ran[-1].status, stage.ran[-1].reason) == ("dead", "cancel")


def test_a_sync_handler_can_reject_without_a_database(stage):
    ran = run(handler("declines")(decline))
    assert (ran.status, ran.reason) == ("cancelled", "rejected")
    assert run(handler("gives up")(give_up)).status == "dead"
