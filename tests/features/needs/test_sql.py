"""Jobs that lack something outside of the database: who waits, who probes, who is charged (features/needs/sql)."""

import asyncio
from datetime import timedelta

import pytest

from supervisor import cancel_jobs
from supervisor.errors import InvalidJob
from supervisor.needs import close_need, needs, open_need
from tests.db.shared import shares_db
from tests.support.database import Database
from tests.support.needs import later, look, reported, state
from tests.support.queue import Holder, enqueue, stored

pytestmark = shares_db


def works(db: Database, age_s: float = 0.0) -> None:
    db.rows("select supervisor.need_works('{mail}', array[%s::float8])", [age_s])


def test_three_failures_in_a_row_close_a_dependency_and_one_job_probes(db: Database) -> None:
    holder = Holder(db)
    enqueue(holder.conn, 5, max_attempts=1)
    held = holder.claim(limit=5).jobs
    assert {one[0] for one in holder.settle(held, "unavailable", reason="mail", error="no answer").values()} == {
        "queued"
    }
    assert look(db) == 0
    assert state(db) == "watched"  # others may still report a success
    later(db, 1.1)
    look(db)
    [found] = needs(db.connect())
    assert (found.state, found.waiting, found.error) == ("closed", 5, "no answer")
    assert stored(db, held[0].id)["waits_for"] == "need"
    later(db, 1.1)
    assert look(db) == 1
    [probe] = holder.claim(limit=5).jobs
    holder.settle(probe, "unavailable", reason="mail")
    later(db, 4.1)
    assert look(db) == 1
    [second] = holder.claim(limit=5).jobs
    assert second.id != probe.id  # jobs take turns
    holder.ack(second)
    works(db)
    assert look(db) == 4
    assert state(db) == "opening"
    assert [job.attempt for job in holder.claim(limit=5).jobs] == [1] * 4


def test_a_job_that_fails_while_others_succeed_is_charged(db: Database) -> None:
    holder = Holder(db)
    [job_id] = enqueue(holder.conn, 1, max_attempts=2)
    for attempt, status in ((1, "queued"), (1, "queued"), (2, "dead")):
        [held] = holder.claim().jobs
        assert held.attempt == attempt
        assert holder.settle(held, "unavailable", reason="mail", base_s=0.0)[job_id][0] == status
        look(db)
        works(db)
        look(db)
        db.execute("update supervisor.job set run_at = now() where run_at < '9999-01-01'")
    assert stored(db, job_id)["reason"] == "attempts"


DAY = 86_400
REPORTED = reported("mail")


def fail_again(db: Database, holder: Holder, after_s: float, reason: str | None = "mail") -> int:
    """Let time pass, and let the next job lack the dependency. Return how many attempts it has used."""
    later(db, after_s)
    look(db)
    db.execute("update supervisor.job set run_at = now() where run_at < '9999-01-01'")
    [held] = holder.claim().jobs
    holder.settle(held, "unavailable", reason=reason, error="HTTPError: 500")
    look(db)
    return int(stored(db, held.id)["attempts"])


def test_a_job_that_fails_alone_uses_attempts_after_three_days(db: Database) -> None:
    holder = Holder(db)
    [job_id] = enqueue(holder.conn, 1, max_attempts=3)
    assert [fail_again(db, holder, after_s) for after_s in (0, DAY, 2 * DAY - 600)] == [0, 0, 0]
    assert db.rows("select job_id, type, dead from supervisor.failed_job") == [(job_id, "HTTPError", False)]

    assert [fail_again(db, holder, after_s) for after_s in (1200, 7200, 7200)] == [1, 2, 3]
    assert stored(db, job_id)["status"] == "dead"


def test_a_long_outage_of_several_jobs_uses_no_attempts(db: Database) -> None:
    holder = Holder(db)
    enqueue(holder.conn, 3)
    holder.settle(holder.claim(3).jobs, "unavailable", reason="mail")
    later(db, 2)
    look(db)
    assert [fail_again(db, holder, 2 * DAY) for _ in range(6)] == [0] * 6


def test_the_three_days_count_from_the_end_of_a_planned_closure(db: Database) -> None:
    holder = Holder(db)
    enqueue(holder.conn, 1)
    fail_again(db, holder, 0)
    close_need(holder.conn, "mail", for_=5 * DAY)
    assert [fail_again(db, holder, after_s) for after_s in (6 * DAY, 3 * DAY)] == [0, 1]


@pytest.mark.parametrize("others_succeed", [False, True])
def test_a_handler_that_raises_unavailable_never_uses_an_attempt(db: Database, others_succeed: bool) -> None:
    holder = Holder(db)
    enqueue(holder.conn, 1, max_attempts=1)
    for _ in range(4):
        assert fail_again(db, holder, 2 * DAY, REPORTED) == 0
        if others_succeed:
            works(db)
    assert look(db) == 0, "it pauses between its runs, however often others succeed"
    assert [need.name for need in needs(holder.conn)] == ["mail"]


