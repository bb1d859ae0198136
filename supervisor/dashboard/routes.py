"""The addresses of the dashboard. Each page exists as HTML, and as JSON with .json at the end of its address.

GET   /  /charts  /jobs  /jobs/ID  /failures  /queues  /schedules  /outbox  /health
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
                                                   only show the steps that they would reverse or repeat, if any
POST  /failures/order                              order=retry|rehearse|canary|stop, failure=..., ask=1 as above
POST  /queues/order, /schedules/order, /needs/order          order=..., and the name of the queue, the entry or the need
GET, POST  /schedules/edit?name=...                order=set, cron=..., tz=..., or order=unset; ask=1 only previews
POST  /kinds/order                                           order=pause_kind or resume_kind, and kind
POST  /outbox/order                                order=replay|drop, id=...
GET, POST  /login, POST /logout                    if a token is set
GET   /static/...

With several databases, the pages and commands of each are below /db/NAME. Then / shows them all, and /jobs/ID leads to
the database whose range has that id.

The fields and addresses call a command `order`, because programs use them.
"""

import asyncio
import itertools
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Protocol
from urllib.parse import parse_qsl, urlencode

from starlette.datastructures import QueryParams
from starlette.requests import Request
from starlette.responses import RedirectResponse, Response
from starlette.routing import BaseRoute, Mount, Route
from starlette.staticfiles import StaticFiles

from supervisor.dashboard import actions, csrf, parameters
from supervisor.dashboard.access import COOKIE, SESSION_S, AccessGuard
from supervisor.dashboard.database_view import DatabaseView
from supervisor.dashboard.error_pages import RequestRefused
from supervisor.dashboard.navigation import database_path
from supervisor.dashboard.pages import (
    all_jobs,
    all_queues,
    charts,
    confirmation,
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
    sending,
)
from supervisor.dashboard.render import Page, as_json, set_cookie, wants_json
from supervisor.runtime.id_ranges import DEFAULT, id_range_of

PageEndpoint = Callable[[Request], Awaitable[Page]]
Endpoint = Callable[[Request], Awaitable[Response]]
_FILTERS = (*jobs.FILTERS, "before", "after", "prefix")
_MAX_RETURN_URL_CHARS = 4_000
_COMMANDS_WITH_INPUT = ("correct", "answer", "signal", "send")  # a refusal shows their form again, with what was typed


