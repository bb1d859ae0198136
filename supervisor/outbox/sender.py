"""Sends events to the broker, and keeps the connection to it.

    buffer --take--> in flight --+-- confirmed ---------------> on_confirmed; the next event of its key is ready
                        up to     +-- refused -----------------> on_refused
                      a window    +-- the topic is full -------> waits in the buffer; no attempt is counted
                                  '-- broker gone or silent ---> back to the buffer; no attempt is counted

    connection   away --connect--> connected; the window is small at first, and grows as events are confirmed
                   ^                 |
                   '-----------------'  lost; first, all events in flight end

A failure has one of three causes:

* The event: the broker refuses it, or does not answer it while it confirms events that were sent later. Then the event
  is refused.
* The topic: its stream or queue is full. Then the events of that topic wait, and one at a time is sent to test if there
  is room again (closed_topics.py).
* The broker: it is gone or does not answer. Then all events wait. The relay connects again, with growing pauses.

Always true: no event is sent while the broker is away. An event is in flight for at most 1.05 times the publish
timeout. Every event that was sent ends in exactly one of the four ways above.

Elsewhere: which event is next (event_buffer.py); storing the answers (writer.py); brokers (driver.py).
"""

import asyncio
import random
import time
from collections import Counter
from collections.abc import Callable
from typing import Final

from supervisor.core.db.connections.link import first_line
from supervisor.core.runtime.log import LogThrottle, get_logger
from supervisor.core.runtime.secrets import mask
from supervisor.core.settings import Settings
from supervisor.outbox.closed_topics import ClosedTopics
from supervisor.outbox.driver import Publisher
from supervisor.outbox.event import BrokerDown, Event, EventRefused, TopicDown
from supervisor.outbox.event_buffer import EventBuffer
from supervisor.outbox.tasks import cancel_until_done

_FIRST_WINDOW: Final = 8
_CONNECT_S: Final = 10.0
_CHECK_S: Final = 1.0
_CUT_OFF_AFTER: Final = 2
"""After this many failures to connect in a row, other relays take over."""
_BACKOFF_S: Final = (0.1, 5.0)

log = get_logger("relay")


