"""Compatibility with release 0.2.0: session state persists from one transaction block of a run to its next.

Always true: settings and adapters are visible only to the run that made them. Temporary tables and locks cannot be
attributed to a run, so they persist until every run that borrowed the connection has finished.

Elsewhere: loans (lent_connection.py); the statements (session_state.py).
"""

from dataclasses import dataclass, field
from typing import Any, Protocol

from supervisor import compatibility
from supervisor.model.claims import ClaimedJob


class Borrower(Protocol):
    """A run that borrows connections."""

    job: ClaimedJob
    ended: float
    finishing: bool
    finished: bool


@dataclass(slots=True)
class LeftByRun:
    """The session state to restore for a run's next block.

    Attributes:
        custom: The names of the custom settings that its statements mention.
        attributes: The attributes of the psycopg connection that it has changed.
    """

    custom: set[str] = field(default_factory=set)
    settings: dict[str, str] = field(default_factory=dict)
    attributes: dict[str, Any] = field(default_factory=dict)


def lasts_for_run() -> bool:
    """Whether session state persists between the blocks of a run."""
    return compatibility.is_kept("session_state")


def has_lasted(run: Borrower) -> None:
    """Record that *run* has relied on state from its previous block."""
    compatibility.keeps("session_state", run.job.kind)


def going_on(left: dict[Borrower, LeftByRun]) -> dict[Borrower, LeftByRun]:
    """Return the entries of *left* whose runs may still open another block."""
    return {run: one for run, one in left.items() if not (run.ended or run.finishing or run.finished)}
