"""DBOS: the workflows of flows.py. `drive URL FLOW COUNT BULK` connects, prints a line, and waits for one. Then it runs
them, and prints the seconds.

Workflows that wait keep a place of their queue, so that one has no limit.

DBOS's manual asks for a child workflow for each concurrent sequence of steps, so each item of `answers` is one. They
start in their parent's process, which learns of their ends without polling. Processor time is the figure there, so the
only queue is polled at the default interval.
"""

import asyncio
import sys
from typing import Any

from dbos import DBOS, DBOSClient, SendMessage, SetWorkflowID
from sqlalchemy import create_engine, text

from bench.peers.dbos import POLL_S, QUEUE, Dbos, config
from bench.peers.flows import ANSWERS, MEMBERS, MESSAGES, drive
from bench.peers.shell import FEATURE, Clock, main, report

_WAITING = "waiting"


@DBOS.step(name="work")  # type: ignore[untyped-decorator]
async def work(n: int) -> int:
    return n


@DBOS.workflow(name="order")  # type: ignore[untyped-decorator]
async def order(n: int) -> None:
    await work(n)
    await work(n)
    await DBOS.recv_async("order", 3600)
    await work(n)
    await work(n)


@DBOS.workflow(name="member")  # type: ignore[untyped-decorator]
async def member(n: int) -> int:
    return n


@DBOS.workflow(name="fan-out")  # type: ignore[untyped-decorator]
async def fan_out(n: int) -> None:
    handles = [await DBOS.enqueue_workflow_async(QUEUE, member, number) for number in range(MEMBERS)]
    if [await handle.get_result(polling_interval_sec=POLL_S) for handle in handles] != list(range(MEMBERS)):
        raise RuntimeError("the members have returned other values")


@DBOS.workflow(name="conversation")  # type: ignore[untyped-decorator]
async def conversation(n: int) -> None:
    for _ in range(MESSAGES):
        await work(await DBOS.recv_async("conversation", 3600))


@DBOS.workflow(name="item")  # type: ignore[untyped-decorator]
async def item(n: int) -> Any:
    await work(n)
    await DBOS.recv_async(ANSWERS, 3600)
    return await work(n)


@DBOS.workflow(name=ANSWERS)  # type: ignore[untyped-decorator]
async def answers(n: int) -> None:
    handles = []
    for number in range(n):
        with SetWorkflowID(f"item-{number}"):
            handles.append(await DBOS.start_workflow_async(item, number))
    if [await handle.get_result() for handle in handles] != list(range(n)):
        raise RuntimeError("the items have returned other values")


class _Workers(Dbos):
    async def work(self, url: str, concurrency: int, clock: Clock) -> None:
        DBOS(config=config(url))
        await asyncio.to_thread(_launch, concurrency)
        await clock.go()
        await asyncio.Event().wait()


def _launch(concurrency: int) -> None:
    DBOS.launch()
    if FEATURE == ANSWERS:
        DBOS.register_queue(_WAITING)
        return
    DBOS.register_queue(QUEUE, worker_concurrency=concurrency, polling_interval_sec=POLL_S)
    DBOS.register_queue(_WAITING, polling_interval_sec=POLL_S)


class _Driver:
    def __init__(self, url: str) -> None:
        self._client = DBOSClient(system_database_url=url)
        self._engine = create_engine(url.replace("postgresql:", "postgresql+psycopg:"))
        self._ids: list[str] = []

    def start(self, flow: str, count: int) -> None:
        options: Any = {"queue_name": _WAITING, "workflow_name": flow, "app_version": "1"}
        if flow == ANSWERS:
            self._client.enqueue(options, count)
            self._ids = [f"item-{number}" for number in range(count)]
            return
        with self._engine.begin() as conn:
            self._ids = [self._client.enqueue_in_transaction(conn, options, n).workflow_id for n in range(count)]

    def tell(self, flow: str, number: int) -> None:
        self._client.send(self._ids[number], 1, flow)

    def tell_all(self, flow: str) -> None:
        self._client.send_bulk([SendMessage(one, 1, flow) for one in self._ids])

    def steps(self) -> int:
        return self._count("operation_outputs where function_name = 'work'")

    def are_over(self) -> bool:
        return not self._count("workflow_status where status not in ('SUCCESS', 'ERROR')")

    def succeeded(self) -> int:
        return self._count("workflow_status where status = 'SUCCESS' and name <> 'item'")

    def _count(self, rows: str) -> int:
        with self._engine.connect() as conn:
            return int(conn.scalar(text(f"select count(*) from dbos.{rows}")))


if __name__ == "__main__":
    if sys.argv[1] == "drive":
        driver = _Driver(sys.argv[2])
        driver.are_over()  # opens its connection
        report({"ready": True})
        sys.stdin.readline()
        report(drive(driver, sys.argv[3], int(sys.argv[4]), sys.argv[5] == "1")._asdict())
    else:
        main(_Workers())
