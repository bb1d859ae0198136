import asyncio
from types import SimpleNamespace

import psycopg
import pytest
from supervisor.testing import assert_enqueued, drain, run

import after


@pytest.fixture
def conn(supervisor_db, monkeypatch):
    monkeypatch.setenv("SUPERVISOR_DATABASE_URL", supervisor_db)
    with psycopg.connect(supervisor_db, autocommit=True) as conn:
        conn.execute("create table users (id int generated always as identity, email text)")
        yield conn


def test_before():
    from arq.worker import Worker

    import arq_before
    import dramatiq_before
    import rq_before

    worker = Worker(**{name: value for name, value in vars(arq_before.WorkerSettings).items() if name[0] != "_"})
    assert "shop.welcome" in worker.functions
    assert asyncio.run(arq_before.welcome({}, 1)) == rq_before.welcome(1) == dramatiq_before.welcome(1)


def test_after(conn):
    after.sign_up(conn, "ann@example.org")
    assert_enqueued(conn, "shop.welcome", {"user_id": 1}, count=1)
    [ran] = drain(conn)
    assert ran.status == "done", ran.error
    assert run(after.report).status == "done"


def test_what_waits_in_redis_becomes_one_job(conn, monkeypatch):
    import arq_hand_over
    import dramatiq_hand_over
    import rq_hand_over

    message = SimpleNamespace(id="rq", message_id="dramatiq")  # stands in for the current job or message
    monkeypatch.setattr(rq_hand_over, "get_current_job", lambda: message)
    monkeypatch.setattr(dramatiq_hand_over.CurrentMessage, "get_current_message", lambda: message)
    for _ in range(2):
        asyncio.run(arq_hand_over.welcome({"job_id": "arq"}, 1))
        rq_hand_over.welcome(2)
        dramatiq_hand_over.welcome(user_id=3)
    for user_id in (1, 2, 3):
        assert_enqueued(conn, "shop.welcome", {"user_id": user_id}, count=1)
