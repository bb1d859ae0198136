"""The addresses of the dashboard. Each page exists as HTML, and as JSON with .json at the end of its address.

GET   /  /charts  /jobs  /jobs/ID  /workflows  /failures  /queues  /schedules  /outbox  /health
                                                   and with .json (the first as /overview.json)
GET   /jobs/ID/retry?from_step=...&new_keys=1      what a retry from that step would repeat
GET   /jobs/open?id=ID                             leads to that job
GET, POST  /jobs/all, /queues/all                  order=..., and the filter of the list: GET asks, POST does it
POST  /jobs/order                                  order=retry|cancel|force|compensate|release, id=...
                                                   order=reschedule, id=..., and a time
                                                   order=retry, id=..., from_step=... or from_start=1, new_keys=1
                                                   order=retry, id=..., dependent=keep|repeat
                                                   order=signal, id=..., signal=... (percent-encoded), value=JSON
                                                   order=send, id=..., topic=... (percent-encoded), value=JSON
                                                   with ask=1, these two only show what would be sent, and the others
                                                   first show several jobs, or the steps that they reverse or repeat
POST  /failures/order                              order=retry|rehearse|canary|stop, failure=..., kind=..., ask=1
POST  /queues/order, /schedules/order, /needs/order          order=..., and the name of the queue, the entry or the need
GET, POST  /schedules/edit?name=...                order=set, cron=..., tz=..., or order=unset; ask=1 only previews
GET, POST  /schedules/backfill?name=...            order=backfill, first=..., last=...; ask=1 only previews
POST  /kinds/order                                           order=pause_kind or resume_kind, and kind
POST  /outbox/order                                order=replay|drop, id=...; with ask=1, a drop first names the events
GET, POST  /login, POST /logout                    if a token is set
GET   /static/...

With several databases, the pages and commands of each are below /db/NAME. Then / shows them all, and /jobs/ID leads to
the database whose range has that id.

The fields and addresses call a command `order`, because programs use them.
"""

import asyncio
import itertools
from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from typing import Protocol
from urllib.parse import urlencode

from starlette.requests import Request
from starlette.responses import RedirectResponse, Response
from starlette.routing import BaseRoute, Mount, Route
from starlette.staticfiles import StaticFiles

from supervisor.core.runtime.id_ranges import DEFAULT, id_range_of
from supervisor.dashboard import cookies, flash, parameters
from supervisor.dashboard.access import COOKIE, SESSION_S, AccessGuard
from supervisor.dashboard.action_routes import ACTIONS, ActionRoute
from supervisor.dashboard.database_view import DatabaseView
from supervisor.dashboard.error_pages import RequestRefused
from supervisor.dashboard.navigation import database_path
from supervisor.dashboard.pages import (
    all_jobs,
    all_queues,
    backfill,
    charts,
    database_health,
    databases,
    failures,
    job,
    jobs,
    outbox,
    overview,
    queues,
    retry,
    schedule,
    schedules,
    workflows,
)
from supervisor.dashboard.refusals import TokenOutdated
from supervisor.dashboard.render import Page, as_json, wants_json
from supervisor.dashboard.submissions import Submission
from supervisor.errors import SupervisorError

PageEndpoint = Callable[[Request], Awaitable[Page]]
Endpoint = Callable[[Request], Awaitable[Response]]
_MAX_RETURN_URL_CHARS = 4_000


class DashboardProtocol(Protocol):
    """What the routes need of the application (app.py). `answer` renders a page, and `refused` logs a refusal."""

    guard: AccessGuard

    def with_error_page(self, endpoint: Endpoint) -> Endpoint: ...
    def answer(self, request: Request, page: Page, *, here: str, origin: str = "/") -> Response: ...
    def refused(self, request: Request, what: str) -> None: ...
    def note_trouble(self, request: Request, error: SupervisorError) -> None: ...
    async def form(self, request: Request) -> list[tuple[str, str]]: ...
    async def command_form(self, request: Request) -> list[tuple[str, str]]: ...


