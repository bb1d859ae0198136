"""Without a broker, the Kafka client's errors do not flood the log."""

import pytest

from supervisor.outbox.brokers import kafka
from supervisor.outbox.driver import Address
from supervisor.outbox.event import BrokerDown


async def test_repeated_attempts_to_connect_log_one_error(caplog, monkeypatch):
    monkeypatch.setattr(kafka._LOG_LIMIT, "_throttle", kafka.LogThrottle(3600))
    subscriber = kafka.KafkaSubscriber(Address.parse("kafka://127.0.0.1:1", "URL"), ["orders"], "shop")
    for _ in range(5):
        with pytest.raises(BrokerDown):
            await subscriber.connect()
    assert len([record for record in caplog.records if "Unable connect" in record.getMessage()]) == 1
