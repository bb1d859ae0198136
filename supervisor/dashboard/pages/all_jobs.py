"""Retries or cancels all jobs that match the filter of the page Jobs.

    GET   counts them, and asks
    POST  works for about a second, and answers with the address at which to go on, until all jobs are read

The address holds all that is known about a command. So any dashboard behind a load balancer can go on with it, and it
stops when the operator leaves the page.

Always true: the statement of the list decides which jobs match. A command reaches no job that was added or has died
after the operator was asked, so a request whose answer was lost may be sent again. Each batch is committed by itself.
"""

import time
from collections.abc import Mapping
from dataclasses import asdict, dataclass, replace
from typing import Any, Final
from urllib.parse import urlencode

from supervisor.adapters.psycopg import PsycopgAdapter
from supervisor.dashboard import actions, parameters
from supervisor.dashboard.actions import Done
from supervisor.dashboard.error_pages import RequestRefused, problem
from supervisor.dashboard.pages.jobs import FILTERS, REACHED, Asked
from supervisor.dashboard.render import Page
from supervisor.dashboard.shared_answers import SharedAnswers
from supervisor.db.connections.dashboard_pool import Conn
from supervisor.db.queries import dashboard as dashboard_sql
from supervisor.db.queries import job_commands
from supervisor.db.queries.dashboard import Search
from supervisor.errors import SupervisorError

WORK_S: Final = 1.0
_COUNTS: Final = ("done", "asked", "taken", "missing")
_KNOWN: Final = frozenset({*FILTERS, *_COUNTS, "order", "upto", "at", "round", "after"})
_LATEST_S: Final = 2**37


@dataclass(slots=True)
class Place:
    """A command's progress: its current search and the last id. `at` is when it was asked for (epoch seconds)."""

    upto: int
    at: int
    round: int = 0
    after: int = 0


async def ask(answers: SharedAnswers, params: Mapping[str, str]) -> Page:
    """The page that says how many jobs the command would reach."""
    command, asked = _command(params)
    place = await answers.pool.look(_start)
    async with answers.searching() as patience_s:
        search = _searches(command, asked, place)[-1]
        found, more = await answers.pool.look(dashboard_sql.count, search, upto=place.upto, patience_s=patience_s)
    return _page(asked, Done(command), place, {"matching": found, "at_least": more})


async def go_on(answers: SharedAnswers, params: Mapping[str, str]) -> Page:
    """Carry out the next part of a command. In the data of the page, `next` is None if it was the last part."""
    command, asked = _command(params)
    upto, at = parameters.number(params, "upto"), parameters.number(params, "at", "seconds since 1970", _LATEST_S)
    if upto is None or at is None:
        raise RequestRefused(400, "Ask first: GET this address as JSON, then POST to the address that `next` names.")
    place = Place(upto, at, parameters.number(params, "round", "0 or 1", 1) or 0, asked.after or 0)
    done = Done(command, *(parameters.number(params, name, "a count") or 0 for name in _COUNTS))
    searches = _searches(command, asked, place)
    until = time.monotonic() + WORK_S
    while place.round < len(searches):
        try:
            ids, edge = await answers.pool.look(
                dashboard_sql.matching, searches[place.round], after=place.after, upto=upto, most=job_commands.PAGE
            )
            if ids:
                done += await actions.carry_out(answers, command, ids, {})
        except SupervisorError as error:
            trouble = problem(error)
            return replace(_page(asked, done, place, trouble.data), status=trouble.status)
        place.round, place.after = (place.round + 1, 0) if edge is None else (place.round, edge)
        if time.monotonic() >= until:
            break
    return _page(asked, done, place if place.round < len(searches) else None, {})


def _command(params: Mapping[str, str]) -> tuple[str, Asked]:
    # A filter with a wrong name must not be ignored: the command would reach more jobs.
    if unknown := sorted(params.keys() - _KNOWN):
        raise RequestRefused(400, f"{unknown[0][:40]} is no filter. The filters are {', '.join(FILTERS)}.")
    command, asked = parameters.choice(params, "order", REACHED), Asked.read(params)
    if command is None:
        raise RequestRefused(400, f"order must be one of {', '.join(REACHED)}")
    if not asked.reached(command):
        raise RequestRefused(400, f"You cannot {command} jobs that are {asked.status}.")
    return command, asked


def _start(conn: Conn, schema: str) -> Place:
    return Place(PsycopgAdapter(conn).run(job_commands.last_id(schema)), dashboard_sql.now(conn, schema))


def _searches(command: str, asked: Asked, place: Place) -> list[Search]:
    """Queued jobs come first. Otherwise each running job that stops would make room for one of them to start."""
    search, statuses = asked.search(), asked.reached(command)
    rounds = [("queued",), statuses] if len(statuses) > 1 else [statuses]
    return [replace(search, wanted=replace(search.wanted, statuses=one), at=place.at) for one in rounds]


def _page(asked: Asked, done: Done, place: Place | None, more: Mapping[str, Any]) -> Page:
    filters = {name: value for name, value in asked.filters().items() if value}
    counts = {name: getattr(done, name) for name in _COUNTS}
    following = None
    if place is not None:
        following = "/jobs/all?" + urlencode({"order": done.command, **filters, **asdict(place), **counts})
    return Page(
        "all_jobs.html",
        f"{done.command.capitalize()} all that match",
        {"order": done.command, "filter": filters, **counts, "next": following, **more},
        {"so_far": done, "statuses": asked.status or " or ".join(asked.reached(done.command))},
    )
