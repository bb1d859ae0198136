"""Chains and chords under kills of workers and of the database: 10,000 tasks at full size."""

import random

import pytest
from celery import group

from tests.celery import shop
from tests.celery.helpers import APP
from tests.support import proc
from tests.support.sizes import FULL
from tests.support.waiting import wait_until

FLOWS, KILLS = (1000, 60) if FULL else (40, 4)


@pytest.mark.timeout(1800 if FULL else 240)
def test_no_task_is_lost_and_each_is_added_once(db, service):
    add, chance = shop.add, random.Random(51)
    flows = [(add.s(n, 0) | group(add.s(k) | add.s(1) for k in range(4)) | shop.total.s())() for n in range(FLOWS)]
    running = service(celery=APP, handlers="", processes=2, retry_base_s=0.05, restart_budget=1000, restart_backoff_s=0)
    for kill in range(1, KILLS + 1):
        db.wait_for("select count(*) >= %s from supervisor.history", True, 120, [10 * FLOWS * kill // (KILLS + 2)])
        if kill % 10 == 2:
            db.server.kill9()
            db.server.start()
        else:
            proc.kill(chance.choice(wait_until(running.worker_pids, 60)))
    assert [flow.get(timeout=120) for flow in flows] == [4 * n + 10 for n in range(FLOWS)]
    db.wait_for("select count(*) from supervisor.job", 0, 120)
    ends = db.rows("select kind, status::text, count(*) from supervisor.jobs group by 1, 2 order by 1")
    assert ends == [("add", "done", 9 * FLOWS), ("total", "done", FLOWS)]
    print("runs that a kill has cut short:", db.value("select sum(crashes) from supervisor.jobs"))
