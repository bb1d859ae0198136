"""The transport of kombu: it turns each task that is published into a job.

Always true: a task becomes a job, or goes to the old broker, or its sender gets an error. Nothing connects before the
first message, so tests with `task_always_eager` need no database.
"""

from __future__ import annotations

import json
import warnings
from functools import cached_property
from queue import Empty
from typing import Any, Final

from kombu import Connection, Exchange, Queue, serialization
from kombu.exceptions import OperationalError
from kombu.transport import virtual

from supervisor.celery import control, internals, sending
from supervisor.celery.message import TaskMessage
from supervisor.errors import DatabaseUnavailable, InvalidJob
from supervisor.model.options import MAX_PRIORITY, MIN_PRIORITY
from supervisor.runtime.version import VERSION

_CONTROL: Final = ".pidbox"
_replies: Final[dict[str, list[Any]]] = {}  # to commands, by the queue at which the caller waits


def moved_queues(options: dict[str, Any]) -> list[str] | None:
    """The queues that have moved, by the options of the transport. None: all."""
    found = options.get("queues")
    return found if found is None else found.replace(" ", "").split(",") if isinstance(found, str) else list(found)


def larger_runs_first(url: str | None, has_max_priority: bool) -> bool:
    """Whether priorities have the order of RabbitMQ. Otherwise they have that of Redis."""
    scheme = (url or "").partition("://")[0]
    return "amqp" in scheme or (has_max_priority and not scheme.startswith(("redis", "sentinel")))


class JobChannel(virtual.Channel):
    """Publishes. Its queues and exchanges exist only in this process."""

    def basic_publish(self, message: dict[str, Any], exchange: str, routing_key: str, **_: Any) -> None:
        """Send *message* where it belongs."""
        try:
            if exchange.endswith(_CONTROL):
                self._control(message, exchange)
            elif "hostname" in message["headers"] and "task" not in message["headers"]:
                warnings.warn("pg-supervisor drops Celery's events: use its dashboard", RuntimeWarning, stacklevel=1)
            else:
                for queue in self._bound(exchange, routing_key) if exchange else [routing_key]:
                    self._send(message, queue, {"exchange": exchange, "routing_key": routing_key})
        except DatabaseUnavailable as error:
            if error.unsure:  # kombu must not send it again: the task might run twice
                raise OperationalError(str(error)) from error
            raise

    def _bound(self, exchange: str, routing_key: str) -> list[str]:
        """The queues that get such a message. With a broker, the workers would have declared them."""
        for app in internals.applications():
            for queue in list(app.amqp.queues.values()) if app.configured else ():
                if any(one.exchange and one.exchange.name == exchange for one in (queue, *queue.bindings)):
                    if queue.auto_delete and queue.alias:
                        raise InvalidJob("queue", f"{queue.alias!r} is a Broadcast, but a job runs in one worker")
                    queue(self).declare()
        if not (found := sorted(self._lookup(exchange, routing_key))):
            raise InvalidJob("routing_key", f"{routing_key!r} leads from {exchange!r} to no queue of task_queues")
        return found

    def _send(self, message: dict[str, Any], queue: str, route: dict[str, str]) -> None:
        transport = self.connection
        declared = transport.queues.get(queue, {})
        if transport.moved is not None and queue not in transport.moved:
            there = Queue(queue, durable=declared.get("durable", True), queue_arguments=declared.get("arguments"))
            transport.forward(message, routing_key=queue, declare=[there])
            return
        message["properties"]["delivery_info"] = route
        priority = max(MIN_PRIORITY, min(int(message["properties"]["priority"] or 0), MAX_PRIORITY))
        if larger_runs_first(transport.client.hostname, "x-max-priority" in (declared.get("arguments") or {})):
            priority = -priority
        sending.sender.get()(sending.SentTask(TaskMessage.sent(message), queue, priority))

    def _control(self, message: dict[str, Any], exchange: str) -> None:
        kind = message["content-type"]
        command = serialization.loads(message["body"], kind, message["content-encoding"], accept=[kind])
        replies = control.obey(command["method"], command["arguments"], command["destination"])
        if self.connection.moved is not None and command["method"] != "ping":
            workers = Exchange(exchange, "fanout", durable=False)
            self.connection.forward(message, exchange=workers, declare=[workers])
        if ticket := command.get("ticket"):
            _replies["{routing_key}.{exchange}".format(**command["reply_to"])] = [
                self.prepare_message(
                    json.dumps(one), 0, "application/json", "utf-8", {"ticket": ticket}, {"delivery_tag": ticket}
                )
                for one in replies
            ]

    def basic_consume(self, queue: str, *args: Any, **options: Any) -> None:
        """Refuse a worker of Celery. Only replies to commands can be consumed."""
        if queue not in _replies:
            raise NotImplementedError(
                "only `supervisor run --celery` runs the tasks of this transport. To empty the old broker, start "
                "Celery's workers without the setting broker_transport"
            )
        super().basic_consume(queue, *args, **options)

    def _get(self, queue: str, timeout: float | None = None) -> Any:
        if not _replies.get(queue):
            raise Empty
        return _replies[queue].pop()

    def _new_queue(self, queue: str, **declared: Any) -> None:
        self.connection.queues[queue] = declared

    def _delete(self, queue: str, *_: Any, **__: Any) -> None:
        self.connection.queues.pop(queue, None)
        _replies.pop(queue, None)

    def _has_queue(self, queue: str, **_: Any) -> bool:
        raise NotImplementedError(f"this transport does not count the jobs of {queue!r}: see `supervisor status`")

    def _purge(self, queue: str) -> int:
        raise NotImplementedError(f"this transport purges nothing: use `supervisor jobs cancel --queue {queue}`")


