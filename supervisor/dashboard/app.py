"""The ASGI application: one Dashboard for one database, or for a list of them.

    SecurityHeaders --> Dashboard: checks the host and the sender --> Starlette: routes --> pages
                                                                        '--> errors, as a page or as JSON

An application does not pass its startup and shutdown on to an application mounted in it. So the dashboard opens
connections when a user opens a page, and closes them after a while without requests.
"""

import asyncio
import re
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager, suppress
from dataclasses import replace
from functools import partial
from typing import Any
from urllib.parse import quote, urlencode

from starlette.applications import Starlette
from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import RedirectResponse, Response
from starlette.types import Receive, Scope, Send

from supervisor.core.db import statements
from supervisor.core.db.connections.dashboard_pool import acting_user
from supervisor.core.runtime.log import LogThrottle, get_logger
from supervisor.core.runtime.version import VERSION
from supervisor.core.settings import Settings
from supervisor.dashboard import csrf, flash, forms, refusals
from supervisor.dashboard.access import AccessGuard
from supervisor.dashboard.action_routes import ACTIONS
from supervisor.dashboard.cookies import DASHBOARD_ROOT_SCOPE_KEY
from supervisor.dashboard.database_view import DatabaseView
from supervisor.dashboard.error_pages import RequestRefused, page_for_error
from supervisor.dashboard.headers import SecurityHeaders
from supervisor.dashboard.navigation import DATABASES, NAV, database_path
from supervisor.dashboard.permissions import Permissions
from supervisor.dashboard.render import (
    Page,
    as_html,
    as_json,
    dashboard_root_path,
    wants_json,
)
from supervisor.dashboard.routes import Endpoint, routes
from supervisor.dashboard.submissions import Submission
from supervisor.dashboard.users import DashboardUser, UserSource, known_user, with_name
from supervisor.errors import SupervisorError

_IS_REFUSED_SCOPE_KEY = "supervisor.is_refused"
_HUGE_ID = re.compile("/jobs/[0-9]{20}")
_USER_SCOPE_KEY = "supervisor.user"  # in the scope of a request
UNCHECKED_SCOPE_KEY = "supervisor.unchecked"
"""Django's view puts a RefusedForm there if it has not admitted the user. Only static files are still served."""

log = get_logger("dashboard")


class _UnknownVisitor(RequestRefused):
    """The application that mounts the dashboard does not know the visitor."""


