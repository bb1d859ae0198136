"""A held workflow loses no cancellation and no message, and an operator can discard a message that is wrong."""

import json
from concurrent.futures import ThreadPoolExecutor

import pytest

from supervisor import SyncJob, cancel_jobs, compensate_jobs, retry_jobs, send, send_or_start, workflow
from supervisor.core.control.job_commands import RetryJobs
from supervisor.testing import drain
from tests.features.failure_handlers.previews import effects
from tests.features.failure_handlers.sagas import status
from tests.support.cli import cli  # noqa: F401
from tests.support.registry import own_registry  # noqa: F401

# ruff: noqa: F811 - the fixtures


class Cart:
    def __init__(self, db, *, is_saga=True, max_attempts=1):
        self.conn, self.did, self.first_step = db.connect(), [], "open"

        def close(result: None) -> None:
            self.did.append("close")

        @workflow("cart", compensate={"open": close} if is_saga else None, unique_key="cart", max_attempts=max_attempts)
        def cart(job: SyncJob) -> None:
            job.step(self.first_step, self.did.append, "open")
            while True:
                job.step("add", self.did.append, job.receive("item")["name"])

        self.job, self.id = cart.new_job(), cart.enqueue(self.conn).id
        self.work()

    def work(self, **options):
        self.did.clear()
        drain(self.conn, **options)
        return self.did[:]

    def held(self):
        self.first_step = "renamed"
        send(self.conn, self.id, "item", {"name": "pen"})
        assert self.work() == []
        self.first_step = "open"
        return self


@pytest.mark.parametrize("way", ["id", "key", "sql", "command"])
def test_a_cancellation_is_recorded_and_the_retry_carries_it_out(db, cli, way):
    cart = Cart(db).held()
    assert cancel_jobs(cart.conn, kind="cart") == cancel_jobs(cart.conn, key="cart", status="queued") == (0, 0)
    assert cancel_jobs(cart.conn, key="cart", dry_run=True) == (0, 1)
    if way == "sql":
        assert db.rows("select cancelled, asked from supervisor.cancel_jobs(key => 'cart')") == [(0, 1)]
    elif way == "command":
        assert "1 held" in cli("jobs", "cancel", "--key", "cart", "--yes").out
    else:
        assert cancel_jobs(cart.conn, **{"jobs": cart.id} if way == "id" else {"key": "cart"}) == (0, 1)
    assert (cart.work(), status(db, cart.id)) == ([], "dead")
    assert list(effects(db, RetryJobs(), [cart.id])) == [(None, "cancelled_instead"), ("open", "compensated")]
    retry_jobs(cart.conn, cart.id, from_start=way == "id")
    assert (cart.work(), status(db, cart.id)) == (["close"], "cancelled")
    retry_jobs(cart.conn, cart.id)
    assert cart.work() == ["open", "pen"]


def test_a_cancellation_waits_for_a_concurrent_retry_and_cancels_the_requeued_workflow(db):
    cart = Cart(db).held()
    with db.connect() as conn, ThreadPoolExecutor(1) as thread:
        with cart.conn.transaction():
            retry_jobs(cart.conn, cart.id)
            cancellation = thread.submit(cancel_jobs, conn, cart.id)
            db.wait_for(f"select cardinality(pg_blocking_pids({conn.info.backend_pid}))", 1)
        assert cancellation.result(30) == (1, 0)
    assert (cart.work(), status(db, cart.id)) == (["close"], "cancelled")


def test_a_cancellation_that_waits_for_a_retry_holds_no_job_that_the_retry_may_need(db):
    cart = Cart(db).held()
    queued_id = db.value("insert into supervisor.job (kind) values ('other') returning id")
    with db.connect() as conn, ThreadPoolExecutor(1) as thread:
        with cart.conn.transaction():
            retry_jobs(cart.conn, cart.id)
            cancel = "select what from supervisor.cancel_job(%s::bigint[])"
            cancellation = thread.submit(conn.execute, cancel, [[cart.id, queued_id]])
            db.wait_for(f"select cardinality(pg_blocking_pids({conn.info.backend_pid}))", 1)
            cart.conn.execute("select from supervisor.job where id = %s for update nowait", [queued_id])
        assert cancellation.result(30).fetchall() == [("cancelled",), ("cancelled",)]


def test_a_workflow_without_compensations_keeps_its_cancellation_too(db):
    cart = Cart(db, is_saga=False).held()
    cancel_jobs(cart.conn, cart.id)
    retry_jobs(cart.conn, cart.id)
    assert (cart.work(), status(db, cart.id)) == ([], "cancelled")


@pytest.mark.parametrize("is_cancelled", [False, True])
def test_messages_of_send_or_start_go_to_a_new_job_if_the_workflow_does_not_resume(db, is_cancelled):
    cart = Cart(db).held()
    send_or_start(cart.conn, cart.job, "item", {"name": "book"})
    if is_cancelled:
        cancel_jobs(cart.conn, cart.id)
    send_or_start(cart.conn, cart.job, "item", {"name": "ink"})
    (retry_jobs if is_cancelled else compensate_jobs)(cart.conn, cart.id)
    assert cart.work() == ["close", "open", "book", "ink"]


@pytest.mark.parametrize(("is_saga", "max_attempts"), [(True, 1), (False, 1), (True, 5)])
def test_a_wrong_message_is_named_and_can_be_discarded(db, cli, is_saga, max_attempts):
    cart = Cart(db, is_saga=is_saga, max_attempts=max_attempts)
    for value in ({"name": "pen"}, {"nmae": "ink"}, {"name": "ink"}):
        send(cart.conn, cart.id, "item", value)
    is_compensated = "close" in cart.work()
    assert (("item", "message_again") in effects(db, RetryJobs(), [cart.id])) == (max_attempts == 1)
    listed = json.loads(cli("jobs", "discard", str(cart.id), "--json").out)["messages"]
    [wrong] = [str(row["message"]) for row in listed if "nmae" in row["value"]]
    assert [cli("jobs", "discard", str(cart.id), wrong).code for _ in range(2)] == [0, 1]
    retry_jobs(cart.conn, cart.id)
    assert cart.work(ahead=600) == [*["open", "pen"] * is_compensated, "ink"]
