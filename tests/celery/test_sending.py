"""What becomes of a task that is sent, before any worker sees it."""

import random
from datetime import UTC, datetime
from decimal import Decimal

import pytest
import sqlalchemy
from celery import chord
from kombu import Connection, Queue
from kombu.exceptions import OperationalError
from sqlalchemy.orm import Session, scoped_session, sessionmaker

from supervisor.celery import commit_with
from supervisor.celery.message import TaskMessage
from supervisor.errors import InvalidJob
from tests.celery import shop
from tests.celery.helpers import application


@pytest.fixture
def engine(db):
    return sqlalchemy.create_engine("postgresql+psycopg://", creator=lambda: db.connect(autocommit=False))


def test_a_task_is_a_job_with_its_name_arguments_route_and_times(db):
    eta = datetime(2030, 1, 1, tzinfo=UTC)
    shop.add.apply_async([1], {"y": 2}, eta=eta, priority=3)
    shop.mail.delay("hello")
    shop.echo.apply_async(exchange="news", routing_key="feed.sport.today")
    assert db.rows(
        "select kind, queue, priority, payload - 'celery', run_at = %s from supervisor.job order by id", [eta]
    ) == [
        ("add", "celery", 3, {"args": [1], "kwargs": {"y": 2}}, True),
        ("mail", "mail", 0, {"args": ["hello"], "kwargs": {}}, False),
        ("echo", "feeds", 0, {"args": [], "kwargs": {}}, False),
    ]
    assert db.rows("select rate_limit, rate_period::text from supervisor.gated") == [(3, "00:00:02")]


def test_priorities_keep_the_order_of_the_old_broker(db):
    for settings in (
        {"broker_url": "redis://127.0.0.1:1"},
        {"broker_url": "amqp://127.0.0.1:1"},
        {"task_queue_max_priority": 9},
    ):
        application(**settings).send_task("add", priority=5, queue="ranked")
    assert db.rows("select priority from supervisor.job order by id") == [(5,), (-5,), (-5,)]


def test_a_maximum_priority_counts_however_the_queue_is_declared_or_addressed(db):
    ranked = [Queue("keyword", max_priority=5), Queue("argument", queue_arguments={"x-max-priority": 5})]
    app = application(broker_url="supervisor://ranked", task_queues=ranked)
    for queue in ("keyword", "argument"):
        app.send_task("add", priority=3, queue=queue, declare=[])
        app.send_task("add", priority=9, queue=queue)
    assert db.rows("select priority from supervisor.job order by id") == [(-3,), (-5,)] * 2


def test_priorities_and_queues_hold_behind_a_rate_limit(db):
    def send(*tasks):
        for queue, priority in tasks:
            shop.mail.apply_async([""], queue=queue, priority=priority)

    def admit(count):
        for _ in range(count):
            db.execute("delete from supervisor.rate; select supervisor.pass_rate(array['celery:mail'])")
            [(job, *lane)] = db.rows(
                "select id, queue, job.priority from supervisor.job join supervisor.gated on job_id = id"
                " where gate is null"
            )
            db.execute("select supervisor.cancel_job(array[%s::bigint])", [job])
            yield tuple(lane)

    bulk, other, urgent = ("bulk", 5), ("other", 5), ("bulk", 0)
    send(*[bulk] * 6)
    assert list(admit(1)) == [bulk]
    send(("bulk", 9), other, urgent, urgent)
    assert list(admit(9)) == [urgent, urgent, bulk, bulk, other, bulk, bulk, bulk, ("bulk", 9)]


def test_any_arguments_come_back_exactly(db):
    chance = random.Random(51)
    leaves = [None, True, 1, 2**70, 1.0, -0.0, 1e22, 0.1, float("nan"), "é", "\0", "\ud800", b"\xff", Decimal("1.10")]

    def value(depth):
        keys = chance.sample(["b", "a", "aa", "é", "job"], chance.randrange(3))
        return chance.choice(leaves) if not depth else {key: [value(chance.randrange(depth))] for key in keys}

    sent = [([value(chance.randrange(3))], value(2)) for _ in range(200)]
    for args, kwargs in sent:
        shop.echo.apply_async(args, kwargs, compression=chance.choice([None, "gzip"]))
    stored = db.rows("select payload from supervisor.job order by id")
    assert [ascii(TaskMessage.of_job(1, "echo", **one).decoded(["json"])[:2]) for [one] in stored] == [
        *map(ascii, sent)
    ]


