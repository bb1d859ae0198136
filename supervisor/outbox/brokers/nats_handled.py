"""Finds the events of a stream that a consumer has handled under another pattern.

Each pattern has its own JetStream consumer, which begins at the start of the stream. The inbox may have forgotten
events that old, but the JetStream consumer of the earlier pattern still knows how far it has acknowledged them.

Always true: only patterns that this database has subscribed to count. Another application may use the same name.
"""

from collections.abc import Mapping
from datetime import datetime
from typing import Final, NamedTuple

from nats.aio.msg import Msg

from supervisor.core.runtime.log import get_logger
from supervisor.outbox.brokers.nats_connection import NatsConnection, NoAnswer, NotAllowed

_NO_CONSUMER: Final = "(10014)"

log = get_logger("consumer")


class HandledEvents(NamedTuple):
    """The events that match *pattern*, have one of these *positions*, and were not stored before *since*."""

    pattern: str
    positions: range
    since: datetime | None

    def includes(self, message: Msg) -> bool:
        """Whether *message* is one of them."""
        metadata = message.metadata
        if metadata.sequence.stream not in self.positions or not _overlap(self.pattern, message.subject):
            return False
        return self.since is None or metadata.timestamp.timestamp() >= self.since.timestamp()


async def handled_by(
    connection: NatsConnection, stream: str, topic: str, other_consumers: Mapping[str, str]
) -> list[HandledEvents]:
    """What *other_consumers* (names by pattern) have acknowledged of *topic*. Raises the errors of `api_request`."""
    handled = []
    for pattern in (pattern for pattern in other_consumers if _overlap(pattern, topic)):
        try:
            info = await connection.api_request(f"CONSUMER.INFO.{stream}.{other_consumers[pattern]}")
        except NotAllowed as error:
            log.warning("consumer.may_repeat", topic=pattern, reason=str(error), did="relies on the inbox alone")
        except NoAnswer as error:
            if _NO_CONSUMER not in str(error):
                raise
        else:
            config, since = info["config"], None
            if config["deliver_policy"] not in ("all", "by_start_sequence"):  # an operator has created it
                since = datetime.fromisoformat(config.get("opt_start_time", info["created"]))
            handled.append(
                HandledEvents(
                    pattern, range(config.get("opt_start_seq", 0), info["ack_floor"]["stream_seq"] + 1), since
                )
            )
    return handled


def _overlap(first: str, second: str) -> bool:
    """Whether some subject matches both patterns."""
    for tokens in zip(first.split("."), second.split("."), strict=False):
        if ">" in tokens:
            return True
        if "*" not in tokens and tokens[0] != tokens[1]:
            return False
    return first.count(".") == second.count(".")
