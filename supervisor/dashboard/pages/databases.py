"""The first page of a dashboard for several databases: the sum, a line for each, and which ones do not answer.

Always true: the page waits for no database longer than _WAIT_S, and not at all for one that is known to be down. The
sum leaves out the databases that it names as missing.
"""

import asyncio
import math
import time
from collections.abc import Mapping
from datetime import UTC, datetime
from functools import partial
from typing import Any, Final

from supervisor.core.db.connections.link import is_outage
from supervisor.core.db.schema import naming
from supervisor.dashboard.error_pages import page_for_error
from supervisor.dashboard.navigation import database_path
from supervisor.dashboard.pages import overview
from supervisor.dashboard.pages.queues import MINUTES
from supervisor.dashboard.render import Page
from supervisor.dashboard.shared_answers import SharedAnswers
from supervisor.errors import SupervisorError

_WAIT_S: Final = 1.0
_MAX_SILENCE_S: Final = 3.0
"""While a database is asked again, its last figures are shown for this long."""
_RECENT_S: Final = 10.0
_CAPPED_COUNTS: Final = ("due", "scheduled", "waiting", "dead")
_SUMMED_COUNTS: Final = (*_CAPPED_COUNTS, "running", "done_in_hour", "bad_in_hour")


class DatabaseLine:
    """The line of one database. Its question goes on when a page has stopped waiting for it."""

    def __init__(self, answers: SharedAnswers) -> None:
        self._answers = answers
        self._refresh_task: asyncio.Task[None] | None = None
        self._started_at = self._ended_at = -math.inf
        self._last_status: dict[str, Any] = {}

    async def now(self) -> dict[str, Any]:
        """`state` is up, with the figures; or slow, down or refused, with the `reason`."""
        if self._refresh_task is None or self._refresh_task.done():
            self._started_at = time.monotonic()
            self._refresh_task = asyncio.create_task(self._refresh())
        task = self._refresh_task
        is_recent = time.monotonic() - self._ended_at < _RECENT_S
        if is_recent and self._last_status["state"] != "up":
            return self._last_status
        await asyncio.wait({task}, timeout=max(0.0, self._started_at + _WAIT_S - time.monotonic()))
        waited_s = time.monotonic() - self._started_at
        if task.done():
            task.result()
        elif not is_recent or waited_s >= _MAX_SILENCE_S:
            return {
                "state": "slow" if waited_s < _MAX_SILENCE_S else "down",
                "reason": f"no answer for {waited_s:.0f} s.",
            }
        return self._last_status

    async def may_have_issued(self, job_id: int) -> bool:
        """Whether the database gave out this id before it had its name, or does not say so in time."""
        try:
            identity = await self._answers.read_cached_if_ready(
                "identity", _RECENT_S, partial(self._answers.pool.run_read_only, naming.identity), _WAIT_S
            )
        except SupervisorError:
            return True
        return identity is None or identity.name is None or job_id <= identity.last_id_before_naming

    async def _refresh(self) -> None:
        try:
            data = await overview.read_page_data(self._answers)
        except SupervisorError as error:
            state = "down" if is_outage(error) else "refused"
            self._last_status = {"state": state, "reason": page_for_error(error).data["reason"]}
        else:
            workers = sum(len(supervisor["workers"]) for supervisor in data["supervisors"] if supervisor["alive"])
            self._last_status = {
                "state": "up",
                "totals": data["totals"],
                "workers": workers,
                "remarks": data["remarks"],
            }
        self._ended_at = time.monotonic()


async def page(lines: Mapping[str, DatabaseLine]) -> Page:
    """The page for the databases of these names."""
    states = await asyncio.gather(*(line.now() for line in lines.values()))
    databases = [
        {"name": name, "path": database_path(name), **state} for name, state in zip(lines, states, strict=True)
    ]
    all_totals = [database["totals"] for database in databases if database["state"] == "up"]
    ages = [totals["oldest_due_s"] for totals in all_totals if totals["oldest_due_s"] is not None]
    data = {
        "asked_at": datetime.now(UTC),
        "minutes": MINUTES,
        "missing": [database["name"] for database in databases if database["state"] != "up"],
        "totals": {
            **{key: sum(totals[key] for totals in all_totals) for key in _SUMMED_COUNTS},
            **{f"{key}_at_least": any(totals[f"{key}_at_least"] for totals in all_totals) for key in _CAPPED_COUNTS},
            "backlog": {
                key: combine(totals["backlog"][key] for totals in all_totals)
                for key, combine in (("jobs", sum), ("margin", sum), ("at_least", any))
            },
            "oldest_due_s": max(ages, default=None),
        },
        "databases": databases,
    }
    return Page("databases.html", "Databases", data, refresh_s=2.0)
