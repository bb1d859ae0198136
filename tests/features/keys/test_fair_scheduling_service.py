"""Fair turns in running services: one tenant with very many jobs, and fifty others with a few.

Elsewhere: the order in a lane (test_fair_scheduling_sql.py).
"""

import random
import time
from collections.abc import Callable

import pytest

from supervisor import NewJob, enqueue, enqueue_many
from tests.support.database import Database
from tests.support.service import Service
from tests.support.sizes import FULL, within

pytestmark = pytest.mark.slow

Start = Callable[..., Service]
Report = Callable[[str], None]

MANY = 100_000 if FULL else 4_000
OTHERS = 50
EACH = 10 if FULL else 2
LENGTH_S = 0.4
SHORT = 20_000 if FULL else 2_000
ROUNDS = 4 if FULL else 1
SLOTS = 20


@pytest.mark.timeout(600 if FULL else 90)
def test_one_tenant_with_many_jobs_keeps_no_other_waiting(db: Database, service: Start, report: Report) -> None:
    """A slot is free after one job's length at most, so that is how long each job of the others waits."""
    conn = db.connect()
    for _ in range(0, MANY, 2_000):
        enqueue_many(conn, [NewJob("t.sleep", {"seconds": LENGTH_S}, fair_key="a")] * 2_000)
    service(processes=2, concurrency=SLOTS // 2)
    db.wait_for("select count(*) >= 20 from supervisor.history", True, 30)
    tenants = [number % OTHERS for number in range(OTHERS * EACH)]
    random.Random(3).shuffle(tenants)
    for tenant in tenants:
        enqueue(conn, "t.sleep", {"seconds": LENGTH_S}, fair_key=f"b {tenant}")
        time.sleep(0.03)
    db.wait_for("select count(*)::int from supervisor.history where fair_key like 'b %%'", len(tenants), 60)
    waited = [
        row[0]
        for row in db.rows(
            "select extract(epoch from started_at - created_at)::float8 from supervisor.history"
            " where fair_key like 'b %%' order by 1"
        )
    ]
    after_free_s = db.value(
        "select max(extract(epoch from h.started_at - (select min(x.finished_at) from supervisor.history x"
        " where x.finished_at >= h.created_at)))::float8 from supervisor.history h where h.fair_key like 'b %%'"
    )
    middle = waited[len(waited) // 2]
    report(f"{len(waited)} jobs of {OTHERS} tenants beside {MANY}: waited {middle:.2f} s, at most {waited[-1]:.2f} s")
    report(f"each started at most {after_free_s:.2f} s after the next slot was free")
    assert after_free_s < within(LENGTH_S, busy_s=2)
    assert waited[-1] < within(LENGTH_S + 0.2, busy_s=2)


def test_turns_cost_claims_nothing(db: Database, service: Start, report: Report) -> None:
    """As many short jobs a second as without keys, by the best of some rounds each."""
    conn = db.connect()
    service(processes=2)
    best = {"plain": 0.0, "fair": 0.0}
    for number in range(ROUNDS):
        for queue in sorted(best, reverse=number % 2 == 0):
            db.execute("select supervisor.pause_queue(%s)", [queue])
            keys = [None if queue == "plain" else f"tenant {tenant % 51}" for tenant in range(SHORT)]
            enqueue_many(conn, [NewJob("t.noop", queue=queue, fair_key=key) for key in keys])
            began = time.monotonic()
            db.execute("select supervisor.resume_queue(%s)", [queue])
            db.wait_for("select count(*)::int from supervisor.job", 0, 60)
            best[queue] = max(best[queue], SHORT / (time.monotonic() - began))
    report(f"{best['plain']:.0f} jobs/s without keys, {best['fair']:.0f} with 51")
    assert best["fair"] >= (0.9 if FULL else 0.3) * best["plain"]
