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
    schedules,
    sending,
)
from supervisor.dashboard.render import Page, as_json, set_cookie, wants_json
from supervisor.runtime.id_ranges import DEFAULT, ids_of

PageEndpoint = Callable[[Request], Awaitable[Page]]
Endpoint = Callable[[Request], Awaitable[Response]]
_FILTERS = (*jobs.FILTERS, "before", "after")
_MOST_BACK = 4_000
_TYPED = ("correct", "answer", "signal", "send")  # a refusal shows their form again, with what was typed


class Answering(Protocol):
    """What the routes need of the application (app.py)."""

    guard: AccessGuard

    def with_error_page(self, endpoint: Endpoint) -> Endpoint: ...
    def answer(self, request: Request, page: Page, *, here: str) -> Response: ...
    def refused(self, request: Request, what: str) -> None: ...
    async def form(self, request: Request) -> list[tuple[str, str]]: ...
    async def command_form(self, request: Request) -> list[tuple[str, str]]: ...


def routes(dashboard: Answering, views: Mapping[str | None, DatabaseView]) -> list[BaseRoute]:
    """The routes of one dashboard. *views* has its databases by name, or its only one as None."""
    static = Mount("/static", StaticFiles(packages=[("supervisor.dashboard", "static")]), name="static")
    found: list[BaseRoute] = [
        static,
        Route("/login", dashboard.with_error_page(_login(dashboard)), methods=["GET", "POST"]),
        Route("/logout", dashboard.with_error_page(_logout(dashboard)), methods=["POST"]),
    ]
    named = {name: view for name, view in views.items() if name is not None}
    if not named:
        return [*found, *_of_database(dashboard, views[None])]
    lines = {name: databases.DatabaseLine(view.answers) for name, view in named.items()}
    first = dashboard.with_error_page(_shown(dashboard, "databases", lambda _: databases.page(lines)))
    find = dashboard.with_error_page(_find_job(lines))
    return [
        *found,
        *(Route(path, first, methods=["GET"]) for path in ("/", "/overview.json")),
        *(Route(path, find, methods=["GET"]) for path in ("/jobs/open", "/jobs/{id:int}", "/jobs/{id:int}.json")),
        *(Mount(database_path(name), routes=[static, *_of_database(dashboard, view)]) for name, view in named.items()),
    ]


def _of_database(dashboard: Answering, view: DatabaseView) -> list[BaseRoute]:
    answers, settings = view.answers, view.settings
    pages: list[tuple[str, str, str, PageEndpoint]] = [
        ("overview", "/", "/overview.json", lambda _: overview.page(answers)),
        ("charts", "/charts", "/charts.json", lambda request: charts.page(answers, request.query_params)),
        ("jobs", "/jobs/all", "/jobs/all.json", lambda request: all_jobs.ask(answers, request.query_params)),
        ("queues", "/queues/all", "/queues/all.json", lambda request: all_queues.ask(answers, request.query_params)),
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
        ("schedules", "/schedules", "/schedules.json", lambda _: schedules.page(answers)),
        ("outbox", "/outbox", "/outbox.json", lambda _: outbox.page(answers)),
        ("health", "/health", "/health.json", lambda _: database_health.page(answers, settings)),
    ]
    found: list[BaseRoute] = [
        Route("/jobs/open", dashboard.with_error_page(_open_job), methods=["GET"]),
        Route("/jobs/all", dashboard.with_error_page(_all_jobs_command(dashboard, view)), methods=["POST"]),
        Route("/queues/all", dashboard.with_error_page(_all_queues_command(dashboard, view)), methods=["POST"]),
        Route("/jobs/order", dashboard.with_error_page(_job_command(dashboard, view)), methods=["POST"]),
        Route("/failures/order", dashboard.with_error_page(_failure_command(dashboard, view)), methods=["POST"]),
        Route("/queues/order", dashboard.with_error_page(_queue_command(dashboard, view)), methods=["POST"]),
        Route("/kinds/order", dashboard.with_error_page(_kind_command(dashboard, view)), methods=["POST"]),
        Route("/needs/order", dashboard.with_error_page(_need_command(dashboard, view)), methods=["POST"]),
        Route("/schedules/order", dashboard.with_error_page(_schedule_command(dashboard, view)), methods=["POST"]),
        Route("/outbox/order", dashboard.with_error_page(_event_command(dashboard, view)), methods=["POST"]),
    ]
    for name, path, document, answer in pages:
        endpoint = dashboard.with_error_page(_shown(dashboard, name, answer))
        found += [Route(document, endpoint, methods=["GET"]), Route(path, endpoint, methods=["GET"])]
    return found


