"""The drivers that come with this package: NATS, RabbitMQ and Kafka.

Another broker is a module here whose `DRIVER` is a `Driver` (outbox/driver.py), a line below, and an extra in
pyproject.toml.
"""

from typing import Final

BUILT_IN: Final[dict[str, tuple[str, str, tuple[str, ...]]]] = {
    # scheme: (module, extra of this package, modules that the extra installs)
    "nats": ("supervisor.outbox.brokers.nats", "nats", ("nats",)),
    "tls": ("supervisor.outbox.brokers.nats", "nats", ("nats",)),
    "amqp": ("supervisor.outbox.brokers.rabbitmq", "rabbitmq", ("aio_pika",)),
    "amqps": ("supervisor.outbox.brokers.rabbitmq", "rabbitmq", ("aio_pika",)),
    "kafka": ("supervisor.outbox.brokers.kafka", "kafka", ("aiokafka", "confluent_kafka")),
}
