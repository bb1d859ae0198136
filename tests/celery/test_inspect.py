"""`inspect`, `purge` and the lengths of queues, with the rights of a producer."""

import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from datetime import UTC, datetime

import pytest
from celery import Celery
from cryptography.fernet import Fernet
from kombu import Connection

from supervisor import enqueue, retry_jobs
from supervisor.celery import inspection, internals, queues
from supervisor.core.runtime import encryption
from tests.celery import shop
from tests.celery.helpers import APP, PATIENCE_S, application, job_of
from tests.support.advice import advised
from tests.support.service import ROOT
from tests.support.waiting import wait_until

LATER = datetime(2040, 1, 1, tzinfo=UTC)
FOR_EVER_S = 3600  # a call that waited for this timeout would fail its test


def inspect(**options):
    return shop.app.control.inspect(**{"timeout": FOR_EVER_S, **options})


def length(app, queue):
    with app.connection_for_read() as conn:
        return tuple(conn.default_channel.queue_declare(queue=queue, passive=True))[1:]


def test_each_supervisor_with_tasks_answers_for_itself(db, service, monkeypatch):
    options = {"processes": 1, "drain_timeout_s": 0}
    service(name="native", **options)
    assert inspect(timeout=0.01).stats() is None
    service(name="all", celery=APP, handlers="", queues="named,*", **options)
    napping = shop.nap.apply_async(kwargs={"seconds": 600}, queue="chosen", kwargsrepr="{hidden}")
    wait_until(lambda: napping.state == "NAPPING", PATIENCE_S)
    service(name="mail", celery=APP, handlers="", queues="mail", **options)
    wait_until(lambda: len(inspect().ping()) == 2, PATIENCE_S)

    alone = application(task_queues=shop.app.conf.task_queues)
    with monkeypatch.context() as patched:  # other tests have added applications and queues to this process
        patched.setattr(internals, "applications", lambda: [alone])
        active_queues = alone.control.inspect().active_queues()
    assert {node: [one["name"] for one in found] for node, found in active_queues.items()} == {
        "celery@all": ["celery", "chosen", "feeds", "mail", "named"],
        "celery@mail": ["mail"],
    }
    assert active_queues["celery@all"][2]["exchange"]["type"] == "topic"
    assert inspect(destination=["celery@mail"]).stats()["celery@mail"]["pool"]["max-concurrency"] == 1
    registered = inspect(pattern="*@ma*", matcher="glob").registered()
    assert list(registered) == ["celery@mail"]
    assert {"add", "mail [rate_limit=90/m]"} <= set(registered["celery@mail"])
    assert not [name for name in registered["celery@mail"] if name.startswith("celery.")]
    heard = []
    assert [inspect(limit=1, callback=heard.append).ping()] == heard == [{"celery@all": {"ok": "pong"}}]
    assert inspect(timeout=0.01).conf() is None

    active = inspect().active()
    [task] = active.pop("celery@all")
    assert (task["id"], task["name"], task["args"], task["kwargs"]) == (napping.id, "nap", [], {"seconds": 600})
    assert (task["delivery_info"]["routing_key"], active) == ("chosen", {"celery@mail": []})
    assert inspect().active(safe=True)["celery@all"][0]["kwargs"] == "{hidden}"
    assert inspect().reserved() == {"celery@all": [], "celery@mail": []}

    enqueue(db.connect(), "native", {"secret": 1}, queue="celery", run_at=LATER)
    plain, limited = shop.add.apply_async((1, 2), eta=LATER, priority=7), shop.mail.apply_async(["hi"], eta=LATER)
    with monkeypatch.context() as patched:
        ring = encryption.Keyring(Fernet.generate_key().decode())
        patched.setattr(encryption, "keyring", lambda: ring)
        sealed = shop.echo.apply_async(["secret"], eta=LATER)
    scheduled = [one for found in inspect().scheduled().values() for one in found]
    assert {one["eta"] for one in scheduled} == {LATER.isoformat()}
    assert sorted((one["request"]["id"], one["request"]["args"]) for one in scheduled) == sorted(
        [(plain.id, [1, 2]), (limited.id, ["hi"]), (sealed.id, [])]
    )
    states = {key: one[0] for key, one in inspect().query_task(napping.id, plain.id, "other")["celery@all"].items()}
    assert states == {napping.id: "active", plain.id: "scheduled"}
    monkeypatch.setattr(inspection, "MAX_LISTED_TASKS", 2)
    with advised("only 2 tasks"):
        assert sum(map(len, inspect().scheduled().values())) == 2
    plain.revoke()
    assert inspect().revoked()["celery@mail"] == [plain.id]
    assert length(shop.app, "mail") == (0, 2)

    probe = ["-A", APP, "inspect", "ping", "-d", f"celery@{db.value('select min(host) from supervisor.parent')}"]
    subprocess.run([sys.executable, "-m", "celery", *probe], cwd=ROOT, check=True, timeout=PATIENCE_S)


