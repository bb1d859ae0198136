"""The start of one run of a program: after an edit, and beside a neighbour, if its ways say so."""

import asyncio
import functools
import importlib
import threading
from concurrent.futures import ThreadPoolExecutor
from contextvars import ContextVar, copy_context

from supervisor.core.model.handler import registry
from tests.workflows.programs.tree import ways_of
from tests.workflows.programs.world import World, function_of, ledger_of

_is_wrapped = ContextVar("is_wrapped", default=False)


def started(job, round, x, **arguments):
    source, world = arguments["source"], World(job, ledger_of(arguments["trial"]), arguments)
    world.begin()
    if "edited" in (ways := ways_of(source)):
        source = _edited(job, source)
    _is_wrapped.set("wrapped" in ways)
    if "wrapped" in ways and (loop := asyncio._get_running_loop()):
        _wrap_tasks(loop)
    return function_of(source, arguments["short_s"], arguments["find_after_s"])(job, world, round, x)


def _edited(job, source):
    handler = registry()[job.kind]
    edition = importlib.import_module(f"{__package__}.{('second', 'first')[job.token % 2]}_edition")
    handler.fn = getattr(edition, handler.fn.__name__)
    return source.replace("\n", f"  # run {job.token}\n" + "\n" * (job.token % 3))


# ---- the neighbour, which hands its context on as a tracing library does


def _wrap_tasks(loop):
    before = loop.get_task_factory() or (lambda loop, coro, **options: asyncio.Task(coro, loop=loop, **options))

    async def traced(coro):
        return await coro

    if vars(loop).setdefault("neighbour", traced) is traced:
        loop.set_task_factory(lambda on, coro, **more: before(on, traced(coro) if _is_wrapped.get() else coro, **more))


def wrap_threads():
    start, submit = threading.Thread.start, ThreadPoolExecutor.submit

    def wrapped_start(thread):
        if _is_wrapped.get():
            thread.run = functools.partial(copy_context().run, thread.run.__func__, thread)
        start(thread)

    def wrapped_submit(pool, function, /, *arguments, **options):
        function = functools.partial(copy_context().run, function) if _is_wrapped.get() else function
        return submit(pool, function, *arguments, **options)

    threading.Thread.start, ThreadPoolExecutor.submit = wrapped_start, wrapped_submit
