"""An application that has followed the advice of `supervisor check`, but still has settings for its old workers."""

import json
import time

from celery import Celery, Task, signals
from celery.exceptions import Reject, SoftTimeLimitExceeded
from kombu import Exchange, Queue
from kombu.serialization import register

from tests.celery.shop import SETTINGS, note

register("reversed", lambda body: json.dumps(body)[::-1], lambda text: json.loads(text[::-1]), "text/x-reversed")

app = Celery("advised", set_as_current=False)
app.conf.update(
    SETTINGS,
    accept_content=["json", "reversed"],
    task_routes={"render": {"queue": "gpu"}},
    task_queues=[Queue("celery"), *(Queue(name, Exchange("all", "fanout")) for name in ("first", "second"))],
    worker_lost_wait=1,
)


@app.task(name="render", shared=False)
def render():
    note("rendered")


@app.task(name="log_in", shared=False, serializer="reversed")
def log_in(password):
    return len(password)


@app.task(
    name="slow_once", shared=False, bind=True,
    soft_time_limit=1, autoretry_for=(SoftTimeLimitExceeded,), default_retry_delay=0,
)  # fmt: skip
def slow_once(self):
    if not self.request.retries:
        time.sleep(600)
    return self.request.retries


class Watched(Task):
    def on_failure(self, exc, *_):
        note(f"on_failure {type(exc).__name__}")


@app.task(name="stuck", shared=False, base=Watched, time_limit=1)
def stuck():
    time.sleep(600)


@app.task(name="reject", shared=False)
def reject():
    raise Reject


@signals.task_failure.connect(sender=reject)
def rejected(**_):
    note("task_failure of reject")
