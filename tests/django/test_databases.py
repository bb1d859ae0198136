"""A project with several databases: a task commits with the surrounding transaction, and its result names it."""

import json
import os
import shlex
import sys
import warnings
from contextlib import ExitStack, contextmanager
from contextvars import ContextVar
from itertools import product

import pytest
from django.apps import apps
from django.core.handlers.base import BaseHandler
from django.core.management import CommandError, call_command
from django.core.signals import request_finished, request_started
from django.db import connections, transaction
from django.test import TestCase, override_settings

import supervisor.django.handlers  # noqa: F401 - it declares the tasks
from supervisor import Ended, Job, enqueue, handler, on_enqueue
from supervisor.core.adapters.django import connection_to_same_database
from supervisor.core.model.hooks import hooks
from supervisor.core.runtime.address_setting import url_setting_name
from supervisor.core.runtime.id_ranges import id_range_of
from supervisor.django import checks, database, job_atomic, task, worker_database
from supervisor.django.declaration import declare
from supervisor.django.interface import InvalidTask, TaskResultDoesNotExist
from supervisor.django.schema import install
from supervisor.testing import drain
from tests.support.database import Database
from tests.support.project.tasks import add

pytestmark = pytest.mark.slow


@pytest.fixture
def queues(site, db, server, monkeypatch):
    """The databases of the aliases default, two and three."""
    monkeypatch.setattr(database, "_served", set())
    found = {"default": db}
    for alias in ("two", "three"):
        found[alias] = Database.create(server)
        connections.settings[alias] = {**site.settings_dict, "NAME": found[alias].name}
    yield found
    for alias in ("two", "three"):
        connections[alias].close()
        del connections[alias], connections.settings[alias]
        found[alias].drop()


def test_migrate_gives_each_database_but_the_default_one_its_own_ids(queues):
    assert [install(alias).named for alias in queues] == [None, "two", "three"]
    for alias, db in queues.items():
        assert db.value("select id from supervisor.enqueue('mail')") in id_range_of(alias)


def test_a_second_alias_of_the_default_database_does_not_name_it(queues, site):
    connections["two"].settings_dict["NAME"] = site.settings_dict["NAME"]
    assert install("two").named is None
    assert queues["default"].value("select id from supervisor.enqueue('mail')") == 1


def with_jobs(queues):
    return [alias for alias, db in queues.items() if db.value("select count(*) from supervisor.job")]


def enqueue_in(*aliases, rollback=False):
    with ExitStack() as stack:
        for alias in aliases:
            stack.enter_context(transaction.atomic(using=alias))
        result = add.enqueue(1, 2)
        if rollback:
            transaction.set_rollback(True, using=aliases[-1])
    return result


def serve(db):
    db.rows("select supervisor.declare_kinds('{}', 0)")


class ToThree:
    def db_for_write(self, model, **_):
        return "three"


class NotInTwo:
    def allow_migrate(self, db, app_label, **_):
        return db != "two"


def routed(router):
    return override_settings(DATABASE_ROUTERS=[router()])


def test_a_task_commits_with_the_database_of_the_surrounding_transaction(queues):
    enqueue_in("two", rollback=True)
    assert with_jobs(queues) == []
    enqueue_in("lite", "two")
    assert with_jobs(queues) == ["two"]
    enqueue_in("lite")
    assert with_jobs(queues) == ["default", "two"]


def test_among_several_transactions_the_own_ones_count_and_then_the_router(queues):
    assert enqueue_in("two", "three", rollback=True).id.startswith("three:")
    with routed(ToThree), warnings.catch_warnings(action="error"):  # this project uses one queue
        enqueue_in("three", "two")
    assert with_jobs(queues) == ["three"]
    connections["default"].settings_dict["ATOMIC_REQUESTS"] = True
    try:
        enqueue_in("default", "two")
    finally:
        connections["default"].settings_dict["ATOMIC_REQUESTS"] = False
    assert with_jobs(queues) == ["two", "three"]


def test_a_bare_transaction_takes_no_task_away_from_the_tenant_of_the_router(queues):
    of_default = add.enqueue(1)
    with routed(ToThree):
        assert add.get_result(of_default.id).id == of_default.id
        assert enqueue_in("default").id.startswith("three:")
        assert enqueue_in("default", "two").id.startswith("two:")


