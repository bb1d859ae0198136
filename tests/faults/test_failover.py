"""The server stops taking writes, and the service recovers without an operator.

Either the primary is lost and its standby is promoted, or the server stays up and refuses to write.
"""

import random
import threading
import time
from typing import Any

import psycopg
import pytest
from psycopg import sql
from psycopg.conninfo import make_conninfo

from supervisor import NewJob, enqueue, enqueue_many
from supervisor.core.db.queries import operator as operator_sql
from supervisor.core.db.schema.migrate import migrate
from tests.faults.outages import WARM_UP, Load, all_done, assert_every_part_works, error_rates, wait_out
from tests.support.database import EFFECTS, Database
from tests.support.fault_handlers import MODULES
from tests.support.pgbouncer import PgBouncer
from tests.support.replicas import DBNAME, Replicas
from tests.support.servers import PASSWORD, ROLE, Server
from tests.support.service import Service
from tests.support.sizes import FULL, within
from tests.support.waiting import wait_until

PER_S = 500


class _Asked(threading.Thread):
    """Enqueues about PER_S jobs a second and keeps the ids whose commit was acknowledged."""

    def __init__(self, conninfo: str) -> None:
        super().__init__(daemon=True)
        self._conninfo = conninfo
        self._halt = threading.Event()
        self.acknowledged: list[int] = []
        self.failures = 0
        self.per_s = PER_S

    def run(self) -> None:
        conn: psycopg.Connection[Any] | None = None
        while not self._halt.wait(10 / self.per_s):
            try:
                if conn is None or conn.closed:
                    conn = psycopg.connect(self._conninfo)
                made = enqueue_many(conn, [NewJob("t.effect", {}) for _ in range(10)])
                conn.commit()
            except psycopg.Error:
                self.failures += 1
                if conn is not None:
                    conn.close()
                self._halt.wait(0.1)
                continue
            self.acknowledged += [job.id for job in made]

    def stop(self) -> None:
        self._halt.set()
        self.join(20)


class _App:
    """What the service needs to know of a database."""

    def __init__(self, conninfo: str) -> None:
        self.conninfo = conninfo
        self.name = DBNAME


OURS = "pg-supervisor%"


@pytest.mark.timeout(240)
def test_a_job_that_runs_during_a_failover_runs_once_and_the_next_one_follows(tmp_path: Any) -> None:
    began, end = tmp_path / "began", tmp_path / "end"
    with Replicas() as replicas:
        migrate(replicas.conninfo)
        with replicas.connect(0) as conn:
            enqueue(conn, "f.between_files", {"began": str(began), "end": str(end)})
            enqueue(conn, "t.noop")
        settings = {"handlers": MODULES, "processes": 1, "concurrency": 1, "prefetch": 0, "lease_s": 600}
        with Service(_App(replicas.address), **settings):  # type: ignore[arg-type]
            wait_until(began.exists, 60)
            replicas.kill_primary()
            end.touch()
            replicas.promote()
            _wait_empty(replicas)
        with replicas.connect(1) as conn:
            ends = conn.execute("select claims, crashes from supervisor.history").fetchall()
    assert ends == [(1, 0)] * 2


