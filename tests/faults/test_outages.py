"""The database freezes, is down, or has no free connection. The service waits, and recovers soon afterwards.

A freeze is a SIGSTOP of the server: connections stay open, and neither an answer nor an error arrives.
"""

import os
import signal
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager

import pytest

from supervisor.core.client.enqueueing import enqueue, enqueue_many
from supervisor.core.model.new_job import NewJob
from tests.faults.outages import BACK_S, WARM_UP, Load, all_done, assert_every_part_works, error_rates, wait_out
from tests.support import proc
from tests.support.database import Database
from tests.support.fault_handlers import MODULES
from tests.support.freezing import freeze, thaw
from tests.support.proxy import Proxy
from tests.support.servers import Server
from tests.support.service import Service
from tests.support.sizes import FULL, within
from tests.support.waiting import wait_until

Start = Callable[..., Service]
MEMORY_MB, MEMORY_EVERY_S = 50, 0.25 if FULL else 2.0
# 4 workers at 500 jobs/s, frozen for 30 s, then for 3 leases. A lease that outlives a freeze must do so with a
# renewal that was due just when it began, and before the service fences itself at 0.7 of it.
WORKERS, PER_S = (4, 500) if FULL else (2, 200)
FREEZE_S, LONG_LEASE_S = (30.0, 60.0) if FULL else (6.0, 15.0)
SHORT_LEASE_S = 10.0 if FULL else 3.0
# The database is down for so long when the service starts, and for so long under load.
DOWN_AT_START_S, AWAY_S = (60.0, 90.0) if FULL else (4.0, 8.0)


@contextmanager
def frozen(server: Server) -> Iterator[None]:
    """Stop every process of the server; they go on at the end."""
    pids = [server.pid, *(process.pid for process in proc.children(server.pid))]
    try:
        for pid in pids:
            proc.kill(pid, signal.SIGSTOP)
        yield
    finally:
        for pid in [*(process.pid for process in proc.children(server.pid)), *pids]:
            proc.kill(pid, signal.SIGCONT)


def memory(service: Service) -> int:
    """Bytes that the parent and the workers have to themselves."""
    return sum(_private(pid) for pid in [service.parent_pid, *service.worker_pids()])


def _private(pid: int) -> int:
    try:
        with open(f"/proc/{pid}/smaps_rollup") as file:
            return sum(int(line.split()[1]) * 1024 for line in file if line.startswith("Private_"))
    except OSError:
        return 0


@pytest.mark.slow
@pytest.mark.timeout(300 if FULL else 150)
def test_a_freeze_shorter_than_the_lease_costs_no_second_run(db: Database, server: Server, service: Start) -> None:
    """Frozen longer than every statement limit, shorter than the lease: each job done once."""
    one = service(
        handlers=MODULES, processes=WORKERS, concurrency=10, lease_s=LONG_LEASE_S, renew_every_s=2,
        statement_timeout_s=1, connect_timeout_s=1,
    )  # fmt: skip
    load = Load(db, PER_S)
    load.start()
    db.wait_for("select count(*) > 200 from supervisor.history", True, 20)
    before, most = memory(one), 0

    def look() -> None:
        nonlocal most
        most = max(most, memory(one))

    with frozen(server):
        wait_out(FREEZE_S, look, MEMORY_EVERY_S)
    enough = 7 * PER_S if FULL else len(load.jobs) + PER_S
    db.wait_for("select count(*) > %s from supervisor.history", True, 30, [enough])
    jobs = load.stop()
    all_done(db, jobs)
    look()
    ran = Counter(db.effects("done").values())
    print(f">>> {len(jobs)} jobs, runs {dict(ran)}, memory +{(most - before) / 2**20:.1f} MB")
    print(f">>> most lines of one second: {error_rates(one.log)}")
    assert set(ran) == {1}
    assert db.rows("select id from supervisor.history where attempts <> 1 or crashes <> 0") == []
    assert one.metric("supervisor_leases_lost_total") == 0
    assert most - before < MEMORY_MB * 2**20
    assert max(error_rates(one.log).values(), default=0) <= 2  # one per second and process, seen through a window
    assert len(one.worker_pids()) == WORKERS
    assert one.stop() == 0