def routes(dashboard: DashboardProtocol, views: Mapping[str | None, DatabaseView]) -> list[BaseRoute]:
    """The routes of one dashboard. *views* has its databases by name, or its only one as None."""
    static = Mount("/static", StaticFiles(packages=[("supervisor.dashboard", "static")]), name="static")
    common_routes: list[BaseRoute] = [
        static,
        Route("/login", dashboard.with_error_page(_login(dashboard)), methods=["GET", "POST"]),
        Route("/logout", dashboard.with_error_page(_logout(dashboard)), methods=["POST"]),
    ]
    named_views = {name: view for name, view in views.items() if name is not None}
    if not named_views:
        return [*common_routes, *_database_routes(dashboard, views[None])]
    lines = {name: databases.DatabaseLine(view.answers) for name, view in named_views.items()}
    index = dashboard.with_error_page(_page_endpoint(dashboard, "databases", lambda _: databases.page(lines)))
    find_job = dashboard.with_error_page(_find_job(lines))
    return [
        *common_routes,
        *(Route(path, index, methods=["GET"]) for path in ("/", "/overview.json")),
        *(Route(path, find_job, methods=["GET"]) for path in ("/jobs/open", "/jobs/{id:int}", "/jobs/{id:int}.json")),
        *(
            Mount(database_path(name), routes=[static, *_database_routes(dashboard, view)])
            for name, view in named_views.items()
        ),
    ]


def _database_routes(dashboard: DashboardProtocol, view: DatabaseView) -> list[BaseRoute]:
    answers, health = view.answers, database_health.HealthPage(view.answers, view.settings)
    pages: list[tuple[str, str, PageEndpoint]] = [
        ("overview", "/", lambda _: overview.page(answers)),
        ("charts", "/charts", lambda request: charts.page(answers, request.query_params)),
        ("jobs", "/jobs/all", lambda request: all_jobs.confirmation_page(answers, request.query_params)),
        ("queues", "/queues/all", lambda request: all_queues.confirmation_page(answers, request.query_params)),
        ("jobs", "/jobs", lambda request: jobs.page(answers, request.query_params, data_only=wants_json(request))),
        ("jobs", "/jobs/{id:int}", lambda request: job.page(answers, request.path_params["id"])),
        (
            "jobs",
            "/jobs/{id:int}/retry",
            lambda request: retry.page(answers, request.path_params["id"], request.query_params),
        ),
        ("workflows", "/workflows", lambda request: workflows.page(answers, request.query_params)),
        ("failures", "/failures", lambda request: failures.page(answers, view.trials, request.query_params)),
        ("queues", "/queues", lambda request: queues.queues(answers, request.query_params)),
        (
            "schedules",
            "/schedules",
            lambda request: schedules.page(answers, request.query_params, is_exact=wants_json(request)),
        ),
        ("schedules", "/schedules/edit", lambda request: schedule.page(answers, request.query_params)),
        ("schedules", "/schedules/backfill", lambda request: backfill.page(answers, request.query_params)),
        ("outbox", "/outbox", lambda request: outbox.page(answers, request.query_params)),
        ("health", "/health", lambda _: health.page()),
    ]
    database_routes: list[BaseRoute] = [
        Route("/jobs/open", dashboard.with_error_page(partial(_open_job, dashboard)), methods=["GET"]),
        *(
            Route(path, dashboard.with_error_page(_action_endpoint(dashboard, view, action)), methods=["POST"])
            for path, action in ACTIONS.items()
        ),
    ]
    for name, path, build_page in pages:
        json_path = "/overview.json" if path == "/" else f"{path}.json"
        endpoint = dashboard.with_error_page(_page_endpoint(dashboard, name, build_page, view))
        database_routes += [Route(json_path, endpoint, methods=["GET"]), Route(path, endpoint, methods=["GET"])]
    return database_routes


def _page_endpoint(
    dashboard: DashboardProtocol, name: str, build_page: PageEndpoint, view: DatabaseView | None = None
) -> Endpoint:
    async def endpoint(request: Request) -> Response:
        if view is not None and flash.read(request, dashboard.guard.key):
            view.answers.invalidate()  # another process may have carried out the command
        return dashboard.answer(request, await build_page(request), here=name)

    return endpoint


