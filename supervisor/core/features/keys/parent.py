"""Tells the database the supervisor's SUPERVISOR_AGEING_S, which applies to the priorities at keys too."""

from supervisor.core.db.connections.shared_links import AnyLink
from supervisor.core.db.fetch import rows
from supervisor.core.settings import Settings


class KeyAgeing:
    """Stores the setting once, before the first check of the timers."""

    def __init__(self, link: AnyLink, settings: Settings) -> None:
        self._link = link
        self._settings = settings
        self._is_stored = False

    async def tick(self) -> None:
        """Store the setting, unless that has been done. Raises what Link.call does."""
        if not self._is_stored:
            schema, ageing_s = self._settings.schema_, self._settings.ageing_s
            await self._link.call(lambda conn: rows(conn, schema, "declare_key_ageing", seconds=ageing_s))
            self._is_stored = True
