"""The application of `bench celery`. Celery reads its broker and its backend from the environment."""

import os
import time
from pathlib import Path

from celery import Celery

import supervisor.celery  # noqa: F401 - for the address supervisor://


def empty(note: str = "") -> None:
    """Do nothing, except to write down when a task with a *note* has started."""
    if note:
        now = time.monotonic()
        with Path(os.environ["BENCH_NOTES"], note).open("a") as file:
            file.write(f"{now}\n")


app = Celery("bench")
app.task(empty, name="empty")
app.task(empty, name="empty_late", acks_late=True)
