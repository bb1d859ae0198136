"""The consumer acknowledges an event only after its job is committed. The database is real, and the broker is not."""

import asyncio
import json
from contextlib import asynccontextmanager

import pytest

from supervisor.outbox.consumer import Consumer
from supervisor.outbox.driver import Delivery
from supervisor.outbox.event import BrokerDown
from supervisor.settings import Settings
from tests.support.proxy import Proxy
from tests.support.waiting import wait_until_async as until

STORED = """
select payload ->> 'id' from supervisor.job union all select event_id from supervisor.inbox_parked order by 1
"""
BLOCKED = (
    "select pid, query_start from pg_stat_activity where datname = current_database() and wait_event_type = 'Lock'"
)


class Broker:
    """Delivers events until they are acknowledged, and notes each one that was acknowledged before it was stored."""

    def __init__(self, db):
        self.db = db
        self.unacknowledged, self.to_deliver, self.too_early = [], [], []
        self.acks_to_lose = 0

    def add(self, event_id, body=None, key=None):
        body = body or json.dumps({"id": event_id}).encode()
        self.unacknowledged.append(Delivery("t", body, {"id": event_id}, {}, None, key, event_id))

    async def connect(self):
        self.to_deliver = list(self.unacknowledged)

    async def receive(self, limit, wait_s):
        await asyncio.sleep(0.01)
        found, self.to_deliver = self.to_deliver[:limit], self.to_deliver[limit:]
        return found

    async def ack(self, deliveries):
        self.too_early += [one.event_id for one in deliveries if one.event_id not in stored(self.db)]
        if self.acks_to_lose:
            self.acks_to_lose -= 1
            raise BrokerDown("the connection broke")
        self.unacknowledged = [one for one in self.unacknowledged if one not in deliveries]

    async def check(self):
        pass

    async def close(self):
        pass


@pytest.fixture
def broker(db):
    made = Broker(db)
    yield made
    assert made.too_early == []


def stored(db):
    return [row[0] for row in db.rows(STORED)]


@asynccontextmanager
async def consuming(conninfo, broker, **settings):
    """Run a consumer during the block. Yields the event that stops it."""
    stop = asyncio.Event()
    consumer = Consumer(
        Settings(consume="t=k", consumer="c", consume_url="nats://127.0.0.1", **settings), conninfo, broker
    )
    running = asyncio.create_task(consumer.run(stop))
    try:
        yield stop
    finally:
        stop.set()
        await running


async def test_each_event_is_a_job_or_is_parked_when_it_is_acknowledged(db, broker):
    """The database rejects the batch because of one event, so the events are stored one by one."""
    db.execute("alter table supervisor.job add check (payload ->> 'id' <> 'c')")
    for event_id, body in [("a", None), ("b", b"not JSON"), ("c", None), ("d", None), ("e", None), ("f", b"[]")]:
        broker.add(event_id, body)
    async with consuming(db.conninfo, broker, outbox_batch=4):
        await until(lambda: not broker.unacknowledged)
    assert stored(db) == list("abcdef")
    assert db.rows("select event_id from supervisor.inbox_parked order by 1") == [("b",), ("c",), ("f",)]


@pytest.mark.parametrize("end", ["pg_terminate_backend", "pg_cancel_backend"])
async def test_an_event_that_the_database_fails_to_store_is_stored_later_and_is_not_parked(db, broker, end):
    broker.add("a")
    with db.connect(autocommit=False) as blocker:
        blocker.execute("lock table supervisor.job in exclusive mode")
        async with consuming(db.conninfo, broker):
            attempts = set()
            for _ in range(2):  # a consumer that gave up on the batch would try the single event next
                [(pid, began)] = await until(lambda: set(db.rows(BLOCKED)) - attempts)
                attempts.add((pid, began))
                db.execute(f"select {end}(%s)", [pid])
            blocker.rollback()
            await until(lambda: not broker.unacknowledged)
    assert db.rows("select payload ->> 'id' from supervisor.job") == [("a",)]


async def test_a_consumer_that_stops_while_the_database_is_down_acknowledges_nothing(db, broker):
    broker.add("a")
    with db.connect(autocommit=False) as blocker:
        blocker.execute("lock table supervisor.job in exclusive mode")
        async with consuming(db.conninfo, broker) as stop:
            [(pid, _)] = await until(lambda: db.rows(BLOCKED))
            stop.set()
            db.execute("select pg_terminate_backend(%s)", [pid])
    assert (len(broker.unacknowledged), stored(db)) == (1, [])
    async with consuming(db.conninfo, broker):
        await until(lambda: not broker.unacknowledged)
    assert stored(db) == ["a"], "the inbox was rolled back together with the job"


@pytest.mark.parametrize("lost", ["acknowledgement", "reply"])
async def test_an_event_is_stored_once_if_its_acknowledgement_or_the_reply_of_the_database_is_lost(db, broker, lost):
    broker.add("a")
    broker.add("b", b"not JSON")
    with Proxy(db.conninfo) as proxy:
        if lost == "reply":
            proxy.lose(lambda sql: "commit" if sql.lower() == "commit" and not proxy.lost["commit"] else None)
        else:
            broker.acks_to_lose = 1
        async with consuming(proxy.conninfo, broker):
            await until(lambda: not broker.unacknowledged)
    assert stored(db) == ["a", "b"]
    assert (proxy.lost["commit"], broker.acks_to_lose) == (lost == "reply", 0)


async def test_in_order_the_jobs_of_a_key_are_enqueued_as_their_events_arrived(db, broker):
    for event_id in "cadb":
        broker.add(event_id, key="order-7")
    async with consuming(db.conninfo, broker, consume_in_order=True):
        await until(lambda: not broker.unacknowledged)
    found = db.rows("select payload ->> 'id', ordering_key from supervisor.jobs order by id")
    assert found == [(event_id, "order-7") for event_id in "cadb"]