@pytest.mark.timeout(240)
def test_a_failover_loses_no_acknowledged_job_and_needs_no_operator(tmp_path: Any) -> None:
    """The service leaves dead and read-only servers, and works again within 10 s of the promotion.

    Then the old primary returns as a standby. It is first in the address, but no new connection stays on it.
    """
    with Replicas() as replicas:
        migrate(replicas.conninfo)
        with replicas.connect(0) as conn:
            conn.execute(EFFECTS.encode())
        service = Service(
            _App(replicas.address),  # type: ignore[arg-type]
            handlers=MODULES,
            processes=2,
            lease_s=6,
            statement_timeout_s=3,
            connect_timeout_s=2,
            poll_every_s=60,
            health_port="auto",
            run_dir=tmp_path,
            env={"EFFECTS_DATABASE_URL": replicas.conninfo},
        )
        with service:
            service.wait_ready()
            asked = _Asked(replicas.conninfo)
            asked.start()
            _wait_done(replicas, 0, 500 if FULL else 100)
            replicas.kill_primary()
            threading.Event().wait(random.uniform(0.2, 1.0))  # the cluster manager makes up its mind
            promoted_in = replicas.promote()
            back = time.monotonic()
            _wait_done(replicas, 1, 0)
            resumed_in = time.monotonic() - back
            sent = len(asked.acknowledged)
            wait_until(lambda: len(asked.acknowledged) > sent + 200, 30, "the producer is back")

            asked.per_s = PER_S if FULL else 50
            replicas.rejoin()
            avoided_in = _everyone_connects_anew(replicas, service)
            asked.stop()
            _wait_empty(replicas)
            worst = error_rates(service.log)
            code = service.stop()
        with replicas.connect(1) as conn:
            stored = {row[0] for row in conn.execute("select id from supervisor.jobs where status = 'done'")}
            effects = {row[0] for row in conn.execute("select job_id from effects")}
        lost = set(asked.acknowledged) - stored
        print(
            f"failover: {len(asked.acknowledged)} acknowledged, promoted in {promoted_in:.1f} s, jobs ran again "
            f"{resumed_in:.1f} s later; with the old primary back, {avoided_in:.1f} s after all had to connect anew; "
            f"most lines of one second: {worst}"
        )
        assert code == 0
        assert not lost, f"{len(lost)} acknowledged jobs are gone, such as {sorted(lost)[:5]}"
        assert set(asked.acknowledged) <= effects
        assert max(resumed_in, avoided_in) < within(15)
        assert max(worst.values()) <= 2  # one a second and worker, on two workers


def _everyone_connects_anew(replicas: Replicas, service: Service) -> float:
    """Cut every session of the service on the new primary: acks, handlers' pool, leases, sweeps, look, LISTEN.

    Returns the seconds until jobs of each kind run again, the pool's included.
    """
    with replicas.connect(1) as conn:
        cut = conn.execute(
            "select pg_terminate_backend(pid) from pg_stat_activity where application_name like %s", [OURS]
        )
        assert len(cut.fetchall()) >= 3, "those of the workers, and LISTEN; idle ones may be closed"
        began = time.monotonic()
        pooled = [job.id for job in enqueue_many(conn, [NewJob("f.transaction")] * 50)]
        written = "select count(*) from effects where note = 'written' and job_id = any(%s)"
        wait_until(
            lambda: conn.execute(written, [pooled]).fetchone() == (50,), 30, "handlers' own transactions are committed"
        )
    took = time.monotonic() - began
    wait_until(lambda: service.metric("supervisor_listening") == 1, 30, "it listens again")
    assert len(replicas.sessions(1, "pg-supervisor listen%")) == 1
    wait_until(lambda: replicas.sessions(0, OURS) == [], 30, "nobody stays on the standby")
    return took


class _Behind:
    """What a PgBouncer needs to know of one of the two servers."""

    def __init__(self, port: int) -> None:
        self.port = port


@pytest.mark.slow
@pytest.mark.timeout(120)
def test_after_a_promotion_the_service_connects_through_the_pooler_beside_each_server() -> None:
    """Until it is reloaded, PgBouncer reports its server as a standby, because its first connection found one.

    Commands and migrations also find the writable server, although it is second in the address.
    """
    with Replicas() as replicas:
        migrate(replicas.address)
        with replicas.connect(0) as conn:
            conn.execute(EFFECTS.encode())
            conn.execute(sql.SQL("create role {} superuser login password {}").format(sql.Identifier(ROLE), PASSWORD))
        with PgBouncer(_Behind(replicas.ports[0])) as first, PgBouncer(_Behind(replicas.ports[1])) as second:  # type: ignore[arg-type]
            for pooler in (first, second):
                psycopg.connect(pooler.conninfo(DBNAME)).close()  # what it hears now it repeats
            replicas.kill_primary()
            replicas.promote()
            replicas.rejoin()
            address = make_conninfo(
                first.conninfo(DBNAME), host="127.0.0.1,127.0.0.1", port=f"{first.port},{second.port}"
            )
            assert migrate(address).applied == ()
            with operator_sql.connect(address, "supervisor", statement_timeout_s=5, connect_timeout_s=2) as conn:
                job = enqueue(conn, "t.effect").id
            service = Service(
                _App(address),  # type: ignore[arg-type]
                handlers=MODULES, processes=1, env={"EFFECTS_DATABASE_URL": replicas.conninfo},
            )  # fmt: skip
            with service, replicas.connect(1) as conn:
                service.wait_ready()
                done = "select count(*) from supervisor.history where id = %s"
                wait_until(lambda: conn.execute(done, [job]).fetchone() == (1,), 20, "the job is done")
                assert service.stop() == 0


