"""The chaos run's judge tells a broken promise from what a lost lease explains."""

from collections.abc import Callable, Iterator
from datetime import timedelta
from typing import Any

import pytest

from tests.chaos import calm, keys, load
from tests.chaos.checker import check
from tests.support.database import Database
from tests.support.freezing import freeze, thaw
from tests.support.gates import gated, look
from tests.support.proxy import Proxy
from tests.support.queue import Holder
from tests.support.service import Service

Start = Callable[..., Service]
JOB = 1


@pytest.fixture
def told(db: Database) -> Database:
    db.execute(load.SCHEMA)
    db.execute(keys.SCHEMA)
    return db


@pytest.fixture
def proxy(db: Database) -> Iterator[Proxy]:
    with Proxy(db.conninfo) as found:
        yield found


def add(db: Database, kind: str, payload: dict[str, Any]) -> int:
    conn = db.connect(autocommit=False)
    load.ask(conn, kind, [payload])
    conn.commit()
    return int(db.value("select max(job_id) from chaos_asked"))


def ran(
    db: Database, token: int, sessions: list[int], began_s: float, ended_s: float | None, *, job: int = JOB
) -> None:
    """As if a run of a job had begun under the first of *sessions*, moved to the others, and ended (None: killed)."""
    times: dict[str, object] = {"job": job, "token": token, "began": began_s, "ended": ended_s, "session": sessions[0]}
    db.execute(
        "insert into chaos_run (job_id, token, attempt, pid, note, session, at) values (%(job)s, %(token)s, 1, 1,"
        " 'begin', %(session)s, current_date + make_interval(secs => %(began)s))",
        times,
    )
    if ended_s is not None:
        db.execute(
            "insert into chaos_run (job_id, token, attempt, pid, note, at) values (%(job)s, %(token)s, 1, 1, 'end',"
            " current_date + make_interval(secs => %(ended)s))",
            times,
        )
    for number, session in enumerate(sessions):
        db.execute(
            "insert into chaos_lease (job_id, token, session, started_at, claim) values (%s, %s, %s, current_date, %s)",
            [job, token, session, number == 0],
        )


def closed(db: Database, session: int, how: str, at_s: float) -> None:
    db.execute(
        "insert into supervisor.session (id, parent, name, expires_at, closed_at, closed_as)"
        " values (%s, 1, 'w', current_date, current_date + make_interval(secs => %s), %s)",
        [session, at_s, how],
    )


def done(db: Database, *, job: int = JOB) -> None:
    db.execute("insert into chaos_asked (job_id, kind) values (%s, 'c.fast')", [job])
    db.execute(
        "insert into supervisor.history (id, finished_at, run_at, created_at, claims, attempts, max_attempts, crashes,"
        " max_crashes, priority, queue, kind) values (%s, now(), now(), now(), 2, 1, 1, 0, 1, 0, 'a', 'c.fast')",
        [job],
    )


def test_a_lease_that_passed_after_the_run_had_moved_explains_the_second_run(told: Database) -> None:
    ran(told, 1, [7, 8], 1.0, 9.0)
    closed(told, 7, "ended", 2.0)
    closed(told, 8, "reaped", 5.0)
    ran(told, 2, [9], 6.0, 7.0)
    done(told)
    verdict = check(told)
    assert verdict.clean, verdict.table()
    assert verdict.explained == {"lease passed": 1}


@pytest.mark.parametrize("how", ["held", "ended", "reaped too late"])
def test_two_runs_that_both_hold_their_lease_are_found(told: Database, how: str) -> None:
    """The first run's last session lives, was ended under it, or was reaped after the second run had begun."""
    ran(told, 1, [7, 8], 1.0, 9.0)
    closed(told, 7, "ended", 2.0)
    if how != "held":
        closed(told, 8, *{"ended": ("ended", 5.0), "reaped too late": ("reaped", 6.5)}[how])
    ran(told, 2, [9], 6.0, 7.0)
    done(told)
    verdict = check(told)
    assert [row[:3] for row in verdict.overlapping] == [(JOB, 1, 2)]
    assert bool(verdict.doubled) == (how != "reaped too late")


