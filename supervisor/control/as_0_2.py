"""Compatibility switch: whether commands treat sleeping and snoozed jobs as release 0.2.0 did.

Elsewhere: the filter (selection.py, db/schema/functions/079_filter.sql); the canary (canary.py).
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from supervisor import compatibility
from supervisor.db.sending import send

if TYPE_CHECKING:
    from supervisor.adapters.operation import Operation

_SWITCH_NAME: Final = "sleeping_jobs"


def is_chosen_by_environment() -> bool:
    """Whether the environment selects the old behaviour."""
    return (
        release := compatibility.release_from_environment()
    ) is not None and _SWITCH_NAME in compatibility.legacy_behaviours_of(release)


def is_expected(schema: str) -> Operation[bool]:
    """Whether the old behaviour is selected by the environment or, failing that, by the database."""
    from supervisor.db.schema import expected_release  # it imports psycopg, which filters do not need

    [(stored_release,)] = yield from send(schema, expected_release.QUERY)
    return _SWITCH_NAME in compatibility.legacy_behaviours_of(
        compatibility.release_from_environment() or stored_release
    )
