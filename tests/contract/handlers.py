"""The kind `subject`, which runs in the way that CONTRACT_WAY names, and the ordinary kind `neighbour`."""

import asyncio
import ctypes
import fcntl
import importlib
import os
import sys
import time
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from supervisor import Batch, Job, handler, on_worker_start, workflow
from tests.contract.stopped import WRITE, follow_row, follow_row_async
from tests.contract.table import WAYS

WAY = WAYS[os.environ["CONTRACT_WAY"]]
FOLDER = Path(os.environ["CONTRACT_FOLDER"])
OPTIONS = {**WAY.options, "kill_after": float(os.environ.get("CONTRACT_KILL_AFTER", "0.5"))}
if "isolated" in OPTIONS and os.environ["CONTRACT_MEMORY_LIMIT"]:
    OPTIONS["max_memory_mb"] = 100
if "CONTRACT_RESULT_FOR" in os.environ:
    OPTIONS["result_for"] = float(os.environ["CONTRACT_RESULT_FOR"]) or None
VALUES = {"value": "a value", "commit_value": "a value", "nul": "a\0b\\u0000"}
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
    until = time.thread_time() + 0.08 * computes
    while time.thread_time() < until:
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


def use_ledger(hangs):
    """Make a blocking call that notes whether another one is in progress. The lock ends with its process."""
    with (FOLDER / "ledger").open("w") as ledger:
        try:
            fcntl.flock(ledger, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            note("ledger", "overlap")
        else:
            note("ledger", "alone")
        time.sleep(600 * hangs)


def perform(items, is_cancelled=bool, value="nothing", transaction=None, **options):
    for seconds in pauses(items, is_cancelled, value, **options):
        time.sleep(seconds)
    action = items[0].action
    if action.startswith("commit") and transaction is not None:
        with transaction() as conn:
            conn.execute(WRITE)
    while action == "give_up" and not is_cancelled():
        time.sleep(0.02)
    if action.startswith("ledger"):
        use_ledger(action == "ledger_hang")
    return end(action)


def begins_row(job, name, action):
    """Whether this is the first run of a row of stopped.py. A later run only notes its action."""
    if job.token > 1:
        note("again", name, action)
    return job.token == 1 and action.startswith("row:")


async def perform_async(job: Job, name, action, value):
    if begins_row(job, name, action):
        return await follow_row_async(job, name, action, note)
    for seconds in pauses([Item(name, action)], value=value):
        await asyncio.sleep(seconds)
    if action.startswith("commit"):
        async with job.transaction() as conn:
            await conn.execute(WRITE)
    while action == "give_up" and not job.cancelled:
        with suppress(asyncio.CancelledError):
            await asyncio.sleep(0.02)
    if action.startswith("ledger"):
        await asyncio.to_thread(use_ledger, action == "ledger_hang")
    return end(action)


def end(action):
    if action == "commit_raise":
        raise ConnectionError("the mail server is restarting")
    return VALUES.get(action)


def perform_for(job: Job, name, action, value):
    if begins_row(job, name, action):
        return follow_row([job], name, action, job.transaction, note)
    return perform([Item(name, action)], lambda: job.cancelled, value, job.transaction)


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
            return perform_for(context.job, name, action, value)

    else:

        @task(takes_context=True, **OPTIONS)
        async def subject(context, name, action, value=model.provided):
            return await perform_async(context.job, name, action, value)

    importlib.import_module("supervisor.django.handlers")

elif WAY.name == "async":

    @handler("subject", **OPTIONS)
    async def subject(job: Job, name: str, action: str, value: str = model.provided):
        return await perform_async(job, name, action, value)

elif WAY.name == "step":

    @workflow("subject", **OPTIONS)
    def subject(job: Job, name: str, action: str, value: str = model.provided):
        return job.step("work", perform_for, job, name, action, value)

elif WAY.name == "step_async":

    @workflow("subject", **OPTIONS)
    async def subject(job: Job, name: str, action: str, value: str = model.provided):
        return await job.step("work", perform_async, job, name, action, value)

elif WAY.batch > 1:

    @handler("subject", **OPTIONS)
    def subject(items: Batch[Item], value: str = model.provided):
        if begins_row(items.jobs[0], items[0].name, items[0].action):
            return follow_row(items.jobs, items[0].name, items[0].action, items.transaction, note)
        result = perform(items, lambda: all(job.cancelled for job in items.jobs), value, items.transaction)
        return [result] * len(items)

else:

    @handler("subject", **OPTIONS)
    def subject(job: Job, name: str, action: str, value: str = model.provided):
        return perform_for(job, name, action, value)
