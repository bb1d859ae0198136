"""Django's lines about the start and the success of a task go to the log, but are not stored with its job."""

import logging

import pytest

from supervisor import handler
from supervisor.core.features.job_logs.queries import job_logs
from tests.support.jobs import enqueue, wait_done


@handler("l.as_django")
def as_django(logger: str) -> None:
    logging.getLogger(logger).info("state=RUNNING")
    logging.getLogger("shop").info("the task's own line")
    logging.getLogger(logger).error("state=FAILED")


@pytest.mark.parametrize("logger", ["django.tasks", "django_tasks"])
def test_only_errors_of_djangos_task_logger_are_stored(db, service, logger):
    [job_id] = enqueue(db, "l.as_django", {"logger": logger})
    one = service(handlers=__name__, processes=1)
    wait_done(db, 1, 30)
    assert one.stop() == 0

    [run] = job_logs(db.connect(), db.schema, job_id)
    assert [line.message for line in run.lines] == ["the task's own line", "state=FAILED"]
    assert len(one.events("state=RUNNING")) == 1
