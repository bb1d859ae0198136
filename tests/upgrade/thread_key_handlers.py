"""Async jobs of a Django worker that take an idempotency key in a thread or a task, and fail their first attempt."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import django
from asgiref.sync import SyncToAsync, sync_to_async

from supervisor import Job, handler

django.setup()

from supervisor.django import task  # noqa: E402

own_pool = ThreadPoolExecutor(2)


def key(job):
    return job.step_key("charge")


class Bank:
    def key(self, job):
        return key(job)


def in_executor(executor, *call):
    return asyncio.get_running_loop().run_in_executor(executor, *call)


FORMS = {
    "sync_to_async": sync_to_async(key),
    "in any thread": sync_to_async(key, thread_sensitive=False),
    "gathered": lambda job: asyncio.gather(sync_to_async(key)(job), sync_to_async(key)(job)),
    "in a task": lambda job: asyncio.create_task(sync_to_async(key)(job)),
    "to_thread": partial(asyncio.to_thread, key),
    "function": partial(in_executor, None, key),
    "method": partial(in_executor, None, Bank().key),
    "partial": lambda job: in_executor(None, partial(key, job)),
    "own pool": partial(in_executor, own_pool, key),
    "Django's executor": partial(in_executor, SyncToAsync.single_thread_executor, key),
}


async def charge(job, form):
    keys = await FORMS[form](job)
    raise TimeoutError(f"attempt {job.attempt} used {keys}")


@handler("keys.handler")
async def in_handler(job: Job, form: str) -> None:
    await charge(job, form)


@task(takes_context=True)
async def in_task(context, form):
    await charge(context.job, form)
