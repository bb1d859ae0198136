"""Gives ids to RabbitMQ messages that have none. RabbitMQ messages have no position either that could serve as an id.

    first delivery --> a new id
    redelivery     --> the id of an equal message that was delivered here and not acknowledged; else a new id

So two messages with the same content are two events. If a message is delivered again to the same process, that process
recognises it. If it is delivered again after the process has ended, it is handled twice. This cannot be avoided: it
looks the same as another message with the same content that was never handled, and such a message must not be lost.

Always true: no two unacknowledged messages have the same id.
"""

from collections.abc import Sequence
from hashlib import blake2b
from typing import Final
from uuid import uuid4

from supervisor.outbox.driver import Delivery

_MAX_REMEMBERED: Final = 10_000
"""How many unacknowledged messages are remembered, the newest ones. Older ones were redelivered to other processes."""


class MessageIds:
    """The ids that one consumer has given to messages and not acknowledged yet."""

    def __init__(self) -> None:
        self._hash_by_id: dict[str, bytes] = {}
        """For each id, a hash of the message's content."""

    def assign_missing_ids(self, deliveries: Sequence[tuple[Delivery, bool]]) -> None:
        """Give an id to each message of a batch that has none. The flag is true if the broker has redelivered it."""
        ids_by_hash: dict[bytes, list[str]] = {}
        for event_id, content_hash in self._hash_by_id.items():
            ids_by_hash.setdefault(content_hash, []).append(event_id)
        for delivery, redelivered in deliveries:
            if not delivery.event_id:
                content_hash = _content_hash(delivery)
                earlier_ids = ids_by_hash.get(content_hash) if redelivered else None
                delivery.event_id = earlier_ids.pop(0) if earlier_ids else str(uuid4())
                self._hash_by_id[delivery.event_id] = content_hash
        for event_id in list(self._hash_by_id)[: max(0, len(self._hash_by_id) - _MAX_REMEMBERED)]:
            del self._hash_by_id[event_id]

    def acknowledged(self, deliveries: Sequence[Delivery]) -> None:
        """Forget the ids of acknowledged messages, which are not delivered again."""
        for delivery in deliveries:
            self._hash_by_id.pop(delivery.event_id, None)


def _content_hash(delivery: Delivery) -> bytes:
    """A hash of everything that is the same in each delivery of a message.

    It leaves out the `x-` headers, in which the server counts deliveries.
    """
    headers = sorted((name, value) for name, value in delivery.headers.items() if not name.lower().startswith("x-"))
    text = repr((delivery.topic, sorted(delivery.attributes.items()), headers))
    return blake2b(text.encode(errors="replace") + delivery.body, digest_size=16).digest()
