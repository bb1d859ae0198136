"""Django's tasks on this service: enqueued in the caller's transaction, run by a worker's rules, read as results."""

import asyncio
import io
from datetime import timedelta
from typing import Any

import pytest
from django.contrib.contenttypes.models import ContentType
from django.core.management import call_command
from django.core.management.base import SystemCheckError
from django.db import transaction
from django.db.utils import ProgrammingError
from django.test import override_settings
from django.utils import timezone
from psycopg.conninfo import conninfo_to_dict

import supervisor.django.handlers  # noqa: F401  # as a worker does
from supervisor.core.runtime import encryption
from supervisor.django import interface
from supervisor.django.backend import Backend
from supervisor.django.declaration import declare
from supervisor.testing import drain
from tests.support.database import Database
from tests.support.encryption_keys import KEY
from tests.support.libraries import DJANGO_NAMES
from tests.support.project.tasks import add, call, create, fail, no_json, report, task
from tests.support.roles import Roles

Status = interface.TaskResultStatus


def test_a_task_exists_exactly_when_the_transaction_commits(django_conn: Any, shop: Database) -> None:
    with pytest.raises(RuntimeError), transaction.atomic():
        add.enqueue(1)
        raise RuntimeError
    with transaction.atomic():
        result = add.enqueue(1, b=2)
        assert shop.value("select count(*) from supervisor.job") == 0
        assert result == add.get_result(result.id)
    assert shop.rows("select kind, payload, max_attempts from supervisor.job") == [
        ("tests.support.project.tasks.add", {"args": [1], "kwargs": {"b": 2}}, 1)
    ]


def test_the_tags_of_a_task_and_of_using_add_up(django_conn: Any, shop: Database) -> None:
    tagged = task(tags=["sums"])(add.func)
    tagged.using(tags=["vip"]).using(tags={"eu", "vip"}).enqueue(1)
    assert shop.rows("select tags from supervisor.jobs") == [(["eu", "sums", "vip"],)]
    with pytest.raises(interface.InvalidTask, match="tags: must be a list"):
        tagged.using(tags="vip")


def test_settings_of_a_task_become_those_of_its_job(django_conn: Any, shop: Database) -> None:
    later = timezone.now() + timedelta(hours=1)
    first = add.using(priority=7, queue_name="sums", run_after=later, unique_key="one").enqueue(1)
    assert first.task.run_after == add.get_result(first.id).task.run_after == later
    fail.using(concurrency_key="host", headers={"by": "ann"}, after=[first], timeout=5).enqueue("x")
    fail.enqueue("without the key, its limit does not count")
    assert shop.rows(
        "select priority, queue, run_at = %s, unique_key, concurrency_key, headers - 'supervisor-result-id', "
        "timeout = '5 s', max_attempts, waits_for from supervisor.jobs order by id",
        [later],
    ) == [
        (-7, "sums", True, "one", None, {}, None, 1, None),
        (0, "default", False, None, "host", {"by": "ann"}, True, 3, "parents"),
        (0, "default", False, None, None, {"supervisor-declared-timeout": "true"}, False, 3, None),
    ]
    assert add.using(unique_key="one").enqueue(2) == add.get_result(first.id), "the job that holds the key"


def test_keys_name_the_arguments_of_the_function(django_conn: Any, shop: Database) -> None:
    keyed = add.using(unique_key="sum:{a}+{b}")
    for args, kwargs in [((1,), {}), ((1, 2), {}), ((), {"b": 2, "a": 1})]:
        keyed.enqueue(*args, **kwargs)
    assert shop.rows("select unique_key from supervisor.jobs order by id") == [("sum:1+0",), ("sum:1+2",)]
    assert declare(keyed).declared["arguments"] == {"a": {"position": 0}, "b": {"position": 1, "default": 0}}
    declare(add)


