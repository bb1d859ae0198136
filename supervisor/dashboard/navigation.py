"""The pages in the dashboard's navigation, in their order. Each also needs a route for its path (routes.py)."""

from typing import Final, NamedTuple


class Entry(NamedTuple):
    """A page in the navigation. `path` is relative to the dashboard's root. The keys g and `key` lead to it."""

    name: str
    title: str
    path: str
    key: str


NAV: Final = (
    Entry("overview", "Overview", "/", "o"),
    Entry("charts", "Charts", "/charts", "c"),
    Entry("jobs", "Jobs", "/jobs", "j"),
    Entry("failures", "Failures", "/failures", "f"),
    Entry("queues", "Queues", "/queues", "q"),
    Entry("schedules", "Schedules", "/schedules", "s"),
    Entry("outbox", "Outbox", "/outbox", "e"),
    Entry("health", "Health", "/health", "h"),
)
