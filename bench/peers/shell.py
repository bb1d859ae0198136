"""What the Python programs of peers share: their commands, the clock, what they print.

It runs in the peers' own environments, so it imports nothing but the standard library.
"""

import asyncio
import itertools
import json
import os
import random
import sys
import time
from collections.abc import Callable, Coroutine
from contextlib import AbstractAsyncContextManager, AsyncExitStack
from typing import Any, Protocol

NOTE = os.environ.get("BENCH_NOTE", "")  # all are set by bench/tools/workload.py
FEATURE = os.environ.get("BENCH_FEATURE", "")
KEYS = int(os.environ.get("BENCH_KEYS", "1"))
LIMIT = int(os.environ.get("BENCH_LIMIT", "0"))
STEPS = 10
LONG_STEPS, LONG_S = 999, 0.1  # longer than the bench kills processes
MARKS = 1_000
_REPORT_EVERY_S = 0.05
_CONNECTIONS = 4
_unique = itertools.count()


def key(n: int) -> str:
    """The key of job *n* for FEATURE."""
    return f"job:{next(_unique)}" if FEATURE == "unique" else f"account:{n % KEYS}"


class Producer(Protocol):
    """An open connection that adds jobs."""

    async def one(self, n: int) -> None:
        """Add job *n* and commit."""

    async def many(self, count: int) -> None:
        """Add *count* jobs with the peer's fastest bulk call, and commit."""


class Clock:
    """Reports a worker's runs to the bench."""

    def __init__(self, mode: str) -> None:
        self.latency = mode == "latency"
        self._done = self._first = self._last = 0

    @property
    def steps(self) -> int:
        """How many steps a job has, for peers with steps."""
        return LONG_STEPS if self.latency else STEPS

    @property
    def step_s(self) -> float:
        """How long a step takes."""
        return LONG_S if self.latency else 0.0

    def step(self, n: int, number: int) -> None:
        """A step of job *n* has started."""
        self.seen(n * MARKS + number)

    async def go(self) -> None:
        """Report that the worker is ready, and wait for the bench's line on stdin."""
        report({"ready": True})
        await asyncio.to_thread(sys.stdin.readline)
        if not self.latency:
            self._reporting = asyncio.get_running_loop().create_task(self._report())

    def seen(self, n: int) -> None:
        """A handler of job *n* has started."""
        now = time.monotonic_ns()
        if self.latency:
            report({"n": n, "at": now})
            return
        self._done += 1
        self._first = self._first or now
        self._last = now

    def begin(self) -> None:
        """The first job is about to be claimed; for loops without handlers."""
        self._first = time.monotonic_ns()

    def seen_all(self, count: int) -> None:
        """Record *count* finished jobs; for loops without handlers."""
        self._last = time.monotonic_ns()
        self._done += count

    async def _report(self) -> None:
        reported = 0
        while True:
            await asyncio.sleep(_REPORT_EVERY_S)
            if self._done != reported:
                reported = self._done
                report({"done": reported, "first": self._first, "last": self._last})


class Program(Protocol):
    """A peer."""

    async def setup(self, url: str) -> None:
        """Make its tables."""

    def producer(self, url: str) -> AbstractAsyncContextManager[Producer]:
        """A producer on a connection of its own."""

    async def work(self, url: str, concurrency: int, clock: Clock) -> None:
        """Run jobs until killed: `clock.go()` once everything is ready, `clock.seen(n)` in each handler."""


def report(found: dict[str, Any]) -> None:
    """Print one line of JSON for the bench."""
    sys.stdout.write(json.dumps(found) + "\n")
    sys.stdout.flush()


def main(program: Program) -> None:
    """Do what the command line says."""
    command, url, *words = sys.argv[1:]
    run: Callable[[Coroutine[Any, Any, None]], None]
    try:
        import uvloop
    except ImportError:
        run = asyncio.run
    else:
        run = uvloop.run
    if command == "setup":
        run(program.setup(url))
    elif command == "fill":
        run(_fill(program, url, *map(int, words)))
    elif command == "single":
        run(_single(program, url, int(words[0])))
    elif command == "produce":
        run(_produce(program, url, int(words[0]), float(words[1]), float(words[2])))
    elif command == "arrive":
        run(_arrive(program, url, int(words[0]), float(words[1])))
    elif command == "work":
        run(program.work(url, int(words[0]), Clock(words[1])))
    else:
        raise SystemExit(f"no such command: {command}")


async def _fill(program: Program, url: str, count: int, calls: int = 1, warm: int = 0) -> None:
    async with program.producer(url) as producer:
        if warm:
            await producer.many(warm)
        began = time.monotonic()
        for _ in range(calls):
            await producer.many(count)
        report({"seconds": time.monotonic() - began})


async def _single(program: Program, url: str, count: int) -> None:
    async with program.producer(url) as producer:
        await producer.one(0)
        began = time.monotonic()
        for n in range(count):
            await producer.one(n)
        report({"seconds": time.monotonic() - began})


async def _arrive(program: Program, url: str, count: int, rate: float) -> None:
    called, sent = [0] * count, [0] * count
    arrivals = enumerate(sorted(random.uniform(0, count / rate) for _ in range(count)))

    async def add(producer: Producer) -> None:
        for n, at in arrivals:
            await asyncio.sleep(began + at - time.monotonic())
            called[n] = time.monotonic_ns()
            await producer.one(n)
            sent[n] = time.monotonic_ns()

    async with AsyncExitStack() as stack:
        producers = [await stack.enter_async_context(program.producer(url)) for _ in range(_CONNECTIONS)]
        began = time.monotonic()
        await asyncio.gather(*map(add, producers))
    report({"called": called, "sent": sent})


async def _produce(program: Program, url: str, count: int, least_ms: float, most_ms: float) -> None:
    called, sent = [], []
    async with program.producer(url) as producer:
        for n in range(count):
            await asyncio.sleep(random.uniform(least_ms, most_ms) / 1000)
            called.append(time.monotonic_ns())
            await producer.one(n)
            sent.append(time.monotonic_ns())
    report({"called": called, "sent": sent})
