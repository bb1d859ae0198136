"""The LISTEN connection dies or receives nothing. Jobs start a moment later, or the service reports that it polls."""

import asyncio
import json
import random
import signal
import time
from collections.abc import Callable

import psycopg
import pytest
from psycopg.conninfo import make_conninfo

from supervisor.core.client.enqueueing import enqueue
from supervisor.core.db.connections.listener import Listener
from tests.support import proc
from tests.support.database import Database
from tests.support.fault_handlers import MODULES
from tests.support.pgbouncer import PgBouncer
from tests.support.servers import Server
from tests.support.service import Service
from tests.support.sizes import FULL, within
from tests.support.waiting import wait_until

Start = Callable[..., Service]
LISTEN = "pg-supervisor listen%"
AWAY_ROUNDS = 30 if FULL else 10
GAP_ROUNDS = 300 if FULL else 20
EMPTY_ROUNDS = 2000 if FULL else 100
# Other tests run on this machine too. Both are far below any poll interval, which is what must show.
PROMPT_S = within(0.25, busy_s=2.0)
NOISE_S = within(1.0, busy_s=6.0)


def started_after(db: Database, job: int, since: str) -> float:
    """Seconds by the server's clock from *since* (a column of supervisor.jobs) to the job's effect."""
    db.wait_for("select count(*) from effects where job_id = %s", 1, 30, [job])
    found: float = db.value(
        f"select extract(epoch from e.at - j.{since})::float8"
        " from effects e join supervisor.jobs j on j.id = e.job_id where e.job_id = %s",
        [job],
    )
    return found


def listening(service: Service) -> bool:
    return service.metric("supervisor_listening") == 1


def wait_prompt(db: Database, deadline_s: float) -> float:
    """Seconds until a new job starts promptly again."""
    conn, began = db.connect(), time.monotonic()
    while True:
        took = started_after(db, enqueue(conn, "t.effect").id, "created_at")
        if took < PROMPT_S:
            conn.close()
            return time.monotonic() - began
        assert time.monotonic() - began < deadline_s, f"the last job took {took:.2f} s to start"


@pytest.mark.slow
@pytest.mark.timeout(300)
def test_a_terminated_listener_is_back_within_seconds(db: Database, service: Start) -> None:
    """Its session is ended on the server, again and again; the gauge and readiness tell of it meanwhile."""
    one = service(handlers=MODULES, processes=1, poll_every_s=30)
    assert listening(one)
    cpu = sum(process.cpu_s for process in one.processes())
    began, slowest = time.monotonic(), 0.0
    for _ in range(AWAY_ROUNDS):
        wait_until(lambda: db.terminate_sessions(LISTEN) == 1, 5, "there is one listening session")
        took = wait_prompt(db, 5)
        slowest = max(slowest, took)
        wait_until(lambda: listening(one), 5, "it listens again")
    cpu = sum(process.cpu_s for process in one.processes()) - cpu
    share = cpu / (time.monotonic() - began)
    print(f">>> prompt again after at most {slowest:.2f} s; CPU {share:.1%}")
    assert one.events("listener.lost")
    assert len(one.worker_pids()) == 1
    assert one.stop() == 0


@pytest.mark.slow
@pytest.mark.timeout(180)
def test_the_listener_reconnects_after_a_server_restart(db: Database, server: Server, service: Start) -> None:
    """Twice, once with a crash. While it is away: readiness says polling. Afterwards it uses next to no CPU."""
    one = service(handlers=MODULES, processes=1, poll_every_s=30)
    for mode in ("fast", "immediate"):
        server.stop(mode)
        wait_until(lambda: "polling" in json.loads(one.get("/readyz")[1])["degraded"], 10, "readiness says polling")
        assert not listening(one)
        server.start()
        back = time.monotonic()
        wait_until(lambda: listening(one), 5, "it listens again")
        print(f">>> listening {time.monotonic() - back:.2f} s after the server was back ({mode})")
        took = wait_prompt(db, 5)
        print(f">>> prompt {took:.2f} s later")
        assert "polling" not in json.loads(one.get("/readyz")[1])["degraded"]
    before, began = sum(process.cpu_s for process in one.processes()), time.monotonic()
    wait_until(lambda: time.monotonic() - began > 4, 10)
    share = (sum(process.cpu_s for process in one.processes()) - before) / (time.monotonic() - began)
    print(f">>> CPU when idle: {share:.1%}")
    assert share < 0.05
    assert one.stop() == 0


