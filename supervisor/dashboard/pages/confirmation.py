"""The page that asks before a command reverses or repeats the steps of workflows. It changes nothing.

A form asks for it with the field `ask`. If the command has no such consequences, there is no page, and it runs at once.

Elsewhere: the consequences (control/consequences.py); the commands (actions.py).
"""

from collections.abc import Mapping, Sequence
from functools import partial
from typing import Final

from supervisor.control import consequences, paging
from supervisor.control.commands import JobCommand
from supervisor.control.job_commands import CHOICES, RetryJobs
from supervisor.dashboard import actions, csrf
from supervisor.dashboard.render import Page
from supervisor.dashboard.shared_answers import SharedAnswers

MOST_READ: Final = 20_000


async def preview(answers: SharedAnswers, command: JobCommand, found: paging.Counted) -> consequences.Preview:
    """The consequences of *command* for the jobs that were *found*."""
    more = found.more or found.total > len(found.ids)
    return await answers.read_long(partial(consequences.preview, command=command, ids=found.ids, more=more))


def choices(shown: consequences.Preview, fields: Mapping[str, str]) -> Mapping[str, str]:
    """The buttons for dependent work, if a retry has such work and its form has no choice yet."""
    return CHOICES if shown.has_choice and fields.get("order") == "retry" and not fields.get("dependent") else {}


async def of_jobs(answers: SharedAnswers, ids: list[int], form: Sequence[tuple[str, str]]) -> Page | None:
    """The question for a *form* with a command for the jobs *ids*, or None. Raises RequestRefused."""
    fields = dict(form)
    order = fields.get("order", "")
    if order == "correct" and not fields.get("retry"):
        return None
    command = actions.retry(fields) if order in ("retry", "answer", "correct") else actions.job_command(order, fields)
    back = f"/jobs/{ids[0]}" if len(ids) == 1 else "/jobs"
    return await _question(answers, command, paging.Counted(len(ids), ids, False), form, "/jobs/order", back)


async def of_failure(answers: SharedAnswers, fields: Mapping[str, str], query: str) -> Page | None:
    """The question for a retry of the dead jobs of a failure, or None. Raises RequestRefused."""
    if fields.get("order") not in ("retry", "canary"):
        return None
    wanted = RetryJobs.select({"failure": actions.failure_of(fields)})
    found = await answers.read_long(partial(paging.count, wanted=wanted, most=MOST_READ, kept=MOST_READ))
    return await _question(
        answers,
        actions.retry(actions.choice_in(fields)),
        found,
        list(fields.items()),
        f"/failures/order?{query}",
        "/failures",
    )


async def _question(
    answers: SharedAnswers,
    command: JobCommand,
    found: paging.Counted,
    form: Sequence[tuple[str, str]],
    action: str,
    back: str,
) -> Page | None:
    shown = await preview(answers, command, found)
    if not shown.lines and command.name != "compensate":
        return None
    jobs = f"job {found.ids[0]}" if found.total == 1 else f"{'at least ' * found.more}{found.total:,} jobs"
    hints = {
        "lines": shown.lines,
        "choices": choices(shown, dict(form)),
        "effect": command.effect,
        "label": f"{command.verb.capitalize()} {jobs}",
        "fields": [(name, value) for name, value in form if name not in ("ask", csrf.FIELD)],
        "action": action,
        "back": back,
        "document": None,
    }
    return Page("confirmation.html", f"{hints['label']}?", {"changed": False, **shown.document()}, hints)
