"""The Celery application whose costs are counted. Its tasks run in the worker's main thread."""

import sys

from celery import Celery

import supervisor.celery  # noqa: F401 - for the address supervisor://
from bench.tools import counted_jobs

app = Celery("costs", broker="supervisor://", backend="supervisor.celery:Backend", set_as_current=False)


def begin() -> None:
    """Count the calls of the main thread too."""
    sys.setprofile(counted_jobs.count)


def empty(n: int) -> None:
    """Do nothing."""


app.task(begin, name="celery-begin", shared=False, ignore_result=True)
app.task(empty, name="celery", shared=False, ignore_result=True)
app.task(empty, name="celery-result", shared=False)
app.task(empty, name="celery-late", shared=False, ignore_result=True, acks_late=True)
