"""Handlers that send one statement in `job.transaction()`."""

from supervisor import Job, handler


@handler("sql.sync", max_attempts=1)
def send(job: Job, text: str) -> None:
    with job.transaction() as conn:
        conn.execute(text.encode())


@handler("sql.async", max_attempts=1)
async def send_async(job: Job, text: str) -> None:
    async with job.transaction() as conn:
        await conn.execute(text.encode())
