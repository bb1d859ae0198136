"""The parent's part of the circuit breaker: it sends the states of needs to its workers, and exports them as metrics.

The states arrive with the result of each check of the database's timers, so they cost no extra statement.
Paused kinds (features/paused_kinds) are among them, because their jobs wait like those of a need.
"""

from collections.abc import Callable, Iterable, Mapping
from typing import Final

from supervisor.core.db.connections.shared_links import AnyLink
from supervisor.core.db.fetch import rows
from supervisor.core.db.schema.constants import PAUSED_PREFIX
from supervisor.core.features.needs import queries as needs_sql
from supervisor.core.metrics import OTHER_LABEL
from supervisor.core.metrics.gauges import GaugeValues
from supervisor.service.parent.workers.processes.worker_process import WorkerProcess
from supervisor.service.wire.messages import NeedStates

_MAX_NEED_LABELS: Final = 20  # there may be one need for each customer
_MAX_KIND_LABELS: Final = 20


class NeedBroadcast:
    """Keeps the workers up to date on the needs that have recently been unavailable.

    Args:
        workers: Returns the workers whose processes exist.
    """

    def __init__(self, workers: Callable[[], Iterable[WorkerProcess]]) -> None:
        self._workers = workers
        self._states: dict[str, int | None] = {}

    def update(self, states: Mapping[str, int | None]) -> None:
        """Send *states* to all workers if they have changed."""
        if states != self._states:
            self._states = dict(states)
            for worker in self._workers():
                worker.send(NeedStates(self._states))

    def send_to_new_worker(self, worker: WorkerProcess) -> None:
        """Send the current states to a worker that has just become ready."""
        if self._states:
            worker.send(NeedStates(self._states))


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

    def extract_pauses(self, states: Mapping[str, int | None]) -> dict[str, int | None]:
        """Act on the paused kinds in *states*, and return the rest: the states of dependencies."""
        previous_names = self._names
        self._names = {name for name in states if name.startswith(PAUSED_PREFIX)}
        self._skip(tuple(sorted(name.removeprefix(PAUSED_PREFIX) for name in self._names if states[name])))
        if self._names - previous_names:
            self._on_paused()
        if previous_names - self._names:
            self._on_resumed()
        return {name: state for name, state in states.items() if name not in self._names}

    async def gauges(self, link: AnyLink, schema: str) -> GaugeValues:
        """Read for how long each kind has been paused."""
        paused_rows = await link.call(lambda conn: rows(conn, schema, "paused_kinds")) if self._names else []
        ages = sorted(((age_s, kind) for kind, *_, age_s in paused_rows), reverse=True)
        other_age_s = max((age_s for age_s, _ in ages[_MAX_KIND_LABELS:]), default=0.0)
        return {
            "kind_paused_seconds": {
                (OTHER_LABEL,): other_age_s,
                **{(kind,): age_s for age_s, kind in ages[:_MAX_KIND_LABELS]},
            }
        }


async def gauges(link: AnyLink, schema: str) -> GaugeValues:
    """Read the gauges of the needs that have been unavailable for the longest time."""
    needs = await link.call(lambda conn: needs_sql.needs_async(conn, schema))
    unavailable = sorted((need for need in needs if need.away), key=lambda need: -need.age_s)[:_MAX_NEED_LABELS]
    return {
        "need_closed_seconds": {(need.name,): need.age_s for need in unavailable},
        "need_jobs": {(need.name,): need.waiting for need in unavailable},
    }