def test_a_second_outage_costs_nothing_either(db: Database) -> None:
    holder = Holder(db)
    enqueue(holder.conn, 3, max_attempts=1)
    for _ in range(2):
        held = holder.claim(limit=3).jobs
        assert len(held) == 3
        assert {one[0] for one in holder.settle(held, "unavailable", reason="mail").values()} == {"queued"}
        look(db)
        later(db, 1.1)
        look(db)
        assert state(db) == "closed"
        works(db)
        look(db)
        assert db.value("select count(*) from supervisor.need_job where waits") == 0


def test_operators_close_a_dependency_for_a_time_and_open_it(db: Database) -> None:
    holder = Holder(db)
    conn = db.connect()
    assert close_need(conn, "mail", for_=timedelta(hours=2), by="ann")
    assert not close_need(conn, "mail", for_=60, by="bob")
    [job_id] = enqueue(conn, 1, ordering_key="a", concurrency_key="b", concurrency_limit=1)
    enqueue(conn, 1, ordering_key="a")
    look(db)
    look(db)  # it has two gates
    [held] = holder.claim(limit=5).jobs
    holder.settle(held, "held", reason="mail")
    assert look(db) == 0
    later(db, 30)
    assert look(db) == 0
    [found] = needs(conn)
    assert (found.closed_by, found.waiting) == ("bob", 1)
    later(db, 31)
    look(db)
    look(db)
    assert [job.id for job in holder.claim(limit=5).jobs] == [job_id]  # the probe; it has kept its turn
    assert open_need(conn, "mail")
    assert not open_need(conn, "mail")
    later(db, 6)
    look(db)
    later(db, 3601)
    look(db)
    assert needs(conn) == []
    with pytest.raises(InvalidJob, match="for_"):
        close_need(conn, "mail", for_=timedelta(days=40))


def test_a_cancelled_job_leaves_nothing_and_retry_after_closes_at_once(db: Database) -> None:
    holder = Holder(db)
    [job_id] = enqueue(holder.conn)
    holder.settle(holder.claim().jobs, "unavailable", reason=REPORTED, delay_s=60.0)
    look(db)
    assert state(db) == "closed"
    assert cancel_jobs(db.connect(), job_id).cancelled == 1
    assert db.value("select run_at < now() from supervisor.dead_letter")
    assert db.value("select count(*) from supervisor.need_job") == 0


@pytest.mark.parametrize("back_s", [3600.0, 86_400.0])
def test_a_clock_that_was_set_back_holds_no_job_for_ever(db: Database, back_s: float) -> None:
    holder = Holder(db)
    enqueue(holder.conn, 3)
    holder.settle(holder.claim(limit=3).jobs, "unavailable", reason="mail")
    look(db)
    later(db, 1.1)
    look(db)
    assert state(db) == "closed"
    later(db, -back_s)
    look(db)
    later(db, 1.1)
    assert look(db) == 1
    admitted = (
        "select (headers ->> 'supervisor-need:mail')::float8 / 1e6 from supervisor.job where run_at < '9999-01-01'"
    )
    closed = "select extract(epoch from closed_at)::float8 from supervisor.need"
    assert db.value(admitted) >= db.value(closed)
    db.execute("delete from supervisor.gate_note")
    later(db, 60)
    assert look(db) == 1


def test_an_open_transaction_holds_up_no_other_gate(db: Database) -> None:
    with db.connect(autocommit=False) as other:
        close_need(other, "mail")
        holder = Holder(db)
        enqueue(holder.conn, 1, ordering_key="a")
        holder.settle(holder.claim().jobs, "held", reason="mail")
        look(db)
        assert len(holder.claim().jobs) == 1
        assert db.value("select supervisor.need_works('{mail}', '{0}')") == ["mail"]


def test_async_callers(db: Database) -> None:
    async def ask() -> bool:
        import psycopg

        async with await psycopg.AsyncConnection.connect(db.conninfo) as conn:
            return await close_need(conn, "mail") and (await needs(conn))[0].name == "mail"

    assert asyncio.run(ask())


def test_jobs_are_held_together_exactly_as_one_by_one(db: Database) -> None:
    holder = Holder(db)
    enqueue(holder.conn, 50)
    single, stale, cancelled, *others = holder.claim(limit=50).jobs
    cancel_jobs(db.connect(), [cancelled.id])
    answer = holder.settle([stale._replace(token=stale.token + 1), cancelled, *others], "held", reason="mail")
    assert answer == {cancelled.id: ("cancelled", None)} | {job.id: ("queued", None) for job in others}
    assert db.value("select count(*) from supervisor.gate_note") == 1
    db.execute(
        "select supervisor.move(j, 'held', null, 'mail', null, 1, 1, 1, null) from supervisor.job j where id = %s",
        [single.id],
    )
    assert db.rows(
        "select count(*) from supervisor.job j join supervisor.need_job w on w.job_id = j.id"
        " group by (to_jsonb(j) || to_jsonb(w)) - '{id,job_id,created_at,since,payload}'::text[]"
    ) == [(48,)]


def test_a_dependency_closed_for_a_time_is_forgotten_if_no_job_comes(db: Database) -> None:
    close_need(db.connect(), "mail", for_=7200)
    for seconds, expected in ((7000, "closed"), (3000, "closed"), (1000, None)):
        later(db, seconds)
        look(db)
        assert state(db) == expected
