"""An application that uses the whole public interface: read by pyright in strict mode, never run."""

from collections.abc import AsyncIterator, Iterator
from dataclasses import dataclass
from datetime import timedelta
from typing import Any, assert_type

import httpx
from psycopg import AsyncConnection, Connection

from supervisor import (
    Backoff,
    Batch,
    Cancel,
    ChildJob,
    Chunk,
    CitusNode,
    Cron,
    Ended,
    EndedJob,
    EndedStep,
    Enqueued,
    EnqueuedBatch,
    EventResponse,
    Forecast,
    Found,
    Handler,
    InDoubt,
    Job,
    JobBranch,
    JobInfo,
    JobList,
    JobStack,
    NewEvent,
    NewJob,
    PartKept,
    Published,
    Reject,
    Results,
    Retry,
    Snooze,
    StreamEnd,
    TakenBack,
    Unavailable,
    WorkflowSummary,
    answer_step,
    cancel_jobs,
    compensate_jobs,
    correct_job,
    delete_jobs,
    enqueue,
    enqueue_batch,
    enqueue_many,
    event_response,
    forecast,
    get_job,
    hand_on_messages,
    handler,
    inbox,
    job_stack,
    list_jobs,
    middleware,
    node_connection,
    node_of,
    on_enqueue,
    on_error,
    on_worker_start,
    on_worker_stop,
    outlive,
    publish,
    publish_many,
    release_order,
    remove_signal,
    reschedule_jobs,
    result_of,
    retry_jobs,
    send_or_start,
    server_sent_events,
    signal,
    signal_many,
    stream_of,
    summarize_workflows,
    supervisor_service,
)
from supervisor import (
    send as send_message,
)
from supervisor.errors import UniqueConflict
from supervisor.testing import Ran, assert_enqueued, drain, provide, run, run_async, why_not_strict


@on_worker_start
async def http() -> AsyncIterator[httpx.AsyncClient]:
    async with httpx.AsyncClient() as client:
        yield client


@on_worker_start
async def other() -> httpx.AsyncClient:
    return httpx.AsyncClient()


@on_worker_start(timeout=600)
def model(client: httpx.AsyncClient = http.provided) -> Iterator[str]:
    yield str(client)


@on_worker_start
def plain() -> int:
    return 1


assert_type(http.provided, httpx.AsyncClient)
assert_type(other.provided, httpx.AsyncClient)
assert_type(model.provided, str)
assert_type(plain.provided, int)


@on_worker_stop
async def goodbye(client: httpx.AsyncClient = http.provided) -> None:
    await client.aclose()


@middleware
def around(job: Job, client: httpx.AsyncClient = http.provided) -> Iterator[None]:
    yield


@middleware
async def around_on_loop(job: Job) -> AsyncIterator[None]:
    yield


@on_error
def report(job: Job, error: Exception) -> None:
    print(job.id, error)


def find(key: str) -> Found[str] | None:
    if not key:
        raise InDoubt("no key")
    if key == "later":
        raise Unavailable("stripe", retry_after=60)
    return Found(key)


def charge(key: str) -> str:
    return key


@handler("send", queue="mail", backoff=Backoff(5), retry_on={TimeoutError: Backoff(60), ValueError: None})
async def send(user_id: int, lang: str = "en", client: httpx.AsyncClient = http.provided) -> None:
    if (await client.get(f"https://example.org/{user_id}/{lang}")).is_error:
        raise Retry(after=timedelta(minutes=1)) if user_id else Snooze(60) if lang else Cancel("nobody")


@handler("build", cron=[Cron("0 3 * * *", name="night", payload={"report_id": 1})], result_for=60)
def build(job: Job, report_id: int) -> str:
    job.progress(0.5, "half")
    job.step("charge", charge, job.step_key("charge"), find=find)
    with job.transaction() as conn:
        conn.execute("select 1")
    return str(report_id)


@dataclass
class Document:
    id: int
    text: str = ""


