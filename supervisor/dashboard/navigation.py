"""The pages in the dashboard's navigation, in their order. Each also needs a route for its path (routes.py)."""

from typing import Final, NamedTuple


class NavigationLink(NamedTuple):
    """A page in the navigation. `path` is relative to the dashboard's root. The keys g and `key` lead to it."""

    name: str
    title: str
    path: str
    key: str


NAV: Final = (
    NavigationLink("overview", "Overview", "/", "o"),
    NavigationLink("charts", "Charts", "/charts", "c"),
    NavigationLink("jobs", "Jobs", "/jobs", "j"),
    NavigationLink("workflows", "Workflows", "/workflows", "w"),
    NavigationLink("failures", "Failures", "/failures", "f"),
    NavigationLink("queues", "Queues", "/queues", "q"),
    NavigationLink("schedules", "Schedules", "/schedules", "s"),
    NavigationLink("outbox", "Outbox", "/outbox", "e"),
    NavigationLink("health", "Health", "/health", "h"),
)

DATABASES: Final = NavigationLink("databases", "Databases", "/", "d")
"""The first page of a dashboard for several databases."""


def database_path(name: str) -> str:
    """The path below which a dashboard for several databases has the pages of one."""
    return f"/db/{name}"