def test_results(django_conn: Any, shop: Database) -> None:
    with transaction.atomic():
        sums, failing, odd = add.enqueue(1, 2), fail.enqueue("no route"), no_json.enqueue()
        assert (sums.status, sums.is_finished, sums.attempts) == (Status.READY, False, 0)
        drain(django_conn)
        for result in (sums, failing, odd):
            result.refresh()
        assert (sums.status, sums.return_value, sums.attempts) == (Status.SUCCESSFUL, 3, 1)
        assert sums.enqueued_at < sums.started_at <= sums.finished_at
        assert (failing.status, failing.attempts) == (Status.READY, 1), "it has three attempts"
        assert odd.status == Status.FAILED
        assert odd.errors[0].exception_class is TypeError
        for _ in range(2):
            drain(django_conn, ahead=timedelta(hours=1))
        failing.refresh()
    assert failing.status == Status.FAILED
    assert [error.exception_class for error in failing.errors] == [ConnectionRefusedError] * 3
    assert failing.errors[-1].traceback.endswith("ConnectionRefusedError: no route\n")
    shop.execute("insert into supervisor.job (kind, payload) values ('other.kind', '{}')")
    for missing in (str(shop.value("select max(id) from supervisor.job")), "99999", "x", str(2**70)):
        with pytest.raises(interface.TaskResultDoesNotExist):
            add.get_result(missing)


def test_a_task_waits_for_a_provider_that_is_down(django_conn: Any, shop: Database) -> None:
    finished: list[Any] = []
    interface.task_finished.connect(receiver := lambda **given: finished.append(given))
    try:
        with transaction.atomic():
            result = call.enqueue()
            [ran] = drain(django_conn)
            assert (ran.event, ran.status) == ("unavailable", "queued")
            assert len(drain(django_conn, ahead=2)) == 1  # it probes
            result.refresh()
            assert result.status == Status.READY
    finally:
        interface.task_finished.disconnect(receiver)
    assert not finished


def test_async_code_and_the_job_of_a_task(django_conn: Any, site: Any) -> None:
    async def enqueue() -> Any:
        result = await report.aenqueue("models")
        assert await report.aget_result(result.id) == result
        return result

    result = asyncio.run(enqueue())
    created = create.enqueue("order")
    with transaction.atomic():
        drain(django_conn)
        result.refresh()
        created.refresh()
    assert created.return_value == ContentType.objects.get(app_label="task").pk
    assert result.errors == []
    [name, found, attempt, own_id] = result.return_value
    assert (name, attempt, own_id) == ("models", 1, result.id)
    assert found > 5


def test_an_unstorable_task_is_refused_and_the_transaction_stays_usable(django_conn: Any, shop: Database) -> None:
    with pytest.raises(TypeError, match=r"'timeuot'; it takes .*timeout"):
        task(timeuot=3)(add.func)
    with pytest.raises(TypeError, match="'queue': use queue_name"):
        add.using(queue="sums")
    with pytest.raises(interface.InvalidTask, match="max_attempts: must be between 1 and"):
        task(max_attempts=0)(add.func)
    with pytest.raises(interface.InvalidTask, match="concurrency_limit: must be given with concurrency_key"):
        add.using(concurrency_key="x")
    with pytest.raises(interface.InvalidTask, match="plain is not a task, so workers would not find it"):
        task(plain).enqueue()
    with transaction.atomic():
        with pytest.raises(interface.InvalidTask, match=r"payload.args.0.: holds a NUL"):
            add.enqueue("\0")
        with pytest.raises(TypeError):
            add.enqueue(object())
        add.enqueue(1)
    assert shop.value("select count(*) from supervisor.job") == 1


def test_the_error_for_an_unlisted_queue_names_the_setting(site):
    remedy = r"is not valid for backend\. Add 'mail' to the setting TASKS\['default'\]\['QUEUES'\]"
    with (
        override_settings(TASKS={"default": {"BACKEND": "supervisor.django.Backend"}}),
        pytest.raises(interface.InvalidTask, match=remedy),
    ):
        task(queue_name="mail")(plain)


