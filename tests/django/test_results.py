"""A task's result tells the truth: right after the enqueue, after its value has expired, and if a receiver fails."""

import copy
import pickle
from datetime import UTC, datetime, timedelta
from functools import partial
from unittest import mock

import django
import pytest
from asgiref.sync import async_to_sync
from django.db import connection, transaction
from django.utils import timezone
from django.utils.module_loading import import_string
from psycopg.conninfo import conninfo_to_dict

import supervisor.django.handlers  # noqa: F401  # as a worker does
from supervisor import Reject, result_of
from supervisor.core.model.result_ids import job_id_of
from supervisor.core.runtime import encryption
from supervisor.django import interface, job_atomic
from supervisor.django import task as declare_task
from supervisor.django.results import as_error
from supervisor.errors import ResultGone, ResultNotStored
from supervisor.testing import drain
from tests.support.blocks import EMPTY_WRITE
from tests.support.django_projects import Project
from tests.support.encryption_keys import KEY
from tests.support.jobs import wait_done
from tests.support.libraries import DJANGO_NAMES
from tests.support.project.tasks import add, fail, nothing, report

Status = interface.TaskResultStatus
EXPIRE = """
update supervisor.history set result_until = finished_at + interval '1 millisecond';
delete from supervisor.result;
select pg_sleep(0.002)
"""
FINISH = """
with gone as (delete from supervisor.job returning *)
insert into supervisor.history (id, queue, kind, priority, run_at, created_at, finished_at, attempts, max_attempts,
                                crashes, max_crashes, claims)
select id, queue, kind, priority, run_at, created_at, now(), 1, 1, 0, 3, 1 from gone
"""


@pytest.mark.parametrize("worker", [FINISH, "delete from supervisor.job"], ids=["history", "no history"])
def test_a_new_job_is_ready_and_has_its_arguments_however_soon_it_ends(django_conn, shop, worker):
    def finish_at_once(execute, *statement):
        answer = execute(*statement)
        shop.execute(worker)
        return answer

    with django_conn.execute_wrapper(finish_at_once):
        result = add.enqueue(40, b=2)

    assert (result.status, result.args, result.kwargs, result.attempts) == (Status.READY, [40], {"b": 2}, 0)
    assert shop.rows("select created_at from supervisor.history") in ([], [(result.enqueued_at,)])


def test_two_statements_give_what_get_result_gives(django_conn, shop):
    add.enqueue(0)  # a process asks once for its rights
    later = add.using(priority=3, queue_name="sums", run_after=timezone.now() + timedelta(hours=1))
    for task, value in [(add, (1, {"b": b"x", "a": None})), (add, 1e30), (later, 0.1)]:
        statements = []
        with django_conn.execute_wrapper(lambda execute, *given, seen=statements: seen.append(1) or execute(*given)):
            result = task.enqueue(value, b=value)
        assert (len(statements), result) == (2, add.get_result(result.id))


def test_a_result_equals_what_get_result_gives_whatever_using_has_set(django_conn, shop):
    past = timezone.now() - timedelta(hours=1)
    for options in ({"unique_key": "k"}, {"ordering_key": "k"}, {"max_attempts": 3, "timeout": 4}, {"run_after": past}):
        task = add.using(**options)
        result = task.enqueue(1)
        fetched = add.get_result(result.id)
        assert (result, fetched, copy.copy(result)) == (fetched, result, fetched)
        assert (result.task, fetched.task) == (task, add)


def test_a_mock_of_djangos_refresh_is_called(django_conn, shop):
    result = add.enqueue(1)

    with mock.patch.object(interface.TaskResult, "refresh") as refresh:
        result.refresh()
    with mock.patch.object(interface.TaskResult, "arefresh") as arefresh:
        async_to_sync(result.arefresh)()

    assert (refresh.call_count, arefresh.await_count) == (1, 1)


def test_a_role_that_may_read_but_not_call_the_lookups_gets_the_same_result(django_conn, shop, roles):
    login = conninfo_to_dict(roles.login("producer"))
    shop.execute(f'grant select on all tables in schema supervisor to "{login["user"]}"')
    django_conn.settings_dict.update({name: login[theirs] for name, theirs in DJANGO_NAMES.items()})

    result = add.enqueue(1)

    assert result == add.get_result(result.id)