def test_a_project_with_one_service_loses_no_task(queues):
    queues["three"].execute("drop schema supervisor cascade")
    enqueue_in("three")
    with routed(NotInTwo):
        enqueue_in("two")
    serve(queues["default"])
    with pytest.warns(RuntimeWarning, match="no supervisor has ever run on 'two'"):
        enqueue_in("two")
    assert (with_jobs({"two": queues["two"]}), queues["default"].statuses()) == ([], {"queued": 3})
    serve(queues["two"])
    assert enqueue_in("two").id.startswith("two:")


def test_a_task_in_a_queue_that_no_service_has_run_comes_with_a_warning(queues):
    """Without a router, a second database may be a tenant's, or may never get a service."""
    said = r"waits in the queue of 'two'.*run --database two.*drain\(connections\['two'\]\).*allow_migrate"
    with pytest.warns(RuntimeWarning, match=said):
        enqueue_in("two")
    with pytest.warns(RuntimeWarning, match=said), transaction.atomic(using="two"):
        transaction.on_commit(lambda: add.enqueue(1), using="two")
    with warnings.catch_warnings(action="error"):
        with routed(OfTenant):
            enqueue_in("two")
        with for_tenant("two", OfRequest):
            enqueue_in("two")
        serve(queues["two"])
        enqueue_in("two")
        assert (with_jobs(queues), queues["two"].statuses()) == (["two"], {"queued": 5})
        enqueue_in("default")


@pytest.mark.parametrize("alias", ["eu west", "o'brien", "shop;$HOME"])
@pytest.mark.parametrize("outcome", ["waits in the queue", "goes to another database"])
def test_the_command_that_a_warning_suggests_passes_the_alias_as_one_argument(queues, alias, outcome):
    if outcome == "goes to another database":
        serve(queues["default"])
    connections.settings[alias] = {**connections.settings["two"]}
    try:
        with pytest.warns(RuntimeWarning, match=outcome) as caught:
            enqueue_in(alias)
    finally:
        connections[alias].close()
        del connections[alias], connections.settings[alias]
    command = shlex.shlex(str(caught.pop(RuntimeWarning).message).split("`")[1], posix=True, punctuation_chars=True)
    assert list(command) == ["manage.py", "supervisor", "run", "--database", alias]


@pytest.mark.parametrize("drained", ["default", "two"])
def test_without_a_router_an_incidentally_created_queue_takes_no_task(queues, drained):
    """Tests that were written for release 0.3.0 drain the other database."""
    call_command("migrate", "supervisor", database="two", verbosity=0)
    with pytest.warns(RuntimeWarning, match="goes to another database"):
        result = enqueue_in("two")
    assert with_jobs(queues) == ["default"]
    drain(connections[drained])
    assert add.get_result(result.id).return_value == 3
    serve(queues["two"])
    assert enqueue_in("two").id.startswith("two:")


def test_a_result_names_its_database(queues):
    first = add.enqueue(40, 2)
    second = enqueue_in("two")
    assert ":" not in first.id
    for alias in ("default", "two"):
        drain(connections[alias])
    assert [add.get_result(one.id).return_value for one in (first, second)] == [42, 3]
    assert add.get_result(second.id).id == second.id
    for wrong in ("three:1", "lite:1", "nine:1", "two:", ":1"):
        with pytest.raises(TaskResultDoesNotExist):
            add.get_result(wrong)
    with pytest.raises(InvalidTask, match="which is not in the database 'default'"):
        add.using(after=[second]).enqueue(1)
    with transaction.atomic(using="two"):
        assert add.using(after=[second]).enqueue(1).id.startswith("two:")


def test_commands_take_an_alias(queues, monkeypatch):
    monkeypatch.setattr(os, "environ", {name: value for name, value in os.environ.items() if "SUPERVISOR" not in name})
    call_command("supervisor", "enqueue", "mail", "--database", "two")
    assert (with_jobs(queues), worker_database()) == (["two"], None)
    call_command("supervisor", "enqueue", "mail")
    assert with_jobs(queues) == ["default", "two"]
    with pytest.raises(CommandError, match="Choose from: default, two, three"):
        call_command("supervisor", "status", "--database=lite")
    os.environ["SUPERVISOR_DATABASE_URL"] = queues["default"].conninfo
    with pytest.raises(CommandError, match="name different databases"):
        call_command("supervisor", "status", "--database=two")


