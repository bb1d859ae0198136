"""The addresses that forms are sent to, and what all of them do with a form.

    form --> its command --+-- an Answer      back to the form's page, which shows the answer once,
                           |                  or a page of the jobs that have changed and were left alone
                           +-- a Page         a question, or the progress of a long command
                           +-- a refusal      the form's page as it is now, with the reason and the filled form
                           '-- an outage      the filled form, and whether the command may have taken effect

Elsewhere: the rules of every form (submissions.py); the fields of each address (routes.py).
"""

from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Final
from urllib.parse import parse_qsl, urlencode

from starlette.datastructures import QueryParams

from supervisor.dashboard import actions, failure_actions, queue_actions, refusals, waits
from supervisor.dashboard.database_view import DatabaseView
from supervisor.dashboard.error_pages import RequestRefused
from supervisor.dashboard.pages import (
    all_jobs,
    all_queues,
    backfill,
    changed_jobs,
    confirmation,
    dropping,
    failures,
    job,
    jobs,
    outbox,
    queues,
    schedule,
    schedules,
    sending,
)
from supervisor.dashboard.render import Page
from supervisor.dashboard.submissions import Answer, PageOutdated, Submission
from supervisor.errors import SupervisorError

_FILTERS: Final = (*jobs.FILTERS, "before", "after", "prefix")
_MAX_QUERY_CHARS: Final = 4_000


@dataclass(frozen=True, slots=True)
class ActionRoute:
    """What one address does with a form.

    Attributes:
        here: Its entry in the navigation.
        run: Carries out the form, or returns a question about it. Raises RequestRefused.
        page: Reads the page that has the form. After a refusal, it shows how things are now.
        back: The address on which the operator began. By default, the list of `here` with the filters of the address.
    """

    here: str
    run: Callable[[Submission, DatabaseView], Awaitable[Answer | Page]]
    page: Callable[[Submission, DatabaseView], Awaitable[Page]]
    back: Callable[[Submission], str] | None = None

    def origin(self, form: Submission) -> str:
        """The address that Back leads to from any page about *form*, relative to the root of its database's pages."""
        return self.back(form) if self.back else _list_of(self.here, form)

    def address_after(self, form: Submission) -> str:
        """The address to go to after *form* has been carried out. A deleted job has no page."""
        origin = self.origin(form)
        return "/jobs" if form.fields.get("order") == "delete" and origin.startswith("/jobs/") else origin

    async def carry_out(self, form: Submission, view: DatabaseView) -> Answer | Page:
        """What `run` returns, or the answer that *form* has had before. An answer that lists jobs becomes a page."""
        try:
            outcome = await self.run(form, view)
        except RequestRefused:
            if (answer := await form.earlier_answer()) is None:
                raise
            outcome = answer
        if isinstance(outcome, Answer) and outcome.left:
            return changed_jobs.page(outcome, self.address_after(form))
        return outcome

    async def refusal_page(self, form: Submission, view: DatabaseView, error: Exception) -> Page:
        """The page for a *form* that has ended in *error*."""
        refusal = refusals.describe(form, error, self.origin(form))
        page = refusals.blank_page(refusal)
        if isinstance(error, RequestRefused):
            if isinstance(error, PageOutdated):
                view.answers.invalidate()
            with suppress(RequestRefused, SupervisorError):  # the blank page has the reason and the form too
                page = await self.page(form, view)
        context = {**page.extra_context, "refusal": refusal, "submission": form.id, "document": None}
        return replace(page, extra_context=context, refresh_s=None, status=refusal.status)


def _filters(query: str) -> QueryParams:
    """Only the filters of a list are kept: a forged form could otherwise put anything into the address."""
    return QueryParams([pair for pair in parse_qsl(query[:_MAX_QUERY_CHARS]) if pair[0] in _FILTERS])


def _list_address(path: str, filters: QueryParams) -> str:
    return f"{path}?{urlencode(filters.multi_items())}" if filters else path


def _list_of(name: str, form: Submission) -> str:
    return _list_address(f"/{name}", _filters(str(form.params)))


