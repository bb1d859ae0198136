"""Serves the dashboard over HTTP, alone or as a child process of the service.

    supervisor dashboard                 bind --> serve until SIGTERM or SIGINT
    supervisor run, with a port set      the parent starts `python -m supervisor.dashboard` and sends it the settings
                                         on its standard input; end of file there means that the parent has ended

Always true: an address that cannot be bound is reported in one line. The dashboard stops within seconds and does not
wait longer for unfinished pages.

Elsewhere: the application (app.py); how the service starts and restarts the child
(service/parent/workers/processes/side_process.py).
"""

import asyncio
import contextlib
import errno
import socket
from collections.abc import AsyncIterator, Callable, Iterator
from typing import Final

import uvicorn

from supervisor.core.runtime.log import get_logger
from supervisor.core.runtime.platform.loops import on_stop_signals
from supervisor.core.runtime.platform.windows import is_windows
from supervisor.core.runtime.stop_signals import StopSignals
from supervisor.core.settings import Settings
from supervisor.dashboard import DEFAULT_PORT
from supervisor.dashboard.app import Dashboard
from supervisor.errors import SettingsInvalid

_SHUTDOWN_TIMEOUT_S: Final = 2
_KEEP_ALIVE_S: Final = 15
_MAX_CONNECTIONS: Final = 200

log = get_logger("dashboard")


def bind(settings: Settings) -> socket.socket:
    """A listening socket at the dashboard's address. Raises SettingsInvalid if the address cannot be bound."""
    host = settings.dashboard_host
    port = DEFAULT_PORT if settings.dashboard_port is None else settings.dashboard_port
    try:
        address_infos = socket.getaddrinfo(host.strip("[]"), port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE)
    except OSError, UnicodeError:
        raise SettingsInvalid([f"SUPERVISOR_DASHBOARD_HOST={host}: no such address"]) from None
    family, _, _, _, address = address_infos[0]
    sock = socket.socket(family, socket.SOCK_STREAM)
    try:
        if not is_windows():  # there it would allow a port that another program listens on
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        sock.bind(address)
        sock.listen(128)
    except OSError as error:
        sock.close()
        reasons = {
            errno.EADDRINUSE: f"in use on {host}: choose another, or auto for a free one",
            errno.EACCES: "not permitted: ports below 1024 need a privilege",
        }
        reason = reasons.get(error.errno or 0, f"cannot be bound on {host}: {error.strerror}")
        raise SettingsInvalid([f"SUPERVISOR_DASHBOARD_PORT={port}: {reason}"]) from None
    sock.setblocking(False)
    return sock


class _Server(uvicorn.Server):
    """uvicorn without its signal handlers: these raise the signal again at the end, which would kill the process."""

    @contextlib.contextmanager
    def capture_signals(self) -> Iterator[None]:
        yield


async def serve(
    settings: Settings,
    database_url: str | None,
    *,
    on_serving: Callable[[str], None] | None = None,
    until: asyncio.Event | None = None,
) -> None:
    """Serve until SIGTERM or SIGINT arrives, or *until* is set.

    Args:
        database_url: None serves all databases of the settings' list.
        on_serving: Called with the dashboard's address as soon as it is bound.

    Raises:
        SettingsInvalid: The address cannot be bound, or the dashboard would be open to everybody.
    """
    # This opens nothing: it checks whether other machines could get in without a token or a password.
    if problem := settings.open_dashboard():
        raise SettingsInvalid([problem])
    sock = bind(settings)
    server = _Server(
        uvicorn.Config(
            Dashboard(settings, database_url),
            log_config=None,
            log_level="warning",  # this module logs the start and the stop itself
            access_log=False,
            server_header=False,
            root_path=settings.dashboard_root_path,
            timeout_keep_alive=_KEEP_ALIVE_S,
            timeout_graceful_shutdown=_SHUTDOWN_TIMEOUT_S,
            limit_concurrency=_MAX_CONNECTIONS,
        )
    )
    address = f"http://{_host(sock, settings)}:{sock.getsockname()[1]}{settings.dashboard_root_path}/"
    async with _stopped_by(server, until or asyncio.Event()):
        log.info("dashboard.serving", address=address, read_only=settings.dashboard_read_only)
        if on_serving is not None:
            on_serving(address)
        await server.serve(sockets=[sock])
    log.info("dashboard.stopped")


@contextlib.asynccontextmanager
async def _stopped_by(server: uvicorn.Server, until: asyncio.Event) -> AsyncIterator[None]:
    loop, signals = asyncio.get_running_loop(), StopSignals()

    def stop(signum: int) -> None:
        server.force_exit |= signals.note_signal(signum)
        server.should_exit = True

    async def wait() -> None:
        await until.wait()
        server.should_exit = True

    stop_task = loop.create_task(wait())
    try:
        with on_stop_signals(stop):
            yield
    finally:
        stop_task.cancel()


def _host(sock: socket.socket, settings: Settings) -> str:
    host = settings.dashboard_host.strip("[]")
    return f"[{host}]" if sock.family == socket.AF_INET6 else host
