"""The channel, the backend and the worker answer what applications ask of them, or name the replacement."""

import threading
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta

import pytest
from kombu import Queue
from kombu.exceptions import OperationalError

from bench.tools.redis_server import redis_server
from supervisor.celery.worker_stand_in import WorkerStandIn
from supervisor.core.runtime import this_worker
from tests.celery import shop
from tests.celery.helpers import PATIENCE_S, application
from tests.support import tools


@pytest.fixture
def channel():
    with shop.app.connection() as conn:
        yield conn.channel()


def test_the_idioms_for_redis_count_each_waiting_task_once(channel):
    for priority in (0, 3, 9):
        shop.add.apply_async((1, 1), priority=priority)
    with channel.conn_or_acquire() as client:
        assert [client.llen(name) for name in ("celery", b"celery", "celery\x06\x163", "mail")] == [3, 3, 0, 0]
    assert (channel._size("celery"), channel.client.ping()) == (3, True)


def test_a_queue_is_empty_before_the_first_migration_but_not_during_an_outage(db, channel, monkeypatch):
    db.execute("alter schema supervisor rename to elsewhere")
    assert (channel.client.llen("celery"), channel.client.ping()) == (0, True)
    db.execute("alter schema elsewhere rename to supervisor")
    monkeypatch.setenv("SUPERVISOR_DATABASE_URL", db.server.conninfo("no_such_database"))
    for call in (channel.client.ping, lambda: channel.client.llen("celery")):
        with pytest.raises(OperationalError):
            call()


def test_a_queue_that_has_not_moved_is_counted_in_redis():
    tools.require("redis-server", "redis-server")
    with redis_server() as port:
        app = application(broker_url=f"redis://127.0.0.1:{port}", broker_transport_options={"queues": ["new"]})
        with app.connection() as conn:
            for queue in ("new", "old", "old"):
                app.send_task("add", queue=queue, connection=conn)
            for count in (conn.default_channel.client.llen, conn.default_channel._size):
                assert [count(queue) for queue in ("new", "old", "empty")] == [1, 2, 0]


def test_the_backend_takes_keys_and_values_as_redis_does():
    backend = shop.app.backend
    backend.set(key="text", value="one")
    backend.set(b"number", 2)
    assert backend.mget(iter([b"text", "number", "other"])) == ["one", "2", None]
    backend.delete(key="text")
    assert (backend.get("text"), backend.incr("number")) == (None, 3)


def test_a_counter_loses_no_increment_and_keeps_its_expiry(db):
    backend = shop.app.backend
    with ThreadPoolExecutor(4) as threads:
        assert sorted(threads.map(backend.incr, ["calls"] * 40)) == list(range(1, 41))
    assert (backend.expire("calls", timedelta(hours=1)), backend.incr("calls")) == (True, 41)
    assert db.value("select expires_at < now() + interval '1 hour' from supervisor.celery_state where key = 'calls'")
    assert (backend.expire("calls", 0), backend.expire("calls", 60), backend.incr("calls")) == (True, False, 1)


def test_the_timer_of_the_worker_calls_a_function():
    timer, called = WorkerStandIn(shop.app).consumer.timer, threading.Event()
    timer.call_after(0, called.set)
    assert called.wait(PATIENCE_S)
    timer.stop()


def test_an_error_names_the_replacement(channel):
    worker = WorkerStandIn(shop.app)
    for owner, name, replacement in (
        (channel, "priority_steps", "queue_declare"),
        (channel.client, "lrange", "list_jobs"),
        (channel.client, "lock", "Redis.from_url"),
        (shop.app.backend, "client", "Redis.from_url"),
        (worker, "add_task_queue", "--queues"),
        (worker.task_consumer, "cancel", "queues pause"),
        (worker.pool, "grow", "--processes"),
        (worker, "state", "inspect"),
    ):
        with pytest.raises(AttributeError, match=f"{name}.*{replacement}"):
            getattr(owner, name)
    with pytest.raises(NotImplementedError, match="list_jobs"):
        channel.basic_get("celery")


def test_the_worker_knows_its_excluded_queues(monkeypatch):
    monkeypatch.setattr(this_worker, "run_options", this_worker.RunOptions(excluded_queues=["feeds"]))
    worker = WorkerStandIn(application(task_queues=[Queue("feeds"), Queue("mail")]))
    worker.select_queues()
    assert [worker.task_consumer.consuming_from(name) for name in ("feeds", "mail", "new")] == [False, True, True]
    assert "feeds" not in [queue.name for queue in worker.task_consumer.queues]
    assert "feeds" in worker.app.amqp.queues  # tasks can still be routed there
