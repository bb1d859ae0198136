"""Carries out a command of Celery's remote control, and keeps the replies until the caller collects them.

kombu sends a command on one connection and collects its replies on another, in the same thread. So the replies are kept
for the process, under the name of the thread's reply queue.
"""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Callable
from typing import Any, Final

from kombu import Exchange, Queue, serialization
from kombu.exceptions import OperationalError

from supervisor.celery import control, database, inspection
from supervisor.celery.old_broker import OldBroker
from supervisor.errors import InvalidJob
from supervisor.runtime.advice import warn

reply_queues: Final[dict[str, dict[str, Any]]] = {}
"""How each reply queue was declared."""
pending: Final[dict[str, Replies]] = {}


class Replies:
    """The replies to one command: first those of supervisors, then those of the workers at the *old* broker."""

    def __init__(self, ticket: str, own: list[dict[str, Any]], old: OldBroker | None) -> None:
        self._ticket, self._own, self._old = ticket, deque(own), old
        self._is_unanswered = not own

    def next(self, timeout: float | None) -> dict[str, Any]:
        """The next reply, as a message of kombu's virtual transports. Raises TimeoutError after the last one."""
        if self._own:  # it is not serialized, so it passes any `accept_content`
            return self._message(self._own.popleft(), "application/data", "binary", {"ticket": self._ticket})
        if self._old is not None:
            got = self._old.reply(timeout)
            headers = {name: value for name, value in got.headers.items() if name != "compression"}
            return self._message(got.body, got.content_type, got.content_encoding, headers)
        if self._is_unanswered:  # a loop that waits for the first worker counts on this pause
            time.sleep(timeout or 0)
        raise TimeoutError

    def close(self) -> None:
        """Stop waiting for old workers."""
        if self._old is not None:
            self._old.stop_listening()

    def _message(self, body: Any, content_type: str, encoding: str, headers: dict[str, Any]) -> dict[str, Any]:
        properties = {"delivery_tag": self._ticket, "delivery_info": {}}
        content = {"body": body, "content-type": content_type, "content-encoding": encoding}
        return {**content, "headers": headers, "properties": properties}


def carry_out(transport: Any, message: dict[str, Any], exchange: str) -> None:
    """Carry out the command in *message*. While only some queues have moved, the old workers get it too."""
    kind = message["content-type"]
    command = serialization.loads(message["body"], kind, message["content-encoding"], accept=[kind])
    if reads := inspection.is_question(command["method"]):
        own = inspection.replies(command, transport.moved)
    else:
        with database.setting(database.patience, database.patience.get() or _patience(transport.client)):
            own = control.obey(command["method"], command["arguments"])
    is_complete = reads and own and len(own) == len(command["destination"] or ())
    for_old = transport.moved is not None and not is_complete
    if not (ticket := command.get("ticket")):
        if for_old:
            transport.old.broadcast(message, exchange)
        return
    name, old = "{routing_key}.{exchange}".format(**command["reply_to"]), None
    if for_old:
        try:
            old = _ask_old_workers(transport, message, exchange, _reply_queue(name, **command["reply_to"]))
        except (OperationalError, InvalidJob) as error:
            if not reads:
                raise
            warn(f"the workers of the old broker were not asked: {error}")
    pending[name] = Replies(ticket, own, old)


def forget(queue: str) -> None:
    """The caller has collected its replies from *queue*."""
    reply_queues.pop(queue, None)
    if (replies := pending.pop(queue, None)) is not None:
        replies.close()


def _patience(client: Any) -> Callable[[], None]:
    """A revoke waits out an outage for `broker_connection_timeout`, as kombu does to connect to a broker."""
    until = time.monotonic() + (client.connect_timeout or 0)

    def raise_if_over() -> None:
        if time.monotonic() >= until:
            raise  # noqa: PLE0704 - `repeated` calls this while it handles the error

    return raise_if_over


def _reply_queue(name: str, exchange: str, routing_key: str) -> Queue:
    declared = reply_queues.get(name, {})
    flags = {option: declared[option] for option in ("durable", "exclusive", "auto_delete") if option in declared}
    replies = Exchange(exchange, "direct", durable=False, delivery_mode="transient")
    return Queue(name, replies, routing_key, queue_arguments=declared.get("arguments"), **flags)


def _ask_old_workers(transport: Any, message: dict[str, Any], exchange: str, replies: Queue) -> OldBroker:
    """Each command has a connection of its own, because the transport's connection may pass to another thread."""
    old = OldBroker(transport.client)
    try:
        old.listen(replies)
        old.broadcast(message, exchange)
    except BaseException:
        old.close()
        raise
    return old
