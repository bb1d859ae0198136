"""The page Outbox: the events that wait to be published, the parked ones, and the relays.

Always true: counts stop at a limit, the lists are limited too, and no payload is shown.
"""

from collections.abc import Mapping
from typing import Any, Final

from supervisor.dashboard import parameters
from supervisor.dashboard.render import Page
from supervisor.dashboard.shared_answers import SharedAnswers
from supervisor.outbox.queries import debezium as debezium_sql
from supervisor.outbox.queries import operator as outbox_sql

PARTITIONS: Final = 64
MAX_SHOWN: Final = 100


async def page(answers: SharedAnswers, params: Mapping[str, str]) -> Page:
    """The page with the counts, the relays and the parked events whose ids are above the parameter `after`."""
    after = parameters.number(params, "after", "the id of an event")
    data = await answers.read_cached(f"outbox {after}", 1.0, lambda: _load_data(answers, after))
    return Page("outbox.html", "Outbox", data, refresh_s=5.0)


async def _load_data(answers: SharedAnswers, after: int | None) -> dict[str, Any]:
    state = await answers.pool.run_read_only(outbox_sql.state)
    connector = await answers.pool.run_read_only(debezium_sql.state)
    parked = await answers.pool.run_read_only(
        outbox_sql.events, "parked", after=-1 if after is None else after, limit=MAX_SHOWN + 1
    )
    return {
        **state._asdict(),
        "connector": connector and connector._asdict(),
        "parts_in_all": PARTITIONS,
        "relay_list": await answers.pool.run_read_only(outbox_sql.relays),
        "parked_events": parked[:MAX_SHOWN],
        "after": after,
        "next": parked[MAX_SHOWN - 1]["id"] if len(parked) > MAX_SHOWN else None,
    }
