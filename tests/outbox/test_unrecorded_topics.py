"""A consumer keeps running if its role may not record its topics."""

import asyncio
from unittest.mock import AsyncMock

from structlog.testing import capture_logs

from supervisor.outbox import parked_events
from supervisor.outbox.consumer import Consumer
from supervisor.outbox.driver import Delivery, Subscriber
from supervisor.settings import Settings


async def test_a_consumer_that_may_not_record_its_topics_warns_and_consumes(db, monkeypatch):
    db.execute("revoke execute on function supervisor.note_subscriptions from public, current_user")
    monkeypatch.setattr(parked_events, "_EVERY_S", 0)
    stop, broker = asyncio.Event(), AsyncMock(Subscriber)
    broker.receive.return_value = [Delivery("orders", b"{}", {}, {}, None, None, "1")]
    broker.ack.side_effect = lambda _: stop.set()
    settings = Settings.load(consume_url="nats://127.0.0.1", consume="orders=invoice", consumer="c")

    with capture_logs() as logs:
        await Consumer(settings, db.conninfo, broker).run(stop)

    assert "consumer.topics_not_recorded" in [line["event"] for line in logs]
    assert db.statuses() == {"queued": 1}