@pytest.mark.slow
@pytest.mark.timeout(1200 if FULL else 200)
def test_jobs_added_while_nobody_listens_do_not_wait_for_the_poll(db: Database, service: Start) -> None:
    """The poll is a minute away; jobs fall into the gap of a reconnect, or just before or after it."""
    one = service(handlers=MODULES, processes=1, poll_every_s=60, poll_without_listen_s=60)
    rng, conn = random.Random(25), db.connect()
    slowest = 0.0
    for _ in range(GAP_ROUNDS):
        wait_until(lambda: db.terminate_sessions(LISTEN) == 1, 5, "there is one listening session")
        pause = rng.random() * (2 if FULL else 0.4) * rng.random()
        time.sleep(pause)  # the moment is the point: before, in and after the gap
        slowest = max(slowest, started_after(db, enqueue(conn, "t.effect").id, "created_at"))
        assert slowest < 5, f"after a pause of {pause:.3f} s"
    print(f">>> {GAP_ROUNDS} rounds, slowest start {slowest:.2f} s")
    assert one.stop() == 0


SLOW_DISCOVERY = """
alter function supervisor.discover rename to discover_quickly;
create function supervisor.discover() returns integer language sql security definer as $$
    select pg_sleep(2);
    insert into public.effects (job_id, kind, attempt, pid, note) values (0, '', 0, 0, 'discovered');
    select supervisor.discover_quickly()
$$;
grant execute on function supervisor.discover to public
"""


@pytest.mark.slow
def test_the_first_job_of_a_queue_is_found_after_a_reconnect_although_searches_are_slow(db, service):
    """After a search for new queues that took 2 s, the next regular one is 100 s away."""
    one = service(handlers=MODULES, processes=1, poll_every_s=60, poll_without_listen_s=60)
    wait_until(lambda: listening(one), 30, "it listens")
    db.execute(SLOW_DISCOVERY)
    db.wait_for("select count(*) from effects where note = 'discovered'", 1, 60)
    db.execute("alter table supervisor.job disable trigger job_enqueued")  # as if the notification were lost
    job = db.value("insert into supervisor.job (kind, queue) values ('t.effect', 'new') returning id")

    assert db.terminate_sessions(LISTEN) == 1

    db.wait_for("select count(*) from effects where job_id = %s", 1, 30, [job])
    assert one.stop() == 0


@pytest.mark.slow
@pytest.mark.timeout(1200 if FULL else 200)
def test_a_job_added_while_a_claim_comes_back_empty_starts_at_once(db: Database, service: Start) -> None:
    """The wake-up arrives while the only worker ends a claim that saw nothing; it must look again."""
    one = service(handlers=MODULES, processes=1, concurrency=1, prefetch=0, poll_every_s=60)
    rng, conn = random.Random(26), db.connect()
    took = []
    for _ in range(EMPTY_ROUNDS):
        first = enqueue(conn, "t.noop").id  # its end is followed by an empty claim
        db.wait_for("select count(*) from supervisor.history where id = %s", 1, 10, [first])
        time.sleep(rng.random() * 0.004)  # the moment is the point: around that claim
        second = enqueue(conn, "t.effect").id
        took.append(started_after(db, second, "created_at"))
        assert took[-1] < PROMPT_S + NOISE_S
    took.sort()
    print(f">>> {len(took)} rounds: median {took[len(took) // 2] * 1000:.1f} ms, slowest {took[-1] * 1000:.0f} ms")
    assert took[int(len(took) * 0.99)] < PROMPT_S
    assert one.stop() == 0


@pytest.mark.slow
@pytest.mark.timeout(120)
def test_a_frozen_listener_is_found_by_its_probe(db: Database, service: Start) -> None:
    """Its server process is stopped, as behind a half-open connection: nothing arrives and no error does."""
    one = service(handlers=MODULES, processes=1, poll_every_s=60)
    [(pid, *_)] = db.server_sessions(LISTEN)
    proc.kill(pid, signal.SIGSTOP)
    try:
        one.wait_event("listener.lost", 25)
        wait_until(lambda: listening(one), 10, "it listens again")
        assert wait_prompt(db, 5) < 5
    finally:
        proc.kill(pid, signal.SIGCONT)
    assert one.stop() == 0


