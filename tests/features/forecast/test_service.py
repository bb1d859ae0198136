"""Forecasts of real jobs: most hold, though workers die; and how many workers a queue needs."""

import os
import random
import signal
import time
from collections.abc import Callable

import pytest

from supervisor import enqueue, enqueue_many, forecast
from supervisor.core.model.new_job import NewJob
from supervisor.errors import InvalidJob
from tests.support.database import Database
from tests.support.service import Service
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow


def test_nine_of_ten_forecasts_hold_while_workers_die(db: Database, service: Callable[..., Service]) -> None:
    conn = db.connect()
    choose = random.Random(7)
    one = service(processes=2, concurrency=4, health_port="auto", target_age_s=1, watch_every_s=0.5)

    def sleeps(count: int, **options: object) -> list[NewJob]:
        return [NewJob("t.sleep", {"seconds": choose.uniform(0.05, 0.5)}, **options) for _ in range(count)]

    enqueue_many(conn, sleeps(40))
    db.wait_for("select count(*) from supervisor.job", 0, 30)
    enqueue_many(conn, sleeps(150) + sleeps(50, priority=-5) + sleeps(30, queue="other"))
    later = enqueue(conn, "t.sleep", {"seconds": 0.1}, in_=3600).id
    wait_until(lambda: one.metric("supervisor_workers_wanted", queue="default") > 2, 10, "more workers are wanted")
    found, kill_at = [], time.monotonic() + 1
    while waiting := db.rows("select id from supervisor.jobs where status = 'queued' and run_at < now()"):
        job = choose.choice(waiting)[0]
        found.append((job, forecast(conn, job)))
        if time.monotonic() > kill_at:
            os.kill(choose.choice(one.worker_pids()), signal.SIGKILL)
            kill_at += 5
        time.sleep(0.1)
    db.wait_for("select count(*) from supervisor.job", 1, 30)
    times = {row[0]: row[1:] for row in db.rows("select id, started_at, finished_at from supervisor.jobs")}
    known = [(job, said) for job, said in found if said.start and said.end]
    held = [
        said.start.earliest <= times[job][0] <= said.start.latest
        and said.end.earliest <= times[job][1] <= said.end.latest
        for job, said in known
    ]
    assert len(known) > 20, found
    assert sum(held) >= 0.9 * len(held), [
        (said, times[job]) for (job, said), good in zip(known, held, strict=True) if not good
    ]

    due = forecast(conn, later)
    assert due.start is not None
    assert 3500 < due.start.earliest.timestamp() - time.time() < 3600
    db.execute("select supervisor.pause_queue('default', 'ann')")
    assert forecast(conn, later).unknown == "queue default is paused"
    assert forecast(conn, job).end == (times[job][1], times[job][1])
    assert forecast(conn, 10**9).unknown == f"there is no job {10**9}"
    with pytest.raises(InvalidJob):
        forecast(conn, 0)
