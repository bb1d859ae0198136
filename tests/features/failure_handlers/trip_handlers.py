"""A saga that writes its effects to the table `effect`. With TEST_NEW_STEP, it has a step that old jobs lack."""

import os

from psycopg import AsyncConnection

from supervisor import AsyncJob, workflow


async def note(conn: AsyncConnection, trip: int, what: str) -> None:
    await conn.execute("insert into effect values (%s, %s)", [trip, what])


async def refund(job: AsyncJob, *, trip: int) -> None:
    async with job.transaction() as conn:
        await note(conn, trip, "refund")


@workflow("trip", compensate={"charge": refund}, version=int(os.environ.get("TEST_VERSION", "1")))
async def book(job: AsyncJob, trip: int) -> None:
    if os.environ.get("TEST_NEW_STEP"):
        await job.step("log", int)
    await job.step_transaction("charge", note, trip, "charge")
    await job.wait_for("approval")
    await job.step_transaction("confirm", note, trip, "confirm")
