"""The handler of the bench of shards."""

from supervisor import Job, handler


@handler("bench.ship")
async def ship(job: Job, tenant: int) -> None:
    """Write a row of the tenant, exactly once."""
    async with job.transaction() as conn:
        await conn.execute("insert into orders values (%s, 'shipped')", [tenant])
