"""The functions that take a handler, a new job, or what `enqueue` has returned."""

import asyncio

import pytest
from django.db import connections, transaction

import supervisor
from supervisor import testing
from supervisor.core.model.result_ids import job_id_of
from supervisor.core.runtime.advice import redirected
from supervisor.errors import InvalidJob, SupervisorError
from supervisor.schedules import add_schedule, run_schedule
from tests.django.promises.conftest import KIND, ways
from tests.django.promises.table import covers

ENQUEUEING = {
    "enqueue_many": lambda conn, mail: supervisor.enqueue_many(conn, [mail.new_job(7)]),
    "enqueue_batch": lambda conn, mail: supervisor.enqueue_batch(conn, [mail.new_job(1)], then=mail),
    "send_or_start": lambda conn, mail: supervisor.send_or_start(conn, mail.new_job(7), "topic"),
    "add_schedule": lambda conn, mail: add_schedule(conn, "s", mail, {"user": 7}, every=60) and run_schedule(conn, "s"),
}
RUNNING = {
    "run": lambda mail: testing.run(mail, 7),
    "run_async": lambda mail: asyncio.run(testing.run_async(mail, user=7)),
    "run_job": lambda mail: testing.run_job(mail.new_job(7)),
    "run_job_async": lambda mail: asyncio.run(testing.run_job_async(mail.new_job(7))),
}
ON_A_JOB = {
    **dict.fromkeys(("cancel_jobs", "compensate_jobs", "delete_jobs", "release_order", "reschedule_jobs"), ()),
    **dict.fromkeys(("retry_jobs", "get_job", "forecast", "job_stack", "result_of"), ()),
    **dict.fromkeys(("stream_of", "server_sent_events", "event_response", "send"), ("name",)),
    "answer_step": ("step", 1),
    "hand_on_messages": (99,),
}


def each_of(functions):
    covers(*(f"{name}()" for name in functions))
    return pytest.mark.parametrize("name", functions)


def test_its_schedule_is_fired_by_drain_and_backfilled(subject):
    subject.deploy("unique_key='u:{user}'", "user: int = 7")
    add_schedule(subject.conn, "s", subject.function, {"user": 7}, every=3600)
    assert subject.statuses(ahead=7200, schedules=[subject.function]) == ["done"] * 2
    subject.command("schedules", "backfill", "s", "2026-02-01T01:00", "2026-02-01T03:00", "--yes")
    assert subject.statuses() == ["done"] * 3


@each_of(ENQUEUEING)
def test_it_is_enqueued(subject, name):
    subject.deploy("unique_key='u:{user}'", "user: int = 7")
    ENQUEUEING[name](subject.conn, subject.function)
    assert subject.results()[-1:] == [7]


@covers("enqueue()")
def test_the_function_enqueue(subject):
    subject.deploy()
    if subject.differs("enqueue"):
        with pytest.raises(InvalidJob, match="kind"):
            supervisor.enqueue(subject.conn, subject.function, {"user": 7})
        supervisor.enqueue(subject.conn, KIND, {"args": [7]})
    else:
        supervisor.enqueue(subject.conn, subject.function, {"user": 7})
    assert subject.results() == [7]


@each_of(RUNNING)
def test_a_test_runs_it(subject, name):
    subject.deploy(body="seen.append((user, lang))")
    assert RUNNING[name](subject.function).status == "done"
    assert subject.module.seen == [(7, "en")]


@covers("assert_enqueued()", "survives()")
def test_assertions(subject):
    subject.deploy()
    with transaction.atomic():
        assert testing.survives(subject.conn, subject.function, user=7)
    subject.enqueue(7), subject.enqueue(8)
    testing.assert_enqueued(subject.conn, subject.function, {"user": 7}, count=1)


def test_survives_explains_rows_that_remain_without_a_transaction(subject):
    subject.deploy()
    with pytest.raises(AssertionError, match=r"transaction\.atomic"):
        testing.survives(subject.conn, subject.function, user=7, state=subject.db.statuses)


@covers("why_not_strict()")
def test_its_source_is_read(subject):
    subject.deploy(body="threading.Thread(target=lambda: job.step('a', int)).start()")
    assert len(testing.why_not_strict(subject.function)) == 1


