"""A project with several databases: a task commits with the surrounding transaction, and its result names it."""

import os
import sys
from contextlib import ExitStack

import pytest
from django.core.management import CommandError, call_command
from django.db import connections, transaction
from django.test import override_settings

import supervisor.django.handlers  # noqa: F401 - it declares the tasks
from supervisor import Ended, handler
from supervisor.django import database, task, worker_database
from supervisor.django.interface import InvalidTask, TaskResultDoesNotExist
from supervisor.django.running import declare
from supervisor.django.schema import install
from supervisor.runtime.id_ranges import ids_of
from supervisor.testing import drain
from tests.support.database import Database
from tests.support.project.tasks import add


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
        assert db.value("select id from supervisor.enqueue('mail')") in ids_of(alias)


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
    with pytest.raises(InvalidTask, match="is open in 'two' and 'three'"):
        enqueue_in("two", "three")
    with routed(ToThree):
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
    with pytest.warns(RuntimeWarning, match="no service has ever run the queue of 'two'"):
        enqueue_in("two")
    assert (with_jobs({"two": queues["two"]}), queues["default"].statuses()) == ([], {"queued": 3})
    serve(queues["two"])
    assert enqueue_in("two").id.startswith("two:")


def test_a_result_names_its_database(queues):
    first = add.enqueue(40, 2)
    second = enqueue_in("two")
    assert first.id.isdecimal()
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
    with pytest.raises(CommandError, match="These have one: default, two, three"):
        call_command("supervisor", "status", "--database=lite")
    os.environ["SUPERVISOR_DATABASE_URL"] = queues["default"].conninfo
    with pytest.raises(CommandError, match="name different databases"):
        call_command("supervisor", "status", "--database=two")


def test_a_task_takes_a_follow_up(site, monkeypatch):
    monkeypatch.setattr(sys.modules[handler.__module__], "_registry", {})

    @handler("undo")
    def undo(ended: Ended): ...

    assert declare(task(when_dead=undo)(add.func)).when_dead is undo
