"""The page that asks before a command changes several jobs, cannot be undone, or affects the work of workflows.

It changes nothing. A form asks for it with the field `ask`. If a command for one job has no such consequences, there is
no page, and it runs at once.

Elsewhere: the consequences (core/control/consequences.py); what the page binds (core/control/bindings.py); the
commands (actions.py).
"""

from collections.abc import Mapping
from functools import partial
from urllib.parse import urlencode

from supervisor.core.control import bindings, consequences, paging
from supervisor.core.control.commands import JobCommand
from supervisor.core.control.job_commands import DEPENDENT_WORK_CHOICES
from supervisor.dashboard import actions, failure_actions, job_groups, versions, waits
from supervisor.dashboard.render import Page
from supervisor.dashboard.shared_answers import SharedAnswers
from supervisor.dashboard.submissions import OWN_FIELDS, UNSURE_FIELD, Submission


async def preview(
    answers: SharedAnswers, command: JobCommand, matches: paging.MatchCount
) -> tuple[consequences.Preview, bindings.Binding]:
    """The consequences of *command* for the jobs that were *matches*, and their binding."""
    has_more = matches.more or matches.total > len(matches.ids)
    return await answers.read_long_operation(partial(bindings.preview, command=command, ids=matches.ids, more=has_more))


def choices(effects: consequences.Preview, fields: Mapping[str, str]) -> Mapping[str, str]:
    """The buttons for dependent work, if a retry has such work and its form has no choice yet."""
    return (
        DEPENDENT_WORK_CHOICES
        if effects.has_dependent_work_choice and fields.get("order") == "retry" and not fields.get("dependent")
        else {}
    )


async def page_for_jobs(form: Submission, ids: list[int], facts: versions.Facts, back: str) -> Page | None:
    """The question for a *form* with a command for the jobs *ids*. Raises RequestRefused.

    None if there is nothing to ask. The form is then bound to having no consequences.
    """
    fields = form.fields
    order = fields.get("order", "")
    if order == "correct" and not fields.get("retry"):
        return None
    command = (
        actions.retry_command(fields) if order in ("retry", "answer", "correct") else actions.job_command(order, fields)
    )
    matches = paging.MatchCount(len(ids), ids, False)
    effects, form.left_alone.binding = await preview(form.answers, command, matches)
    groups = await job_groups.read(form.answers, matches)
    is_early = command.name == "retry" and groups.not_due
    is_postponed = len(ids) == 1 and order == "reschedule" and bool(actions.when(fields))
    is_held_up = is_postponed and await form.answers.pool.run_read_only(waits.can_be_held_up, ids[0])
    if not (len(ids) > 1 or form.left_alone.reasons or effects.lines or is_early or is_held_up or command.final):
        return None
    context = {"action": "/jobs/order", "back": back, "facts": facts, "ids": ids}
    return _page(form, command, matches, effects, groups, context)


async def page_for_failure(form: Submission, back: str) -> Page | None:
    """The question for a retry of the dead jobs of a failure. None for other commands. Raises RequestRefused."""
    answers, fields = form.answers, form.fields
    if fields.get("order") not in ("retry", "canary"):
        return None
    selection = failure_actions.selection_of(fields)
    start = await answers.read(partial(paging.initial_cursor, timed=True))
    limit = job_groups.MAX_PREVIEWED_JOBS
    matches = await answers.read_long_operation(
        partial(paging.count, selection=selection, start=start, max_count=limit, kept=limit)
    )
    command = actions.retry_command(failure_actions.retry_fields(fields))
    effects, form.left_alone.binding = await preview(answers, command, matches)
    groups = await job_groups.read(answers, matches)
    query = urlencode({**form.params, "upto": start.upto, "at": start.at})
    context = {"action": f"/failures/order?{query}", "back": back, "facts": {}, "ids": []}
    notice = await failure_actions.compensated_notice(answers, selection)
    return _page(form, command, matches, effects, groups, {**context, "compensated_notice": notice})


def _page(
    form: Submission,
    command: JobCommand,
    matches: paging.MatchCount,
    effects: consequences.Preview,
    groups: job_groups.JobGroups,
    context: Mapping[str, object],
) -> Page:
    jobs = f"job {matches.ids[0]}" if matches.total == 1 else f"{'at least ' * matches.more}{matches.total:,} jobs"
    label = f"{command.verb.capitalize()} {jobs}{' with a canary' * (form.fields.get('order') == 'canary')}"
    hints = {
        "compensated_notice": "",
        **context,
        "lines": effects.lines,
        "groups": groups,
        "choices": choices(effects, form.fields),
        "command": command,
        "label": label,
        "fields": [item for item in form.items if item[0] not in (*OWN_FIELDS, "id") or item[0] == UNSURE_FIELD],
        "binding": form.left_alone.binding,
        "left_out": form.left_alone.pairs(),
        "submission": form.id,
        "document": None,
    }
    return Page("confirmation.html", f"{label}?", {"changed": False, **effects.document()}, hints)
