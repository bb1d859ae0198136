"""Sagas are cancelled at random moments while their bank is slow and workers are killed. Each charge is refunded once.

`make cancellations` runs 500 sagas. TEST_SEED chooses other moments, and TEST_COMPENSATE_AFTER=0 makes the test fail.
At the default size, the test ends the compensations' waits once every charge has landed.
"""

import math
import os
import random
import signal
import time
from contextlib import suppress
from dataclasses import dataclass

import pytest

from supervisor import cancel_jobs, enqueue, reschedule_jobs, retry_jobs
from tests.features.failure_handlers.slow_bank_handlers import MAX_DELAY_S, TABLES
from tests.support.sizes import FULL
from tests.support.waiting import wait_until

ORDERS = 500 if FULL else 24
MAX_OPEN_ORDERS = 12
ORDERS_PER_KILL = 12
FORMS = [(kind, way) for kind in ("sync", "async") for way in ("step", "timeout", "child", "saga", "nested", "deep")]
RELEASED_TOO_EARLY = """
select order_id from undone where order_id = any (select order_id from charge) group by 1
having (max(id) filter (where what <> 'release') < min(id) filter (where what = 'release')) is not true
"""
NEEDLESS_WAITS = """
select job_id from supervisor.step where state = 'begun' and until > now() and last_error like 'compensate_after:%'
   and not exists (select from charge where lands_at > now())
"""
REVERSED_SAGAS = "select count(*) from supervisor.history where steps::text ~ 'child job [0-9]+: reversed'"
DEAD_COMPENSATIONS = "select id from supervisor.dead_letter where kind like '%.compensate' and reason = 'crashes'"


@dataclass
class Order:
    id: int
    lag_s: float
    cancel_at: float


@pytest.mark.timeout(1800 if FULL else 300)
def test_every_charge_of_a_cancelled_order_is_refunded_once(db, service):
    chance, conn = random.Random(int(os.environ.get("TEST_SEED", "1"))), db.connect()
    db.execute(TABLES)
    running = service(
        handlers="tests.features.failure_handlers.slow_bank_handlers", processes=2, concurrency=20, retry_base_s=0.2
    )
    running.wait_workers(2)
    open_orders, started, kills = {}, 0, 0
    kill_at = math.inf

    while started < ORDERS or open_orders or kill_at < math.inf:
        now = time.monotonic()
        if started < ORDERS and len(open_orders) < MAX_OPEN_ORDERS:
            kind, way = FORMS[started % len(FORMS)]
            delay_s, lag_s = chance.uniform(MAX_DELAY_S / 2, MAX_DELAY_S), chance.uniform(0, MAX_DELAY_S)
            job = enqueue(conn, f"slow_bank.{kind}", {"order": started, "delay_s": delay_s, "way": way})
            # Most lags count from the charge, or a busy machine would cancel every order before it starts.
            if way in ("nested", "deep") and started // len(FORMS) % 2:  # the child saga has time to succeed
                lag_s += 2 * MAX_DELAY_S
            open_orders[started] = Order(job.id, lag_s, now + lag_s if chance.random() < 0.2 else math.inf)
            started += 1
            if started % ORDERS_PER_KILL == 0:
                kill_at = min(kill_at, now + chance.uniform(0, MAX_DELAY_S))
        charged = {number for (number,) in db.rows("select order_id from charge")}
        for number, order in list(open_orders.items()):
            if number in charged:
                order.cancel_at = min(order.cancel_at, now + order.lag_s)
            if order.cancel_at <= now:
                cancel_jobs(conn, open_orders.pop(number).id)
        if kill_at <= now and (workers := running.worker_pids()):
            with suppress(ProcessLookupError):
                os.kill(workers[kills % len(workers)], signal.SIGKILL)
                kills, kill_at = kills + 1, math.inf
        time.sleep(0.1)

    def has_settled():
        unfinished = db.value("select count(*) from supervisor.job")
        if crashed := [id_ for (id_,) in db.rows(DEAD_COMPENSATIONS)]:
            retry_jobs(conn, crashed)
        if not FULL and (waiting := [id_ for (id_,) in db.rows(NEEDLESS_WAITS)]):
            reschedule_jobs(conn, waiting)
        return not unfinished and not crashed

    wait_until(has_settled, 240, "every compensation has run", rest_s=0.2)
    refunds = dict(db.rows("select cardinality(refunds), count(*) from charge group by 1"))
    looked_up = db.value("select count(distinct order_id) from undone where what = 'look up'")
    print(f"{ORDERS} orders, {kills} kills, {looked_up} got None, charges by their number of refunds: {refunds}")
    print(f"{(nested := db.value(REVERSED_SAGAS))} compensation jobs reversed successful child sagas")
    assert nested > 0
    assert refunds.keys() == {1}
    assert looked_up > 0
    assert db.rows(RELEASED_TOO_EARLY) == []
    assert db.value("select count(*) = count(distinct order_id) from charge")
    assert db.rows("select id from supervisor.dead_letter where kind like '%.compensate'") == []
