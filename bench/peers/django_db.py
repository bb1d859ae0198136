"""A Django task on django-tasks-db, whose workers run one task at a time.

With BENCH_DJANGO=supervisor.django, this program is the service's producer of the same task. Django's ORM refuses to
run on an event loop, so all calls go through a thread.
"""

import asyncio
import os
import sys
from collections.abc import AsyncIterator, Iterable
from contextlib import asynccontextmanager
from importlib import import_module

import django
from django.core.management import call_command
from django.db import transaction

from bench.peers.shell import NOTE, Clock, Producer, main

_TASK = "bench.peers.django_task"  # it can be imported only after Django is set up


def _add(numbers: Iterable[int]) -> None:
    noop = import_module(_TASK).noop
    with transaction.atomic():
        for n in numbers:
            noop.enqueue(n, NOTE)


class _Producer:
    async def one(self, n: int) -> None:
        await asyncio.to_thread(_add, [n])

    async def many(self, count: int) -> None:
        await asyncio.to_thread(_add, range(count))


class DjangoDb:
    """The backend."""

    async def setup(self, url: str) -> None:
        await asyncio.to_thread(call_command, "migrate", verbosity=0)

    @asynccontextmanager
    async def producer(self, url: str) -> AsyncIterator[Producer]:
        yield _Producer()

    async def work(self, url: str, concurrency: int, clock: Clock) -> None:
        import_module(_TASK).listeners.append(clock.seen)
        # This is the loop of `manage.py db_worker`. The command itself needs the main thread, for its signals.
        worker = import_module("django_tasks_db.management.commands.db_worker").Worker(
            queue_names=["default"], excluded_queue_names=[], interval=0.01, batch=False, backend_name="default",
            startup_delay=False, max_tasks=None, worker_id=str(os.getpid()),
        )  # fmt: skip
        await clock.go()
        await asyncio.to_thread(worker.run)


if __name__ == "__main__":
    os.environ.setdefault("BENCH_DJANGO", "django_tasks_db")
    os.environ.update(DJANGO_SETTINGS_MODULE="bench.peers.django_settings", BENCH_DATABASE=sys.argv[2])
    django.setup()
    main(DjangoDb())
