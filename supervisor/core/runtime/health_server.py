"""The HTTP server for /livez, /readyz and /metrics of a supervisor, a relay or a consumer.

    main loop --facts--> Health <--reads-- a thread for each client <--HTTP-- probes, Prometheus

The server never waits for the database, other processes or the main loop, so it always responds promptly. It knows
only the state that the main loop last recorded, and how old that is.

    /livez    200 while the main loop runs. The database does not matter here: a restart would not repair it
    /readyz   200 while the process does its work; else 503 with the reasons
    /metrics  the metrics of all processes

Always true: the server has at most `MAX_CONNECTIONS` clients. It drops a silent client after `CLIENT_TIMEOUT_S`, and
the oldest to make room for a new one. No response contains a name, an address or any external text, except in
`start_errors`.

Elsewhere: the metrics (core/metrics/); what counts as healthy (service/parent/health.py, outbox/standalone.py).
"""

import errno
import json
import socket
import threading
import time
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from http.server import BaseHTTPRequestHandler
from socketserver import ThreadingTCPServer
from typing import Any, Final, Protocol

from supervisor.errors import SettingsInvalid

STALE_S: Final = 10.0  # a main loop that has not run for so long is stuck
CLIENT_TIMEOUT_S: Final = 10.0
MAX_CONNECTIONS: Final = 64
METRICS_TYPE: Final = "text/plain; version=0.0.4; charset=utf-8"
_NO_DESCRIPTOR_PAUSE_S: Final = 0.2


class Health(Protocol):
    """The facts behind /livez and /readyz. The server calls these methods from its own threads."""

    def live(self) -> tuple[bool, dict[str, Any]]:
        """Whether the main loop runs, and the answer of /livez."""

    def ready(self) -> tuple[bool, dict[str, Any]]:
        """Whether the process does its work, and the answer of /readyz."""


class HealthServer(ThreadingTCPServer):  # HTTPServer would look up the machine's name
    """The server; `start` binds its port and returns, `stop` closes it.

    Args:
        render: Makes the page of /metrics.
        host: An IPv4 or IPv6 address or a name; "::" accepts IPv4 too.
        port: 0 picks a free port; the attribute `port` then has its number.
    """

    daemon_threads = True
    timeout = 2.0  # for noticing a stop, on systems that cannot interrupt the wait for a client

    def __init__(self, state: Health, render: Callable[[], bytes], *, host: str, port: int) -> None:
        super().__init__((host, port), _Request, bind_and_activate=False)
        self.socket.close()  # `start` makes one that fits the address
        self._host = host
        self.port = port
        self.state = state
        self._render = render
        self._renderer = ThreadPoolExecutor(max_workers=1, thread_name_prefix="metrics-page")
        self._page: Future[bytes] | None = None
        self._clients: list[socket.socket] = []
        self._lock = threading.Lock()
        self._is_stopped = False
        self._thread = threading.Thread(target=self._serve, name="health", daemon=True)

    def start(self) -> None:
        """Bind the port, and serve from a thread. Raises SettingsInvalid."""
        self.socket = _listen(self._host, self.port)
        self.port = self.socket.getsockname()[1]
        self._thread.start()

    def stop(self) -> None:
        """Close the server; clients that still wait for an answer are disconnected."""
        self._is_stopped = True
        _disconnect(self.socket)
        if self._thread.is_alive():
            self._thread.join(5)
        self.server_close()
        with self._lock:
            for client in self._clients:
                _disconnect(client)
        self._renderer.shutdown(wait=False, cancel_futures=True)

    def metrics(self) -> bytes:
        """The page of /metrics; clients that ask at the same time share one page."""
        with self._lock:
            if self._page is None or self._page.done():
                self._page = self._renderer.submit(self._render)
            page = self._page
        return page.result(CLIENT_TIMEOUT_S)

    def get_request(self) -> tuple[socket.socket, Any]:
        """Accept a client. Without a free descriptor, pause: the library would try again at once."""
        try:
            return self.socket.accept()
        except OSError as error:
            if error.errno in (errno.EMFILE, errno.ENFILE):
                time.sleep(_NO_DESCRIPTOR_PAUSE_S)
            raise

    def process_request(self, request: Any, client_address: Any) -> None:
        """Start the thread of a new client, at the cost of the oldest one if there are too many."""
        with self._lock:
            if len(self._clients) >= MAX_CONNECTIONS:
                _disconnect(self._clients.pop(0))
            self._clients.append(request)
        super().process_request(request, client_address)

    def close_request(self, request: Any) -> None:
        """Forget a client."""
        with self._lock, suppress(ValueError):  # it has made room for another
            self._clients.remove(request)
        super().close_request(request)

    def _serve(self) -> None:
        while not self._is_stopped:
            self.handle_request()


class _Request(BaseHTTPRequestHandler):
    server: HealthServer
    timeout = CLIENT_TIMEOUT_S
    protocol_version = "HTTP/1.1"

    def handle(self) -> None:
        with suppress(OSError):  # a probe that breaks its connection is not worth a log line
            self.handle_one_request()

    def log_message(self, *_args: Any) -> None:
        """Log no requests."""

    def send_error(self, code: int, *_texts: Any) -> None:  # the default quotes the request
        self._send_json(405 if code == 501 else code, {"error": "GET or HEAD only"})

    def do_GET(self) -> None:
        path = self.path.partition("?")[0]
        if path == "/metrics":
            try:
                page = self.server.metrics()
            except Exception as error:
                self._send_json(500, {"error": type(error).__name__})
            else:
                self._send(200, METRICS_TYPE, page)
        elif path in ("/livez", "/readyz"):
            ok, answer = self.server.state.live() if path == "/livez" else self.server.state.ready()
            self._send_json(200 if ok else 503, answer)
        else:
            self._send_json(404, {"paths": ["/livez", "/readyz", "/metrics"]})

    do_HEAD = do_GET

    def _send_json(self, status: int, answer: dict[str, Any]) -> None:
        self._send(status, "application/json", json.dumps(answer).encode() + b"\n")

    def _send(self, status: int, content_type: str, body: bytes) -> None:
        self.send_response_only(status)
        self.send_header("Content-Type", content_type)
        self.send_header("Content-Length", str(len(body)))
        self.send_header("Cache-Control", "no-store")
        self.send_header("X-Content-Type-Options", "nosniff")
        self.send_header("Connection", "close")
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(body)


def _listen(host: str, port: int) -> socket.socket:
    try:
        family, _, _, _, address = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE)[0]
    except OSError, UnicodeError:
        raise SettingsInvalid([f"SUPERVISOR_HEALTH_HOST={host}: no such address"]) from None
    try:
        return socket.create_server(address, family=family, backlog=128, dualstack_ipv6=address[0] == "::")
    except (OSError, ValueError) as error:
        setting = f"SUPERVISOR_HEALTH_PORT={port}"
        problems = {
            errno.EADDRINUSE: f"{setting}: in use on {host}: choose another, or auto for a free one, or off for none",
            errno.EACCES: f"{setting}: permission denied: ports below 1024 need a privilege",
        }
        other = f"SUPERVISOR_HEALTH_HOST={host}: cannot be bound: {error}"
        raise SettingsInvalid([problems.get(getattr(error, "errno", 0), other)]) from None


def _disconnect(sock: socket.socket) -> None:
    """End the socket's connection, which wakes the thread that waits on it."""
    with suppress(OSError):
        sock.shutdown(socket.SHUT_RDWR)