class Sender:
    """Sends the events of one relay.

    Args:
        on_confirmed: Called with an event that the broker has stored.
        on_refused: Called with an event that the broker refuses, and the reason.
        on_ended: Called after each event that is no longer in flight, with any result.
        on_connected, on_disconnected: Called when the broker becomes reachable and unreachable.
    """

    def __init__(
        self,
        publisher: Publisher,
        settings: Settings,
        buffer: EventBuffer,
        *,
        on_confirmed: Callable[[Event], None],
        on_refused: Callable[[Event, str], None],
        on_ended: Callable[[], None],
        on_connected: Callable[[], None],
        on_disconnected: Callable[[], None],
    ) -> None:
        self._publisher = publisher
        self._settings = settings
        self._buffer = buffer
        self._on_confirmed = on_confirmed
        self._on_refused = on_refused
        self._on_ended = on_ended
        self._on_connected = on_connected
        self._on_disconnected = on_disconnected
        self._in_flight: dict[Event, tuple[asyncio.Task[None], float]] = {}
        """The events in flight, the oldest first, each with its task and the time when it was sent."""
        self._in_flight_by_part: Counter[int] = Counter()
        self._overdue: set[Event] = set()
        self._window = _FIRST_WINDOW
        self._failures = 0
        self._failed_connects = 0
        self._silence_reason: str | None = None
        self._last_confirmed_sent_at = 0.0
        """When the latest event that is confirmed was sent."""
        self._disconnected = asyncio.Event()
        self._disconnected.set()
        self._log_throttle = LogThrottle(every_s=5.0)
        self.closed_topics = ClosedTopics()
        self.connected = False
        """Whether the broker is connected."""
        self.error: str | None = None
        """Why the broker is not connected; None while it is."""

    @property
    def cannot_connect(self) -> bool:
        """Whether connecting keeps failing."""
        return self._failed_connects >= _CUT_OFF_AFTER

    @property
    def stall_reason(self) -> str | None:
        """Why events wait although the broker accepts connections, as in a memory alarm of RabbitMQ."""
        return self._silence_reason if self._buffer.event_count else None

    @property
    def in_flight(self) -> int:
        return len(self._in_flight)

    def in_flight_in_part(self, part: int) -> int:
        return self._in_flight_by_part[part]

    # ---- events

    def send(self) -> None:
        """Send events from the buffer until the window is full."""
        window = min(self._window, self._settings.outbox_batch)
        create_task = asyncio.get_running_loop().create_task
        now = time.monotonic()
        while self.connected and len(self._in_flight) < window and (event := self._buffer.take()) is not None:
            if self.closed_topics and (wait_s := self.closed_topics.wait_s(event.topic)) > 0:
                self._buffer.retry_later(event, wait_s)
                continue
            self._in_flight_by_part[event.part] += 1
            self._in_flight[event] = create_task(self._send(event)), now

    async def wait_for_in_flight(self) -> None:
        while self._in_flight:
            await asyncio.wait([task for task, _ in self._in_flight.values()], return_when=asyncio.FIRST_COMPLETED)
            for event in [event for event, (task, _) in self._in_flight.items() if task.done()]:
                self._remove_in_flight(event)  # its task may have been cancelled before it began

    async def _send(self, event: Event) -> None:
        sent_at = time.monotonic()
        try:
            await self._publisher.publish(event)
        except EventRefused as error:
            self._silence_reason = None
            self._on_refused(event, str(error))
        except TopicDown as error:
            self._buffer.retry_later(event, self.closed_topics.close(event.topic, mask(str(error))))
            self._log_throttle.emit(
                log.warning,
                "topic.full",
                topic=event.topic,
                reason=str(error),
                did="its events wait; no attempt is counted",
            )
        except BrokerDown as error:
            self._put_back(event, str(error))
        except asyncio.CancelledError:
            if event not in self._overdue:
                raise
            self._handle_unanswered(event, sent_at, f"no confirmation within {self._settings.publish_timeout_s:g} s")
        except TimeoutError as error:
            self._handle_unanswered(event, sent_at, str(error))
        except Exception as error:  # a bug in a driver must not stop other events, nor retry this one for ever
            log.exception("relay.driver_failed", id=event.id, topic=event.topic)
            self._on_refused(event, f"its driver failed: {type(error).__name__}: {first_line(error)}")
        else:
            self._last_confirmed_sent_at = max(self._last_confirmed_sent_at, sent_at)
            self._failures, self._silence_reason = 0, None
            if self.closed_topics:
                self.closed_topics.open(event.topic)
            self._window = min(self._settings.outbox_batch, self._window * 2)
            self._buffer.mark_confirmed(event)
            self._on_confirmed(event)
        finally:
            self._remove_in_flight(event)
        self._on_ended()

    def _remove_in_flight(self, event: Event) -> None:
        if self._in_flight.pop(event, None) is not None:
            self._in_flight_by_part[event.part] -= 1
        self._overdue.discard(event)

    def _handle_unanswered(self, event: Event, sent_at: float, reason: str) -> None:
        """Handle an event without an answer, sent at *sent_at*: decide whether the event or the broker is the cause."""
        if self._last_confirmed_sent_at > sent_at:
            self._on_refused(event, f"{reason}, though events sent later were confirmed")
        else:
            self._silence_reason = mask(reason)
            self._put_back(event, reason)

    def _put_back(self, event: Event, reason: str) -> None:
        """Put back an event that may not have arrived; it is sent again once the broker is back."""
        self._buffer.put_back(event)
        self._mark_disconnected(reason)

    async def cancel_unanswered(self) -> None:
        """Cancel events that the broker has not answered in time.

        This checks the oldest events regularly, because a timer for each event would cost more.
        """
        timeout_s = self._settings.publish_timeout_s
        while True:
            await asyncio.sleep(timeout_s / 20)
            cutoff = time.monotonic() - timeout_s
            for event, (task, sent_at) in list(self._in_flight.items()):
                if sent_at > cutoff:
                    break
                self._overdue.add(event)
                task.cancel()

    # ---- the connection

    async def keep_connected(self) -> None:
        """Connect to the broker, and again whenever the connection is lost. This runs until it is cancelled."""
        while True:
            await self._disconnected.wait()
            if self._failures or self._last_confirmed_sent_at:
                self._log_throttle.emit(
                    log.warning, "broker.down", reason=self.error, did="waits for the broker; no attempt is counted"
                )
            await self._publisher.close()
            await self.wait_for_in_flight()  # they end with the connection, or at the latest by the publish timeout
            min_pause_s, max_pause_s = _BACKOFF_S
            if self._failures:
                pause_s = min(max_pause_s, min_pause_s * 2 ** min(self._failures, 16))
                await asyncio.sleep(pause_s * random.uniform(0.5, 1.0))
            self._failures += 1
            try:
                async with asyncio.timeout(_CONNECT_S):
                    await self._publisher.connect()
            except (BrokerDown, TimeoutError) as error:
                self._failed_connects += 1
                self.error = mask(str(error)) or f"no answer within {_CONNECT_S:g} s"
                self._log_throttle.emit(log.warning, "broker.unreachable", reason=self.error, did="trying again")
                continue
            log.info("broker.connected")
            self.error, self._failed_connects = None, 0
            self._window = _FIRST_WINDOW
            self._disconnected.clear()
            self.connected = True
            self._on_connected()

    async def check(self) -> None:
        """Check the broker while there is nothing to send, so that an outage is noticed before the next event."""
        while True:
            await asyncio.sleep(_CHECK_S)
            if self.connected and not self._in_flight:
                try:
                    await self._publisher.check()
                except BrokerDown as error:
                    self._mark_disconnected(str(error))

    def _mark_disconnected(self, reason: str) -> None:
        """Note that the connection is lost, so that `keep_connected` connects again."""
        if self.connected:
            self.connected = False
            self.error = mask(reason)
            self._disconnected.set()
            self._on_disconnected()

    async def close(self) -> None:
        """Cancel the events in flight, and close the connection."""
        await cancel_until_done([task for task, _ in self._in_flight.values()])
        await self._publisher.close()
