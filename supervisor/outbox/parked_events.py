"""Turns parked events into jobs after all.

During a rolling deploy that adds a topic, old consumers receive some of its events and park them. `Subscriptions`
replays those. An operator replays any others (tools/cli/inbox.py).

Always true: one transaction removes an event and enqueues its job, so it is replayed once. A consumer replays nothing
that was parked before the subscription began, or whose job would break the order of its key.

Elsewhere: the statements (sql/inbox.sql).
"""

import asyncio
import time
from collections.abc import AsyncIterator, Sequence
from datetime import UTC, datetime, timedelta
from functools import partial
from typing import Final, NamedTuple

from supervisor.core.db.connections.link import DatabaseError, Link, first_line
from supervisor.core.db.connections.refusals import is_transient_sqlstate
from supervisor.core.db.connections.service_connection import ServiceConnection
from supervisor.core.db.queries import kinds as kinds_sql
from supervisor.core.runtime import encryption
from supervisor.core.runtime.log import LogThrottle, get_logger
from supervisor.errors import DatabaseUnavailable, InvalidJob
from supervisor.outbox.driver import Delivery
from supervisor.outbox.event_jobs import NO_KIND_REASON, EventJobs, as_delivery
from supervisor.outbox.queries import inbox as inbox_sql
from supervisor.outbox.queries.inbox import ParkedEntry

_PAGE_SIZE: Final = 1000
_EVERY_S: Final = 3.0
_RENEW_EVERY_S: Final = 300.0
_LATE_COMMIT: Final = timedelta(minutes=2)
"""Each search begins this long before the previous one, for events whose transactions were still open."""
_EPOCH: Final = datetime.fromtimestamp(0, UTC)

log = get_logger("consumer")


class EventReplay(NamedTuple):
    """What became of one event. *problem* is empty unless it stays parked."""

    problem: str = ""
    is_out_of_order: bool = False


class ParkedEvents:
    """The parked events of one consumer name."""

    def __init__(self, schema: str, consumer: str, jobs: EventJobs) -> None:
        self.schema = schema
        self.consumer = consumer
        self.jobs = jobs

    async def entries(self, link: Link, since: datetime = _EPOCH) -> AsyncIterator[ParkedEntry]:
        """The events that were parked from *since* on, oldest first."""
        read = partial(inbox_sql.parked_after, schema=self.schema, consumer=self.consumer, limit=_PAGE_SIZE)
        after = 0
        while page := await link.call(partial(read, at=since, after=after)):
            for entry in page:
                yield entry
            since, after = page[-1].parked_at, page[-1].id

    async def replay(
        self, conn: ServiceConnection, parked_id: int, *, keep_order: bool, dry_run: bool = False
    ) -> EventReplay | None:
        """Enqueue the job of one event. Returns None if another process has dealt with the event meanwhile."""
        if (parked := await inbox_sql.parked_content(conn, self.schema, parked_id=parked_id)) is None:
            return None
        delivery = as_delivery(parked)
        declared = None
        is_ordered = self.jobs.ordering_key(delivery) is not None
        is_late = is_ordered and parked.in_order_of is None
        if is_late and keep_order:
            return EventReplay("a later event with the same key may already have a job")
        if encryption.keyring() is not None:  # the database cannot fill keys from an encrypted payload
            declared = await kinds_sql.declared_options_by_kind(
                conn, self.schema, [kind for _, kind in self.jobs.kinds]
            )
        try:
            job = self.jobs.job(delivery, declared)
            is_done = dry_run or await inbox_sql.replay(
                conn,
                self.schema,
                parked_id=parked_id,
                event_id=delivery.event_id,
                job=job,
                keep_order=keep_order and is_ordered,
            )
        except InvalidJob as refused:
            return EventReplay(f"{refused.field}: {refused.reason}")
        except DatabaseError as error:
            if is_transient_sqlstate(error.sqlstate):
                raise
            return EventReplay(first_line(error))
        return EventReplay(is_out_of_order=is_late) if is_done else None


class Subscriptions:
    """Records the topics of a running consumer, and replays their events that other consumers have parked."""

    def __init__(self, parked: ParkedEvents) -> None:
        self._parked = parked
        topics = [topic for topic, _ in parked.jobs.kinds]
        self._record_topics = partial(
            inbox_sql.note_subscriptions, schema=parked.schema, consumer=parked.consumer, topics=topics
        )
        self._subscribed_since: dict[str, datetime] = {}
        self._log_throttle = LogThrottle(every_s=60.0)

    async def begin(self, conn: ServiceConnection) -> list[str]:
        """Record the topics before the broker learns of them. Returns all topics that this name has ever had."""
        try:
            since_by_topic = await self._record_topics(conn, starting=True)
        except DatabaseError as error:
            if error.sqlstate != "42501":  # insufficient_privilege
                raise
            log.warning(
                "consumer.topics_not_recorded",
                reason=first_line(error),
                remedy="give this role the worker's privileges before you change SUPERVISOR_CONSUME",
            )
            return []
        self._subscribed_since = {topic: since for topic, since in since_by_topic.items() if since is not None}
        return list(since_by_topic)

    async def run(self, link: Link) -> None:
        """Replay events regularly, until cancelled."""
        search_from = _EPOCH
        renew_at = time.monotonic() + _RENEW_EVERY_S
        while True:
            await asyncio.sleep(_EVERY_S)
            if not self._subscribed_since:
                continue
            try:
                now = await link.call(partial(inbox_sql.database_time, schema=self._parked.schema))
                async for entry in self._parked.entries(link, max(search_from, min(self._subscribed_since.values()))):
                    if self._should_replay(entry):
                        await link.call(partial(self._replay, entry=entry))
                search_from = now - _LATE_COMMIT
                if time.monotonic() >= renew_at:
                    await link.call(partial(self._record_topics, starting=False))
                    renew_at = time.monotonic() + _RENEW_EVERY_S
            except (DatabaseUnavailable, DatabaseError) as error:
                self._log_throttle.emit(
                    log.warning, "consumer.not_replayed", reason=first_line(error), did="trying again"
                )

    async def replay_before(self, conn: ServiceConnection, deliveries: Sequence[Delivery]) -> None:
        """Replay the events that the jobs of *deliveries* would overtake."""
        parked = self._parked
        if self._subscribed_since and (keys := [key for key in map(parked.jobs.ordering_key, deliveries) if key]):
            for entry in await inbox_sql.parked_in_order(
                conn, parked.schema, consumer=parked.consumer, keys=keys, limit=_PAGE_SIZE
            ):
                if self._should_replay(entry):
                    await self._replay(conn, entry)

    def _should_replay(self, entry: ParkedEntry) -> bool:
        item = self._parked.jobs.topic_and_kind_for(entry.topic, entry.queue)
        return (
            item is not None and NO_KIND_REASON in entry.reason and entry.parked_at >= self._subscribed_since[item[0]]
        )

    async def _replay(self, conn: ServiceConnection, entry: ParkedEntry) -> None:
        if (replay := await self._parked.replay(conn, entry.id, keep_order=True)) is None:
            return
        if replay.problem:
            remedy = "see `supervisor inbox replay --all --dry-run`"
            self._log_throttle.emit(
                log.warning, "event.stays_parked", id=entry.id, reason=replay.problem, remedy=remedy
            )
        else:
            self._log_throttle.emit(log.info, "event.replayed", id=entry.id, topic=entry.topic)