def _shown(dashboard: Answering, name: str, answer: PageEndpoint) -> Endpoint:
    async def endpoint(request: Request) -> Response:
        return dashboard.answer(request, await answer(request), here=name)

    return endpoint


def _job_command(dashboard: Answering, view: DatabaseView) -> Endpoint:
    async def endpoint(request: Request) -> Response:
        given = await dashboard.command_form(request)
        fields = dict(given)
        ids = actions.chosen_ids([value for name, value in given if name == "id"])
        try:
            if fields.get("ask") and (fields.get("order") in ("signal", "send") or {"signal", "topic"} & fields.keys()):
                return dashboard.answer(request, sending.ask(ids[0], fields), here="jobs")
            if fields.get("ask") and (question := await confirmation.of_jobs(view.answers, ids, given)):
                return dashboard.answer(request, question, here="jobs")
            done = await actions.carry_out(view.answers, fields.get("order", ""), ids, fields)
        except RequestRefused as refusal:
            if wants_json(request) or len(ids) > 1 or fields.get("order") not in _TYPED:
                raise
            return dashboard.answer(request, await job.refused(view.answers, ids[0], fields, refusal), here="jobs")
        if wants_json(request):
            return as_json({"text": done.text(), **done.query()}, 200 if done.good else 409)
        back = fields.get("back")
        if back is None:
            return _see(request, f"/jobs/{ids[0]}", done.query())
        return _back(request, "/jobs", back, done)

    return endpoint


async def _open_job(request: Request) -> Response:
    job_id = parameters.number(request.query_params, "id")
    return _see(request, "/jobs" if job_id is None else f"/jobs/{job_id}", {})


def _find_job(lines: Mapping[str, databases.DatabaseLine]) -> Endpoint:
    async def endpoint(request: Request) -> Response:
        job_id = request.path_params.get("id", parameters.number(request.query_params, "id"))
        if job_id is None:
            return _see(request, "/", {})
        if (name := next((name for name in lines if job_id in ids_of(name)), None)) is None:
            raise RequestRefused(
                404,
                f"The id {job_id} is not in the id range of any database. For an older job, choose its database first.",
            )
        others = [other for other in lines if other != name] if name == DEFAULT else []  # all once counted from 1
        given = await asyncio.gather(*(lines[other].may_have_given(job_id) for other in others))
        if any(given):
            either = " or ".join([name, *itertools.compress(others, given)])
            raise RequestRefused(404, f"The id {job_id} could belong to a job in {either}. Choose its database first.")
        ending = ".json" if request.url.path.endswith(".json") else ""
        return _see(request, f"{database_path(name)}/jobs/{job_id}{ending}", {})

    return endpoint


async def _all_fields(dashboard: Answering, request: Request) -> dict[str, str]:
    """The parameters of a command's address and the fields of its form. A filter counts in either place."""
    given = [*request.query_params.items(), *await dashboard.command_form(request)]
    return {name: value for name, value in given if name != csrf.FIELD}


def _all_jobs_command(dashboard: Answering, view: DatabaseView) -> Endpoint:
    async def endpoint(request: Request) -> Response:
        page = await all_jobs.go_on(view.answers, await _all_fields(dashboard, request))
        if page.data["next"] or wants_json(request):
            return dashboard.answer(request, page, here="jobs")
        return _see(request, "/jobs", {**page.data["filter"], **page.hints["so_far"].query()})

    return endpoint


def _all_queues_command(dashboard: Answering, view: DatabaseView) -> Endpoint:
    async def endpoint(request: Request) -> Response:
        done = await all_queues.carry_out(view.answers, await _all_fields(dashboard, request), actions.actor())
        if wants_json(request):
            return as_json({"text": done.text(), **done.query()})
        return _back(request, "/queues", request.url.query, done)

    return endpoint


def _failure_command(dashboard: Answering, view: DatabaseView) -> Endpoint:
    async def endpoint(request: Request) -> Response:
        fields = dict(await dashboard.command_form(request))
        if fields.get("ask") and (question := await confirmation.of_failure(view.answers, fields, request.url.query)):
            return dashboard.answer(request, question, here="failures")
        done = await actions.carry_out_on_failure(view.answers, view.trials, fields)
        if wants_json(request):
            return as_json({"text": done.text(), **done.query()}, 200 if done.good else 409)
        return _back(request, "/failures", request.url.query, done)

    return endpoint


