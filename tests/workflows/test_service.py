"""Durable jobs: what has finished never runs again, and a job that waits takes no slot."""

import time
from collections import Counter
from collections.abc import Callable
from typing import Any

import pytest

from supervisor import cancel_jobs, result_of, signal
from supervisor.errors import JobFailed
from tests.process.shared import db, service, shared, shared_in_file, shares_service  # noqa: F401
from tests.support.database import Database
from tests.support.jobs import enqueue, job
from tests.support.service import Service
from tests.support.waiting import wait_until

# ruff: noqa: F811 - the fixtures

Start = Callable[..., Service]
HANDLERS = "tests.support.durable_handlers"
DEATHS = {"restart_budget": 1000}  # for a service whose workers die in test after test


@pytest.fixture(autouse=True)
def tables(db: Database) -> None:
    db.execute("create table if not exists stock (job_id bigint); delete from stock")
    db.execute("create table if not exists charge (key text, job_id bigint); delete from charge")


def start(service: Start, **options: Any) -> Service:
    return service(**{"processes": 1, "handlers": HANDLERS, "retry_base_s": 0.01, **options})


def result(db: Database, job_id: int) -> Any:
    with db.connect() as conn:
        conn.autocommit = True
        return result_of(conn, job_id, timeout=30)


def notes(db: Database, job_id: int) -> Counter[str]:
    return Counter(row[0] for row in db.rows("select note from effects where job_id = %s", [job_id]))


def waits(db: Database, job_id: int, what: str) -> None:
    wait_until(lambda: job(db, job_id)["waits_for"] == what, 10, f"job {job_id} waits for {what}")


# -- steps -----------------------------------------------------------------------------------------


@pytest.mark.parametrize("kind", ["d.order", "d.order_sync"])
@shares_service
def test_a_job_goes_on_where_its_process_died(db: Database, service: Start, kind: str) -> None:
    start(service, processes=2, **DEATHS)
    for die in ("", "charge", "reserve", "ship"):  # one after the other: a death ends all runs of its worker
        [job_id] = enqueue(db, kind, {"die_after": die})
        assert result(db, job_id) == ["12.50", "0", "1", "2"], die
        seen = notes(db, job_id)
        assert seen.pop("died", 0) == (1 if die else 0)
        assert seen == {"charge": 1, "ship 0": 1, "ship 1": 1, "ship 2": 1, "end": 1}, die
        assert db.value("select count(*) from stock where job_id = %s", [job_id]) == 1
        [(steps,)] = db.rows("select steps from supervisor.history where id = %s", [job_id])
        names = [(step["name"], step["number"], step["kind"], step["state"]) for step in steps]
        assert names == [
            ("charge", 1, "step", "done"),
            ("reserve", 1, "transaction", "done"),
            *(("ship", number, "step", "done") for number in (1, 2, 3)),
            ("cool", 1, "sleep", "done"),
        ]
    assert db.value("select count(*) from supervisor.step") == 0, "they go with their jobs"


@shares_service
def test_failures_count_only_without_progress(db: Database, service: Start) -> None:
    start(service)
    [job_id] = enqueue(db, "d.progress", {"steps": 6})
    wait_until(lambda: job(db, job_id)["status"] == "done", 20, "the job is done after six failures")
    assert notes(db, job_id) == {f"step {number}": 1 for number in range(6)}


@shares_service
def test_a_step_is_tried_again_in_place(db: Database, service: Start) -> None:
    start(service)
    [enough] = enqueue(db, "d.retries", {"times": 2, "attempts": 3})
    assert result(db, enough) == "after 3"
    assert job(db, enough)["attempts"] == 1, "the job itself has not failed"
    [few] = enqueue(db, "d.retries", {"times": 3, "attempts": 2})
    assert result(db, few) == "after 4"
    assert [error["event"] for error in job(db, few)["errors"]] == ["failed"]


