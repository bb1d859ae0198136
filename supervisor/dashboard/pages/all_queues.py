"""Pauses or resumes all queues that match the search of the page Queues: GET names them, and POST does it.

Always true: it is one transaction, which locks the queues in the order of their names.
"""

from collections.abc import Mapping

from supervisor.core.db.connections.dashboard_pool import Conn
from supervisor.core.features.queue_limits.api import pause_queue, resume_queue
from supervisor.dashboard import parameters, versions
from supervisor.dashboard.error_pages import RequestRefused
from supervisor.dashboard.pages.queues import filter_queues_by_name, read_queue_overview
from supervisor.dashboard.render import Page
from supervisor.dashboard.shared_answers import SharedAnswers
from supervisor.dashboard.submissions import Answer, AppliedChange, Submission


async def confirmation_page(answers: SharedAnswers, params: Mapping[str, str]) -> Page:
    """The page that names the queues which the command would change."""
    if unknown := sorted(params.keys() - {"order", "q"}):
        raise RequestRefused(
            400, f"{unknown[0][:40]} is not a filter. The only filter is q, which searches queue names."
        )
    command, text = parameters.choice(params, "order", ("pause", "resume")), parameters.text(params, "q")
    if command is None:
        raise RequestRefused(400, "order must be one of pause, resume")
    depths, settings, *_ = await read_queue_overview(answers)
    paused = {name for name, queue in settings.items() if queue.paused_at}
    names = {depth.queue for depth in filter_queues_by_name(depths, text)}
    data = {"order": command, "q": text, "queues": sorted(names - paused if command == "pause" else names & paused)}
    return Page("all_queues.html", f"{command.capitalize()} all that match", data)


async def pause_or_resume(form: Submission) -> Answer:
    """Pause or resume the queues that match, unless the question has named others."""
    form.answers.invalidate()
    data = (await confirmation_page(form.answers, form.parameters)).data
    command, names = data["order"], data["queues"]

    def run(conn: Conn, schema: str) -> Answer:
        form.require_shown(versions.of_matching("queues", names))
        if command == "pause":
            changed = [name for name in names if pause_queue(conn, name, by=form.author, schema=schema)]
        else:
            changed = [name for name in names if resume_queue(conn, name, schema=schema)]
        text = f"{len(changed):,} {'queue' if len(changed) == 1 else 'queues'} {command}d"
        text += f": {', '.join(changed)}." if changed else "."
        return Answer(
            f"{command}_all", text, numbers={"done": len(changed)}, change=AppliedChange(command, "queue", changed)
        )

    return await form.commit("queue", run)
