"""Reports to Sentry. Its transport writes events to the file SENTRY_EVENTS, and only when it is flushed."""

import asyncio
import json
import os
import threading
from typing import Any

import sentry_sdk
from sentry_sdk.envelope import Envelope, Item
from sentry_sdk.transport import Transport

from supervisor import Batch, Cancel, Job, Retry, Snooze, enqueue, handler
from supervisor.sentry import SupervisorIntegration
from tests.support.sizes import FULL


def _spans(item: Item) -> list[dict[str, Any]]:
    """The spans of an item as version 3 of the SDK sends them, also those that version 2 sends as transactions."""
    sent: Any = item.payload.json
    if item.type == "transaction":
        return [{"name": sent["transaction"], **sent["contexts"]["trace"]}]
    return sent["items"] if item.type == "span" else []


class ToFile(Transport):
    """Keeps events in memory until it is flushed, as a transport that sends in the background may."""

    def __init__(self, options: dict[str, Any] | None = None) -> None:
        super().__init__(options)
        self._kept: list[Any] = []

    def capture_envelope(self, envelope: Envelope) -> None:
        self._kept += [item.payload.json for item in envelope.items if item.type == "event"]
        with open(os.environ["SENTRY_EVENTS"] + ".spans", "a", encoding="utf-8") as file:
            file.writelines(json.dumps(span) + "\n" for item in envelope.items for span in _spans(item))

    def flush(self, timeout: float, callback: Any = None) -> None:
        with open(os.environ["SENTRY_EVENTS"], "a", encoding="utf-8") as file:
            file.writelines(json.dumps(event) + "\n" for event in self._kept)
        self._kept.clear()


sentry_sdk.init(
    dsn="https://key@localhost/1",
    transport=ToFile,
    traces_sample_rate=1,
    attach_stacktrace=True,
    integrations=[SupervisorIntegration()],
    auto_enabling_integrations=FULL,  # they import every installed library that Sentry knows
)


async def _end(how: str) -> None:
    sentry_sdk.add_breadcrumb(message=f"about to {how}")
    await asyncio.sleep(0)
    raise {"retry": Retry(600), "snooze": Snooze(600), "cancel": Cancel("no use"), "error": ValueError("bad")}[how]


@handler("y.async", queue="mail", backoff=lambda attempt: 600)
async def on_loop(job: Job, how: str) -> None:
    sentry_sdk.set_tag("seen", str(job.id))
    await _end(how)


@handler("y.plain", max_attempts=2, backoff=lambda attempt: 0.01)
def in_thread(job: Job, how: str) -> None:
    sentry_sdk.set_tag("seen", str(job.id))
    asyncio.run(_end(how))


@handler("y.batch", batch=10, backoff=lambda attempt: 600)
async def together(items: Batch[dict[str, str]]) -> list[Exception | None]:
    if "all" in [item["how"] for item in items]:
        raise KeyError("all")
    return [LookupError(item["how"]) if item["how"] == "one" else None for item in items]


@handler("y.secret", max_attempts=1)
def with_secret(card: str, times: int = 1) -> None:
    try:
        raise KeyError("first")
    except KeyError as error:
        sentry_sdk.capture_message("with a stack")
        raise ValueError("second") from error


@handler("y.producer")
async def producer(job: Job) -> None:
    async with job.transaction() as conn:
        await enqueue(conn, "y.async", {"how": "error"})
        await enqueue(conn, "y.plain", {"how": "snooze"})


@handler("y.late", timeout=2, backoff=lambda attempt: 600)
async def late() -> None:
    await asyncio.sleep(60)


@handler("y.threads", result_for=60)
def with_threads(job: Job) -> list[str]:
    ran: list[str] = []

    class Own(threading.Thread):
        def run(self) -> None:
            ran.append("subclass")

    for thread in (threading.Thread(target=ran.append, args=["target"]), Own()):
        thread.start()
        thread.join()
    job.wait_all([job.spawn("note", job.step, "note", ran.append, "step")])
    return ran
