"""A worker claims a job at the moment when a producer or an operator locks it to change it.

PostgreSQL then locks the newest version of the row, and keeps that lock although the row no longer matches. The end of
the job's run has to wait for such a lock.
"""

from concurrent.futures import ThreadPoolExecutor

import psycopg
import pytest

from supervisor.core import adapters
from supervisor.core.db.queries import job_commands
from tests.support.queue import Holder, enqueue

# A policy is checked after a statement has read a row, and before it locks that row.
PAUSE_BEFORE_THE_LOCK = """
create function pause() returns boolean language plpgsql as $$
declare
    v_callers text;
begin
    get diagnostics v_callers = pg_context;
    if current_setting('application_name') = 'producer' and v_callers ilike '%for update%' then
        perform pg_advisory_xact_lock_shared(1);
    end if;
    return true;
end $$;
create policy pauses on supervisor.job using (pause());
alter table supervisor.job enable row level security, force row level security
"""


def wait_until_blocked(db, conn, *, by):
    db.wait_for("select pg_blocking_pids(%s)", [by.info.backend_pid], params=[conn.info.backend_pid])


def connect(db, *, deadlock_timeout):
    return psycopg.connect(
        db.server.superuser_conninfo(db.name, options=f"-cdeadlock_timeout={deadlock_timeout}"), autocommit=True
    )


@pytest.mark.pg("15", "16", "18")
@pytest.mark.parametrize("job", ["due", "next of its key"])
def test_a_replacement_that_comes_too_late_keeps_no_lock_on_the_running_job(db, job):
    worker, producer, gate = Holder(db), db.connect(autocommit=False, application_name="producer"), db.connect()
    if job == "due":
        before, [waiting] = [], enqueue(gate, unique_key="u")
    else:
        enqueue(gate, ordering_key="o")
        [waiting] = enqueue(gate, unique_key="u", ordering_key="o")
        gate.execute("select supervisor.pass_gates('-infinity', 10)")
        before = worker.claim().jobs
    db.execute(PAUSE_BEFORE_THE_LOCK)
    gate.execute("select pg_advisory_lock(1)")
    with ThreadPoolExecutor(1) as pool:
        replacing = pool.submit(enqueue, producer, unique_key="u", on_conflict="replace")
        try:
            wait_until_blocked(db, producer, by=gate)
            [running] = worker.claim(acks=before).jobs
        finally:
            gate.close()
        assert running.id == waiting
        assert replacing.result(30) != [waiting], "it has added a successor"

    worker.conn.execute("set lock_timeout = '1s'")
    worker.ack(running)

    assert db.rows("select kind, status from supervisor.jobs where id = %s", [waiting]) == [("k", "done")]


@pytest.mark.parametrize(
    ("command", "changes"), [(job_commands.cancel, "cancelled"), (job_commands.reschedule, "queued")]
)
def test_a_command_that_deadlocks_with_an_acknowledgement_is_sent_again(db, command, changes):
    """The command locks in the order of keys, and the worker in the order of ids."""
    worker, gate = Holder(db), db.connect(autocommit=False)
    last, first, between = (enqueue(worker.conn, unique_key=key)[0] for key in "cab")
    gate.execute("select from supervisor.job where id = %s for update", [between])
    with (
        connect(db, deadlock_timeout="50ms") as operator,  # so it is the operator's statement that fails
        connect(db, deadlock_timeout="1h") as worker.conn,
        ThreadPoolExecutor(2) as pool,
    ):
        try:
            with worker.conn.transaction():
                running = worker.claim(2).jobs
                commanding = pool.submit(adapters.of(operator).run, command(db.schema, [last, first, between]))
                wait_until_blocked(db, operator, by=worker.conn)
            wait_until_blocked(db, operator, by=gate)
            acknowledging = pool.submit(worker.ack, *running)
            wait_until_blocked(db, worker.conn, by=operator)
        finally:
            gate.rollback()

        assert list(commanding.result(30)) == [between]
        acknowledging.result(30)
    assert db.statuses() == {"done": 2, changes: 1}
