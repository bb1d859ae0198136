"""A large workflow collects arrivals for a moment, so that one replay handles many of them."""

import time
from datetime import timedelta

import pytest

from supervisor import AsyncJob, cancel_jobs, signal
from supervisor.core.runtime import exit_codes
from tests.db.budgets.meter import read_so_far
from tests.support.needs import look
from tests.support.queue import Holder, enqueue
from tests.support.waits import running, waits
from tests.workflows.stage import Stage

DONE_STEPS = """
insert into supervisor.step (job_id, name, number, place, kind, state, value)
select %s, 'done', n, 100 + n, 'step', 'done', 'null' from generate_series(1, %s) as n
"""
SIGNALS = [(name, "signal", None) for name in "abcdefg"]


def suspended(db, steps=6_000, open_waits=SIGNALS, **options):
    holder = Holder(db)
    held = running(db, holder, **options)
    waits(holder, held, open_waits)
    db.execute(DONE_STEPS, [held.id, steps])
    holder.settle(held, "waiting")
    return held.id


def is_woken_by(db, *names):
    for name in names:
        signal(db.connect(), name)
    look(db)
    return db.value("select count(*) > 0 from supervisor.step where state = 'woken'")


def end_the_delay(db):
    db.execute("update supervisor.job set wake_after = now()")
    db.execute("update supervisor.gate_note set at = now()")


@pytest.mark.parametrize("keys", [{}, {"ordering_key": "k"}, {"fair_key": "k"}])
def test_later_arrivals_do_not_postpone_the_wake(db, keys):
    job_id = suspended(db, **keys)
    assert not is_woken_by(db, "a")
    assert not is_woken_by(db, "b")
    [(at,)] = db.rows("select distinct at from supervisor.gate_note where key like '%%' || %s and at > now()", [job_id])
    assert at <= db.value("select now() + interval '5 seconds'")

    end_the_delay(db)
    look(db)
    assert db.rows("select name from supervisor.step where state = 'woken' order by 1") == [("a",), ("b",)]
    assert Holder(db).claim().ids == [job_id]


def test_the_last_five_arrivals_wake_at_once(db):
    suspended(db, open_waits=[*SIGNALS, ("nap", "sleep", 86_400)])
    assert not is_woken_by(db, "a", "b")
    assert is_woken_by(db, "c")


@pytest.mark.parametrize(
    "job",
    [
        {"steps": 90},
        {"open_waits": SIGNALS[:5]},
        {"open_waits": [*SIGNALS, ("soon", "signal", 50)]},
        {"open_waits": [*SIGNALS, ("asyncio.timeout", "sleep", 50)]},
        {"finish_within": timedelta(seconds=50)},
    ],
    ids=["small", "a loop beside a few idle waits", "timeout of a wait", "enclosing timeout", "deadline"],
)
def test_some_workflows_never_have_a_delay(db, job):
    suspended(db, **job)
    assert db.value("select wake_after from supervisor.job") is None
    assert is_woken_by(db, "a")


def test_a_clock_that_was_set_back_does_not_lengthen_the_delay(db):
    suspended(db)
    db.execute("update supervisor.job set wake_after = wake_after + interval '1 hour'")
    assert is_woken_by(db, "a")


def test_an_arrival_during_the_delay_does_not_read_the_finished_steps(db):
    job_id = suspended(db)
    signal(db.connect(), "g")
    with db.connect() as conn, conn.transaction():
        conn.execute("update supervisor.job set wake_after = clock_timestamp() + interval '5 seconds'")
        before = read_so_far(conn)
        assert conn.execute("select woken from supervisor.end_waits(%s)", [[job_id]]).fetchall() == [(0,)]
        entries, _ = read_so_far(conn, before)["step_pkey"]
    assert entries < 50


def test_a_cancellation_does_not_wait(db):
    job_id = suspended(db)
    assert not is_woken_by(db, "a")
    cancel_jobs(db.connect(), [job_id])
    assert db.statuses() == {"cancelled": 1}


def test_the_test_helpers_do_not_wait(db):
    async def batch(job: AsyncJob):
        async def document(number):
            await job.wait_for(f"done:{number}")
            await job.step("store", stage.do, number)

        await job.wait_all([job.spawn("document", document, number, item=number) for number in range(100)])

    stage = Stage(db.connect())
    stage.start(batch)
    stage.go()
    lengthened = "update supervisor.job set wake_after = now() + interval '5 seconds' where wake_after is not null"
    assert stage.conn.execute(lengthened).rowcount == 1
    stage.signal("done:7")
    stage.go()
    assert len(stage.effects) == 1


def test_until_idle_waits_for_a_delayed_wake(db, service):
    suspended(db)
    one = service(until_idle_s=3, processes=1)
    enqueue(db.connect(), kind="t.effect")  # the idle period begins again
    db.execute("update supervisor.job set wake_after = now() + interval '5 seconds'")
    signal(db.connect(), "a")
    assert one.wait_exit() == exit_codes.OK
    assert db.rows("select name from supervisor.step where state = 'woken'") == [("a",)]


def test_until_idle_waits_for_a_wake_that_is_overdue(db, service):
    suspended(db, steps=0)
    signal(db.connect(), "a")
    with db.connect() as conn, conn.transaction():
        conn.execute("select from supervisor.gate_note for update")  # as if the check of the timers were slow
        one = service(until_idle_s=0.1, processes=1)
        time.sleep(2)
    assert one.wait_exit() == exit_codes.OK
    assert db.rows("select name from supervisor.step where state = 'woken'") == [("a",)]