REFUSED_S = 20.0 if FULL else 3.0


@pytest.mark.slow
@pytest.mark.timeout(180)
def test_a_server_that_refuses_writes_is_left_and_found_again(db: Database, server: Server, service: Any) -> None:
    """It is up and healthy, LISTEN works, and every write is refused, as by an operator before a switchover.
    Nothing is overruled, lost or charged; when it writes again, so do all parts, without a restart."""
    one = service(
        handlers=MODULES, processes=2, concurrency=10, pool_size=2, lease_s=60, renew_every_s=1, poll_every_s=60,
        retry_base_s=0.1, retry_cap_s=1,
    )  # fmt: skip
    workers = one.worker_pids()
    load = Load(db, 100)
    load.start()
    pooled = Load(db, 20, "f.transaction")
    pooled.start()
    db.wait_for("select count(*) > %s from supervisor.history", True, 20, [WARM_UP])
    marks: list[int] = []
    try:
        server.execute("alter system set default_transaction_read_only = on")
        server.reload()
        wait_until(lambda: one.get("/readyz")[0] == 503, 10, "not ready")
        wait_out(REFUSED_S, lambda: marks.append(one.get("/livez")[0]))
        written = db.value("select count(*)::int from supervisor.history")
        wait_out(1.0)
        assert db.value("select count(*)::int from supervisor.history") == written, "somebody overrules the operator"
    finally:
        server.execute("alter system reset default_transaction_read_only")
        server.reload()
    back = time.monotonic()
    wait_until(lambda: one.get("/readyz")[0] == 200, 10, "ready again")
    wait_until(lambda: one.metric("supervisor_listening") == 1, back + 10 - time.monotonic(), "it listens")
    db.wait_for("select count(*) > %s from supervisor.history", True, back + 10 - time.monotonic(), [written + 100])
    print(f">>> works again {time.monotonic() - back:.1f} s after it was allowed to")
    assert_every_part_works(db, one)
    jobs, more = load.stop(), pooled.stop()
    all_done(db, [*jobs, *more])
    assert set(marks) == {200}
    assert one.worker_pids() == workers, "nobody exited"
    assert set((db.effects("done") | db.effects("written")).values()) == {1}
    assert db.rows("select id from supervisor.history where crashes > 0 and kind <> 't.effect'") == []
    worst = error_rates(one.log)
    print(f">>> lines of one second: {worst}")
    assert max(worst.values()) <= 2
    assert one.stop() == 0


def _wait_done(replicas: Replicas, number: int, more_than: int) -> None:
    """Wait until more than so many further jobs are done on this server."""
    with replicas.connect(number) as conn:
        [(before,)] = conn.execute("select count(*) from supervisor.history")
        enough = "select count(*) > %s from supervisor.history"
        wait_until(
            lambda: conn.execute(enough, [before + more_than]).fetchone() == (True,), 30, f"jobs run on server {number}"
        )


def _wait_empty(replicas: Replicas) -> None:
    with replicas.connect(1) as conn:
        left = "select count(*) from supervisor.job"
        wait_until(lambda: conn.execute(left).fetchone() == (0,), 60, "the queue is empty")
