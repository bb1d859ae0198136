"""Six supervisors do not race for a single job, and no job waits for those that cannot take it.

The poll and the lease outlast every deadline here, so only a wake-up can start a job. The supervisors wait seconds for
each other instead of milliseconds, so that the counts do not depend on the machine's load.
tests/unit/test_peer_order.py has the real times.
"""

import signal

import pytest

from tests.support.jobs import enqueue, wait_done
from tests.support.service import ROOT, Service
from tests.support.waiting import wait_until

SIZE = 6
SETTINGS = {
    "handlers": "tests.support.handlers,tests.process.peer_handlers",
    "processes": 1,
    "concurrency": 2,
    "poll_every_s": 3600,
    "lease_s": 3600,
}
PATIENT = """
from supervisor.service.parent.dispatch import deferred_jobs, peer_order
peer_order.SECOND_WAIT_S, peer_order.LONGEST_WAIT_S, deferred_jobs.ANSWER_TIMEOUT_S = 1.0, 2.0, 10.0
"""
PEERS = """
select count(*)::int from supervisor.parent
 where state = 'ready' and detail @> '{"listening": true, "has_room": true}' and detail ->> 'handlers' is not null
"""


@pytest.fixture
def fleet(db, tmp_path):
    """Each supervisor also serves a queue of its own."""
    (tmp_path / "sitecustomize.py").write_text(PATIENT)
    env = {"PYTHONPATH": f"{tmp_path}:{ROOT}"}
    services = [
        Service(db, env=env, health_port="auto", queues=f"default,own-{number}", **SETTINGS) for number in range(SIZE)
    ]
    try:
        for one in services:
            one.start()
        for one in services:
            one.wait_ready()
        db.wait_for(PEERS, SIZE)
        yield services
    finally:
        for one in services:
            one.close()


def wakes(services):
    return sum(one.metric("supervisor_wakes_total", reason="notice") for one in services)


def run_one_by_one(db, count, queue="default"):
    """Each job is alone, so no claim for another job can find it."""
    done = db.value("select count(*)::int from supervisor.history")
    for number in range(1, count + 1):
        db.execute("select supervisor.enqueue('t.noop', queue => %s)", [queue])
        wait_done(db, done + number)


def until_one_wake_for_each_job(db, services, queue="default"):
    """On a busy machine the first supervisor can be late, and the others then rightly race for a while."""

    def is_orderly():
        before = wakes(services)
        run_one_by_one(db, 2 * SIZE, queue)
        return wakes(services) - before == 2 * SIZE

    wait_until(is_orderly, 90, "twelve jobs wake twelve workers")


@pytest.mark.timeout(240)
def test_a_single_job_wakes_one_worker_of_six_supervisors(db, fleet):
    until_one_wake_for_each_job(db, fleet)
    until_one_wake_for_each_job(db, fleet, "own-0")

    assert sum(one.metric("supervisor_errors_total", where="peers") for one in fleet) == 0
    assert db.value("select max(attempts) from supervisor.history") == 1


@pytest.mark.timeout(240)
def test_a_supervisor_that_computes_leaves_its_turns_to_idle_ones(db, fleet, tmp_path):
    """Pacing holds jobs back only for a second, so a second long job would share the first one's interpreter."""
    enqueue(db, "peers.compute", {"file": str(tmp_path / "end")}, queue="own-0")
    db.wait_for("select count(*)::int from effects where note = 'past pacing'", 1)

    def is_passed_over():
        before = wakes(fleet[:1])
        run_one_by_one(db, 2 * SIZE)
        return wakes(fleet[:1]) == before

    try:
        wait_until(is_passed_over, 90, "twelve jobs do not wake the worker that computes")
    finally:
        (tmp_path / "end").touch()


@pytest.mark.timeout(240)
def test_the_last_supervisor_with_room_takes_every_job(db, fleet, tmp_path):
    last, *others = fleet
    until_one_wake_for_each_job(db, fleet)

    others[0].send(signal.SIGSTOP)
    try:
        others[1].kill()
        others[2].send(signal.SIGTERM)
        for number in (4, 5):
            enqueue(db, "t.wait", {"file": str(tmp_path / "end")}, count=2, queue=f"own-{number}")
        db.wait_for("select count(*)::int from effects where note = 'start'", 4)
        run_one_by_one(db, 2 * SIZE)
    finally:
        others[0].send(signal.SIGCONT)
        (tmp_path / "end").touch()
    assert last.metric("supervisor_errors_total", where="peers") == 0
