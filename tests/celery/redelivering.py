"""The application of shop.py, with tasks that return whether they were redelivered."""

import os
from pathlib import Path

from celery.exceptions import Reject

from tests.celery.shop import app

APP = "tests.celery.redelivering:app"


def report(self, first_run="", marker=""):
    if first_run and not Path(marker).exists():
        Path(marker).touch()
        if first_run == "crash":
            os._exit(1)
        if first_run == "retry":
            raise self.retry(countdown=0)
        raise Reject(requeue=first_run == "requeue")
    return self.request.delivery_info["redelivered"]


early = app.task(name="report_early", bind=True)(report)
late = app.task(name="report_late", bind=True, acks_late=True)(report)