def test_a_purge_cancels_only_queued_tasks(db, service, monkeypatch):
    monkeypatch.setattr(queues, "BATCH", 2)
    service(celery=APP, handlers="", processes=1, drain_timeout_s=0)
    napping = shop.nap.delay()
    wait_until(lambda: napping.state == "NAPPING", PATIENCE_S)
    db.execute("select supervisor.pause_queue('celery')")
    conn = db.connect()
    for _ in range(2):  # the second one has its label as a tag, which its failure handler inherits
        shop.add.apply_async((1, 1), task_id="twice")
    shop.app.control.revoke("twice")
    enqueue(conn, "native", queue="celery", unique_key="celery:native")
    enqueue(conn, "add", {"args": [1, 1]}, queue="celery")
    purged = [shop.add.apply_async((1, 1), priority=priority) for priority in (0, 0, 5)]
    shop.mail.apply_async(["limited"], queue="celery")
    shop.app.send_task("undeclared")
    shop.add.apply_async((1, 1), eta=LATER)
    shop.add.apply_async((1, 1), eta=LATER, queue="elsewhere")
    assert length(shop.app, "celery")[0] == 6

    with shop.app.connection_for_write() as broker:
        assert broker.default_channel.queue_purge("celery") == 7
    left = db.rows("select kind from supervisor.job order by id")
    assert [kind for [kind] in left] == ["nap", "celery.ended.celery", "celery.ended.celery", "native", "add"]
    assert (purged[0].state, length(shop.app, "celery")[0]) == ("PENDING", 0)

    retry_jobs(conn, [job_of(db, purged[0], "cancelled")[0]])
    purged[0].revoke()
    assert db.value("select count(*) from supervisor.job where kind = 'celery.ended.celery'") == 3


def test_a_purge_waits_for_a_task_that_is_locked(db, service):
    service(celery=APP, handlers="", processes=1, queues="mail")
    shop.add.apply_async((1, 1))
    holder = db.connect(autocommit=False)
    holder.execute("select from supervisor.job for no key update")  # as a supervisor does to check a rate limit

    with ThreadPoolExecutor() as pool, closing(holder):
        purged = pool.submit(queues.purge, "celery")
        waiting = (
            "select count(*) from pg_stat_activity where datname = current_database() and wait_event_type = 'Lock'"
        )
        wait_until(lambda: purged.done() or db.value(waiting), PATIENCE_S)

    assert (purged.result(), db.value("select count(*) from supervisor.job")) == (1, 0)


def test_a_purge_finds_a_task_that_becomes_due_meanwhile(db, service, monkeypatch):
    service(celery=APP, handlers="", processes=1, queues="mail")
    enqueue(db.connect(), "native", queue="celery")
    shop.add.apply_async((1, 1), eta=LATER)
    read = queues._batch

    def read_then_move_the_task_to_the_front(*args):
        batch = read(*args)
        db.execute("update supervisor.job set run_at = '2000-01-01' where kind = 'add'")
        return batch

    monkeypatch.setattr(queues, "BATCH", 1)
    monkeypatch.setattr(queues, "_batch", read_then_move_the_task_to_the_front)

    assert (queues.purge("celery"), db.rows("select kind from supervisor.job")) == (1, [("native",)])


def test_old_workers_answer_too_and_their_queues_are_purged_at_the_old_broker(db, service):
    service(name="new", celery=APP, handlers="", processes=1, queues="mail")
    options = {"queues": ["mail"], "polling_interval": 0.01}
    app = application(broker_url="memory://old", broker_transport_options=options, control_exchange="partly")
    stop, old_app = threading.Event(), Celery(broker="memory://old", set_as_current=False)
    old_app.conf.control_exchange = "partly"

    def serve(conn):
        while not stop.is_set():
            with pytest.raises(TimeoutError):
                while True:
                    conn.drain_events(timeout=0.05)

    with Connection("memory://old", transport_options={"polling_interval": 0.01}) as conn:
        handlers = {"active_queues": lambda _: [{"name": "reports"}]}
        old_app.control.mailbox(conn).Node("celery@old", channel=conn.default_channel, handlers=handlers).listen()
        (worker := threading.Thread(target=serve, args=[conn])).start()
        try:
            wait_until(inspect(timeout=0.01).ping, PATIENCE_S)
            found = app.control.inspect(timeout=PATIENCE_S, limit=2).active_queues()
        finally:
            stop.set()
            worker.join()
    assert {node: one[0]["name"] for node, one in found.items()} == {"celery@new": "mail", "celery@old": "reports"}

    app.send_task("add", queue="celery")
    assert (length(app, "celery")[0], app.control.purge(), app.control.purge()) == (1, 1, 0)

    down = application(broker_url="redis://127.0.0.1:1", broker_transport_options=options)
    with advised("old broker were not asked"):
        assert down.control.ping(timeout=FOR_EVER_S) == [{"celery@new": {"ok": "pong"}}]


def test_an_excluded_queue_is_not_active_and_gets_no_failure_handler(db, service):
    def queue_of_failure_handler(queue):
        return db.value(
            """select supervisor.celery_follow_up('{"kind": "celery.ended.celery"}', %s) ->> 'queue'""", [queue]
        )

    service(name="short", celery=APP, handlers="", processes=1, exclude_queues="feeds")
    wait_until(inspect(timeout=0.01).ping, PATIENCE_S)
    names = {one["name"] for one in inspect().active_queues()["celery@short"]}
    assert ("mail" in names, "feeds" in names) == (True, False)
    assert [queue_of_failure_handler(queue) for queue in ("mail", "feeds")] == ["mail", None]
