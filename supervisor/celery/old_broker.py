"""The broker that an application still uses for the queues that have not moved."""

from collections import deque
from typing import Any

from kombu import Connection, Consumer, Exchange, Queue

from supervisor.errors import InvalidJob


class OldBroker:
    """A connection to the `broker_url` of kombu's connection *client*. It opens at its first use."""

    def __init__(self, client: Any) -> None:
        if client.hostname.startswith("supervisor:"):
            raise InvalidJob("broker_url", "must name the old broker while broker_transport_options has `queues`")
        options = {name: value for name, value in client.transport_options.items() if name not in ("queues", "beat")}
        login = {"userid": client.userid, "password": client.password, "login_method": client.login_method}
        self._conn = Connection(client.alt or client.hostname, ssl=client.ssl, transport_options=options, **login)
        self._received: deque[Any] = deque()

    def publish(self, message: dict[str, Any], **route: Any) -> None:
        """Publish *message* unchanged."""
        properties = {name: value for name, value in message["properties"].items() if name != "delivery_info"}
        if "expiration" in properties:
            properties["expiration"] = int(properties["expiration"]) / 1000
        self._conn.Producer().publish(
            message["body"], content_type=message["content-type"], content_encoding=message["content-encoding"],
            headers=message["headers"], retry=True, retry_policy={"max_retries": 3}, **{**properties, **route},
        )  # fmt: skip

    def broadcast(self, message: dict[str, Any], exchange: str) -> None:
        """Send a command of the remote control to the old workers."""
        workers = Exchange(exchange, "fanout", durable=False)
        self.publish(message, exchange=workers, declare=[workers])

    def listen(self, queue: Queue) -> None:
        """Receive the replies that workers send to *queue*, until `close`."""
        self._connect()
        self._replies = Consumer(self._conn.default_channel, [queue], no_ack=True, on_message=self._received.append)
        self._replies.consume()

    def next_reply(self, timeout: float | None) -> Any:
        """The next reply, as a message of kombu. Raises TimeoutError."""
        while not self._received:
            self._conn.drain_events(timeout=timeout)
        return self._received.popleft()

    def stop_listening(self) -> None:
        """Remove the queue of the replies, and close the connection."""
        try:
            self._replies.cancel()
            self._replies.channel.after_reply_message_received(self._replies.queues[0].name)
        finally:
            self.close()

    def declare_passively(self, queue: str) -> Any:
        """The name of *queue* with its numbers of messages and consumers. Raises ChannelError if it is unknown."""
        self._connect()
        with self._conn.channel() as channel:
            return channel.queue_declare(queue=queue, passive=True)

    def length(self, queue: str) -> int:
        """The number of messages in *queue*. Redis does not know a queue that is empty."""
        try:
            return int(self.declare_passively(queue).message_count)
        except self._conn.channel_errors as error:
            if str(getattr(error, "reply_code", None)) != "404":
                raise
            return 0

    def redis_client(self) -> Any:
        """The client of the old broker, if that is Redis. Raises AttributeError otherwise."""
        self._connect()
        return self._conn.default_channel.client

    def purge(self, queue: str) -> int:
        """Remove the messages of *queue*, and return their number."""
        self._connect()
        try:
            with self._conn.channel() as channel:
                return int(channel.queue_purge(queue) or 0)
        except self._conn.channel_errors as error:
            if getattr(error, "code", None) != 404:
                raise
            return 0

    def close(self) -> None:
        """Close the connection."""
        self._conn.release()

    def _connect(self) -> None:
        """Try each URL once. Raises kombu's OperationalError."""
        self._conn.ensure_connection(max_retries=max(len(self._conn.alt) - 1, 0))
