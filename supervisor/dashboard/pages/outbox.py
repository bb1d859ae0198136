"""The page Outbox: the events that wait to be published, the parked ones, and the relays.

Always true: counts stop at a limit, the lists are limited too, and no payload is shown.
"""

from typing import Any, Final

from supervisor.dashboard.render import Page
from supervisor.dashboard.shared_answers import SharedAnswers
from supervisor.outbox.queries import debezium as debezium_sql
from supervisor.outbox.queries import operator as outbox_sql

PARTITIONS: Final = 64
MAX_SHOWN: Final = 100


async def page(answers: SharedAnswers) -> Page:
    """The page with the counts, the relays and the first parked events."""
    data = await answers.read_cached("outbox", 1.0, lambda: _load_data(answers))
    return Page("outbox.html", "Outbox", data, refresh_s=5.0)


async def _load_data(answers: SharedAnswers) -> dict[str, Any]:
    state = await answers.pool.run_read_only(outbox_sql.state)
    connector = await answers.pool.run_read_only(debezium_sql.state)
    return {
        **state._asdict(),
        "connector": connector and connector._asdict(),
        "parts_in_all": PARTITIONS,
        "relay_list": await answers.pool.run_read_only(outbox_sql.relays),
        "parked_events": await answers.pool.run_read_only(outbox_sql.events, "parked", limit=MAX_SHOWN),
    }
