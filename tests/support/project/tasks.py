"""The tasks and handlers of the project. A worker finds them here."""

from typing import Any

from asgiref.sync import sync_to_async
from django.contrib.contenttypes.models import ContentType
from django.db import connection, transaction

from supervisor import Cancel, Job, Unavailable, handler
from supervisor.django import TaskContext, job_atomic, task


@task
def add(a: int, b: int = 0) -> int:
    return a + b


@task(max_attempts=3, timeout=30, concurrency_limit=2)
def fail(text: str) -> None:
    raise ConnectionRefusedError(text)


@task(max_attempts=3, concurrency_limit=2, cron="0 3 * * *", aliases=["tests.former.sync_stock"])
def sync_stock(shop: str = "all") -> str:
    return shop


@task(needs="host")
def call() -> None:
    raise ConnectionRefusedError


@task(max_attempts=1)
def fail_in_a_group(error: str) -> None:
    raise ExceptionGroup("tasks", [Cancel("no") if error == "cancel" else Unavailable("host")])


@task(takes_context=True)
def wait_for_approval(context: TaskContext) -> None:
    context.job.wait_for("approval")


@task
def nothing():
    pass


@task
def no_json() -> Any:
    return lambda: None


@task(takes_context=True)
async def report(context: TaskContext, name: str) -> list[Any]:
    """Uses the ORM, and a step of its job."""
    found = await context.job.step("count", count_models)
    return [name, found, context.attempt, context.task_result.id]


@task(takes_context=True)
def create(context: TaskContext, name: str) -> None:
    with job_atomic(context.job):
        context.job.set_result(ContentType.objects.create(app_label="task", model=name).pk)


async def count_models() -> int:
    return await ContentType.objects.acount()


@handler("orm.sync")
def count() -> None:
    ContentType.objects.count()


@handler("orm.slow")
def sleep() -> None:
    with connection.cursor() as cursor:
        cursor.execute("select pg_sleep(0.01)")


@handler("orm.async")
async def count_async() -> None:
    await ContentType.objects.acount()


@handler("orm.atomic")
def finish(job: Job, name: str, fail: bool = False) -> None:
    with job_atomic(job):
        ContentType.objects.create(app_label="once", model=name)
        with transaction.atomic():
            ContentType.objects.create(app_label="nested", model=name)
        if fail and job.attempt == 1:
            raise ConnectionResetError


@handler("orm.atomic_async")
async def finish_async(job: Job, name: str) -> None:
    await sync_to_async(finish.fn)(job, name)
