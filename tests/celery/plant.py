"""An application with much around its tasks: receivers, schedulers, logging, Sentry. PLANT names the parts to use."""

import atexit
import ctypes
import http.server
import logging
import os
import subprocess
import sys
import threading
import time
from datetime import UTC, datetime, timedelta
from pathlib import Path

import psycopg
from celery import beat, signals
from celery.utils.log import get_task_logger

from supervisor import handler
from tests.celery.shop import app, note

PARTS = os.environ.get("PLANT", "").split()
HERE = Path(os.environ.get("PLANT_DIR", ""))
made = []


def on(part, signal):
    return signal.connect if part in PARTS else lambda receiver: receiver


@app.task(name="look")
def look():
    return [os.getpid(), made]


@app.task(name="talk")
def talk():
    get_task_logger(__name__).info("paid with card 4111")
    logging.getLogger("plant").info("of a library")
    print("printed")


@app.task(name="echo_in_subprocess")
def echo_in_subprocess():
    subprocess.run(["echo", "of a subprocess"], stdout=sys.stdout, check=True)


if "native" in PARTS:

    @handler("shout")
    def shout():
        sys.stdout.buffer.write(b"native\n")


if "thread" in PARTS:
    threading.Thread(target=threading.Event().wait, daemon=True).start()
    atexit.register(note, "atexit")
if "connection" in PARTS:
    shared = psycopg.connect(os.environ["EFFECTS_DATABASE_URL"], autocommit=True)


@on("open", signals.worker_init)
def open_things(**_):
    made.append("in worker_init")
    server = http.server.HTTPServer(("127.0.0.1", 0), http.server.BaseHTTPRequestHandler)
    threading.Thread(target=server.serve_forever).start()


@on("limit", signals.celeryd_init)
def set_limit(conf, **_):
    conf.task_time_limit = 1


@on("exit", signals.worker_ready)
def leave(**_):
    sys.exit(1)


@on("subprocess", signals.worker_init)
@on("subprocess", signals.worker_ready)
def start_subprocess(**_):
    subprocess.Popen(["sleep", "600"])


@on("open", signals.worker_ready)
def ready(**_):
    note(f"ready has {made}")


@on("hang", signals.worker_shutdown)
def hang(**_):
    threading.Event().wait()


class Gated(beat.Scheduler):
    """It waits in beat_init while the file `blocked` exists, and fails while `broken` does."""

    def tick(self):
        if (HERE / "broken").exists():
            raise LookupError("top secret")
        return min(super().tick(), 0.2)

    def close(self):
        note("closed")
        super().close()


@on("gated", signals.beat_init)
def wait_for_gate(sender, **_):
    note(f"beat_init {type(sender.scheduler) is Gated}")
    while (HERE / "blocked").exists():
        time.sleep(0.05)


if "sentry" in PARTS:
    import sentry_sdk
    from sentry_sdk.integrations.celery import CeleryIntegration
    from sentry_sdk.integrations.logging import LoggingIntegration
    from sentry_sdk.transport import Transport

    long_ago = datetime.now(UTC) - timedelta(days=1)
    app.conf.beat_schedule = {"hourly": {"task": "record", "schedule": 3600, "args": ["tick"], "last_run_at": long_ago}}

    class Local(Transport):
        def capture_envelope(self, envelope):
            for item in envelope.items:
                if item.type == "check_in":
                    note(f"check-in {item.payload.json['status']}")
                elif item.type == "event":
                    for error in item.payload.json.get("exception", {}).get("values", []):
                        note(f"event {error['type']}")

    sentry_sdk.init(
        "http://key@localhost/1",
        transport=Local,
        auto_enabling_integrations=False,
        integrations=[CeleryIntegration(monitor_beat_tasks=True), LoggingIntegration(event_level=logging.ERROR)],
    )


class Audit(logging.Handler):
    def emit(self, record):
        note(f"audit {record.getMessage()}")


def hide_card(record):
    record.msg = record.msg.replace("4111", "****")
    return True


@on("task_logger", signals.after_setup_task_logger)
def set_up_task_logger(logger, loglevel, logfile, format, colorize, **_):
    note(f"after_setup_task_logger {logger.name} {loglevel}")
    for one in logger.handlers:
        one.addFilter(hide_card)
    logger.addHandler(Audit())


@on("root_logger", signals.after_setup_logger)
def set_up_root_logger(logger, **_):
    console = logging.StreamHandler(sys.stdout)
    console.setFormatter(logging.Formatter("plant: %(message)s"))
    logger.addHandler(console)


@on("own_logging", signals.setup_logging)
def set_up_logging(loglevel, **_):
    logging.basicConfig(level=loglevel, handlers=[Audit()])


if "log_file" in PARTS:
    logging.getLogger().addHandler(logging.FileHandler(HERE / "plant.log"))
if "no_celery_log" in PARTS:
    logging.getLogger("celery.utils.dispatch.signal").disabled = True  # as `disable_existing_loggers` does
if "probe" in PARTS:
    app.backend.set("probe", "works")


@on("failing", signals.celeryd_init)
@on("failing", signals.worker_init)
@on("failing", signals.celeryd_after_setup)
@on("failing", signals.worker_ready)
@on("failing", signals.worker_process_init)
def fail(signal, **_):
    raise LookupError(signal.name)


@on("curious", signals.celeryd_init)
def read_options(instance, options, **_):
    instance.seen = [options["queues"], options["concurrency"], options["logfile"]]


@on("curious", signals.task_received)
def read_worker(sender, **_):
    made.extend([*sender.controller.seen, sender.pool.limit, sorted(one.name for one in sender.task_consumer.queues)])


@app.task(name="hold_gil")
def hold_gil():
    ctypes.PyDLL(None).sleep(600)