@pytest.mark.parametrize("is_encrypted", [False, True])
def test_a_result_is_whole_until_it_expires_and_then_does_not_exist(django_conn, shop, monkeypatch, is_encrypted):
    if is_encrypted:
        monkeypatch.setattr(encryption, "_keyring", encryption.Keyring(KEY))
        monkeypatch.setattr(encryption, "_is_read", True)
    zero, none = add.enqueue(0, b=0), nothing.enqueue()
    drain(django_conn)
    zero.refresh()
    assert (zero.args, zero.kwargs, zero.return_value) == ([0], {"b": 0}, 0)
    assert nothing.get_result(none.id).return_value is None

    shop.execute(EXPIRE)

    for read in (zero.refresh, async_to_sync(zero.arefresh), lambda: nothing.get_result(none.id)):
        with pytest.raises(interface.TaskResultDoesNotExist):
            read()


@pytest.mark.parametrize("subject", ["add", "late"])
def test_a_worker_keeps_the_arguments_and_the_id_of_a_successful_task(site, db, service, subject):
    result = {"add": add, "late": late}[subject].enqueue(5)

    service(handlers=__name__, processes=1, env={"DJANGO_SETTINGS_MODULE": "tests.support.project.settings"})
    wait_done(db, 1)

    read = result.task.get_result(result.id)
    assert (read.id, read.status, read.args) == (result.id, Status.SUCCESSFUL, [5])


@declare_task(takes_context=True)
def log_in(context, user):
    for _ in range(100 if user == "with a long journal" else 1):
        context.job.step("token", lambda: "s3cret")
    if user == "in a transaction":
        with job_atomic(context.job), connection.cursor() as cursor:
            cursor.execute(EMPTY_WRITE)


@pytest.mark.parametrize("keep_payload", [False, True])
def test_the_results_of_its_steps_are_kept_only_with_the_setting(site, db, service, keep_payload):
    results = {user: log_in.enqueue(user) for user in ("ann", "with a long journal", "in a transaction")}

    env = {"DJANGO_SETTINGS_MODULE": "tests.support.project.settings"}
    service(handlers=__name__, processes=1, env=env, keep_payload=keep_payload)
    wait_done(db, 3)

    assert all(log_in.get_result(result.id).args == [user] for user, result in results.items())
    assert db.rows("select distinct steps::text ~ 's3cret' from supervisor.history") == [(keep_payload,)]


def test_an_id_cannot_be_derived_from_another(django_conn):
    first, second = add.enqueue(1), add.enqueue(2)
    number, secret = job_id_of(first.id), second.id.partition("-")[2]

    for is_done in (False, True):
        if is_done:
            drain(django_conn)
        assert add.get_result(first.id).args == [1]
        for guess in (str(number), f"{number}-", f"{number}-{secret}", f"{number}-é", first.id[:-1]):
            with pytest.raises(interface.TaskResultDoesNotExist):
                add.get_result(guess)


def test_a_task_that_was_enqueued_by_name_answers_to_its_number(django_conn, shop):
    number = shop.value(
        f"""select id from supervisor.enqueue('{add.module_path}', '{{"args": [1], "kwargs": {{}}}}')"""
    )

    assert add.get_result(str(number)).id == str(number)


@pytest.mark.parametrize("options", [{"on_conflict": "skip"}, {"on_conflict": "replace"}])
def test_the_holder_of_a_unique_key_keeps_its_id(django_conn, options):
    first, second = (add.using(unique_key="sum", **options).enqueue(number) for number in (1, 2))

    assert first.id == second.id == add.get_result(first.id).id


def test_a_duplicate_of_an_expired_task_is_skipped_and_its_value_raises(django_conn, shop):
    once = add.using(unique_key="sum", unique_for=timedelta(days=30))
    first = once.enqueue(1)
    drain(django_conn)
    shop.execute(EXPIRE)

    second = once.enqueue(1)

    assert second.id == first.id
    with pytest.raises(ResultGone):
        _ = second.return_value


@declare_task(takes_context=True)
def passes_on(context):
    return [context.task_result.id, add.using(headers=context.job.headers).enqueue(1).id]


def test_a_task_knows_its_id_and_does_not_pass_it_on_with_its_headers(django_conn):
    result = passes_on.enqueue()
    drain(django_conn)

    own, other = passes_on.get_result(result.id).return_value

    assert own == result.id
    assert other.partition("-")[2] not in ("", own.partition("-")[2])


@declare_task(result_for=None)
def unkept(value):
    return value


@declare_task(takes_context=True)
def late(context, value):
    with job_atomic(context.job), connection.cursor() as cursor:
        cursor.execute(EMPTY_WRITE)
    return value


