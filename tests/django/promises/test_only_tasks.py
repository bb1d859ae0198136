"""What has no counterpart in a handler: Django's signals, decorators that change arguments, and late imports."""

import json
import logging
from dataclasses import fields, replace
from datetime import timedelta

import pytest

from supervisor import correct_job, delete_jobs, enqueue, list_jobs
from supervisor.core.runtime import encryption
from supervisor.core.runtime.advice import redirected
from supervisor.django import interface
from supervisor.errors import InvalidJob
from supervisor.workflows.journal.arguments import digest_of_data
from tests.django.promises.conftest import KIND, only_tasks, ways
from tests.django.promises.snippets import FAILURE_HANDLER
from tests.support.encryption_keys import KEY

WITH_SHOP = """
def with_shop(function):
    @functools.wraps(function)
    def wrapper(context, *args, trace=None, **kwargs):
        return function(context, "shop", *args, **kwargs)
    return wrapper
"""


@pytest.fixture
def signals():
    """The status and the errors that each signal of a worker has reported."""
    sent = []

    def receive(task_result, **_):
        sent.append((task_result.status, *(error.exception_class.__name__ for error in task_result.errors)))

    for signal in (interface.task_started, interface.task_finished):
        signal.connect(receive)
    yield sent
    for signal in (interface.task_started, interface.task_finished):
        signal.disconnect(receive)


@only_tasks
@pytest.mark.parametrize(
    ("body", "args", "error"),
    [
        ("pass", (), "TypeError"),
        ("pass", (1, 2, 3), "TypeError"),
        ("return 'x' * 99", (7,), "InvalidResult"),
        ("raise Reject('no')", (7,), "Reject"),
    ],
)
def test_a_failure_sends_both_signals_and_only_a_rejection_is_no_error(subject, signals, caplog, body, args, error):
    subject.deploy("max_result_bytes=10", body=body)
    subject.enqueue(*args, using={"headers": {"tenant": "a"}})
    subject.drain()

    assert signals == [("RUNNING",), ("FAILED", error)]
    errors = [
        record for record in caplog.records if record.name.startswith("django") and record.levelno >= logging.ERROR
    ]
    assert bool(errors) == (error != "Reject")
    assert subject.db.value("select headers ->> 'tenant' from supervisor.jobs") == "a"


@ways("async_task")
def test_the_last_timeout_sends_task_finished(subject, signals):
    subject.deploy("timeout=0.5, max_attempts=2", body="await asyncio.sleep(600)")
    subject.enqueue(7)
    assert subject.statuses() + subject.statuses(ahead=600) == ["queued", "dead"]
    assert signals == [("RUNNING",), ("RUNNING",), ("FAILED", "TimeoutError")]


@only_tasks
def test_a_job_that_waits_for_other_code_sends_no_signal(subject, signals):
    subject.deploy()
    enqueue(subject.conn, KIND, {"args": [7], "kwargs": {"zone": 1}})
    assert (subject.statuses(), signals) == (["queued"], [])


@ways("task")
def test_only_the_outermost_callable_refuses_a_call(subject):
    subject.deploy(parameters="shop, user, order", above=WITH_SHOP, decorator="@with_shop")
    job = enqueue(subject.conn, KIND, {"args": [1, 7], "kwargs": {"trace": "t"}})

    said = []
    with redirected(said.append):
        delete_jobs(subject.conn, arguments={"user": 7})
    assert "may match but are left out" in "".join(said), "7 is at the position of `user`, but is the order"
    assert [finding["check"] for finding in json.loads(subject.command("check", "--json"))["findings"]] == ["call"]
    with pytest.raises(InvalidJob, match="position of 'user' is unknown"):
        correct_job(subject.conn, job, {"user": 2})
    correct_job(subject.conn, job, {"args": [2, 7], "trace": "u"})
    assert subject.results() == [2]


@ways("task")
@pytest.mark.parametrize(
    ("parameters", "decorator", "args"),
    [
        ("shop, user, order=0", WITH_SHOP, [1, 7]),
        ("user, order=0", WITH_SHOP.replace('"shop", ', "").replace("*args, trace", "tenant, *args, trace"), [7, 1]),
    ],
    ids=["adds an argument", "takes an argument"],
)
def test_the_filter_erases_no_job_of_another_user_behind_a_decorator(subject, parameters, decorator, args):
    subject.deploy(parameters=parameters, above=decorator, decorator="@with_shop")
    enqueue(subject.conn, KIND, {"args": args, "kwargs": {}})

    said = []
    with redirected(said.append):
        delete_jobs(subject.conn, arguments={"user": 7})

    assert "may match but are left out" in "".join(said)
    assert subject.results() == [1]


@ways("task")
@pytest.mark.parametrize(("wanted", "warns"), [("user", True), ("args", False), ("kwargs", False), ("celery", False)])
def test_a_payload_filter_that_names_the_stored_form_of_a_task_gets_no_notice(subject, wanted, warns):
    subject.deploy(parameters="**named")
    enqueue(subject.conn, KIND, {"args": [], "kwargs": {wanted: 7}})

    said = []
    with redirected(said.append):
        delete_jobs(subject.conn, payload_contains={wanted: 7})

    assert ("leaves out Django or Celery tasks" in "".join(said)) == warns


@ways("task")
def test_every_sort_of_parameter_is_bound(subject):
    subject.deploy("needs='n:{args}'", "a, /, b, *rest, c=3, **more", "return [a, b, rest, c, more]")
    job = enqueue(subject.conn, KIND, {"args": [1, 2, 9], "kwargs": {"a": 0}})
    correct_job(subject.conn, job, {"b": 5, "c": 6, "d": 7})
    assert subject.results() == [[1, 5, [9], 6, {"a": 0, "d": 7}]]


@ways("task")
def test_the_filter_refuses_what_would_erase_too_much_or_too_little(subject, monkeypatch):
    for value in ({}, "{}", "[7]", "user=7", {"user": "\0"}):
        with pytest.raises(InvalidJob, match="arguments"):
            list_jobs(subject.conn, arguments=value)
    monkeypatch.setattr(encryption, "_keyring", encryption.Keyring(KEY))
    monkeypatch.setattr(encryption, "_is_read", True)
    subject.deploy()
    subject.enqueue(7)
    with pytest.raises(InvalidJob, match="cannot search encrypted"):
        delete_jobs(subject.conn, arguments={"user": 7})


@ways("task")
def test_a_delay_in_place_of_a_time_is_explained(subject):
    subject.deploy()
    with pytest.raises(interface.InvalidTask, match=r"timezone.now\(\) \+ timedelta"):
        subject.function.using(run_after=timedelta(hours=1))


@ways("task")
def test_a_task_that_is_found_late_warns_of_its_failure_handler_and_logs_one_line(subject):
    subject.deploy("when_dead=undo", above=FAILURE_HANDLER)
    subject.project.write("shop/tasks.py", "")
    subject.enqueue(7)

    log = subject.project.run(SUPERVISOR_LOG_FORMAT="short")

    assert "needed for when_dead" in log
    assert f"{KIND} done" in log
    assert "Task id=" not in log


@ways("task")
def test_a_task_or_its_job_keeps_its_digest_as_the_argument_of_a_recorded_step(subject):
    subject.deploy("timeout=30")
    marked = subject.function.new_job(7)
    unmarked = replace(marked)

    assert unmarked.headers_json == "{}" != marked.headers_json
    assert digest_of_data(1, ([marked],), None) == digest_of_data(1, ([unmarked],), None)
    assert [field.name for field in fields(subject.function)][len(fields(interface.Task)) :] == ["options"]