def test_a_task_takes_a_failure_handler(site, monkeypatch):
    monkeypatch.setattr(sys.modules[handler.__module__], "_registry", {})

    @handler("undo")
    def undo(ended: Ended): ...

    assert declare(task(when_dead=undo)(add.func)).when_dead is undo


tenant = ContextVar("tenant", default=None)


class OfTenant:
    def db_for_write(self, model, **_):
        return tenant.get() or worker_database()


@pytest.fixture
def commands(monkeypatch):
    monkeypatch.setattr(os, "environ", {name: value for name, value in os.environ.items() if "SUPERVISOR" not in name})


@pytest.mark.parametrize("atomic_requests", [False, True])
def test_the_transaction_of_a_tenant_comes_before_that_of_the_default_database(queues, monkeypatch, atomic_requests):
    for alias in queues:
        monkeypatch.setitem(connections[alias].settings_dict, "ATOMIC_REQUESTS", atomic_requests)
    enqueue_in("default", "two", rollback=True)
    assert with_jobs(queues) == []
    assert enqueue_in("two", "default").id.startswith("two:")
    assert enqueue_in(*queues).id.startswith("three:")
    assert enqueue_in("two", "three", "default").id.startswith("three:")
    serve(queues["two"])
    assert enqueue_in(*queues).id.startswith("three:")


class OfRequest:
    def db_for_write(self, model, **_):
        return tenant.get()


@contextmanager
def for_tenant(alias, router=OfTenant):
    outer = tenant.set(alias)
    try:
        with routed(router):
            yield
    finally:
        tenant.reset(outer)


@pytest.mark.parametrize("router", [OfTenant, OfRequest])
@pytest.mark.parametrize("served", [False, True])
def test_in_the_transactions_of_two_tenants_a_task_commits_with_the_inner_one(queues, router, served):
    for db in queues.values() if served else ():
        serve(db)
    for named, nested in product([None, "two", "three"], [("two", "three"), ("three", "two"), ("two", "three", "two")]):
        with for_tenant(named, router):
            assert enqueue_in(*nested, rollback=True).id.startswith(f"{nested[-1]}:")
        assert with_jobs(queues) == []
    with for_tenant("three", router), transaction.atomic(using="three"), transaction.atomic(using="two"):
        assert enqueue_in("three").id.startswith("three:")
        assert add.enqueue(1).id.startswith("two:")  # that block has ended


def test_an_on_commit_in_the_transaction_of_another_tenant_counts_as_the_inner_block(queues):
    found = []

    def committed():
        found.extend([add.enqueue(1), enqueue_in("two"), add.enqueue(1)])

    with for_tenant("two"), transaction.atomic(using="two"), transaction.atomic(using="three"):
        transaction.on_commit(committed, using="three")
    assert [one.id.partition(":")[0] for one in found] == ["three", "two", "three"]


@pytest.mark.parametrize("router", [OfTenant, OfRequest, object])
def test_a_task_waits_for_the_first_service_of_its_tenant_and_goes_to_no_other(queues, monkeypatch, router):
    serve(queues["two"])
    monkeypatch.setenv(database.NAME_VARIABLE, "two")
    with for_tenant("two", router), warnings.catch_warnings(record=True, action="always") as said:
        enqueue_in("three")
        enqueue_in("two", "three")
        with transaction.atomic(using="three"):
            transaction.on_commit(lambda: add.enqueue(1), using="three")
    assert (with_jobs(queues), queues["three"].statuses()) == (["three"], {"queued": 3})
    assert sum("waits in the queue of 'three'" in str(one.message) for one in said) == (0 if router is OfTenant else 3)


def test_a_task_of_a_new_tenant_does_not_go_to_the_default_database(queues):
    serve(queues["default"])
    with routed(OfTenant):
        assert enqueue_in("two").id.startswith("two:")


def test_an_enqueue_hook_knows_the_database_of_a_drain(queues, monkeypatch):
    monkeypatch.setattr(sys.modules[handler.__module__], "_registry", {})

    @handler("top")
    def top():
        enqueue(connections["two"], "child", in_=600)

    top.enqueue(connections["two"])
    before = list(hooks().enqueues)
    try:
        on_enqueue(lambda: {"of": worker_database()})
        drain(connections["two"])
    finally:
        hooks().enqueues[:] = before
    assert queues["two"].value("select headers ->> 'of' from supervisor.job where kind = 'child'") == "two"