class Transport(virtual.Transport):
    """Celery's `broker_transport`. Jobs go to SUPERVISOR_DATABASE_URL, or to Django's database.

    `broker_transport_options` may have `queues`, the names of the only queues that have moved. Tasks of the others go
    to `broker_url`, at once and outside of any transaction. `beat` says whether supervisors fire the schedules. By
    default they do unless `queues` is given.

    Priorities keep the order of the old broker. A larger number runs first if `broker_url` is one of RabbitMQ, or if
    it is none of Redis and the queue has a maximum priority. Otherwise a smaller one does.

    A task's job has the unique key `celery:` and the task's id. `revoke` cancels it. With `terminate` its worker is
    killed, whatever signal you name. A task that is sent with a revoked id or stamp is cancelled if it is to start
    within three hours. A retry with another queue, priority or time limit is a new job. `ping` lists the supervisors
    that the database knows as running.
    """

    Channel = JobChannel
    can_parse_url = True  # the address of the old broker stays as it is
    driver_type = driver_name = "supervisor"
    connection_errors = (*virtual.Transport.connection_errors, DatabaseUnavailable)
    recoverable_connection_errors = connection_errors
    recoverable_channel_errors = ()

    def __init__(self, client: Any, **options: Any) -> None:
        super().__init__(client, **options)
        client.hostname = client.hostname or "supervisor://"  # kombu warns if there is none
        self.moved = moved_queues(client.transport_options)
        self.queues: dict[str, dict[str, Any]] = {}

    def driver_version(self) -> str:
        """The release of pg-supervisor."""
        return VERSION

    def forward(self, message: dict[str, Any], **route: Any) -> None:
        """Publish *message* to the old broker."""
        properties = {name: value for name, value in message["properties"].items() if name != "delivery_info"}
        if "expiration" in properties:
            properties["expiration"] = int(properties["expiration"]) / 1000
        self._old.Producer().publish(
            message["body"], content_type=message["content-type"], content_encoding=message["content-encoding"],
            headers=message["headers"], retry=True, retry_policy={"max_retries": 3}, **{**properties, **route},
        )  # fmt: skip

    def close_connection(self, connection: Any) -> None:
        """Close the connection to the old broker too."""
        if (old := self.__dict__.pop("_old", None)) is not None:
            old.release()
        super().close_connection(connection)

    @cached_property
    def _old(self) -> Any:
        client = self.client
        if client.hostname.startswith("supervisor:"):
            raise InvalidJob("broker_url", "must name the old broker while broker_transport_options has `queues`")
        options = {name: value for name, value in client.transport_options.items() if name not in ("queues", "beat")}
        login = {"userid": client.userid, "password": client.password, "login_method": client.login_method}
        return Connection(client.alt or client.hostname, ssl=client.ssl, transport_options=options, **login)
