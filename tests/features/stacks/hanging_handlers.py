"""Handlers that hang. A comment names each line at which a test expects one."""

import asyncio
import ctypes
import os
import signal
import socket
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from supervisor import Batch, Job, handler

_taken = threading.Lock()
_taken.acquire()

if os.environ.get("EXITS_AT_SIGNAL"):
    signal.signal(59, lambda *_: os._exit(9))


def reached(note: str) -> None:
    with Path(note).open("a") as file:
        file.write("x")


def in_socket(note: str) -> None:
    one, _other = socket.socketpair()
    reached(note)
    one.recv(1)  # at: socket


def in_lock(note: str) -> None:
    reached(note)
    with _taken:  # at: lock
        pass


def in_c(note: str, seconds: int = 60) -> int:
    """Return how many seconds a signal has taken from the sleep."""
    sleep = ctypes.PyDLL(None).sleep
    reached(note)
    return int(sleep(seconds))  # at: c


def in_computation(note: str) -> None:
    reached(note)
    sum(range(10**14))  # at: computation


async def in_await(note: str) -> None:
    reached(note)
    await asyncio.Event().wait()  # at: await


PLACES = {"socket": in_socket, "lock": in_lock, "c": in_c, "computation": in_computation}


@handler("hang.plain", max_attempts=1)
def plain(place: str, note: str, secret: str = "") -> None:
    PLACES[place](note)


@handler("hang.async", max_attempts=1)
async def on_loop(place: str, note: str, secret: str = "") -> None:
    if place == "await":
        await in_await(note)
    PLACES[place](note)


@handler("hang.tasks", max_attempts=1)
async def tasks(place: str, note: str) -> None:
    async with asyncio.TaskGroup() as group:
        group.create_task(asyncio.wait_for(in_await(note), 600))


@handler("hang.to_thread", max_attempts=1)
async def to_thread(place: str, note: str) -> None:
    await asyncio.to_thread(PLACES[place], note)


@handler("hang.executor", max_attempts=1)
async def executor(place: str, note: str) -> None:
    await asyncio.gather(asyncio.get_running_loop().run_in_executor(ThreadPoolExecutor(1), PLACES[place], note))


@handler("hang.pool", max_attempts=1)
def pool(place: str, note: str) -> None:
    with ThreadPoolExecutor(1) as threads:
        threads.submit(PLACES[place], note).result()


@handler("hang.thread", max_attempts=1)
def thread(place: str, note: str) -> None:
    one = threading.Thread(target=PLACES[place], args=[note], daemon=True)
    one.start()
    one.join()


@handler("hang.step", max_attempts=1)
async def step(job: Job, place: str, note: str, limit: float | None = None) -> None:
    await job.step("hang", in_await if place == "await" else PLACES[place], note, timeout=limit)


@handler("hang.plain_step", max_attempts=1)
def plain_step(job: Job, place: str, note: str, limit: float | None = None) -> None:
    job.step("hang", PLACES[place], note, timeout=limit)


@handler("hang.branch", max_attempts=1)
async def branch(job: Job, place: str, note: str) -> None:
    async def one() -> None:
        await job.step("hang", in_await, note)

    await job.wait_all([job.spawn("one", one)])


@handler("hang.batch", batch=2, max_attempts=1)
def batch(notes: Batch[dict[str, str]]) -> None:
    PLACES[notes[0]["place"]](notes[0]["note"])


@handler("hang.polite", max_attempts=1)
def polite(job: Job, place: str, note: str) -> None:
    reached(note)
    until_cancelled(job)
    job.raise_if_cancelled()


def until_cancelled(job: Job) -> None:
    any(time.sleep(0.05) for _ in iter(lambda: job.cancelled, True))  # type: ignore[func-returns-value]  # at: polite


@handler("hang.a_while", max_attempts=1)
async def a_while(place: str, note: str) -> None:
    assert in_c(note, 5) == 0
