"""An order whose steps enqueue webhooks."""

from supervisor import Cancel, Job, SyncJob, handler, workflow


@handler("webhook")
async def webhook(job: Job, event: str) -> None:
    if event == "shipped":
        raise Cancel("the endpoint is gone")
    async with job.transaction() as conn:
        await receipt.enqueue(conn)


@handler("receipt")
def receipt() -> None: ...


def notify(conn, event: str) -> None:
    webhook.enqueue(conn, event)


@workflow("order")
def order(job: SyncJob) -> None:
    for event in ("paid", "shipped"):
        job.step_transaction("notify", notify, event)
