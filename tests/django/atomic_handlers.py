"""A kind that writes a row in `job_atomic`, and then does what its payload says."""

from contextlib import nullcontext, suppress

from asgiref.sync import sync_to_async
from django.contrib.contenttypes.models import ContentType
from django.db import connection, connections, transaction

from supervisor import Batch, Job, handler
from supervisor.django import job_atomic


def _catch() -> None:
    with suppress(KeyError), transaction.atomic(savepoint=False):
        raise KeyError


THEN = {
    "nothing": lambda: None,
    "read elsewhere": lambda: ContentType.objects.using("models").count(),
    "write elsewhere": lambda: ContentType.objects.using("models").create(app_label="elsewhere", model="row"),
    "raw sql elsewhere": lambda: connections["models"].cursor().execute("delete from effects"),
    "set_rollback": lambda: transaction.set_rollback(True),
    "commit": lambda: connection.cursor().execute("commit"),
    "catch": _catch,
    "failing callback": lambda: transaction.on_commit(lambda: 1 / 0),
    "collide": lambda: ContentType.objects.create(app_label="atomic", model="collide"),
}


@handler("atomic.write", max_attempts=1)
def write(job: Job, then: str, read_committed: bool = True, autocommit: bool = True) -> None:
    if not connection.in_atomic_block:
        transaction.set_autocommit(autocommit)
    with job_atomic(job, read_committed=read_committed):
        ContentType.objects.create(app_label="atomic", model=then)
        THEN[then]()


@handler("atomic.batch", batch=3, max_attempts=1)
def write_batch(items: Batch[dict[str, str]]) -> None:
    with job_atomic(items):
        for job in items.jobs:
            ContentType.objects.create(app_label="atomic", model=str(job.id))
        THEN[items[0]["then"]]()
    raise ValueError("after the commit")


@handler("atomic.step", max_attempts=2)
def step(job: Job, block: str, then: str) -> None:
    def function() -> None:
        with transaction.atomic():
            ContentType.objects.count()
            if then == "write":
                ContentType.objects.create(app_label="atomic", model=block)

    with {"job": job_atomic(job), "plain": transaction.atomic(), "none": nullcontext()}[block]:
        job.step("inside", function)


def _book(job: Job, how: str) -> str:
    for part in ("first", "refused", "second"):
        with suppress(KeyError), job_atomic(job):
            ContentType.objects.create(app_label="atomic", model=f"{how} {part} {job.attempt}")
            if part == "refused":
                transaction.on_commit(lambda: ContentType.objects.create(app_label="atomic", model="told"))
                raise KeyError
    assert job.attempt > 1
    return how


def _ship(job: Job, how: str) -> None:
    with job_atomic(job):
        ContentType.objects.create(app_label="atomic", model=f"{how} shipped")


@handler("atomic.saga", backoff=lambda _: 0)
def saga(job: Job) -> None:
    job.step("ship", _ship, job, job.step("book", _book, job, "plain"))


@handler("atomic.async_saga", backoff=lambda _: 0)
async def async_saga(job: Job) -> None:
    async def ship(how: str) -> None:
        await sync_to_async(_ship)(job, how)

    await job.step("ship", ship, await job.step("book", sync_to_async(_book), job, "async"))
