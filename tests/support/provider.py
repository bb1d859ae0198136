"""A provider on loopback that can be away, and handlers that need it.

    with Provider() as provider:          its address goes to the service as PROVIDER_URL
        provider.leave()                  connections are refused, as by a host without the server

It counts the calls that it served, by the second, so a test sees the rate.
"""

import os
import socket
import threading
import time
import urllib.request
from collections import Counter
from dataclasses import dataclass
from typing import Final, Self

from supervisor import Batch, Unavailable, handler

_ANSWER: Final = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\nConnection: close\r\n\r\nok"


class Provider:
    """Answers each request at once, or refuses connections."""

    def __init__(self) -> None:
        self.port = 0
        self.served: Counter[int] = Counter()
        """How many requests it has served in each tenth of a second (monotonic)."""

    @property
    def url(self) -> str:
        return f"http://127.0.0.1:{self.port}/"

    def leave(self) -> None:
        """Refuse connections from now on."""
        if self._thread.is_alive():
            self._listener.shutdown(socket.SHUT_RDWR)  # this ends the wait in `accept`
            self._thread.join()
        self._listener.close()

    def come_back(self) -> None:
        """Serve again."""
        self._listener = socket.create_server(("127.0.0.1", self.port), backlog=128)
        self.port = self._listener.getsockname()[1]
        self._thread = threading.Thread(target=self._serve)
        self._thread.start()

    def _serve(self) -> None:
        while True:
            try:
                conn, _ = self._listener.accept()
            except OSError:
                return
            with conn:
                try:
                    conn.settimeout(1.0)
                    conn.recv(4096)
                    conn.sendall(_ANSWER)
                except OSError:  # the worker was killed
                    continue
            self.served[int(time.monotonic() * 10)] += 1

    def __enter__(self) -> Self:
        self.come_back()
        return self

    def __exit__(self, *_: object) -> None:
        self.leave()


def _call() -> None:
    with urllib.request.urlopen(os.environ["PROVIDER_URL"], timeout=5) as answer:
        answer.read()


@handler("p.charge", needs="provider", max_attempts=3)
def charge(number: int) -> None:
    """An error of its client says that the provider is away."""
    _call()


@handler("p.told", max_attempts=3)
def told(number: int) -> None:
    """Raise Unavailable without declaring a need."""
    try:
        _call()
    except OSError as error:
        raise Unavailable("provider", reason="no answer") from error


@handler("p.bug", needs="provider", max_attempts=3, backoff=lambda attempt: 0.01)
def bug(number: int) -> None:
    """It never reaches the provider."""
    raise KeyError("amount")


@handler("p.alone", needs="provider", max_attempts=3, backoff=lambda attempt: 0.01)
def alone(number: int) -> None:
    """Only this job lacks the provider."""
    raise ConnectionError("its own address is wrong")


@handler("p.tenant", needs="provider:{tenant}", max_attempts=3)
async def of_tenant(tenant: str) -> None:
    """The provider of one tenant is away."""
    if tenant == "7" and os.path.exists(os.environ["TENANT_AWAY"]):
        raise ConnectionRefusedError("tenant 7")


@dataclass
class Mail:
    """An item of a batch."""

    tenant: str


@handler("p.together", needs="provider:{tenant}", max_attempts=3, batch=10)
async def together(mails: Batch[Mail]) -> list[Exception | None]:
    """Each item fails by itself."""
    away = os.path.exists(os.environ["TENANT_AWAY"])
    return [ConnectionRefusedError("tenant 7") if away and mail.tenant == "7" else None for mail in mails]


@handler("p.other", max_attempts=3)
async def other(number: int) -> None:
    """It needs nothing."""
