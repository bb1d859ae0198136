"""Decides whether an index may be rebuilt, what would block the rebuild, and when to try again.

    last rebuild            next attempt
    none                    at once
    done                    after an hour; twice the last wait if it was needed again soon after that wait
    did not shrink it       after a day, with the same backoff
    failed                  after 10 min, doubling on each failure; includes a supervisor killed during the rebuild

Elsewhere: the rebuild itself (reindex.py).
"""

from typing import Final

from supervisor.core.db.queries.database_health import IndexStats
from supervisor.core.db.queries.reindex import LastRebuild, Obstacle, Rights
from supervisor.core.runtime.formatting import size

_HOUR_S: Final = 3600.0
_FIRST_WAIT_S: Final = {"failed": 600.0, "done": _HOUR_S, "vain": 24 * _HOUR_S}
_LONGEST_WAIT_S: Final = {"failed": 24 * _HOUR_S, "done": 7 * 24 * _HOUR_S, "vain": 7 * 24 * _HOUR_S}


def blocks_rebuild(obstacle: Obstacle, old_s: float, unknown_age_keys: set[str]) -> bool:
    """Whether a rebuild would wait for *obstacle*.

    *unknown_age_keys* holds the transactions of unknown age from the first check.
    """
    if obstacle.kind != "transaction":
        return True
    return obstacle.key in unknown_age_keys if obstacle.age_s is None else obstacle.age_s >= old_s


def rebuild_refusal(rights: Rights, index: IndexStats, schema: str, *, drops: bool) -> tuple[str, str] | None:
    """Return why this role cannot rebuild the index on this server, and the remedy; None if it can."""
    if rights.standby:
        return "this server is a standby", "set SUPERVISOR_DATABASE_URL to the primary"
    if rights.may_corrupt_index:
        return (
            f"PostgreSQL {rights.version // 10000}.{rights.version % 10000} can leave rows out of an index that is "
            "built while others write",
            "update the server to 14.4 or later",
        )
    grant_owner = f"grant the tables' owner to {rights.role}"
    if drops and not rights.may_drop:
        return (
            f"role {rights.role} may not drop index {index.name} of table {index.table}, which a failed rebuild has "
            "left behind",
            f"drop index concurrently {schema}.{index.name}, or {grant_owner}",
        )
    if not rights.may_rebuild:
        has_maintain = rights.version >= 17_00_00
        grant_maintain = f"grant maintain on {schema}.{index.table} to {rights.role}, or " if has_maintain else ""
        return (
            f"role {rights.role} may not rebuild index {index.name} ({size(index.bytes)})",
            f"{grant_maintain}{grant_owner}",
        )
    return None


def retry_delay_after(last_rebuild: LastRebuild | None, outcome: str) -> float:
    """Return the seconds until an index may be tried again.

    Args:
        last_rebuild: Its last rebuild, if there was one.
        outcome: How this one ended: done, vain (it came out about as large) or failed.

    After a second failure in a row the wait is twice the last one. It also doubles after a success if the index was due
    again before twice its last wait had passed.
    """
    first_s, max_s = _FIRST_WAIT_S[outcome], _LONGEST_WAIT_S[outcome]
    if last_rebuild is None:
        return first_s
    failed = last_rebuild.outcome != "done"
    backs_off = failed if outcome == "failed" else not failed and -last_rebuild.next_s < last_rebuild.wait_s
    return min(max_s, max(first_s, 2 * last_rebuild.wait_s)) if backs_off else first_s
