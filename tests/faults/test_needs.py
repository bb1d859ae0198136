"""A provider is away for a while, and workers die meanwhile: its jobs wait, lose no attempt, and then all run."""

import os
import signal
import time
from collections import Counter
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.support import provider as handlers
from tests.support.database import Database
from tests.support.provider import Provider
from tests.support.service import Service
from tests.support.sizes import FULL
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

JOBS = 10_000 if FULL else 1_500  # with fewer, all are tried at once, and the jobs with a bug become the probes
AWAY_S = 120.0 if FULL else 6.0
KILL_EVERY_S = 10.0 if FULL else 2.5


@pytest.mark.timeout(600 if FULL else 120)
def test_an_outage_costs_no_attempts_and_a_bug_does(db: Database, service: Callable[..., Service]) -> None:
    conn = db.connect()
    with Provider() as provider:
        one, two = (
            service(
                handlers="tests.support.provider", processes=2 - n, concurrency=5, lease_s=2,
                env={"PROVIDER_URL": provider.url, "TENANT_AWAY": "/nowhere"},
            )
            for n in range(2)
        )  # fmt: skip
        handlers.charge.enqueue_many(conn, [{"number": n} for n in range(20)])
        db.wait_for("select count(*) from supervisor.job", 0, 15)
        provider.leave()
        began = time.monotonic()
        handlers.charge.enqueue_many(conn, [{"number": n} for n in range(JOBS)])
        bugs = [handlers.bug.enqueue(conn, number=n).id for n in range(10)]
        db.wait_for("select state from supervisor.need", "closed", 10)
        others = [{"number": n} for n in range(200)]
        handlers.other.enqueue_many(conn, others)  # behind all of them in the same queue
        db.wait_for("select count(*) from supervisor.job where kind = 'p.other'", 0, 10 + JOBS / 200)
        two.kill()
        while time.monotonic() < began + AWAY_S:
            time.sleep(KILL_EVERY_S)
            os.kill(wait_until(one.worker_pids, 20, "a worker is ready")[0], signal.SIGKILL)
        assert db.value("select count(*) from supervisor.job where kind = 'p.charge'") == JOBS
        assert db.value("select sum(attempts) from supervisor.job where lease is null and kind = 'p.charge'") == 0
        provider.come_back()
        back = time.monotonic()
        db.wait_for("select count(*) from supervisor.need where state <> 'watched'", 0, 10)
        db.wait_for("select count(*) from supervisor.job", 0, 60 + JOBS / 100)
        by_second = Counter[int]()
        for tenth, count in provider.served.items():
            by_second[int(tenth / 10 - back)] += count
    full_after_s = next(
        second for second in sorted(by_second) if second >= 0 and by_second[second] >= 0.7 * max(by_second.values())
    )
    assert full_after_s < 10, by_second
    ended = db.rows("select distinct status, reason, attempts from supervisor.jobs where id = any (%s)", [bugs])
    assert ended == [("dead", "attempts", 3)]
    assert db.value("select count(*) from supervisor.dead_letter where kind <> 'p.bug'") == 0
    assert db.value("select max(attempts) from supervisor.history where kind = 'p.charge'") == 1


def test_a_dependency_outage_decides_which_jobs_wait_and_which_are_charged(
    db: Database, service: Callable[..., Service], tmp_path: Path
) -> None:
    conn = db.connect()
    (away := tmp_path / "away").touch()
    with Provider() as provider:
        service(
            handlers="tests.support.provider", processes=2, concurrency=5,
            env={"PROVIDER_URL": provider.url, "TENANT_AWAY": str(away)},
        )  # fmt: skip
        alone = handlers.alone.enqueue(conn, number=1)
        tenants = handlers.of_tenant.enqueue_many(conn, [{"tenant": str(n % 10)} for n in range(100)])
        batches = handlers.together.enqueue_many(conn, [{"tenant": str(n % 10)} for n in range(100)])
        db.wait_for("select state from supervisor.need where name = 'provider:7'", "closed", 15)
        ours = [job.id for job in (*tenants, *batches)]
        db.wait_for("select count(*) from supervisor.job where id = any (%s)", 20, 15, [ours])
        # While others succeed, the one that always fails is charged like any other.
        deadline = time.monotonic() + 40
        while db.value("select status from supervisor.jobs where id = %s", [alone.id]) != "dead":
            assert time.monotonic() < deadline
            handlers.charge.enqueue(conn, number=1)
            time.sleep(0.1)
        away.unlink()
        provider.leave()
        told = handlers.told.enqueue_many(conn, [{"number": n} for n in range(10)])
        db.wait_for("select state from supervisor.need where name = 'provider'", "closed", 15)
        provider.come_back()
        db.wait_for("select count(*) from supervisor.job", 0, 30)
    ended = "select distinct status, attempts from supervisor.jobs where id = any (%s)"
    assert db.rows(ended, [[*ours, *(job.id for job in told)]]) == [("done", 1)]
    db.wait_for("select count(*) from supervisor.need", 0, 15)