@pytest.mark.timeout(120)
def test_behind_a_transaction_pooler_the_listener_warns_and_polls(db: Database, server: Server, service: Start) -> None:
    """LISTEN is accepted there and nothing ever arrives; the self-test finds it, and jobs run."""
    with PgBouncer(server) as pooler:
        one = service(
            handlers=MODULES, processes=2, concurrency=5, poll_without_listen_s=0.5,
            env={"SUPERVISOR_DATABASE_URL": pooler.conninfo(db.name)},
        )  # fmt: skip
        told = one.wait_event("listener.deaf", 40)
        assert "SUPERVISOR_LISTEN_DATABASE_URL" in str(told["remedy"])
        status, page = one.get("/readyz")
        assert (status, json.loads(page)["degraded"]) == (200, ["polling"])
        assert not listening(one)
        conn = db.connect()
        jobs = [enqueue(conn, kind).id for kind in ("t.effect", "t.effect_sync", "f.transaction") for _ in range(60)]
        jobs += [enqueue(conn, "t.fail", {"times": 1}).id for _ in range(20)]
        db.wait_for("select count(*) from supervisor.job", 0, 40)
        assert db.statuses() == {"done": len(jobs)}
        assert db.rows("select id from supervisor.history where crashes > 0") == []
        assert set((db.effects("done") | db.effects("written")).values()) == {1}
        assert len(one.worker_pids()) == 2
        assert [event for event in one.log if event.get("level") == "error"] == []
        assert one.stop() == 0


@pytest.mark.slow
async def test_a_listener_that_hears_nothing_leaves_no_listen_in_the_pooler(db: Database, server: Server) -> None:
    """Otherwise the pooler would receive each notification and warn of it, even after the service has stopped."""
    with PgBouncer(server, pool=1) as pooler:
        address, deaf = pooler.conninfo(db.name), asyncio.Event()

        async def hears() -> None:
            raise AssertionError("nothing comes through")

        listener = Listener(
            address, "supervisor", name="deaf", connect_timeout_s=5, on_notice=print, on_listening=hears,
            on_lost=print, on_self_test_failed=deaf.set,
        )  # fmt: skip
        running = asyncio.create_task(listener.run())
        await asyncio.wait_for(deaf.wait(), 20)
        async with await psycopg.AsyncConnection.connect(address, autocommit=True) as conn:
            conn.prepare_threshold = None

            async def listens() -> int:
                return len(await (await conn.execute("select pg_listening_channels()")).fetchall())

            async with asyncio.timeout(10):
                while await listens():
                    await asyncio.sleep(0.05)
        running.cancel()
        await asyncio.wait({running})


@pytest.mark.slow
@pytest.mark.timeout(120)
def test_a_direct_url_for_listening_makes_wake_ups_work_behind_a_pooler(
    db: Database, server: Server, service: Start
) -> None:
    """Everything else goes through the pooler, and one direct connection is enough."""
    with PgBouncer(server) as pooler:
        one = service(
            handlers=MODULES, processes=1, poll_every_s=60,
            env={
                "SUPERVISOR_DATABASE_URL": pooler.conninfo(db.name),
                "SUPERVISOR_LISTEN_DATABASE_URL": db.conninfo,
            },
        )  # fmt: skip
        one.wait_event("listener.listening", 10)
        assert wait_prompt(db, 5) < 5
        assert one.events("listener.deaf") == []
        direct = db.value(
            "select count(*) from pg_stat_activity where datname = current_database()"
            " and query ilike 'listen%%' or application_name like %s",
            [LISTEN],
        )
        assert direct == 1
        assert one.stop() == 0


@pytest.mark.slow
def test_with_the_listen_url_of_another_database_the_listener_warns_and_polls(db: Database, service: Start) -> None:
    other = make_conninfo(db.conninfo, dbname="postgres")
    one = service(handlers=MODULES, processes=1, poll_every_s=60, poll_without_listen_s=0.2, listen_database_url=other)
    assert "points to the database postgres" in str(one.wait_event("listener.deaf", 15)["reason"])
    assert not listening(one)
    enqueue(db.connect(), "t.effect")
    db.wait_for("select count(*) from supervisor.history", 1, 30)
    assert one.stop() == 0
