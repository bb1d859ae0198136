"""What a function or its caller has not meant for the queue: its defaults, and the marks in another job's headers."""

import json

import pytest

from supervisor import NewJob, enqueue, enqueue_many, on_enqueue
from supervisor.core.model.hooks import hooks
from supervisor.core.model.inherited import MARKERS
from supervisor.testing import assert_enqueued
from supervisor.workflows.journal.arguments import digested_headers
from tests.django.promises.conftest import KIND, only_tasks, ways
from tests.django.promises.snippets import SLOW

MARKED = dict.fromkeys(MARKERS, "true")
DEFAULTS = """
import uuid
from django.utils.functional import SimpleLazyObject
from flask import current_app
lazy = SimpleLazyObject(lambda: seen.append("loaded") or uuid.UUID(int=1))
"""


@only_tasks
def test_declaring_and_enqueueing_a_task_leaves_its_defaults_alone(subject):
    parameters = "user, app=current_app, site=lazy, numbers=iter([1, 2]), nested={'a': [lazy]}"
    subject.deploy("unique_key='{user}'", parameters, "return list(numbers)", above=DEFAULTS)
    subject.enqueue(7)
    assert_enqueued(subject.conn, subject.function, {"user": 7})

    assert (subject.results(), subject.module.seen) == ([[1, 2]], [])


@only_tasks
@pytest.mark.parametrize("declared", [True, False])
def test_a_key_that_names_a_lazy_default_gets_its_value(subject, declared):
    subject.deploy("unique_key='{site}'" * declared, "site=lazy", above=DEFAULTS)
    subject.enqueue(using=None if declared else {"unique_key": "{site}"})

    assert subject.db.rows("select unique_key from supervisor.jobs") == [("00000000-0000-0000-0000-000000000001",)]


@pytest.mark.parametrize("option", ["timeout", "progress_timeout"])
@pytest.mark.parametrize("headers", [MARKED, {"origin": MARKED}], ids=["copied", "nested"])
def test_a_job_keeps_its_own_timeout_with_the_headers_of_a_task(subject, option, headers):
    subject.deploy(body=SLOW)
    subject.enqueue(7, using={option: 0.01, "headers": headers})

    assert subject.statuses() == ["dead"]


def test_a_progress_timeout_is_passed_on_in_its_header(subject):
    subject.deploy(body=SLOW)
    subject.enqueue(7, using={"headers": {**MARKED, "supervisor-progress-timeout": 0.01}})

    assert subject.statuses() == ["dead"]


@ways("handler")
def test_a_handler_ignores_a_mark_that_is_stored_with_its_job(subject):
    """SQL and the producers of 0.9.0 store whatever they are given."""
    subject.deploy(body=SLOW)
    subject.enqueue(7, using={"timeout": 0.01})
    subject.db.execute("update supervisor.job set headers = %s", [json.dumps(MARKED)])

    assert subject.statuses() == ["dead"]


@only_tasks
@pytest.mark.parametrize("way", ["enqueue", "new_job", "hook"])
def test_a_task_stores_its_own_marks_and_none_of_another_job(subject, way):
    subject.deploy("timeout=60", body="return dict(job.headers)")
    headers = {**MARKED, "tenant": "a"}
    if way == "enqueue":
        subject.enqueue(7, using={"headers": headers})
    elif way == "new_job":
        enqueue_many(subject.conn, [subject.function.using(headers=headers).new_job(7)])
    else:
        on_enqueue(lambda: headers)
        try:
            subject.enqueue(7)
        finally:
            hooks().enqueues.pop()

    [stored] = subject.results()
    assert stored.pop("supervisor-inherited", None) == (["tenant"] if way == "hook" else None)
    assert stored == {"supervisor-declared-timeout": "true", "tenant": "a"}


@only_tasks
def test_a_call_for_newer_code_waits_with_the_headers_of_an_unfit_call(subject):
    subject.deploy()
    enqueue(subject.conn, KIND, {"args": [7], "kwargs": {"zone": "UTC"}}, headers=MARKED, max_attempts=1)
    subject.drain()

    assert subject.db.statuses() == {"queued": 1}


def test_a_step_digests_the_headers_of_a_new_job_as_they_were_given():
    """Earlier releases recorded that digest."""
    job = NewJob("mail", headers={"supervisor-started": "yes"})

    assert (job.headers_json, digested_headers(job)) == ("{}", '{"supervisor-started":"yes"}')