async def _run_for_jobs(form: Submission, _: DatabaseView) -> Answer | Page:
    fields, ids = form.fields, actions.parse_ids(form.values("id"))
    if fields.get("ask"):
        unchanged, facts = await form.answers.pool.run_read_only(actions.unchanged_jobs, form, ids)
        if fields.get("order") in ("signal", "send") or {"signal", "topic"} & fields.keys():
            postponed_to = await form.answers.pool.run_read_only(waits.postponed_to, ids[0])
            return sending.confirmation_page(ids[0], fields, facts, postponed_to)
        if question := await confirmation.page_for_jobs(form, unchanged, facts, _address_of_jobs(form)):
            return question
    return await actions.run_job_action(form, ids)


async def _page_of_jobs(form: Submission, view: DatabaseView) -> Page:
    if "back" in form.fields:
        return await jobs.page(view.answers, _filters(form.fields["back"]))
    return await job.page(view.answers, actions.parse_ids(form.values("id"))[0])


def _address_of_jobs(form: Submission) -> str:
    if "back" not in form.fields:
        with suppress(RequestRefused):
            return f"/jobs/{actions.parse_ids(form.values('id'))[0]}"
    return _list_address("/jobs", _filters(form.fields.get("back", "")))


async def _run_for_failure(form: Submission, view: DatabaseView) -> Answer | Page:
    if not view.has_trials and form.fields.get("order") != "retry":
        raise RequestRefused(400, "For a dry run or a canary, use `manage.py supervisor jobs retry`.")
    if form.fields.get("ask") and (question := await confirmation.page_for_failure(form, _list_of("failures", form))):
        return question
    return await failure_actions.run_failure_action(form, view.trials)


async def _run_for_events(form: Submission, _: DatabaseView) -> Answer | Page:
    if form.fields.get("ask") and form.fields.get("order") == "drop":
        return await dropping.confirmation_page(form, _list_of("outbox", form))
    return await queue_actions.run_event_action(form)


def _page_of_queues(form: Submission, view: DatabaseView) -> Awaitable[Page]:
    return queues.queues(view.answers, form.params)


ACTIONS: Final[Mapping[str, ActionRoute]] = {
    "/jobs/order": ActionRoute("jobs", _run_for_jobs, _page_of_jobs, _address_of_jobs),
    "/jobs/all": ActionRoute(
        "jobs",
        lambda form, _: all_jobs.run_next_part(form),
        lambda form, view: all_jobs.confirmation_page(view.answers, all_jobs.question_of(form)),
        lambda form: _list_address("/jobs", all_jobs.filters_of(form)),
    ),
    "/failures/order": ActionRoute(
        "failures", _run_for_failure, lambda form, view: failures.page(view.answers, view.trials, form.params)
    ),
    "/queues/order": ActionRoute("queues", lambda form, _: queue_actions.run_queue_action(form), _page_of_queues),
    "/queues/all": ActionRoute(
        "queues",
        lambda form, _: all_queues.pause_or_resume(form),
        lambda form, view: all_queues.confirmation_page(view.answers, form.parameters),
    ),
    "/kinds/order": ActionRoute("queues", lambda form, _: queue_actions.run_kind_action(form), _page_of_queues),
    "/needs/order": ActionRoute("queues", lambda form, _: queue_actions.run_need_action(form), _page_of_queues),
    "/schedules/order": ActionRoute(
        "schedules",
        lambda form, _: queue_actions.run_schedule_action(form),
        lambda form, view: schedules.page(view.answers, form.params),
    ),
    "/schedules/edit": ActionRoute(
        "schedules",
        lambda form, _: schedule.preview_or_save(form),
        lambda form, view: schedule.page(view.answers, form.params),
    ),
    "/schedules/backfill": ActionRoute(
        "schedules",
        lambda form, _: backfill.preview_or_enqueue(form),
        lambda form, view: backfill.page(view.answers, form.params),
    ),
    "/outbox/order": ActionRoute(
        "outbox",
        _run_for_events,
        lambda form, view: outbox.page(view.answers, form.params),
    ),
}
