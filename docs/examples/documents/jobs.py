"""Reads a tenant's batch of documents, asks a person about the illegible ones, and bills the rest."""

import asyncio
from datetime import timedelta
from itertools import count
from typing import Any

from psycopg import AsyncConnection
from pydantic import BaseModel
from supervisor import AsyncJob, Reject, handler, workflow
from supervisor.errors import ChildJobFailed, MessageTimeout

TABLES = "create table if not exists invoice_line (tenant text, batch int, document text, pages int)"


class Review(BaseModel):
    repeat: bool


@handler("document.read")
async def read(document: str, careful: bool) -> int:
    """Return the number of pages. This stands in for a text recognition service."""
    await asyncio.sleep(0.25)
    if "torn" in document or ("blurry" in document and not careful):
        raise Reject("illegible")
    return len(document)


async def bill(conn: AsyncConnection[Any], tenant: str, batch: int, pages: dict[str, int]) -> None:
    lines = [(tenant, batch, *line) for line in pages.items()]
    await conn.cursor().executemany("insert into invoice_line values (%s, %s, %s, %s)", lines)


@workflow(
    "batch.process",
    unique_key="batch:{tenant}:{batch}",
    unique_for=timedelta(days=7),
    fair_key="tenant:{tenant}",
    tags=["tenant:{tenant}"],
)
async def process(job: AsyncJob, tenant: str, batch: int, documents: list[str]) -> None:
    pages: dict[str, int] = {}
    unread = documents
    for turn in count(1):
        job.set_state({"stage": "reading"})
        children = [read.new_job(document, careful=turn > 1) for document in unread]
        outcomes = await job.gather("read", children, return_exceptions=True)
        results = zip(unread, outcomes, strict=True)
        pages |= {document: result for document, result in results if not isinstance(result, ChildJobFailed)}
        unread = [document for document in unread if document not in pages]
        if not unread:
            break

        job.set_state({"stage": "review", "turn": turn, "unread": unread})
        try:
            review = await job.receive(f"review:{turn}", type=Review, timeout=timedelta(days=2))
        except MessageTimeout:
            break
        if not review.repeat:
            break

    job.set_state({"stage": "billing"})
    await job.step_transaction("bill", bill, tenant, batch, pages)
    job.set_state({"stage": "billed", "unread": unread})
