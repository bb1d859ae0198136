"""on_failure: a job is added for each death, and nothing waits for it."""

from itertools import count

import pytest

from supervisor import Cancel, Ended, Job, cancel_jobs, delete_jobs, enqueue, handler, list_jobs, workflow
from supervisor.errors import InvalidHandler
from tests.db.shared import shares_db
from tests.support.blocks import EMPTY_WRITE
from tests.workflows.stage import db, shared_dbs, stage  # noqa: F401

pytestmark = shares_db
# ruff: noqa: F811 - the fixtures

_kinds = count()


def declared(function, **options):
    return handler(f"alerts.{next(_kinds)}", **options)(function)


@pytest.fixture
def alert(stage):
    """An alert that keeps what it is told, and then never ends."""

    def tell(job: Job, ended: Ended):
        made.told.append(ended)
        job.wait_for("the chat is back")

    made = declared(tell, queue="alerts")
    made.told = []
    return made


def fail(order_id: int = 0):
    raise Cancel("bad input")


def test_each_death_has_one_alert_and_a_retry_does_not_wait_for_it(stage, alert):
    stage.start(fail, {"order_id": 7}, on_failure=alert, tags=["customer:7"]).go()
    [ended] = alert.told
    assert (ended.id, ended.status, ended.reason, ended.payload) == (stage.id, "dead", "cancel", {"order_id": 7})
    assert "bad input" in ended.error
    assert len(list(list_jobs(stage.conn, tags="customer:7"))) == 2
    assert (stage.retry().status, len(alert.told)) == ("dead", 2)


def test_a_deletion_by_filter_keeps_an_alert_until_it_is_given_up(stage, alert):
    stage.start(fail, on_failure=alert, tags=["customer:7"]).go()

    assert delete_jobs(stage.conn, tags="customer:7") == (1, 1)
    [left] = list_jobs(stage.conn, tags="customer:7")
    cancel_jobs(stage.conn, left.id)
    assert delete_jobs(stage.conn, tags="customer:7") == (1, 0)


@pytest.mark.parametrize("option", ["ordering_key", "unique_key"])
def test_the_next_job_of_a_key_runs(stage, alert, option):
    stage.start(fail, on_failure=alert, **{option: "k"})
    declared(lambda: stage.do("next"), **{option: "k"}).enqueue(stage.conn)
    assert (stage.go().effects, len(alert.told)) == (["next"], 1)


def test_child_jobs_go_on_and_the_alert_takes_no_concurrency_key(stage, alert):
    def part(job: Job):
        job.wait_for("never")

    async def parent(job: Job):
        children = job.spawn("parts", job.gather, "parts", [parts.new_job()])
        await job.wait_for("fail")
        assert children.done()

    parts = declared(part)
    stage.start(parent, on_failure=alert, concurrency_key="k", concurrency_limit=1, max_attempts=1).signal("fail")
    assert ([one.status for one in list_jobs(stage.conn, kind=parts.kind)], len(alert.told)) == (["queued"], 1)
    assert list(list_jobs(stage.conn, key="k", status="queued")) == []


def test_a_cancel_adds_no_alert_and_a_filter_reaches_alerts(stage, alert):
    kind = stage.start(fail, on_failure=alert).ran[0].kind
    cancel_jobs(stage.conn, enqueue(stage.conn, kind).id)
    cancel_jobs(stage.go().conn, queue="alerts")
    assert [one.status for one in list_jobs(stage.conn, kind=alert.kind)] == ["cancelled"]


def test_a_job_that_died_before_the_declaration_was_stored_gets_its_alert_once(stage, alert):
    job = declared(fail, on_failure=alert).enqueue(stage.conn)
    stage.conn.execute("select supervisor.bury(%s, 'dead', 'crashes')", [job.id])
    stage.go().go()
    assert [ended.reason for ended in alert.told] == ["crashes"]


def test_a_job_that_is_dead_after_its_transaction_has_committed_gets_an_alert(stage, alert):
    def order(job: Job, order_id: int):
        with job.transaction() as conn:
            conn.execute(EMPTY_WRITE)
        job.step("ship", stage.do, "ship")

    stage.start(order, {"order_id": 7}, on_failure=alert).go()
    assert [(ended.reason, ended.payload) for ended in alert.told] == [("committed", {"order_id": 7})]


def test_the_alert_is_cancelled_if_the_worker_was_not_lost_after_all(stage, alert):
    conn, job = stage.conn, declared(fail, on_failure=alert).at(in_=60).enqueue(stage.conn)
    stage.go()
    conn.execute("select supervisor.bury(%s, 'dead', 'crashes')", [job.id])
    conn.execute("insert into supervisor.session (id, name, expires_at) values (7, 'back', 'infinity')")
    assert conn.execute("select supervisor.reclaim(7, %s, '{0}')", [[job.id]]).fetchall() == [(job.id,)]
    assert [one.status for one in list_jobs(conn, kind=alert.kind)] == ["cancelled"]


def test_a_workflow_has_compensations_and_an_alert(stage, alert):
    def charge() -> str:
        return stage.do("charge")

    def refund(payment: str) -> None:
        stage.do("refund")

    @workflow("alerts.order", compensate={"charge": refund}, on_failure=alert)
    def order(job: Job) -> None:
        job.step("charge", charge)
        fail()

    order.enqueue(stage.conn)
    assert stage.go().effects == ["charge", "refund"]
    assert [[step.name for step in ended.steps] for ended in alert.told] == [["charge"]]


def test_an_alert_may_not_compensate(stage):
    def undo(job: Job, ended: Ended):
        job.undo(ended.steps[0], stage.do, "refund")

    def order(job: Job):
        job.step("charge", stage.do, "charge")
        fail()

    assert stage.start(order, on_failure=declared(undo)).effects == ["charge"]
    assert "when_dead" in stage.ran[-1].error


def test_the_refusal_of_a_handler_names_the_option(stage):
    with pytest.raises(InvalidHandler, match="on_failure must be a function with @handler"):
        declared(fail, on_failure=print)
    with pytest.raises(InvalidHandler, match=r"on_failure: .* must have one parameter of the type Ended"):
        declared(fail, on_failure=declared(fail))
