"""An ordinary Celery application. SHOP_SETTINGS has further settings, as JSON."""

import json
import os
import signal
import threading
import time

import psycopg
from billiard import current_process
from celery import Celery, Task, group, signals
from celery.exceptions import Ignore, Reject, SoftTimeLimitExceeded
from kombu import Exchange, Queue

from supervisor.celery import commit_with

SETTINGS = {"broker_transport": "supervisor.celery:Transport", "result_backend": "supervisor.celery:Backend"}

app = Celery("shop")
app.conf.update(
    SETTINGS,
    task_routes={"mail": {"queue": "mail"}},
    task_queues=[Queue("celery"), Queue("mail"), Queue("feeds", Exchange("news", "topic"), "feed.#")],
)
app.conf.update(json.loads(os.environ.get("SHOP_SETTINGS", "{}")))


def note(text):
    """Record *text*, and return how often it was recorded before."""
    with psycopg.connect(os.environ["EFFECTS_DATABASE_URL"], autocommit=True) as conn:
        conn.execute("insert into effects values (0, '', 0, %s, default, %s)", [os.getpid(), text])
        return conn.execute("select count(*) - 1 from effects where note = %s", [text]).fetchone()[0]


def die():
    os.kill(os.getpid(), signal.SIGKILL)


@app.task(name="add", acks_late=True)
def add(x, y):
    return x + y


@app.task(name="total", acks_late=True)
def total(numbers):
    return sum(numbers)


@app.task(name="echo")
def echo(*args, **kwargs):
    return ascii((args, kwargs))


@app.task(name="mail", rate_limit="90/m")
def mail(text):
    note(text)


@app.task(name="record")
def record(*words):
    note(" ".join(map(str, words)))


class Wrapped(Task):
    def __call__(self, *args, **kwargs):
        return ["wrapped", *super().__call__(*args, **kwargs)]


@app.task(name="where", bind=True, base=Wrapped)
def where(self):
    return [threading.current_thread().name, self.request.id, self.request.get("tenant")]


@app.task(name="flaky", bind=True, autoretry_for=(KeyError,), max_retries=2, default_retry_delay=0)
def flaky(self, name, failures):
    if note(name) < failures:
        raise KeyError(name)
    return self.request.retries


@app.task(name="order", throws=(LookupError,))
def order(sold_out):
    raise KeyError("sold out") if sold_out else ValueError("a bug")


@app.task(name="measure", bind=True)
def measure(self, value):
    if not self.request.retries:
        raise self.retry(countdown=0)
    return len(value["text"])


@app.task(name="count_down", bind=True)
def count_down(self, left, **options):
    if left:
        raise self.retry([left - 1], countdown=0.05, **options)
    return self.request.retries


@app.task(name="nap", bind=True)
def nap(self, seconds=600):
    try:
        self.update_state(state="NAPPING", meta={"for": seconds})
        time.sleep(seconds)
    except SoftTimeLimitExceeded:
        return "woken"
    return "rested"


@app.task(name="crash")
def crash(name):
    return note(name) or die()


@app.task(name="crash_late", acks_late=True)
def crash_late(name):
    return note(name) or die()


class DiesAfterwards(Task):
    def on_success(self, value, task_id, args, kwargs):
        note(task_id) or die()


@app.task(name="crash_afterwards", acks_late=True, base=DiesAfterwards)
def crash_afterwards():
    return 1


@app.task(name="spread", bind=True)
def spread(self, count):
    return self.replace(group(add.s(one, 0) for one in range(count)))


@app.task(name="hand_on", bind=True)
def hand_on(self, other, to_chord=False):
    with psycopg.connect(os.environ["EFFECTS_DATABASE_URL"]) as conn, commit_with(conn):
        record.delay("rolled back", self.request.id)
        (self.add_to_chord if to_chord else self.replace)(app.signature(other))
        conn.rollback()
    return 0


@app.task(name="index")
def index():
    return current_process().index


if os.environ.get("SHOP_IS_OLD"):
    app.task(name="removed")(die)


@app.task(name="refuse", bind=True, acks_late=True)
def refuse(self, name):
    note(name)
    raise Ignore() if self.request.delivery_info["redelivered"] else Reject(requeue=True)


@app.task(name="mended")
def mended():
    record.delay("after mended")
    return os.environ["MENDED"]


@signals.task_revoked.connect
def revoked(request, expired, terminated, **_):
    note(f"revoked {request.id} {expired} {terminated}")


for _name in os.environ.get("SHOP_SIGNALS", "").split():
    getattr(signals, _name).connect(lambda name=_name, **_: note(name), weak=False)
