"""Kinds that are traced, and the providers that their workers set up: real ones, with exporters of our own.

Exporters write a line of JSON per span to the file TRACES_FILE, which outlives the worker.
"""

import asyncio
import contextlib
import json
import os
import threading
from collections.abc import Sequence
from typing import Any

import psycopg
import structlog
from opentelemetry import trace
from opentelemetry.sdk.resources import Resource
from opentelemetry.sdk.trace import ReadableSpan, SynchronousMultiSpanProcessor, TracerProvider
from opentelemetry.sdk.trace.export import BatchSpanProcessor, SpanExporter, SpanExportResult

from supervisor import Cancel, Ended, Job, SyncJob, handler, workflow

tracer = trace.get_tracer("shop")
log = structlog.get_logger("shop")


class FileExporter(SpanExporter):
    def export(self, spans: Sequence[ReadableSpan]) -> SpanExportResult:
        with open(os.environ["TRACES_FILE"], "a", encoding="utf-8") as file:
            for span in spans:
                file.write(json.dumps({**json.loads(span.to_json(indent=None)), "pid": os.getpid()}) + "\n")
        return SpanExportResult.SUCCESS


class HangingExporter(SpanExporter):
    """Never answers: neither an export nor a shutdown."""

    def export(self, spans: Sequence[ReadableSpan]) -> SpanExportResult:
        threading.Event().wait()
        return SpanExportResult.SUCCESS

    def shutdown(self) -> None:
        threading.Event().wait()


class BrokenProcessor(SynchronousMultiSpanProcessor):
    def on_start(self, span: object, parent_context: object = None) -> None:
        raise RuntimeError("broken on start")


class BrokenLater(SynchronousMultiSpanProcessor):
    def on_end(self, span: ReadableSpan) -> None:
        raise RuntimeError("broken on end")


class BrokenAtTheEnd(SynchronousMultiSpanProcessor):
    def force_flush(self, timeout_millis: int = 30000) -> bool:
        raise RuntimeError("broken at the last flush")

    def shutdown(self) -> None:
        raise RuntimeError("broken at the shutdown")


def to_file() -> TracerProvider:
    """Exports 50 ms after the first span: what a test waits for."""
    provider = TracerProvider(resource=Resource.create({"service.name": "shop"}))
    provider.add_span_processor(BatchSpanProcessor(FileExporter(), schedule_delay_millis=50))
    return provider


def late() -> None:
    """Exports at the end only, and sets its provider itself."""
    provider = TracerProvider()
    provider.add_span_processor(BatchSpanProcessor(FileExporter(), schedule_delay_millis=3_600_000))
    trace.set_tracer_provider(provider)


def hanging() -> TracerProvider:
    provider = TracerProvider()
    provider.add_span_processor(BatchSpanProcessor(HangingExporter(), schedule_delay_millis=10))
    return provider


def broken() -> TracerProvider:
    """From its release 1.46 on, the SDK itself catches the errors of processors that were added in the usual way."""
    return TracerProvider(active_span_processor=BrokenProcessor())


def broken_later() -> TracerProvider:
    return TracerProvider(active_span_processor=BrokenLater())


def broken_at_the_end() -> TracerProvider:
    return TracerProvider(active_span_processor=BrokenAtTheEnd())


def raising() -> TracerProvider:
    raise RuntimeError("no collector is configured")


@handler("o.async")
async def run_async() -> None:
    with tracer.start_as_current_span("inside"):
        log.info("told.inside")
        await asyncio.to_thread(log.info, "told.thread")


@handler("o.sync")
def run_sync() -> None:
    with tracer.start_as_current_span("inside"):
        log.info("told.inside")


@handler("o.plain")
async def run_plain() -> None:
    log.info("told.plain")


@handler("o.plain_sync")
def run_plain_sync() -> None:
    log.info("told.plain")


@handler("o.fails", backoff=lambda _: 0.01)
async def fail(secret: str) -> None:
    raise ValueError(f"the payload was {secret}")


@handler("o.cancels")
def cancel() -> None:
    raise Cancel("nobody wants it")


@handler("o.slow", timeout=0.1)
async def slow() -> None:
    await asyncio.sleep(60)


@handler("o.hold")
async def hold() -> None:
    log.info("told.held")
    await asyncio.sleep(60)


@handler("o.enqueues")
async def enqueue_another(job: Job) -> None:
    async with job.transaction() as conn:
        await run_async.enqueue(conn)


async def _charge() -> int:
    with tracer.start_as_current_span("bank"):
        return 7


def _ship() -> None:
    with tracer.start_as_current_span("post"):
        log.info("told.ship")


def _fails(card: str) -> None:
    raise ValueError(f"the card was {card}")


@handler("o.steps")
async def steps(job: Job) -> None:
    """Waits once between its steps, so it runs twice."""
    await job.step("charge", _charge)

    async def reserve(conn: psycopg.AsyncConnection[Any]) -> None:
        await conn.execute("select 1")
        with tracer.start_as_current_span("stock"):
            pass

    await job.step_transaction("reserve", reserve)
    await job.sleep("cool", 0.05)
    await job.step("ship", _ship)
    await job.step("ship", _ship)
    with contextlib.suppress(ValueError):
        await job.step("refund", _fails, "swordfish")
    await job.gather("tell", [run_async.new_job()])


@handler("o.steps_sync")
def steps_sync(job: Job) -> None:
    """The same in a thread."""
    job.step("charge", _charge)

    def reserve(conn: psycopg.Connection[Any]) -> None:
        conn.execute("select 1")
        with tracer.start_as_current_span("stock"):
            pass

    job.step_transaction("reserve", reserve)
    job.sleep("cool", 0.05)
    job.step("ship", _ship)
    job.step("ship", _ship)
    with contextlib.suppress(ValueError):
        job.step("refund", _fails, "swordfish")
    job.gather("tell", [run_async.new_job()])


@workflow("o.tree")
def tree(job: SyncJob, depth: int) -> None:
    def work() -> None:
        with tracer.start_as_current_span("inner"):
            log.info("in.tree", depth=depth)

    job.step("work", work)
    if depth:
        job.gather("below", [tree.new_job(depth - 1)])


@handler("o.alert")
def alert(ended: Ended) -> None:
    log.info("in.alert")


def _unbook() -> None:
    log.info("in.compensation")


@workflow("o.saga", compensate={"book": _unbook}, on_failure=alert)
def saga(job: SyncJob, depth: int) -> None:
    job.step("book", _ship)
    if not depth:
        raise Cancel("sold out")
    job.gather("below", [saga.new_job(depth - 1)])