@pytest.mark.parametrize(
    ("how", "reason"),
    [
        ("nested", "step 'inner' of kind 'd.misused': it was called inside step 'outer', but steps cannot be nested"),
        ("value", "step 'value' of kind 'd.misused': the function ran, but what it returned cannot be stored"),
        ("name", "step '' of kind 'd.misused': its name must not be empty"),
    ],
)
@shares_service
def test_a_misused_step_ends_the_job_with_the_reason(db: Database, service: Start, how: str, reason: str) -> None:
    start(service)
    [job_id] = enqueue(db, "d.misused", {"how": how})
    with pytest.raises(JobFailed) as failed:
        result(db, job_id)
    assert failed.value.reason == "step"
    assert reason in (failed.value.error or "")


# -- in doubt ----------------------------------------------------------------------------------------


@pytest.mark.parametrize(("mode", "paid"), [("paid", 1), ("none", 1), ("unpaid", 1)])
@shares_service
def test_a_charge_is_found_again(db: Database, service: Start, mode: str, paid: int) -> None:
    """The process dies after the charge, or before it: there is one charge, and the job has its value."""
    start(service, **DEATHS)
    [job_id] = enqueue(db, "d.pay", {"mode": mode})
    assert result(db, job_id) == (None if mode == "none" else job_id)
    assert db.value("select count(*) from charge") == paid
    assert notes(db, job_id) == {"asked": 1}


@pytest.mark.parametrize("again", [False, True])
@shares_service
def test_a_person_answers_for_a_step_in_doubt(db: Database, service: Start, again: bool) -> None:
    start(service, **DEATHS)
    [job_id] = enqueue(db, "d.pay", {"mode": "doubt"})
    with pytest.raises(JobFailed, match="the bank does not answer for this key") as failed:
        result(db, job_id)
    assert failed.value.reason == "in_doubt"
    call = (
        "select supervisor.answer_step(%s, 'pay', p_again => true)"
        if again
        else "select supervisor.answer_step(%s, 'pay', '70')"
    )
    assert db.value(call, [job_id]) == job_id
    assert result(db, job_id) == (job_id if again else 70)
    assert db.value("select count(*) from charge") == (2 if again else 1)


# -- waiting ---------------------------------------------------------------------------------------


@shares_service
def test_a_signal_before_during_and_without_a_commit(db: Database, service: Start) -> None:
    start(service)
    with db.connect() as conn:
        conn.autocommit = True
        value = {"by": "ann", "ok": True}
        assert signal(conn, "early", value)
        assert not signal(conn, "early", "another"), "the first one counts"
        [early] = enqueue(db, "d.approval", {"name": "early"})
        assert result(db, early) == value

        [later] = enqueue(db, "d.approval", {"name": "later"})
        waits(db, later, "signal")
        assert job(db, later)["attempts"] == 0
        with pytest.raises(ZeroDivisionError), conn.transaction():
            signal(conn, "later", "undone")
            raise ZeroDivisionError
        time.sleep(0.3)
        assert job(db, later)["waits_for"] == "signal"
        db.execute("select supervisor.signal('later', '[1, 2]')")
        assert result(db, later) == [1, 2]
        assert notes(db, later) == {"start": 2}

    [late] = enqueue(db, "d.approval", {"name": "never", "timeout": 0.2})
    assert result(db, late) == "too late"


@shares_service
def test_a_signal_that_never_came_can_come_before_a_retry(db: Database, service: Start) -> None:
    start(service)
    [job_id] = enqueue(db, "d.impatient", {"name": "x"})
    with pytest.raises(JobFailed, match="no signal 'x' came in time") as failed:
        result(db, job_id)
    assert failed.value.reason == "signal"
    db.execute("select supervisor.signal('x')")
    db.execute("select supervisor.retry_job(array[%s::bigint])", [job_id])
    assert result(db, job_id) is None


