"""The application of `bench celery`, and its producer. Celery reads its broker and its backend from the environment.

    python -m bench.tools.celery_tasks fill BACKLOGS    prints the median seconds of a call, by backlog
    python -m bench.tools.celery_tasks pickup COUNT     prints the seconds from each call to its task's start

Celery's own sides run this module in an environment without pg-supervisor's dependencies.
"""

import json
import os
import random
import statistics
import sys
import time
from pathlib import Path
from typing import Final

from celery import Celery

from bench.tools.isolated_jobs import note_start, starts

if os.environ["CELERY_BROKER_URL"].startswith("supervisor:"):
    import supervisor.celery  # noqa: F401 - registers the transport

_LONGEST_PAUSE_S: Final = 0.1  # PGMQ's default interval, so that tasks arrive at all points between two polls


def empty(note: str = "") -> None:
    """Do nothing, except to write down when a task with a *note* has started."""
    if note:
        note_start(str(Path(os.environ["BENCH_NOTES"], note)))


app = Celery("bench")
app.conf.update(json.loads(os.environ["BENCH_CELERY_SETTINGS"]))
app.task(empty, name="empty")
app.task(empty, name="empty_late", acks_late=True)


def _fill(note: str, task: str, ignore_result: bool, count: int, note_every: int) -> float:
    took = []
    for number in range(count):
        began = time.monotonic()
        app.tasks[task].apply_async(() if number % note_every else [note], ignore_result=ignore_result)
        took.append(time.monotonic() - began)
    return statistics.median(took)


def _pickup(number: int) -> float:
    time.sleep(random.uniform(0, _LONGEST_PAUSE_S))
    began = time.monotonic()
    app.tasks["empty"].apply_async(["pickup"], ignore_result=True)
    return starts(Path(os.environ["BENCH_NOTES"], "pickup"), number + 1)[-1] - began


if __name__ == "__main__":
    command, argument = sys.argv[1], json.loads(sys.argv[2])
    if command == "fill":
        print(json.dumps({note: _fill(note, **backlog) for note, backlog in argument.items()}))
    else:
        print(json.dumps([_pickup(number) for number in range(argument)]))
