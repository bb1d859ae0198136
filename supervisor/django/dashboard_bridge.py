"""Passes a Django request to the dashboard, which is an ASGI application, and waits for the response.

The dashboard's pool and cache belong to one event loop, but under WSGI there is none that outlives a request. So each
web process starts one in a thread at its first request, under ASGI too.

Always true: a process has one such thread, and one dashboard for each database. Any process can answer any request, so
there are no canaries or dry runs, whose state would be in one of them.

Elsewhere: authentication and permissions (dashboard_view.py); the admin's history (dashboard_history.py).
"""

import asyncio
import os
import threading
from typing import Final

from django.db import connections
from django.http import HttpRequest, HttpResponse
from django.utils.crypto import salted_hmac
from django.utils.encoding import iri_to_uri
from starlette.types import Message, Scope

from supervisor.core.adapters.django import conninfo_of, may_sign_tokens, without_password
from supervisor.core.runtime.tokens import TokenSource, follow_backend
from supervisor.core.settings import Settings
from supervisor.dashboard.app import UNCHECKED_SCOPE_KEY, Dashboard
from supervisor.dashboard.cookies import DASHBOARD_ROOT_SCOPE_KEY
from supervisor.dashboard.error_pages import RequestRefused
from supervisor.dashboard.permissions import PERMISSIONS_SCOPE_KEY, Permissions
from supervisor.dashboard.refusals import RefusedForm, signed_out
from supervisor.dashboard.render import ADMIN_URL_SCOPE_KEY
from supervisor.dashboard.submissions import change_recorder
from supervisor.dashboard.users import DashboardUser
from supervisor.django.dashboard_history import History
from supervisor.errors import SettingsInvalid

_USERNAME_SCOPE_KEY: Final = "supervisor.username"


class _Dashboards:
    """The event loop and the dashboards of one process."""

    def __init__(self) -> None:
        self.loop = asyncio.SelectorEventLoop()
        self._by_alias: dict[str, tuple[str, Dashboard]] = {}
        self._tokens: dict[str, TokenSource] = {}
        threading.Thread(target=self.loop.run_forever, name="supervisor-dashboard", daemon=True).start()

    def of(self, alias: str, conninfo: str) -> Dashboard:
        """The dashboard of a database. After a change of its password, the old dashboard's connections expire.

        A new token is no such change: the dashboard keeps its connections, and fetches a token for each new one.
        """
        has_tokens = may_sign_tokens(connections[alias])
        identity = without_password(conninfo) if has_tokens else conninfo
        if alias not in self._by_alias or self._by_alias[alias][0] != identity:
            if has_tokens:
                self._tokens[alias] = follow_backend(alias, conninfo)
            dashboard = Dashboard(
                Settings.load(database_url=conninfo),
                conninfo,
                guarded_elsewhere=True,
                user=lambda request: DashboardUser(request.scope[_USERNAME_SCOPE_KEY]),
                has_trials=False,
            )
            dashboard.guard.key = salted_hmac(__name__, "forms", algorithm="sha256").digest()
            self._by_alias[alias] = identity, dashboard
        elif has_tokens and alias in self._tokens:
            self._tokens[alias].adopt(conninfo)
        return self._by_alias[alias][1]


_by_process: Final[dict[int, _Dashboards]] = {}  # a fork does not inherit the thread
_lock: Final = threading.Lock()


def respond(
    request: HttpRequest, root: str, path: str, alias: str, permissions: Permissions, admin_url: str | None = None
) -> HttpResponse:
    """The response of the dashboard at *root* to a request for its *path*. Raises SettingsInvalid."""
    scope = {
        **_scope(request, root, path),
        ADMIN_URL_SCOPE_KEY: admin_url,
        PERMISSIONS_SCOPE_KEY: permissions,
        _USERNAME_SCOPE_KEY: str(request.user.get_username()),
    }
    history = History()
    try:
        return _exchange(request, alias, scope, history)
    finally:
        history.save(request.user)


def respond_unchecked(request: HttpRequest, root: str, path: str, alias: str, *, is_outage: bool) -> HttpResponse:
    """A static file, or the page that shows a form again to a user who is signed out or cannot be checked."""
    if is_outage:
        text = "Your login cannot be checked. Nothing was changed. You can send the form again."
        refusal = RefusedForm(503, "The database does not answer", text, [], "/")
    else:
        refusal = signed_out(RequestRefused(401, "Log in to the admin first."), root)
    return _exchange(request, alias, {**_scope(request, root, path), UNCHECKED_SCOPE_KEY: refusal}, History())


def _exchange(request: HttpRequest, alias: str, scope: Scope, history: History) -> HttpResponse:
    if alias not in connections or connections[alias].vendor != "postgresql":
        raise SettingsInvalid([f"the dashboard needs a PostgreSQL database in DATABASES[{alias!r}]"])
    conninfo = conninfo_of(connections[alias])
    with _lock:
        if (dashboards := _by_process.get(os.getpid())) is None:
            dashboards = _by_process[os.getpid()] = _Dashboards()
        dashboard = dashboards.of(alias, conninfo)
    # The dashboard refuses a multipart form, and a middleware may have consumed it.
    body = b"" if request.content_type == "multipart/form-data" else request.body
    start, *parts = asyncio.run_coroutine_threadsafe(_call(dashboard, scope, body, history), dashboards.loop).result()
    response = HttpResponse(b"".join(part.get("body", b"") for part in parts), status=start["status"])
    del response["content-type"]
    for name, value in start["headers"]:
        if name == b"set-cookie":
            response.cookies.load(value.decode("latin-1"))
        else:
            response[name.decode("latin-1")] = value.decode("latin-1")
    return response


def _scope(request: HttpRequest, root: str, path: str) -> Scope:
    headers = {name.lower(): str(value) for name, value in request.headers.items()} | {"host": request.get_host()}
    return {
        "type": "http",
        "http_version": "1.1",
        "method": request.method,
        "scheme": request.scheme,
        "root_path": root,
        "path": root + path,
        "query_string": iri_to_uri(request.META.get("QUERY_STRING", "")).encode(),
        "headers": [(name.encode(), value.encode("latin-1", "replace")) for name, value in headers.items()],
        "client": (request.META.get("REMOTE_ADDR", ""), 0),
        DASHBOARD_ROOT_SCOPE_KEY: root,
    }


async def _call(dashboard: Dashboard, scope: Scope, body: bytes, history: History) -> list[Message]:
    change_recorder.set(history.add)  # each request is a task with its own context
    received: asyncio.Queue[Message] = asyncio.Queue()
    received.put_nowait({"type": "http.request", "body": body})
    sent: list[Message] = []

    async def send(message: Message) -> None:
        sent.append(message)

    await dashboard(scope, received.get, send)
    return sent