def test_signals_and_waits_at_the_same_time_never_miss_each_other(db: Database, service: Start) -> None:
    start(service, processes=2, concurrency=20)
    count = 100
    jobs = [enqueue(db, "d.approval", {"name": f"race {number}"})[0] for number in range(count)]
    with db.connect() as conn:
        conn.autocommit = True
        for number in range(count):
            signal(conn, f"race {number}", number)
        assert [result_of(conn, job_id, timeout=30) for job_id in jobs] == list(range(count))


@shares_service
def test_steps_beside_a_wait_go_on(db: Database, service: Start) -> None:
    start(service)
    [job_id] = enqueue(db, "d.beside", {"name": "beside"})
    wait_until(lambda: notes(db, job_id)["chain 4"] == 1, 10, "the chain ends while the job waits")
    waits(db, job_id, "signal")
    db.execute("select supervisor.signal('beside', '\"now\"')")
    assert result(db, job_id) == "5 now"
    assert notes(db, job_id) == {f"chain {number}": 1 for number in range(5)}


# -- other jobs ------------------------------------------------------------------------------------


@shares_service
def test_child_jobs_give_their_results_in_order(db: Database, service: Start) -> None:
    start(service, processes=2)
    [job_id] = enqueue(db, "d.parent", {"count": 30})
    assert result(db, job_id) == str(sum(range(30)))
    assert db.value("select count(*) from effects where note like 'child %'") == 30
    [none] = enqueue(db, "d.parent", {"count": 0})
    assert result(db, none) == "0"


@shares_service
def test_a_child_job_fails(db: Database, service: Start) -> None:
    start(service, processes=2)
    [caught] = enqueue(db, "d.parent", {"count": 3, "failing": 1, "catch": True})
    assert result(db, caught) == "1 of 3"
    [job_id] = enqueue(db, "d.parent", {"count": 3, "failing": 2})
    with pytest.raises(
        JobFailed, match=r"1 of 3 jobs of step 'children' failed: job \d+ \(d.child\) is dead, attempts"
    ):
        result(db, job_id)
    [(child,)] = db.rows("select id from supervisor.dead_letter where kind = 'd.child' order by id desc limit 1")
    db.execute("update supervisor.dead_letter set payload = '{\"number\": 2}' where id = %s", [child])
    db.execute("select supervisor.retry_job(array[%s::bigint])", [child])
    db.execute("select supervisor.retry_job(array[%s::bigint])", [job_id])
    assert result(db, job_id) == "3"


@shares_service
def test_cancelling_a_job_cancels_those_that_it_gathers(db: Database, service: Start) -> None:
    start(service, processes=2)
    [job_id] = enqueue(db, "d.slow_parent")
    wait_until(lambda: db.value("select count(*) from effects where note = 'start'") == 1, 10, "a child runs")
    waits(db, job_id, "jobs")
    with db.connect() as conn:
        conn.autocommit = True
        cancel_jobs(conn, job_id)
    wait_until(lambda: db.value("select count(*) from supervisor.job") == 0, 10, "all three are cancelled")
    assert db.value("select count(*) from supervisor.dead_letter where status = 'cancelled'") == 3


# -- beginning again -------------------------------------------------------------------------------


@shares_service
def test_a_dead_job_restarts_at_the_chosen_step(db: Database, service: Start) -> None:
    start(service, processes=2)
    [job_id] = enqueue(db, "d.misused", {"how": "type"}, max_attempts=1)
    with pytest.raises(JobFailed, match="again"):
        result(db, job_id)
    db.execute("update supervisor.step set value = '\"seven\"' where job_id = %s", [job_id])
    db.execute("select supervisor.retry_job(array[%s::bigint])", [job_id])
    with pytest.raises(JobFailed, match=f"does not fit its return type.*jobs retry {job_id} --dry-run --from 'type'"):
        result(db, job_id)
    with pytest.raises(Exception, match="has no step 'typo'"):
        db.execute("select supervisor.retry_job_from(%s, 'typo')", [job_id])
    db.execute("select supervisor.retry_job_from(%s, 'type')", [job_id])
    with pytest.raises(JobFailed, match="again"):
        result(db, job_id)
    db.execute("delete from supervisor.dead_letter")
