"""What a caller gets while the database is away, and what the URL of the old broker can still do."""

import os
import pickle
import subprocess
import sys

import psycopg
import pytest
from celery import chord, group
from kombu import Connection, Exchange, Queue
from kombu.exceptions import OperationalError

from supervisor.celery import commit_with, database, memory, sending
from supervisor.errors import DatabaseUnavailable, SettingsInvalid
from tests.celery import shop
from tests.celery.helpers import application
from tests.support.advice import advised
from tests.support.service import ROOT

AT_ONCE = {"max_retries": 2, "interval_start": 0, "interval_step": 0}

IN_DJANGO = """
import asyncio, sys, django, psycopg, pytest
from django.conf import settings
options = psycopg.conninfo.conninfo_to_dict(sys.argv[1])
name = options.pop("dbname")
default = {"ENGINE": "django.db.backends.postgresql", "NAME": name, "OPTIONS": options}
settings.configure(INSTALLED_APPS=["supervisor.django"], DATABASES={"default": default})
django.setup()
from celery import chord, group
from django.db import OperationalError, connection, transaction
from supervisor.errors import SettingsInvalid
from tests.celery.shop import add, app, total
app.conf.broker_connection_timeout = 0.01
admin = psycopg.connect(dbname="postgres", autocommit=True, **options)

def allow(connections):
    admin.execute(f"alter database {name} allow_connections {connections}")

def disconnect():
    admin.execute("select pg_terminate_backend(%s, 30000)", [connection.connection.info.backend_pid])

async def view():
    add.delay(1, 1)

add.delay(1, 1)
disconnect()
add.apply_async((1, 1), retry=False)

with pytest.raises(OperationalError) as raised, transaction.atomic():
    disconnect()
    add.delay(1, 1)
assert not isinstance(raised.value, add.OperationalError)

connection.close()
allow(False)
for call in (
    lambda: add.apply_async((1, 1), retry=False), group(add.s(1, 1)).delay, chord([add.s(1, 1)], total.s()).delay,
    app.control.purge, app.control.ping, lambda: app.control.revoke("id"),
):
    with pytest.raises(add.OperationalError) as raised:
        call()
    assert isinstance(raised.value, OperationalError), raised.value
with pytest.raises(add.OperationalError):
    asyncio.run(view())
add.apply_async((1, 1), retry_policy={"errback": lambda *_: allow(True)})
"""


def failing(monkeypatch, *errors):
    """Let the next calls of `enqueue` raise *errors*. None lets a call pass."""
    left, enqueue = list(errors), sending.enqueue

    def instead(*args, **options):
        if left and (error := left.pop(0)):
            raise error
        return enqueue(*args, **options)

    monkeypatch.setattr(sending, "enqueue", instead)
    return left


def test_each_call_raises_both_classes_while_the_database_refuses(db, monkeypatch):
    monkeypatch.setenv("SUPERVISOR_DATABASE_URL", db.server.conninfo("no_such_database"))
    app = application(broker_url="supervisor://refused", broker_connection_timeout=0.01)
    member = app.signature("add", (1, 1))
    for call in (
        lambda: app.send_task("add", retry_policy=AT_ONCE),
        lambda: app.send_task("add", retry=False),
        group(member, member, app=app).delay,
        chord([member], member, app=app).delay,
        lambda: app.control.revoke("id"),
        app.control.inspect().active,
        app.control.purge,
    ):
        with pytest.raises(OperationalError, match="no_such_database") as raised:
            call()
        for error in (raised.value, pickle.loads(pickle.dumps(raised.value))):
            assert isinstance(error, DatabaseUnavailable)
            assert (isinstance(error, OperationalError), error.unsure) == (True, False)


def test_in_django_the_error_is_also_that_of_django(db):
    env = {name: value for name, value in os.environ.items() if not name.startswith(("SUPERVISOR_", "DJANGO_"))}
    subprocess.run([sys.executable, "-c", IN_DJANGO, db.conninfo], cwd=ROOT, env=env, check=True, timeout=120)
    assert db.statuses() == {"queued": 3}