class Dashboard:
    """The dashboard as an ASGI application. Create it with `supervisor.dashboard.dashboard_app`."""

    def __init__(
        self,
        settings: Settings,
        database_url: str | None,
        *,
        guarded_elsewhere: bool = False,
        user: UserSource | None = None,
        require_user: bool = False,
        has_trials: bool = True,
        prefix: str | None = None,
    ) -> None:
        statements.preload()
        self.settings = settings
        self._user_source = user
        self._requires_user = require_user
        self.has_trials = has_trials
        self._prefix = prefix
        self._views: dict[str | None, DatabaseView] = {}
        if database_url is not None:
            self._views[None] = DatabaseView(settings, database_url, has_trials=has_trials)
        else:
            for database in map(settings.of, settings.database_names):
                assert database.database_url is not None
                self._views[database.database_name] = DatabaseView(
                    database, database.database_url.get_secret_value(), has_trials=has_trials
                )
        urls = database_url or (settings.databases.get_secret_value() if settings.databases else "")
        self.guard: AccessGuard = AccessGuard(settings, urls, guarded_elsewhere=guarded_elsewhere)
        self._log_throttle = LogThrottle()
        self._app = Starlette(
            routes=routes(self, self._views),
            exception_handlers={HTTPException: self._error_response, SupervisorError: self._error_response},
            lifespan=self._lifespan,
        )
        self._app_with_headers = SecurityHeaders(self._dispatch)

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Answer one request."""
        if self._prefix is not None and scope["type"] == "http":
            scope = _with_prefix(scope, self._prefix.rstrip("/"))
        await self._app_with_headers(scope, receive, send)

    @asynccontextmanager
    async def _lifespan(self, _: Starlette) -> AsyncIterator[None]:
        yield
        await asyncio.gather(*(view.close() for view in self._views.values()))

    # ---- access

    async def _dispatch(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] != "http":
            await self._app(scope, receive, send)
            return
        if DASHBOARD_ROOT_SCOPE_KEY not in scope:  # Django's view knows the root for certain
            _strip_doubled_root(scope)
        request = Request(scope, receive)
        scope[DASHBOARD_ROOT_SCOPE_KEY] = _root(request)
        refusal: Response | None
        if (unchecked := scope.get(UNCHECKED_SCOPE_KEY)) is not None:
            is_static = request.method == "GET" and _relative_path(request).startswith("/static/")
            refusal = None if is_static else await self._kept_form(request, unchecked)
        else:
            refusal = await self._refusal(request) or await self._identify(request)
        context_token = acting_user.set(_user(request).name)
        try:
            await (refusal or self._app)(scope, receive, send)
        finally:
            acting_user.reset(context_token)

    async def _identify(self, request: Request) -> Response | None:
        """Find the user of an authenticated request. Returns an error page if that fails, or the user is refused."""
        try:
            if self.guard.is_authenticated(request) and not _relative_path(request).startswith("/static/"):
                request.scope[_USER_SCOPE_KEY] = await self._admitted_user(request)
                Permissions.of(request).require(_relative_path(request), request.query_params.getlist("order"))
        except Exception as error:
            if not isinstance(error, HTTPException):
                log.error("dashboard.fault", path=_relative_path(request), exc_info=error)
            if isinstance(error, _UnknownVisitor):
                return await self._kept_form(request, refusals.signed_out(error, dashboard_root_path(request)))
            return await self._error_response(request, error)
        return None

    async def _admitted_user(self, request: Request) -> DashboardUser:
        """The user of an authenticated request. Raises RequestRefused for a visitor whom nobody knows."""
        known = await known_user(request, self._user_source)
        # A header must not let in a visitor whom the application does not know.
        ignores_header = self._requires_user and self._user_source is not None
        header = None if ignores_header else self.settings.dashboard_user_header
        user = with_name(known or DashboardUser(), request, header)
        if (known is None and not self.guard.has_logged_in(request)) or (self._requires_user and not user.name):
            self.refused(request, "a visitor without a name")
            raise _UnknownVisitor(403, "Log in to the application first.")
        return user

    async def _refusal(self, request: Request) -> Response | None:
        if not self.guard.is_allowed_host(request):
            self.refused(request, "an unknown Host header")
            text = (
                "The Host header of this request is not an allowed host. If a proxy serves the dashboard under "
                "another name, set SUPERVISOR_DASHBOARD_ALLOWED_HOSTS to that name."
            )
            return self.answer(request, page_for_error(RequestRefused(403, text)), here="")
        path = _relative_path(request)
        if _HUGE_ID.search(path):  # the router would convert it, which Python refuses for thousands of digits
            no_such_id = RequestRefused(404, f"There is no such job: an id is at most {2**63 - 1}.")
            return self.answer(request, page_for_error(no_such_id), here="")
        if path.startswith("/static/") or path == "/login" or self.guard.is_authenticated(request):
            return None
        if request.headers.get("authorization"):
            self.refused(request, "a wrong Authorization header")
        if self.guard.has_login and path == "/logout" and not wants_json(request):  # the session has ended already
            return RedirectResponse(f"{_root(request)}/login", 303)
        if self.guard.has_login and request.method == "GET" and not wants_json(request):
            return_path = path + (f"?{request.url.query}" if request.url.query else "")
            return RedirectResponse(f"{_root(request)}/login?{urlencode({'to': return_path})}", 303)
        error = RequestRefused(401, "Log in first: this request has no valid token or password.")
        response = await self._kept_form(request, refusals.signed_out(error, dashboard_root_path(request)))
        response.headers["www-authenticate"] = self.guard.challenge
        return response

    async def _kept_form(self, request: Request, refusal: refusals.RefusedForm) -> Response:
        """The page for a visitor who is not admitted. If they have sent a form of the dashboard, the page keeps it."""
        request.scope[_IS_REFUSED_SCOPE_KEY] = True
        items: list[tuple[str, str]] = []
        if request.method == "POST" and _relative_path(request) != "/logout":
            with suppress(RequestRefused):  # a form that cannot be read cannot be kept
                items = await forms.read(request)
        can_resend = bool(items) and csrf.is_own_form(request, self.guard.key, dict(items))
        refusal = replace(refusal, items=items if can_resend else [], can_resend=can_resend)
        if can_resend:
            refusal = replace(refusal, back=self._origin(request, items))
        return self.answer(request, refusals.blank_page(refusal), here="", origin=refusal.back)

    def _origin(self, request: Request, items: list[tuple[str, str]]) -> str:
        """The address of the page from which a form was sent, if it has not reached its route."""
        for name, view in self._views.items():
            root = "" if name is None else database_path(name)
            if action := ACTIONS.get(_relative_path(request).removeprefix(root)):
                with suppress(RequestRefused):  # a form that cannot be read leads to the first page
                    return root + action.origin(Submission(view.answers, request, items))
        return "/"

    def refused(self, request: Request, what: str) -> None:
        """Log that a request was refused because of *what*."""
        client = request.client.host if request.client else None
        self._log_throttle.emit(log.warning, "dashboard.refused", what=what, client=client)

    def note_trouble(self, request: Request, error: SupervisorError) -> None:
        """Log an error of the database."""
        self._log_throttle.emit(log.warning, "dashboard.trouble", reason=str(error), path=_relative_path(request))

    async def form(self, request: Request) -> list[tuple[str, str]]:
        """The fields of a form. Raises RequestRefused if the form does not come from a page of this dashboard."""
        fields = await forms.read(request)
        if not self.guard.has_valid_bearer(request) and (reason := csrf.refusal(request, self.guard.key, dict(fields))):
            self.refused(request, reason)
            is_login = _relative_path(request) == "/login" and not csrf.site_refusal(request)
            if is_login or csrf.is_own_form(request, self.guard.key, dict(fields)):
                raise refusals.TokenOutdated(fields)
            raise RequestRefused(403, f"Nothing was done: {reason}.")
        return fields

    async def command_form(self, request: Request) -> list[tuple[str, str]]:
        """The fields of a form that sends a command. Raises RequestRefused if the user may not send it."""
        fields = await self.form(request)
        if self.settings.dashboard_read_only:
            raise RequestRefused(403, "This dashboard is read-only (SUPERVISOR_DASHBOARD_READ_ONLY).")
        if (user := _user(request)).read_only:
            self.refused(request, f"a command of the read-only user {user.name!r}")
            raise RequestRefused(403, "Your access to this dashboard is read-only.")
        commands = [value for name, value in (*request.query_params.multi_items(), *fields) if name == "order"]
        Permissions.of(request).require(_relative_path(request), commands or [""])
        return fields

    # ---- answers

    def with_error_page(self, endpoint: Endpoint) -> Endpoint:
        """*endpoint*, with a page for unexpected errors. None of them reaches an application that mounts this one."""

        async def guarded_endpoint(request: Request) -> Response:
            try:
                return await endpoint(request)
            except HTTPException, SupervisorError:
                raise
            except Exception as error:
                log.error("dashboard.fault", path=_relative_path(request), exc_info=error)
                return self.answer(request, page_for_error(error), here="")

        return guarded_endpoint

    def answer(self, request: Request, page: Page, *, here: str, origin: str = "/") -> Response:
        """*page* as HTML or JSON, whichever the request asks for. *here* names its entry in the navigation.

        If the page answers a POST, the address *origin* takes its place in the browser's history.
        """
        if wants_json(request):
            return as_json(page.data, page.status)
        is_authorized = self.guard.is_allowed_host(request) and self.guard.is_authenticated(request)
        if (self._requires_user and not _user(request).name) or request.scope.get(_IS_REFUSED_SCOPE_KEY):
            is_authorized = False
        permissions, path = Permissions.of(request), _relative_path(request)
        last_answer = flash.read(request, self.guard.key) if is_authorized else None
        common: Mapping[str, Any] = {
            "here": here,
            "schema": self.settings.schema_,
            "service": self.settings.name,
            "version": VERSION,
            "read_only": self.settings.dashboard_read_only
            or _user(request).read_only
            or permissions.is_read_only(path),
            "may_send": partial(permissions.may_send, path),
            "has_trials": self.has_trials,
            "nav": [link for link in NAV if permissions.may_view(link.path)],
            "user": _user(request).name,
            "is_authorized": is_authorized,
            "can_sign_out": self.guard.has_login and is_authorized,
            "flash": last_answer,
            "address": _root(request) + quote(path) + (f"?{request.url.query}" if request.url.query else ""),
            "query": request.url.query,
            "posted_from": _root(request) + origin if request.method == "POST" else None,
            "document": _json_url(request) if here not in ("", "login") else None,
            **self._database_menu(request, here),
        }
        response = as_html(request, page, common, self.guard.key)
        if last_answer:
            flash.clear(request, response, self.guard.key)
        return response

    def _database_menu(self, request: Request, here: str) -> dict[str, Any]:
        """Which database a page is about, and the same page of each other one."""
        paths = {name: dashboard_root_path(request) + database_path(name) for name in self._views if name is not None}
        if not paths:
            return {"database": self.settings.database_name, "switch": {}}
        current = next((name for name, path in paths.items() if path == _root(request)), None)
        page_path = next((link.path for link in NAV if link.name == here), "/")
        switch = {name: path + page_path for name, path in paths.items()}
        return {"database": current, "switch": switch, "nav": NAV if current else (DATABASES,)}

    async def _error_response(self, request: Request, error: Exception) -> Response:
        if isinstance(error, SupervisorError):
            self.note_trouble(request, error)
        page = refusals.blank_page(error.refusal) if isinstance(error, refusals.TokenOutdated) else None
        response = self.answer(request, page or page_for_error(error), here="")
        if isinstance(error, HTTPException) and error.headers:
            response.headers.update(error.headers)
        return response


def _with_prefix(scope: Scope, prefix: str) -> Scope:
    """*scope* as Starlette's mount would pass it, from a framework that has stripped *prefix* from its path.

    Litestar also strips the server's root path, and appends a slash to every path.
    """
    if "app_root_path" in scope:  # Starlette has mounted the dashboard
        return scope
    root = scope.get("root_path", "").rstrip("/") + prefix
    path = scope["path"].rstrip("/") or "/"
    if not prefix:  # a mount at / takes the first slash with it
        path = "/" + path.removeprefix("/")
    return {**scope, "root_path": root, "path": root + path, DASHBOARD_ROOT_SCOPE_KEY: root}


def _strip_doubled_root(scope: Scope) -> None:
    """Remove the root path once if the path starts with it twice.

    The server puts the root path before the path that it receives. A proxy may have left it there already. That
    does not apply to the path of a mount: below /jobs, the list of jobs really is /jobs/jobs.
    """
    root = scope.get("root_path", "").rstrip("/")
    is_mounted = scope.get("app_root_path", root).rstrip("/") != root
    if root and not is_mounted and (scope["path"] + "/").startswith(f"{root}{root}/"):
        scope["path"] = scope["path"][len(root) :]
        scope["raw_path"] = scope["path"].encode()


def _user(request: Request) -> DashboardUser:
    user: DashboardUser = request.scope.get(_USER_SCOPE_KEY, DashboardUser())
    return user


def _root(request: Request) -> str:
    return str(request.scope.get("root_path", "")).rstrip("/")


def _json_url(request: Request) -> str:
    """The address of the same page as JSON, relative to the dashboard's root."""
    path = _relative_path(request).rstrip("/") or "/overview"
    return f"{path}.json" + (f"?{request.url.query}" if request.url.query else "")


def _relative_path(request: Request) -> str:
    path: str = request.scope["path"]
    root = _root(request)
    return path[len(root) :] or "/" if root and path.startswith(root) else path
