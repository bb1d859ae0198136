"""Durable handlers whose processes are killed at any moment, and what shows afterwards how often their steps ran.

`part` writes a row to the table `ran` each time it runs, and returns the row's id. So what is stored for a step names
the run that was stored, and a later row of the same step means that a stored step has run again.
"""

import json
import os
import signal as signals
import socket
import threading
import time
import uuid
from datetime import timedelta
from typing import Any, Final

import psycopg

from supervisor import Job, handler

TABLES: Final = """
create table ran (id bigint generated always as identity, call uuid primary key, job_id bigint, name text);
create table ledger (job_id bigint, account text, amount int);
"""
_AWAY_S: Final = 30.0
_connecting = threading.Lock()
_connections: dict[int, psycopg.Connection[Any]] = {}


def _connection() -> psycopg.Connection[Any]:
    """The connection that the threads of this process share."""
    with _connecting:
        conn = _connections.get(os.getpid())
        if conn is None or conn.closed:
            conn = _connections[os.getpid()] = psycopg.connect(os.environ["EFFECTS_DATABASE_URL"], autocommit=True)
        return conn


def _after_effect(number: int) -> None:
    """Linger between a step's effect and its storing, where a kill matters. Die there at the effect DIE_AT_EFFECT."""
    if str(number) == os.environ.get("DIE_AT_EFFECT"):
        os.kill(os.getpid(), signals.SIGKILL)
    time.sleep(0.02)


def part(job: Job, name: str, number: int) -> dict[str, int]:
    """Note that this step runs. The database may be away just now, so ask until it has answered."""
    call, began = uuid.uuid4(), time.monotonic()
    while True:
        try:
            [row] = _connection().execute(
                "insert into ran (call, job_id, name) values (%s, %s, %s)"
                " on conflict (call) do update set name = excluded.name returning id",
                [call, job.id, name],
            )
            _after_effect(row[0])
            return {"ran": row[0], "value": number * len(name)}
        except psycopg.OperationalError:
            if time.monotonic() - began > _AWAY_S:
                raise
            time.sleep(0.05)


@handler("survivor.child", result_for=600)
async def child(job: Job, number: int) -> int:
    return (await job.step("double", part, job, "double", number))["value"]


@handler("survivor.order", result_for=600)
async def order(job: Job, number: int, signal: str) -> int:
    """Ten steps, of each sort."""
    total = 0
    for name in ("check", "price"):
        total += (await job.step(name, part, job, name, number))["value"]

    async def reserve(conn: psycopg.AsyncConnection[Any]) -> None:
        await conn.execute("insert into ledger (job_id, account, amount) values (%s, 'stock', %s)", [job.id, -number])

    await job.step_transaction("reserve", reserve)
    await job.sleep("cool", timedelta(milliseconds=20))
    total += await job.wait_for(signal)
    total += sum(await job.gather("children", [child.new_job(number=number)]))
    for parcel in range(3):
        total += (await job.step("ship", part, job, f"ship {parcel}", number))["value"]

    async def book(conn: psycopg.AsyncConnection[Any]) -> None:
        await conn.execute("insert into ledger (job_id, account, amount) values (%s, 'sales', %s)", [job.id, total])

    await job.step_transaction("book", book)
    return total


@handler("survivor.order_sync", result_for=600)
def order_sync(job: Job, number: int, signal: str) -> int:
    """The same in a thread."""
    total = 0
    for name in ("check", "price"):
        total += job.step(name, part, job, name, number)["value"]

    def reserve(conn: psycopg.Connection[Any]) -> None:
        conn.execute("insert into ledger (job_id, account, amount) values (%s, 'stock', %s)", [job.id, -number])

    job.step_transaction("reserve", reserve)
    job.sleep("cool", timedelta(milliseconds=20))
    total += job.wait_for(signal)
    total += sum(job.gather("children", [child.new_job(number=number)]))
    for parcel in range(3):
        total += job.step("ship", part, job, f"ship {parcel}", number)["value"]

    def book(conn: psycopg.Connection[Any]) -> None:
        conn.execute("insert into ledger (job_id, account, amount) values (%s, 'sales', %s)", [job.id, total])

    job.step_transaction("book", book)
    return total


# -- a bank that charges each time it is asked to ----------------------------------------------------


def _ask(**question: Any) -> Any:
    with socket.create_connection(("127.0.0.1", int(os.environ["BANK_PORT"])), timeout=20) as bank:
        bank.sendall(json.dumps(question).encode() + b"\n")
        with bank.makefile() as answer:
            return json.loads(answer.readline())


def charge(job: Job) -> int:
    number: int = _ask(charge=job.step_key("charge"))
    _after_effect(number)
    return number


def find_charge(job: Job) -> int | None:
    number: int | None = _ask(find=job.step_key("charge"))
    return number


@handler("survivor.pay")
async def pay(job: Job) -> None:
    await job.step("charge", charge, job, find=find_charge, find_after=0.1)


@handler("survivor.pay_blind")
async def pay_blind(job: Job) -> None:
    """The control: without `find`, a charge whose process died is made again."""
    await job.step("charge", charge, job)
