"""The page that asks before a command reverses or repeats the steps of workflows. It changes nothing.

A form asks for it with the field `ask`. If the command has no such consequences, there is no page, and it runs at once.

Elsewhere: the consequences (control/consequences.py); the commands (actions.py).
"""

from collections.abc import Mapping, Sequence
from functools import partial
from typing import Final

from supervisor.control import consequences, paging
from supervisor.control.commands import JobCommand
from supervisor.control.job_commands import DEPENDENT_WORK_CHOICES, RetryJobs
from supervisor.dashboard import actions, csrf
from supervisor.dashboard.render import Page
from supervisor.dashboard.shared_answers import SharedAnswers

MAX_PREVIEWED_JOBS: Final = 20_000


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


async def page_for_jobs(answers: SharedAnswers, ids: list[int], form: Sequence[tuple[str, str]]) -> Page | None:
    """The question for a *form* with a command for the jobs *ids*, or None. Raises RequestRefused."""
    fields = dict(form)
    order = fields.get("order", "")
    if order == "correct" and not fields.get("retry"):
        return None
    command = (
        actions.retry_command(fields) if order in ("retry", "answer", "correct") else actions.job_command(order, fields)
    )
    back_path = f"/jobs/{ids[0]}" if len(ids) == 1 else "/jobs"
    return await _confirmation_page(
        answers, command, paging.MatchCount(len(ids), ids, False), form, "/jobs/order", back_path
    )


async def page_for_failure(answers: SharedAnswers, fields: Mapping[str, str], query: str) -> Page | None:
    """The question for a retry of the dead jobs of a failure, or None. Raises RequestRefused."""
    if fields.get("order") not in ("retry", "canary"):
        return None
    selection = RetryJobs.select({"failure": actions.failure_of(fields)})
    matches = await answers.read_long_operation(
        partial(paging.count, selection=selection, max_count=MAX_PREVIEWED_JOBS, kept=MAX_PREVIEWED_JOBS)
    )
    return await _confirmation_page(
        answers,
        actions.retry_command(actions.failure_retry_fields(fields)),
        matches,
        list(fields.items()),
        f"/failures/order?{query}",
        "/failures",
    )


async def _confirmation_page(
    answers: SharedAnswers,
    command: JobCommand,
    matches: paging.MatchCount,
    form: Sequence[tuple[str, str]],
    action: str,
    back_path: str,
) -> Page | None:
    effects = await preview(answers, command, matches)
    if not effects.lines and command.name != "compensate":
        return None
    jobs = f"job {matches.ids[0]}" if matches.total == 1 else f"{'at least ' * matches.more}{matches.total:,} jobs"
    hints = {
        "lines": effects.lines,
        "choices": choices(effects, dict(form)),
        "effect": command.effect,
        "label": f"{command.verb.capitalize()} {jobs}",
        "fields": [(name, value) for name, value in form if name not in ("ask", csrf.FIELD)],
        "action": action,
        "back": back_path,
        "document": None,
    }
    return Page("confirmation.html", f"{hints['label']}?", {"changed": False, **effects.document()}, hints)