@handler("index", batch=100, batch_by="tenant")
async def index(documents: Batch[Document], client: httpx.AsyncClient = http.provided) -> list[Exception | None]:
    async with documents.transaction() as conn:
        await conn.execute("select 1")
    return [
        ValueError(document.text) if job.attempt else None
        for document, job in zip(documents, documents.jobs, strict=True)
    ]


async def use(sync: Connection[Any], aio: AsyncConnection[Any]) -> None:
    assert_type(send.enqueue(sync, user_id=7), Enqueued)
    assert_type(await send.enqueue(aio, 7, lang="fr"), Enqueued)
    assert_type(send.at(in_=3600, unique_key="k").enqueue(sync, 7), Enqueued)
    assert_type(build.enqueue(sync, report_id=1), Enqueued)
    assert_type(enqueue(sync, "a", {"user_id": 7}, priority=1), Enqueued)
    assert_type(await enqueue(aio, send, {"user_id": 7}), Enqueued)
    assert_type(await send.enqueue_many(aio, [{"user_id": 7}]), list[Enqueued])
    assert_type(enqueue_many(sync, [send.new_job(7), NewJob("a")]), list[Enqueued])
    assert_type(await index.enqueue(aio, Document(7)), Enqueued)
    assert_type(enqueue_many(sync, [index.new_job(Document(7))]), list[Enqueued])
    assert_type(enqueue_batch(sync, [send.new_job(7)], then=build.new_job(report_id=1)), EnqueuedBatch)
    assert_type(publish(sync, "orders", {"id": 7}, key="7"), Published)
    assert_type(await publish_many(aio, [NewEvent("orders", {"id": 7})]), list[Published])
    signal(sync, "approval:7", {"by": "ann"})
    send_message(sync, 7, "verdict", "yes")
    await send_message(aio, await send.enqueue(aio, 7), "verdict")
    try:
        await send.at(unique_key="k", on_conflict="raise").enqueue(aio, 7)
    except UniqueConflict as conflict:
        print(conflict.job_id)


async def operate(sync: Connection[Any], aio: AsyncConnection[Any]) -> None:
    async with supervisor_service(handlers="jobs") as service, Results(service.database_url) as results:
        print(await result_of(results, 7, timeout=10))
    print(result_of(sync, build.enqueue(sync, report_id=1)))
    for event in stream_of(sync, 7, "log", after=3):
        assert_type(event, Chunk | PartKept | TakenBack | StreamEnd)
    async for event in stream_of(aio, 7, timeout=10):
        print(event.offset, server_sent_events(aio, 7, last_event_id=str(event.offset)))
    assert_type(event_response(aio, 7, open_for=10), EventResponse)
    assert_type(forecast(sync, 7), Forecast)
    assert_type((await forecast(aio, build.enqueue(sync, report_id=1))).unknown, str | None)
    async with inbox(aio, "billing", "4ee0ff3d-6c80-4b9f-9b0a-5f7f4d9f5a9f") as new:
        assert_type(new, bool)
    cancel_jobs(sync, kind="send", force=True)
    retry_jobs(sync, [7], from_step="charge")
    assert_type(compensate_jobs(sync, [7], dry_run=True), int)
    assert_type(await compensate_jobs(aio, kind="send"), int)
    assert_type(Reject("declined"), Reject)
    await release_order(aio, [7])
    assert_type(delete_jobs(sync, key="customer:7").running, int)
    assert_type((await reschedule_jobs(aio, queue="bulk", in_=60)).rescheduled, int)
    assert_type(await get_job(aio, 7), JobInfo | None)
    assert_type(get_job(sync, unique_key="order:7"), JobInfo | None)
    assert_type(summarize_workflows(sync), list[WorkflowSummary])
    assert_type(await job_stack(aio, 7, timeout=3), JobStack | None)
    assert_type(list_jobs(sync, status=["dead", "waiting"], payload_contains={"user": 7}), JobList)
    assert_type([one.steps[0].name for one in await list_jobs(aio, before=7)], list[str])
    answer_step(sync, 7, "charge", "paid")
    assert_type(correct_job(sync, 7, {"to": "ann"}, retry=True).status, str)