def test_tasks_commit_with_the_session_that_is_named(db, engine):
    with Session(engine) as session, commit_with(session):
        with session.begin_nested():
            result = chord([shop.add.s(1, 1), shop.add.s(2, 2)])(shop.total.s())
        with pytest.raises(RuntimeError, match="until the transaction that sent it commits"):
            result.get(timeout=5)
        session.rollback()
        shop.add.delay(3, 3)
        assert db.statuses() == {}
        session.commit()
    assert db.statuses() == {"queued": 1}


@pytest.mark.parametrize("make", [Session, lambda one: scoped_session(sessionmaker(one)), lambda one: one.connect()])
def test_after_a_commit_a_task_waits_only_for_new_changes(db, engine, make):
    conn, write = make(engine), sqlalchemy.text("insert into effects values (0, '', 0, 0, default, '')")
    with commit_with(conn):
        conn.execute(write)
        conn.commit()
        shop.echo.delay("after the commit")
        conn.execute(sqlalchemy.text("select 1"))  # as when an expired object is read
        shop.echo.delay("after a read")
        conn.execute(write)
        shop.add.delay(1, 1)
        with pytest.raises(sqlalchemy.exc.DataError):
            conn.execute(sqlalchemy.text("select 1 / 0"))
        shop.echo.delay("after a failure")
    conn.close()
    assert db.rows("select kind from supervisor.job") == [("echo",)] * 3


def test_a_listener_of_after_commit_sends_at_once(db, engine):
    with Session(engine) as session:
        sqlalchemy.event.listen(session, "after_commit", lambda _: shop.echo.delay())
        with commit_with(session):
            shop.add.delay(1, 1)
            session.commit()
    assert db.statuses() == {"queued": 2}


@pytest.mark.filterwarnings("error::RuntimeWarning")
def test_a_wait_between_the_block_and_the_commit_is_named(engine):
    with Session(engine) as session:
        with commit_with(session):
            result, other = (shop.add.s(1, 1) | shop.add.s(1))(), shop.echo.delay()
        assert result.state == "PENDING"
        with pytest.raises(RuntimeError, match="until the transaction"):
            result.get(timeout=5)
        with pytest.warns(RuntimeWarning, match="until the transaction"):
            assert not any(result.ready() for _ in range(10))
        session.commit()
        assert not any(other.ready() for _ in range(10))
        with pytest.raises(result.TimeoutError):
            result.get(timeout=0.01)


def test_tasks_that_share_an_id_are_all_added_and_all_revoked(db):
    for _ in range(3):
        result = shop.add.apply_async((1, 1), task_id="a, b")
    assert shop.app.control.revoke(result.id, reply=True, limit=1) == [{"supervisor": {"ok": "revoked"}}]
    assert (db.statuses(), result.state) == ({"cancelled": 3}, "REVOKED")


def test_queues_that_have_not_moved_go_to_the_old_broker(db):
    app = application(broker_url="memory://", broker_transport_options={"queues": ["mail"]})
    app.send_task("mail", ["new"], queue="mail")
    stays = app.send_task("add", [1, 2], queue="reports", expires=600, compression="gzip")
    with Connection("memory://") as old:
        message = old.default_channel.basic_get("reports", no_ack=True)
        assert (message.headers["id"], message.payload[0]) == (stays.id, [1, 2])
    assert db.rows("select kind from supervisor.job") == [("mail",)]


def test_unsupported_sends_are_refused(db):
    with pytest.raises(InvalidJob, match="pickle"):
        shop.add.apply_async((1, 1), serializer="pickle")
    with pytest.raises(InvalidJob, match="to no queue"):
        shop.add.apply_async((1, 1), exchange="news", routing_key="nowhere")
    with pytest.raises(InvalidJob, match="task_protocol"):
        application(task_protocol=1).send_task("add")
    for call in (shop.app.control.pool_grow, shop.app.control.shutdown):
        with pytest.raises(NotImplementedError, match="supervisor"):
            call()
    assert shop.app.control.ping(timeout=0.01) == []
    assert db.statuses() == {}


def test_a_caller_connects_again_and_an_eager_one_never_does(db, monkeypatch):
    application(broker_transport=None, broker_url="supervisor://").send_task("add")
    db.terminate_sessions("pg-supervisor celery")
    db.wait_for(
        "select count(*) from pg_stat_activity where application_name ~ 'celery' and datname = %s", 0, 30, [db.name]
    )
    shop.add.delay(1, 1)
    assert db.statuses() == {"queued": 2}
    monkeypatch.setenv("SUPERVISOR_DATABASE_URL", db.server.conninfo("no_such_database"))
    assert application(task_always_eager=True).tasks["add"].delay(1, 2).get() == 3
    with pytest.raises(OperationalError, match="no_such_database"):
        shop.add.delay(1, 1)
