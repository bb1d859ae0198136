"""A middleware and receivers that turn autocommit off before a job, and commit after it."""

from django.db import transaction

from supervisor import Batch, Job, handler, middleware
from supervisor.django import interface, task
from tests.django.autocommit_handlers import restore
from tests.django.connection_handlers import write


@middleware
def unit_of_work(job: Job):
    if "middleware" not in job.kind:
        yield
        return
    transaction.set_autocommit(False)
    yield
    restore()


def begin(task_result, **_):
    if task_result.task.name == "between_receivers":
        transaction.set_autocommit(False)


def commit(task_result, **_):
    if task_result.task.name == "between_receivers":
        restore()


interface.task_started.connect(begin)
interface.task_finished.connect(commit)


@task
def in_middleware():
    write(0, "task")


@task
def between_receivers():
    write(0, "receivers")


@handler("batch_in_middleware", batch=2)
def batch_in_middleware(items: Batch[dict[str, str]]) -> None:
    write(0, "batch")
