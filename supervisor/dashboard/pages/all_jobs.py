"""Gives a command for all jobs that match the filter of the page Jobs.

    GET   counts them, and asks
    POST  works for about a second, and answers with the address at which to go on, until all jobs are read

The address holds all that is known about a command. So any dashboard behind a load balancer can go on with it, and it
stops when the operator leaves the page. But if the command can change which jobs match, or if it ends jobs that wait
for others, one request lists them all and then changes them all: an address cannot hold that list.

Always true: the statement of the list decides which jobs match. A command reaches no job that was added or has died
after the operator was asked, so a request whose answer was lost may be sent again. Each batch is committed by itself.
"""

import time
from collections.abc import Mapping
from dataclasses import replace
from functools import partial
from typing import Any, Final
from urllib.parse import urlencode

from starlette.datastructures import QueryParams

from supervisor.control import paging
from supervisor.control.commands import JobCommand
from supervisor.control.paging import Place
from supervisor.control.selection import CONDITIONS, Selection
from supervisor.dashboard import actions, parameters
from supervisor.dashboard.actions import JOB_COMMANDS, Done
from supervisor.dashboard.error_pages import RequestRefused, problem
from supervisor.dashboard.pages import confirmation
from supervisor.dashboard.pages.jobs import FILTERS, Asked
from supervisor.dashboard.render import Page
from supervisor.dashboard.shared_answers import SharedAnswers
from supervisor.errors import InvalidJob, SupervisorError

WORK_S: Final = 1.0
_COUNTS: Final = ("done", "asked", "taken", "missing")
_KNOWN: Final = frozenset({*FILTERS, *_COUNTS, *Place._fields, "order", "in", "unit", "dependent"})
_LATEST_S: Final = 2**37


async def ask(answers: SharedAnswers, params: Mapping[str, str]) -> Page:
    """The page that says how many jobs the command would reach."""
    command, wanted = _command(params)
    given = actions.job_command(command, _fields(params))
    await _check(answers, given, wanted)
    place = await answers.read(partial(paging.begin, timed=True))
    async with answers.searching() as patience_s:
        count = partial(paging.count, wanted=wanted, start=place, patience_s=patience_s, kept=confirmation.MOST_READ)
        found = await answers.read(count)
    shown = await confirmation.preview(answers, given, found)
    page = _page(params, wanted, Done(command), place, {"matching": found.total, "at_least": found.more})
    return replace(
        page,
        data={**page.data, **shown.document()},
        hints={**page.hints, "lines": shown.lines, "choices": confirmation.choices(shown, params)},
    )


async def go_on(answers: SharedAnswers, params: Mapping[str, str]) -> Page:
    """Carry out the next part of a command. In the data of the page, `next` is None if it was the last part."""
    command, wanted = _command(params)
    upto, at = parameters.number(params, "upto"), parameters.number(params, "at", "seconds since 1970", _LATEST_S)
    if upto is None or at is None:
        raise RequestRefused(400, "GET this URL as JSON first, then POST to the URL in the response's `next` field.")
    round_, after = parameters.number(params, "round", "0 or 1", 1), parameters.number(params, "after")
    place: Place | None = Place(upto, at, round_ or 0, after or 0)
    done = Done(command, *(parameters.number(params, name, "a count") or 0 for name in _COUNTS))
    given, until = actions.job_command(command, _fields(params)), time.monotonic() + WORK_S
    if not after:
        await _check(answers, given, wanted)
    try:
        parts: list[Selection] = []
        if not (after or round_) or given.disturbs(wanted):
            parts = await answers.read_long(partial(given.parts, wanted=wanted, start=place))
        if parts:  # after an error the place is the same, so the next request lists the jobs that are left
            unmet = {job_id for part in parts for job_id in part.among or ()}
            for part in parts:
                async for ids, _ in answers.batches(part, place, paging.BATCH):
                    if ids:
                        done += await actions.carry_out(answers, command, ids, _fields(params))
                        unmet.difference_update(ids)
            done += Done(command, len(await answers.read_long(partial(given.taken_along, unmet=unmet))))
            return _page(params, wanted, done, None, {})
        async for ids, following in answers.batches(wanted, place, paging.BATCH):
            if ids:
                done += await actions.carry_out(answers, command, ids, _fields(params))
            place = following
            if time.monotonic() >= until:
                break
    except SupervisorError as error:
        trouble = problem(error)
        return replace(_page(params, wanted, done, place, trouble.data), status=trouble.status)
    return _page(params, wanted, done, place, {})


async def _check(answers: SharedAnswers, command: JobCommand, wanted: Selection) -> None:
    try:
        await answers.read(partial(command.check, wanted=wanted))
    except InvalidJob as error:
        raise RequestRefused(400, f"{error.field.replace('_', ' ')} {error.reason}") from None


def _command(params: Mapping[str, str]) -> tuple[str, Selection]:
    # A filter with a wrong name must not be ignored: the command would reach more jobs.
    if unknown := sorted(params.keys() - _KNOWN):
        raise RequestRefused(400, f"{unknown[0][:40]} is not a filter. The filters are {', '.join(FILTERS)}.")
    command = parameters.choice(params, "order", JOB_COMMANDS)
    if command is None:
        raise RequestRefused(400, f"order must be one of {', '.join(JOB_COMMANDS)}")
    if command == "delete" and isinstance(params, QueryParams):
        for address, name in FILTERS.items():
            if not CONDITIONS[name].many and len(set(params.getlist(address))) > 1:
                raise RequestRefused(400, f"{address} accepts only one value: run the command once per value")
    return command, Asked.read(params).selection(actions.job_command(command, _fields(params)).select)


def _options(params: Mapping[str, str]) -> dict[str, str]:
    """The delay of `reschedule`, and the choice of `retry`."""
    return {name: params[name] for name in ("in", "unit", "dependent") if params.get(name)}


def _fields(params: Mapping[str, str]) -> dict[str, str]:
    return {**_options(params), "skip_orphans": "1"}


def _page(
    params: Mapping[str, str], wanted: Selection, done: Done, place: Place | None, more: Mapping[str, Any]
) -> Page:
    filters = {name: value for name, value in Asked.read(params).filters.items() if value}
    counts = {name: getattr(done, name) for name in _COUNTS}
    following = None
    if place is not None:
        query = {"order": done.command, **_options(params), **filters, **place._asdict(), **counts}
        following = "/jobs/all?" + urlencode(query)
    return Page(
        "all_jobs.html",
        f"{done.command.capitalize()} all that match",
        {"order": done.command, "filter": filters, **counts, "next": following, **more},
        {
            "so_far": done,
            "statuses": " or ".join(wanted.statuses),
            "command": JOB_COMMANDS[done.command],
            "names": FILTERS,
            "delay": _options(params),
        },
    )
