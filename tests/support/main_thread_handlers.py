"""Handlers that run in the main thread of a worker, and others beside them."""

import asyncio
import contextvars
import os
import signal
import threading
import time

import psycopg

from supervisor import Job, handler, on_worker_start

tenant = contextvars.ContextVar("tenant", default="none")
inside = []


def note(job_id, text):
    with psycopg.connect(os.environ["EFFECTS_DATABASE_URL"], autocommit=True) as conn:
        conn.execute("insert into effects values (%s, '', 0, %s, default, %s)", [job_id, os.getpid(), text])


@on_worker_start
def life():
    tenant.set(threading.current_thread().name)
    yield
    note(0, f"stopped in {threading.current_thread().name}")


@handler("m.alarm", main_thread=True, max_attempts=1)
def alarm(job: Job) -> None:
    inside.append(job.id)
    signal.signal(signal.SIGALRM, signal.default_int_handler)
    try:
        signal.setitimer(signal.ITIMER_REAL, 0.02)
        time.sleep(600)
    except KeyboardInterrupt:
        note(job.id, asyncio.run(asyncio.sleep(0, f"{len(inside)} {tenant.get()}")))
    inside.remove(job.id)


@handler("m.wait", main_thread=True, max_attempts=1, kill_after=0.2)
def wait(job: Job, heeds: bool = True, seconds: float = 600) -> None:
    note(job.id, "began")
    until = time.monotonic() + seconds
    while time.monotonic() < until:
        time.sleep(0.02)
        if heeds:
            job.raise_if_cancelled()


three = threading.Barrier(3)


@handler("m.meet", max_attempts=1)
def meet() -> None:
    three.wait(30)


@handler("m.long")
async def long() -> None:
    await asyncio.sleep(600)
