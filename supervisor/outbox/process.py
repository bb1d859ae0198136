"""The start and the end of a relay or a consumer process.

    supervisor relay, supervisor consume        run alone, with health pages (standalone.py)
    python -m supervisor.outbox                 runs as a child of `supervisor run` (__main__.py)

    connect to the database, check the schema --> work --> SIGTERM, SIGINT or the parent is gone --> drain --> exit

Always true: if the broker's address is unusable, the process ends at once with exit code 78. If the database or the
broker is unreachable, the process waits for it.

Elsewhere: the work itself (relay.py, consumer.py).
"""

import asyncio
import contextlib
import signal
from collections.abc import Callable, Iterator
from functools import partial
from typing import Final

from supervisor.core.db.connections.link import DatabaseError, Link, first_line
from supervisor.core.db.queries import citus as citus_sql
from supervisor.core.db.queries import parent as parent_sql
from supervisor.core.db.schema import naming
from supervisor.core.db.schema.migrate import check_version
from supervisor.core.runtime import exit_codes
from supervisor.core.runtime.log import LogThrottle, get_logger
from supervisor.core.runtime.pauses import RetryDelays, wait_at_most
from supervisor.core.settings import Settings
from supervisor.core.settings.environment import read_secret
from supervisor.errors import BrokerRefused, DatabaseUnavailable, SchemaMissing, SchemaTooNew
from supervisor.outbox.consumer import Consumer
from supervisor.outbox.driver import Address, Publisher, Subscriber, find_driver
from supervisor.outbox.relay import Relay
from supervisor.outbox.url_file import PublisherFromFile, SubscriberFromFile

_SCHEMA_MISSING_SQLSTATES: Final = ("42P01", "42703", "3F000")

log = get_logger("relay")


def make_publisher(settings: Settings) -> tuple[Publisher, str]:
    """The publisher for the broker in *settings*, and its address without secrets. Raises BrokerRefused."""
    if settings.outbox_url is None:
        raise BrokerRefused("SUPERVISOR_OUTBOX_URL", "is not set: there is no broker to relay to")
    address = Address.parse(settings.outbox_url.get_secret_value(), "SUPERVISOR_OUTBOX_URL")
    if path := settings.file_of("outbox_url"):
        read = partial(read_secret, "outbox_url", path)
        return PublisherFromFile(address, read, partial(_publisher, settings)), address.shown
    return _publisher(settings, address), address.shown


def _publisher(settings: Settings, address: Address) -> Publisher:
    return find_driver(address).publisher(address, source=settings.outbox_source)


def check_brokers(settings: Settings) -> None:
    """Check the addresses of the brokers in *settings*, before a service starts. Raises BrokerRefused."""
    if settings.outbox_url is not None:
        make_publisher(settings)
    if settings.consume_url is not None:
        make_subscriber(settings)


async def relay(
    settings: Settings,
    database_url: str,
    *,
    until: asyncio.Event | None = None,
    on_begun: Callable[[Relay], None] = lambda _: None,
) -> int:
    """Run a relay until a signal or *until*; returns the exit code. Raises BrokerRefused, SchemaMissing."""
    publisher, display_url = make_publisher(settings)
    outbox_relay = Relay(settings, database_url, publisher, broker=display_url)
    with stopping(until) as stop:
        await schema_ready(settings, database_url, stop)
        log.info(
            "relay.starting",
            relay=outbox_relay.leadership.id,
            batch=settings.outbox_batch,
            lease_s=settings.outbox_lease_s,
        )
        on_begun(outbox_relay)
        return exit_codes.OK if await outbox_relay.run(stop) else exit_codes.CUT


def make_subscriber(settings: Settings) -> Subscriber:
    """The subscriber for the broker in *settings*. Raises BrokerRefused."""
    if settings.consume_url is None:
        raise BrokerRefused("SUPERVISOR_CONSUME_URL", "is not set: there is no broker to consume from")
    address = Address.parse(settings.consume_url.get_secret_value(), "SUPERVISOR_CONSUME_URL")
    if path := settings.file_of("consume_url"):
        return SubscriberFromFile(address, partial(read_secret, "consume_url", path), partial(_subscriber, settings))
    return _subscriber(settings, address)


def _subscriber(settings: Settings, address: Address) -> Subscriber:
    topics = [topic for topic, _ in settings.consume]
    subscriber = find_driver(address).subscriber(address, topics=topics, consumer=settings.consumer)
    if settings.consume_in_order and hasattr(subscriber, "keep_order"):
        subscriber.keep_order()
    return subscriber


async def consume(
    settings: Settings,
    database_url: str,
    *,
    until: asyncio.Event | None = None,
    on_begun: Callable[[Consumer], None] = lambda _: None,
) -> int:
    """Run a consumer until a signal or *until*; returns the exit code. Raises BrokerRefused, SchemaMissing."""
    consumer = Consumer(settings, database_url, make_subscriber(settings))
    with stopping(until) as stop:
        await schema_ready(settings, database_url, stop)
        log.info("consumer.starting", consumer=settings.consumer)
        on_begun(consumer)
        return exit_codes.OK if await consumer.run(stop) else exit_codes.CUT


@contextlib.contextmanager
def stopping(until: asyncio.Event | None) -> Iterator[asyncio.Event]:
    """An event that is set by SIGTERM, by SIGINT, or by *until*."""
    stop = asyncio.Event() if until is None else until
    loop = asyncio.get_running_loop()
    for number in (signal.SIGTERM, signal.SIGINT):
        loop.add_signal_handler(number, stop.set)
    try:
        yield stop
    finally:
        for number in (signal.SIGTERM, signal.SIGINT):
            loop.remove_signal_handler(number)


async def schema_ready(settings: Settings, database_url: str, stop: asyncio.Event) -> None:
    """Wait until the database answers, and check that the schema fits.

    Raises:
        SchemaMissing, CitusUnsupported: As their names say.
        SettingsInvalid: The database has another name.
    """
    link = Link.from_settings(database_url, settings, name="pg-supervisor relay start")
    log_throttle = LogThrottle(every_s=5.0)
    pauses = RetryDelays(0.1, 2.0)
    try:
        while not stop.is_set():
            try:
                version = await link.call(lambda conn: parent_sql.version(conn, settings.schema_))
                citus = await link.call(lambda conn: citus_sql.facts(conn, settings.schema_))
                citus_sql.refuse_managed_tables(citus, settings.schema_)
                if settings.database_name is not None:
                    identity = await link.call(lambda conn: naming.identity_async(conn, settings.schema_))
                    identity.require_name(settings.database_name, settings.schema_)
                try:
                    check_version(version, settings.schema_)
                except SchemaTooNew as error:
                    log.warning("schema.newer", reason=str(error), did="continues with the features of this version")
                return
            except (DatabaseUnavailable, DatabaseError) as error:
                if getattr(error, "sqlstate", None) in _SCHEMA_MISSING_SQLSTATES:
                    raise SchemaMissing(settings.schema_) from error
                log_throttle.emit(
                    log.warning, "relay.database_away", reason=first_line(error), did="waiting for the database"
                )
            await wait_at_most(stop, pauses.next_s())
    finally:
        await link.close()
