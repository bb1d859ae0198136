"""The doctor finds jobs that are stuck in the queue. The remedy is usually to run a supervisor."""

from collections.abc import Callable

import pytest

import supervisor
from supervisor.core.runtime import encryption
from supervisor.tools.doctor import Level, Thresholds
from tests.doctor.conftest import Patient, commands, matching
from tests.support.encryption_keys import KEY, OTHER
from tests.support.queue import Holder, enqueue
from tests.support.service import Service

WARNING, PROBLEM, NOTE, OK = Level.WARNING, Level.PROBLEM, Level.NOTE, Level.OK
Start = Callable[..., Service]
SOON = Thresholds(late_s=1.0, waited_s=0.0)


def test_jobs_are_due_and_nobody_runs_them(patient: Patient, service: Start) -> None:
    patient.finds("presence", NOTE, "no supervisor runs")
    patient.db.execute("insert into supervisor.lane (queue, priority) values ('mail', 0)")
    enqueue(patient.db.connect(), kind="t.noop", queue="mail")
    patient.sees_nothing("presence", PROBLEM)  # it may be about to start
    finding = patient.finds("presence", PROBLEM, "no supervisor runs, and jobs are due in mail", limits=SOON)
    assert list(commands(finding.remedy)) == ["supervisor run"]
    service(processes=1, name="shop")
    patient.db.wait_for("select count(*)::int from supervisor.history", 1)
    report = patient.ask(limits=SOON)
    assert matching(report, "presence", OK, "1 supervisor runs: shop")
    assert report.at_least(WARNING) == tuple(f for f in report.at_least(WARNING) if f.check == "durability")


def test_queues_that_these_settings_leave_to_others(patient: Patient, service: Start) -> None:
    service(processes=1, queues="mail", name="mail only")
    enqueue(patient.db.connect(), kind="t.noop", queue="bulk")
    patient.db.wait_for("select count(*)::int from supervisor.lane where queue = 'bulk'", 1)
    finding = patient.finds("presence", NOTE, "jobs are due in bulk", limits=SOON, queues="mail")
    assert "SUPERVISOR_QUEUES" in finding.remedy
    patient.sees_nothing("presence", NOTE, limits=SOON, queues="mail,*")


def test_an_excluded_queue_is_reported_only_while_nobody_serves_it(patient: Patient, service: Start) -> None:
    service(processes=1, exclude_queues="bulk")
    enqueue(patient.db.connect(), kind="t.noop", queue="bulk")
    patient.db.wait_for("select count(*)::int from supervisor.lane where queue = 'bulk'", 1)
    unserved = patient.finds("served", NOTE, "jobs are due in bulk, which no running supervisor serves", limits=SOON)
    assert unserved.is_advice, "--fail-on note passed before this check existed"
    finding = patient.finds("presence", NOTE, "jobs are due in bulk", limits=SOON, exclude_queues="bulk")
    assert "SUPERVISOR_EXCLUDE_QUEUES" in finding.remedy
    patient.sees_nothing("served", NOTE, limits=SOON, exclude_queues="bulk")
    patient.db.execute(
        "insert into supervisor.parent (id, name, host, pid, version, state, detail, expires_at)"
        """ values (1, 'busy', 'a', 1, '0.9.0', 'ready', '{"queues": ["bulk"]}', now() + interval '1 hour')"""
    )
    patient.sees_nothing("served", NOTE, limits=SOON)
    patient.sees_nothing("presence", NOTE, limits=SOON, exclude_queues="bulk")


@pytest.mark.parametrize("fate", ["unknown", "ended", "lapsed"])
def test_jobs_and_leases_of_workers_that_are_gone(patient: Patient, service: Start, fate: str) -> None:
    """Three cases: a worker's row was deleted, a session ended while it held a job, an expired lease was not reaped."""
    db = patient.db
    db.execute("insert into supervisor.lane (queue, priority) values ('default', 0)")
    enqueue(db.connect(), kind="t.noop")
    holder = Holder(db)
    [held] = holder.claim().jobs
    db.execute("update supervisor.job set started_at = clock_timestamp() - interval '1 hour'")
    patient.sees_nothing("leases", PROBLEM, limits=SOON)
    if fate == "unknown":
        db.execute("delete from supervisor.session where id = %s", [holder.session])
    elif fate == "ended":
        db.execute(
            "update supervisor.session set closed_at = now() - interval '1 hour', closed_as = 'ended' where id = %s",
            [holder.session],
        )
    else:
        db.execute(
            "update supervisor.session set expires_at = now() - interval '1 hour', lease_s = 1 where id = %s",
            [holder.session],
        )
    check, level, words = (
        ("presence", WARNING, "1 worker lease expired more than 1.0 s ago")
        if fate == "lapsed"
        else ("leases", PROBLEM, f"1 job has been leased to dead workers for more than 1.0 s (ids {held.id})")
    )
    finding = patient.finds(check, level, words, limits=SOON)
    patient.sees_nothing(check, level, words)  # with the usual patience, a supervisor may be about to do it
    assert list(commands(finding.remedy)) == ["supervisor run"]
    service(processes=1, retry_base_s=0.01)
    db.wait_for("select count(*)::int from supervisor.history where id = %s", 1, 90, [held.id])
    patient.sees_nothing(check, level, limits=SOON)