def test_a_task_is_refused_if_the_inner_transaction_is_not_known(queues):
    for alias in ("two", "three"):
        connections[alias].ensure_connection()
        connections[alias].atomic_blocks = []  # as without the app
    with for_tenant("two"), pytest.raises(InvalidTask, match=r"is open in 'two' and 'three'.*INSTALLED_APPS"):
        enqueue_in("two", "three")
    with routed(ToThree):
        enqueue_in("three", "two")
    assert with_jobs(queues) == ["three"]


def test_job_atomic_refuses_a_task_that_would_commit_with_another_database(queues, monkeypatch):
    monkeypatch.setattr(sys.modules[handler.__module__], "_registry", {})

    @handler("nested", max_attempts=1)
    def nested(job: Job, inner: str):
        with job_atomic(job):
            enqueue_in(inner)

    for inner in ("three", "two"):
        nested.enqueue(connections["two"], inner=inner)
    with routed(OfTenant):
        refused, done = drain(connections["two"])[:2]
    assert (refused.status, done.status, queues["three"].statuses()) == ("dead", "done", {})
    assert "would write to the database 'three'" in queues["two"].value("select last_error from supervisor.dead_letter")


def test_the_transactions_of_a_request_choose_no_database(queues, monkeypatch):
    for alias, db in queues.items():
        monkeypatch.setitem(connections[alias].settings_dict, "ATOMIC_REQUESTS", True)
        serve(db)
    request_started.send(None)
    try:
        assert ":" not in enqueue_in(*queues).id
        assert enqueue_in(*queues, "two").id.startswith("two:")
    finally:
        request_finished.send(None)


def in_request(view):
    """Call *view* as Django's handler does."""
    request_started.send(None)
    try:
        BaseHandler().make_view_atomic(view)()
    finally:
        request_finished.send(None)


@pytest.mark.parametrize("atomic", [("two",), ("two", "three")])
def test_the_router_comes_before_atomic_requests_also_if_it_names_the_default_database(queues, monkeypatch, atomic):
    for alias, db in queues.items():
        monkeypatch.setitem(connections[alias].settings_dict, "ATOMIC_REQUESTS", alias in atomic)
        serve(db)
    for alias in queues:
        with for_tenant(alias):
            in_request(lambda: add.enqueue(1))
        assert queues[alias].statuses() == {"queued": 1}


@pytest.mark.parametrize("atomic", [(), ("default", "two"), ("default", "two", "three"), ("two", "three")])
@pytest.mark.parametrize("using", ["default", "two", "three"])
def test_a_task_of_on_commit_goes_to_the_database_that_has_committed(queues, monkeypatch, atomic, using):
    for alias, db in queues.items():
        monkeypatch.setitem(connections[alias].settings_dict, "ATOMIC_REQUESTS", alias in atomic)
        serve(db)

    def view():
        with transaction.atomic(using=using):
            transaction.on_commit(lambda: add.enqueue(1), using=using)

    with routed(OfTenant):
        in_request(view)
        assert with_jobs(queues) == [using]
        with transaction.atomic(using=using), TestCase.captureOnCommitCallbacks(using=using, execute=True):
            view()
    assert queues[using].statuses() == {"queued": 3}


@pytest.mark.parametrize("replica", ["read only", "same database"])
def test_a_replica_takes_no_task(queues, site, monkeypatch, replica):
    for db in queues.values():
        serve(db)
    two = connections["two"].settings_dict
    if replica == "read only":
        two["OPTIONS"] = {"options": "-c default_transaction_read_only=on"}
    else:
        two["NAME"] = site.settings_dict["NAME"]
    with transaction.atomic():
        enqueue_in("two")
        transaction.set_rollback(True)
    assert with_jobs(queues) == []
    enqueue_in("two")
    two["ATOMIC_REQUESTS"] = True
    in_request(lambda: transaction.on_commit(lambda: add.enqueue(1), using="two"))
    assert (with_jobs(queues), queues["default"].statuses()) == (["default"], {"queued": 2})


class AuthInTwo:
    def db_for_write(self, model, **_):
        return "two" if model._meta.app_label == "auth" else None


def test_a_database_for_some_apps_takes_no_task_before_a_service_has_run_it(queues):
    with routed(AuthInTwo):
        with pytest.warns(RuntimeWarning, match="no supervisor has ever run on 'two'"):
            enqueue_in("two")
        assert with_jobs(queues) == ["default"]
        serve(queues["two"])
        assert enqueue_in("two").id.startswith("two:")


