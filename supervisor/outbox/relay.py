"""The relay: it sends events from the outbox to the broker.

              look             take         send                     store
    outbox ---------> buffer -------> up to a batch in flight ---------------> removed from the outbox
                        ^                |  refused: tried again, and parked after too many attempts
                        '----------------'  broker down: sent again, and no attempt is counted

Each stage has a module: which parts this relay leads (leadership.py), reading (reader.py), order (event_buffer.py),
sending (sender.py), storing the broker's answers (writer.py). This module connects them and runs the main loop
(`_main_loop`), which reads the outbox and sends the events. It reads again after a notification, while there are more
rows, or after a pause. The pause is short while the outbox is busy. When the outbox is quiet, the relay asks publishers
to notify it.

A relay that stops sends no more events. It waits for the answers to the events in flight, stores them, and gives its
parts to other relays.

Always true: an event leaves the outbox only after the broker has confirmed it. The next event of a key is sent only
after that. Two relays never lead the same part at the same time (leadership.py). If an event is sent twice, after a
crash or an outage, both have the same event id.

Elsewhere: the process (process.py); retention (retention.py); the brokers (driver.py, brokers/).
"""

import asyncio
import time
from collections.abc import Iterator
from typing import Any, Final

from supervisor.core.db.connections.link import DatabaseError, Link, first_line
from supervisor.core.db.connections.listener import Listener
from supervisor.core.runtime.database_faults import (
    with_cause,
)
from supervisor.core.runtime.lateness import Lateness, LatenessLimit
from supervisor.core.runtime.log import LogThrottle, get_logger
from supervisor.core.runtime.notify_throttle import NotifyThrottle
from supervisor.core.runtime.pauses import wait_at_most
from supervisor.core.settings import Settings
from supervisor.errors import DatabaseUnavailable
from supervisor.outbox.driver import Publisher
from supervisor.outbox.event_buffer import EventBuffer
from supervisor.outbox.leadership import Leadership
from supervisor.outbox.queries import relay as relay_sql
from supervisor.outbox.reader import Reader
from supervisor.outbox.retention import run_retention
from supervisor.outbox.sender import Sender
from supervisor.outbox.tasks import cancel_until_done
from supervisor.outbox.writer import Writer

_BUSY_S: Final = 0.2
_FIRST_PAUSE_S: Final = 0.002
_LONGEST_BUSY_PAUSE_S: Final = 0.05
_LATE_PAUSE_S: Final = 0.1
_DATABASE_PAUSE_S: Final = 0.5
_CHECK_HELD_EVERY_S: Final = 5.0
_BUFFERED_BATCHES: Final = 4
"""How many batches of events are in memory: one is in flight, one is being removed from the outbox, two are next."""
_DRAIN_SHARE: Final = 0.8
"""The share of the drain timeout for the events in flight; the rest is for giving up the parts."""

_LATENESS_LIMITS: Final = {
    "look": LatenessLimit(15.0, "the outbox has not been read (the log says why)"),
    "store": LatenessLimit(15.0, "confirmed events have not been removed from the outbox (the log says why)"),
}

log = get_logger("relay")