@each_of(ON_A_JOB)
def test_what_enqueue_returns_stands_for_the_id(subject, name):
    subject.deploy(body="raise KeyError")
    job = subject.enqueue(7)
    subject.drain()
    conn = subject.db.connect()

    def answer(named):
        with conn.transaction(force_rollback=True):
            try:
                value = getattr(supervisor, name)(conn, named, *ON_A_JOB[name])
                return list(value) if hasattr(value, "__next__") else value[1:] if name == "event_response" else value
            except SupervisorError as error:
                return str(error)

    assert answer(job) == answer(job_id_of(job.id))


@covers("correct_job()")
def test_an_old_job_is_edited_by_the_names_of_the_new_code(subject):
    subject.deploy(parameters="user: int")
    job = job_id_of(subject.enqueue(7).id)
    subject.deploy(f"aliases=[{KIND!r}]", "user: int, lang: str", "return [user, lang]", name="greet")
    assert subject.statuses() == ["dead"]

    for arguments, named in [({"user": 8}, "lang"), ({"lang": "fr", "zone": 1}, "zone")]:
        with pytest.raises(InvalidJob, match=named):
            supervisor.correct_job(subject.conn, job, arguments)
    with pytest.raises(InvalidJob, match="change its args" if subject.differs("remove") else "missing"):
        supervisor.correct_job(subject.conn, job, remove=["user"])
    supervisor.correct_job(subject.conn, job, {"user": 8, "lang": "fr"}, retry=True)

    assert subject.results() == [[8, "fr"]]


def test_jobs_are_found_and_erased_by_an_argument(subject):
    subject.deploy(parameters="user: int, order: int = 0")
    *wanted, other = (
        job_id_of(job.id) for job in (subject.enqueue(7, 1), subject.enqueue(user=7), subject.enqueue(8, 7))
    )
    subject.deploy(f"aliases=[{KIND!r}]", "user: int, order: int = 0", name="greet")

    def found(**filters):
        return sorted(job.id for job in supervisor.list_jobs(subject.conn, **filters))

    said = []
    with redirected(said.append):
        assert found(payload_contains={"user": 9}) == []
        assert found(arguments={"user": 7, "order": 1}) == wanted[:1]
        assert said == []
        assert found(payload_contains={"user": 7}) == ([] if subject.differs("payload") else wanted)
    assert ("--arguments" in "".join(said)) == subject.is_task

    supervisor.delete_jobs(subject.conn, arguments={"user": 7})
    assert found() == [other]


@ways("task")
@pytest.mark.parametrize(("name", "value"), [("args", [7]), ("kwargs", {"user": 7}), ("celery", "{}")])
def test_a_filter_on_the_stored_form_of_a_call_gets_no_notice_about_tasks(subject, name, value):
    subject.deploy(parameters="**options")
    subject.enqueue(**{name: value})  # the filter `arguments` would find this job

    said = []
    with redirected(said.append):
        assert list(supervisor.list_jobs(subject.conn, payload_contains={name: value})) == []

    assert said == []


def test_a_step_that_failed_while_others_waited_for_their_turn_does_not_run_after_its_refund(subject):
    above = """
def ship(parcel):
    seen.append(parcel)
    if seen == ["a"]:
        raise ConnectionError
"""
    body = """try:
        await job.wait_all([job.spawn("ship", job.step, "ship", ship, parcel, limit=1) for parcel in "ab"])
    except ConnectionError:
        await job.step("refund", seen.append, "refund")
        raise"""
    subject.deploy("max_attempts=3", body=body, above=above)
    subject.enqueue(7)

    assert subject.statuses(ahead=3600)[-1] == "dead"
    assert [effect for effect in subject.module.seen if effect != "b"] == ["a", "refund"]


@ways("handler", "task")
@pytest.mark.parametrize("by_alias", [False, True])
def test_drain_in_a_transaction_stores_the_steps_of_branches_in_threads(subject, by_alias):
    above = """
def double(number):
    return 2 * number

def one(job, number):
    return job.step("double", double, number, item=number)
"""
    body = 'return job.wait_all([job.spawn("one", one, job, number, limit=2) for number in (1, 2, 3)])'
    subject.deploy(body=body, above=above)
    subject.enqueue(7)

    with transaction.atomic():
        [ran] = testing.drain(connections["default"] if by_alias else subject.conn, limit=2)

    assert (ran.status, subject.results()) == ("done", [[2, 4, 6]])
    assert not subject.conn.allow_thread_sharing
