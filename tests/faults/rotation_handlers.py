"""Handlers that record their effect through the workers' pools."""

from supervisor import Job, handler

_BOOK = "insert into ledger values (%s)"


@handler("book.async")
async def book_async(job: Job) -> None:
    async with job.transaction() as conn:
        await conn.execute(_BOOK, [job.id])


@handler("book.sync")
def book_sync(job: Job) -> None:
    with job.transaction() as conn:
        conn.execute(_BOOK, [job.id])


@handler("offline")
async def offline() -> None:
    pass


@handler("isolated", isolated=True)
def isolated() -> None:
    pass
