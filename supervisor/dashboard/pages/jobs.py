"""The page Jobs: a list with filters and a search, and links to newer and older jobs. It says how many it has searched.

Parameters of the address: status (queued, scheduled, running, done, dead or cancelled), queue, kind, failure, q (text
or JSON in the payload), error_text (text in the last error), range (ranges.py), before or after (a job's id).
"""

from collections.abc import Mapping
from contextlib import nullcontext
from dataclasses import dataclass
from typing import Any, Final

from supervisor.dashboard import parameters
from supervisor.dashboard.error_pages import RequestRefused
from supervisor.dashboard.ranges import RANGES
from supervisor.dashboard.render import Page
from supervisor.dashboard.shared_answers import PATIENCE_S, SharedAnswers
from supervisor.db.queries import dashboard as dashboard_sql
from supervisor.db.queries.dashboard import JobRow, Search
from supervisor.db.queries.failures import check_failure
from supervisor.db.queries.operator import Filter
from supervisor.errors import InvalidJob

STATUSES: Final = ("queued", "running", "done", "dead", "cancelled")
CHOICES: Final = ("queued", "scheduled", "running", "done", "dead", "cancelled")
SIZE: Final = 50
MOST_RUNNING: Final = 200
_MOST_REREAD: Final = 20_000  # a search that reads more jobs is not repeated by itself
FILTERS: Final = ("status", "queue", "kind", "failure", "q", "error_text", "range")
REACHED: Final[Mapping[str, Mapping[str, tuple[str, ...]]]] = {
    "retry": {"": ("dead",), "dead": ("dead",), "cancelled": ("cancelled",)},
    "cancel": {"": ("queued", "running"), "queued": ("queued",), "scheduled": ("queued",), "running": ("running",)},
}
"""The statuses that a command for all matching jobs reaches, by the status in the filter."""


@dataclass(frozen=True, slots=True)
class Asked:
    """The parameters of the address."""

    status: str
    queue: str | None
    kind: str | None
    failure: str | None
    q: str | None
    error_text: str | None
    range: str | None
    before: int | None
    after: int | None

    @classmethod
    def read(cls, params: Mapping[str, str]) -> "Asked":
        """Read and check the parameters. Raises RequestRefused for an invalid one."""
        return cls(
            parameters.choice(params, "status", CHOICES) or "",
            parameters.text(params, "queue"),
            parameters.text(params, "kind"),
            _failure(params),
            parameters.text(params, "q"),
            parameters.text(params, "error_text"),
            parameters.choice(params, "range", RANGES),
            parameters.number(params, "before"),
            parameters.number(params, "after"),
        )

    def search(self) -> Search:
        """The parameters as a search in the database."""
        holds, says = dashboard_sql.as_contained(self.q) if self.q else (None, None)
        statuses = ("queued",) if self.status == "scheduled" else (self.status,) if self.status else STATUSES
        scheduled = True if self.status == "scheduled" else None
        wanted = Filter(statuses, self.queue, self.kind, scheduled, failure=self.failure)
        return Search(wanted, holds, says, self.error_text, RANGES[self.range].seconds if self.range else None)

    def filters(self) -> dict[str, str | None]:
        """The parameters that choose the jobs."""
        return {name: getattr(self, name) for name in FILTERS}

    def reached(self, command: str) -> tuple[str, ...]:
        """The statuses of the matching jobs that *command* can change."""
        return REACHED[command].get(self.status, ())


async def page(answers: SharedAnswers, params: Mapping[str, str]) -> Page:
    """The page with the jobs that match the parameters."""
    asked = Asked.read(params)
    search = asked.search()
    if asked.status == "running" and asked.failure is None:
        return await _running(answers, asked, search)
    async with answers.searching() if search.narrow else nullcontext(PATIENCE_S) as patience_s:
        found = await answers.pool.look(
            dashboard_sql.page, search, before=asked.before, after=asked.after, limit=SIZE, patience_s=patience_s
        )
    first = asked.before is None and asked.after is None
    return await _page(
        answers,
        asked,
        found.rows,
        {"older": found.older, "newer": found.newer, "looked": found.looked, "stopped": found.stopped},
        refresh_s=5.0 if first and not found.stopped and found.looked <= _MOST_REREAD else None,
    )


async def _running(answers: SharedAnswers, asked: Asked, search: Search) -> Page:
    found = await answers.pool.look(dashboard_sql.running, search, limit=MOST_RUNNING + 1)
    more = len(found.rows) > MOST_RUNNING
    ends = {"older": None, "newer": None, "looked": found.looked, "stopped": more}
    return await _page(answers, asked, found.rows[:MOST_RUNNING], ends, refresh_s=2.0)


async def _page(
    answers: SharedAnswers, asked: Asked, rows: list[JobRow], ends: dict[str, Any], *, refresh_s: float | None
) -> Page:
    payloads = await answers.pool.look(dashboard_sql.payload_starts, [row.id for row in rows]) if rows else {}
    search = asked.search()
    return Page(
        "jobs.html",
        "Jobs",
        {"jobs": rows, "filter": asked.filters(), **ends},
        {
            "payloads": payloads,
            "commands": [command for command in REACHED if asked.reached(command)],
            "choices": CHOICES,
            "by": "contained" if search.holds else "text" if search.says else None,
            "most_running": MOST_RUNNING,
        },
        refresh_s=refresh_s,
    )


def _failure(params: Mapping[str, str]) -> str | None:
    value = parameters.text(params, "failure")
    try:
        return None if value is None else check_failure("failure", value)
    except InvalidJob as error:
        raise RequestRefused(400, f"failure {error.reason}") from None