def _queue_command(dashboard: Answering, view: DatabaseView) -> Endpoint:
    async def endpoint(request: Request) -> Response:
        fields = dict(await dashboard.command_form(request))
        done = await actions.carry_out_on_queue(view.answers, fields, actions.actor())
        if wants_json(request):
            return as_json({"text": done.text(), **done.query()})
        return _back(request, "/queues", request.url.query, done)

    return endpoint


def _kind_command(dashboard: Answering, view: DatabaseView) -> Endpoint:
    async def endpoint(request: Request) -> Response:
        fields = dict(await dashboard.command_form(request))
        done = await actions.carry_out_on_kind(view.answers, fields, actions.actor())
        if wants_json(request):
            return as_json({"text": done.text(), **done.query()})
        return _see(request, "/queues", done.query())

    return endpoint


def _need_command(dashboard: Answering, view: DatabaseView) -> Endpoint:
    async def endpoint(request: Request) -> Response:
        fields = dict(await dashboard.command_form(request))
        done = await actions.carry_out_on_need(view.answers, fields, actions.actor())
        if wants_json(request):
            return as_json({"text": done.text(), **done.query()})
        return _see(request, "/queues", done.query())

    return endpoint


def _schedule_command(dashboard: Answering, view: DatabaseView) -> Endpoint:
    async def endpoint(request: Request) -> Response:
        fields = dict(await dashboard.command_form(request))
        done = await actions.carry_out_on_schedule(view.answers, fields, actions.actor())
        if wants_json(request):
            return as_json({"text": done.text(), **done.query()})
        return _see(request, "/schedules", done.query())

    return endpoint


def _event_command(dashboard: Answering, view: DatabaseView) -> Endpoint:
    async def endpoint(request: Request) -> Response:
        given = await dashboard.command_form(request)
        ids = actions.chosen_ids([value for name, value in given if name == "id"], "event")
        done = await actions.carry_out_on_events(view.answers, dict(given).get("order", ""), ids)
        if wants_json(request):
            return as_json({"text": done.text(), **done.query()}, 200 if done.good else 409)
        return _see(request, "/outbox", done.query())

    return endpoint


def _login(dashboard: Answering) -> Endpoint:
    guard = dashboard.guard

    async def endpoint(request: Request) -> Response:
        if not guard.has_login:
            raise RequestRefused(404, "This dashboard has no login page.")
        to = request.query_params.get("to", "")
        wrong = False
        if request.method == "POST":
            fields = dict(await dashboard.form(request))
            to = fields.get("to", "")
            if guard.is_token(fields.get("token", "").strip()):
                response = _see(request, _inside(to), {})
                set_cookie(request, response, COOKIE, guard.new_cookie(), SESSION_S)
                return response
            wrong = True
            dashboard.refused(request, "a wrong token")
        page = Page("login.html", "Sign in", {}, {"wrong": wrong, "to": _inside(to)}, status=403 if wrong else 200)
        return dashboard.answer(request, page, here="login")

    return endpoint


def _logout(dashboard: Answering) -> Endpoint:
    async def endpoint(request: Request) -> Response:
        await dashboard.form(request)
        response = _see(request, "/login", {})
        response.delete_cookie(COOKIE, path=request.scope.get("root_path", "").rstrip("/") or "/")
        return response

    return endpoint


def _inside(to: str) -> str:
    """*to* if it is a path of the dashboard, else the first page. So a login never leads to another site."""
    plain = to.isprintable() and "\\" not in to and len(to) <= _MOST_BACK
    return to if plain and to.startswith("/") and not to.startswith("//") else "/"


def _back(request: Request, path: str, query: str, done: actions.Done) -> RedirectResponse:
    """Lead back to a list. Only its filters are kept: a forged form could otherwise put anything into the address."""
    kept = [pair for pair in parse_qsl(query[:_MOST_BACK]) if pair[0] in _FILTERS]
    return _see(request, path, [*kept, *done.query().items()])


def _see(request: Request, path: str, query: Mapping[str, object] | Sequence[tuple[str, object]]) -> RedirectResponse:
    root = request.scope.get("root_path", "").rstrip("/")
    text = urlencode(query)
    joint = "&" if "?" in path else "?"
    return RedirectResponse(root + path + (joint + text if text else ""), 303)