def test_system_checks_name_the_cause_and_the_remedy(site: Any) -> None:
    call_command("check", databases=["default"])
    backend = {"BACKEND": "supervisor.django.Backend", "QUEUES": []}
    with override_settings(TASKS={"default": {**backend, "OPTIONS": {"max_tries": 3}}}):
        assert said(r"OPTIONS has 'max_tries'") >= {"supervisor.E004"}
    with override_settings(TASKS={"default": {**backend, "OPTIONS": {"backoff": 3}}}):
        assert said("backoff must be a Backoff") == {"supervisor.E003"}
    with override_settings(SUPERVISOR_PROCESES="3"), pytest.MonkeyPatch.context() as environment:
        environment.setenv("SUPERVISOR_LEASE_S", "soon")
        assert said("SUPERVISOR_LEASE_S=soon") == {"supervisor.E002", "supervisor.W002"}
        assert said("did you mean SUPERVISOR_PROCESSES")
    with override_settings(DATABASE_ROUTERS=["tests.django.test_tasks.ToLite"]):
        assert said("database 'lite', which is sqlite") == {"supervisor.E001"}
        with override_settings(CELERY_BROKER_TRANSPORT="supervisor.celery:Transport"):
            assert said("To stay on sqlite, set Celery's task_always_eager") == {"supervisor.E001"}
    site.cursor().execute("update supervisor.migration set functions = 'old', functions_by = '0.0.1'")
    out = io.StringIO()
    call_command("check", databases=["default"], stderr=out)
    assert "supervisor.W001" in out.getvalue()
    assert "Run manage.py migrate" in out.getvalue()


@pytest.mark.parametrize(("options", "warns"), [((), False), (("--plan",), True)])
def test_migrate_does_not_advise_running_itself(site, monkeypatch, options, warns):
    site.cursor().execute("update supervisor.migration set functions = 'old', functions_by = '0.0.1'")
    monkeypatch.setattr("sys.argv", ["manage.py", "migrate", *options])
    out = io.StringIO()
    call_command("migrate", *options, skip_checks=False, stdout=out, stderr=out)
    assert ("supervisor.W001" in out.getvalue(), "Upgraded the job queue" in out.getvalue()) == (warns, not warns)


def plain() -> None: ...


class ToLite:
    def db_for_write(self, model: Any, **_: Any) -> str | None:
        return "lite" if model._meta.app_label == "supervisor" else None


def said(text: str) -> set[str]:
    """The ids of the errors, which contain *text*."""
    with pytest.raises(SystemCheckError) as error:
        call_command("check")
    assert text in str(error.value)
    return {word.strip("()") for word in str(error.value).split() if word.startswith("(supervisor.")}


def test_encrypted_jobs_are_read(django_conn: Any, shop: Database, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(encryption, "_keyring", encryption.Keyring(KEY))
    monkeypatch.setattr(encryption, "_is_read", True)
    with transaction.atomic():
        result = add.enqueue(40, b=2)
        assert (result.args, result.kwargs) == ([40], {"b": 2})
        drain(django_conn)
        result.refresh()
    assert result.return_value == 42
    assert "encrypted" in shop.value(
        "select (select payload::text from supervisor.jobs) || value from supervisor.result"
    )


def test_a_role_that_may_only_enqueue(django_conn: Any, shop: Database, roles: Roles) -> None:
    login = conninfo_to_dict(roles.login("producer"))
    django_conn.settings_dict.update({name: login[theirs] for name, theirs in DJANGO_NAMES.items()})
    with transaction.atomic():
        result = add.enqueue(1)
        assert (result.status, result.args) == (Status.READY, [1])
    assert shop.rows("select id::text from supervisor.job") == [(result.id.partition("-")[0],)]
    with pytest.raises(ProgrammingError, match="permission denied"):
        result.refresh()


def test_options_of_the_backend_are_those_of_all_its_tasks(django_conn: Any, shop: Database) -> None:
    options = {"max_attempts": 4, "timeout": 60}
    with override_settings(TASKS={"default": {"BACKEND": f"{Backend.__module__}.Backend", "OPTIONS": options}}):
        add.enqueue(1)
        add.using(max_attempts=2).enqueue(1)
    assert shop.rows("select max_attempts, extract(epoch from timeout)::int from supervisor.job order by id") == [
        (4, 60),
        (2, 60),
    ]
