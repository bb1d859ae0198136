"""Each option of `@handler` has the same effect on a task."""

import json

import pytest

from supervisor import NewJob, enqueue_many
from supervisor.core.runtime.advice import redirected
from supervisor.errors import InvalidHandler, UniqueConflict
from supervisor.testing import run, run_job
from tests.django.promises.conftest import KIND, in_processes
from tests.django.promises.snippets import FAILURE_HANDLER
from tests.django.promises.table import covers

STORED = [
    {"max_attempts": 4, "max_crashes": 2},
    {"unique_key": "u:{user}:{lang}", "unique_for": 60},
    {"unique_key": "u:{user}", "unique_states": ["queued"]},
    {"unique_key": "u:{user}", "max_delay": 60},
    {"ordering_key": "o:{user}", "on_dead": "hold"},
    {"concurrency_key": "c:{user}", "concurrency_limit": 2},
    {"rate_key": "r:{lang}", "rate_limit": 9, "rate_period": 60, "rate_cost": 3},
    {"fair_key": "f:{user}", "fair_weight": 2},
    {"tags": ["user:{user}"]},
    {"start_within": 60, "finish_within": 90},
]
FOR_THE_SUPERVISOR = [
    {"kill_after": 7},
    {"rehearse": True},
    {"steps": False},
    {"isolated": "reuse", "max_processes": 3, "max_memory_mb": 100},
    {"isolated": "reuse", "min_processes": 1},
]


def each_of(cases):
    covers(*(f"{name}=" for options in cases for name in options))
    return pytest.mark.parametrize("options", cases, ids="+".join)


@each_of(STORED)
def test_a_job_gets_the_declared_options_with_their_templates_filled(subject, options):
    subject.deploy(f"**{options}")
    filled = json.loads(json.dumps(options).replace("{user}", "7").replace("{lang}", "en"))
    expected = NewJob(KIND, **filled).chosen("skip")

    jobs = [subject.function.new_job(7), subject.function.new_job(user=7)]

    assert [{name: job.chosen("skip")[name] for name in expected} for job in jobs] == [expected] * 2
    enqueue_many(subject.conn, jobs[:1])
    assert subject.results() == [7]


@each_of(FOR_THE_SUPERVISOR)
def test_the_supervisor_learns_how_to_run_it(subject, options):
    subject.deploy(f"**{options}")
    assert {name: getattr(subject.handler, name) for name in options} == options


@covers("queue=", "priority=")
def test_queue_and_priority(subject):
    subject.deploy("queue_name='mail', priority=5" if subject.is_task else "queue='mail', priority=-5")
    subject.enqueue(7)
    assert subject.db.rows("select queue, priority from supervisor.jobs") == [("mail", -5)]


@covers("backoff=", "retry_on=")
def test_retries(subject):
    subject.deploy("max_attempts=3, backoff=lambda _: 77, retry_on={KeyError: None}", body="return {0: 0}[user] / 0")
    assert run(subject.function, 0).due_in_s == 77
    assert run(subject.function, 1).status == "dead"


@covers("result_for=", "max_result_bytes=")
def test_results(subject):
    subject.deploy("result_for=600, max_result_bytes=10", body="return 'x' * user")
    subject.enqueue(3)
    assert subject.results() == ["xxx"]
    assert run(subject.function, 30).reason == "result"


@covers("needs=")
def test_a_dependency_is_named_after_the_arguments(subject):
    subject.deploy("needs='smtp:{user}:{lang}'", body="if user < 3: raise ConnectionError")
    subject.enqueue(1), subject.enqueue(lang="fr", user=2), subject.enqueue(3)

    assert subject.statuses() == ["queued", "queued", "done"]
    assert subject.db.rows("select name from supervisor.need order by 1") == [("smtp:1:en",), ("smtp:2:fr",)]


@covers("cron=", "tz=", "missed=", "every=", "jitter=", "payload=")
@pytest.mark.parametrize("timing", ["cron='0 3 * * *', tz='Asia/Tokyo'", "every=600"], ids=["cron", "every"])
def test_a_schedule_passes_its_payload(subject, timing):
    subject.deploy(timing + ", missed=3, jitter=5, payload={'user': 7}, unique_key='u:{user}'")
    [entry], [schedule] = subject.handler.entries, subject.handler.cron

    enqueue_many(subject.conn, [NewJob(KIND, entry.payload)])

    assert (entry.unique_key, schedule.missed, schedule.jitter) == ("u:7", 3, 5)
    assert entry.tz == ("Asia/Tokyo" if "tz" in timing else "UTC")
    assert subject.results() == [7]


def test_a_schedule_that_lacks_an_argument_is_reported(subject):
    said = []
    if subject.differs("schedule"):
        with redirected(said.append):
            subject.deploy("cron='@daily'")
        assert "missing a required argument: 'user'" in "".join(said)
    else:
        with pytest.raises(InvalidHandler, match="user: is missing"):
            subject.deploy("cron='@daily'")


@covers("when_dead=", "on_failure=")
@pytest.mark.parametrize("option", ["when_dead", "on_failure"])
def test_a_failure_handler_gets_the_arguments(subject, option):
    subject.deploy(f"{option}=undo", body="raise KeyError", above=FAILURE_HANDLER)
    subject.enqueue(7)

    assert subject.statuses() == ["dead", "done"]
    assert subject.module.seen == [{"args": [7], "kwargs": {}} if subject.differs("payload") else {"user": 7}]


@covers("version=")
def test_steps_and_a_restart(subject):
    body = "return await job.step('a', int, job.version) if user == 8 else await job.restart(user=8)"
    subject.deploy("version=3", body=body)
    subject.enqueue(7)
    assert subject.results() == [3]


@covers("batch=", "batch_by=", "batch_window=")
@pytest.mark.parametrize("options", ["batch=5", "batch_by='tenant'", "batch_window=5"])
def test_a_function_of_one_job_cannot_have_the_options_of_a_batch(subject, options):
    is_unknown = subject.differs("batch") and "window" not in options
    with pytest.raises(TypeError if is_unknown else InvalidHandler, match="batch"):
        subject.deploy(options)


@covers("main_thread=")
@in_processes
def test_the_main_thread(subject):
    if subject.is_async:
        with pytest.raises(InvalidHandler, match="is for synchronous"):
            subject.deploy("main_thread=True")
        return
    subject.deploy("main_thread=True", body="return threading.current_thread() is threading.main_thread()")
    subject.enqueue(7)
    subject.project.run()
    assert subject.db.value("select value::jsonb from supervisor.result") is True


def test_the_value_of_a_start_hook_is_provided(subject):
    hook = "@on_worker_start\ndef client(): return 'open'"
    subject.deploy("", "user: int, smtp: str = client.provided", "seen.append(smtp)", above=hook)
    assert run_job(subject.function.new_job(7)).status == "done"
    assert subject.module.seen == ["open"]


def test_a_key_whose_placeholder_names_no_parameter_is_refused_at_import(subject):
    with pytest.raises(Exception, match="'usr' is not an argument"):
        subject.deploy("unique_key='u:{usr}'")
    assert not hasattr(subject.module, "mail")


def test_the_key_of_another_kind_is_a_conflict(subject):
    subject.deploy("unique_key='u:{user}'")
    enqueue_many(subject.conn, [NewJob("other", unique_key="u:7")])
    with pytest.raises(UniqueConflict, match="of the kind 'other'"):
        subject.enqueue(7)
