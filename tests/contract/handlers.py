"""The kind `subject`, which runs in the way that CONTRACT_WAY names, and the ordinary kind `neighbour`."""

import asyncio
import ctypes
import importlib
import os
import sys
import time
from dataclasses import dataclass
from pathlib import Path

from supervisor import Batch, Job, handler, on_worker_start
from tests.contract.table import WAYS

WAY = WAYS[os.environ["CONTRACT_WAY"]]
FOLDER = Path(os.environ["CONTRACT_FOLDER"])
OPTIONS = {**WAY.options, "kill_after": 0.5}
if "isolated" in OPTIONS and os.environ["CONTRACT_MEMORY_LIMIT"]:
    OPTIONS["max_memory_mb"] = 100
sys.path.append(str(FOLDER / "vendor"))


@dataclass
class Item:
    name: str
    action: str


def note(*words):
    with (FOLDER / "notes").open("a") as file:
        file.write(" ".join(words) + "\n")


@on_worker_start
def slow_start() -> None:
    time.sleep(float(os.environ.get("CONTRACT_START_S", "0")))
    while (FOLDER / "hold_starts").exists():
        time.sleep(0.02)


@on_worker_start(lazy=True)
def unused() -> None:
    note("hook", "unused")


@on_worker_start(lazy="CONTRACT_LAZY" in os.environ)
def model() -> str:
    note("hook", "model")
    return "weights"


def pauses(items, is_cancelled=bool, value="nothing", *, computes=WAY.name == "paced"):
    """Do what the *items* of one call ask for, and yield the seconds to sleep in between."""
    note("start", *(item.name for item in items))
    end = time.thread_time() + 0.08 * computes
    while time.thread_time() < end:
        sum(range(10_000))
    actions = {item.action for item in items}
    if "crash" in actions:
        ctypes.string_at(0)
    if "raise" in actions:
        raise ValueError("a bad item")
    if "inspect" in actions:
        note("seen", value, importlib.import_module("vendored").NAME)
    if "work" in actions:
        yield 0.2
    while "hang" in actions or ("wait" in actions and not (FOLDER / "finish").exists()):
        if "wait" in actions and is_cancelled():
            raise InterruptedError
        yield 0.02


def perform(*arguments, **options):
    for seconds in pauses(*arguments, **options):
        time.sleep(seconds)


async def perform_async(name, action, value):
    for seconds in pauses([Item(name, action)], value=value):
        await asyncio.sleep(seconds)


@handler("neighbour")
def neighbour(name: str, action: str) -> None:
    perform([Item(name, action)], computes=False)


if WAY.name == "celery":
    from celery import Celery

    app = Celery("contract", broker_transport="supervisor.celery:Transport")

    @app.task(name="subject")
    def subject(name, action):
        perform([Item(name, action)])

elif WAY.is_django:
    import django

    django.setup()
    from supervisor.django import task

    if WAY.name == "django":

        @task(takes_context=True, **OPTIONS)
        def subject(context, name, action, value=model.provided):
            perform([Item(name, action)], lambda: context.job.cancelled, value)

    else:

        @task(**OPTIONS)
        async def subject(name, action, value=model.provided):
            await perform_async(name, action, value)

    importlib.import_module("supervisor.django.handlers")

elif WAY.name == "async":

    @handler("subject", **OPTIONS)
    async def subject(name: str, action: str, value: str = model.provided) -> None:
        await perform_async(name, action, value)

elif WAY.batch > 1:

    @handler("subject", **OPTIONS)
    def subject(items: Batch[Item], value: str = model.provided) -> None:
        perform(items, lambda: all(job.cancelled for job in items.jobs), value)

else:

    @handler("subject", **OPTIONS)
    def subject(job: Job, name: str, action: str, value: str = model.provided) -> None:
        perform([Item(name, action)], lambda: job.cancelled, value)
