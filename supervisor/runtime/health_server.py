"""The HTTP server for /livez, /readyz and /metrics of a supervisor, a relay or a consumer.

    main loop --facts--> Health <--reads-- health thread <--HTTP-- probes, Prometheus

The server runs in its own thread, with its own event loop, and another thread renders the metrics. It never waits for
the database, other processes or the main loop, so it always responds promptly. It knows only the state that the main
loop last recorded, and how old that is.

    /livez    200 while the main loop runs. The database does not matter here: a restart would not repair it
    /readyz   200 while the process does its work; else 503 with the reasons
    /metrics  the metrics of all processes

Always true: the server has at most `MAX_CONNECTIONS` clients. It drops a slow client after `CLIENT_TIMEOUT_S`, or
earlier to make room for a new one. No response contains a name, an address or any external text, except in
`start_errors`.

Elsewhere: the metrics (metrics/); what counts as healthy (parent/health.py, outbox/standalone.py).
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
import json
import socket
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Final, Protocol

from supervisor.errors import SettingsInvalid

STALE_S: Final = 10.0  # a main loop that has not run for so long is stuck
CLIENT_TIMEOUT_S: Final = 10.0
MAX_CONNECTIONS: Final = 64
MAX_REQUEST: Final = 8192
JSON_TYPE: Final = "application/json"
METRICS_TYPE: Final = "text/plain; version=0.0.4; charset=utf-8"


class Health(Protocol):
    """The facts behind /livez and /readyz. The server calls these methods from its own thread."""

    def live(self) -> tuple[bool, dict[str, Any]]:
        """Whether the main loop runs, and the answer of /livez."""

    def ready(self) -> tuple[bool, dict[str, Any]]:
        """Whether the process does its work, and the answer of /readyz."""


class HealthServer:
    """The server; `start` binds its port and returns, `stop` closes it.

    Args:
        render: Makes the page of /metrics.
        host: An IPv4 or IPv6 address or a name; "::" accepts IPv4 too.
        port: 0 picks a free port; the attribute `port` then has its number.
    """

    def __init__(self, state: Health, render: Callable[[], bytes], *, host: str, port: int) -> None:
        self._state = state
        self._render = render
        self._host = host
        self._wanted_port = port
        self.port = 0
        self._socket: socket.socket | None = None
        self._thread: threading.Thread | None = None
        self._loop: asyncio.AbstractEventLoop | None = None
        self._stop: asyncio.Event | None = None
        self._clients: dict[asyncio.Task[None], asyncio.StreamWriter] = {}
        self._render_executor = ThreadPoolExecutor(max_workers=1, thread_name_prefix="metrics-page")
        self._pending_page: asyncio.Future[bytes] | None = None

    def start(self) -> None:
        """Bind the port, and serve from a thread.

        Raises:
            SettingsInvalid: The address cannot be bound.
        """
        self._socket = self._bind()
        self.port = self._socket.getsockname()[1]
        started = threading.Event()
        self._thread = threading.Thread(target=self._run, args=(started,), name="health", daemon=True)
        self._thread.start()
        started.wait(10)

    def stop(self) -> None:
        """Close the server; clients that still wait for an answer are disconnected."""
        if self._thread is None or self._loop is None or self._stop is None:
            return
        with contextlib.suppress(RuntimeError):  # its loop is closed already
            self._loop.call_soon_threadsafe(self._stop.set)
        self._thread.join(5)
        self._thread = None
        self._render_executor.shutdown(wait=False, cancel_futures=True)

    def _bind(self) -> socket.socket:
        try:
            addresses = socket.getaddrinfo(
                self._host, self._wanted_port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE
            )
        except (OSError, UnicodeError):
            raise SettingsInvalid([f"SUPERVISOR_HEALTH_HOST={self._host}: no such address"]) from None
        family, _, _, _, address = addresses[0]
        sock = socket.socket(family, socket.SOCK_STREAM)
        try:
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            if family == socket.AF_INET6:
                sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0 if address[0] == "::" else 1)
            sock.bind(address)
            sock.listen(128)
        except OSError as error:
            sock.close()
            raise SettingsInvalid([self._bind_error(error)]) from None
        sock.setblocking(False)
        return sock

    def _bind_error(self, error: OSError) -> str:
        port = f"SUPERVISOR_HEALTH_PORT={self._wanted_port}"
        if error.errno == errno.EADDRINUSE:
            return f"{port}: in use on {self._host}: choose another, or auto for a free one, or off for none"
        if error.errno == errno.EACCES:
            return f"{port}: permission denied: ports below 1024 need a privilege"
        return f"SUPERVISOR_HEALTH_HOST={self._host}: cannot be bound: {error.strerror}"

    def _run(self, started: threading.Event) -> None:
        # Not uvloop: the standard loop is fast enough here, and its failures are well known.
        with asyncio.Runner(loop_factory=asyncio.SelectorEventLoop) as runner:
            runner.run(self._serve(started))

    async def _serve(self, started: threading.Event) -> None:
        self._loop = asyncio.get_running_loop()
        self._loop.set_exception_handler(lambda *_: None)  # a probe that breaks its connection is not worth a log line
        self._stop = asyncio.Event()
        server = await asyncio.start_server(self._handle_client, sock=self._socket, limit=MAX_REQUEST)
        started.set()
        await self._stop.wait()
        # Connections that were just accepted must reach `_handle_client` first. Otherwise nothing closes them, and
        # Python 3.13 prints an error from their destructors.
        self._loop.remove_reader(server.sockets[0].fileno())
        while asyncio.all_tasks() - {asyncio.current_task(), *self._clients}:  # noqa: ASYNC110 - only a few turns
            await asyncio.sleep(0)
        server.close()
        for task, writer in list(self._clients.items()):
            writer.transport.abort()
            task.cancel()
        await asyncio.gather(*self._clients, return_exceptions=True)

    async def _handle_client(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        task = asyncio.current_task()
        assert task is not None
        while len(self._clients) >= MAX_CONNECTIONS:  # drop the oldest client: it is the slowest
            oldest = next(iter(self._clients))
            self._clients.pop(oldest).transport.abort()
            oldest.cancel()
        self._clients[task] = writer
        try:
            async with asyncio.timeout(CLIENT_TIMEOUT_S):
                head = await reader.readuntil(b"\r\n\r\n")
                writer.write(await self._respond(head))
                await writer.drain()
                writer.close()
                await writer.wait_closed()
        except (OSError, TimeoutError, asyncio.IncompleteReadError, asyncio.LimitOverrunError):
            writer.transport.abort()
        finally:
            self._clients.pop(task, None)

    async def _respond(self, head: bytes) -> bytes:
        method, _, target = head.partition(b"\r\n")[0].partition(b" ")
        path = target.partition(b" ")[0].partition(b"?")[0]
        if method not in (b"GET", b"HEAD"):
            return _response(405, JSON_TYPE, _json({"error": "GET or HEAD only"}))
        body_wanted = method == b"GET"
        if path == b"/metrics":
            try:
                return _response(200, METRICS_TYPE, await self._metrics(), body_wanted)
            except Exception as error:
                return _response(500, JSON_TYPE, _json({"error": type(error).__name__}), body_wanted)
        if path == b"/livez":
            ok, answer = self._state.live()
        elif path == b"/readyz":
            ok, answer = self._state.ready()
        else:
            return _response(404, JSON_TYPE, _json({"paths": ["/livez", "/readyz", "/metrics"]}), body_wanted)
        return _response(200 if ok else 503, JSON_TYPE, _json(answer), body_wanted)

    async def _metrics(self) -> bytes:
        """The page of /metrics; clients that ask at the same time share one page."""
        if self._pending_page is None or self._pending_page.done():
            assert self._loop is not None
            self._pending_page = self._loop.run_in_executor(self._render_executor, self._render)
        return await asyncio.shield(self._pending_page)


_REASONS: Final = {
    200: "OK", 404: "Not Found", 405: "Method Not Allowed", 500: "Internal Server Error", 503: "Service Unavailable",
}  # fmt: skip


def _response(status: int, content_type: str, body: bytes, body_wanted: bool = True) -> bytes:
    head = (
        f"HTTP/1.1 {status} {_REASONS[status]}\r\nContent-Type: {content_type}\r\nContent-Length: {len(body)}\r\n"
        "Cache-Control: no-store\r\nX-Content-Type-Options: nosniff\r\nConnection: close\r\n\r\n"
    )
    return head.encode() + (body if body_wanted else b"")


def _json(answer: dict[str, Any]) -> bytes:
    return json.dumps(answer).encode() + b"\n"
