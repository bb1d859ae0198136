"""The Celery application that both sides run. It writes a line to the file `notes` for everything that happens.

COMPARE_PLACE names the directory of that file, and COMPARE_SETTINGS has Celery's settings as JSON.
"""

import json
import logging
import os
import sys
import time
from datetime import datetime
from pathlib import Path
from zoneinfo import ZoneInfo

from celery import Celery, signals
from celery.schedules import crontab
from celery.utils.log import get_task_logger

PLACE = Path(os.environ["COMPARE_PLACE"])
WORKER_SIGNALS = (
    *("celeryd_init", "worker_init", "celeryd_after_setup", "worker_ready", "worker_shutting_down", "worker_shutdown"),
    *("worker_process_init", "worker_process_shutdown", "after_setup_logger", "after_setup_task_logger", "beat_init"),
)
TASK_SIGNALS = ("task_prerun", "task_success", "task_retry", "task_failure", "task_postrun")

if os.environ["SENTRY_DSN"]:
    import sentry_sdk
    from sentry_sdk.integrations.celery import CeleryIntegration

    # The other integrations would import every web framework that the tests have installed.
    for_celery = [CeleryIntegration(monitor_beat_tasks=True)]
    sentry_sdk.init(traces_sample_rate=1.0, integrations=for_celery, auto_enabling_integrations=False)

app = Celery("compare", fixups=[])
app.conf.update(json.loads(os.environ["COMPARE_SETTINGS"]))
received_signals = []
kept = []


def note(about, what):
    """*about* is the id of a task, "worker", "beat" or "log"."""
    with (PLACE / "notes").open("a") as notes:
        notes.write(json.dumps([about, what, os.getpid()]) + "\n")


def wait_for_release(task_id):
    while not (PLACE / f"release-{task_id}").exists():
        time.sleep(0.05)


# -- tasks ------------------------------------------------------------------------------


@app.task(name="quick", bind=True)
def quick(self):
    note(self.request.id, "ran")
    return "result"


def wait(self, megabytes=0):
    kept.append(b"x" * (megabytes << 20))
    try:
        note(self.request.id, "started")
        wait_for_release(self.request.id)
        note(self.request.id, "finished")
    except BaseException as error:
        note(self.request.id, f"interrupted by {type(error).__name__}")
        raise
    finally:
        note(self.request.id, "finally")
    return "result"


app.task(name="wait", bind=True)(wait)
app.task(name="wait_late", bind=True, acks_late=True)(wait)
app.task(name="wait_requeued", bind=True, acks_late=True, reject_on_worker_lost=True)(wait)


@app.task(name="fail", bind=True, throws=(KeyError,))
def fail(self, expected=False):
    note(self.request.id, "ran")
    raise KeyError("expected") if expected else ValueError("unexpected")


@app.task(name="retry", bind=True)
def retry(self):
    note(self.request.id, "ran")
    if self.request.retries == 0:
        raise self.retry(countdown=0)
    return "result"


@app.task(name="errback")
def errback(request, error, _traceback):
    note(request.id, f"errback {type(error).__name__}")


@app.task(name="inherited")
def inherited():
    return received_signals


@app.task(name="talk")
def talk():
    get_task_logger("shop.tasks").debug("said at debug")
    get_task_logger("shop.tasks").info("said by the task's logger")
    logging.getLogger("shop.models").warning("said by another logger")
    print("said on stdout")
    print("said on stderr", file=sys.stderr)


@app.task(name="scheduled")
def scheduled():
    note("beat", "fired")


# -- signals ----------------------------------------------------------------------------


def on_worker_signal(signal, **_):
    received_signals.append(signal.name)
    note("worker", signal.name)


def on_task_signal(signal, sender, task_id=None, **_):
    note(f"signals of {task_id or sender.request.id}", signal.name)


for name in WORKER_SIGNALS:
    getattr(signals, name).connect(on_worker_signal)
for name in TASK_SIGNALS:
    getattr(signals, name).connect(on_task_signal)


@signals.task_revoked.connect
def on_revoked(request, terminated, signum, expired, **_):
    note(f"signals of {request.id}", f"task_revoked terminated={terminated} signum={signum and int(signum)} {expired=}")


# -- logging ----------------------------------------------------------------------------


class NoteHandler(logging.Handler):
    def __init__(self, name):
        super().__init__()
        self.name = name

    def emit(self, record):
        note("log", f"{self.name}: {record.name} {record.levelname} {record.getMessage()}")


if app.conf.get("compare_logging") == "added":
    signals.after_setup_logger.connect(lambda logger, **_: logger.addHandler(NoteHandler("root")), weak=False)
    signals.after_setup_task_logger.connect(lambda logger, **_: logger.addHandler(NoteHandler("task")), weak=False)
elif app.conf.get("compare_logging") == "replaced":

    @signals.setup_logging.connect
    def set_up_logging(**_):
        note("worker", "setup_logging")
        logging.basicConfig(level=logging.DEBUG, handlers=[NoteHandler("own")], force=True)


# -- schedules --------------------------------------------------------------------------


def clock():
    """The time in Tokyo, as the scenario has set it."""
    now = (PLACE / "clock").read_text()
    note("clock", now)
    return datetime.fromisoformat(now).replace(tzinfo=ZoneInfo("Asia/Tokyo"))


class InTokyo(crontab):
    def __init__(self, *fields):
        super().__init__(*fields, nowfun=clock)  # Celery 5.3 loses a `nowfun` argument when it stores a schedule twice


if app.conf.get("compare_nightly"):
    app.conf.beat_schedule = {"nightly": {"task": "scheduled", "schedule": InTokyo(0, 3)}}
