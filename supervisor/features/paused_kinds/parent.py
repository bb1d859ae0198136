"""The parent's part of pausing a kind: it reacts to changes, and exports the pauses as a metric.

The paused kinds arrive among the states of dependencies with each check of the timers, so they cost no extra statement.
"""

from collections.abc import Callable, Mapping
from typing import Final

from supervisor.db.connections.shared_links import Caller
from supervisor.db.schema.constants import PAUSED_PREFIX
from supervisor.features.paused_kinds import queries as paused_sql
from supervisor.metrics import OTHER
from supervisor.metrics.gauges import Values

_MOST_NAMED: Final = 20


class KnownPauses:
    """One supervisor's view of the paused kinds.

    Args:
        on_paused: Called when a kind has been paused.
        on_resumed: Called when a kind has been resumed.
        skip: Receives the paused kinds whose backlog is still in the lanes.
    """

    def __init__(
        self, *, on_paused: Callable[[], None], on_resumed: Callable[[], None], skip: Callable[[tuple[str, ...]], None]
    ) -> None:
        self._on_paused = on_paused
        self._on_resumed = on_resumed
        self._skip = skip
        self._names: set[str] = set()

    def take_from(self, states: Mapping[str, int | None]) -> dict[str, int | None]:
        """Act on the paused kinds in *states*, and return the rest: the states of dependencies."""
        before, self._names = self._names, {name for name in states if name.startswith(PAUSED_PREFIX)}
        self._skip(tuple(sorted(name.removeprefix(PAUSED_PREFIX) for name in self._names if states[name])))
        if self._names - before:
            self._on_paused()
        if before - self._names:
            self._on_resumed()
        return {name: state for name, state in states.items() if name not in self._names}

    async def gauges(self, link: Caller, schema: str) -> Values:
        """Read for how long each kind has been paused."""
        paused = await link.call(lambda conn: paused_sql.paused_async(conn, schema)) if self._names else []
        paused.sort(key=lambda one: -one.age_s)
        rest_s = max((one.age_s for one in paused[_MOST_NAMED:]), default=0.0)
        return {"kind_paused_seconds": {(OTHER,): rest_s, **{(one.kind,): one.age_s for one in paused[:_MOST_NAMED]}}}