def test_only_a_task_that_was_certainly_not_sent_is_sent_again(db, monkeypatch):
    refused = DatabaseUnavailable("refused")
    failing(monkeypatch, refused, refused)
    shop.add.apply_async((1, 1), retry_policy=AT_ONCE)
    for error in (DatabaseUnavailable("lost", unsure=True), psycopg.errors.ReadOnlySqlTransaction("standby")):
        failing(monkeypatch, error)
        with pytest.raises(OperationalError) as raised:
            shop.add.apply_async((1, 1), retry_policy=AT_ONCE)
        assert isinstance(raised.value, type(error))
    assert db.statuses() == {"queued": 1}

    both = Exchange("both", "topic")
    app = application(task_queues=[Queue("one", both, "#"), Queue("two", both, "#")])
    failing(monkeypatch, None, refused)
    with pytest.raises(OperationalError):
        app.send_task("add", queue="one", retry_policy=AT_ONCE)
    assert db.statuses() == {"queued": 2}


def test_an_error_in_a_transaction_keeps_its_class(db):
    with db.connect(autocommit=False) as conn, commit_with(conn):
        conn.execute("set transaction read only")
        with pytest.raises(psycopg.errors.ReadOnlySqlTransaction) as raised:
            shop.add.delay(1, 1)
    assert not isinstance(raised.value, OperationalError)


@pytest.mark.parametrize(
    "settings",
    [
        {"broker_url": "memory://one;memory://two"},
        {"broker_url": ["memory://three", "memory://four"], "broker_failover_strategy": "shuffle"},
        {"broker_write_url": "memory://five;memory://six"},
        {"broker_url": "supervisor://;memory://seven", "broker_transport": None},
    ],
)
def test_an_outage_never_switches_to_the_old_broker(db, monkeypatch, settings):
    app = application(**settings)
    with app.connection_for_write() as conn, conn.clone() as clone:
        for options in ({}, {"connection": conn}, {"connection": clone}):
            failing(monkeypatch, DatabaseUnavailable("refused"))
            for _ in range(2):
                app.send_task("add", retry_policy=AT_ONCE, **options)
    assert db.statuses() == {"queued": 6}


def in_memory(queue):
    with Connection("memory://") as conn:
        return conn.default_channel.queue_purge(queue)


def test_a_test_with_a_memory_broker_needs_no_database(db, monkeypatch):
    monkeypatch.setattr(database, "connection", None)
    application(broker_url="memory://").send_task("add", queue="in a test")
    monkeypatch.delenv("PYTEST_CURRENT_TEST")
    partly = {"broker_transport_options": {"queues": ["in a test"]}, "result_backend": "cache+memory://"}
    application(broker_url="memory://localhost/", **partly).send_task("add", queue="in a test")
    assert in_memory("in a test") == 2


@pytest.mark.parametrize("options", [{"pool of": "production"}, {"queues": ["mail"]}])
def test_outside_of_tests_a_memory_broker_is_an_error(db, monkeypatch, options):
    monkeypatch.setattr(memory, "_is_in_test_runner", lambda: False)
    app = application(broker_url="memory:///", broker_transport_options=options)
    for _ in range(2):
        with pytest.raises(SettingsInvalid, match='Set broker_url = "supervisor://"'):
            app.send_task("add", queue="placeholder")
    assert (db.statuses(), in_memory("placeholder")) == ({}, 0)


def test_a_memory_broker_in_a_test_gets_a_warning(db):
    with advised("seems to be a test"):
        application(broker_url="memory://", broker_transport_options={"pool of": "test"}).send_task("add", queue="t")
    assert (db.statuses(), in_memory("t")) == ({}, 1)


WITH_OUTBOX = """
import os
from django.conf import settings
from django.core import mail
from django.test.utils import setup_test_environment
from supervisor.celery.memory import _is_in_test_runner
del os.environ["PYTEST_CURRENT_TEST"]
settings.configure()
mail.get_connection("django.core.mail.backends.locmem.EmailBackend")
assert not _is_in_test_runner()
setup_test_environment()
assert _is_in_test_runner()
"""


def test_a_mail_outbox_is_not_taken_for_the_test_runner_of_django():
    subprocess.run([sys.executable, "-c", WITH_OUTBOX], cwd=ROOT, check=True)
