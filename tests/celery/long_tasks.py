"""The application of shop.py, with tasks that run until a test lets them go, and a native handler that hangs."""

import asyncio
import os
import signal
import subprocess
import time
from pathlib import Path

from celery.exceptions import SoftTimeLimitExceeded

from supervisor import handler
from tests.celery.shop import app, note

APP = "tests.celery.long_tasks:app"


def wait_for(gate):
    """Until the file *gate* exists. It uses no database, so it also works during an outage."""
    Path(f"{gate}.began").touch()
    while not os.path.exists(gate):
        time.sleep(0.02)
    with open(f"{gate}.ended", "a") as file:
        file.write("ended\n")


@app.task(name="hold", bind=True)
def hold(self, gate, then=None, megabytes=0):
    kept = b"x" * (megabytes << 20)
    if not self.request.retries:
        wait_for(gate)
        if then == "retry":
            raise self.retry(countdown=0)
        if then == "retry_elsewhere":
            raise self.retry(countdown=0, queue="feeds")
        if then == "replace":
            raise self.replace(app.signature("pid"))
        if then == "fail":
            raise KeyError("late")
    return [os.getpid(), len(kept)]


@app.task(name="retry_in_other_queues", bind=True)
def retry_in_other_queues(self):
    raise self.retry(countdown=0, queue=f"retry{self.request.retries + 1}")


@app.task(name="hold_late", acks_late=True)
def hold_late(gate):
    wait_for(gate)
    return [os.getpid(), 0]


@app.task(name="hold_limited", rate_limit="100/s")
def hold_limited(gate):
    wait_for(gate)
    return [os.getpid(), 0]


@app.task(name="pid")
def pid(megabytes=0):
    bytearray(b"x") * (megabytes << 20)
    return os.getpid()


@app.task(name="pid_late", acks_late=True)
def pid_late():
    return os.getpid()


@app.task(name="leave_subprocess")
def leave_subprocess(gate):
    subprocess.Popen(["sh", "-c", 'until [ -e "$0" ]; do sleep 0.05; done; touch "$0.ended"', gate])


@app.task(name="locked")
def locked(name):
    def own_handler(*_):
        raise InterruptedError

    if name == "SIGUSR2":
        signal.signal(signal.SIGUSR2, own_handler)
    try:
        note(f"locked {name}")
        time.sleep(600)
    except (SystemExit, SoftTimeLimitExceeded, InterruptedError) as error:
        note(f"released {name} after {type(error).__name__}")
        raise


@app.task(name="stubborn")
def stubborn():
    while True:
        try:
            time.sleep(600)
        except SystemExit:
            note("ignored")


@handler("native.hang", max_attempts=1, kill_after=0)
def hang() -> None:
    note("hangs")
    time.sleep(600)


@handler("native.wait")
async def wait() -> None:
    note("waits")
    await asyncio.sleep(600)


@app.task(name="count")
def count(log, number):
    with open(log, "a") as file:
        file.write(f"{number} {os.getpid()}\n")
    time.sleep(0.01)
