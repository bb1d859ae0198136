"""Which parts of the outbox this relay leads, and for how long.

The outbox is divided into 64 parts by key. One relay at a time leads a part: only that relay sends its events.

    `lead_parts`, three times per lease --------> parts are gained, lost, or retired if they exceed the fair share
    another relay's lease expires --------------> `lead_parts` at once, to take over its parts
    a retired part has no event in flight ------> `give_parts`: another relay can take it at once
    the lease was not renewed in time ----------> this relay gives up all parts, before another relay may take them
    a lost part still has an event in flight ---> the relay leads it again only after that event's answer is stored

Always true: this relay stops leading a part before its lease ends in the database, because it counts the lease from the
time before the renewal was sent. If a former leader still writes, its token no longer matches, and the write changes
nothing.

Elsewhere: the statements (outbox/sql/relay.sql); what a leading relay does (relay.py).
"""

import asyncio
import math
import os
import platform
import random
import secrets
import time
from collections.abc import Callable
from typing import Any, Final

from supervisor.core.db.connections.link import DatabaseError, Link, first_line
from supervisor.core.runtime.database_faults import (
    fault_of,
)
from supervisor.core.runtime.log import LogThrottle, get_logger
from supervisor.core.runtime.pauses import wait_at_most
from supervisor.core.runtime.version import VERSION
from supervisor.core.settings import Settings
from supervisor.errors import DatabaseUnavailable
from supervisor.outbox.event_buffer import EventBuffer
from supervisor.outbox.queries import relay as relay_sql

_SAFE_LEASE_SHARE: Final = 0.85
"""A relay that cannot renew its lease gives up its parts after this share of the lease."""
_WITHOUT_PARTS_S: Final = 0.25
"""A relay without parts gets no row that says when a lease expires, so it asks at this interval."""

log = get_logger("relay")


class Leadership:
    """The parts of one relay.

    Args:
        on_change: Called when parts were gained or lost.
        has_unfinished_events: Returns whether an event of a part is in flight, or its answer is not stored yet.
            Until then, this relay can neither give the part to another relay nor lead it again.
        detail: Returns figures about this relay, which the database shows to operators.
    """

    def __init__(
        self,
        link: Link,
        settings: Settings,
        buffer: EventBuffer,
        *,
        broker: str,
        on_change: Callable[[], None],
        has_unfinished_events: Callable[[int], bool],
        detail: Callable[[], dict[str, Any]],
    ) -> None:
        self.id = secrets.randbits(63) or 1
        self._link = link
        self._settings = settings
        self._buffer = buffer
        self._broker = broker
        self._on_change = on_change
        self._has_unfinished_events = has_unfinished_events
        self._detail = detail
        self._lease_until = 0.0
        self._next_expiry = math.inf
        self._renew_now = asyncio.Event()
        self._log_throttle = LogThrottle()
        self._waits_for_answers = False
        self.leaving = False
        self.wants_notifications = False
        """Whether the relay is idle, and wants publishers to notify it."""
        self.fault = ""
        """Why the last renewal failed, if that is known (core/runtime/database_faults.py)."""

    @property
    def has_valid_lease(self) -> bool:
        return time.monotonic() < self._lease_until

    def renew_soon(self) -> None:
        """Renew the lease now, because parts may be free or `wants_notifications` has changed."""
        self._renew_now.set()

    async def run(self) -> None:
        """Renew the lease again and again, until cancelled."""
        interval_s = self._settings.outbox_lease_s / 3
        while True:
            self._renew_now.clear()
            self._next_expiry = math.inf
            try:
                await self.renew()
                self.fault = ""
            except (DatabaseUnavailable, DatabaseError) as error:
                self.fault = fault_of(error)
                self._log_throttle.emit(log.warning, "relay.not_renewed", reason=first_line(error), did="trying again")
            if not self.has_valid_lease and self._buffer.parts:
                log.warning(
                    "relay.lease_passed",
                    parts=len(self._buffer.parts),
                    did="stopped sending until the lease is renewed",
                )
                for part in list(self._buffer.parts):
                    self._buffer.remove_part(part)
                self._on_change()
            if self._waits_for_answers or any(part.retiring for part in self._buffer.parts.values()):
                pause = min(interval_s, 0.05)
            else:
                pause = interval_s * random.uniform(0.8, 1.0) if self.has_valid_lease else min(interval_s, 0.5)
            await wait_at_most(self._renew_now, min(pause, max(0.0, self._next_expiry - time.monotonic())))

    async def renew(self) -> None:
        """Renew the lease, and take over the parts that this relay leads now. Raises the errors of Link.call."""
        settings = self._settings
        sent_at = time.monotonic()
        leads = await self._link.call(
            lambda conn: relay_sql.lead_parts(
                conn,
                settings.schema_,
                relay=self.id,
                name=settings.name,
                host=platform.node(),
                pid=os.getpid(),
                version=VERSION,
                broker=self._broker,
                leaving=self.leaving,
                waiting=self.wants_notifications and not self.leaving,
                detail=self._detail(),
                lease_s=settings.outbox_lease_s,
            )
        )
        self._lease_until = sent_at + settings.outbox_lease_s * _SAFE_LEASE_SHARE
        self._next_expiry = time.monotonic() + (leads[0].next_expiry_s if leads else _WITHOUT_PARTS_S)
        tokens = {lead.part: lead.token for lead in leads}
        lost = [number for number, part in self._buffer.parts.items() if tokens.get(number) != part.token]
        for number in lost:
            self._buffer.remove_part(number)
        new_leads = [lead for lead in leads if lead.part not in self._buffer.parts]
        # Events that this relay sent under a former lead may still arrive, or be refused or parked. The part is read
        # again only after that: otherwise a later event of the same key could be sent first. The sender's time limit
        # bounds this wait.
        gained = [lead for lead in new_leads if not self._has_unfinished_events(lead.part)]
        self._waits_for_answers = len(gained) < len(new_leads)
        if gained:
            held_keys = await self._link.call(
                lambda conn: relay_sql.held_keys(conn, settings.schema_, parts=[lead.part for lead in gained])
            )
            for lead in gained:
                # Below `low` no event is pending: see Reader.
                keys = [key for part, key in held_keys if part == lead.part]
                self._buffer.add_part(lead.part, lead.token, lead.low - 1, keys)
        if lost or gained:
            log.info("relay.parts", led=len(self._buffer.parts), gained=len(gained), lost=len(lost))
            self._on_change()
        if leads:
            await self._give_up_excess(leads[0].share)

    async def _give_up_excess(self, share: int) -> None:
        """Give the parts above the fair share to other relays, once none of their events is in flight."""
        parts = self._buffer.parts
        excess = len(parts) - sum(part.retiring for part in parts.values()) - share
        for part in sorted(parts.values(), key=lambda part: len(part.events))[: max(0, excess)]:
            part.retiring = True
        idle = [number for number, part in parts.items() if part.retiring and not self._has_unfinished_events(number)]
        if idle:
            for number in idle:
                self._buffer.remove_part(number)
            await self._link.call(
                lambda conn: relay_sql.release_parts(conn, self._settings.schema_, relay=self.id, parts=idle)
            )
            log.info("relay.gave_parts", parts=len(idle), left=len(parts))

    async def leave(self) -> None:
        """Tell the database that this relay has stopped, so that its parts are free at once."""
        for part in list(self._buffer.parts):
            self._buffer.remove_part(part)
        await self._link.call(lambda conn: relay_sql.deregister_relay(conn, self._settings.schema_, relay=self.id))
