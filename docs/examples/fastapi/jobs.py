"""The handlers. They run in worker processes, not in the web server."""

from supervisor import Job, handler
from supervisor.sqlalchemy import job_session

from models import Order


@handler("order.confirm", max_attempts=5, timeout=30)
async def confirm(job: Job, order_id: int) -> None:
    async with job_session(job) as session:  # commits the update and marks the job as done
        order = await session.get_one(Order, order_id)
        order.status = "confirmed"