@pytest.mark.timeout(120)
def test_a_real_run_that_moved_and_lost_its_lease_later_breaks_no_promise(
    told: Database, service: Start, proxy: Proxy
) -> None:
    """A claim's answer is lost, so the worker moves to a new session; then its machine sleeps for too long."""
    settings: dict[str, Any] = {
        "handlers": "tests.chaos.handlers", "processes": 1, "concurrency": 2, "prefetch": 0, "lease_s": 3.0,
        "reap_every_s": 0.5, "retry_base_s": 0.05, "retry_cap_s": 1.0,
    }  # fmt: skip
    first = service(**settings, database_url=proxy.conninfo)
    job = add(told, "c.sync", {"seconds": 3.0})
    told.wait_for("select count(*) from chaos_run where note = 'begin'", 1, 10)
    proxy.lose_next("work")
    with told.connect(autocommit=False) as conn:
        load.ask(conn, "c.fast", [{}, {}])  # a single job would be claimed by its id, without `work`
    first.wait_event("session.moved", 10)
    pids = freeze(first)
    service(**{**settings, "lease_s": 30.0})
    told.wait_for("select count(*) from chaos_run where note = 'begin' and job_id = %s", 2, 20, [job])
    thaw(pids)
    told.wait_for("select count(*) from supervisor.job", 0, 30)
    verdict = check(told)
    assert verdict.overlapping == [], "its second session was reaped before the second run began"
    assert verdict.doubled == []


@pytest.mark.parametrize("beside", ["runs", "end", "left", "apart", "handed over"])
def test_a_job_is_dead_for_crashes_only_if_it_ran_alone(told: Database, beside: str) -> None:
    """Another job of the same worker was running, had ended, or had failed when the worker died.

    With "apart", it ran in the worker that had handed the job over. With "handed over", it ran in an extra worker.
    """
    ran(told, 1, [7, 8] if beside == "apart" else [7], 1.0, None)
    ran(told, 1, [7, 8] if beside == "handed over" else [7], 1.5, None, job=2)
    if beside in ("end", "left"):
        told.execute(
            "insert into chaos_run (job_id, token, attempt, pid, note, at) values (2, 1, 1, 1, %s, current_date)",
            [beside],
        )
    told.execute(
        "insert into supervisor.dead_letter (id, status, reason, finished_at, run_at, created_at, claims, attempts,"
        " max_attempts, crashes, max_crashes, priority, queue, kind, payload, headers, errors) values (%s, 'dead',"
        " 'crashes', now(), now(), now(), 1, 1, 1, 1, 1, 0, 'a', 'c.sync', '{}', '{}', jsonb_build_array("
        "jsonb_build_object('event', 'crashed', 'claims', 1, 'at', current_date + interval '3 s', 'error', 'died')))",
        [JOB],
    )
    assert [(row[0], row[-1]) for row in check(told).buried] == ([(JOB, [2])] if beside == "runs" else [])


def test_an_answer_of_another_job_and_none_at_all_are_found(told: Database) -> None:
    told.execute(
        "insert into chaos_answer (job_id, token, whom, answered, at_import) values"
        " (1, 1, 'database', 1, true), (2, 1, 'database', 1, true), (3, 1, 'thread', null, true)"
    )
    assert sorted(row[0] for row in check(told).mixed) == [2, 3]


def test_a_stalled_queue_is_reported_with_its_gate_key_and_holder(
    told: Database, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(calm, "STILL_S", 0.5)
    worker = Holder(told)
    first, second = (gated(worker.conn, order="invoice 7") for _ in range(2))
    look(worker.conn)
    worker.claim(10)
    ended = calm.wait(told, lambda: None)
    assert (ended.left, ended.over) == (2, "no job has ended for 0.5 s")
    why = {job_id: text for job_id, *_, text in check(told).stuck}
    assert "held by" in why[first]
    assert "gate order 'invoice 7'" in why[second]
    assert f"job {first} has the key" in why[second]


def test_the_recovery_phase_may_last_as_long_as_the_slowest_key_needs(told: Database) -> None:
    worker = Holder(told)
    before = calm.allowed(told)
    for _ in range(20):
        gated(worker.conn, rate=("slow", 1, timedelta(seconds=10)))
    assert calm.allowed(told) >= before + 20 * 10