class DashboardProtocol(Protocol):
    """What the routes need of the application (app.py). `answer` renders a page, and `refused` logs a refusal."""

    guard: AccessGuard
    has_trials: bool

    def with_error_page(self, endpoint: Endpoint) -> Endpoint: ...
    def answer(self, request: Request, page: Page, *, here: str) -> Response: ...
    def refused(self, request: Request, what: str) -> None: ...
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
    answers, settings = view.answers, view.settings
    pages: list[tuple[str, str, str, PageEndpoint]] = [
        ("overview", "/", "/overview.json", lambda _: overview.page(answers)),
        ("charts", "/charts", "/charts.json", lambda request: charts.page(answers, request.query_params)),
        (
            "jobs",
            "/jobs/all",
            "/jobs/all.json",
            lambda request: all_jobs.confirmation_page(answers, request.query_params),
        ),
        (
            "queues",
            "/queues/all",
            "/queues/all.json",
            lambda request: all_queues.confirmation_page(answers, request.query_params),
        ),
        (
            "jobs",
            "/jobs",
            "/jobs.json",
            lambda request: jobs.page(answers, request.query_params, data_only=wants_json(request)),
        ),
        ("jobs", "/jobs/{id:int}", "/jobs/{id:int}.json", lambda request: job.page(answers, request.path_params["id"])),
        (
            "jobs",
            "/jobs/{id:int}/retry",
            "/jobs/{id:int}/retry.json",
            lambda request: retry.page(answers, request.path_params["id"], request.query_params),
        ),
        (
            "failures",
            "/failures",
            "/failures.json",
            lambda request: failures.page(answers, view.trials, request.query_params),
        ),
        ("queues", "/queues", "/queues.json", lambda request: queues.queues(answers, request.query_params)),
        (
            "schedules",
            "/schedules",
            "/schedules.json",
            lambda request: schedules.page(answers, request.query_params),
        ),
        (
            "schedules",
            "/schedules/edit",
            "/schedules/edit.json",
            lambda request: schedule.page(answers, request.query_params),
        ),
        ("outbox", "/outbox", "/outbox.json", lambda _: outbox.page(answers)),
        ("health", "/health", "/health.json", lambda _: database_health.page(answers, settings)),
    ]
    database_routes: list[BaseRoute] = [
        Route("/jobs/open", dashboard.with_error_page(_open_job), methods=["GET"]),
        Route("/jobs/all", dashboard.with_error_page(_all_jobs_command(dashboard, view)), methods=["POST"]),
        Route("/queues/all", dashboard.with_error_page(_all_queues_command(dashboard, view)), methods=["POST"]),
        Route("/jobs/order", dashboard.with_error_page(_job_command(dashboard, view)), methods=["POST"]),
        Route("/failures/order", dashboard.with_error_page(_failure_command(dashboard, view)), methods=["POST"]),
        Route("/queues/order", dashboard.with_error_page(_queue_command(dashboard, view)), methods=["POST"]),
        Route("/kinds/order", dashboard.with_error_page(_kind_command(dashboard, view)), methods=["POST"]),
        Route("/needs/order", dashboard.with_error_page(_need_command(dashboard, view)), methods=["POST"]),
        Route("/schedules/order", dashboard.with_error_page(_schedule_command(dashboard, view)), methods=["POST"]),
        Route("/schedules/edit", dashboard.with_error_page(_timing_command(dashboard, view)), methods=["POST"]),
        Route("/outbox/order", dashboard.with_error_page(_event_command(dashboard, view)), methods=["POST"]),
    ]
    for name, path, json_path, build_page in pages:
        endpoint = dashboard.with_error_page(_page_endpoint(dashboard, name, build_page))
        database_routes += [Route(json_path, endpoint, methods=["GET"]), Route(path, endpoint, methods=["GET"])]
    return database_routes


def _page_endpoint(dashboard: DashboardProtocol, name: str, build_page: PageEndpoint) -> Endpoint:
    async def endpoint(request: Request) -> Response:
        return dashboard.answer(request, await build_page(request), here=name)

    return endpoint


def _job_command(dashboard: DashboardProtocol, view: DatabaseView) -> Endpoint:
    async def endpoint(request: Request) -> Response:
        form_items = await dashboard.command_form(request)
        fields = dict(form_items)
        ids = actions.parse_ids([value for name, value in form_items if name == "id"])
        try:
            if fields.get("ask") and (fields.get("order") in ("signal", "send") or {"signal", "topic"} & fields.keys()):
                return dashboard.answer(request, sending.confirmation_page(ids[0], fields), here="jobs")
            if fields.get("ask") and (confirm_page := await confirmation.page_for_jobs(view.answers, ids, form_items)):
                return dashboard.answer(request, confirm_page, here="jobs")
            result = await actions.run_job_action(view.answers, fields.get("order", ""), ids, fields)
        except RequestRefused as refusal:
            if wants_json(request) or len(ids) > 1 or fields.get("order") not in _COMMANDS_WITH_INPUT:
                raise
            return dashboard.answer(request, await job.refusal_page(view.answers, ids[0], fields, refusal), here="jobs")
        if wants_json(request):
            return as_json({"text": result.text(), **result.to_query_params()}, 200 if result.good else 409)
        return_query = fields.get("back")
        if return_query is None:
            return _redirect(request, f"/jobs/{ids[0]}", result.to_query_params())
        return _redirect_to_list(request, "/jobs", return_query, result)

    return endpoint


async def _open_job(request: Request) -> Response:
    job_id = parameters.number(request.query_params, "id")
    return _redirect(request, "/jobs" if job_id is None else f"/jobs/{job_id}", {})


