"""Gives a command for all jobs that match the filter of the page Jobs.

    GET   counts them, and asks
    POST  works for about a second, and answers with the address at which to go on, until all jobs are read

The address holds all that is known about a command. So any dashboard behind a load balancer can go on with it, and it
stops when the operator leaves the page. But if the command can change which jobs match, or if it ends jobs that wait
for others, one request lists them all and then changes them all: an address cannot hold that list.

Always true: the statement of the list decides which jobs match. A command reaches no job that was added or has died
after the operator was asked, so a request whose answer was lost may be sent again. Each batch is committed by itself.
The forms of all parts carry what the question has bound (left_alone.py). Programs send no such field.
"""

import time
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import asdict, replace
from functools import partial
from typing import Any, Final
from urllib.parse import urlencode

from starlette.datastructures import QueryParams

from supervisor.core.control import missed_tasks, paging
from supervisor.core.control.commands import JobCommand
from supervisor.core.control.job_commands import DeleteJobs, RetryJobs
from supervisor.core.control.paging import BatchCursor
from supervisor.core.control.selection import Selection
from supervisor.dashboard import actions, failure_actions, job_groups, parameters
from supervisor.dashboard.error_pages import RequestRefused, page_for_error
from supervisor.dashboard.job_results import JOB_COMMANDS, JobsResult
from supervisor.dashboard.pages import confirmation
from supervisor.dashboard.pages.jobs import FILTERS, JobListQuery
from supervisor.dashboard.render import Page
from supervisor.dashboard.shared_answers import SharedAnswers
from supervisor.dashboard.submissions import Answer, Submission
from supervisor.errors import InvalidJob, SupervisorError

REQUEST_BUDGET_S: Final = 1.0
_COUNTS: Final = ("done", "asked", "taken", "missing")
_KNOWN_PARAMETERS: Final = frozenset({*FILTERS, *_COUNTS, *BatchCursor._fields, "order", "in", "unit", "dependent"})


async def confirmation_page(answers: SharedAnswers, params: Mapping[str, str]) -> Page:
    """The page that says how many jobs the command would reach."""
    command, selection = _command(params)
    job_command = actions.job_command(command, _fields(params))
    await _check(answers, job_command, selection)
    place = await answers.read(partial(paging.initial_cursor, timed=True))
    async with answers.searching() as budget_s:
        count = partial(
            paging.count, selection=selection, start=place, budget_s=budget_s, kept=job_groups.MAX_PREVIEWED_JOBS
        )
        matches = await answers.read(count)
        missed = await answers.read(partial(missed_tasks.notice, selection=selection, budget_s=budget_s))
    preview, binding = await confirmation.preview(answers, job_command, matches)
    page = _page(params, selection, JobsResult(command), place, {"matching": matches.total, "at_least": matches.more})
    return replace(
        page,
        data={**page.data, **preview.document()},
        extra_context={
            **page.extra_context,
            "missed_tasks": missed,
            "binding": binding,
            "signals": await answers.read(partial(DeleteJobs.count_signals, selection=selection)),
            "groups": await job_groups.read(answers, matches),
            "cancelled": await _cancelled_too(answers, params),
            "compensated_notice": await failure_actions.compensated_notice(answers, selection),
            "lines": preview.lines,
            "choices": confirmation.choices(preview, params),
        },
    )


async def _cancelled_too(answers: SharedAnswers, params: Mapping[str, str]) -> paging.MatchCount | None:
    """The cancelled jobs that a retry leaves out because its filter has no status, if there are any."""
    query = JobListQuery.read(params)
    if params.get("order") != "retry" or query.filters["status"] or query.filters["failure"]:
        return None
    selection = replace(query, filters={**query.filters, "status": "cancelled"}).selection(RetryJobs.select)
    async with answers.searching() as budget_s:
        matches = await answers.read(partial(paging.count, selection=selection, budget_s=budget_s))
    return matches if matches.total else None


async def run_next_part(form: Submission) -> Answer | Page:
    """Carry out the next part of a command. For programs, `next` is None in the page of the last part."""
    answers, params = form.answers, form.parameters
    command, selection = _command(params)
    if (start := parameters.batch_cursor(params)) is None:
        raise RequestRefused(400, "GET this URL as JSON first, then POST to the URL in the response's `next` field.")
    so_far = JobsResult(command, *(parameters.number(params, name, "a count") or 0 for name in _COUNTS))
    if not start.after:
        await _check(answers, actions.job_command(command, _fields(params)), selection)

    async def run() -> dict[str, Any]:
        result, place, error = await _run_for_a_while(form, selection, start, so_far)
        problem = error and {**error.data, "status": error.status}
        return {"result": asdict(result), "place": place, "error": problem, "left": form.left_alone.pairs()}

    stored = await form.run_in_parts(run)
    result, error = JobsResult(**stored["result"]), dict(stored["error"] or {})
    form.left_alone.reasons = dict(stored.get("left", ()))
    status = error.pop("status", 200)
    page = _page(params, selection, result, BatchCursor(*stored["place"]) if stored["place"] else None, error)
    if page.data["next"] or form.is_for_program:
        carried = {"binding": form.left_alone.binding, "left_alone": form.left_alone.pairs()}
        return replace(page, extra_context={**page.extra_context, **carried}, status=status)
    conditions = [f"{FILTERS[name].replace('_', ' ')} {text}" for name, text in page.data["filter"].items()]
    answer = result.answer(f"the jobs with {', '.join(conditions)}" if conditions else "all jobs")
    return form.with_changed_jobs(answer, {"order": command, **_fields(params)})