def test_no_id_gives_the_result_of_another_tenant(queues):
    with routed(OfTenant):
        enqueue_in("three")
        of_default = add.enqueue(40)
        outer = tenant.set("three")
        try:
            assert add.get_result(of_default.id).args == [40]
            for alias in ("default", "three"):  # as an earlier release stored them
                queues[alias].execute("update supervisor.job set headers = '{}'")
            with pytest.raises(TaskResultDoesNotExist, match="use 'three:1' or 'default:1'"):
                add.get_result("1")
            queues["default"].execute("drop schema supervisor cascade")
            database._served.clear()
            assert add.get_result("1").args == [1, 2]
        finally:
            tenant.reset(outer)


@pytest.mark.parametrize("by_settings", [True, False])
def test_aliases_that_differ_by_search_path_get_no_worker_of_their_own(queues, site, commands, by_settings):
    two = connections["two"].settings_dict
    two["NAME"] = site.settings_dict["NAME"]
    assert checks.check_schema(databases=["two"]) == []
    queues["default"].execute("create schema acme")
    two["OPTIONS"] = {"options": "-c search_path=acme"}
    if by_settings:
        assert "supervisor.W007" in [one.id for one in checks.check_queue()]
    else:
        two["HOST"] = "localhost"  # only the server knows that it is the same one
    with routed(OfTenant):
        assert [one.id for one in checks.check_schema(databases=["two"])] == ["supervisor.E006"]
    with pytest.raises(CommandError, match="'two' and 'default' differ by search_path"):
        call_command("supervisor", "status", "--database=two")


@pytest.mark.parametrize("alias", ["acme.com", "Müller: GmbH", "x" * 70])
def test_any_alias_can_have_a_queue(queues, commands, alias):
    connections.settings[alias] = dict(connections.settings["two"])
    try:
        name = install(alias).named
        call_command("supervisor", "enqueue", "mail", "--database", alias)
        assert queues["two"].value("select id from supervisor.job") in id_range_of(name)
        assert add.get_result(enqueue_in(alias).id).args == [1, 2]
        os.environ["SUPERVISOR_DATABASE_NAME"] = name
        assert worker_database() == alias
    finally:
        connections[alias].close()
        del connections[alias], connections.settings[alias]


def test_status_and_check_cover_each_queue(queues, commands, capfd):
    call_command("supervisor", "status")
    assert "== database" not in capfd.readouterr().out  # the other queues are not in use
    enqueue_in("two")
    call_command("supervisor", "status")
    assert "== database two" in capfd.readouterr().out
    queues["two"].execute("delete from supervisor.job")
    serve(queues["two"])
    call_command("supervisor", "status")
    assert "== database two" in capfd.readouterr().out
    call_command("supervisor", "status", "--json")
    assert "skips the queues in two" in capfd.readouterr().err
    queues["three"].rows("select supervisor.enqueue('gone')")
    os.environ["SUPERVISOR_HANDLERS"] = "json"
    with routed(OfTenant), pytest.raises(CommandError, match="code 4"):
        call_command("supervisor", "check", "--json")
    found = json.loads(capfd.readouterr().out)["databases"]
    assert {alias: one["jobs"] for alias, one in found.items()} == {"default": 0, "two": 0, "three": 1}
    assert "SUPERVISOR_DATABASES" not in os.environ


@pytest.mark.parametrize(
    "words", [("status",), ("status", "--database=two"), ("doctor", "--database=two")], ids=" ".join
)
def test_an_alias_that_is_down_is_blamed_on_no_variable(queues, commands, capfd, tmp_path, words):
    connections["two"].settings_dict["HOST"] = str(tmp_path)
    with routed(OfTenant), pytest.raises(CommandError):
        call_command("supervisor", *words)
    said = " ".join("".join(capfd.readouterr()).split())
    assert ("Django's DATABASES" in said, "SUPERVISOR_DATABASE" in said) == (True, False), said
    assert url_setting_name() == "SUPERVISOR_DATABASE_URL"


def test_a_check_finds_its_connection_without_a_warning_before_the_apps_are_loaded(site, db, monkeypatch):
    monkeypatch.setattr(apps, "ready", False)
    monkeypatch.setattr(apps, "stored_app_configs", [])
    with warnings.catch_warnings(action="error"):
        assert connection_to_same_database(db.connect()).alias == "default"