@declare_task(max_attempts=1)
def fails_at():
    raise ValueError(datetime.now(UTC).isoformat())


@declare_task
def with_nul():
    return ["a\0b"]


def test_a_failed_task_has_the_start_of_its_attempt(django_conn):
    result = fails_at.enqueue()
    drain(django_conn)

    result.refresh()
    assert result.started_at < datetime.fromisoformat(result.errors[0].traceback.split()[-1]) < result.finished_at


def test_a_value_that_is_returned_after_the_block_is_stored(django_conn):
    result = late.enqueue(3)
    drain(django_conn)

    assert late.get_result(result.id).return_value == 3


def test_reading_a_value_that_was_not_stored_raises(django_conn):
    value, none = unkept.enqueue(3), unkept.enqueue(None)
    drain(django_conn)

    value.refresh()
    with pytest.raises(ResultNotStored, match="result_for"):
        _ = value.return_value
    assert unkept.get_result(none.id).return_value is None


def test_a_task_is_running_while_its_worker_owes_the_value(django_conn, shop):
    result = late.enqueue(3)
    drain(django_conn)
    shop.execute("update supervisor.result set owed_by = (select max(id) from supervisor.session)")

    shop.execute("update supervisor.session set closed_at = null, closed_as = null")
    assert late.get_result(result.id).status == Status.RUNNING
    shop.execute("update supervisor.session set closed_at = now(), closed_as = 'ended'")
    with pytest.raises(ResultNotStored, match="set_result"):
        _ = late.get_result(result.id).return_value


def test_a_value_may_have_a_nul(django_conn):
    result = with_nul.enqueue()
    drain(django_conn)

    assert with_nul.get_result(result.id).return_value == ["a\0b"]


def test_a_none_expires_like_any_other_result(django_conn, shop):
    none = nothing.enqueue()
    drain(django_conn)
    assert shop.value("select date_trunc('second', result_until - finished_at) from supervisor.jobs") == timedelta(
        days=1
    )

    shop.execute(EXPIRE)

    with pytest.raises(ResultGone):
        result_of(shop.connect(), job_id_of(none.id))


def test_a_result_is_copied_and_pickled_as_djangos_own(django_conn, shop):
    result = add.enqueue(1)

    plain = copy.copy(result)

    assert type(plain) is interface.TaskResult
    assert (plain, result, repr(plain)) == (result, plain, repr(result))
    assert result != add.enqueue(1)
    if django.VERSION >= (6, 1):  # earlier tasks cannot be pickled
        assert pickle.loads(pickle.dumps(result)) == result


def failing_receiver(**_):
    raise KeyError("metrics")


@pytest.mark.parametrize("receiver", [failing_receiver, partial(failing_receiver)], ids=["function", "object"])
def test_the_error_of_a_receiver_is_not_in_the_result(site, receiver):
    interface.task_finished.connect(receiver)
    try:
        results = [add.enqueue(1), report.enqueue("async"), fail.using(max_attempts=1).enqueue("no route")]
        with transaction.atomic():
            runs = drain(site)
    finally:
        interface.task_finished.disconnect(receiver)

    assert [ran.status for ran in runs] == ["done", "done", "dead"]
    for result in results:
        result.refresh()
    assert [result.status for result in results] == [Status.SUCCESSFUL, Status.SUCCESSFUL, Status.FAILED]
    [error] = [error for result in results for error in result.errors]
    assert error.exception_class is not KeyError


def test_commands_accept_the_id_of_a_result(site, db, tmp_path):
    result, project = add.enqueue(1), Project(tmp_path, db)

    assert add.module_path in project.manage("supervisor", "jobs", "show", result.id)
    project.manage("supervisor", "jobs", "list", "--parent", result.id)
    assert "--database" in project.manage("supervisor", "jobs", "cancel", f"eu:{result.id}", code=2)
    project.manage("supervisor", "jobs", "cancel", result.id)

    assert db.statuses() == {"cancelled": 1}


def test_the_traceback_of_a_timeout_shows_where_the_task_was():
    text = 'Timeout: 1 s\nThe handler (most recent call last):\n  File "tasks.py", line 3, in slow\n    sleep(9)'
    assert as_error(text).traceback == f"{text}\n"


def test_the_stored_name_of_one_of_our_exceptions_is_given_as_a_path_that_django_can_import():
    from supervisor.django.results import _class_path

    assert import_string(_class_path("Reject", "Reject: no\n  class: supervisor.model.outcome.Reject")) is Reject
