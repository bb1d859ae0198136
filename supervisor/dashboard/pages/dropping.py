"""The page that names parked events before they are dropped, because that cannot be undone. It drops nothing."""

from supervisor.core.db.connections.dashboard_pool import Conn
from supervisor.core.runtime.formatting import count_with_noun
from supervisor.dashboard import actions, queue_actions, versions
from supervisor.dashboard.error_pages import RequestRefused
from supervisor.dashboard.render import Page
from supervisor.dashboard.submissions import Submission


async def confirmation_page(form: Submission, back: str) -> Page:
    """The question for a *form* of the page Outbox. Raises RequestRefused."""
    ids = actions.parse_ids(form.values("id"), "event")

    def read(conn: Conn, schema: str) -> Page:
        events = queue_actions.require_shown_events(conn, schema, form, ids)
        if not events:
            raise RequestRefused(409, "None of these events is parked.")
        facts: versions.Facts = {}
        for event in events:
            facts |= versions.of_event(event["id"], event["parked_at"])
        label = f"Drop {count_with_noun(len(events), 'event', 'events')}"
        hints = {"label": label, "facts": facts, "back": back, "submission": form.id, "document": None}
        return Page("dropping.html", f"{label}?", {"changed": False, "events": events}, hints)

    return await form.answers.pool.run_read_only(read)
