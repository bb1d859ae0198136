"""The values that the dashboard and Django's admin offer in the fields of the job filter.

Always true: the cost depends on the number of names, not on the number of jobs.
"""

from typing import Final

from supervisor.core.adapters.operation import Operation
from supervisor.core.control.selection import WAIT_REASONS, status_choices
from supervisor.core.db.queries import finding
from supervisor.core.db.queries.run_stats import SIX_HOURS_S
from supervisor.core.metrics.labels import OTHER_LABEL

MAX_NAMES: Final = 1_000
"""The most kinds, and the most queues, that are offered."""


def choices(schema: str) -> Operation[dict[str, list[str]]]:
    """The values to offer, by the name of their condition."""
    kinds, queues = yield from finding.names_in_use(schema, limit=MAX_NAMES, period_s=SIX_HOURS_S, other=OTHER_LABEL)
    return {
        "status": list(status_choices()),
        "kind": kinds,
        "queue": queues,
        "waits_for": list(WAIT_REASONS),
        "compensation": ["held"],
    }
