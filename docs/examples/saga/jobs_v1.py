"""Version 1 of the workflow, without fraud screening. test_deploy.py uses it to start an order."""

from datetime import timedelta

from supervisor import AsyncJob, workflow

from steps import charge, reserve


@workflow("order.fulfil")
async def fulfil(job: AsyncJob, order_id: int) -> None:
    reservation = await job.step("reserve", reserve, job, order_id)
    await job.step("charge", charge, job, order_id, reservation.total)
    await job.wait_for(f"approval:{order_id}", timeout=timedelta(days=3))
