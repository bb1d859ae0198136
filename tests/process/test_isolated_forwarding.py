"""The parent sends the routine statements of isolated runs, which need their own connection only if it cannot."""

import signal

import pytest

from supervisor.core.runtime import exit_codes
from tests.process.apart import DEADLINE_S, pids, start, wait_started, wait_status
from tests.support.jobs import enqueue, job
from tests.support.waiting import wait_until

FORWARDER = "pg-supervisor isolated"
PATIENT = {"lease_s": 600, "statement_timeout_s": 60}
"""A worker waits for the parent even on a slow machine."""
NOTE_WRITES = """
create table writes (client text, backend int, xact bigint, job bigint, session bigint);
create function note_write() returns trigger language plpgsql security definer as $$
begin
    insert into public.writes
    values (current_setting('application_name'), pg_backend_pid(), txid_current(),
            case when tg_table_name = 'job' then old.id end,
            case when tg_table_name = 'session' then new.id end);
    return null;
end $$;
create trigger note_write after update of lease or delete on supervisor.job for each row execute function note_write();
create trigger note_write after insert or update of closed_at on supervisor.session
   for each row execute function note_write();
"""


@pytest.mark.parametrize(("kind", "of_sessions"), [("a.empty", 2), ("a.empty_reused", 0)])
def test_an_empty_run_stays_within_its_budget_of_connections_and_commits(db, service, kind, of_sessions):
    runs, processes = 12, 2
    one = start(service, isolated_workers=processes, **PATIENT)
    db.execute(NOTE_WRITES)

    wait_status(db, enqueue(db, kind, count=runs), "done")
    assert one.stop() == exit_codes.OK

    # The regular worker has one more connection, and its session is closed.
    assert db.value("select count(distinct backend) from writes") <= processes + 1
    assert db.value("select count(distinct xact) from writes where job is not null") <= 3 * runs  # claim, move, ack
    assert db.value("select count(*) from writes where session is not null") <= of_sessions * runs + 2 * processes + 1


@pytest.mark.parametrize("kind", ["a.empty", "a.clears_environment"])
def test_each_isolated_run_is_in_the_metrics(db, service, kind):
    one = start(service, health_port="auto")

    wait_status(db, enqueue(db, kind, count=3), "done")

    for name, labels in [("jobs_total", {"outcome": "done"}), ("job_run_seconds_count", {})]:
        wait_until(lambda: one.metric(f"supervisor_{name}", kind=kind, **labels) == 3, DEADLINE_S)  # noqa: B023


def test_a_payload_that_is_too_large_for_a_message_reaches_its_run(db, service):
    start(service, **PATIENT)

    wait_status(db, jobs := enqueue(db, "a.alone", {"file": "x" * 9 * 2**20}), "done")

    assert len(pids(db, jobs)) == 1


def test_a_run_stores_its_success_while_the_parent_is_frozen(db, service, tmp_path):
    one = start(service, lease_s=600, statement_timeout_s=5)
    wait_started(db, jobs := enqueue(db, "a.alone", {"how": "wait", "file": str(tmp_path / "end")}))

    one.send(signal.SIGSTOP)
    try:
        (tmp_path / "end").touch()
        wait_status(db, jobs, "done")
    finally:
        one.send(signal.SIGCONT)  # it now sends the acknowledgement again

    wait_status(db, enqueue(db, "a.alone"), "done")
    assert (len(pids(db, jobs)), job(db, jobs[0])["attempts"]) == (1, 1)


def test_a_run_stores_its_success_after_the_connections_of_the_forwarder_have_broken(db, service, tmp_path):
    start(service, **PATIENT)
    wait_started(db, jobs := enqueue(db, "a.alone", {"how": "wait", "file": str(tmp_path / "end")}))

    assert db.terminate_sessions(FORWARDER) > 0
    (tmp_path / "end").touch()

    wait_status(db, jobs, "done")
    assert (len(pids(db, jobs)), job(db, jobs[0])["attempts"]) == (1, 1)
