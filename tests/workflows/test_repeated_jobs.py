"""A `@handler` that enqueues outside a step must not suspend, because its replay would enqueue again."""

import contextlib

import pytest

from supervisor import Ended, NewJob, SyncJob, enqueue, enqueue_batch, enqueue_many, handler, middleware
from supervisor.core.model.hooks import hooks
from tests.workflows.stage import db, shared_dbs, stage  # noqa: F401

# ruff: noqa: F811 - the fixtures

LATER = {"queue": "unserved", "in_": 3600}


def send_receipt(conn, **options):
    return enqueue(conn, "receipt", **LATER, **options).id


def receipts(stage):
    return stage.conn.execute("select count(*) from supervisor.jobs where kind = 'receipt'").fetchone()[0]


@pytest.mark.parametrize(
    "add",
    [
        send_receipt,
        lambda conn: enqueue_many(conn, [NewJob("other", unique_key="1", **LATER), NewJob("receipt", **LATER)]),
        lambda conn: enqueue_batch(conn, [], NewJob("receipt", **LATER)),
    ],
)
def test_the_job_is_dead_at_its_wait_and_its_compensations_are_held(stage, add):
    @handler("refund")
    def refund(ended: Ended) -> None:
        stage.do("refunded")

    def flow(job: SyncJob) -> None:
        job.step("charge", stage.do, "charged")
        add(stage.conn)
        job.wait_for("packed")

    stage.start(flow, when_dead=refund).go()
    assert "enqueued 'receipt' outside a step" in stage.error("step")
    assert (stage.effects, receipts(stage)) == (["charged"], 1)


def test_a_replay_is_refused_too(stage):
    def flow(job: SyncJob) -> None:
        job.wait_for("packed")
        send_receipt(stage.conn)
        job.wait_for("delivered")

    assert "outside a step" in stage.start(flow).signal("packed").error("step")


def test_a_job_that_an_earlier_release_began_continues(stage):
    def flow(job: SyncJob) -> None:
        job.wait_for("packed")
        send_receipt(stage.conn)
        job.wait_for("delivered")

    stage.start(flow)
    stage.conn.execute("update supervisor.step set origin = replace(origin, '.hc ', '.h ')")
    stage.signal("packed").signal("delivered").done()


@pytest.mark.parametrize(
    "way", ["step", "unique key", "held key", "rolled back", "last", "no suspension", "middleware"]
)
def test_a_job_that_no_replay_repeats_is_allowed(stage, monkeypatch, way):
    monkeypatch.setattr(hooks(), "around", [])

    @middleware
    def audit(job):
        if way == "middleware" and not receipts(stage):
            send_receipt(stage.conn)
        yield

    def flow(job: SyncJob) -> None:
        if way == "step":
            job.step("receipt", lambda: send_receipt(stage.conn))
        elif way == "unique key":
            send_receipt(stage.conn, unique_key="receipt:1")
        elif way == "held key":
            send_receipt(stage.conn, unique_key="receipt:1", unique_states=["queued"])
        elif way == "rolled back":
            with contextlib.suppress(KeyError), stage.conn.transaction():
                send_receipt(stage.conn)
                raise KeyError
        job.wait_for("packed")
        if way in ("last", "rolled back", "no suspension"):
            send_receipt(stage.conn)
        if way == "no suspension":
            job.wait_for("packed")

    stage.start(flow).signal("packed").done()
    assert receipts(stage) == 1


@pytest.mark.parametrize("attempts", [1, 2], ids=["of the job", "of the step"])
def test_a_retry_is_allowed(stage, attempts):
    ship = stage.failing(1)

    def flow(job: SyncJob) -> None:
        send_receipt(stage.conn)
        job.step("ship", ship, attempts=attempts)

    stage.play(flow).done()