def test_exited_supervisors_that_are_still_registered(patient: Patient) -> None:
    patient.db.execute("insert into supervisor.waiting values (1), (2)")
    patient.db.execute(
        "insert into supervisor.parent (id, name, host, pid, version, state, expires_at)"
        " values (2, 'n', 'h', 1, '0', 'ready', now() - interval '1 hour')"
    )
    patient.is_cured_of("presence", WARNING, "2 supervisors have exited but are still registered")
    assert patient.db.value("select count(*)::int from supervisor.waiting") == 0


def test_jobs_that_no_worker_can_decrypt(patient: Patient, service: Start, monkeypatch: pytest.MonkeyPatch) -> None:
    """Their kind has a handler, so the remedy is the key. With it they run at once."""
    db, known, ring = patient.db, frozenset({"t.noop"}), encryption.Keyring(KEY)
    monkeypatch.setattr(encryption, "_keyring", ring)
    monkeypatch.setattr(encryption, "_is_read", True)
    db.execute("insert into supervisor.lane (queue, priority) values ('default', 0)")
    # A new supervisor retries all postponed jobs once, which clears unknown_since. This job shows when that is over.
    db.execute("insert into supervisor.job (kind, run_at, unknown_since) values ('t.noop', now() + '5 min', now())")
    without = service(processes=1, payload_keys=OTHER)
    db.wait_for("select count(*)::int from supervisor.job", 0)
    supervisor.enqueue(db.connect(), "t.noop")
    db.wait_for("select count(*)::int from supervisor.job where unknown_since is not null", 1)
    without.stop()  # or it may hold the job for another try just when the doctor looks
    for kinds in (known, None):
        finding = patient.finds("kinds", PROBLEM, f"lacks the key that decrypts them: {ring.ids[0]}", kinds=kinds)
        assert "SUPERVISOR_PAYLOAD_KEYS" in finding.remedy
        patient.sees_nothing("kinds", WARNING, kinds=kinds)
    service(processes=1, payload_keys=f"{OTHER},{KEY}")
    db.wait_for("select count(*)::int from supervisor.job", 0, 20)
    assert matching(patient.ask(kinds=known), "kinds", OK)


def test_kinds_without_a_handler(patient: Patient, service: Start) -> None:
    """The doctor finds unknown kinds from the configured handlers, and later from the jobs that workers put back."""
    db, known = patient.db, frozenset({"t.noop"})
    db.execute("insert into supervisor.lane (queue, priority) values ('default', 0)")
    conn = db.connect()
    enqueue(conn, kind="t.noop")
    enqueue(conn, 2, kind="of tomorrow", delay="1 hour")
    finding = patient.finds("kinds", WARNING, "jobs of kind of tomorrow wait", kinds=known)
    assert "SUPERVISOR_HANDLERS" in finding.remedy
    patient.sees_nothing("kinds", WARNING, kinds=known | {"of tomorrow"})
    patient.sees_nothing("kinds", WARNING)  # the doctor was given no list of kinds
    enqueue(conn, kind="of another release")
    one = service(processes=1)
    db.wait_for("select count(*)::int from supervisor.job where unknown_since is not null", 1)
    one.stop()  # or it may hold the job for another try just when the doctor looks
    finding = patient.finds("kinds", WARNING, "jobs of kind of another release were returned to the queue", kinds=known)
    assert "the jobs are marked dead after 1 d" in finding.remedy
    db.execute("delete from supervisor.job")
    assert matching(patient.ask(kinds=known), "kinds", OK)


def test_jobs_with_an_argument_that_their_handler_does_not_accept(patient: Patient, service: Start) -> None:
    db, known = patient.db, frozenset({"t.sleep"})
    enqueue(db.connect(), kind="t.sleep", payload='{"seconds": 0, "removed": 1}')
    one = service(processes=1)
    db.wait_for("select count(*)::int from supervisor.job where unknown_since is not null", 1)
    one.stop()
    finding = patient.finds("kinds", Level.NOTE, "jobs of kind t.sleep were returned to the queue", kinds=known)
    assert "if you removed one, restore it" in finding.remedy
    assert finding.is_advice
    patient.sees_nothing("kinds", WARNING, kinds=known)


def test_a_job_that_is_interrupted_again_and_again(patient: Patient, service: Start) -> None:
    [job_id] = enqueue(patient.db.connect(), kind="t.sleep", payload='{"seconds": 3600}')
    for starts in (1, 2, 3):
        patient.sees_nothing("leases", WARNING)
        one = service(processes=1, drain_timeout_s=0.1)
        patient.db.wait_for("select count(*) from effects", starts)
        one.stop()
    patient.finds("leases", WARNING, f"three times in a row (ids {job_id})")


def test_the_due_jobs_of_a_paused_queue_need_no_supervisor(patient: Patient) -> None:
    enqueue(patient.db.connect(), kind="t.noop", queue="mail")
    patient.db.execute("select supervisor.discover()")
    patient.finds("presence", PROBLEM, "jobs are due in mail", limits=SOON)
    patient.db.execute("select supervisor.pause_queue('mail')")
    patient.sees_nothing("presence", PROBLEM, limits=SOON)
