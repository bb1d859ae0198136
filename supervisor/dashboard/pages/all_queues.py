"""Pauses or resumes all queues that match the search of the page Queues: GET names them, and POST does it.

Always true: it is one transaction, which locks the queues in the order of their names.
"""

from collections.abc import Mapping

from supervisor.dashboard import parameters
from supervisor.dashboard.actions import ActionResult, log_action, record_change
from supervisor.dashboard.error_pages import RequestRefused
from supervisor.dashboard.pages.queues import filter_queues_by_name, read_queue_overview
from supervisor.dashboard.render import Page
from supervisor.dashboard.shared_answers import SharedAnswers
from supervisor.db.connections.dashboard_pool import Conn
from supervisor.features.queue_limits.api import pause_queue, resume_queue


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


async def pause_or_resume(answers: SharedAnswers, params: Mapping[str, str], author: str) -> ActionResult:
    """Pause or resume the queues that match now."""
    data = (await confirmation_page(answers, params)).data
    command, names = data["order"], data["queues"]

    def change(conn: Conn, schema: str) -> int:
        if command == "pause":
            return sum(pause_queue(conn, name, by=author, schema=schema) for name in names)
        return sum(resume_queue(conn, name, schema=schema) for name in names)

    changed = await answers.pool.run_and_commit(change)
    answers.invalidate()
    record_change(command, "queue", names)
    for name in names:
        log_action("dashboard.queue_order", order=command, queue=name)
    return ActionResult(f"{command}_all", done=changed)