@pytest.mark.slow
@pytest.mark.timeout(300 if FULL else 150)
@pytest.mark.parametrize("fence", [False, True], ids=["unfenced", "fenced"])
def test_after_three_leases_of_silence_second_runs_are_lost_leases(
    db: Database, service: Start, proxy: Proxy, fence: bool
) -> None:
    """A hears nothing for 3 leases while B works on. Runs minus jobs are the lost leases; nothing is stuck."""
    first = service(
        handlers=MODULES, processes=WORKERS, concurrency=5, prefetch=0, lease_s=SHORT_LEASE_S, statement_timeout_s=1,
        fence=fence, retry_base_s=0.05, env={"SUPERVISOR_DATABASE_URL": proxy.conninfo},
    )  # fmt: skip
    load = Load(db, PER_S // 2 if not FULL else PER_S)
    second = service(handlers=MODULES, processes=1, concurrency=10, lease_s=SHORT_LEASE_S, retry_base_s=0.05)
    stopped = freeze(second)  # so that A has all the long ones
    conn = db.connect()
    slow = [enqueue(conn, "f.slow", {"seconds": 2 + SHORT_LEASE_S}).id for _ in range(6)]
    db.wait_for("select count(*) from effects where note = 'start'", 6, 10)
    thaw(stopped)
    load.start()
    db.wait_for("select count(*) > %s from supervisor.history", True, 20, [min(100, WARM_UP)])
    before, most = memory(first), 0

    def look() -> None:
        nonlocal most
        most = max(most, memory(first))

    proxy.freeze()
    if not FULL:
        load.per_s = 2  # from now on, only B gets these jobs
    wait_out(0.5 + 3 * SHORT_LEASE_S, look, MEMORY_EVERY_S)
    # If A was cut off in a sweep, B can reap only after the server has ended that transaction, which takes 10 s.
    db.wait_for("select count(*)::int from supervisor.session where closed_as = 'reaped'", WORKERS, 20)
    proxy.thaw()
    jobs = load.stop()
    all_done(db, [*jobs, *slow], 60)
    runs = Counter(db.effects("start")) | Counter(db.effects("done"))
    repeated = sum(runs.values()) - len(runs)
    again = {job: count - 1 for job, count in runs.items() if count > 1}
    wait_until(lambda: first.metric("supervisor_leases_lost_total") >= repeated, 15, f"{again} count as lost leases")
    lost = first.metric("supervisor_leases_lost_total")
    crashes = db.value("select coalesce(sum(crashes), 0)::int from supervisor.history")
    reaped = second.metric("supervisor_reaped_total")
    print(f">>> {len(runs)} jobs, {repeated} repeated, {lost:g} lost, {crashes} crashes, {reaped:g} reaped")
    print(f">>> memory +{(most - before) / 2**20:.1f} MB; lines of one second: {error_rates(first.log)}")
    assert second.metric("supervisor_leases_lost_total") == 0
    assert repeated == lost
    assert repeated >= len(slow)
    assert most - before < MEMORY_MB * 2**20
    assert max(error_rates(first.log).values()) <= 2
    assert second.stop() == 0
    assert first.stop() == 0, "what was cut by a fence is no part of this stop"


@pytest.mark.slow
@pytest.mark.timeout(150)
def test_a_frozen_server_that_comes_back_finds_its_supervisor_before_its_reaper(
    db: Database, server: Server, service: Start
) -> None:
    """No supervisor could renew its leases, so none counts as dead. No job is charged or runs twice."""
    one = service(
        handlers=MODULES, processes=2, concurrency=5, lease_s=3, reap_every_s=0.05, statement_timeout_s=1, fence=False
    )
    conn = db.connect()
    jobs = [enqueue(conn, "f.slow", {"seconds": 14.0}).id for _ in range(4)]
    db.wait_for("select count(*) from effects where note = 'start'", 4, 10)
    with frozen(server):
        wait_out(9.5)
    all_done(db, jobs)
    assert db.effects("start") == dict.fromkeys(jobs, 1)
    assert db.rows("select distinct attempts, crashes from supervisor.history") == [(1, 0)]
    assert one.metric("supervisor_leases_lost_total") == 0
    assert one.stop() == 0


@pytest.mark.slow
@pytest.mark.timeout(150)
def test_claims_stop_while_results_wait_at_their_limit(db: Database, service: Start, proxy: Proxy) -> None:
    """A worker stops claiming while it cannot store results, so its memory is bounded.

    Later it stores all of them at once, and must then claim again without a wake-up.
    """
    one = service(
        handlers=MODULES, processes=1, concurrency=4, prefetch=100, max_unacked=20, lease_s=30, statement_timeout_s=5,
        env={"SUPERVISOR_DATABASE_URL": proxy.conninfo},
    )  # fmt: skip
    gate = db.connect(autocommit=False)
    gate.execute("lock table supervisor.history in exclusive mode")  # acks wait here, claims would not
    jobs = [job.id for job in enqueue_many(db.connect(), [NewJob("t.effect")] * 300)]
    still = wait_settled(db)
    print(f">>> {still} jobs had run when no result could be stored")
    assert still <= 4 + 100 + 20
    proxy.freeze()
    gate.commit()
    assert wait_settled(db) == still
    proxy.thaw()
    all_done(db, jobs)
    assert set(db.effects("done").values()) == {1}
    assert one.metric("supervisor_leases_lost_total") == 0
    assert one.stop() == 0


def wait_settled(db: Database) -> int:
    """The number of effects, once it has not changed for a second."""
    last, since = -1, time.monotonic()

    def still() -> bool:
        nonlocal last, since
        found = db.value("select count(*)::int from effects")
        if found != last:
            last, since = found, time.monotonic()
        return time.monotonic() - since > 1

    wait_until(still, 20, "no more effects")
    return last


@pytest.mark.slow
@pytest.mark.timeout(150)
def test_a_service_starts_while_the_database_is_down(db: Database, server: Server, service: Start) -> None:
    """It waits with growing pauses, alive and not ready, and works as soon as there is a database."""
    db.grant_roles(db.schema)
    server.stop("immediate")
    one = Service(
        db,
        handlers=MODULES,
        processes=1,
        health_port="auto",
        run_dir=f"/tmp/pgsv-run-{os.getpid()}",
        connect_timeout_s=2,
    )
    with one:
        one.wait_event("database.unreachable", 10)
        wait_out(DOWN_AT_START_S)
        assert one.alive
        server.start()
        started = time.monotonic()
        one.wait_ready(15)
        job = enqueue(db.connect(), "t.effect").id
        db.wait_for("select status from supervisor.jobs where id = %s", "done", 10, [job])
        print(f">>> first job done {time.monotonic() - started:.1f} s after the server was back")
        said = len([event for event in one.log if event["event"] == "database.unreachable"])
        print(f">>> {said} lines in {DOWN_AT_START_S:g} s")
        assert said <= DOWN_AT_START_S + 3, "at most one line per second"
        if FULL:
            assert said < 0.75 * DOWN_AT_START_S, "the pauses grow"
        assert one.stop() == 0


@pytest.mark.timeout(300 if FULL else 180)
def test_an_outage_under_load_ends_when_the_database_is_back(db: Database, server: Server, service: Start) -> None:
    """The server crashes and restarts. Within 10 s every part works again and the backlog is gone."""
    one = service(handlers=MODULES, processes=2, concurrency=10, renew_every_s=2, retry_base_s=0.1, poll_every_s=60)
    workers = one.worker_pids()
    load = Load(db, 100)
    load.start()
    db.wait_for("select count(*) > %s from supervisor.history", True, 20, [WARM_UP])
    live: list[tuple[int, float]] = []

    def look() -> None:
        asked = time.monotonic()
        live.append((one.get("/livez")[0], time.monotonic() - asked))

    assert one.get("/readyz")[0] == 200
    server.stop("immediate")
    gone = time.monotonic()
    wait_until(lambda: one.get("/readyz")[0] == 503, BACK_S, "not ready")
    print(f">>> not ready after {time.monotonic() - gone:.1f} s")
    wait_out(gone + AWAY_S - time.monotonic(), look)
    server.start()
    back = time.monotonic()
    wait_until(lambda: one.get("/readyz")[0] == 200, BACK_S, "ready again")
    print(f">>> ready after {time.monotonic() - back:.1f} s")
    wait_until(lambda: one.metric("supervisor_listening") == 1, back + BACK_S - time.monotonic(), "it listens again")
    db.wait_for("select count(*) < 30 from supervisor.job", True, max(1.0, back + BACK_S - time.monotonic()))
    print(f">>> backlog worked off after {time.monotonic() - back:.1f} s")
    assert_every_part_works(db, one)
    jobs = load.stop()
    all_done(db, jobs)
    assert {status for status, _ in live} == {200}
    assert max(took for _, took in live) < within(1)
    assert one.worker_pids() == workers, "nobody exited"
    assert set(Counter(db.effects("done").values())) == {1}
    print(f">>> lines of one second: {error_rates(one.log)}; livez at most {max(took for _, took in live):.3f} s")
    assert max(error_rates(one.log).values()) <= 2
    assert one.stop() == 0


@pytest.mark.slow
@pytest.mark.timeout(150)
def test_half_of_all_connects_fail(db: Database, service: Start, proxy: Proxy, server: Server) -> None:
    """Connections are cut and every other attempt to connect is refused, then the server has no slots left."""
    one = service(
        handlers=MODULES, processes=2, concurrency=10, retry_base_s=0.1, lease_s=30, renew_every_s=2,
        env={"SUPERVISOR_DATABASE_URL": proxy.conninfo},
    )  # fmt: skip
    workers = one.worker_pids()
    load = Load(db, 100)
    load.start()
    db.wait_for("select count(*) > %s from supervisor.history", True, 20, [min(100, WARM_UP)])
    proxy.refuse = lambda number: number % 2 == 0
    for _ in range(20 if FULL else 8):
        proxy.cut()
        wait_out(0.5)
    # Now the server itself refuses: the role has hardly any connections, and the service's are taken away.
    role = db.value("select current_user")
    db.connect()
    try:
        server.execute(f"alter role {role} connection limit 6")
        for _ in range(6 if FULL else 3):
            db.terminate_sessions("pg-supervisor%")
            wait_out(1)
    finally:
        server.execute(f"alter role {role} connection limit -1")
    proxy.refuse = lambda _: False
    back = time.monotonic()
    jobs = load.stop()
    all_done(db, jobs, 10)
    print(f">>> all done {time.monotonic() - back:.1f} s after; {len(jobs)} jobs, lost {load.unsure}")
    wait_until(lambda: one.metric("supervisor_listening") == 1, 10, "it listens again")
    assert_every_part_works(db, one)
    assert one.worker_pids() == workers
    assert set(Counter(db.effects("done").values())) == {1}
    assert one.metric("supervisor_leases_lost_total") == 0
    print(f">>> lines of one second: {error_rates(one.log)}")
    assert one.stop() == 0
