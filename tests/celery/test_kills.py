"""Tasks under kills of workers, supervisors and the database: 10,000 tasks in each test at full size."""

import json
import random
import signal
import time
from collections import Counter

import pytest
from celery import group

from tests.celery import long_tasks, shop
from tests.celery.helpers import APP
from tests.support import proc
from tests.support.sizes import FULL
from tests.support.waiting import wait_until

FLOWS, KILLS = (1000, 60) if FULL else (40, 4)
TASKS, LOST, OUTAGES, OUTAGE_S, LEASE_S = (10_000, 20, 3, 60, 30) if FULL else (400, 2, 1, 4, 3)
WORKERS, PER_CHILD = 2, 50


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
            proc.kill(chance.choice(wait_until(lambda: running.worker_pids(extra=True), 60)))
    assert [flow.get(timeout=120) for flow in flows] == [4 * n + 10 for n in range(FLOWS)]
    db.wait_for("select count(*) from supervisor.job", 0, 120)
    ends = db.rows("select kind, status::text, count(*) from supervisor.jobs group by 1, 2 order by 1")
    assert ends == [("add", "done", 9 * FLOWS), ("total", "done", FLOWS)]
    print("runs that a kill has cut short:", db.value("select sum(crashes) from supervisor.jobs"))


@pytest.mark.timeout(1800 if FULL else 240)
def test_a_default_task_never_runs_twice_and_is_dead_only_if_it_ran_at_a_kill(db, service, tmp_path):
    log = tmp_path / "starts"
    log.touch()

    def start():
        conf = json.dumps({"worker_max_tasks_per_child": PER_CHILD})
        settings = {"processes": WORKERS, "lease_s": LEASE_S, "run_dir": tmp_path / "run", "keep_payload": True}
        return service(celery=long_tasks.APP, handlers="", env={"SHOP_SETTINGS": conf}, **settings)

    def starts():
        return [line.split() for line in log.read_text().splitlines()]

    def kill(running):
        """Kill all processes at one moment, as when a container is lost. Return the jobs with recorded starts."""
        for sent in (signal.SIGSTOP, signal.SIGSTOP, signal.SIGKILL):  # twice: a worker may be being forked
            for process in running.processes():
                proc.kill(process.pid, sent)
        running.kill()
        wait_until(lambda: not db.server_sessions("pg-supervisor%worker%"), 60)
        open_jobs = "from supervisor.job j join supervisor.session s on s.id = j.lease where s.closed_at is null"
        return {job for [job] in db.rows(f"select j.id {open_jobs} and j.had_slot")}

    def outage(number):
        gate = tmp_path / f"gate{number}"
        long_tasks.hold.apply_async([str(gate)], queue="long")
        wait_until(gate.with_suffix(".began").exists, 120)
        db.server.kill9()
        time.sleep(OUTAGE_S)
        db.server.start()
        gate.touch()
        db.wait_for("select count(*) from supervisor.history where kind = 'hold'", number + 1, 120)

    for number in range(TASKS):
        long_tasks.count.delay(str(log), number)
    faults = ["kill"] * LOST + list(range(OUTAGES))
    random.Random(60).shuffle(faults)
    running, at_kills = start(), set()
    for turn, fault in enumerate(faults, 1):
        wait_until(lambda: len(starts()) >= TASKS * turn // (len(faults) + 2), 120)  # noqa: B023
        if fault != "kill":
            outage(fault)
            continue
        were_running = kill(running) - at_kills
        assert len(were_running) <= WORKERS
        at_kills |= were_running
        running = start()
    db.wait_for("select count(*) from supervisor.job", 0, 600)

    begun = Counter(int(number) for number, _ in starts())
    dead = dict(db.rows("select id, (payload -> 'args' ->> 1)::int from supervisor.dead_letter"))
    assert set(begun.values()) == {1}
    assert dead.keys() <= at_kills
    assert begun.keys() | set(dead.values()) == set(range(TASKS))
    assert max(Counter(pid for _, pid in starts()).values()) == PER_CHILD
    print(f"{len(dead)} of {TASKS} tasks are dead, {len(set(dead.values()) - begun.keys())} before their first line")
