"""The page that asks before a command changes several jobs, or reverses, repeats or brings forward work.

It changes nothing. A form asks for it with the field `ask`. If a command for one job has no such consequences, there is
no page, and it runs at once.

Elsewhere: the consequences (core/control/consequences.py); the commands (actions.py).
"""

from collections.abc import Mapping
from functools import partial
from urllib.parse import urlencode

from supervisor.core.control import consequences, paging
from supervisor.core.control.commands import JobCommand
from supervisor.core.control.job_commands import DEPENDENT_WORK_CHOICES, RetryJobs
from supervisor.dashboard import actions, failure_actions, job_groups, versions
from supervisor.dashboard.render import Page
from supervisor.dashboard.shared_answers import SharedAnswers
from supervisor.dashboard.submissions import OWN_FIELDS, UNSURE_FIELD, Submission


async def preview(answers: SharedAnswers, command: JobCommand, matches: paging.MatchCount) -> consequences.Preview:
    """The consequences of *command* for the jobs that were *matches*."""
    has_more = matches.more or matches.total > len(matches.ids)
    return await answers.read_long_operation(
        partial(consequences.preview, command=command, ids=matches.ids, more=has_more)
    )


def choices(effects: consequences.Preview, fields: Mapping[str, str]) -> Mapping[str, str]:
    """The buttons for dependent work, if a retry has such work and its form has no choice yet."""
    return (
        DEPENDENT_WORK_CHOICES
        if effects.has_dependent_work_choice and fields.get("order") == "retry" and not fields.get("dependent")
        else {}
    )


async def page_for_jobs(form: Submission, ids: list[int], facts: versions.Facts) -> Page | None:
    """The question for a *form* with a command for the jobs *ids*, or None. Raises RequestRefused."""
    fields = form.fields
    order = fields.get("order", "")
    if order == "correct" and not fields.get("retry"):
        return None
    command = (
        actions.retry_command(fields) if order in ("retry", "answer", "correct") else actions.job_command(order, fields)
    )
    matches = paging.MatchCount(len(ids), ids, False)
    effects, groups = await preview(form.answers, command, matches), await job_groups.read(form.answers, matches)
    is_early = command.name == "retry" and groups.not_due
    if not (len(ids) > 1 or effects.lines or is_early or command.name == "compensate"):
        return None
    back = f"/jobs/{ids[0]}" if len(ids) == 1 else "/jobs"
    return _page(form, command, matches, effects, groups, {"action": "/jobs/order", "back": back, "facts": facts})


async def page_for_failure(form: Submission) -> Page | None:
    """The question for a retry of the dead jobs of a failure. None for other commands. Raises RequestRefused."""
    answers, fields = form.answers, form.fields
    if fields.get("order") not in ("retry", "canary"):
        return None
    selection = RetryJobs.select({"failure": failure_actions.failure_of(fields)})
    start = await answers.read(partial(paging.initial_cursor, timed=True))
    limit = job_groups.MAX_PREVIEWED_JOBS
    matches = await answers.read_long_operation(
        partial(paging.count, selection=selection, start=start, max_count=limit, kept=limit)
    )
    command = actions.retry_command(failure_actions.retry_fields(fields))
    effects, groups = await preview(answers, command, matches), await job_groups.read(answers, matches)
    query = urlencode({**form.params, "upto": start.upto, "at": start.at})
    context = {"action": f"/failures/order?{query}", "back": "/failures", "facts": groups.facts()}
    return _page(form, command, matches, effects, groups, context)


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
        **context,
        "lines": effects.lines,
        "groups": groups,
        "choices": choices(effects, form.fields),
        "command": command,
        "label": label,
        "fields": [item for item in form.items if item[0] not in OWN_FIELDS or item[0] == UNSURE_FIELD],
        "submission": form.id,
        "document": None,
    }
    return Page("confirmation.html", f"{label}?", {"changed": False, **effects.document()}, hints)