def _action_endpoint(dashboard: DashboardProtocol, view: DatabaseView, action: ActionRoute) -> Endpoint:
    async def endpoint(request: Request) -> Response:
        form = Submission(view.answers, request, await dashboard.command_form(request))
        try:
            outcome = await action.carry_out(form, view)
        except (RequestRefused, SupervisorError) as error:
            if form.is_for_program:
                raise
            if isinstance(error, SupervisorError):
                dashboard.note_trouble(request, error)
            outcome = await action.refusal_page(form, view, error)
        if isinstance(outcome, Page):
            return dashboard.answer(request, outcome, here=action.here, origin=action.origin(form))
        if form.is_for_program:
            return as_json(outcome.document(), outcome.status)
        response = _redirect(request, action.address_after(form))
        flash.leave(request, response, dashboard.guard.key, outcome.text, good=outcome.good)
        return response

    return endpoint


async def _open_job(dashboard: DashboardProtocol, request: Request) -> Response:
    try:
        job_id = parameters.job_id(request.query_params)
    except RequestRefused as refusal:
        return dashboard.answer(request, jobs.invalid_filter_page(request.query_params, refusal), here="jobs")
    return _redirect(request, "/jobs" if job_id is None else f"/jobs/{job_id}")


def _find_job(lines: Mapping[str, databases.DatabaseLine]) -> Endpoint:
    async def endpoint(request: Request) -> Response:
        job_id = request.path_params.get("id", parameters.job_id(request.query_params))
        if job_id is None:
            return _redirect(request, "/")
        if (name := next((name for name in lines if job_id in id_range_of(name)), None)) is None:
            raise RequestRefused(
                404,
                f"The id {job_id} is not in the id range of any database. For an older job, choose its database first.",
            )
        other_names = [other for other in lines if other != name] if name == DEFAULT else []  # all once counted from 1
        may_have_issued = await asyncio.gather(*(lines[other].may_have_issued(job_id) for other in other_names))
        if any(may_have_issued):
            candidates = " or ".join([name, *itertools.compress(other_names, may_have_issued)])
            raise RequestRefused(
                404, f"The id {job_id} could belong to a job in {candidates}. Choose its database first."
            )
        suffix = ".json" if request.url.path.endswith(".json") else ""
        return _redirect(request, f"{database_path(name)}/jobs/{job_id}{suffix}")

    return endpoint


def _login(dashboard: DashboardProtocol) -> Endpoint:
    guard = dashboard.guard

    async def endpoint(request: Request) -> Response:
        if not guard.has_login:
            raise RequestRefused(404, "This dashboard has no login page.")
        target = request.query_params.get("to", "")
        is_wrong_token = False
        if request.method == "POST":
            try:
                fields = dict(await dashboard.form(request))
            except TokenOutdated as error:
                target = _safe_local_path(error.refusal.fields.get("to", ""))
                return _redirect(request, f"/login?{urlencode({'to': target, 'outdated': 1})}")
            target = fields.get("to", "")
            if guard.is_token(fields.get("token", "").strip()):
                response = _redirect(request, _safe_local_path(target))
                cookies.write(request, response, guard.key, COOKIE, guard.new_cookie(), SESSION_S)
                return response
            is_wrong_token = True
            dashboard.refused(request, "a wrong token")
        page = Page(
            "login.html",
            "Sign in",
            {},
            {
                "is_wrong_token": is_wrong_token,
                "is_outdated": "outdated" in request.query_params,
                "to": _safe_local_path(target),
            },
            status=403 if is_wrong_token else 200,
        )
        return dashboard.answer(
            request, page, here="login", origin=f"/login?{urlencode({'to': _safe_local_path(target)})}"
        )

    return endpoint


def _logout(dashboard: DashboardProtocol) -> Endpoint:
    async def endpoint(request: Request) -> Response:
        await dashboard.form(request)
        response = _redirect(request, "/login")
        cookies.write(request, response, dashboard.guard.key, COOKIE, "", 0)
        return response

    return endpoint


def _safe_local_path(target: str) -> str:
    """*target* if it is a path of the dashboard, else the first page. So a login never leads to another site."""
    is_safe = target.isprintable() and "\\" not in target and len(target) <= _MAX_RETURN_URL_CHARS
    return target if is_safe and target.startswith("/") and not target.startswith("//") else "/"


def _redirect(request: Request, address: str) -> RedirectResponse:
    return RedirectResponse(request.scope.get("root_path", "").rstrip("/") + address, 303)
