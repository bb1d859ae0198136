"""A handler that declares more than its name."""

from supervisor import Job, handler
from tests.support.handlers import record


@handler("mail.send", queue="mail", max_attempts=5, priority=-3)
async def send(job: Job) -> None:
    record(job, "done")
