"""Session state that outlasts its transaction block, for programs of earlier releases.

    release 0.2.0            all state persists from one block of a run to its next
    up to release 0.4.0      a statement made by PREPARE stays on its connection

Always true: settings and adapters are visible only to the run that made them. Temporary tables and locks cannot be
attributed to a run, so they persist until every run that borrowed the connection has finished.

Elsewhere: loans (lent_connection.py); the statements (session_state.py).
"""

from dataclasses import dataclass, field
from typing import Any, Final, Protocol

from supervisor import compatibility
from supervisor.adapters.operation import sqlstate
from supervisor.model.claims import ClaimedJob

_PREPARE_SWITCH: Final = "prepared_statement"
_NOT_PREPARED: Final = "26000"
_PREPARED_TWICE: Final = "42P05"
_PSYCOPG_PREFIX: Final = "_pg3_"  # the prefix of the statements that the driver prepares


class Borrower(Protocol):
    """A run that borrows connections."""

    job: ClaimedJob
    ended: float
    finishing: bool
    finished: bool


@dataclass(slots=True)
class RunSessionState:
    """The session state to restore for a run's next block.

    Attributes:
        custom_setting_names: The names of the custom settings that its statements mention.
        attributes: The attributes of the psycopg connection that it has changed.
    """

    custom_setting_names: set[str] = field(default_factory=set)
    settings: dict[str, str] = field(default_factory=dict)
    attributes: dict[str, Any] = field(default_factory=dict)


def state_persists_in_run() -> bool:
    """Whether session state persists between the blocks of a run."""
    return compatibility.is_kept("session_state")


def record_state_reuse(run: Borrower) -> None:
    """Record that *run* has relied on state from its previous block."""
    compatibility.keeps("session_state", run.job.kind)


def keeps_prepared_statements() -> bool:
    """Whether a statement made by PREPARE stays on its connection."""
    return compatibility.is_kept(_PREPARE_SWITCH)


def warn_if_prepare_error(run: Borrower, error: BaseException) -> None:
    """Warn if *error* suggests that the handler of *run* expects the other behaviour of PREPARE."""
    if (code := sqlstate(error)) not in (_NOT_PREPARED, _PREPARED_TWICE) or _PSYCOPG_PREFIX in str(error):
        return
    if code == _PREPARED_TWICE:
        compatibility.keeps(_PREPARE_SWITCH, run.job.kind)
    else:
        reason = "a statement made by PREPARE is deallocated when its transaction block ends"
        compatibility.warn_of_change(_PREPARE_SWITCH, run.job.kind, reason)


def without_ended_runs(state_by_run: dict[Borrower, RunSessionState]) -> dict[Borrower, RunSessionState]:
    """Return the entries of *state_by_run* whose runs may still open another block."""
    return {
        run: run_state for run, run_state in state_by_run.items() if not (run.ended or run.finishing or run.finished)
    }
