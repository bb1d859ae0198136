"""A response's Retry-After delays the job that received it, and other jobs only in an outage."""

import httpx
import pytest

from supervisor import Backoff, Job, handler, workflow
from supervisor.needs import needs, open_need
from supervisor.testing import drain
from tests.db.shared import shares_db
from tests.support.needs import later, look, state
from tests.support.queue import Holder, enqueue

pytestmark = shares_db


def limited(holder, count, delay_s):
    """Let so many jobs get a response with Retry-After."""
    return holder.settle(holder.claim(limit=count).jobs, "unavailable", reason="mail", delay_s=delay_s, base_s=0.0)


def test_only_the_job_waits_while_there_is_no_outage(db):
    holder = Holder(db)
    enqueue(holder.conn)
    limited(holder, 1, 600.0)

    later(db, 590)
    assert (look(db), state(db)) == (0, "watched")
    later(db, 20)
    assert look(db) == 1


def test_in_an_outage_all_jobs_wait_and_so_they_do_after_a_probe(db):
    holder = Holder(db)
    enqueue(holder.conn, 4)
    limited(holder, 3, 600.0)
    holder.settle(holder.claim().jobs, "held", reason="mail")
    later(db, 2)

    for _ in range(2):
        assert (look(db), state(db)) == (0, "closed")
        later(db, 590)
        assert look(db) == 0
        later(db, 20)
        assert look(db) == 1
        limited(holder, 1, 600.0)

    open_need(db.connect(), "mail")
    assert look(db) == 4


def test_a_job_that_is_charged_still_waits(db):
    holder = Holder(db)
    [job_id] = enqueue(holder.conn)
    limited(holder, 1, 5.0)
    look(db)
    db.rows("select supervisor.need_works('{mail}', '{0}')")
    later(db, 6)
    look(db)

    _, due_in_s = limited(holder, 1, 600.0)[job_id]

    assert 500 < due_in_s <= 600


def call_provider() -> None:
    request = httpx.Request("POST", "http://127.0.0.1/send")
    httpx.Response(429, headers={"Retry-After": "86400"}, request=request).raise_for_status()


def test_the_next_attempt_of_a_step_waits_too(db):
    @workflow("retry_after.step", needs="mail")
    def send(job: Job) -> None:
        job.step("send", call_provider, attempts=3, backoff=Backoff(0, 900))

    with db.connect(autocommit=False) as conn:
        send.enqueue(conn)

        [ran] = drain(conn)
        assert 800 < ran.due_in_s <= 900
        conn.rollback()


@pytest.mark.parametrize(
    ("name", "backoff", "waits_s"), [("none", None, 3600), ("cap", Backoff(1, 900), 900), ("function", abs, 3600)]
)
def test_the_delay_is_at_most_the_cap_of_the_backoff_or_else_an_hour(db, name, backoff, waits_s):
    send = handler(f"retry_after.{name}", needs="mail", backoff=backoff)(call_provider)

    with db.connect(autocommit=False) as conn:
        send.enqueue(conn)

        assert [len(drain(conn, ahead=ahead)) for ahead in (0, waits_s - 100, 200)] == [1, 0, 1]
        assert [need.state for need in needs(conn)] != ["closed"]
        conn.rollback()
