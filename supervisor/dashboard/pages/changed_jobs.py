"""The answer to a command that has left changed jobs alone. It lists them, and offers the command for them anyway."""

from supervisor.dashboard import actions, left_alone
from supervisor.dashboard.render import Page
from supervisor.dashboard.submissions import Answer


def page(answer: Answer, back: str) -> Page:
    """The page for an *answer* that has `left`. *back* is the address of the page on which the operator began."""
    fields = answer.left["fields"]
    context = left_alone.page_context(answer.left["jobs"], actions.job_command(fields["order"], fields).verb)
    path, _, query = back.partition("?")
    origin = {"back": query} if path == "/jobs" else {"back": ""} if len(context["offered_ids"]) > 1 else {}
    hints = {**context, "text": answer.text, "fields": fields | origin, "back": back, "document": None}
    return Page("changed_jobs.html", context["heading"], answer.document(), hints, status=409)
