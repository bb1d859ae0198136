"""Tells the database about SUPERVISOR_KEY_PRIORITY. Without that setting, warns once if a key ignores a priority.

Both happen before a check of the timers. So a supervisor that starts admits no job in the wrong order, and one without
the setting and without timers sends no statement.
"""

import math
import time
from functools import partial
from typing import Final

from supervisor.db.connections.shared_links import AnyLink
from supervisor.features.keys import queries
from supervisor.runtime.log import get_logger
from supervisor.settings import Settings

_DECLARE_EVERY_S: Final = 15.0
_DECLARED_FOR_S: Final = 60.0
_SEARCH_EVERY_S: Final = 2.0
_PAUSE_FACTOR: Final = 50  # the pause after a search is at least this many times its duration

log = get_logger("parent")


class KeyPriority:
    """The part that one supervisor plays in priorities at keys."""

    def __init__(self, link: AnyLink, settings: Settings) -> None:
        self._link = link
        self._settings = settings
        self._next_at = 0.0
        self._had_timers = False

    def note_timers(self, count: int) -> None:
        """Note that a check has processed *count* timers. Each job that reaches a key adds one."""
        self._had_timers |= count > 0

    async def tick(self) -> None:
        """Do what is due. Raises what Link.call does."""
        if (now := time.monotonic()) < self._next_at:
            return
        schema, ageing_s = self._settings.schema_, self._settings.ageing_s
        if self._settings.key_priority:
            await self._link.call(
                partial(queries.declare_priority, schema=schema, ageing_s=ageing_s, ttl_s=_DECLARED_FOR_S)
            )
            self._next_at = now + _DECLARE_EVERY_S
        elif self._had_timers:
            self._had_timers = False
            try:
                blocked_job = await self._link.call(partial(queries.ignored_priority, schema=schema))
            finally:  # an old snapshot can make the search slow
                self._next_at = now + max(_SEARCH_EVERY_S, _PAUSE_FACTOR * (time.monotonic() - now))
            if blocked_job is not None:
                job_id, option = blocked_job
                self._next_at = math.inf
                log.warning(
                    "priority.ignored",
                    job_id=job_id,
                    reason=f"the job waits behind less urgent jobs, because its {option} admits the oldest job first",
                    remedy="set SUPERVISOR_KEY_PRIORITY=true",
                )
