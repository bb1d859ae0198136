"""Only a step or run that has really called the provider says whether it is away."""

import math

import pytest

from supervisor import Unavailable, signal
from supervisor.core.features.needs.call_sites import BETWEEN_STEPS, StepCalls
from tests.support.jobs import enqueue_all
from tests.support.needs import later, look, state
from tests.support.queue import Holder, enqueue, pruning
from tests.support.waiting import wait_until
from tests.workflows.outage_handlers import REFUSED

STATE = "select min(state) from supervisor.need"
WAITING = "select count(*)::int from supervisor.jobs where waits_for = 'signal'"


@pytest.fixture
def away(service, tmp_path, monkeypatch):
    """The file whose existence means that the bank is away, for a running service."""
    monkeypatch.setenv("BANK_AWAY", str(tmp_path / "away"))
    service(handlers="tests.workflows.outage_handlers", processes=1, concurrency=50, drain_timeout_s=1)
    return tmp_path / "away"


def orders(db, numbers, kind="outage.order"):
    return enqueue_all(db, [{"kind": kind, "payload": {"number": n, "signal": f"go:{n}"}} for n in numbers])


@pytest.mark.parametrize("kind", ["outage.order", "outage.group", "outage.between", "outage.long"])
def test_successful_calls_end_an_outage_even_if_their_jobs_do_not_finish(db, away, kind):
    away.touch()
    orders(db, range(40), kind)
    db.wait_for(STATE, "closed")
    away.unlink()
    db.wait_for("select count(*)::int from supervisor.need_job where waits", 0)
    assert db.value("select count(*) from supervisor.dead_letter") == 0


def test_jobs_that_finish_without_a_call_get_no_job_blamed(db, away):
    earlier = orders(db, range(200))
    db.wait_for(WAITING, len(earlier))
    away.touch()
    [new] = orders(db, [1000])
    conn, left = db.connect(), list(range(200))

    def tried_three_times():
        if left:
            signal(conn, f"go:{left.pop()}")
        assert db.value("select count(*) from supervisor.dead_letter") == 0
        return db.rows("select 1 from supervisor.need_job where job_id = %s and tries >= 3 and waits", [new])

    wait_until(tried_three_times, 30, "the new job has lacked the bank three times")
    assert db.value("select count(*) from supervisor.history") > 0
    assert db.rows("select attempts, ok_at from supervisor.job, supervisor.need where id = %s", [new]) == [(0, None)]


def test_a_job_that_fails_where_others_succeed_is_still_charged(db, away):
    [bad] = orders(db, [REFUSED])
    numbers = iter(range(10_000))

    def is_dead():
        orders(db, [next(numbers)])
        return db.rows("select 1 from supervisor.dead_letter where id = %s and reason = 'attempts'", [bad])

    wait_until(is_dead, 30, "the job has used up its attempts")


def seen(db, what, site="", kind="order", job=None):
    asked = "select supervisor.need_seen('{mail}', array[%s], array[%s], array[%s], array[%s::bigint], '{0}')"
    assert db.value(asked, [what, kind, site, job]) == []


def closed(db, holder, held=0):
    """Three jobs have lacked the need in a step, and so many others were held. Return the ids of the three."""
    lacking = enqueue(holder.conn, 3)
    holder.settle(holder.claim(limit=3).jobs, "unavailable", reason="mail")
    seen(db, "lacked", "charge")
    look(db)
    later(db, 1.1)
    look(db)
    assert state(db) == "closed"
    if held:
        enqueue(holder.conn, held)
        holder.settle(holder.claim(limit=held).jobs, "held", reason="mail")
    return lacking


@pytest.mark.parametrize(
    ("what", "site", "kind", "opens"),
    [
        ("site", "charge", "order", True),
        ("site", "ship", "order", False),
        ("site", BETWEEN_STEPS, "order", False),
        ("site", "charge", "other", False),
        ("waits", BETWEEN_STEPS, "order", False),
        ("all steps", "", "order", False),
        ("all steps", "", "other", True),
        ("run", "", "", True),
    ],
)
def test_what_counts_as_evidence(db, what, site, kind, opens):
    [first, *_] = closed(db, Holder(db))
    seen(db, what, site, kind, first)
    look(db)
    assert (state(db) != "closed") == opens


def test_probes_are_not_stuck_on_jobs_that_can_show_nothing(db):
    holder = Holder(db)
    lacking = closed(db, holder, held=20)
    probes = []
    for _ in range(6):
        later(db, 4.1)
        look(db)
        [probe] = holder.claim().jobs
        probes.append(probe.id)
        holder.ack(probe)
    assert sorted(probes[1::2]) == lacking
    seen(db, "site", "ship")  # no job is left that has lacked it
    look(db)
    assert state(db) == "opening"


def test_call_sites_are_kept_while_their_dependency_is_unavailable(db):
    closed(db, Holder(db))
    db.execute("insert into supervisor.need_site values ('gone', 'order', 'charge')")
    db.execute("update supervisor.need_site set at = at - interval '2 hours'")
    db.execute(pruning())
    assert db.rows("select need from supervisor.need_site") == [("mail",)]


def site(name, function):
    calls = StepCalls()
    calls.ended(name, function, 0.0)
    [(found, _)] = calls.pop_succeeded()
    return found


def test_numbers_in_a_name_do_not_make_another_site():
    assert site("charge:17", int) == site("charge:7f3a-09bc", int) != site("ship:17", int)
    assert site("phase 1", int) != site("phase 2", str)


@pytest.mark.parametrize("error", [ConnectionError(), ExceptionGroup("", [Unavailable("bank")]), ValueError()])
def test_an_outage_is_attributed_only_to_the_step_that_failed(error):
    calls = StepCalls()
    assert calls.outage_site(math.inf) == BETWEEN_STEPS
    calls.ended("handled", int, 0.0, KeyError())
    calls.ended("charge", int, 0.0, error)
    calls.ended("cancelled", int, 0.0, BaseException())
    calls.ended("slow", int, 0.0)
    assert calls.outage_site(math.inf) == site("charge", int)
    assert calls.outage_site(0.0) == site("slow", int), "the job's timeout has passed in it"
