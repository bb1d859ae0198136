"""Random enqueues, replacements, cancellations and kills on a few unique keys, against a supervisor."""

import os
import random
import signal
import time
from contextlib import suppress

import pytest

from supervisor import NewJob, enqueue, enqueue_many
from tests.support.sizes import FULL

KEYS = "abc"
# The kernel releases the lock when a worker is killed, so only two living runs can meet at it.
APP = """
import asyncio, fcntl, os, pathlib, psycopg
from supervisor import Job, Snooze, enqueue, handler
from tests.support.handlers import record

@handler("r.push", max_crashes=1000)
async def push(job: Job, key: str, n: int, seconds: float, fails: bool) -> None:
    with open(pathlib.Path(__file__).with_name(key), "w") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            record(job, "overlap")
        await asyncio.sleep(seconds)
        if fails and job.attempt == 1:
            raise RuntimeError("once")
        record(job, f"{key} {n}")

@handler("r.price", max_crashes=1000, backoff=lambda attempt: 3600)
async def price(job: Job, key: str, n: int, seconds: float, fails: bool) -> None:
    await asyncio.sleep(seconds)
    if fails:
        raise RuntimeError("always")
    record(job, f"{key} {n}")

@handler("r.link", max_crashes=1000)
def link(job: Job, key: str, n: int, ends: list[str]) -> None:
    if n + 1 < len(ends):
        with psycopg.connect(os.environ["SUPERVISOR_DATABASE_URL"], autocommit=True) as conn:
            following = {"key": key, "n": n + 1, "ends": ends}
            if enqueue(conn, link, following, unique_key=key, on_conflict="replace").created:
                if ends[n] == "fail":
                    raise RuntimeError("once")
                if ends[n] == "snooze":
                    raise Snooze(0.01)
    record(job, f"{key} {n}")
"""


@pytest.mark.parametrize("seed", range(10 if FULL else 1))
def test_the_last_payload_runs_unless_it_was_cancelled_and_runs_of_a_key_never_overlap(db, service, tmp_path, seed):
    (tmp_path / "pushes.py").write_text(APP)
    path = os.pathsep.join([str(tmp_path), os.getcwd()])
    supervisor = service(handlers="pushes", processes=2, retry_base_s=0.05, env={"PYTHONPATH": path})
    rng, conn, successors = random.Random(seed), db.connect(), 0
    for first in range(0, 240, 40):
        latest = {}  # by key: the job and the number of the last payload that was accepted
        for n in range(first, first + 40):
            key, action = rng.choice(KEYS), rng.choices(["replace", "bulk", "add", "cancel"], [4, 2, 2, 2])[0]
            payload = {"key": key, "n": n, "seconds": rng.choice([0, 0.1, 0.3]), "fails": rng.random() < 0.2}
            if action == "cancel":
                job_id = latest.get(key, (0,))[0] - rng.randrange(2)  # or a job just before it
                db.rows("select supervisor.cancel_job(array[%s::bigint])", [job_id])
                latest = {other: last for other, last in latest.items() if last[0] != job_id}
            else:
                with conn.transaction():
                    if action == "bulk":
                        [job] = enqueue_many(conn, [NewJob("r.push", payload, unique_key=key)], on_conflict="replace")
                    else:
                        on_conflict = "replace" if action == "replace" else None
                        job = enqueue(conn, "r.push", payload, unique_key=key, on_conflict=on_conflict)
                    successors += len(
                        conn.execute("select from supervisor.job_after where child = %s", [job.id]).fetchall()
                    )
                    time.sleep(rng.choice([0, 0, 0.05]))  # the running job may end before the commit
                if job.created or action != "add":
                    latest[key] = (job.id, n)
            if n % 80 == 30:
                with suppress(ProcessLookupError):
                    os.kill(rng.choice(supervisor.wait_workers(2)), signal.SIGKILL)
            time.sleep(rng.random() * 0.04)
        db.wait_for("select count(*)::int from supervisor.job", 0, 120)

        notes = [note for (note,) in db.rows("select note from effects order by at")]
        assert "overlap" not in notes
        for key, (_, n) in latest.items():
            assert [note for note in notes if note.startswith(f"{key} ")][-1] == f"{key} {n}"
    assert successors > 0


@pytest.mark.parametrize("seed", range(10 if FULL else 1))
def test_the_last_payload_waits_for_no_retry_and_no_link_of_a_chain_is_lost(db, service, tmp_path, seed):
    (tmp_path / "pushes.py").write_text(APP)
    path = os.pathsep.join([str(tmp_path), os.getcwd()])
    service(handlers="pushes", processes=2, retry_base_s=0.05, env={"PYTHONPATH": path}).wait_workers(2)
    rng, conn, links = random.Random(seed), db.connect(), 8
    for key in "xy":
        ends = rng.choices(["done", "fail", "snooze"], k=links)
        enqueue(conn, "r.link", {"key": key, "n": 0, "ends": ends}, unique_key=key)
    for n, key in enumerate([*rng.choices(KEYS, k=60), *KEYS]):
        payload = {"key": key, "n": n, "seconds": rng.choice([0, 0.1, 0.3]), "fails": n < 60 and rng.random() < 0.7}
        with conn.transaction():
            enqueue(conn, "r.price", payload, unique_key=key, on_conflict="replace")
            time.sleep(rng.choice([0, 0, 0.05]))  # the running job may fail before the commit
        time.sleep(rng.random() * 0.04)
    db.wait_for("select count(*)::int from supervisor.job", 0, 120)  # a retry of a price would take an hour

    notes = [note for (note,) in db.rows("select note from effects order by at")]
    for n, key in enumerate(KEYS, 60):
        assert [note for note in notes if note.startswith(f"{key} ")][-1] == f"{key} {n}"
    for key in "xy":
        assert [note for note in notes if note.startswith(f"{key} ")] == [f"{key} {n}" for n in range(links)]
    assert db.rows("select distinct kind, reason from supervisor.dead_letter") == [("r.price", "replaced")]