def filters_of(form: Submission) -> QueryParams:
    """The filter of a command."""
    return QueryParams([item for item in form.parameters.multi_items() if item[0] in FILTERS])


def question_of(form: Submission) -> QueryParams:
    """The parameters of the question that *form* answers. An invalid delay is left out."""
    names = [*FILTERS, "order", "dependent"]
    with suppress(RequestRefused):
        actions.when(_options(form.parameters))
        names += ["in", "unit"]
    return QueryParams([item for item in form.parameters.multi_items() if item[0] in names])


async def _run_for_a_while(
    form: Submission, selection: Selection, start: BatchCursor, result: JobsResult
) -> tuple[JobsResult, BatchCursor | None, Page | None]:
    """Add to *result*. Also return the place at which to go on, and the page of an error that has ended the work."""
    answers, params, left_alone = form.answers, form.parameters, form.left_alone
    command, deadline = result.command, time.monotonic() + REQUEST_BUDGET_S
    job_command = actions.job_command(command, _fields(params))
    place: BatchCursor | None = start
    try:
        parts: list[Selection] = []
        if not (start.after or start.round) or job_command.changes_matches(selection):
            parts = await answers.read_long_operation(partial(job_command.parts, selection=selection, start=place))
        if parts:  # after an error the place is the same, so the next request lists the jobs that are left
            unprocessed = {job_id for part in parts for job_id in part.only_ids or ()}
            for part in parts:
                async for ids, _ in answers.batches(part, place, paging.BATCH):
                    if ids:
                        result += await actions.run_batch(form, command, ids, _fields(params))
                        unprocessed.difference_update(ids)
            result += JobsResult(
                command,
                len(
                    await answers.read_long_operation(partial(job_command.changed_by_cascade, unprocessed=unprocessed))
                ),
            )
        else:
            async for ids, next_place in answers.batches(selection, place, paging.BATCH):
                if ids:
                    result += await actions.run_batch(form, command, ids, _fields(params))
                if next_place is None:
                    break
                place = next_place
                if time.monotonic() >= deadline:
                    return result, place, None
        if left_alone.binding is not None:
            missed = await answers.read_long_operation(partial(left_alone.binding.missed, command=job_command))
            left_alone.reasons = missed | left_alone.reasons
        if selection.with_gone and not (result.taken or left_alone.reasons):
            await actions.delete_signals(answers, selection)
    except SupervisorError as error:
        return result, place, page_for_error(error)
    return result, None, None


async def _check(answers: SharedAnswers, command: JobCommand, selection: Selection) -> None:
    try:
        await answers.read(partial(command.check, selection=selection))
    except InvalidJob as error:
        raise RequestRefused(400, f"{error.field.replace('_', ' ')} {error.reason}") from None


def _command(params: Mapping[str, str]) -> tuple[str, Selection]:
    # A filter with a wrong name must not be ignored: the command would reach more jobs.
    if unknown := sorted(params.keys() - _KNOWN_PARAMETERS):
        raise RequestRefused(400, f"{unknown[0][:40]} is not a filter. The filters are {', '.join(FILTERS)}.")
    command = parameters.choice(params, "order", JOB_COMMANDS)
    if command is None:
        raise RequestRefused(400, f"order must be one of {', '.join(JOB_COMMANDS)}")
    return command, JobListQuery.read(params).selection(actions.job_command(command, _fields(params)).select)


def _options(params: Mapping[str, str]) -> dict[str, str]:
    """The delay of `reschedule`, and the choice of `retry`."""
    return {name: params[name] for name in ("in", "unit", "dependent") if params.get(name)}


def _fields(params: Mapping[str, str]) -> dict[str, str]:
    return {**_options(params), "by_filter": "tag" if JobListQuery.read(params).filters["tag"] else "1"}


def _page(
    params: Mapping[str, str],
    selection: Selection,
    result: JobsResult,
    place: BatchCursor | None,
    extra_data: Mapping[str, Any],
) -> Page:
    filters = {name: value for name, value in JobListQuery.read(params).filters.items() if value}
    counts = {name: getattr(result, name) for name in _COUNTS}
    next_url = None
    if place is not None:
        query = {"order": result.command, **_options(params), **filters, **place._asdict(), **counts}
        next_url = "/jobs/all?" + urlencode(query)
    return Page(
        "all_jobs.html",
        f"{result.command.capitalize()} all that match",
        {"order": result.command, "filter": filters, **counts, "next": next_url, **extra_data},
        {
            "so_far": result,
            "statuses": " or ".join(selection.statuses),
            "command": JOB_COMMANDS[result.command],
            "condition_names": FILTERS,
            "delay": _options(params),
        },
    )
