"""The library that NEIGHBOUR names. Each function sets one up, so that it sends nothing anywhere."""

import asyncio
import contextlib
import functools
import logging
import os
import sys
from collections.abc import Callable
from typing import NamedTuple

lines = []
"""What has reached the application's own log."""


class Neighbour(NamedTuple):
    """*around* surrounds a piece of work, and *sees* tells what the library knows at a place in it."""

    around: Callable = contextlib.nullcontext
    sees: Callable = str
    log: Callable = logging.getLogger("shop").warning
    to_thread: Callable = asyncio.to_thread
    on_loop: Callable = str


def sentry():
    import sentry_sdk

    class Nowhere(sentry_sdk.Transport):
        def capture_envelope(self, envelope):
            pass

    @contextlib.contextmanager
    def around():
        with sentry_sdk.isolation_scope() as scope:
            scope.set_tag("in", "work")
            yield

    integrations = []
    if "supervisor" in sys.modules:
        from supervisor.sentry import SupervisorIntegration

        integrations.append(SupervisorIntegration())
    sentry_sdk.init("http://key@sentry.invalid/1", transport=Nowhere, integrations=integrations)
    return Neighbour(around, lambda: sentry_sdk.get_isolation_scope()._tags.get("in"))


def opentelemetry():
    from opentelemetry import trace
    from opentelemetry.instrumentation.asyncio import AsyncioInstrumentor
    from opentelemetry.instrumentation.threading import ThreadingInstrumentor
    from opentelemetry.sdk.trace import TracerProvider

    trace.set_tracer_provider(TracerProvider())  # it has no exporter
    ThreadingInstrumentor().instrument()
    AsyncioInstrumentor().instrument()
    around = functools.partial(trace.get_tracer("shop").start_as_current_span, "work")
    return Neighbour(around, lambda: getattr(trace.get_current_span(), "name", None))


def ddtrace():
    assert os.environ["DD_TRACE_AGENT_URL"].startswith("unix:"), "see `silenced` in comparison.py"
    os.environ["_DD_GLOBAL_TRACER_INIT"] = "false"
    from ddtrace.internal.writer import writer

    writer._use_log_writer = lambda: True  # traces go to stdout; the usual writer asks its agent even if it has none
    import ddtrace.trace

    ddtrace.tracer = ddtrace.trace.tracer
    from ddtrace.trace import tracer

    ddtrace.patch(asyncio=True, futures=True, logging=True, psycopg=True, structlog=True, subprocess=True)
    return Neighbour(functools.partial(tracer.trace, "work"), lambda: tracer.current_trace_context() is not None)


def gevent():
    from gevent import monkey

    monkey.patch_all(thread=False, queue=False, subprocess=False, os=False, signal=False)  # these need its main thread
    return Neighbour(sees=lambda: monkey.is_module_patched("socket"))


def coverage():
    from coverage import Coverage

    Coverage(data_file=None, config_file=False, include="*/shop/*").start()
    return Neighbour(sees=lambda: type(sys.gettrace()).__name__)


def anyio():
    import anyio

    async def to_thread(function):
        with anyio.move_on_after(0):
            await anyio.sleep_forever()
        async with anyio.create_task_group() as group:
            group.start_soon(anyio.sleep, 0)
            return await anyio.to_thread.run_sync(function)

    return Neighbour(to_thread=to_thread)


def loguru():
    from loguru import logger

    logger.add(lines.append, format="{level} {function} {extra} {message}")
    return Neighbour(functools.partial(logger.contextualize, within="work"), log=logger.warning)


def structlog():
    import structlog

    def note(_logger, _method, line):
        lines.append(dict(line))
        return line

    structlog.configure([structlog.contextvars.merge_contextvars, note, structlog.processors.JSONRenderer()])
    around = functools.partial(structlog.contextvars.bound_contextvars, within="work")
    return Neighbour(around, log=lambda text: structlog.get_logger().warning(text))


def eager():
    return anyio()._replace(on_loop=lambda: asyncio.get_running_loop().set_task_factory(asyncio.eager_task_factory))


@functools.cache
def loaded():
    handler = logging.Handler()
    handler.emit = lambda record: lines.append(record.getMessage())
    logging.getLogger("shop").addHandler(handler)
    return globals()[os.environ["NEIGHBOUR"]]()
