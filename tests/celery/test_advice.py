"""Following the advice of `supervisor check` has the effect that it promises, and its refusals are right."""

import json
import re

import pytest
from celery import Celery
from kombu import Exchange, Queue

from supervisor.celery import check_queues
from supervisor.celery.allow_list.queues import QUEUE_ARGUMENTS
from supervisor.errors import InvalidJob
from tests.celery import advised, shop
from tests.celery.helpers import PATIENCE_S, command, noted, plant
from tests.celery.shop import SETTINGS
from tests.support import proc
from tests.support.waiting import wait_until

APP = "tests.celery.advised:app"


def checked(db, **env):
    said = command(db, "check", "--json", "--celery", APP, **env)
    return said.returncode, {(one["check"], one["detail"]) for one in json.loads(said.stdout)["findings"]}


def test_a_supervisor_logs_the_findings_and_runs_an_application_that_has_followed_them(db, service):
    code, found = checked(db)
    [queues] = re.findall(r"the queue 'gpu'.*?`SUPERVISOR_QUEUES=([^`]+)`", "\n".join(text for _, text in found))
    assert (code, queues) == (0, "celery,first,second")
    [limit] = re.findall(r"`supervisor (.*)`", QUEUE_ARGUMENTS["x-single-active-consumer"].text)
    assert command(db, *limit.replace("NAME", "first").split()).returncode == 0
    advised.render.delay()

    one = service(celery=APP, handlers="", processes=1, arguments=["--queues", queues])

    _, remaining = checked(db, SUPERVISOR_QUEUES=queues)
    assert [text.split(":")[0] for _, text in found - remaining] == ["the queue 'gpu'"]
    one.wait_event("celery.setting", PATIENCE_S, count=len(remaining))
    assert {(event["check"], event["reason"]) for event in one.events("celery.setting")} == remaining
    assert advised.slow_once.delay().get(timeout=PATIENCE_S) == 1
    advised.reject.delay()
    advised.stuck.delay()
    wait_until(lambda: noted(db, "on_failure TimeLimitExceeded") and noted(db, "task_failure of reject"), PATIENCE_S)
    assert db.rows("select status::text from supervisor.jobs where queue = 'gpu'") == [("queued",)]


def test_a_fanout_exchange_adds_a_job_to_each_queue(db):
    advised.render.apply_async(queue="first")
    assert db.rows("select queue from supervisor.jobs order by 1") == [("first",), ("second",)]


@pytest.mark.parametrize(
    ("queue", "route", "error"),
    [
        (Queue("celery", Exchange("later", "x-delayed-message")), {}, KeyError),
        (Queue("celery"), {"exchange": "unbound", "routing_key": "any"}, InvalidJob),
        (Queue("celery", Exchange("undeclared", "topic"), "#", no_declare=True), {}, InvalidJob),
    ],
    ids=["exchange type", "binding", "no_declare"],
)
def test_a_destination_that_the_check_refuses_cannot_be_reached(db, queue, route, error):
    with Celery("refused", set_as_current=False, fixups=[]) as app:
        app.conf.update(SETTINGS, task_queues=[queue], task_routes={"job": {"queue": "celery", **route}})
        assert "refused" in [use.entry.rule for use in check_queues.uses(app)]
        with pytest.raises(error):
            app.send_task("job")
    assert db.value("select count(*) from supervisor.jobs") == 0


def test_a_hanging_task_gets_advice_for_celery(db, service):
    running = service(**plant(""))
    shop.app.send_task("hold_gil")
    [blocked, *_] = wait_until(lambda: [one for one in running.events("worker.blocked") if one["kinds"]], PATIENCE_S)
    assert "time_limit" in blocked["remedy"]
    db.execute("update supervisor.job set started_at = now() - interval '1 hour'")
    wait_until(lambda: "give the Celery task a time_limit" in command(db, "doctor", "--json").stdout, 2 * PATIENCE_S)
    running.kill()
    wait_until(lambda: not [proc.kill(one.pid) for one in running.processes()], PATIENCE_S)
