"""What the tests of Celery share."""

import json
import subprocess
import sys

from celery import Celery

from tests.celery import shop
from tests.support.service import ROOT, Service

APP = "tests.celery.shop:app"
PATIENCE_S = 60


def noted(db, text):
    return db.value("select count(*) from effects where note = %s", [text])


def job_of(db, result, status):
    """Wait until the job of a task has *status*. Return its id, attempts and last error."""
    rows = "from supervisor.jobs where strpos(payload ->> 'celery', %s) > 0 and status::text = %s"
    wanted = [f'"id": "{result.id}"', status]
    db.wait_for(f"select count(*) {rows}", 1, PATIENCE_S, wanted)
    return db.rows(f"select id, attempts, last_error {rows}", wanted)[0]


def command(db, *words, **env):
    env = {**Service(db, handlers="", celery=APP).env_of(*words), **env}
    return subprocess.run(
        [sys.executable, "-m", "supervisor", *words], cwd=ROOT, env=env, capture_output=True, text=True
    )


def plant(parts, *, signals="", settings=None, handlers="", **env):
    """The options of a service with one worker that runs plant.py with these *parts*, and notes these *signals*."""
    env |= {"PLANT": parts, "SHOP_SIGNALS": signals, "SHOP_SETTINGS": json.dumps(settings or {})}
    return {"celery": "tests.celery.plant:app", "handlers": handlers, "processes": 1, "env": env}


def application(**settings):
    app = Celery("other", set_as_current=False)
    app.conf.update({**shop.SETTINGS, **settings})
    return app
