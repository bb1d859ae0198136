"""Publishers and subscribers whose URL is in a file. It is read again for each connection, since secrets are rotated.

Always true: while the file is unreadable or its URL is unusable, the last usable URL applies.
"""

from collections.abc import Callable, Sequence
from typing import Generic, TypeVar

from supervisor.errors import BrokerRefused
from supervisor.outbox.driver import Address, Delivery, Publisher, Subscriber
from supervisor.outbox.event import BrokerDown, Event, TopicDown
from supervisor.runtime.log import LogThrottle, get_logger

Client = TypeVar("Client", bound=Publisher | Subscriber)

log = get_logger("relay")


class _FromFile(Generic[Client]):
    """Replaces its client, which *make* creates, when *read* returns another URL than *address*."""

    def __init__(self, address: Address, read: Callable[[], str], make: Callable[[Address], Client]) -> None:
        self._address = address
        self._read = read
        self._make = make
        self._client = self._next = make(address)
        self._repeats = LogThrottle(every_s=60.0)

    def _read_again(self) -> None:
        setting = self._address.setting
        try:
            if (address := Address.parse(self._read(), setting)).text != self._address.text:
                self._address, self._next = address, self._make(address)
        except (OSError, UnicodeDecodeError, BrokerRefused) as error:
            self._repeats.tell(
                log.warning,
                "broker.url_unusable",
                setting=f"{setting}_FILE",
                reason=str(error),
                did="kept the last URL",
            )

    async def close(self) -> None:
        await self._client.close()


class PublisherFromFile(_FromFile[Publisher]):
    """See Publisher."""

    async def connect(self) -> None:
        """See Publisher."""
        self._read_again()
        self._client = self._next
        await self._client.connect()

    async def publish(self, event: Event) -> None:
        """See Publisher."""
        await self._client.publish(event)

    async def check(self) -> None:
        """See Publisher."""
        await self._client.check()


class SubscriberFromFile(_FromFile[Subscriber]):
    """See Subscriber."""

    _topics: Sequence[str] = ()

    def note_topics(self, topics: Sequence[str]) -> None:
        """See Subscriber."""
        self._topics = topics

    async def connect(self) -> None:
        """See Subscriber."""
        self._read_again()
        self._client = self._next
        if hasattr(self._client, "note_topics"):
            self._client.note_topics(self._topics)
        await self._client.connect()

    async def receive(self, limit: int, wait_s: float) -> list[Delivery]:
        """See Subscriber."""
        if self._next is not self._client:
            raise BrokerDown("its URL has changed")
        return await self._client.receive(limit, wait_s)

    async def ack(self, deliveries: Sequence[Delivery]) -> None:
        """See Subscriber."""
        await self._client.ack(deliveries)

    async def check(self) -> None:
        """See Subscriber."""
        try:
            await self._client.check()
        except (BrokerDown, TopicDown):
            self._read_again()  # Kafka's client reconnects by itself, and would keep the old password
            raise