def _find_job(lines: Mapping[str, databases.DatabaseLine]) -> Endpoint:
    async def endpoint(request: Request) -> Response:
        job_id = request.path_params.get("id", parameters.number(request.query_params, "id"))
        if job_id is None:
            return _redirect(request, "/", {})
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
        return _redirect(request, f"{database_path(name)}/jobs/{job_id}{suffix}", {})

    return endpoint


async def _all_fields(dashboard: DashboardProtocol, request: Request) -> QueryParams:
    """The parameters of a command's address and the fields of its form. A filter counts in either place."""
    form_items = [*request.query_params.multi_items(), *await dashboard.command_form(request)]
    return QueryParams([(name, value) for name, value in form_items if name != csrf.FIELD])


def _all_jobs_command(dashboard: DashboardProtocol, view: DatabaseView) -> Endpoint:
    async def endpoint(request: Request) -> Response:
        page = await all_jobs.run_next_part(view.answers, await _all_fields(dashboard, request))
        if page.data["next"] or wants_json(request):
            return dashboard.answer(request, page, here="jobs")
        return _redirect(request, "/jobs", {**page.data["filter"], **page.extra_context["so_far"].to_query_params()})

    return endpoint


def _all_queues_command(dashboard: DashboardProtocol, view: DatabaseView) -> Endpoint:
    async def endpoint(request: Request) -> Response:
        result = await all_queues.pause_or_resume(view.answers, await _all_fields(dashboard, request), actions.actor())
        if wants_json(request):
            return as_json({"text": result.text(), **result.to_query_params()})
        return _redirect_to_list(request, "/queues", request.url.query, result)

    return endpoint


def _failure_command(dashboard: DashboardProtocol, view: DatabaseView) -> Endpoint:
    async def endpoint(request: Request) -> Response:
        fields = dict(await dashboard.command_form(request))
        if not dashboard.has_trials and fields.get("order") != "retry":
            raise RequestRefused(400, "For a dry run or a canary, use `manage.py supervisor jobs retry`.")
        if fields.get("ask") and (
            confirm_page := await confirmation.page_for_failure(view.answers, fields, request.url.query)
        ):
            return dashboard.answer(request, confirm_page, here="failures")
        result = await actions.run_failure_action(view.answers, view.trials, fields)
        if wants_json(request):
            return as_json({"text": result.text(), **result.to_query_params()}, 200 if result.good else 409)
        return _redirect_to_list(request, "/failures", request.url.query, result)

    return endpoint


def _queue_command(dashboard: DashboardProtocol, view: DatabaseView) -> Endpoint:
    async def endpoint(request: Request) -> Response:
        fields = dict(await dashboard.command_form(request))
        result = await actions.run_queue_action(view.answers, fields, actions.actor())
        if wants_json(request):
            return as_json({"text": result.text(), **result.to_query_params()})
        return _redirect_to_list(request, "/queues", request.url.query, result)

    return endpoint


def _kind_command(dashboard: DashboardProtocol, view: DatabaseView) -> Endpoint:
    async def endpoint(request: Request) -> Response:
        fields = dict(await dashboard.command_form(request))
        result = await actions.run_kind_action(view.answers, fields, actions.actor())
        if wants_json(request):
            return as_json({"text": result.text(), **result.to_query_params()})
        return _redirect(request, "/queues", result.to_query_params())

    return endpoint


def _need_command(dashboard: DashboardProtocol, view: DatabaseView) -> Endpoint:
    async def endpoint(request: Request) -> Response:
        fields = dict(await dashboard.command_form(request))
        result = await actions.run_need_action(view.answers, fields, actions.actor())
        if wants_json(request):
            return as_json({"text": result.text(), **result.to_query_params()})
        return _redirect(request, "/queues", result.to_query_params())

    return endpoint


def _schedule_command(dashboard: DashboardProtocol, view: DatabaseView) -> Endpoint:
    async def endpoint(request: Request) -> Response:
        fields = dict(await dashboard.command_form(request))
        result = await actions.run_schedule_action(view.answers, fields, actions.actor())
        if wants_json(request):
            return as_json({"text": result.text(), **result.to_query_params()})
        return _redirect_to_list(request, "/schedules", request.url.query, result)

    return endpoint


