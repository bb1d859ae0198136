"""The allow-list for the options and arguments of `kombu.Queue`."""

from typing import Final

from supervisor.celery.allow_list.entry import (
    NOTE,
    PROBLEM,
    build_allow_list,
    checked_separately,
    different,
    supported,
    unsupported,
)

EXCHANGE_TYPES: Final = ("direct", "topic", "fanout")
_TTL: Final = different(
    "A task that has been due for this long, and for at least a second, is cancelled. This has no effect if the queue "
    "has a dead-letter exchange, or if `broker_url` names another broker than RabbitMQ."
)
_LENGTH: Final = "A queue has no maximum length, so no task is dropped or rejected."

QUEUE_OPTIONS: Final = build_allow_list(
    ("name alias routing_key bindings channel on_declared max_priority", supported()),
    ("queue_arguments", supported("See the next table.")),
    ("exchange", different(
        "The types `direct`, `topic` and `fanout` work. A task cannot be sent through an exchange of another type, or "
        "to a `Broadcast` queue. The other options of an exchange have no effect.",
        PROBLEM, when=checked_separately,
    )),
    ("no_declare", different("Tasks reach such a queue only by its name, not through an exchange.")),
    ("durable exclusive auto_delete expires", unsupported(
        "Every queue is durable and shared, and keeps its jobs while no worker runs.", NOTE
    )),
    ("message_ttl", _TTL),
    ("max_length max_length_bytes", unsupported(_LENGTH)),
    ("no_ack binding_arguments consumer_arguments", unsupported("These options of RabbitMQ have no effect.", NOTE)),
)  # fmt: skip

QUEUE_ARGUMENTS: Final = build_allow_list(
    ("x-max-priority", supported()),
    ("x-queue-type", unsupported("Every queue is as durable as the database.", None)),
    ("x-message-ttl", _TTL),
    ("x-max-length x-max-length-bytes x-overflow", unsupported(_LENGTH)),
    ("x-dead-letter-exchange x-dead-letter-routing-key", unsupported(
        "A task that fails stays in the database as a dead job. `supervisor jobs retry` runs it again."
    )),
    ("x-single-active-consumer", unsupported(
        "All supervisors work on the queue. To run one task at a time, use "
            "`supervisor queues set NAME --max-running 1`."
    )),
    ("x-expires", unsupported("A queue keeps its jobs while no worker runs.")),
)  # fmt: skip
OTHER_QUEUE_ARGUMENT: Final = unsupported("Arguments for RabbitMQ have no effect.")