class Relay:
    """One relay.

    Args:
        broker: The broker's address without secrets, for operators.
    """

    def __init__(self, settings: Settings, database_url: str, publisher: Publisher, *, broker: str) -> None:
        self._settings = settings
        self._buffer = EventBuffer(hold=settings.outbox_after_parking == "hold")
        self._lead_link = _link(database_url, settings, "lead", timeout_s=settings.outbox_lease_s / 3)
        self._read_link = _link(database_url, settings, "look", timeout_s=settings.statement_timeout_s)
        self._write_link = _link(database_url, settings, "write", timeout_s=settings.statement_timeout_s)
        self.leadership = Leadership(
            self._lead_link,
            settings,
            self._buffer,
            broker=broker,
            on_change=self._read_soon,
            has_unfinished_events=self._has_unfinished_events,
            detail=self.figures,
        )
        self._reader = Reader(self._read_link, settings, self._buffer, relay=self.leadership.id)
        self._wakeup = asyncio.Event()
        self.lateness = Lateness(_LATENESS_LIMITS)
        self._writer = Writer(
            self._write_link,
            settings,
            self._buffer,
            relay=self.leadership.id,
            on_stored=self._wakeup.set,
            lateness=self.lateness,
        )
        self._sender = Sender(
            publisher,
            settings,
            self._buffer,
            on_confirmed=self._writer.record_confirmation,
            on_refused=self._writer.record_refusal,
            on_ended=self._wakeup.set,
            on_connected=self._on_broker_connected,
            on_disconnected=self._on_broker_disconnected,
        )
        listen_url = settings.listen_database_url.get_secret_value() if settings.listen_database_url else database_url
        self._listener: Listener = Listener(
            listen_url,
            settings.schema_,
            name="pg-supervisor relay listen",
            connect_timeout_s=settings.connect_timeout_s,
            on_notice=self._on_notification,
            on_listening=self._listening_again,
            on_lost=self._listen_lost,
            on_self_test_failed=lambda: self._listen_lost(
                f"the URL for LISTEN {self._listener.wrong_database}"
                if self._listener.wrong_database
                else "a transaction-mode pooler is in between"
            ),
            queue_url=database_url,
            suffix=relay_sql.CHANNEL_SUFFIX,
        )
        self._notify_throttle = NotifyThrottle(
            poll=self._read_soon, on_change=self._throttle_changed, subject="events", logger_name="relay"
        )
        self._log_throttle = LogThrottle(every_s=5.0)
        self._read_now = True
        self._check_held = False
        self._held_checked_at = 0.0
        self._busy_at = time.monotonic()
        self._pause = 0.0
        self._next_read_at = 0.0
        self._stopping = False

    def figures(self) -> dict[str, Any]:
        """Figures about this relay, for operators."""
        return {
            **self._counts(),
            "in_hand": self._buffer.event_count,
            "in_flight": self._sender.in_flight,
            "broker_error": self._sender.error or self._sender.stall_reason or self._sender.closed_topics.reason(),
            "cut_off": self._sender.cannot_connect,
        }

    def unready_reasons(self) -> Iterator[str]:
        """The reasons why no event is published now, without names or addresses; empty while all is well."""
        if not self.leadership.has_valid_lease:
            yield with_cause("the database cannot be reached", self.leadership.fault)
        if not self._sender.connected:
            yield "the broker cannot be reached"
        elif self._sender.stall_reason:
            yield "the broker does not confirm events"
        elif count := self._sender.closed_topics.count():
            yield (
                f"the broker has no room for events of {count} topics"
                if count > 1
                else ("the broker has no room for events of one topic")
            )
        if self.leadership.has_valid_lease:
            yield from self.lateness.reasons()

    def _counts(self) -> dict[str, int]:
        return {name: self._writer.counts[name] for name in ("published", "refused", "parked")}

    def _has_unfinished_events(self, part: int) -> bool:
        return self._sender.in_flight_in_part(part) + self._writer.unstored_count_of(part) > 0

    # ---- start and stop

    async def run(self, stop: asyncio.Event) -> bool:
        """Relay events until *stop* is set, then wait for the events in flight and give up the parts.

        Returns:
            False if the drain timeout passed before all answers were stored.
        """
        loops = [
            asyncio.create_task(work)
            for work in (
                self.leadership.run(),
                self._sender.keep_connected(),
                self._sender.cancel_unanswered(),
                self._sender.check(),
                self._main_loop(),
                self._writer.run(),
                run_retention(self._lead_link, self._settings, "relay"),
            )
        ]
        if self._settings.wake:
            loops += [asyncio.create_task(self._listener.run()), asyncio.create_task(self._notify_throttle.run())]
        stopping = asyncio.create_task(stop.wait())
        try:
            running = set(loops)
            while not stopping.done():
                done, _ = await asyncio.wait({stopping, *running}, return_when=asyncio.FIRST_COMPLETED)
                for loop in done - {stopping}:
                    loop.result()  # an error ends the relay, which the parent starts again; a loop may also just return
                running -= done
            return await self._shut_down()
        finally:
            await cancel_until_done([stopping, *loops])
            await self._sender.close()
            for link in (self._lead_link, self._read_link, self._write_link):
                await link.close()

    async def _shut_down(self) -> bool:
        """Send no more events, wait for those in flight, and give up the parts."""
        self._stopping = self.leadership.leaving = True
        timeout_s = self._settings.drain_timeout_s * _DRAIN_SHARE
        deadline = time.monotonic() + timeout_s
        is_drained = True
        try:
            async with asyncio.timeout_at(asyncio.get_running_loop().time() + timeout_s):
                await self._sender.wait_for_in_flight()
                await self._writer.wait_until_stored()
        except TimeoutError:
            is_drained = False
            log.warning(
                "relay.cut",
                in_flight=self._sender.in_flight,
                did="the next relay that leads these partitions sends the events again",
            )
        try:
            async with asyncio.timeout(max(1.0, deadline - time.monotonic())):
                await self.leadership.leave()
        except (DatabaseUnavailable, DatabaseError, TimeoutError) as error:
            log.warning(
                "relay.row_left",
                reason=first_line(error),
                did="other relays take over its partitions when the lease expires",
            )
        log.info("relay.stopped", **self._counts())
        return is_drained

    # ---- the main loop

    async def _main_loop(self) -> None:
        batch = self._settings.outbox_batch
        while True:
            self._wakeup.clear()
            if self._stopping or not self._sender.connected or not self.leadership.has_valid_lease:
                await self._sleep(1.0)
                continue
            self._buffer.release_due_retries()
            self._sender.send()
            await self._refresh_held()
            room = _BUFFERED_BATCHES * batch - self._buffer.event_count
            if room < batch and (self._sender.in_flight or self._writer.unstored_count):
                await self._sleep(1.0)  # until an event in flight is answered
                continue
            wait_s = self._next_read_at - time.monotonic()
            if wait_s > 0 and not self._read_now and not self._has_unread():
                await self._sleep(wait_s)
                continue
            self._read_now = False
            try:
                with self.lateness.round("look"):
                    row_count = await self._reader.read_new_events(max(1, room))
            except (DatabaseUnavailable, DatabaseError) as error:
                self._log_throttle.emit(
                    log.warning, "relay.database_away", reason=first_line(error), did="trying again"
                )
                self._read_now = True
                await asyncio.sleep(_DATABASE_PAUSE_S)
                continue
            self._notify_throttle.note_poll_result(row_count > 0)
            self._sender.send()
            self._pause = self._next_pause(row_count)
            self._next_read_at = time.monotonic() + self._pause

    def _has_unread(self) -> bool:
        return any(part.may_have_unread for part in self._buffer.parts.values() if not part.retiring)

    def _next_pause(self, row_count: int) -> float:
        """Seconds until the next look if no notification comes. They grow while the outbox stays empty."""
        now = time.monotonic()
        if row_count:
            self._busy_at = now
            self._set_waiting(False)
            return 0.0 if row_count >= self._settings.outbox_batch // 4 else _FIRST_PAUSE_S
        if now - self._busy_at < _BUSY_S:
            return min(_LONGEST_BUSY_PAUSE_S, max(_FIRST_PAUSE_S, self._pause * 2))
        if self._settings.wake and not self.leadership.wants_notifications and not self._notify_throttle.paused:
            self._set_waiting(True)
            return _LONGEST_BUSY_PAUSE_S  # transactions that committed before they could know this sent no notification
        settings = self._settings
        max_pause_s = settings.poll_every_s if self._listener.listening else settings.poll_without_listen_s
        # A transaction that was open at that time may also commit without a notification.
        return min(max_pause_s, _LATE_PAUSE_S) if self._reader.open_transactions else max_pause_s

    async def _sleep(self, pause: float) -> None:
        due = self._buffer.next_due_s()
        await wait_at_most(self._wakeup, min(pause, due if due is not None else pause))

    async def _refresh_held(self) -> None:
        """Check whether an operator has freed held keys, after a notification and every few seconds."""
        if not self._check_held and not (
            self._buffer.any_held and time.monotonic() > self._held_checked_at + _CHECK_HELD_EVERY_S
        ):
            return
        self._check_held = False
        self._held_checked_at = time.monotonic()
        held_before = self._buffer.held_keys()
        parts = list(held_before)
        try:
            held = await self._read_link.call(
                lambda conn: relay_sql.held_keys(conn, self._settings.schema_, parts=parts)
            )
        except DatabaseUnavailable, DatabaseError:
            self._check_held = True  # the next look logs the error
            return
        if self._buffer.update_held_keys(held, held_before):
            self._read_now = True

    # ---- notifications, and reports of the other modules

    def _read_soon(self) -> None:
        self._read_now = True
        self._wakeup.set()

    def _set_waiting(self, waiting: bool) -> None:
        if waiting != self.leadership.wants_notifications:
            self.leadership.wants_notifications = waiting
            self.leadership.renew_soon()

    def _on_broker_connected(self) -> None:
        self.leadership.renew_soon()  # to get its share back
        self._read_soon()

    def _on_broker_disconnected(self) -> None:
        self._set_waiting(False)  # notifications are useless while nothing can be sent, and they slow down commits
        self.leadership.renew_soon()  # so that the relay's row shows the outage

    def _throttle_changed(self) -> None:
        """Handle the start or end of a pause of notifications; after it, the next look decides if they are wanted."""
        if self._notify_throttle.paused:
            self._set_waiting(False)
        self._read_soon()

    def _on_notification(self, payload: str) -> None:
        if payload == "released":
            self._check_held = True
        elif payload == "added":
            self._notify_throttle.handle_notification()
        elif payload == "parts":
            self.leadership.renew_soon()
            return
        self._read_soon()

    async def _listening_again(self) -> None:
        self._read_soon()

    def _listen_lost(self, reason: str) -> None:
        self._log_throttle.emit(log.warning, "relay.deaf", reason=reason, did="polling until notifications work again")


def _link(url: str, settings: Settings, name: str, *, timeout_s: float) -> Link:
    """A connection of the relay. A statement that takes longer than *timeout_s* is given up."""
    return Link(
        url,
        name=f"pg-supervisor relay {name}",
        statement_timeout_s=min(timeout_s, settings.statement_timeout_s),
        connect_timeout_s=min(settings.connect_timeout_s, max(1.0, timeout_s)),
    )