def kinds(*handlers: Handler[...]) -> list[str]:
    return [one.kind for one in handlers if one.timeout is None]


print(kinds(send, build))


def wrong(sync: Connection[Any]) -> None:
    index.enqueue(sync, 7)  # pyright: ignore[reportCallIssue, reportArgumentType]
    index.enqueue(sync, id=7)  # pyright: ignore[reportCallIssue]
    send.enqueue(sync, user_id="x")  # pyright: ignore[reportCallIssue, reportArgumentType]
    send.enqueue(sync)  # pyright: ignore[reportCallIssue]
    send.enqueue(sync, 7, nope=1)  # pyright: ignore[reportCallIssue]
    send.enqueue(user_id=7)  # pyright: ignore[reportCallIssue]
    build.enqueue(sync, job=1, report_id=1)  # pyright: ignore[reportCallIssue]
    send.at(prio=1)  # pyright: ignore[reportCallIssue]
    send.at(on_conflict="ignore")  # pyright: ignore[reportArgumentType]
    run(send, user_id="x")  # pyright: ignore[reportArgumentType]


async def tests(sync: Connection[Any], aio: AsyncConnection[Any]) -> None:
    with provide(http, httpx.AsyncClient()) as client:
        assert_type(client, httpx.AsyncClient)
        assert_type(run(send, user_id=7), Ran)
        assert_type(await run_async(build, report_id=7), Ran)
    assert_enqueued(sync, send, {"user_id": 7}, count=1)
    assert_type(drain(sync), list[Ran])
    assert_type(await drain(aio, ahead=60), list[Ran])


@on_enqueue
def of_tenant() -> dict[str, str]:
    return {"tenant": "acme"}


@handler("order.undo")
async def undo(job: Job, ended: Ended) -> None:
    for step in reversed(ended.steps):
        assert_type(step, EndedStep)
        await job.undo(step, print, step.value, timeout=5)


@handler("order.limited", when_dead=undo, finish_within=60)
def limited(order_id: int) -> None: ...


def start_a_server() -> None:
    with outlive("run"):
        print("started")


async def find_nodes(sync: Connection[Any], aio: AsyncConnection[Any]) -> None:
    assert_type(node_of(sync, "orders", 7), CitusNode)
    assert_type((await node_of(aio, "acme.orders")).port, int)
    with node_connection(sync, {("node1", 5432): lambda: sync}, "orders", 7) as routed:
        assert_type(routed.closed, bool)


@handler("orders.charge", version=2)
async def charge_all(job: Job, orders: list[int]) -> None:
    async def one(order: int) -> None:
        await job.step("charge", charge, job.uuid(item=order).hex, item=order)

    branches = [job.spawn("order", one, order, item=order, limit=4) for order in orders]
    assert_type(branches, list[JobBranch])
    async with job.timeout(60 + job.random()):
        await job.wait_all(branches)
    print(await job.now(), await job.receive_until("vote", lambda votes: len(votes) > job.version))


async def talk(sync: Connection[Any], aio: AsyncConnection[Any], ended: Ended) -> None:
    assert_type(ended.jobs, list[EndedJob])
    assert_type(send_or_start(sync, send.at(unique_key="k").new_job(7), "line", "hello"), Enqueued)
    started = await send_or_start(aio, NewJob("chat", unique_key="k"), "line")
    assert_type(await hand_on_messages(aio, ended.id, started), int)
    assert_type(signal_many(sync, {"approval:7": True}), set[str])
    assert_type(remove_signal(sync, "approval:7"), bool)
    assert_type(why_not_strict(charge_all), list[str])


def key_of_booking(booking: str | None, child: ChildJob) -> str:
    return booking or child.step_key("book", item=child.payload["leg"])
