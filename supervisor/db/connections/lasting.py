"""What the blocks of a run have left on a connection, for programs of release 0.2.0. Their next block finds it there.

Always true: settings and adapters reach only the run that has made them. Temporary tables and locks cannot be told
apart by runs, so they last until no run goes on that has borrowed the connection.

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
    """What is given back to a run.

    Attributes:
        custom: The names of the custom settings in its statements.
        attributes: Those of the driver's object that it has changed.
    """

    custom: set[str] = field(default_factory=set)
    settings: dict[str, str] = field(default_factory=dict)
    attributes: dict[str, Any] = field(default_factory=dict)


def lasts_for_run() -> bool:
    """Whether the next block of a run finds the session as the last one has left it."""
    return compatibility.is_kept("session_state")


def has_lasted(run: Borrower) -> None:
    """*run* has got a session with something that its last block has left."""
    compatibility.keeps("session_state", run.job.kind)


def going_on(left: dict[Borrower, LeftByRun]) -> dict[Borrower, LeftByRun]:
    """The part of *left* whose runs may ask for another block."""
    return {run: one for run, one in left.items() if not (run.ended or run.finishing or run.finished)}