def _timing_command(dashboard: DashboardProtocol, view: DatabaseView) -> Endpoint:
    async def endpoint(request: Request) -> Response:
        fields, params = dict(await dashboard.command_form(request)), request.query_params
        try:
            if schedule.needs_preview(fields):
                page = await schedule.preview_page(view.answers, params, fields)
                return dashboard.answer(request, page, here="schedules")
            result = await actions.run_timing_action(view.answers, schedule.name_of(params), fields, actions.actor())
        except RequestRefused as refusal:
            if wants_json(request):
                raise
            page = await schedule.page(view.answers, params, fields, refusal=refusal)
            return dashboard.answer(request, page, here="schedules")
        if wants_json(request):
            return as_json({"text": result.text(), **result.to_query_params()})
        return _redirect_to_list(request, "/schedules", request.url.query, result)

    return endpoint


def _event_command(dashboard: DashboardProtocol, view: DatabaseView) -> Endpoint:
    async def endpoint(request: Request) -> Response:
        form_items = await dashboard.command_form(request)
        ids = actions.parse_ids([value for name, value in form_items if name == "id"], "event")
        result = await actions.run_event_action(view.answers, dict(form_items).get("order", ""), ids)
        if wants_json(request):
            return as_json({"text": result.text(), **result.to_query_params()}, 200 if result.good else 409)
        return _redirect(request, "/outbox", result.to_query_params())

    return endpoint


def _login(dashboard: DashboardProtocol) -> Endpoint:
    guard = dashboard.guard

    async def endpoint(request: Request) -> Response:
        if not guard.has_login:
            raise RequestRefused(404, "This dashboard has no login page.")
        target = request.query_params.get("to", "")
        is_wrong_token = False
        if request.method == "POST":
            fields = dict(await dashboard.form(request))
            target = fields.get("to", "")
            if guard.is_token(fields.get("token", "").strip()):
                response = _redirect(request, _safe_local_path(target), {})
                set_cookie(request, response, COOKIE, guard.new_cookie(), SESSION_S)
                return response
            is_wrong_token = True
            dashboard.refused(request, "a wrong token")
        page = Page(
            "login.html",
            "Sign in",
            {},
            {"is_wrong_token": is_wrong_token, "to": _safe_local_path(target)},
            status=403 if is_wrong_token else 200,
        )
        return dashboard.answer(request, page, here="login")

    return endpoint


def _logout(dashboard: DashboardProtocol) -> Endpoint:
    async def endpoint(request: Request) -> Response:
        await dashboard.form(request)
        response = _redirect(request, "/login", {})
        response.delete_cookie(COOKIE, path=request.scope.get("root_path", "").rstrip("/") or "/")
        return response

    return endpoint


def _safe_local_path(target: str) -> str:
    """*target* if it is a path of the dashboard, else the first page. So a login never leads to another site."""
    is_safe = target.isprintable() and "\\" not in target and len(target) <= _MAX_RETURN_URL_CHARS
    return target if is_safe and target.startswith("/") and not target.startswith("//") else "/"


def _redirect_to_list(request: Request, path: str, query: str, result: actions.ActionResult) -> RedirectResponse:
    """Lead back to a list. Only its filters are kept: a forged form could otherwise put anything into the address."""
    filters = [pair for pair in parse_qsl(query[:_MAX_RETURN_URL_CHARS]) if pair[0] in _FILTERS]
    return _redirect(request, path, [*filters, *result.to_query_params().items()])


def _redirect(
    request: Request, path: str, query: Mapping[str, object] | Sequence[tuple[str, object]]
) -> RedirectResponse:
    root = request.scope.get("root_path", "").rstrip("/")
    text = urlencode(query)
    separator = "&" if "?" in path else "?"
    return RedirectResponse(root + path + (separator + text if text else ""), 303)
