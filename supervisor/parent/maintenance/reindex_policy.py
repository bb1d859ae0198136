"""Decides whether an index may be rebuilt, what would block the rebuild, and when to try again.

    last rebuild            next attempt
    none                    at once
    done                    after an hour; twice the last wait if it was needed again soon after that wait
    did not shrink it       after a day, with the same backoff
    failed                  after 10 min, doubling on each failure; includes a supervisor killed during the rebuild

Elsewhere: the rebuild itself (reindex.py).
"""

from typing import Final

from supervisor.db.queries.database_health import IndexFigures
from supervisor.db.queries.reindex import Obstacle, Past, Rights
from supervisor.runtime.formatting import size

_HOUR_S: Final = 3600.0
_FIRST_WAIT_S: Final = {"failed": 600.0, "done": _HOUR_S, "vain": 24 * _HOUR_S}
_LONGEST_WAIT_S: Final = {"failed": 24 * _HOUR_S, "done": 7 * 24 * _HOUR_S, "vain": 7 * 24 * _HOUR_S}


def hinders(one: Obstacle, old_s: float, unknown: set[str]) -> bool:
    """Whether a rebuild would wait for *one*. *unknown* holds the transactions of unknown age from the first check."""
    if one.kind != "transaction":
        return True
    return one.key in unknown if one.age_s is None else one.age_s >= old_s


def problem(found: Rights, index: IndexFigures, schema: str, *, drops: bool) -> tuple[str, str] | None:
    """Return why this role cannot rebuild the index on this server, and the remedy; None if it can."""
    if found.standby:
        return "this server is a standby", "set SUPERVISOR_DATABASE_URL to the primary"
    if found.corrupting:
        return (
            f"PostgreSQL {found.version // 10000}.{found.version % 10000} can leave rows out of an index that is built "
            "while others write",
            "update the server to 14.4 or later",
        )
    owner = f"grant the tables' owner to {found.role}"
    if drops and not found.may_drop:
        return (
            f"role {found.role} may not drop index {index.name} of table {index.table}, which a failed rebuild has "
            "left behind",
            f"drop index concurrently {schema}.{index.name}, or {owner}",
        )
    if not found.may_rebuild:
        maintain = f"grant maintain on {schema}.{index.table} to {found.role}, or " * (found.version >= 17_00_00)
        return f"role {found.role} may not rebuild index {index.name} ({size(index.bytes)})", f"{maintain}{owner}"
    return None


def next_wait(before: Past | None, outcome: str) -> float:
    """Return the seconds until an index may be tried again.

    Args:
        before: Its last rebuild, if there was one.
        outcome: How this one ended: done, vain (it came out about as large) or failed.

    After a second failure in a row the wait is twice the last one. It also doubles after a success if the index was due
    again before twice its last wait had passed.
    """
    first, longest = _FIRST_WAIT_S[outcome], _LONGEST_WAIT_S[outcome]
    if before is None:
        return first
    failed = before.outcome != "done"
    again = failed if outcome == "failed" else not failed and -before.next_s < before.wait_s
    return min(longest, max(first, 2 * before.wait_s)) if again else first
