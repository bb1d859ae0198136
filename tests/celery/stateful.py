"""The application of shop.py, with a task that keeps its record in `self`, and one that hides its arguments."""

from celery import Task

from tests.celery.long_tasks import wait_for
from tests.celery.shop import app, die, note

APP = "tests.celery.stateful:app"


class Encoding(Task):
    shared = []  # noqa: RUF012

    def __init__(self):
        self.own = []

    def on_failure(self, exc, task_id, args, *_):
        note(f"{args[0]} failed with {getattr(self, 'video', None)} {self.own} {self.shared}")


@app.task(name="encode", base=Encoding, bind=True)
def encode(self, video, gate=None):
    self.video = video
    self.own.append(video)
    self.shared.append(video)
    if gate is not None:
        wait_for(gate)
        die()


@app.task(name="log_in", bind=True)
def log_in(self, user, password):
    note(f"{user} {password}")
    raise self.retry(exc=ConnectionError(), countdown=0, max_retries=1)
