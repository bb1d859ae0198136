"""Publishers and subscribers whose URL is in a file. It is read again for each connection, since secrets are rotated.

Always true: while the file is unreadable or its URL is unusable, the last usable URL applies.
"""

from collections.abc import Callable, Sequence

from supervisor.core.runtime.log import LogThrottle, get_logger
from supervisor.errors import BrokerRefused
from supervisor.outbox.driver import Address, Delivery, Publisher, Subscriber
from supervisor.outbox.event import BrokerDown, Event, TopicDown

log = get_logger("relay")


class _FromFile[Client: Publisher | Subscriber]:
    """Replaces its client, which *make* creates, when *read* returns another URL than *address*."""

    def __init__(self, address: Address, read: Callable[[], str], make: Callable[[Address], Client]) -> None:
        self._address = address
        self._read_url = read
        self._make_client = make
        self._client = self._next_client = make(address)
        self._log_throttle = LogThrottle(every_s=60.0)

    def _reload_url(self) -> None:
        setting = self._address.setting
        try:
            if (address := Address.parse(self._read_url(), setting)).text != self._address.text:
                self._address, self._next_client = address, self._make_client(address)
        except (OSError, BrokerRefused) as error:
            self._log_throttle.emit(
                log.warning,
                "broker.url_unusable",
                setting=f"{setting}_FILE",
                reason=str(error),
                did="kept the last URL",
            )

    async def close(self) -> None:
        await self._client.close()


class PublisherFromFile(_FromFile[Publisher]):
    async def connect(self) -> None:
        self._reload_url()
        self._client = self._next_client
        await self._client.connect()

    async def publish(self, event: Event) -> None:
        await self._client.publish(event)

    async def check(self) -> None:
        await self._client.check()


class SubscriberFromFile(_FromFile[Subscriber]):
    _topics: Sequence[str] = ()

    def note_topics(self, topics: Sequence[str]) -> None:
        self._topics = topics

    async def connect(self) -> None:
        self._reload_url()
        self._client = self._next_client
        if hasattr(self._client, "note_topics"):
            self._client.note_topics(self._topics)
        await self._client.connect()

    async def receive(self, limit: int, wait_s: float) -> list[Delivery]:
        if self._next_client is not self._client:
            raise BrokerDown("its URL has changed")
        return await self._client.receive(limit, wait_s)

    async def ack(self, deliveries: Sequence[Delivery]) -> None:
        await self._client.ack(deliveries)

    async def check(self) -> None:
        try:
            await self._client.check()
        except BrokerDown, TopicDown:
            self._reload_url()  # Kafka's client reconnects by itself, and would keep the old password
            raise
